//! Registers the next segment ahead of time, so that a roll waits for one Raft entry instead of two, and not
//! for file creation.
//!
//! | Current segment | Next segment |
//! |---|---|
//! | Three quarters full | Is registered in the background, without a base offset |
//! | Full, being drained and sealed | Its replicas are created |
//! | Seal committed | Is activated by the same entry, and opens once a quorum of replicas exists |
//!
//! Invariants:
//! - A replica is created only after the registration has committed and the base offset is known.
//! - A seal by another node, or at an unexpected offset, discards the prepared segment. Each node removes its
//!   empty replica when it applies that entry. A standalone node first checks that the replica is empty.
//! - Failover cannot use a prepared segment, because it has the same primary as the one that failed.

use std::time::Duration;

use metadata::vnode::{PrepareSegment, RangeState};
use replication::primary::Primary;
use storage::store;
use types::{Instant, NodeId, Offset, RangeId, SegmentId, SegmentSeq};

use crate::node::{Node, StoreWaiter};
use crate::write::range_writer::{EPOCH_FIRST, OpenSegment, RangeWriter, WriterState};
use crate::write::replication::ReplicaSet;

/// The next segment, whose replicas are being created while the current one is sealed.
#[derive(Debug)]
pub(crate) struct PreparedSegment {
    pub(crate) segment: SegmentId,
    /// The base offset, assuming that the current segment is sealed where expected.
    pub(crate) base: Offset,
    /// `None` if the segment has no followers.
    pub(crate) replica_set: Option<Box<ReplicaSet>>,
    /// The result of creating the local replica, once known.
    create_result: Option<Result<(), store::Error>>,
}

impl OpenSegment {
    /// Whether the segment is full enough that the next one should be prepared.
    pub(crate) fn is_nearly_full(&self, roll_at: u64) -> bool {
        self.bytes >= roll_at - roll_at / 4
    }

    /// Whether a busy segment is old enough that the next one should be prepared. An idle segment's roll
    /// delays no one.
    pub(crate) fn is_near_age_limit(&self, now: Instant, age: Duration) -> bool {
        !self.in_flight.is_empty() && now.since(self.opened_at) >= age - age / 8
    }
}

impl Node {
    /// Registers the range's next segment, at most once per open segment. If this fails, the segment is
    /// registered on demand.
    pub(crate) fn prepare_next_segment(&mut self, id: RangeId) {
        if !self.ctx.config.prepare_segments {
            return;
        }
        let Some(RangeWriter { state: WriterState::Open(open), .. }) = self.ranges.get_mut(&id) else {
            return;
        };
        if std::mem::replace(&mut open.next_prepared, true) {
            return;
        }
        let Some(range) = self.ctx.meta.state_for(id.topic).range(id) else { return };
        let segment = SegmentId { range: id, seq: range.next_segment_seq };
        if range.prepared.is_some() || range.state != RangeState::Active {
            return;
        }
        if let Some(replicas) = self.ctx.choose_replicas(segment) {
            self.ctx.prepare_segment(PrepareSegment { segment, replicas });
        }
    }

    /// Creates the prepared segment's replicas at the start of a roll, if its placement is still good.
    pub(crate) fn create_prepared_replicas(&mut self, id: RangeId, end: Offset) {
        let vnode = self.ctx.meta.state_for(id.topic);
        let is_active = vnode.range(id).is_some_and(|range| range.state == RangeState::Active);
        let Some((segment, replicas)) = vnode.prepared_segment(id).filter(|_| is_active) else { return };
        let replicas = replicas.to_vec();
        if !self.is_well_placed(segment, &replicas) {
            return;
        }
        let (epoch, base) = (EPOCH_FIRST, end);
        let request = store::Request::Create { segment, base, epoch, expect_full: true, rebuilding: false };
        self.ctx.submit_to_store(StoreWaiter::Create(segment), request);
        let replica_set =
            (replicas.len() > 1).then(|| Box::new(ReplicaSet::new(self.ctx.now, segment, base, replicas)));
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        sealer.next = Some(Box::new(PreparedSegment { segment, base, replica_set, create_result: None }));
        self.create_follower_replicas(segment);
    }

