//! The clients, each on a random node. Busy topics have a producer and a member of a consumer group. Wide topics
//! have many partitions, and are seldom written.
//!
//! Each write has one record for each key of its topic, whose value is the number of the write. A client repeats a
//! request that fails, so only such a write may be stored twice. Any other missing, repeated or reordered record is a
//! panic.

use broker::api::kafka::{Listener, groups};
use broker::{Fetch, FetchFormat, Produce, Reply, Request};
use bytes::{Bytes, BytesMut};
use types::NodeId;
use types::codec::Reader;
use types::record::Record;
use wire::request::Commit;
use wire::{Payload, Reason};

use super::cluster::{Answer, Cluster, node_at};

/// In one round, each busy topic gets one produce, one fetch and one commit.
const ROUND_MS: u64 = 500;
const PHASE_MS: u64 = 140;
const BUSY_TOPICS_PER_NODE: usize = 4;
const LOOKUPS_PER_NODE: usize = 4;
/// There is one wide topic for each node. Its keys reach most of its partitions.
const WIDE_PARTITIONS: u32 = 16;
const WIDE_KEYS: u32 = 48;
const GROUP: Option<Bytes> = Some(Bytes::from_static(b"group"));

pub(super) struct Workload {
    nodes: usize,
    busy: Vec<Topic>,
    wide: Vec<Topic>,
}

/// How some requests went.
#[derive(Clone, Copy, Default)]
pub(super) struct Outcome {
    pub(super) requests: u64,
    pub(super) failures: u64,
    /// Includes the retries.
    pub(super) longest_ms: u64,
}

struct Topic {
    name: Option<Bytes>,
    keys: u32,
    producer: NodeId,
    consumer: NodeId,
    /// Used only for the final read-back.
    auditor: NodeId,
    /// How often each acknowledged write was sent.
    attempts: Vec<u32>,
    /// Where the consumer is, and has committed.
    member: Position,
}

#[derive(Clone)]
struct Position {
    cursor: Option<Bytes>,
    /// The next write of each key.
    next: Vec<usize>,
}

impl Outcome {
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            failures: self.failures + other.failures,
            longest_ms: self.longest_ms.max(other.longest_ms),
        }
    }

    fn of(answers: &[Answer]) -> Self {
        Self {
            requests: answers.len() as u64,
            failures: answers.iter().map(|answer| u64::from(answer.attempts - 1)).sum(),
            longest_ms: answers.iter().map(|answer| answer.elapsed_ms).max().unwrap_or(0),
        }
    }
}

impl Workload {
    pub(super) fn new(cluster: &mut Cluster, nodes: usize) -> Self {
        let mut topic = |name: String, keys: u32| {
            let [producer, consumer, auditor] = [(); 3].map(|()| node_at(cluster.rng.u64() as usize % nodes));
            let member = Position::start(keys);
            Topic { name: Some(name.into()), keys, producer, consumer, auditor, attempts: Vec::new(), member }
        };
        let busy =
            (0..nodes * BUSY_TOPICS_PER_NODE).map(|number| topic(format!("busy-{number}"), 1)).collect();
        let wide = (0..nodes).map(|number| topic(format!("wide-{number}"), WIDE_KEYS)).collect();
        Self { nodes, busy, wide }
    }

    /// Asks every node for the coordinators of some Kafka groups, which are the leaders of their vnodes.
    pub(super) fn find_coordinators(&self, cluster: &mut Cluster) -> Outcome {
        let requests = (0..self.nodes * LOOKUPS_PER_NODE).map(|number| {
            let group = format!("group-{number}").into();
            let find = groups::Request::FindCoordinator { group, listener: Listener::Main };
            (node_at(number % self.nodes), find.into())
        });
        Outcome::of(&cluster.call_all(ROUND_MS, requests))
    }

    pub(super) fn create_topics(&self, cluster: &mut Cluster) -> Outcome {
        let busy = self.busy.iter().map(|topic| {
            (
                topic.auditor,
                wire::Request::CreateTopic { topic: topic.name.clone(), keyspace_bits: 16 }.into(),
            )
        });
        let wide = self.wide.iter().map(|topic| {
            let create = wire::Request::CreateFixedTopic {
                topic: topic.name.clone(),
                partitions: WIDE_PARTITIONS,
                settings: Default::default(),
                dry_run: false,
                assignments: Vec::new(),
            };
            (topic.auditor, create.into())
        });
        let answers = cluster.call_all(ROUND_MS, Vec::from_iter(busy.chain(wide)).into_iter());
        for Answer { reply, attempts, .. } in &answers {
            let is_repeat = *attempts > 1 && *reply == Reply::Failed(Reason::AlreadyExists);
            assert!(*reply == Reply::DONE || is_repeat, "creating a topic: {reply:?}");
        }
        Outcome::of(&answers)
    }

    pub(super) fn write_busy_topics(&mut self, cluster: &mut Cluster) -> Outcome {
        write(cluster, &mut self.busy)
    }

    pub(super) fn write_wide_topics(&mut self, cluster: &mut Cluster) -> Outcome {
        write(cluster, &mut self.wide)
    }

