//! The upgrade's placement, on five nodes so that there is a choice. The steps are those of the upgrade guide.
//!
//! Until the cluster is finalized, both releases must place as 0.5 does. Finalizing must store where each range is, and
//! move none. Only then does the cluster balance itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{Batch, Depth, NodeId, Request};
use wire::request::SettingChanges;

use super::{CURRENT, DELAY, old_binary, raise_version, with_kafka_port};
use crate::drill::rig::{RECOVERY_TIMEOUT, Rig, Volumes};
use crate::drill::{DrillConfig, Random, log, metadata, pause_for, wait_until_clear};
use crate::process::DEADLINE;
use crate::process::consume::read_all;

const NODES: usize = 5;
const PARTITIONS: usize = 2 * NODES;
/// Enough to reach every range.
const KEYS: u64 = 64;
const POLL_PAUSE: Duration = Duration::from_millis(500);

/// Written all the time, also while a node is down.
const BUSY: [&str; 3] = ["busy", "elastic", MANUAL];
const MANUAL: &str = "manual";
const MANUAL_PARTITIONS: u32 = 4;
/// Has one replica, so it is written only while all nodes are up.
const SINGLE: &str = "single";
/// Written once while a node was down, so a stand-in was the last primary of some partitions.
const QUIET: &str = "quiet";
const EMPTY: &str = "empty";
/// Created and written once while nodes of both releases ran.
const MIXED: &str = "mixed";

/// What Metadata says of a partition, in broker ids.
#[derive(Clone, Debug, PartialEq)]
struct Listed {
    leader: Option<u32>,
    replicas: BTreeSet<u32>,
}

/// By topic.
type Listing = BTreeMap<&'static str, Vec<Listed>>;

#[derive(Debug, PartialEq)]
struct OpenSegment {
    topic: &'static str,
    range: u64,
    segment: u64,
    replicas: Vec<NodeId>,
}

struct Drill {
    rig: Rig<NODES>,
    /// The number of acknowledged records in each topic.
    acked: BTreeMap<&'static str, u64>,
    /// The node that gets the next request.
    turn: usize,
}

pub(crate) fn run(config: DrillConfig) {
    let mut order = Vec::from_iter(0..NODES);
    Random::new(config.seed).shuffle(&mut order);
    log(&format!("placement through an upgrade, SEED={}: the nodes restart as {order:?}", config.seed));
    let (first, rest) = order.split_at(2);
    let old = old_binary();
    let mut drill = Drill::start(&old);
    let mut original = drill.await_listing("on 0.5", |_| true);
    let ring = drill.ring();

    drill.roll(first, CURRENT);
    drill.assert_placed_as("with two nodes upgraded", &original, &ring);
    original.insert(MIXED, drill.assert_first_writes_go_as_listed());
    drill.roll(rest, CURRENT);
    drill.assert_placed_as("with all nodes upgraded", &original, &ring);
    assert!(drill.rig.imbalance().is_some_and(|cause| cause.starts_with("not_finalized")));
    drill.roll(&order, &old);
    drill.assert_placed_as("after the rollback", &original, &ring);

    // With a delay of zero, the stand-ins of this last roll go on leading.
    for node in &mut drill.rig.nodes {
        node.fixture.env.push((DELAY.to_owned(), "0".to_owned()));
    }
    drill.roll(&order, CURRENT);
    let stored = drill.assert_finalizing_moves_nothing(&original);
    assert_eq!(drill.ring(), ring, "balancing is off");

    drill.assert_balances_itself(&stored);
    drill.finish();
}

fn leaders<'a>(listing: &'a Listing, topic: &str) -> impl Iterator<Item = Option<u32>> + use<'a> {
    listing[topic].iter().map(|partition| partition.leader)
}

fn has_even_leaders(listing: &Listing, topic: &str) -> bool {
    let led_by = |leader| leaders(listing, topic).filter(|other| *other == leader).count();
    leaders(listing, topic).all(|leader| led_by(leader) == PARTITIONS / NODES)
}

