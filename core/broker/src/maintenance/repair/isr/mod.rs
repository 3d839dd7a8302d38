//! Records which nodes may lack records of a range, for the ISR that every node reports. See [`metadata::vnode::Lag`].
//!
//! | Who reports a node | When |
//! |---|---|
//! | The vnode's leader | It is lost or returns, and has a replica of a segment that is open or was sealed just now |
//! | The vnode's leader | Repair finds its replica of a sealed segment missing, short or damaged |
//! | A primary | It lags in the open segment, or its replica has failed |
//! | The node itself | Its store quarantines a replica |
//!
//! So a quiet range costs a restart nothing, and an ordinary roll stores nothing. Only the vnode's leader clears a lag,
//! in `rejoin`. A report takes a moment to commit, which [`nodes::has_just_returned`] covers.

mod rejoin;
mod updates;

use std::time::Duration;

use metadata::vnode::{Segment, Vnode};
use storage::store::{Error, Reply};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, TopicId, VnodeId};

use self::rejoin::Rejoins;
use self::updates::Updates;
use crate::context::Context;
use crate::metadata::nodes;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::IsrTimer;
use crate::runtime::{InternalEvent, ReplicaResponse, VnodeResult};

/// How far back a new vnode leader looks for seals and returns. It allows for the election that a node's loss causes.
const RECENT: Duration = Duration::from_secs(15);
const RECENT_SEALS_MAX: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct Isr {
    updates: Updates,
    rejoins: Rejoins,
    /// A majority completes a seal, so a node that is lost right after it may lack the last records.
    recent_seals: SortedMap<SegmentId, Instant>,
    open_segments: Scan<(VnodeId, SegmentId)>,
    /// The nodes that the running scan of the open segments reports.
    suspects: SortedSet<NodeId>,
    next_suspects: SortedSet<NodeId>,
}

impl Isr {
    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        match *event {
            InternalEvent::PeerConnection { node, .. } => self.suspect(ctx, [node]),
            InternalEvent::Serving | InternalEvent::BecameLeader | InternalEvent::TopicMigrated(_) => {
                let was_away = |node: &NodeId| {
                    !ctx.rt.liveness.is_up(*node) || nodes::has_returned_within(&ctx.rt, *node, RECENT)
                };
                let all = ctx.meta.cluster().nodes().map(|(node, _)| node);
                let away: Vec<NodeId> = all.filter(was_away).collect();
                self.suspect(ctx, away);
            }
            InternalEvent::SegmentSealed(segment) => self.on_sealed(ctx, segment),
            InternalEvent::ReplicaLags(segment, node) => self.updates.report(ctx, segment, node),
            _ => {}
        }
    }

    /// Finds the segments that have opened on an absent node, and the lags that other nodes have reported.
    pub(super) fn on_pass(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        self.recent_seals.retain(|_, sealed_at| now.since(*sealed_at) < RECENT);
        let all = ctx.meta.cluster().nodes().map(|(node, _)| node);
        let down: Vec<NodeId> = all.filter(|node| !ctx.rt.liveness.is_up(*node)).collect();
        self.suspect(ctx, down);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut Context, timer: IsrTimer) {
        match timer {
            // `Serving` starts the scans again.
            IsrTimer::Suspects | IsrTimer::Rejoin if !ctx.rt.is_serving() => {}
            IsrTimer::Suspects => self.step_suspects(ctx),
            IsrTimer::Rejoin => self.rejoins.step(ctx, &mut self.updates),
            IsrTimer::Propose => self.updates.propose_next(ctx),
            IsrTimer::Retry => self.updates.retry(ctx),
        }
    }

    pub(super) fn on_result(&mut self, ctx: &mut Context, topic: TopicId, result: &VnodeResult) {
        self.updates.on_result(ctx, topic, result);
        rejoin::schedule(ctx);
    }

    /// Returns the segment if `lagging` waits for its repair.
    pub(super) fn on_inspected(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        lagging: NodeId,
        reply: ReplicaResponse,
    ) -> Option<SegmentId> {
        self.rejoins.on_reply(ctx, &mut self.updates, segment, lagging, reply)
    }

    /// Sees what a repair job finds on a node, before the job does anything about it.
    pub(super) fn on_probed(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        node: NodeId,
        reply: &ReplicaResponse,
    ) {
        let ReplicaResponse::Store(reply) = reply else { return };
        let Some(row) = ctx.meta.segment(segment) else { return };
        // After an ordinary roll, the last appends may still be in flight to a follower.
        let is_overdue = row.sealed_at().is_some_and(|at| {
            Duration::from_millis(ctx.rt.wall.0.saturating_sub(at.0)) >= ctx.rt.config.follower_lag_max
        });
        let lacks_records = match reply {
            Reply::Inspected(extent) if rejoin::is_complete(row, extent) => false,
            Reply::Inspected(extent) => is_overdue || !rejoin::is_sound(extent),
            Reply::Failed(Error::NoSuchSegment) => is_overdue,
            Reply::Failed(Error::Damaged(_) | Error::Quarantined(_)) => true,
            _ => false,
        };
        if lacks_records {
            self.updates.report_if_new(ctx, segment, node);
        }
    }

    fn on_sealed(&mut self, ctx: &mut Context, segment: SegmentId) {
        let is_member =
            ctx.meta.owner_of(segment.range.topic).is_some_and(|vnode| ctx.raft.group(vnode).is_some());
        if is_member && self.recent_seals.len() < RECENT_SEALS_MAX {
            self.recent_seals.insert(segment, ctx.rt.now);
        }
        let is_away =
            |node: &NodeId| !ctx.rt.liveness.is_up(*node) || nodes::has_just_returned(&ctx.rt, *node);
        let listed = ctx.meta.segment(segment).into_iter().flat_map(|row| row.replicas.iter().copied());
        let away: SortedSet<NodeId> = listed.filter(is_away).collect();
        self.updates.report_as_leader(ctx, segment, &away);
    }

    fn suspect(&mut self, ctx: &mut Context, nodes: impl IntoIterator<Item = NodeId>) {
        self.next_suspects.extend(nodes);
        if !self.next_suspects.is_empty() || !self.suspects.is_empty() {
            ctx.rt.timers.set_earliest(IsrTimer::Suspects, ctx.rt.now);
        }
        rejoin::schedule(ctx);
    }

    fn step_suspects(&mut self, ctx: &mut Context) {
        if self.suspects.is_empty() {
            self.suspects = std::mem::take(&mut self.next_suspects);
            for segment in self.recent_seals.keys() {
                self.updates.report_as_leader(ctx, *segment, &self.suspects);
            }
        }
        let mut budget = ctx.rt.config.scan_batch_max;
        let mut found = Vec::new();
        let is_led = |vnode| ctx.raft.is_ready_leader(vnode);
        let open = |after| ctx.meta.rows_after(after, is_led, Vnode::active_segments_after);
        let is_finished = self.open_segments.step(&mut budget, open, |(_, segment), row: &Segment| {
            if row.replicas.iter().any(|node| self.suspects.contains(node)) {
                found.push(segment);
            }
            Visit::Cost(1)
        });
        for segment in found {
            self.updates.report_as_leader(ctx, segment, &self.suspects);
        }
        if is_finished {
            self.suspects.clear();
        }
        if !is_finished || !self.next_suspects.is_empty() {
            ctx.rt.after(STEP_PAUSE, IsrTimer::Suspects);
        }
    }
}
