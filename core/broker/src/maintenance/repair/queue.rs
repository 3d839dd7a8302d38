//! Runs the repair jobs of sealed segments, a few at a time, and remembers what they found.

use std::collections::VecDeque;

use metadata::vnode::Assignment;
use placement::balance::Move;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, VnodeId};

use super::balance::Share;
use super::rate_limit::RateLimit;
use super::sealed_segment::{Limits, Progress, RepairJob};
use super::{PASS_BATCH_MAX, REPAIR_QUEUE_MAX, REPAIRS_MAX, SealedWork, uses_whole_cluster};
use crate::context::Context;
use crate::maintenance::is_led;
use crate::metadata::{Catalog, assignments, nodes, placement_rules};
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::maintenance::RepairTimer;

/// Healthy segments that a pass checks again although nothing [depends on that](depends_on_recheck).
const RECHECKS_MAX: usize = 16;

/// All leaders together run about this many jobs for each node. Sources and targets are chosen by a hash, so with
/// fewer, many nodes would be idle.
const JOBS_PER_NODE: usize = 4;
const JOBS_MAX: usize = 512;

/// A segment that waits for a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    pub(super) segment: SegmentId,
    /// Nothing is known to be wrong with it.
    pub(super) is_routine: bool,
}

#[derive(Debug, Default)]
pub(super) struct RepairQueue {
    jobs: SortedMap<SegmentId, RepairJob>,
    /// This leader's share of the jobs that the cluster has nodes for.
    share_of_jobs: usize,
    waiting: VecDeque<Waiting>,
    /// Segments that producers wait for. They have slots of their own, because the others can be taken for hours.
    awaited: SortedSet<SegmentId>,
    /// The probes in flight that no job waits for any more.
    abandoned_probes: Vec<(SegmentId, NodeId)>,
    /// Segments whose throttled copy found no slot.
    deferred: SortedSet<SegmentId>,
    /// Segments of locally led vnodes whose reachable replicas were all found complete, with the value of
    /// `connections` at that time.
    healthy: SortedMap<SegmentId, u64>,
    /// The number of peer connections so far.
    connections: u64,
    /// The number of each peer's latest connection.
    connected_at: SortedMap<NodeId, u64>,
    /// The complete replicas of unhealthy segments whose factor is about to be lowered. A broken replica on a node that
    /// the reassignment removes must not hold it up.
    partly_complete: SortedMap<SegmentId, Vec<NodeId>>,
    /// The running scans of `healthy`, `under_replicated` and `partly_complete` for obsolete findings.
    pruning: [Option<Scan<SegmentId>>; 3],
    /// The ring version and locally led vnodes at the last pass. `None` during a ring change.
    led_vnodes: Option<(u64, Vec<VnodeId>)>,
    /// Segments that had too few complete replicas at their last check, and since when.
    under_replicated: SortedMap<SegmentId, Instant>,
    /// Replica moves to emptier nodes that the last pass has planned, and that have not begun.
    moves: SortedMap<SegmentId, Move>,
    /// Picks healthy segments for a periodic recheck.
    rechecks: Scan<SegmentId>,
    /// Goes through them faster, and picks those that depend on a recheck.
    needed_rechecks: Scan<SegmentId>,
    /// Some segment may need a job that only a survey would give it.
    needs_survey: bool,
}

impl RepairQueue {
    pub(super) fn under_replicated(&self) -> usize {
        self.under_replicated.len()
    }

    pub(super) fn len(&self) -> usize {
        self.jobs.len() + self.waiting.len() + self.awaited.len()
    }

    pub(super) fn sealed_work(&self) -> SealedWork {
        let running = self.jobs.values().filter(|job| job.planned_move().is_none() && job.has_work()).count();
        let queued = self.waiting.iter().filter(|waiting| !waiting.is_routine).count();
        SealedWork {
            repairing: running + queued + self.awaited.len() + self.deferred.len(),
            moving: self.running_moves().count() + self.moves.len(),
        }
    }

    pub(super) fn running_moves(&self) -> impl Iterator<Item = (SegmentId, Move)> {
        self.jobs.iter().filter_map(|(segment, job)| Some((*segment, job.planned_move()?)))
    }

    pub(super) fn is_moving(&self, segment: SegmentId) -> bool {
        self.jobs.get(&segment).is_some_and(|job| job.planned_move().is_some())
    }

    /// Whether the last check found too few complete replicas.
    pub(super) fn was_short(&self, segment: SegmentId) -> bool {
        self.under_replicated.contains_key(&segment)
    }

