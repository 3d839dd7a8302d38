//! The record workload: clients produce and fetch through any node under faults, and no record that was
//! acknowledged or read may go missing.
//!
//! This module adds clients ([`produce`], [`consume`], [`groups`]) and their [`model`] to the cluster world.
//! It checks segment metadata ([`segment_history`]) and the data that would survive a total power loss
//! ([`durable_image`], [`audit`]). Its topics are never sealed or deleted, so every acknowledged record must
//! be readable at the end.
//!
//! - It has its own RNG, so runs without records are unaffected.
//! - The checks read no broker memory except the metadata state, which is verified separately.

mod audit;
mod calls;
mod clock_jumps;
pub mod constraints;
mod consume;
mod damage;
mod dead_vnode;
pub(super) mod durable_image;
pub mod fault_sweep;
pub mod forced_recovery;
pub mod gray;
mod groups;
mod heal;
mod idempotent;
pub mod kafka;
mod lasting_partition;
mod loss;
mod model;
pub mod pipelines;
mod produce;
pub mod reads;
pub(super) mod recreation;
mod scattered_damage;
pub mod scenarios;
mod segment_history;
mod sick_node;
pub(super) mod sockets;
pub(super) mod targeted_faults;
pub mod tiering;
pub mod verdicts;

use std::time::Duration;

use broker::api::maintenance_config::AutoSplitConfig;
use broker::test_hooks::TestHooks;
use broker::{Config, ConnectionId, Event, Reply, Request, RequestId};
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, SegmentId};

use super::client::Op;
use super::node::ADMIN;
use super::world::{SimEvent, World};
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::{Violation, ensure};

use self::consume::Reader;
use self::groups::{ConsumerOp, Groups};
use self::idempotent::IdempotentProducers;
use self::loss::Loss;
use self::model::Model;
use self::produce::Producer;
use self::segment_history::SegmentHistory;
use self::targeted_faults::TargetedFaults;

/// Time a running process has to reply, beyond the requested long-poll wait, in microseconds.
const TIMEOUT: u64 = 60_000_000;

/// Settings shared by all nodes of a run.
#[derive(Clone, Copy, Debug)]
struct Settings {
    replication_factor: usize,
    segment_bytes: u64,
    prepares_segments: bool,
    segment_age: Option<Duration>,
    /// How long a follower may lag before writes move to a new segment.
    follower_lag_max: Duration,
    primary_balance_delay: Duration,
    tail_cache_bytes: usize,
    journal_bytes: u64,
    flush_bytes: u64,
    join_bytes: u64,
    group_commit: (Option<storage::store::Interval>, Option<u64>),
    removal_piece_bytes: u64,
    scan_max: usize,
    /// Minimum and maximum preallocation beyond the end of a log.
    preallocate_bytes: (u64, u64),
    open_replicas_max: usize,
    /// One in this many acknowledgements is verified against the disks.
    audit_one_in: u32,
    /// Records per second at which a range splits automatically. When set, the load shifts between keys to
    /// trigger splits and merges.
    split_rate: Option<u64>,
}

/// The sender and purpose of a pending request.
#[derive(Clone, Copy, Debug)]
enum RequestKind {
    Produce {
        producer: usize,
        request: u64,
    },
    /// One attempt of an idempotent producer.
    Attempt {
        request: u64,
    },
    /// Any other request on a socket, whose reply only the client sees.
    Other,
    /// A client of the `compaction` world.
    Compaction(usize),
    /// A client of [`calls`].
    Call(usize),
    Fetch {
        reader: usize,
    },
    Group {
        consumer: usize,
        op: ConsumerOp,
    },
}

#[derive(Clone, Copy, Debug)]
struct PendingRequest {
    kind: RequestKind,
    sent_at: u64,
    wait_ms: u32,
}