    /// Whether all of `replicas` are still eligible and as many as placement would choose now.
    fn is_well_placed(&self, segment: SegmentId, replicas: &[NodeId]) -> bool {
        let eligible = self.ctx.eligible_nodes();
        let is_primary = replicas.first() == Some(&self.ctx.config.node);
        is_primary
            && replicas.iter().all(|node| eligible.contains(node))
            && !self.ctx.is_misplaced(segment, replicas)
            && self.ctx.choose_replicas(segment).is_some_and(|chosen| chosen.len() == replicas.len())
    }

    /// Records the result of creating a local replica. Returns `false` if `segment` is not a prepared
    /// segment.
    pub(crate) fn on_prepared_replica_created(
        &mut self,
        segment: SegmentId,
        result: &Result<(), store::Error>,
    ) -> bool {
        let Some((sealer, _)) = self.sealer_mut(segment.range) else { return false };
        let Some(next) = sealer.next.as_deref_mut().filter(|next| next.segment == segment) else {
            return false;
        };
        next.create_result = Some(result.clone());
        if let (Some(replica_set), Ok(())) = (&mut next.replica_set, result) {
            replica_set.primary.on_local_created();
        }
        true
    }

    /// Switches to the prepared segment after a seal, if the metadata activated it. Otherwise the next
    /// segment is opened on demand.
    pub(crate) fn activate_next_segment(&mut self, id: RangeId, next: Option<Box<PreparedSegment>>) {
        let Some(next) = next else { return self.reopen_if_needed(id) };
        let PreparedSegment { segment, base, replica_set, create_result } = *next;
        let active = self.ctx.meta.state_for(id.topic).active_segment(id);
        let is_next = active.is_some_and(|(active, entry)| (active, entry.start) == (segment, base));
        let Some(range) = self.ranges.get_mut(&id).filter(|_| is_next) else {
            self.remove_replica(segment);
            return self.reopen_if_needed(id);
        };
        range.state = WriterState::Creating { segment, base };
        if replica_set.is_some() {
            self.replicated.insert(id);
        }
        range.replica_set = replica_set;
        if let Some(replica_set) = &mut range.replica_set {
            replica_set.since = self.ctx.now;
        }
        match create_result {
            Some(Ok(())) => self.open_if_quorum(id),
            Some(Err(error)) => self.on_replica_created(segment, Err(error)),
            None => {}
        }
    }

    /// Removes the local replica of a segment that was prepared to follow `sealed` and then discarded.
    pub(crate) fn discard_prepared_replica(&mut self, sealed: SegmentId) {
        let vnode = self.ctx.meta.state_for(sealed.range.topic);
        let Some(next) = vnode.range(sealed.range).map(|range| range.next_segment_seq) else { return };
        // A prepared segment always has the next sequence number.
        let prepared = SegmentId { seq: SegmentSeq(sealed.seq.0 + 1), ..sealed };
        if prepared.seq >= next
            || vnode.references_segment(prepared)
            || self.ctx.local_replica(prepared).is_none()
        {
            return;
        }
        if self.has_other_nodes() {
            return self.remove_replica(prepared);
        }
        // A standalone node has no peers to reveal that its metadata was restored from a backup, so inspect
        // the replica first.
        self.ctx.submit_to_store(
            StoreWaiter::InspectUnused(prepared),
            store::Request::Inspect { segment: prepared },
        );
    }
}

impl ReplicaSet {
    /// Creates the replication state for a segment. No requests are sent yet.
    pub(crate) fn new(now: Instant, segment: SegmentId, base: Offset, replicas: Vec<NodeId>) -> Self {
        let primary = Primary::new(now, Self::CONFIG, base, replicas.len());
        Self { segment, base, replicas, primary, since: now }
    }
}
