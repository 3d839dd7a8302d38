//! The periodic repair pass.
//!
//! Finds active segments that need failover or rolling, in time linear in their number. It then starts
//! `scan`, which covers the sealed segments incrementally.

use std::ops::Bound;

use metadata::vnode::Segment;
use storage::store;
use types::{Instant, NodeId, RangeId, SegmentId};

use super::{FAILOVER_DELAY, RequestPurpose, STARTUP_FAILOVER_DELAY};
use crate::api::action::SealCause;
use crate::node::Node;
use crate::replica::ReplicaResponse;
use crate::write::range_writer::{RangeWriter, WriterState};
use crate::write::sealer::{SealStep, Sealer};

/// Per-pass limit on rechecks of healthy segments, and on newly quarantined replicas.
const PASS_BATCH_MAX: usize = 256;

impl Node {
    /// Whether this node is the fully caught-up leader of the segment's vnode.
    pub(super) fn leads_segment(&self, segment: SegmentId) -> bool {
        let meta = &self.ctx.meta;
        meta.owner_of(segment.range.topic)
            .and_then(|vnode| meta.group(vnode))
            .is_some_and(raft::Group::is_ready)
    }

    /// Starts failover for every active segment whose primary is lost.
    pub(super) fn fail_over_lost_primaries(&mut self) {
        let (meta, mut lost) = (&self.ctx.meta, Vec::new());
        let is_lost =
            |segment: &Segment| segment.replicas.first().is_some_and(|node| self.is_primary_lost(*node));
        for vnode in meta.led_groups() {
            let active = meta.vnode_state(vnode).active_segments();
            let ids = active.filter(|(_, segment)| is_lost(segment)).map(|(id, _)| id);
            // A migrating topic may appear in two vnodes.
            lost.extend(ids.filter(|id| meta.owner_of(id.range.topic) == Some(vnode)));
        }
        for segment in lost {
            self.fail_over_segment(segment, SealCause::PrimaryLost);
        }
    }

    /// Whether `node` has been disconnected for long enough to fail over its segments.
    fn is_primary_lost(&self, node: NodeId) -> bool {
        if self.ctx.liveness.is_up(node) {
            return false;
        }
        let now = self.ctx.now;
        let has_elapsed =
            |since: Option<Instant>, delay| since.is_some_and(|since| now.since(since) >= delay);
        let repairs = &self.repair;
        match repairs.disconnected.get(&node) {
            Some(since) => has_elapsed(Some(*since), FAILOVER_DELAY),
            None if self.ctx.meta.cluster().is_node_removed(node) => true,
            None => has_elapsed(repairs.serving_since, STARTUP_FAILOVER_DELAY),
        }
    }

    pub(super) fn start_repair_pass(&mut self) {
        if !self.has_other_nodes() {
            // The last node of a cluster still has to seal what the removed ones left open.
            if self.ctx.meta.cluster().has_removed_nodes() {
                self.fail_over_lost_primaries();
            }
            return;
        }
        self.fail_over_lost_primaries();
        self.roll_segments_on_draining_nodes();
        self.quarantine_scrub_failures();
        self.seal_quarantined_segments();
        self.prune_repair_state();
        if self.repair.scan.is_none() {
            self.schedule_rechecks();
            self.start_repair_scan();
        }
    }

    /// Drops findings about segments whose vnode this node no longer leads.
    fn prune_repair_state(&mut self) {
        let (meta, repairs) = (&self.ctx.meta, &mut self.repair);
        let is_led = |segment: &SegmentId| {
            meta.owner_of(segment.range.topic)
                .and_then(|vnode| meta.group(vnode))
                .is_some_and(raft::Group::is_ready)
        };
        // The set is large, so filter it only when leadership or the ring has changed.
        let ring = meta.cluster().topology().filter(|ring| ring.pending.is_none());
        let led = ring.map(|ring| (ring.version, meta.led_groups().collect()));
        if led.is_none() || led != repairs.led_vnodes {
            repairs.healthy.retain(is_led);
        }
        repairs.led_vnodes = led;
        repairs.under_replicated.retain(|segment, _| is_led(segment) && meta.contains_segment(*segment));
    }

    /// Unmarks the next batch of healthy segments, so that all are eventually checked again.
    fn schedule_rechecks(&mut self) {
        let repairs = &mut self.repair;
        let from = repairs.recheck_cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let next: Vec<SegmentId> =
            repairs.healthy.range((from, Bound::Unbounded)).take(PASS_BATCH_MAX).copied().collect();
        repairs.recheck_cursor = next.last().copied().filter(|_| next.len() == PASS_BATCH_MAX);
        for segment in &next {
            repairs.healthy.remove(segment);
        }
    }

