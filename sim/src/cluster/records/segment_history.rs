//! Checks segment metadata whenever a node is the first to apply a new entry.
//!
//! - INV-1: a primary uses the replica count that was registered.
//! - INV-7, INV-13: the segments of a range are contiguous, and only the last may be active.
//! - INV-12, INV-18: a segment's start offset and its seal never change.
//! - INV-19: when a seal is first seen, enough disks hold the whole segment to survive any tolerated loss.
//! - INV-29: a replica added to a sealed segment is already complete on disk.
//! - INV-31: removing a replica does not reduce the number of complete ones that the set should keep.

use broker::test_hooks::TestHooks;
use metadata::vnode::{Sealed, Segment, SegmentState, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, Offset, RaftIndex, SegmentId, VnodeId};

use crate::cluster::world::World;
use crate::invariants::{Violation, ensure, segments};

/// The last observed metadata of a segment.
#[derive(Clone, Debug)]
struct ObservedSegment {
    start: Offset,
    replicas: Vec<NodeId>,
    sealed: Option<Sealed>,
}

/// The observed metadata of all segments.
#[derive(Clone, Debug, Default)]
pub(super) struct SegmentHistory {
    segments: SortedMap<SegmentId, ObservedSegment>,
    /// The replica count of each active segment, as first reported by either the metadata or its primary.
    replica_counts: SortedMap<SegmentId, usize>,
    newest: SortedMap<VnodeId, RaftIndex>,
    /// The segments that each vnode owns in its newest observed state. Kept here because the node with that
    /// state may be down.
    listed: SortedMap<VnodeId, SortedSet<SegmentId>>,
}

impl SegmentHistory {
    /// Returns the end offset of a sealed segment.
    pub(super) fn end_of(&self, segment: SegmentId) -> Option<Offset> {
        let observed = self.segments.get(&segment)?;
        observed.sealed.map(|sealed| observed.start.plus(sealed.length))
    }

    /// Whether the newest observed metadata lists the segment.
    pub(super) fn is_listed(&self, segment: SegmentId) -> bool {
        self.listed.values().any(|listed| listed.contains(&segment))
    }

    /// Returns the last observed replica set, which is empty for an unknown segment.
    pub(super) fn replicas_of(&self, segment: SegmentId) -> &[NodeId] {
        self.segments.get(&segment).map_or(&[], |observed| &observed.replicas)
    }
}

/// A metadata change to verify against the disks.
enum Change {
    Sealed(SegmentId, Segment),
    ReplicasAdded(SegmentId, Segment, Vec<NodeId>),
    /// Carries the previous replica set.
    ReplicasRemoved(SegmentId, Segment, Vec<NodeId>),
}

impl World {
    /// Checks a primary's replica count against the registered one. This covers every segment, whereas
    /// acknowledgements are only sampled.
    pub(in crate::cluster) fn on_segment_opened(
        &mut self,
        segment: SegmentId,
        replica_count: usize,
    ) -> Result<(), Violation> {
        segments::replica_count_matches(
            segment,
            replica_count,
            *self.records.history.replica_counts.entry(segment).or_insert(replica_count),
        )
    }

