//! One incarnation of a topic, with its ranges, records and consumer groups.

use std::rc::Rc;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{RangeId, RangeSeq, TopicId};

use super::group::{CursorOwner, Group, PendingCommit};
use super::keyspace::{self, Span};
use super::log::{Log, RecordId};
use super::position::Position;
use super::ranges::Ranges;
use super::{BootId, CallId};

#[derive(Clone, Debug)]
pub(in super::super) struct Topic {
    /// Index of the topic's name.
    pub(in super::super) name: usize,
    pub(in super::super) id: TopicId,
    /// Keyspace width in bits.
    pub(in super::super) bits: u8,
    pub(in super::super) log: Log,
    pub(in super::super) ranges: Ranges,
    pub(in super::super) sealed: bool,
    /// A seal request has an unknown outcome.
    pub(in super::super) maybe_sealed: bool,
    /// The first step of a deletion has sealed the topic. The node must finish it, also after a crash.
    pub(in super::super) deleting: bool,
    pub(in super::super) deleted: bool,
    pub(in super::super) maybe_deleted: bool,
    pub(in super::super) groups: SortedMap<Bytes, Group>,
    /// Acknowledged records per range, counting only those whose range is known.
    acknowledged: SortedMap<u64, u64>,
}

impl Topic {
    pub(super) fn new(index: usize, name: &'static str, id: TopicId, bits: u8) -> Self {
        let size = keyspace::size(bits);
        Self {
            name: index,
            id,
            bits: if (1..=32).contains(&bits) { bits } else { 16 },
            log: Log::new(name, size),
            ranges: Ranges::new(size),
            sealed: false,
            maybe_sealed: false,
            deleting: false,
            deleted: false,
            maybe_deleted: false,
            groups: SortedMap::new(),
            acknowledged: SortedMap::new(),
        }
    }

    pub(in super::super) fn log_name(&self) -> &'static str {
        self.log.topic
    }

    pub(in super::super) fn key_in_span(&self, key: &[u8], span: Span) -> bool {
        keyspace::contains(span, keyspace::key_hash(key, self.log.size))
    }

    pub(in super::super) fn range_id(&self, number: u64) -> RangeId {
        RangeId { topic: self.id, seq: RangeSeq(number) }
    }

    /// Whether the topic has only ever had one range, so that its records are totally ordered.
    pub(in super::super) fn is_single_range(&self) -> bool {
        self.ranges.len() == 1
    }

    /// Counts a batch's records per current leaf range, omitting keyless records whose range is unknown.
    pub(in super::super) fn routes(&self, batch: usize) -> SortedMap<u64, u64> {
        let mut routes = SortedMap::new();
        for id in &self.log.batches[batch].records {
            let range = match id {
                RecordId::Keyed { key, .. } => self.ranges.leaf_at(self.log.key_hashes[*key]),
                RecordId::Keyless(_) if self.is_single_range() => 0,
                RecordId::Keyless(_) => continue,
            };
            *routes.entry(range).or_default() += 1;
        }
        routes
    }

    /// Adds an acknowledged request, using its `routes` from arrival time. Returns the new totals of the
    /// ranges that are still leaves.
    pub(in super::super) fn count_acked(&mut self, routes: &SortedMap<u64, u64>) -> Vec<(RangeId, u64)> {
        let mut counts = Vec::new();
        for (range, records) in routes {
            // A range that was since split or merged may have passed the records to its children.
            if self.ranges.leaves().any(|(leaf, _)| leaf == *range) {
                let id = self.range_id(*range);
                let count = self.acknowledged.entry(*range).or_default();
                *count += records;
                counts.push((id, *count));
            }
        }
        counts
    }

    pub(in super::super) fn group(&mut self, name: &Bytes) -> &mut Group {
        self.groups.entry(name.clone()).or_default()
    }

    /// Records a commit request that reached the node.
    pub(in super::super) fn on_commit_requested(
        &mut self,
        name: &Bytes,
        call: CallId,
        position: &Rc<Position>,
        owner: Option<&CursorOwner>,
        (boot_id, now): (BootId, u64),
    ) {
        let group = self.group(name);
        let effects = owner.map(|owner| {
            let spans: Vec<Span> = position.covers().map(<[Span]>::to_vec).unwrap_or_default();
            group.members.commit_effects(name, owner, &spans, boot_id, now)
        });
        group.on_commit_requested(call, PendingCommit { position: Rc::clone(position), effects });
    }

    pub(in super::super) fn on_commit_acked(&mut self, name: &Bytes, call: CallId) {
        let Self { groups, log, .. } = self;
        if let Some(group) = groups.get_mut(name) {
            group.on_commit_acked(call, &log.key_hashes);
        }
    }

    pub(in super::super) fn on_commit_failed(
        &mut self,
        name: &Bytes,
        call: CallId,
        boot_id: BootId,
        unknown: bool,
    ) {
        if let Some(group) = self.groups.get_mut(name) {
            group.on_commit_failed(call, boot_id, unknown);
        }
    }

    /// Returns a group's possible positions, allowing for in-flight commits.
    pub(in super::super) fn possible_position(&self, name: &Bytes) -> Position {
        let group = self.groups.get(name);
        group.map_or_else(Position::beginning, |group| group.possible_position(&self.log.key_hashes))
    }

    pub(super) fn on_crash(&mut self, boot_id: BootId, wall: u64) {
        self.log.on_crash(boot_id, wall);
        self.groups.values_mut().for_each(|group| group.on_crash(boot_id));
    }

    pub(super) fn on_ready(&mut self, boot_id: BootId) {
        let Self { groups, log, .. } = self;
        groups.values_mut().for_each(|group| group.on_ready(boot_id, &log.key_hashes));
    }
}
