//! The `compaction` world: clients of both protocols overwrite, delete and read the keys of a compacted topic.
//!
//! Every sealed segment and every replacement is read from the disks as soon as the metadata lists it, and
//! checked by [`crate::invariants::compaction`].
//!
//! - Even seeds have the faults of `records`, and odd ones the brief faults of `pipelines`.
//! - In one seed in five the topic is fixed. Otherwise it splits and merges, or in one seed in three becomes fixed
//!   and grows.
//! - In one seed in seven, records also expire.
//! - In two seeds in five, a second topic is imported from Kafka. In one of them, it is compacted too.

mod importers;
mod readers;
mod writers;

use std::time::Duration;

use broker::{Config, Reply};
use metadata::vnode::{Segment, Vnode};
use rand::RngExt;
use types::collections::SortedSet;
use types::settings::{
    CLEANUP_POLICY, COMPACTION_LAG_MS_MAX, DELETE_RETENTION_MS, DIRTY_RATIO_MIN, RETENTION_MS,
};
use types::{NodeId, RangeId, SegmentId, TopicName};
use wire::request::SettingChanges;

use self::readers::Reader;
use self::writers::Writer;
use super::{Checked, Client, Group};
use crate::cluster::client::Op;
use crate::cluster::fault_schedule::CLOCK_STEP_MS;
use crate::cluster::records::{Records, RequestKind, bytes, durable_image, topic_name};
use crate::cluster::world::{SimEvent, World};
use crate::harness::{Options, Outcome};
use crate::invariants::compaction::Log;
use crate::invariants::{Violation, ensure};