    /// Quarantines local replicas that the scrub found corrupt, which makes the damage visible to the vnode
    /// leader. A segment's only replica is left alone.
    fn quarantine_scrub_failures(&mut self) {
        let has_other_replicas = |segment: &SegmentId| {
            let entry = self.ctx.meta.state_for(segment.range.topic).segment(*segment);
            entry.is_some_and(|entry| !entry.is_active() && entry.replicas.len() > 1)
        };
        let damaged = self.scrub.damaged().map(|(segment, _)| segment).filter(has_other_replicas);
        for segment in damaged.take(PASS_BATCH_MAX).collect::<Vec<_>>() {
            self.quarantine_replica(self.ctx.config.node, segment);
        }
    }

    /// Whether the range's open segment has a quarantined local replica.
    fn is_open_and_quarantined(&self, range: &RangeWriter) -> bool {
        let WriterState::Open(open) = &range.state else { return false };
        match self.ctx.local_replica(open.segment) {
            Some(store::Status::Present(extent)) => matches!(extent.state, store::State::Quarantined(_)),
            Some(_) | None => false,
        }
    }

    /// Called after a failed read. Readers get past corruption only once its segment is sealed.
    pub(crate) fn schedule_seal_if_quarantined(&mut self, segment: SegmentId) {
        if self.ranges.get(&segment.range).is_some_and(|range| self.is_open_and_quarantined(range)) {
            self.repair.quarantine_check_at = Some(self.ctx.now);
        }
    }

    /// Seals open segments whose local primary replica is quarantined, without waiting for an append to fail.
    pub(super) fn seal_quarantined_segments(&mut self) {
        let due = self.ranges.iter().filter(|(_, range)| self.is_open_and_quarantined(range));
        for (id, is_replicated) in
            due.map(|(id, range)| (*id, range.replica_set.is_some())).collect::<Vec<_>>()
        {
            if is_replicated {
                self.abandon_segment(id);
            } else {
                self.roll_active_segment(id, SealCause::Failure);
            }
        }
    }

    /// Quarantines a corrupt replica. Repair then rebuilds it from the others.
    pub(crate) fn quarantine_replica(&mut self, node: NodeId, segment: SegmentId) {
        let request = store::Request::Quarantine { segment, reason: store::FailReason::Other };
        self.send_repair_request(node, RequestPurpose::Quarantine { segment }, true, request);
    }

    /// The replica now records the damage itself, so the scrubber can forget it.
    pub(super) fn on_quarantine_reply(&mut self, segment: SegmentId, reply: &ReplicaResponse) {
        if matches!(reply, ReplicaResponse::Store(store::Reply::Quarantined)) {
            self.scrub.forget(segment);
        }
    }

    fn roll_active_segment(&mut self, id: RangeId, cause: SealCause) {
        if let Some(RangeWriter { state: WriterState::Open(_), .. }) = self.ranges.get(&id) {
            self.drain_segment(id, cause);
            self.seal_if_drained(id);
        } else if let Some(RangeWriter { state: WriterState::CreateFailed { segment, base, .. }, .. }) =
            self.ranges.get(&id)
        {
            self.start_seal(id, Sealer::new(*segment, *base, cause, SealStep::Fencing));
        }
    }

    /// Seals this primary's segments that have a replica on a draining or removed node, so that their
    /// successors are placed elsewhere. The same goes for segments with too few replicas for a cluster that has
    /// grown: their acknowledgements would keep depending on one disk.
    fn roll_segments_on_draining_nodes(&mut self) {
        let local = self.ctx.config.node;
        let view = self.node_view();
        // A node that has not registered yet is not draining.
        if self.ctx.meta.cluster().node(local).is_none() && !self.ctx.is_decommissioning() {
            return;
        }
        let is_too_small = |id: SegmentId, segment: &Segment| {
            let replicas_min = self.ctx.replicas_min(self.ctx.replication_factor(id.range.topic));
            segment.replicas.len() < replicas_min && view.eligible.len() >= replicas_min
        };
        let must_roll = |id: SegmentId, segment: &Segment| {
            // Include the prepared successor. It is dropped only when this segment is sealed, which may never
            // happen on an idle range.
            let next = self
                .ctx
                .meta
                .state_for(id.range.topic)
                .prepared_segment(id.range)
                .map_or(&[][..], |(_, next)| next);
            segment.is_active()
                && segment.replicas.first() == Some(&local)
                && (is_too_small(id, segment)
                    || segment.replicas.iter().chain(next).any(|node| !view.members.contains(node)))
        };
        let active = self
            .ranges
            .keys()
            .filter_map(|range| self.ctx.meta.state_for(range.topic).active_segment(*range));
        let to_roll: Vec<SegmentId> =
            active.filter(|(id, entry)| must_roll(*id, entry)).map(|(id, _)| id).collect();
        for segment in to_roll {
            self.roll_active_segment(segment.range, SealCause::Moved);
        }
    }
}