    /// Checks a vnode's state on a node if it is newer than any seen before.
    pub(in crate::cluster) fn check_segments(&mut self, id: NodeId, group: VnodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return Ok(()) };
        let Some(state) = process.node.vnode_metadata(group) else { return Ok(()) };
        let newest = self.records.history.newest.entry(group).or_default();
        if state.applied() <= *newest {
            return Ok(());
        }
        // A forced recovery skips indexes, and derives replica sets and seals from what is left.
        let is_forced = state.applied().0 - newest.0 > u64::from(u32::MAX);
        *newest = state.applied();
        if is_forced {
            // The number of a segment that only lost nodes knew is free again.
            let is_kept = |id: &SegmentId| {
                state.stored(id.range.topic).is_none()
                    || state.segment(*id).is_some_and(|it| {
                        it.replicas.iter().any(|node| self.nodes.contains_key(node)) || !it.is_active()
                    })
            };
            self.records.history.segments.retain(|id, _| is_kept(id));
            self.records.history.replica_counts.retain(|id, _| is_kept(id));
        }
        check_segment_chains(state)?;
        self.records.loss.remember_torn_gaps(state);
        self.summary.ranges_removed = self.model.observe_ranges(state);
        if let Some(compaction) = &mut self.records.kafka.compaction {
            self.summary.records_dropped += compaction.observe(state, self.clock.now)?;
        }
        // A migrated topic may be deleted on its new vnode before the old one drops it.
        let owned = |topic| state.stored(topic).is_some_and(|topic| state.owns(&topic.name));
        let segments = state.segments().map(|(segment, _)| segment);
        let listed = segments.filter(|segment| owned(segment.range.topic)).collect();
        self.records.history.listed.insert(group, listed);
        let mut changes = Vec::new();
        let mut placed = Vec::new();
        for (segment, listed) in state.segments() {
            let sealed = match listed.state {
                SegmentState::Active => None,
                SegmentState::Sealed(sealed) => Some(sealed),
            };
            let is_same = |observed: &ObservedSegment| {
                (observed.start, &observed.replicas, observed.sealed)
                    == (listed.start, &listed.replicas, sealed)
            };
            if self.records.history.segments.get(&segment).is_some_and(is_same) {
                continue;
            }
            if is_forced {
                self.records.history.replica_counts.remove(&segment);
            } else if sealed.is_none() {
                let replica_count = listed.replicas.len();
                segments::replica_count_matches(
                    segment,
                    *self.records.history.replica_counts.entry(segment).or_insert(replica_count),
                    replica_count,
                )?;
            }
            let known = self.records.history.replicas_of(segment);
            placed.extend(listed.replicas.iter().filter(|id| !known.contains(id)).map(|id| (segment, *id)));
            let observed = ObservedSegment { start: listed.start, replicas: listed.replicas.clone(), sealed };
            let Some(before) = self.records.history.segments.insert(segment, observed) else {
                // Registration and seal may have been applied in the same batch.
                changes.extend(sealed.map(|_| Change::Sealed(segment, listed.clone())));
                continue;
            };
            segments::same_start(segment, before.start, listed.start)?;
            if is_forced {
                // No replica counts as complete until a segment whose seal was lost is sealed again.
                if sealed.is_none() {
                    self.records.complete.remove(&segment);
                }
                continue;
            }
            if let Some(mut seal) = before.sealed {
                // Only a summary may be added, once.
                seal.summary = seal.summary.or(sealed.and_then(|it| it.summary));
                ensure(Some(seal) == sealed, "INV-18", || format!("the seal of {segment} has changed"))?;
            } else if sealed.is_some() {
                changes.push(Change::Sealed(segment, listed.clone()));
            }
            let added = listed.replicas.iter().filter(|node| !before.replicas.contains(node));
            let added: Vec<NodeId> = added.copied().collect();
            if !added.is_empty() {
                changes.push(Change::ReplicasAdded(segment, listed.clone(), added));
            }
            if before.replicas.iter().any(|node| !listed.replicas.contains(node)) {
                changes.push(Change::ReplicasRemoved(segment, listed.clone(), before.replicas));
            }
        }
        let tiered = self.options.is_tiered.then(|| state.clone());
        let for_operator = self.records.kafka.careless.is_some().then(|| state.clone());
        let for_balance = self.records.kafka.balance.is_some().then(|| state.clone());
        let overtaken = self.records.loss.take_overtaken(state, &self.records.model);
        let expired = self.records.loss.take_expired(state);
        for (segment, record_ids) in overtaken.into_iter().filter(|(_, record_ids)| !record_ids.is_empty()) {
            self.check_expiry_time(segment)?;
            self.mark_dropped(segment, record_ids);
        }
        for (segment, record_ids) in expired {
            if !record_ids.is_empty() {
                self.check_expiry_time(segment)?;
                self.audit_expired(segment)?;
            }
            self.mark_dropped(segment, record_ids);
        }
        self.check_placements(&placed)?;
        if let Some(state) = for_operator {
            self.observe_careless(group, state)?;
        }
        if let Some(state) = for_balance {
            self.watch_topics(&state)?;
        }
        for change in changes {
            match change {
                // `audit_rows` checks evictions, folds and unfolds.
                Change::Sealed(_, listed) | Change::ReplicasRemoved(_, listed, _) if listed.is_evicted() => {}
                Change::Sealed(segment, listed) => {
                    if tiered.is_some() {
                        self.remember_batches(segment, &listed)?;
                    }
                    self.audit_seal(segment, &listed)?;
                    self.audit_compacted(segment, &listed)?
                }
                Change::ReplicasAdded(segment, listed, nodes) => {
                    self.audit_added(segment, &listed, &nodes)?
                }
                Change::ReplicasRemoved(segment, listed, before) => {
                    self.audit_removed(segment, &listed, &before)?
                }
            }
        }
        tiered.map_or(Ok(()), |state| self.audit_rows(group, &state))
    }
}

fn check_segment_chains(state: &Vnode) -> Result<(), Violation> {
    for (topic, _) in state.topics() {
        for (range, listed) in state.ranges_of(topic) {
            let after_jump = |end: Offset, next: Offset| end.plus(state.jumped(range, end..next));
            let mut end = None;
            let mut active = None;
            for (segment, listed) in state.segments_of(range) {
                if let Some(end) = end {
                    segments::follows(segment, listed.start, after_jump(end, listed.start))?;
                }
                segments::one_active(segment, active)?;
                end = listed.next_start();
                active = active.or_else(|| listed.is_active().then_some(segment));
                let mut distinct = listed.replicas.clone();
                distinct.sort_unstable();
                distinct.dedup();
                let is_set = distinct.len() == listed.replicas.len()
                    && (!distinct.is_empty() || listed.remote.is_some());
                ensure(is_set, "INV-29", || {
                    format!("{segment} has the invalid replica set {:?}", listed.replicas)
                })?;
            }
            let end_mismatch = active.is_none()
                && end.is_some_and(|end| after_jump(end, listed.sealed_end) != listed.sealed_end);
            ensure(!end_mismatch, "INV-7", || {
                format!("{range:?} ends at {}, its last segment at {end:?}", listed.sealed_end)
            })?;
        }
    }
    Ok(())
}