/// State of the record workload and its checks.
pub(super) struct Records {
    settings: Option<Settings>,
    rng: SmallRng,
    topics: Vec<String>,
    model: Model,
    producers: Vec<Producer>,
    idempotent: IdempotentProducers,
    readers: Vec<Reader>,
    sockets: sockets::Sockets,
    groups: Groups,
    reads: reads::Reads,
    pub(super) kafka: kafka::Kafka,
    pub(super) targeted: TargetedFaults,
    pub(super) loss: Loss,
    constraints: Option<constraints::ChangingConstraints>,
    armed_fault: Option<fault_sweep::ArmedFault>,
    pending: SortedMap<(NodeId, RequestId), PendingRequest>,
    calls: SortedMap<usize, calls::OnReply>,
    history: SegmentHistory,
    verdicts: verdicts::Verdicts,
    /// Replicas damaged by fault injection and not yet seen repaired.
    damaged: SortedSet<(NodeId, SegmentId)>,
    /// The subset of `damaged` that a repair had just verified and may still rely on.
    damaged_after_verify: SortedSet<(NodeId, SegmentId)>,
    /// The batches that an append returned, while its acknowledgement is being checked.
    pub(super) returned: Vec<broker::api::append::StoredBatch>,
    /// When verification of each replica was last requested.
    pub(super) verified_at: SortedMap<(NodeId, SegmentId), u64>,
    /// The unapplied replica set changes that each node had in its Raft logs when it last stopped.
    unapplied_at_stop: SortedMap<NodeId, Vec<metadata::vnode::SetSegmentReplicas>>,
    /// Replicas that had a write error, and so may be deleted and rebuilt.
    pub(super) write_failed: SortedSet<(NodeId, SegmentId)>,
    /// For each sealed segment at the last full audit: its complete replicas and the first node in its
    /// replica set.
    complete: SortedMap<SegmentId, (SortedSet<NodeId>, Option<NodeId>)>,
    /// The operator deletes the topics, and undeletes them.
    has_undeletes: bool,
    /// The heal phase has begun and the random workload produces no more records.
    is_draining: bool,
    /// Multiplier for client pauses, raised once clients only wait for sessions to expire.
    slowdown: u64,
    /// Clients send no more requests.
    is_closed: bool,
}

impl Default for Records {
    fn default() -> Self {
        Self {
            settings: None,
            rng: SmallRng::seed_from_u64(0),
            topics: Vec::new(),
            model: Model::default(),
            producers: Vec::new(),
            idempotent: IdempotentProducers::default(),
            readers: Vec::new(),
            sockets: sockets::Sockets::default(),
            groups: Groups::default(),
            reads: reads::Reads::default(),
            kafka: kafka::Kafka::default(),
            targeted: TargetedFaults::default(),
            loss: Loss::default(),
            constraints: None,
            armed_fault: None,
            pending: SortedMap::new(),
            calls: SortedMap::new(),
            history: SegmentHistory::default(),
            verdicts: verdicts::Verdicts::default(),
            damaged: SortedSet::new(),
            damaged_after_verify: SortedSet::new(),
            returned: Vec::new(),
            verified_at: SortedMap::new(),
            unapplied_at_stop: SortedMap::new(),
            write_failed: SortedSet::new(),
            complete: SortedMap::new(),
            has_undeletes: false,
            is_draining: false,
            slowdown: 1,
            is_closed: false,
        }
    }
}