    /// Adapts the number of jobs at once to the size of the cluster.
    pub(super) fn resize(&mut self, ctx: &Context) {
        if uses_whole_cluster(&ctx.meta) {
            let nodes = nodes::reachable_active_nodes(&ctx.rt, &ctx.meta).count();
            self.share_of_jobs = Share::new(ctx).of(nodes * JOBS_PER_NODE);
        }
    }

    fn slots(&self) -> usize {
        self.share_of_jobs.clamp(REPAIRS_MAX, JOBS_MAX)
    }

    /// Throttled copies may have this many slots, and so may moves. Either can take long, and repairs need the rest.
    fn slow_slots(&self) -> usize {
        self.slots() / 2
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn take_needs_survey(&mut self) -> bool {
        std::mem::take(&mut self.needs_survey)
    }

    pub(super) fn is_healthy(&self, segment: SegmentId, replicas: &[NodeId]) -> bool {
        let checked_at = self.healthy.get(&segment);
        checked_at.is_some() && replicas.iter().all(|node| self.connected_at.get(node) <= checked_at)
    }

    /// Whether the last check found all the replicas that the segment needs complete, and no job may change them.
    pub(super) fn is_confirmed(&self, segment: SegmentId, replicas: &[NodeId]) -> bool {
        self.is_healthy(segment, replicas)
            && !self.under_replicated.contains_key(&segment)
            && !self.jobs.contains_key(&segment)
    }

    /// Whether the last check found complete replicas on `nodes`, which are reachable and among `replicas`.
    pub(super) fn is_complete_on(&self, segment: SegmentId, replicas: &[NodeId], nodes: &[NodeId]) -> bool {
        match self.partly_complete.get(&segment) {
            Some(complete) => nodes.iter().all(|node| complete.contains(node)),
            None => self.is_healthy(segment, replicas),
        }
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(super) fn job(&self, segment: SegmentId) -> Option<&RepairJob> {
        self.jobs.get(&segment)
    }

    /// Queues a segment for checking, if this node leads its vnode.
    pub(super) fn check(&mut self, ctx: &mut Context, segment: SegmentId) {
        self.healthy.remove(&segment);
        self.needs_survey |= self.waiting.len() >= REPAIR_QUEUE_MAX;
        if is_led(ctx, segment.range.topic) && self.waiting.len() < REPAIR_QUEUE_MAX {
            self.extend(ctx, [Waiting { segment, is_routine: true }]);
        }
    }

    /// Checks a new replica set ahead of the queue, because its segment counts as under-replicated until then.
    fn check_changed(&mut self, ctx: &mut Context, segment: SegmentId) {
        self.healthy.remove(&segment);
        self.start_job(ctx, segment, None);
    }

    pub(super) fn extend(&mut self, ctx: &mut Context, segments: impl IntoIterator<Item = Waiting>) {
        self.waiting.extend(segments);
        self.start_jobs(ctx);
    }

    /// The next survey finds these segments again.
    pub(super) fn clear_waiting(&mut self) {
        self.waiting.clear();
    }

    fn start_jobs(&mut self, ctx: &mut Context) {
        let moves_come_last = uses_whole_cluster(&ctx.meta);
        while self.jobs.len() < self.slots()
            && let Some(Waiting { segment, .. }) = self.waiting.pop_front()
        {
            let takes_move = !moves_come_last && !self.jobs.contains_key(&segment);
            let planned_move = if takes_move { self.moves.remove(&segment) } else { None };
            self.start_job(ctx, segment, planned_move);
        }
        if moves_come_last {
            self.start_moves(ctx);
        }
    }

    fn start_moves(&mut self, ctx: &mut Context) {
        // A move whose segment is being checked waits for that job.
        while self.jobs.len() < self.slots()
            && let Some(segment) = self.moves.keys().copied().find(|id| !self.jobs.contains_key(id))
            && self.running_moves().count() < self.slow_slots()
        {
            let planned_move = self.moves.remove(&segment);
            self.healthy.remove(&segment);
            self.start_job(ctx, segment, planned_move);
        }
    }

    /// Does nothing if the segment has a job.
    fn start_job(&mut self, ctx: &mut Context, segment: SegmentId, planned_move: Option<Move>) {
        if !self.jobs.contains_key(&segment) {
            let since = self.under_replicated.get(&segment).copied();
            let job = RepairJob::start(ctx, segment, planned_move, since);
            self.jobs.extend(job.map(|job| (segment, job)));
        }
    }

    /// Repairs a segment that producers wait for, ahead of all others.
    pub(super) fn expedite(&mut self, ctx: &mut Context, limits: &mut Limits, segment: SegmentId) {
        if self.jobs.contains_key(&segment) {
            self.expedite_job(ctx, limits, segment);
        } else if is_led(ctx, segment.range.topic) && self.awaited.len() < REPAIR_QUEUE_MAX {
            self.awaited.insert(segment);
        }
        self.start_awaited_jobs(ctx, limits);
    }

    /// Call this whenever a job may have ended.
    pub(super) fn start_awaited_jobs(&mut self, ctx: &mut Context, limits: &mut Limits) {
        while self.has_slot_for_awaited()
            && let Some(segment) = self.awaited.pop_first()
        {
            self.healthy.remove(&segment);
            self.moves.remove(&segment);
            self.start_job(ctx, segment, None);
            self.expedite_job(ctx, limits, segment);
        }
    }

    /// The other jobs may exceed their slots, after the cluster has shrunk.
    fn has_slot_for_awaited(&self) -> bool {
        self.jobs.len() < self.slots() + REPAIRS_MAX
            || self.jobs.values().filter(|job| job.is_awaited()).count() < REPAIRS_MAX
    }

    fn expedite_job(&mut self, ctx: &mut Context, limits: &mut Limits, segment: SegmentId) {
        let Some(job) = self.jobs.get(&segment) else { return };
        let silent = job.silent_nodes(ctx);
        self.abandoned_probes.extend(silent.iter().map(|node| (segment, *node)));
        self.advance(ctx, segment, |job, ctx| job.expedite(ctx, limits, &silent));
    }

    /// Whether a reply to a probe must be dropped. If a later job has probed that node too, it takes the other reply.
    pub(super) fn take_abandoned_probe(&mut self, segment: SegmentId, node: NodeId) -> bool {
        let Some(index) = self.abandoned_probes.iter().position(|probe| *probe == (segment, node)) else {
            return false;
        };
        self.abandoned_probes.swap_remove(index);
        true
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
        let desired = placement_rules::replication_factor(&ctx.meta, segment.range)
            .min(ctx.meta.cluster().nodes().count());
        if job.sufficient_in_set(&ctx.meta) < desired && !is_evicted(&ctx.meta, segment) {
            self.under_replicated.entry(segment).or_insert(ctx.rt.now);
        } else {
            self.under_replicated.remove(&segment);
        }
        let is_lowering = assignments::of(&ctx.meta, segment.range).is_some_and(Assignment::keeps_old_factor);
        if is_lowering && progress == Progress::Unresolved {
            self.partly_complete.insert(segment, job.complete_replicas().collect());
        } else {
            self.partly_complete.remove(&segment);
        }
        self.jobs.remove(&segment);
        ctx.rt.space.recall.on_repair_ended(segment);
        if progress == Progress::Healthy {
            self.healthy.insert(segment, self.connections);
        } else {
            self.needs_survey = true;
        }
        let checks_at_once = uses_whole_cluster(&ctx.meta) && self.jobs.len() < self.slots();
        if progress == Progress::Changed && checks_at_once {
            self.check_changed(ctx, segment);
        }
        self.start_jobs(ctx);
        if progress == Progress::Changed && !checks_at_once {
            self.check(ctx, segment);
        }
        if progress == Progress::Deferred {
            if self.deferred.len() < REPAIR_QUEUE_MAX {
                self.deferred.insert(segment);
            }
        } else if !self.is_throttle_full(&ctx.meta, segment)
            && let Some(next) = self.deferred.pop_first()
        {
            self.check(ctx, next);
        }
    }

    /// Whether the jobs of other segments use all the slots for throttled copies.
    pub(super) fn is_throttle_full(&self, meta: &Catalog, segment: SegmentId) -> bool {
        let throttled = self.jobs.iter().filter(|(id, job)| **id != segment && job.is_throttled(meta));
        self.jobs.len() >= self.slow_slots() && throttled.count() >= self.slow_slots()
    }

    pub(super) fn resume_throttled(&mut self, ctx: &mut Context, limit: &RateLimit) {
        let parked =
            Vec::from_iter(self.jobs.iter().filter(|(_, job)| job.is_parked(&ctx.meta)).map(|(id, _)| *id));
        for (index, segment) in parked.into_iter().enumerate() {
            // More jobs than there are slots can have begun before the throttle was set.
            if index >= self.slow_slots() || self.jobs[&segment].is_outdated(ctx) {
                self.advance(ctx, segment, |_, _| Progress::Unresolved);
                self.check(ctx, segment);
            }
        }
        self.jobs.values_mut().for_each(|job| job.resume_throttled(ctx, limit));
    }

    pub(super) fn set_moves(&mut self, meta: &Catalog, moves: SortedMap<SegmentId, Move>) {
        // Release 0.5 makes a move when the survey has queued its segment for a check.
        for segment in moves.keys().filter(|_| !uses_whole_cluster(meta)) {
            self.healthy.remove(segment);
        }
        self.moves = moves;
    }

    /// A peer that reconnects may have lost data.
    pub(super) fn recheck_replicas_on(&mut self, node: NodeId) {
        self.connections += 1;
        self.needs_survey = true;
        self.connected_at.insert(node, self.connections);
    }

    /// Drops findings about segments whose vnode this node no longer leads.
    pub(super) fn prune(&mut self, ctx: &mut Context) {
        if self.pruning.iter().any(Option::is_some) {
            return;
        }
        let meta = &ctx.meta;
        // The set is large, so filter it only when leadership or the ring has changed.
        let ring = meta.cluster().topology().filter(|ring| ring.pending.is_none());
        let led = ring.map(|ring| (ring.version, ctx.raft.led_groups().collect()));
        let of_healthy = (led.is_none() || led != self.led_vnodes).then(Scan::default);
        self.pruning = [of_healthy, Some(Scan::default()), Some(Scan::default())];
        self.led_vnodes = led;
        self.step_prune(ctx);
    }

    pub(super) fn step_prune(&mut self, ctx: &mut Context) {
        prune_next(ctx, &mut self.healthy, &mut self.pruning[0]);
        prune_next(ctx, &mut self.under_replicated, &mut self.pruning[1]);
        prune_next(ctx, &mut self.partly_complete, &mut self.pruning[2]);
        if self.pruning.iter().any(Option::is_some) {
            ctx.rt.after(STEP_PAUSE, RepairTimer::Prune);
        }
    }

    /// Unmarks and returns the next batch of healthy segments, so that all are eventually checked again.
    pub(super) fn schedule_rechecks(&mut self, ctx: &Context) -> Vec<SegmentId> {
        let (mut next, _) = self
            .needed_rechecks
            .next_keys(PASS_BATCH_MAX, |rest| self.healthy.range(rest).map(|(id, _)| *id));
        // A node of release 0.5 does not report a replica that it has quarantined, so only a recheck finds that.
        if uses_whole_cluster(&ctx.meta) {
            next.retain(|segment| depends_on_recheck(ctx, *segment));
            let (mut routine, _) =
                self.rechecks.next_keys(RECHECKS_MAX, |rest| self.healthy.range(rest).map(|(id, _)| *id));
            routine.retain(|segment| !next.contains(segment));
            next.extend(routine);
        }
        for segment in &next {
            self.healthy.remove(segment);
        }
        next
    }
}

/// Whether a node's report of a broken replica could fail to start its repair. An only replica has no lag, although its
/// upload can rebuild it. And a lag has only the first broken replica of its range checked, once.
fn depends_on_recheck(ctx: &Context, segment: SegmentId) -> bool {
    let state = ctx.meta.state_for(segment.range.topic);
    let Some(row) = state.segment(segment) else { return false };
    let is_running_holder = |node: NodeId| row.replicas.contains(&node) && ctx.rt.liveness.is_up(node);
    row.replicas.len() == 1 && row.is_uploaded() || state.lagging_nodes(segment.range).any(is_running_holder)
}

fn prune_next<T>(
    ctx: &Context,
    findings: &mut SortedMap<SegmentId, T>,
    running: &mut Option<Scan<SegmentId>>,
) {
    let Some(scan) = running else { return };
    let (ids, is_finished) =
        scan.next_keys(ctx.rt.config.scan_batch_max, |rest| findings.range(rest).map(|(id, _)| *id));
    let is_obsolete = |id: &SegmentId| {
        !is_led(ctx, id.range.topic) || !ctx.meta.contains_segment(*id) || is_evicted(&ctx.meta, *id)
    };
    for id in ids.into_iter().filter(is_obsolete) {
        findings.remove(&id);
    }
    running.take_if(|_| is_finished);
}

fn is_evicted(meta: &Catalog, segment: SegmentId) -> bool {
    meta.segment(segment).is_some_and(metadata::vnode::Segment::is_evicted)
}
