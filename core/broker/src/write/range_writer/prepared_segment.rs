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
//!   replica when it applies that entry, after checking that it is empty.
//! - Failover cannot use a prepared segment, because it has the same primary as the one that failed.

use std::time::Duration;

use metadata::vnode::{Command, PrepareSegment, RangeState};
use storage::store;
use types::{Instant, Offset, RangeId, SegmentId, SegmentSeq};

use super::{Env, OpenSegment, RangeWriter, ReplicaSet, WriterState, open, placement};
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::placement_rules;
use crate::probe::probe;
use crate::runtime::InternalEvent;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// The next segment, whose replicas are being created while the current one is sealed.
#[derive(Debug)]
pub(super) struct PreparedSegment {
    pub(super) segment: SegmentId,
    /// The base offset, assuming that the current segment is sealed where expected.
    pub(super) base: Offset,
    pub(super) replica_set: Box<ReplicaSet>,
    /// The result of creating the local replica, once known.
    pub(super) create_reply: Option<store::Reply>,
}

impl OpenSegment {
    /// Whether the segment is full enough that the next one should be prepared.
    pub(super) fn is_nearly_full(&self, roll_at: u64) -> bool {
        self.bytes >= roll_at - roll_at / 4
    }

    /// Whether a busy segment is old enough that the next one should be prepared. An idle segment's roll
    /// delays no one.
    pub(super) fn is_near_age_limit(&self, now: Instant, age: Duration) -> bool {
        !self.in_flight.is_empty() && now.since(self.opened_at) >= age - age / 8
    }

    /// Registers the range's next segment, at most once. If this fails, the segment is registered on demand.
    pub(super) fn prepare_next(&mut self, ctx: &mut Context) {
        let id = self.segment.range;
        if !ctx.rt.config.prepare_segments || self.next_prepared {
            return;
        }
        self.next_prepared = true;
        if let Some(range) = ctx.meta.state_for(id.topic).range(id)
            && range.prepared.is_none()
            && range.state == RangeState::Active
        {
            let segment = SegmentId { range: id, seq: range.next_segment_seq };
            if let Some(replicas) = placement::choose_replicas(ctx, segment) {
                ctx.propose(&Command::PrepareSegment(PrepareSegment { segment, replicas }), Proposal::Ignore);
            }
        }
    }
}

impl PreparedSegment {
    /// Creates the replicas at the start of a roll, if all their nodes are still eligible and as many as
    /// placement would choose now. If the pacer has no slot, the range opens its next segment on demand.
    pub(super) fn create(env: &mut Env<'_>, id: RangeId, base: Offset) -> Option<Box<Self>> {
        let ctx = &mut *env.ctx;
        let pacer = &mut env.shared.pacer;
        let (segment, replicas) = ctx.meta.state_for(id.topic).prepared_segment(id)?;
        let replicas = replicas.to_vec();
        let eligible = [placement::eligible_nodes(ctx), placement::draining_followers(ctx, id)].concat();
        let factor = placement_rules::replication_factor(&ctx.meta, id);
        let is_usable = ctx.meta.is_range_active(id)
            && pacer.has_free_slot()
            && replicas.len() >= placement_rules::replicas_min(&ctx.meta, factor)
            && replicas.first() == Some(&ctx.rt.config.node)
            && replicas.iter().all(|node| eligible.contains(node))
            && !placement::is_outdated(ctx, segment, &replicas)
            && placement::choose_replicas(ctx, segment)?.len() == replicas.len();
        if !is_usable {
            return None;
        }
        let replica_set = open::create_replicas(ctx, segment, base, replicas);
        pacer.take_slot(ctx.rt.now, id);
        Some(Box::new(Self { segment, base, replica_set, create_reply: None }))
    }
}

impl RangeWriter {
    pub(super) fn prepared_mut(&mut self) -> Option<&mut PreparedSegment> {
        if let WriterState::Sealing(sealer) = &mut self.state { sealer.next.as_deref_mut() } else { None }
    }

    /// Switches to the prepared segment after a seal, if the metadata activated it.
    pub(super) fn activate_prepared(&mut self, env: &mut Env<'_>, next: PreparedSegment) {
        let PreparedSegment { segment, base, replica_set, create_reply } = next;
        if super::sealer::own_active_segment(env.ctx, self.id) != Some((segment, base)) {
            probe!("write: a seal discards the prepared segment");
            env.ctx.emit(InternalEvent::ReplicaUnused(segment));
            return self.reopen_if_needed(env);
        }
        self.await_replicas(env, segment, base, replica_set);
        if let Some(reply) = create_reply {
            self.on_replica_created(env, segment, reply);
        }
    }
}

/// Removes the local replica of a segment that was prepared to follow `sealed` and then discarded.
pub(super) fn discard_prepared_replica(ctx: &mut Context, sealed: SegmentId) {
    let vnode = ctx.meta.state_for(sealed.range.topic);
    let Some(next) = vnode.range(sealed.range).map(|range| range.next_segment_seq) else { return };
    // A prepared segment always has the next sequence number.
    let prepared = SegmentId { seq: SegmentSeq(sealed.seq.0 + 1), ..sealed };
    if prepared.seq >= next || vnode.references_segment(prepared) || ctx.replicas.local(prepared).is_none() {
        return;
    }
    // The metadata may have been restored from a backup, so inspect the replica first.
    ctx.submit_to_store(
        WriteIo(prepared, WriteStep::InspectUnused),
        store::Request::Inspect { segment: prepared },
    );
}

/// Removes the replica of a segment that a previous process prepared, if it is empty. Records in it mean
/// that the segment was used and the metadata is stale.
pub(super) fn on_unused_inspected(ctx: &mut Context, segment: SegmentId, reply: store::Reply) {
    let store::Reply::Inspected(extent) = reply else { return };
    if extent.end <= extent.base {
        return ctx.emit(InternalEvent::ReplicaUnused(segment));
    }
    // A node that catches up can handle a seal after retention or compaction has removed the next segment.
    let vnode = ctx.meta.state_for(segment.range.topic);
    let Some(end) = vnode.sealed_end_of(segment.range) else { return };
    let first = vnode.segments_of(segment.range).next().map_or(end, |(_, row)| row.start);
    if extent.base >= first && !vnode.is_replaced(segment, extent.base) {
        let detail = "the replica holds records that are newer than the metadata";
        ctx.log(LogEvent::ReplicaDeleteFailed { segment, detail: detail.to_owned() });
    }
}