impl Drill {
    fn start(old: &str) -> Self {
        let mut rig = Rig::<NODES>::prepare(&[], Volumes::Plain, |fixture| {
            fixture.binary = Some(old.to_owned());
            fixture.env.push((DELAY.to_owned(), "2s".to_owned()));
            with_kafka_port(fixture);
        });
        rig.start_nodes(&Vec::from_iter(0..NODES));
        let mut drill = Self { rig, acked: BTreeMap::new(), turn: 0 };
        drill.wait("the cluster to form", |drill| {
            let is_formed = drill.ring().iter().all(|members| members.len() == 3);
            drill.rig.problem().or_else(|| (!is_formed).then(|| "a vnode is short".to_owned()))
        });
        let partitions = format!("-p {PARTITIONS}");
        for topic in ["busy", QUIET, EMPTY] {
            drill.create(topic, &partitions);
        }
        drill.create("elastic", "--ranges 4");
        drill.create(SINGLE, &format!("{partitions} --replicas 1"));
        drill.create_manual();
        drill.write_all();
        drill
    }

    fn create(&mut self, topic: &'static str, options: &str) {
        self.rig.cli(0, &format!("topic create {topic} {options}")).unwrap();
        self.acked.insert(topic, 0);
    }

    /// One node leads all its partitions, which the balancer would not leave so.
    fn create_manual(&mut self) {
        let nodes =
            Vec::from_iter(self.rig.nodes[0].status(&self.rig.runtime).nodes.iter().map(|it| it.node));
        let create = Request::CreateFixedTopic {
            topic: Some(MANUAL.into()),
            partitions: MANUAL_PARTITIONS,
            settings: SettingChanges::default(),
            dry_run: false,
            assignments: vec![nodes[..3].to_vec(); MANUAL_PARTITIONS as usize],
        };
        self.rig.runtime.block_on(async { self.rig.nodes[0].admin().await.call(create).await }).unwrap();
        self.acked.insert(MANUAL, 0);
    }

    /// Stand-ins take the writes while each node is down, and then have to give the ranges back to the other release.
    fn roll(&mut self, nodes: &[usize], binary: &str) {
        for &index in nodes {
            let other = (index + 1) % NODES;
            self.rig.stop(index);
            self.write(other, &BUSY);
            if self.acked[QUIET] == 0 {
                self.write(other, &[QUIET]);
            }
            self.rig.nodes[index].fixture.binary = Some(binary.to_owned());
            self.rig.start_node(index);
            self.wait("recovery", |drill| drill.rig.problem());
        }
    }

    fn assert_placed_as(&mut self, when: &str, original: &Listing, ring: &[BTreeSet<NodeId>]) {
        let have_returned = |listing: &Listing| {
            let mut topics = BUSY.into_iter().chain([SINGLE, EMPTY]);
            topics.all(|topic| leaders(listing, topic).eq(leaders(original, topic)))
        };
        self.await_listing(when, have_returned);
        assert_eq!(self.ring(), ring, "{when}");
        assert_eq!(self.rig.balance_moves(), Some(0), "{when}");
    }

    /// Whichever release gets the first write must choose the leader that all nodes have named.
    fn assert_first_writes_go_as_listed(&mut self) -> Vec<Listed> {
        self.create(MIXED, &format!("-p {PARTITIONS}"));
        let named = self.await_listing("with a new topic", |_| true);
        for partition in 0..PARTITIONS {
            self.write_to(partition % NODES, MIXED, Some(partition as u32));
        }
        let written = self.await_listing("after the first writes", |_| true);
        assert_eq!(Vec::from_iter(leaders(&written, MIXED)), Vec::from_iter(leaders(&named, MIXED)));
        written[MIXED].clone()
    }