/// The first clients write, and the others read. Those with odd numbers use Kafka's protocol.
const WRITERS: usize = 5;
const READERS: usize = 3;
/// A key map of this size takes any backlog in one pass.
const AMPLE_MAP_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(in crate::cluster) struct Compaction {
    pub(in crate::cluster) log: Log,
    writers: [Writer; WRITERS],
    readers: [Reader; READERS],
    importers: Option<importers::Importers>,
    /// The partition of each range. An elastic topic counts as one, because each key has one chain of ranges.
    ranges: types::collections::SortedMap<RangeId, u64>,
    is_fixed: bool,
    has_retention: bool,
    tombstone_ms: u64,
    dirty_ratio: &'static str,
    map_bytes_max: usize,
    key_count: u64,
    /// Nothing is left to compact, and every node knows it.
    is_done: bool,
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Outcome {
    let mut world = World::new(seed, options);
    let topics = vec![topic_name(0)];
    world.records = Records { topics, is_closed: true, targeted: Default::default(), ..Records::new(seed) };
    let mut compaction = Compaction {
        is_fixed: seed % 5 == 4,
        importers: (seed % 5 < 2).then(|| importers::Importers::new(seed % 5 == 1)),
        has_retention: seed % 7 == 6,
        tombstone_ms: world.pick(&[0, 1000, 5000]),
        dirty_ratio: world.pick(&["0", "0.1", "0.5"]),
        map_bytes_max: world.pick(&[1500, 4000, AMPLE_MAP_BYTES]),
        key_count: world.pick(&[6, 30, 120]),
        ..Compaction::default()
    };
    let starts_at = if compaction.is_fixed { 0 } else { world.records.rng.random_range(super::FIRST_WRITE) };
    compaction.writers.iter_mut().skip(1).step_by(2).for_each(|writer| writer.idle_until = starts_at);
    let kafka = world.kafka();
    (kafka.compaction, kafka.converts_topic) = (Some(compaction), seed.is_multiple_of(3));
    kafka.groups.push(Group::default());
    super::run_world(world, seed.is_multiple_of(2))
}

pub(super) fn settings(pairs: &[(&str, &str)]) -> SettingChanges {
    SettingChanges(pairs.iter().map(|(name, value)| (bytes(name), Some(bytes(value)))).collect())
}

impl Compaction {
    pub(super) fn configure(&self, config: &mut Config) {
        config.compaction.interval = Duration::from_millis(400);
        config.compaction.passes_max = 3;
        config.compaction.map_bytes_max = self.map_bytes_max;
        config.retention.interval = Duration::from_millis(700);
    }

    /// The request that creates `topic`, if that is the compacted one.
    pub(in crate::cluster) fn creation(&self, topic: &str) -> Option<wire::Request> {
        let topic = Some((topic == topic_name(0)).then(|| bytes(topic))?);
        let settings = settings(&[
            (CLEANUP_POLICY, if self.has_retention { "compact,delete" } else { "compact" }),
            (RETENTION_MS, "6000"),
            (DELETE_RETENTION_MS, &self.tombstone_ms.to_string()),
            (DIRTY_RATIO_MIN, self.dirty_ratio),
        ]);
        Some(match self.is_fixed {
            true => wire::Request::CreateFixedTopic {
                topic,
                partitions: 2,
                settings,
                dry_run: false,
                assignments: Vec::new(),
            },
            false => wire::Request::CreateTopicWith { topic, keyspace_bits: 16, ranges: 1, settings },
        })
    }

    /// Takes the newest state of a vnode, in which only retention may have left offsets without a segment.
    pub(in crate::cluster) fn observe(&mut self, state: &Vnode, now: u64) -> Result<u64, Violation> {
        let name = TopicName::new(topic_name(0).as_bytes()).expect("the name is valid");
        // Ownership is not required. The donor of a migration can apply its last expiries in the same step in which
        // it gives up the name, and readers see them long before the recipient owns the topic.
        let Some((topic, row)) = state.topic_by_name(&name) else { return Ok(0) };
        self.ranges
            .extend(state.ranges_of(topic).map(|(id, _)| (id, if row.is_fixed() { id.seq.0 } else { 0 })));
        let is_listed = |(seq, offset)| {
            let range = RangeId { topic, seq };
            // A former owner of the topic may not know the record yet.
            let is_known =
                state.is_range_removed(range) || state.range(range).is_some_and(|it| offset < it.sealed_end);
            !is_known || state.segments_of(range).any(|(_, it)| it.start <= offset && Some(offset) < it.end())
        };
        let expired = self.log.expire(is_listed, now);
        ensure(expired == 0 || self.has_retention, "COMPACT-LAST", || format!("{expired} records expired"))?;
        Ok(expired)
    }
}

fn state(world: &World) -> &Compaction {
    world.records.kafka.compaction.as_ref().expect("this is the compaction world")
}

impl World {
    fn compaction(&mut self) -> &mut Compaction {
        self.kafka().compaction.as_mut().expect("this is the compaction world")
    }

    /// Lets one client act, and sometimes the operator or a disk.
    pub(super) fn compaction_tick(&mut self) -> Checked {
        self.clock.schedule_in(self.records.rng.random_range(500..30_000), SimEvent::KafkaTick);
        self.check_kafka_sockets()?;
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        let importers = self.compaction().importers.as_ref().map_or(0, |_| importers::CLIENTS);
        let client = self.records.rng.random_range(0..WRITERS + READERS + importers);
        let is_own = |kind| matches!(kind, RequestKind::Compaction(it) if it == client);
        if self.compaction().ranges.is_empty() {
            if self.is_unlucky(0.05) { self.request(node, Op::Create(topic_name(0))) } else { Ok(()) }
        } else if self.is_unlucky(0.015) {
            self.change_partitions(node)
        } else if self.seed.is_multiple_of(2) && self.is_unlucky(0.002) {
            self.inject_data_fault()
        } else if self.requests_in_flight(Client::Compaction(client)) > 0
            || self.records.pending.values().any(|it| is_own(it.kind))
        {
            Ok(())
        } else if client >= WRITERS + READERS {
            self.import(client, node)
        } else if client < WRITERS {
            self.write_keys(client, node)
        } else {
            self.read_keys(client, node)
        }
    }

    pub(in crate::cluster) fn on_compaction_reply(&mut self, client: usize, reply: &Reply) -> Checked {
        self.clock.log(|| format!("client {client} receives {reply:?}"));
        let is_healing = self.healing;
        let has_gap = client >= WRITERS + READERS && self.has_torn_gap(importers::TOPIC);
        if let Some(importers) = self.compaction().importers.as_mut().filter(|_| client >= WRITERS + READERS)
        {
            importers.is_abandoned |= has_gap;
            return if has_gap {
                Ok(())
            } else {
                importers.on_reply(client - WRITERS - READERS, reply, is_healing)
            };
        }
        if client < WRITERS { self.on_keys_written(client, reply) } else { self.on_keys_read(client, reply) }
    }

    fn send_native(&mut self, client: usize, node: NodeId, request: broker::Request) -> Checked {
        self.send_record_request(node, RequestKind::Compaction(client), 0, request)
    }

    /// Reads a sealed segment or a replacement that the metadata has just listed.
    pub(in crate::cluster) fn audit_compacted(&mut self, segment: SegmentId, listed: &Segment) -> Checked {
        let Some(compaction) = &mut self.records.kafka.compaction else { return Ok(()) };
        let Some((&partition, end)) = compaction.ranges.get(&segment.range).zip(listed.end()) else {
            return Ok(());
        };
        let range = segment.range.seq;
        let mut kept = SortedSet::new();
        let mut next = listed.start;
        for node in listed.replicas.iter().filter_map(|id| self.nodes.get(id)) {
            if next == end {
                break;
            }
            let Some(image) = durable_image::replica(node, segment)? else { continue };
            for batch in image.batches.iter().filter(|batch| batch.header.base_offset < end) {
                let records = broker::payload::records_of(batch);
                for (offset, record) in records.map_err(|error| Violation::new("CODEC", error.to_string()))? {
                    compaction.log.store(&record, (range, offset), partition)?;
                    kept.insert((range, offset));
                }
                next = next.max(batch.header.end_offset());
            }
        }
        ensure(next == end, "INV-19", || format!("no replica of {segment} gets past {next}"))?;
        if segment.seq.revision() == 0 {
            return Ok(());
        }
        // Clocks jump in even seeds. They always round to milliseconds.
        let wait_ms = if self.seed.is_multiple_of(2) { 0 } else { compaction.tombstone_ms.saturating_sub(2) };
        let span = (range, listed.start)..(range, end);
        let (removed, deleted) = compaction.log.replace(span, &kept, (self.clock.now, wait_ms * 1000))?;
        self.clock.log(|| format!("{segment} keeps {} records, and drops {removed}", kept.len()));
        self.summary.replacements += 1;
        self.summary.records_compacted += removed;
        self.summary.keys_deleted += deleted;
        self.audit_added(segment, listed, &listed.replicas)
    }

    /// A small key map takes some 20 offsets a pass, and each pass reads all earlier segments, so the time grows
    /// with the square of the backlog. The deadline then starts again whenever the clean offsets advance. That
    /// ends, because nobody writes.
    fn wait_until_compacted(&mut self) -> Checked {
        let clean_offsets = |world: &Self| -> u64 {
            let vnode = world.latest_state_of(&topic_name(0));
            state(world).ranges.keys().filter_map(|id| Some(vnode?.range(*id)?.compaction().clean.0)).sum()
        };
        let is_map_ample = state(self).map_bytes_max == AMPLE_MAP_BYTES;
        while state(self).log.find_dirty().is_some() {
            let before = clean_offsets(self);
            self.wait_for(|world| {
                Ok(state(world).log.find_dirty().filter(|_| is_map_ample || clean_offsets(world) <= before))
            })?;
        }
        Ok(())
    }

    /// Waits until the topic is fully compacted and replicated, and reads it once more in both protocols.
    pub(in crate::cluster) fn heal_compaction(&mut self) -> Checked {
        self.wait_for(|world| {
            Ok(state(world).writers.iter().find(|it| it.is_busy()).map(|it| format!("{it:?} is stuck")))
        })?;
        self.wait_for(|world| {
            Ok(state(world)
                .importers
                .as_ref()
                .filter(|it| !it.are_done())
                .map(|it| format!("{it:?} are stuck")))
        })?;
        let settings = settings(&[(CLEANUP_POLICY, "compact"), (COMPACTION_LAG_MS_MAX, "1000")]);
        let alter = wire::Request::AlterTopic { topic: Some(bytes(&topic_name(0))), settings };
        self.ids().into_iter().try_for_each(|id| self.request_and_wait(id, Op::Alter(alter.clone())))?;
        // A tombstone rightly stays while the leader's clock is behind the one that dated it.
        if self.seed.is_multiple_of(2) {
            self.nodes.values_mut().for_each(|node| node.skew_ms = CLOCK_STEP_MS);
        }
        if let Err(violation) = self.wait_until_compacted() {
            let row = |id: &RangeId| {
                let range = self.latest_state_of(&topic_name(0))?.range(*id)?;
                Some(format!("; range {} to {}: {:?}", id.seq.0, range.sealed_end, range.compaction()))
            };
            let rows: String = state(self).ranges.keys().filter_map(row).collect();
            let is_late = violation.invariant == "LIVENESS";
            return Err(if is_late {
                Violation::new("COMPACT-DONE", violation.detail + &rows)
            } else {
                violation
            });
        }
        self.wait(Self::convergence_blocker)?;
        self.compaction().is_done = true;
        self.wait_for(|world| {
            Ok(state(world).readers.iter().find(|it| !it.is_finished).map(|it| format!("{it:?} is stuck")))
        })?;
        self.kafka().is_closed = true;
        Vec::from_iter(self.kafka().sockets.keys().copied())
            .into_iter()
            .try_for_each(|id| self.hang_up(id))?;
        let factor = self.records.settings.map_or(1, |settings| settings.replication_factor);
        self.wait_for(|world| world.replication_blocker(factor))
    }
}