    pub(super) fn run_round(&mut self, cluster: &mut Cluster) -> Outcome {
        let end = cluster.now_ms() + ROUND_MS;
        let writes = self.write_busy_topics(cluster);
        let fetches = self.busy.iter().map(|topic| {
            let fetch = Fetch { group: GROUP, member: Some("member".into()), ..topic.fetch(&topic.member) };
            (topic.consumer, Request::Fetch(fetch))
        });
        let fetched = cluster.call_all(PHASE_MS, fetches);
        let reads = Outcome::of(&fetched);
        for (topic, answer) in self.busy.iter_mut().zip(fetched) {
            topic.member = topic.advance(topic.member.clone(), answer.reply);
        }
        let commits = self.busy.iter().map(|topic| {
            let commit =
                Commit { topic: topic.name.clone(), group: GROUP, cursor: topic.member.cursor.clone() };
            (topic.consumer, wire::Request::Commit(commit).into())
        });
        let committed = cluster.call_all(PHASE_MS, commits);
        for answer in &committed {
            assert_eq!(answer.reply, Reply::DONE);
        }
        cluster.run_until(end);
        writes.and(reads).and(Outcome::of(&committed))
    }

    /// Reads every topic through another node from its start, and the busy ones from their committed positions.
    pub(super) fn read_back(&self, cluster: &mut Cluster) -> Outcome {
        let all = self.busy.iter().chain(&self.wide).map(|topic| (topic, Position::start(topic.keys)));
        let from_start = read_to_end(cluster, None, all.collect());
        let groups = self.busy.iter().map(|topic| (topic, Position { cursor: None, ..topic.member.clone() }));
        from_start.and(read_to_end(cluster, GROUP, groups.collect()))
    }
}

fn write(cluster: &mut Cluster, topics: &mut [Topic]) -> Outcome {
    let requests = topics.iter().map(|topic| {
        (topic.producer, Request::Produce(Produce::new(topic.name.clone(), topic.next_write(), topic.keys)))
    });
    let answers = cluster.call_all(PHASE_MS, requests);
    for (topic, answer) in topics.iter_mut().zip(&answers) {
        assert_eq!(answer.reply, Payload::Stored(topic.keys).into());
        topic.attempts.push(answer.attempts);
    }
    Outcome::of(&answers)
}

fn read_to_end(cluster: &mut Cluster, group: Option<Bytes>, mut readers: Vec<(&Topic, Position)>) -> Outcome {
    let mut outcome = Outcome::default();
    while !readers.is_empty() {
        let fetches = readers.iter().map(|(topic, position)| {
            (topic.auditor, Request::Fetch(Fetch { group: group.clone(), ..topic.fetch(position) }))
        });
        let answers = cluster.call_all(PHASE_MS, fetches);
        outcome = outcome.and(Outcome::of(&answers));
        for ((topic, position), answer) in readers.iter_mut().zip(answers) {
            let is_empty = matches!(&answer.reply, Reply::Fetched(fetched) if fetched.count == 0);
            assert!(!is_empty, "INV-3 violated: {:?} ends before the writes {:?}", topic.name, position.next);
            *position = topic.advance(position.clone(), answer.reply);
        }
        readers.retain(|(topic, position)| position.next.iter().any(|next| *next < topic.attempts.len()));
    }
    outcome
}

impl Position {
    fn start(keys: u32) -> Self {
        Self { cursor: None, next: vec![0; keys as usize] }
    }
}

impl Topic {
    fn next_write(&self) -> Bytes {
        let mut records = BytesMut::new();
        for key in 0..self.keys {
            let key = Some(key.to_string().into());
            let value = self.attempts.len().to_string().into();
            Record { key, value, timestamp: 0, headers: Vec::new() }.encode(&mut records);
        }
        records.freeze()
    }

    fn fetch(&self, position: &Position) -> Fetch {
        Fetch {
            topic: self.name.clone(),
            cursor: position.cursor.clone(),
            group: None,
            member: None,
            max: 0,
            wait_ms: 5000,
            format: FetchFormat::Records,
            scan: None,
            stops_at_loss: false,
        }
    }

    /// Checks that the records of the reply continue each key, and returns the position behind them.
    fn advance(&self, mut position: Position, reply: Reply) -> Position {
        let Reply::Fetched(fetched) = reply else { panic!("fetching {:?}: {reply:?}", self.name) };
        for slice in &fetched.slices {
            let mut records = Reader::new(slice.batch.decompressed().expect("stored records decode"));
            for _ in 0..slice.batch.count {
                let record = Record::decode(&mut records).expect("stored records decode");
                let key = number(&record.key.expect("every record has a key"));
                let write = number(&record.value);
                let next = &mut position.next[key];
                let is_repeat = write < *next && self.attempts[write] > 1;
                assert!(
                    write == *next || is_repeat,
                    "INV-3 violated: key {key} of {:?} has write {write} in place of {next}",
                    self.name
                );
                *next = (write + 1).max(*next);
            }
        }
        Position { cursor: Some(fetched.cursor), ..position }
    }
}

fn number(text: &[u8]) -> usize {
    String::from_utf8_lossy(text).parse().expect("keys and values are numbers")
}