    /// Returns what is stored. `original` has the leaders that 0.5 prefers.
    fn assert_finalizing_moves_nothing(&mut self, original: &Listing) -> Listing {
        // A manual assignment follows its elected leader even with a delay of zero. That is the preferred one, unless
        // its restart lasted long enough for the election of a stand-in.
        self.wait("the elected leaders", |drill| {
            drill.write_all();
            (0..MANUAL_PARTITIONS).find_map(|range| drill.displaced_leader(range))
        });
        let mut before = self.await_listing("before finalizing", |_| true);
        let open = self.open_segments();
        raise_version(&self.rig, 0);
        let range_count = before.values().map(|partitions| partitions.len() as u64).sum::<u64>();
        self.wait("every range's assignment", |drill| {
            let loads =
                drill.rig.runtime.block_on(async { drill.rig.nodes[0].admin().await.node_loads().await });
            let assigned: u64 = loads.unwrap().iter().map(|node| node.leaders).sum();
            (assigned != range_count).then(|| format!("{assigned} of {range_count} ranges have one"))
        });
        let stored = self.await_listing("after finalizing", |_| true);
        // Release 0.5 only guessed at the followers of a partition without records.
        for (before, after) in before.get_mut(EMPTY).unwrap().iter_mut().zip(&stored[EMPTY]) {
            assert_eq!(after.replicas.len(), 3);
            before.replicas.clone_from(&after.replicas);
        }
        // Without an open segment, it named any node of the last one, but would have written to the preferred leader.
        for topic in [QUIET, MIXED] {
            for (partition, preferred) in
                before.get_mut(topic).unwrap().iter_mut().zip(leaders(original, topic))
            {
                if preferred.is_some_and(|broker| partition.replicas.contains(&broker)) {
                    partition.leader = preferred;
                }
            }
        }
        for (topic, partitions) in &before {
            assert_eq!(&stored[topic], partitions, "finalizing has moved {topic}");
        }
        assert_eq!(self.open_segments(), open, "finalizing has rolled a segment");
        assert_eq!(self.rig.balance_moves(), Some(0));
        stored
    }

    fn assert_balances_itself(&mut self, stored: &Listing) {
        assert!(!has_even_leaders(stored, "busy"), "the last roll has left nothing to balance");
        self.rig.cli(0, "config set balance.delay.ms=2s").unwrap();
        self.wait("five vnodes with five members", |drill| {
            drill.write_all();
            let sizes = Vec::from_iter(drill.ring().iter().map(BTreeSet::len));
            (sizes != [NODES; NODES]).then(|| format!("they have {sizes:?} members"))
        });
        self.wait("the balance", |drill| drill.rig.imbalance());
        let is_even = |listing: &Listing| {
            ["busy", QUIET, EMPTY].into_iter().all(|topic| has_even_leaders(listing, topic))
        };
        let balanced = self.await_listing("once balanced", is_even);
        assert!(self.rig.balance_moves() > Some(0));
        assert_eq!(balanced[SINGLE], stored[SINGLE]);
        let manual = Vec::from_iter(balanced[MANUAL].iter().map(|partition| &partition.replicas));
        assert_eq!(manual, Vec::from_iter(stored[MANUAL].iter().map(|partition| &partition.replicas)));
        let explained = self.rig.cli(0, "explain range manual 0").unwrap();
        assert!(explained.contains("the elected leader is"), "{explained}");
    }

    fn finish(mut self) {
        for (index, (topic, acked)) in self.acked.iter().enumerate() {
            let node = &self.rig.nodes[index % NODES];
            let records = self.rig.runtime.block_on(async { read_all(&node.admin().await, topic).await });
            let mut numbers = Vec::from_iter(records.iter().map(|record| record.timestamp));
            numbers.sort_unstable();
            assert!(numbers.iter().copied().eq(0..*acked), "{topic} has of {acked} records {numbers:?}");
            self.rig.cli(0, &format!("segment verify {topic}")).unwrap();
        }
        let raft_groups = metadata::assert_equal(&self.rig.nodes);
        (0..NODES).for_each(|index| self.rig.stop(index));
        let acked: u64 = self.acked.values().sum();
        log(&format!("all {acked} records were read back, and {raft_groups} Raft groups agree"));
    }

    /// Writes until all nodes list the same, and that is as expected.
    #[track_caller]
    fn await_listing(&mut self, when: &str, is_expected: impl Fn(&Listing) -> bool) -> Listing {
        let mut agreed = Listing::new();
        self.wait(&format!("the leaders {when}"), |drill| {
            drill.write_all();
            let Some(listings) = (0..NODES).map(|node| drill.listing(node)).collect::<Option<Vec<_>>>()
            else {
                return Some("a node does not list every topic".to_owned());
            };
            agreed.clone_from(&listings[0]);
            if let Some(other) = listings.iter().find(|other| **other != agreed) {
                return Some(format!("one node lists {agreed:?}, and another {other:?}"));
            }
            (!is_expected(&agreed)).then(|| format!("all list {agreed:?}"))
        });
        agreed
    }

