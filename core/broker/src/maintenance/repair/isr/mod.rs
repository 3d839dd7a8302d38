//! Records which nodes may lack records of a range, for the ISR that every node reports. See [`metadata::vnode::Lag`].
//!
//! | Who reports a node | When |
//! |---|---|
//! | The node that seals a segment, in the same entry | It is not known to have all the records |
//! | The node itself, in `audit` | It has started, and has an open segment or lacks records of a sealed one |
//! | The node itself | Its store quarantines a replica |
//! | A primary | It lags in the open segment, or its replica has failed |
//! | The vnode's leader | It is lost or returns, and has a replica of an open segment |
//! | The vnode's leader | Repair finds its replica of a sealed segment missing, short or damaged |
//!
//! The first two need no time to pass and no leader to remember anything. A sealed replica without a lag was complete
//! at its seal, and a node's replicas count only once its present process has vouched for them.
//!
//! A quiet range costs a restart nothing, and an ordinary roll stores nothing. Only the vnode's leader clears a lag, in
//! `rejoin`.

mod audit;
mod rejoin;
mod updates;

use metadata::vnode::{Segment, Vnode};
use storage::store::{Error, Reply};
use types::collections::SortedSet;
use types::{NodeId, SegmentId, TopicId, VnodeId};

use self::audit::Audit;
use self::rejoin::Rejoins;
use self::updates::Updates;
use crate::context::Context;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::IsrTimer;
use crate::runtime::{InternalEvent, ReplicaResponse, VnodeResult};

#[derive(Debug, Default)]
pub(super) struct Isr {
    updates: Updates,
    rejoins: Rejoins,
    audit: Audit,
    open_segments: Scan<(VnodeId, SegmentId)>,
    /// The nodes that the running scan of the open segments reports.
    suspects: SortedSet<NodeId>,
    next_suspects: SortedSet<NodeId>,
}

impl Isr {
    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        self.audit.on_event(ctx, event);
        match *event {
            InternalEvent::PeerConnection { node, .. } => self.suspect(ctx, [node]),
            InternalEvent::Serving | InternalEvent::BecameLeader | InternalEvent::TopicMigrated(_) => {
                self.on_pass(ctx);
            }
            InternalEvent::SegmentSealed(SegmentId { range, .. })
                if ctx.meta.state_for(range.topic).lagging_nodes(range).next().is_some() =>
            {
                rejoin::schedule(ctx);
            }
            InternalEvent::ReplicaLags(segment, node) => self.updates.report(ctx, segment, node),
            _ => {}
        }
    }

    /// Finds the segments that have opened on an absent node, and the lags that other nodes have reported.
    pub(super) fn on_pass(&mut self, ctx: &mut Context) {
        let all = ctx.meta.cluster().nodes().map(|(node, _)| node);
        let down: Vec<NodeId> = all.filter(|node| !ctx.rt.liveness.is_up(*node)).collect();
        self.suspect(ctx, down);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut Context, timer: IsrTimer) {
        match timer {
            // `Serving` starts the scans again.
            IsrTimer::Audit | IsrTimer::Suspects | IsrTimer::Rejoin if !ctx.rt.is_serving() => {}
            IsrTimer::Audit => self.audit.step(ctx, &mut self.updates),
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
        let lacks_records = match reply {
            Reply::Inspected(extent) => {
                !rejoin::is_complete(row, extent) && !rejoin::has_what_is_left(&ctx.meta, segment, extent)
            }
            Reply::Failed(Error::NoSuchSegment | Error::Damaged(_) | Error::Quarantined(_)) => true,
            _ => false,
        };
        if lacks_records {
            self.updates.report_if_new(ctx, segment, node);
        }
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
