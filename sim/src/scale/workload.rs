//! One producer and one consumer group member per topic, each connected to a random node.
//!
//! Any failed request, and any missing, repeated or reordered record, is a panic.

use broker::{Fetch, FetchFormat, Fetched, Produce, Reply, Request};
use bytes::{Bytes, BytesMut};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use types::NodeId;
use types::record::Record;
use wire::Payload;
use wire::request::Commit;

use super::Setup;
use super::cluster::Cluster;

/// In one round, each topic gets one produce, one fetch and one commit.
const ROUND_MS: u64 = 500;
const PHASE_MS: u64 = 140;
pub(super) const VALUE_BYTES: usize = 1000;
const GROUP: Option<Bytes> = Some(Bytes::from_static(b"group"));

pub(super) struct Workload {
    topics: Vec<Topic>,
    /// Records acknowledged in each topic.
    produced: u32,
}

struct Topic {
    name: Option<Bytes>,
    producer: NodeId,
    consumer: NodeId,
    /// Used only for the final read-back.
    auditor: NodeId,
    cursor: Option<Bytes>,
    consumed: u32,
}

impl Workload {
    /// Creates the topics.
    pub(super) fn new(cluster: &mut Cluster, setup: Setup) -> Self {
        let mut rng = SmallRng::seed_from_u64(setup.seed);
        let topic = |number| {
            let [producer, consumer, auditor] =
                [(); 3].map(|()| NodeId(rng.random_range(1..=setup.nodes).into()));
            let name = Some(format!("topic-{number:06}").into());
            Topic { name, producer, consumer, auditor, cursor: None, consumed: 0 }
        };
        let topics: Vec<Topic> = (0..setup.nodes * setup.topics_per_node).map(topic).collect();
        let creates = topics.iter().map(|topic| {
            (
                topic.producer,
                wire::Request::CreateTopic { topic: topic.name.clone(), keyspace_bits: 16 }.into(),
            )
        });
        expect_all(&cluster.call_all(PHASE_MS, creates), &Reply::DONE);
        Self { topics, produced: 0 }
    }

    pub(super) fn run_round(&mut self, cluster: &mut Cluster) {
        let end = cluster.now_ms() + ROUND_MS;
        self.produce(cluster);
        let fetches = self.topics.iter().map(|topic| {
            let member = Some("member".into());
            let cursor = topic.cursor.clone();
            (topic.consumer, Request::Fetch(Fetch { group: GROUP, member, cursor, ..topic.fetch() }))
        });
        let replies = cluster.call_all(PHASE_MS, fetches);
        for (topic, reply) in self.topics.iter_mut().zip(replies) {
            let fetched = topic.check(reply, topic.consumed);
            (topic.consumed, topic.cursor) = (topic.consumed + fetched.count, Some(fetched.cursor));
        }
        let commits = self.topics.iter().map(|topic| {
            let commit = Commit { topic: topic.name.clone(), group: GROUP, cursor: topic.cursor.clone() };
            (topic.consumer, wire::Request::Commit(commit).into())
        });
        expect_all(&cluster.call_all(PHASE_MS, commits), &Reply::DONE);
        cluster.run_until(end);
    }

    fn produce(&mut self, cluster: &mut Cluster) {
        let requests = self.topics.iter().map(|topic| {
            let records = topic.records(self.produced..self.produced + 1);
            (topic.producer, Request::Produce(Produce::new(topic.name.clone(), records, 1)))
        });
        expect_all(&cluster.call_all(PHASE_MS, requests), &Payload::Stored(1).into());
        self.produced += 1;
    }

    /// Reads every topic through another node: from its start, and from the group's committed position.
    pub(super) fn read_back(mut self, cluster: &mut Cluster) {
        let committed = self.produced;
        self.produce(cluster);
        for (group, first) in [(None, 0), (GROUP, committed)] {
            let mut readers: Vec<_> = self.topics.iter().map(|topic| (topic, None, first)).collect();
            while !readers.is_empty() {
                let fetches = readers.iter().map(|(topic, cursor, _)| {
                    let fetch =
                        Fetch { group: group.clone(), cursor: Option::clone(cursor), ..topic.fetch() };
                    (topic.auditor, Request::Fetch(fetch))
                });
                let replies = cluster.call_all(PHASE_MS, fetches);
                for ((topic, cursor, next), reply) in readers.iter_mut().zip(replies) {
                    let fetched = topic.check(reply, *next);
                    assert!(fetched.count > 0, "{:?} ends before record {next}", topic.name);
                    (*cursor, *next) = (Some(fetched.cursor), *next + fetched.count);
                }
                readers.retain(|(.., next)| *next < self.produced);
            }
        }
    }
}

impl Topic {
    fn records(&self, numbers: std::ops::Range<u32>) -> Bytes {
        let mut records = BytesMut::new();
        for number in numbers {
            let value = format!("{number:VALUE_BYTES$}").into();
            Record { key: self.name.clone(), value, timestamp: 0, headers: Vec::new() }.encode(&mut records);
        }
        records.freeze()
    }

    fn fetch(&self) -> Fetch {
        let topic = self.name.clone();
        let format = FetchFormat::Records;
        Fetch {
            topic,
            cursor: None,
            group: None,
            member: None,
            max: 0,
            wait_ms: 5000,
            format,
            scan: None,
            stops_at_loss: false,
        }
    }

    /// Checks that the reply has this topic's records from number `first` on.
    fn check(&self, reply: Reply, first: u32) -> Fetched {
        let Reply::Fetched(fetched) = reply else { panic!("fetching {:?}: {reply:?}", self.name) };
        let slices: Vec<_> = fetched
            .slices
            .iter()
            .map(|slice| slice.batch.decompressed().expect("stored records decode"))
            .collect();
        let is_expected = self.records(first..first + fetched.count) == slices.concat();
        assert!(is_expected, "{:?} does not continue with record {first}", self.name);
        fetched
    }
}

fn expect_all(replies: &[Reply], expected: &Reply) {
    replies.iter().for_each(|reply| assert_eq!(reply, expected));
}