impl Records {
    fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7265_636f_7264_7300);
        let settings = Settings {
            replication_factor: [1, 2, 3, 3, 3, 3, if seed % 17 > 10 { 4 } else { 5 }]
                [rng.random_range(0..7)],
            segment_bytes: [400, 1500, 6000, 20_000][rng.random_range(0..4)],
            // Derived without the RNG, so existing seeds keep their behaviour.
            prepares_segments: seed % 4 == 1 || seed % 7 < 4,
            segment_age: rng.random_bool(0.3).then(|| Duration::from_secs(rng.random_range(2..15))),
            tail_cache_bytes: [0, 600, 1 << 20][rng.random_range(0..3)],
            journal_bytes: [0, 8000, 100_000][rng.random_range(0..3)],
            open_replicas_max: rng.random_range(2..8),
            // Derived without the RNG, so existing seeds keep their behaviour.
            flush_bytes: if seed % 11 == 7 { 300 } else { u64::MAX },
            join_bytes: crate::disk::join_bytes(seed),
            group_commit: crate::disk::group_commit(seed),
            removal_piece_bytes: crate::disk::removal_chunk_bytes(seed),
            // With a smaller limit, a scan over hundreds of segments would look like a busy loop.
            scan_max: crate::disk::scan_batch_max(seed, 16),
            preallocate_bytes: if seed % 19 > 12 { (600, 3000) } else { (0, 0) },
            follower_lag_max: Duration::from_secs(if seed % 13 > 9 { 1 } else { 10 }),
            primary_balance_delay: Duration::from_secs(if seed % 7 > 4 { 1 } else { 60 }),
            audit_one_in: if seed.is_multiple_of(5) { 12 } else { 30 },
            split_rate: [Some(2), None, Some(6), None][(seed % 4) as usize],
        };
        let topics: Vec<String> = (0..rng.random_range(1..4)).map(topic_name).collect();
        let producers = (0..rng.random_range(2..6)).map(|index| Producer::new(index, topics.len(), &mut rng));
        let producers: Vec<Producer> = producers.collect();
        let idempotent = IdempotentProducers::new(seed, producers.len());
        let readers = (0..rng.random_range(2..6)).map(|_| Reader::new(rng.random_range(0..topics.len())));
        let readers = readers.collect();
        let targeted = TargetedFaults::new(seed);
        Self {
            settings: Some(settings),
            rng,
            topics,
            producers,
            idempotent,
            readers,
            targeted,
            ..Self::default()
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.settings.is_some()
    }

    /// Whether the run includes consumer groups.
    pub(super) fn has_groups(&self) -> bool {
        self.groups.is_enabled()
    }

    /// Applies the run's settings to a node's configuration.
    pub(super) fn configure(&self, config: &mut Config) {
        let Some(settings) = self.settings else { return };
        config.set("replication.factor", settings.replication_factor);
        config.set(types::settings::TIMESTAMP_AFTER_MS, super::fault_schedule::TIMESTAMP_LEAD_MS);
        config.segment_bytes = settings.segment_bytes;
        config.prepare_segments = settings.prepares_segments;
        config.scrub.interval = Some(Duration::from_secs(3));
        config.scrub.replicas_per_pass = 10;
        config.orphan_sweep.interval = Duration::from_secs(4);
        config.orphan_sweep.min_age = Duration::from_secs(10);
        config.orphan_sweep.passes_min = 2;
        config.segment_age = settings.segment_age;
        config.set_balance_delay(settings.primary_balance_delay);
        config.follower_lag_max = settings.follower_lag_max;
        config.store.tail_cache_bytes = settings.tail_cache_bytes;
        config.store.journal_bytes = settings.journal_bytes;
        config.store.flush_bytes = settings.flush_bytes;
        config.store.join_bytes = settings.join_bytes;
        (config.store.interval, config.records_in_flight_max) = settings.group_commit;
        config.scan_batch_max = settings.scan_max;
        config.idle_scan_items = settings.scan_max;
        config.store.removal_chunk_bytes = settings.removal_piece_bytes;
        config.store.preallocate_bytes = settings.preallocate_bytes;
        config.store.preallocate_below_bytes = 2000;
        config.store.journal_replicas_min = 1;
        config.store.journal_write_bytes_max = 2000;
        config.store.open_replicas_max = settings.open_replicas_max;
        config.store.recycled_files_max = 2;
        config.store.recycled_bytes_min = 100;
        config.store.prealloc_files_max = 1;
        config.store.prealloc_file_bytes = 3000;
        config.store.prealloc_chunk_bytes = 1000;
        self.loss.configure(config);
        self.verdicts.configure(config);
        self.kafka.configure(config);
        self.configure_auto_split(&mut config.auto_split);
    }
}

impl Records {
    /// Whether automatic splits and merges are enabled.
    fn splits_by_load(&self) -> bool {
        self.settings.is_some_and(|settings| settings.split_rate.is_some())
    }

