//! Runs the repair jobs of sealed segments, a few at a time, and remembers what they found.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use placement::balance::Move;
use types::{Instant, NodeId, SegmentId, VnodeId};

use super::rate_limit::RateLimit;
use super::sealed_segment::{Progress, RepairJob};
use super::{PASS_BATCH_MAX, REPAIR_QUEUE_MAX, REPAIRS_MAX};
use crate::context::Context;

#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    jobs: BTreeMap<SegmentId, RepairJob>,
    waiting: VecDeque<SegmentId>,
    /// Segments of locally led vnodes whose reachable replicas were all found complete.
    healthy: BTreeSet<SegmentId>,
    /// The ring version and locally led vnodes at the last pass. `None` during a ring change.
    led_vnodes: Option<(u64, Vec<VnodeId>)>,
    /// Segments that had too few complete replicas at their last check, and since when.
    under_replicated: BTreeMap<SegmentId, Instant>,
    /// Replica moves to emptier nodes, planned by the last pass.
    moves: BTreeMap<SegmentId, Move>,
    /// The last healthy segment that was picked for a periodic recheck.
    recheck_cursor: Option<SegmentId>,
}

impl RepairQueue {
    pub(super) fn under_replicated(&self) -> usize {
        self.under_replicated.len()
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len() + self.waiting.len()
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn is_healthy(&self, segment: SegmentId) -> bool {
        self.healthy.contains(&segment)
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(super) fn job(&self, segment: SegmentId) -> Option<&RepairJob> {
        self.jobs.get(&segment)
    }

    /// Queues a segment for checking, if this node leads its vnode.
    pub(super) fn check(&mut self, ctx: &mut Context, segment: SegmentId) {
        self.healthy.remove(&segment);
        if is_led(ctx, segment) && ctx.meta.has_other_nodes(&ctx.rt) && self.waiting.len() < REPAIR_QUEUE_MAX
        {
            self.extend(ctx, [segment]);
        }
    }

    pub(super) fn extend(&mut self, ctx: &mut Context, segments: impl IntoIterator<Item = SegmentId>) {
        self.waiting.extend(segments);
        self.start_jobs(ctx);
    }

    fn start_jobs(&mut self, ctx: &mut Context) {
        while self.jobs.len() < REPAIRS_MAX
            && let Some(segment) = self.waiting.pop_front()
        {
            if !self.jobs.contains_key(&segment) {
                let since = self.under_replicated.get(&segment).copied();
                let job = RepairJob::start(ctx, segment, self.moves.remove(&segment), since);
                self.jobs.extend(job.map(|job| (segment, job)));
            }
        }
    }

    /// Passes a result to the segment's job, and records its findings if that ends it.
    pub(super) fn advance(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        step: impl FnOnce(&mut RepairJob, &mut Context) -> Progress,
    ) {
        let job = self.jobs.get_mut(&segment).expect("a job outlives its requests");
        let progress = step(job, ctx);
        if progress == Progress::Waiting {
            return;
        }
        let desired =
            ctx.meta.replication_factor(segment.range.topic).min(ctx.meta.cluster().nodes().count());
        if job.complete_in_set() < desired {
            self.under_replicated.entry(segment).or_insert(ctx.rt.now);
        } else {
            self.under_replicated.remove(&segment);
        }
        self.jobs.remove(&segment);
        self.start_jobs(ctx);
        if progress == Progress::Healthy {
            self.healthy.insert(segment);
        } else if progress == Progress::Changed {
            self.check(ctx, segment);
        }
    }

    pub(super) fn resume_throttled(&mut self, ctx: &mut Context, limit: &RateLimit) {
        self.jobs.values_mut().for_each(|job| job.resume_throttled(ctx, limit));
    }

    pub(super) fn set_moves(&mut self, moves: BTreeMap<SegmentId, Move>) {
        for segment in moves.keys() {
            self.healthy.remove(segment);
        }
        self.moves = moves;
    }

    /// A peer that reconnects may have lost data.
    pub(super) fn recheck_replicas_on(&mut self, ctx: &Context, node: NodeId) {
        self.healthy.retain(|id| ctx.meta.segment(*id).is_none_or(|entry| !entry.replicas.contains(&node)));
    }

    /// Drops findings about segments whose vnode this node no longer leads.
    pub(super) fn prune(&mut self, ctx: &Context) {
        let meta = &ctx.meta;
        // The set is large, so filter it only when leadership or the ring has changed.
        let ring = meta.cluster().topology().filter(|ring| ring.pending.is_none());
        let led = ring.map(|ring| (ring.version, meta.led_groups().collect()));
        if led.is_none() || led != self.led_vnodes {
            self.healthy.retain(|segment| is_led(ctx, *segment));
        }
        self.led_vnodes = led;
        self.under_replicated.retain(|segment, _| is_led(ctx, *segment) && meta.contains_segment(*segment));
    }

    /// Unmarks the next batch of healthy segments, so that all are eventually checked again.
    pub(super) fn schedule_rechecks(&mut self) {
        let from = self.recheck_cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let next: Vec<SegmentId> =
            self.healthy.range((from, Bound::Unbounded)).take(PASS_BATCH_MAX).copied().collect();
        self.recheck_cursor = next.last().copied().filter(|_| next.len() == PASS_BATCH_MAX);
        for segment in &next {
            self.healthy.remove(segment);
        }
    }
}

/// Whether this node is the fully caught-up leader of the segment's vnode.
fn is_led(ctx: &Context, segment: SegmentId) -> bool {
    ctx.meta.owner_of(segment.range.topic).is_some_and(|vnode| ctx.meta.is_ready_leader(vnode))
}