    fn listing(&self, node: usize) -> Option<Listing> {
        self.rig.runtime.block_on(async {
            let mut admin = self.rig.nodes[node].try_admin(DEADLINE).await?;
            let mut listing = Listing::new();
            for topic in self.acked.keys() {
                let page = client::partitions::list(&mut admin, topic).await.ok()?;
                let partitions = page.partitions.iter().map(|partition| Listed {
                    leader: partition.leader,
                    replicas: partition.replicas.iter().map(|replica| replica.broker).collect(),
                });
                listing.insert(topic, partitions.collect());
            }
            Some(listing)
        })
    }

    /// Explains a manual range, unless its elected leader is the first of its open segment's replicas.
    fn displaced_leader(&self, range: u32) -> Option<String> {
        let explained =
            self.rig.cli(0, &format!("explain range {MANUAL} {range}")).unwrap_or_else(|text| text);
        let replicas = explained.lines().find_map(|line| line.strip_prefix("replicas\t"));
        let primary = replicas.and_then(|replicas| replicas.split(',').next());
        let elected = explained.lines().find_map(|line| Some(line.split_once("the elected leader is ")?.1));
        (elected.is_none() || elected != primary).then_some(explained)
    }

    fn open_segments(&self) -> Vec<OpenSegment> {
        self.rig.runtime.block_on(async {
            let admin = self.rig.nodes[0].admin().await;
            let mut open = Vec::new();
            for topic in ["busy", "elastic", SINGLE] {
                for segment in admin.segments(topic, Depth::Metadata).await.unwrap() {
                    if segment.end.is_none() {
                        let replicas = segment.replicas.iter().map(|replica| replica.node).collect();
                        open.push(OpenSegment {
                            topic,
                            range: segment.range,
                            segment: segment.segment,
                            replicas,
                        });
                    }
                }
            }
            open
        })
    }

    /// The members of each vnode.
    fn ring(&self) -> Vec<BTreeSet<NodeId>> {
        let ring = self.rig.runtime.block_on(async { self.rig.nodes[0].admin().await.ring().await });
        ring.unwrap().vnodes.into_iter().map(|vnode| BTreeSet::from_iter(vnode.members)).collect()
    }

    fn write_all(&mut self) {
        self.turn = (self.turn + 1) % NODES;
        self.write(self.turn, &BUSY);
        self.write(self.turn, &[SINGLE]);
    }

    fn write(&mut self, via: usize, topics: &[&'static str]) {
        for topic in topics {
            self.write_to(via, topic, None);
        }
    }

    /// Writes one record for each key, with its number as the timestamp. Node `via` has to find the primaries.
    fn write_to(&mut self, via: usize, topic: &'static str, partition: Option<u32>) {
        let first = self.acked[topic];
        let mut batch = Batch::default();
        for number in first..first + KEYS {
            batch.push_parts(Some((number % KEYS).to_string().as_bytes()), b"value", number);
        }
        self.rig.runtime.block_on(async {
            let admin = self.rig.nodes[via].try_admin(DEADLINE).await.expect("the node is up");
            let mut producer = match partition {
                Some(partition) => admin.partition_producer(topic, partition, 1),
                None => admin.producer(topic, 1),
            };
            producer.send(batch).await.unwrap();
            producer.flush().await.unwrap();
        });
        self.acked.insert(topic, first + KEYS);
    }

    #[track_caller]
    fn wait(&mut self, what: &str, mut problem: impl FnMut(&mut Self) -> Option<String>) {
        let took = wait_until_clear(RECOVERY_TIMEOUT, || problem(self).inspect(|_| pause_for(POLL_PAUSE)));
        let took = took.unwrap_or_else(|problem| panic!("timed out waiting for {what}: {problem}"));
        log(&format!("{what}: {took:.1?}"));
    }
}