    fn configure_auto_split(&self, auto_split: &mut AutoSplitConfig) {
        let split_rate = self.settings.and_then(|settings| settings.split_rate);
        auto_split.enabled = split_rate.is_some();
        auto_split.records_per_second = split_rate.unwrap_or(1);
        auto_split.report_interval = Duration::from_millis(700);
        auto_split.interval = Duration::from_millis(900);
        auto_split.split_after = Duration::from_secs(2);
        auto_split.merge_after = Duration::from_secs(3);
        auto_split.ranges_per_topic = 12;
        auto_split.ranges_in_cluster = 24;
    }
}

pub use groups::scenarios::slow_and_blocked_members;

/// Runs one seed of the `records` world.
pub fn run(seed: u64, options: Options) -> Outcome {
    run_with(seed, options, |records| {
        let count = [0, 0, 0, 1, 2][records.rng.random_range(0..5)];
        records.groups = Groups::of_applications(count, records.producers[0].topic);
    })
}

/// Runs one seed of the `groups` world, which adds consumer groups.
pub fn run_groups(seed: u64, options: Options) -> Outcome {
    run_with(seed, options, |records| {
        records.groups = Groups::new(seed, records.topics.len());
        if seed % 2 == 1 {
            records.groups.add_bad_records(records.producers[0].topic);
        }
    })
}

/// Runs one seed of the `loss` world, in which records expire or lose every replica.
pub fn run_loss(seed: u64, options: Options) -> Outcome {
    run_with(seed, options, |records| records.loss = Loss::new(seed))
}

/// Runs one seed of the `histories` world, in which retired ranges are removed under readers and groups.
pub fn run_histories(seed: u64, options: Options) -> Outcome {
    run_with(seed, options, |records| {
        records.loss = Loss::with_long_history(seed);
        if seed.is_multiple_of(2) {
            records.groups = Groups::new(seed, records.topics.len());
        }
    })
}

fn run_with(seed: u64, options: Options, customize: impl FnOnce(&mut Records)) -> Outcome {
    let mut world = World::new(seed, options);
    world.records = Records::new(seed);
    customize(&mut world.records);
    while world.nodes.len() < 3 && world.records.rng.random_bool(0.9) {
        world.add_node();
    }
    world.run_script(|world| world.run_fault_phase().and_then(|()| world.heal()))
}

fn topic_name(index: usize) -> String {
    format!("r{index}")
}

/// Whether a topic belongs to the record workload, and so is never sealed or deleted.
pub(super) fn is_record_topic(topic: &str) -> bool {
    topic.starts_with('r')
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

impl World {
    /// Whether the run has only the basic workload, which the faults that follow healing assume.
    fn is_plain(&self) -> bool {
        let records = &self.records;
        !self.is_scenario
            && !self.options.is_tiered
            && !records.has_groups()
            && !records.kafka.is_enabled()
            && !records.loss.is_enabled()
            && records.constraints.is_none()
    }

    /// Schedules the first client actions if the run has a record workload.
    pub(super) fn start_record_workload(&mut self) {
        if self.records.settings.is_some() {
            self.clock.schedule_in(1_500_000, SimEvent::RecordsTick);
        }
        self.start_consumers();
    }

    /// Runs one random action and schedules the next.
    pub(super) fn records_tick(&mut self) -> Result<(), Violation> {
        let pause = if self.records.rng.random_bool(0.02) { 900_000 } else { 45_000 };
        let pause = self.records.rng.random_range(500..pause);
        self.clock.schedule_in(pause * self.records.slowdown, SimEvent::RecordsTick);
        self.check_record_timeouts()?;
        if self.records.is_closed || (self.is_scenario && !self.healing) {
            return Ok(());
        }
        self.members_tick()?;
        self.change_constraints()?;
        match self.records.rng.random_range(0..100) {
            0..3 if !self.healing => self.change_ranges(),
            3..4 if !self.healing && self.records.rng.random_bool(0.3) => self.inject_data_fault(),
            4..18 if !self.healing && self.records.loss.history_ms.is_some() => self.split_or_merge(),
            0..55 if !self.records.is_draining => self.random_produce(),
            _ => self.random_fetch(),
        }
    }

    /// Creates a topic if its creation is unacknowledged, and otherwise splits, merges or describes it.
    fn change_ranges(&mut self) -> Result<(), Violation> {
        let Some(id) = self.random_serving_node() else { return Ok(()) };
        let index = self.records.rng.random_range(0..self.records.topics.len());
        let topic = self.records.topics[index].clone();
        let exists = self.model.topic(&topic).created.acked > 0;
        let op = match self.records.rng.random_range(0..10) {
            _ if !exists => Op::Create(topic),
            0..3 => Op::Split(topic),
            3..5 => Op::Merge(topic),
            _ => Op::Describe(topic),
        };
        self.request(id, op)
    }

    /// Picks a node that is ready and not paused.
    fn random_serving_node(&mut self) -> Option<NodeId> {
        let now = self.clock.now;
        let is_serving = |node: &super::node::Node| {
            node.paused_until <= now && node.process.as_ref().is_some_and(|process| process.ready)
        };
        let ids: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| is_serving(node)).map(|(id, _)| *id).collect();
        (!ids.is_empty()).then(|| ids[self.records.rng.random_range(0..ids.len())])
    }

    /// Hands a request straight to a node and tracks it as pending.
    fn send_record_request(
        &mut self,
        id: NodeId,
        kind: RequestKind,
        wait_ms: u32,
        request: Request,
    ) -> Result<(), Violation> {
        let number = self.next_number();
        let connection = match kind {
            RequestKind::Produce { producer, .. } => ConnectionId(100 + producer as u64),
            RequestKind::Compaction(client) | RequestKind::Call(client) => ConnectionId(100 + client as u64),
            RequestKind::Group { consumer, .. } => self.consumer_connection(consumer),
            other => unreachable!("{other:?} uses a socket"),
        };
        let request_id = RequestId { connection, number };
        self.clock.log(|| format!("client sends to node {id}: {kind:?}"));
        self.records
            .pending
            .insert((id, request_id), PendingRequest { kind, sent_at: self.clock.now, wait_ms });
        let session = self.process(id).node.session(ADMIN);
        self.step(id, Event::Request { id: request_id, session, request })
    }

    /// Handles a reply. Returns `None` if the request does not belong to the record workload.
    pub(super) fn on_record_reply(
        &mut self,
        id: NodeId,
        request: RequestId,
        reply: &Reply,
    ) -> Option<Result<(), Violation>> {
        if self.records.verdicts.take_reply(request, reply) || self.take_abandoned(id, request) {
            return Some(Ok(()));
        }
        let pending = self.records.pending.remove(&(id, request))?;
        self.clock.mix_trace(request.number);
        Some(match pending.kind {
            RequestKind::Produce { producer, request } => self.on_produce_reply(id, producer, request, reply),
            RequestKind::Call(client) => self.on_call_reply(client, reply),
            RequestKind::Compaction(client) => self.on_compaction_reply(client, reply),
            RequestKind::Group { consumer, op } => {
                self.on_consumer_reply((id, request), consumer, (op, pending.sent_at), reply)
            }
            other => unreachable!("{other:?} uses a socket"),
        })
    }

    /// Marks the outcomes of a crashed node's pending requests as unknown.
    pub(super) fn abandon_record_requests(&mut self, id: NodeId) {
        self.drop_streams(id);
        self.drop_sockets(id);
        let lost: Vec<_> = self.records.pending.keys().filter(|(node, _)| *node == id).copied().collect();
        for key in lost {
            match self.records.pending.remove(&key).map(|pending| pending.kind) {
                Some(RequestKind::Produce { producer, request }) => {
                    self.on_produce_abandoned(producer, request)
                }
                Some(RequestKind::Call(client)) => drop(self.records.calls.remove(&client)),
                Some(RequestKind::Group { consumer, op }) => self.on_consumer_request_lost(consumer, op),
                _ => {}
            }
        }
    }

    fn check_record_timeouts(&self) -> Result<(), Violation> {
        for ((id, request), pending) in &self.records.pending {
            let since = pending.sent_at.max(self.nodes.get(id).map_or(0, |node| node.paused_until));
            let timeout = TIMEOUT + u64::from(pending.wait_ms) * 1000;
            ensure(since + timeout > self.clock.now, "INV-5", || {
                format!("node {id} did not reply to {request:?}: {pending:?}")
            })?;
        }
        Ok(())
    }
}
