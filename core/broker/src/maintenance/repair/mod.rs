//! Automatic failover and repair: seals segments whose primary is lost, and restores the replicas of sealed
//! segments.
//!
//! This module schedules the work and routes replies. `failover` seals a segment. `survey` finds the sealed
//! segments to check, `queue` runs the checks, and `sealed_segment` is one of them. `backfill` copies records
//! between replicas, and `patch` replaces single corrupt batches. `gap_copy` copies around batches that are
//! intact nowhere. `pulls` makes the copies that leaders order from this node, and `balance` plans moves to emptier
//! disks. `assigner` maintains manual assignments, and `upkeep` automatic ones. The decisions are in
//! `core/replication`. `isr` records which nodes lag, for Kafka's Metadata.
//!
//! All work is derived from the metadata and from replica replies. No state has to survive a restart, and it
//! is safe to repeat the work or run it on two nodes at once.
//!
//! - A vnode's leader checks its segments every few seconds, and shortly after a peer disconnects.
//! - A primary that cannot seal its own segment cleanly runs the failover itself.
//! - A failing segment does not block the others.

mod assigner;
mod backfill;
mod balance;
mod failover;
mod failover_backlog;
mod gap_copy;
mod isr;
mod log_throttle;
mod patch;
mod pulls;
mod queue;
mod rate_limit;
mod read_memory;
mod sealed_segment;
mod survey;
mod targets;
pub(crate) mod throttle;
mod upkeep;
pub(super) mod witness;

use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::{Command, Segment, Vnode};
use peer::Message;
use peer::message::copy::Order;
use storage::store;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RangeId, SegmentId, SegmentSeq, TopicId, VnodeId};

use self::sealed_segment::Progress;
use super::Deps;
use super::scrub::Scrubber;
use crate::api::action::{LogEvent, SealCause};
use crate::api::event::CallId;
use crate::context::Context;
use crate::metadata::{Catalog, assignments, forced, nodes, placement_rules};
use crate::replica::Source;
use crate::runtime::awaited::Waiter;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::maintenance::{CopyRpc, MaintenanceIo, RepairIo, RepairStep, RepairTimer};
use crate::runtime::{InternalEvent, ReplicaResponse, VnodeResult};
use crate::write::Writer;
use crate::write::placement::{choose_replicas, has_fast_quorum, is_decommissioning, should_hand_over};

pub(crate) use assigner::led_reassignments;
pub(crate) use failover::SealProgress;

/// How many segments a leader checks or repairs at once in a small cluster. As many again may be ones that producers
/// wait for.
pub(crate) const REPAIRS_MAX: usize = 16;
/// Maximum number of queued segments. The next pass finds the rest.
const REPAIR_QUEUE_MAX: usize = 8_192;
/// How long a primary may be disconnected before its segments fail over. A live peer reconnects within 100
/// ms.
const FAILOVER_DELAY: Duration = Duration::from_millis(150);
/// The failover delay for a primary that has not connected since this node started.
const STARTUP_FAILOVER_DELAY: Duration = Duration::from_secs(10);
/// How long a slow primary has to seal its segments by itself, which needs its disk.
const HAND_OVER_DELAY: Duration = Duration::from_secs(1);
const PASS_INTERVAL: Duration = Duration::from_secs(5);
/// The changes of assignments within this time share one early pass.
const EARLY_PASS_DELAY: Duration = Duration::from_millis(200);
/// Per-pass limit on rechecks of healthy segments, and on newly quarantined replicas.
const PASS_BATCH_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Repair {
    failover: failover::Failover,
    survey: survey::Survey,
    assigner: assigner::Assigner,
    pub(crate) upkeep: upkeep::Upkeep,
    queue: queue::RepairQueue,
    patches: patch::Patches,
    pulls: pulls::Pulls,
    isr: isr::Isr,
    limits: sealed_segment::Limits,
    /// When each disconnected peer was lost.
    disconnected: SortedMap<NodeId, Instant>,
    local_ranges: Scan<RangeId>,
    local_pace: Pace,
    active_segments: Scan<(VnodeId, SegmentId)>,
    /// A primary may have been lost since the scan of active segments began.
    must_rescan: bool,
}

/// The sealed segments of locally led vnodes that are being copied, or are queued for it. Routine checks do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SealedWork {
    /// For a lost or damaged replica, a drain, a placement rule, a reassignment or a recall.
    pub(crate) repairing: usize,
    /// To even out the disks.
    pub(crate) moving: usize,
}

/// Whether targets pull their copies, and disks are balanced by fractions. Until then, repair works as in release 0.5.
fn uses_whole_cluster(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6
}

impl Repair {
    /// The number of segments whose seal failed and is waiting for a retry.
    pub(crate) fn unavailable(&self) -> usize {
        self.failover.retrying()
    }

    /// The number of sealed segments of locally led vnodes that have too few complete replicas.
    pub(crate) fn under_replicated(&self) -> usize {
        self.queue.under_replicated()
    }

    /// The number of segments being checked or repaired, or queued for it.
    pub(crate) fn repairing(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn sealed_work(&self) -> SealedWork {
        self.queue.sealed_work()
    }

    /// Returns `None` if this node is not sealing the segment.
    pub(crate) fn seal_progress(&self, segment: SegmentId) -> Option<SealProgress> {
        self.failover.progress(segment)
    }

    /// Whether the running job has verified this replica, and may therefore remove others.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn has_verified_replica(&self, segment: SegmentId, node: NodeId) -> bool {
        self.queue.job(segment).is_some_and(|job| job.has_verified(node))
    }

    #[cfg(test)]
    pub(crate) fn pause_reads(&mut self, now: Instant, pause: Duration) {
        self.limits.reads.pause(now, pause);
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, writer: &Writer, event: &InternalEvent) {
        self.upkeep.on_event(ctx, event);
        if upkeep::changed_topic(&ctx.meta, event).is_some() {
            self.assigner.request_scan();
        }
        self.isr.on_event(ctx, event);
        self.survey.pace.on_event(event);
        self.local_pace.on_event(event);
        let now = ctx.rt.now;
        match *event {
            InternalEvent::Serving => {
                ctx.rt.timers.set(RepairTimer::Pass, now);
                ctx.rt.timers.set(RepairTimer::LostPrimaries, now);
            }
            InternalEvent::PeerConnection { node, is_up: true } => {
                self.disconnected.remove(&node);
                self.failover.expedite_retries(ctx);
                self.queue.recheck_replicas_on(node);
            }
            // A restarted node refuses the attempt that its connection has caused.
            InternalEvent::PeerRecovered => self.failover.expedite_retries(ctx),
            InternalEvent::PeerConnection { node, is_up: false } => {
                self.disconnected.entry(node).or_insert(now);
                self.pulls.on_disconnected(node);
                ctx.rt.timers.set_earliest(RepairTimer::LostPrimaries, now.plus(FAILOVER_DELAY));
            }
            InternalEvent::NodeBecameSlow => {
                ctx.rt.timers.set_earliest(RepairTimer::LostPrimaries, now.plus(HAND_OVER_DELAY));
            }
            // Primaries may have failed while the vnode had no leader to commit their seals.
            InternalEvent::BecameLeader => {
                self.failover.expedite_retries(ctx);
                if !self.disconnected.is_empty() || ctx.rt.liveness.slow_nodes().next().is_some() {
                    ctx.rt.timers.set(RepairTimer::LostPrimaries, now);
                }
            }
            // Segments that lost their followers must roll before an append waits for them.
            InternalEvent::SnapshotInstalled(_) | InternalEvent::ClusterChanged
                if ctx.rt.is_serving() && forced::was_forced(&ctx.meta) =>
            {
                ctx.rt.timers.set(RepairTimer::LocalRanges, now);
            }
            InternalEvent::Reassigned(topic)
                if ctx.rt.is_serving() && ctx.raft.topic_leadership(&ctx.meta, topic).is_some() =>
            {
                ctx.rt.timers.set_earliest(RepairTimer::Pass, now.plus(EARLY_PASS_DELAY));
            }
            // A topic is being closed or promoted. An operator waits for that, but it concerns all its ranges.
            InternalEvent::FailoverNeeded(segment, SealCause::PrimaryLost) => {
                self.failover.on_awaited(ctx, writer, segment, Waiter::Consumer);
                self.failover.start(ctx, writer, segment, SealCause::PrimaryLost);
            }
            InternalEvent::FailoverNeeded(segment, cause) => self.failover.start(ctx, writer, segment, cause),
            InternalEvent::FailoversAwaited(ref segments) => {
                for &(segment, waiter) in segments {
                    self.failover.on_awaited(ctx, writer, segment, waiter);
                    self.fail_over_if_lost(ctx, writer, segment);
                }
            }
            InternalEvent::SegmentSealed(segment) => self.on_sealed(ctx, writer, segment),
            InternalEvent::SealAwaited(segment) => self.queue.expedite(ctx, &mut self.limits, segment),
            // The replica may be quarantined.
            InternalEvent::ReplicaLags(_, node) if node == ctx.rt.config.node => {
                self.local_pace.wake();
                self.survey.pace.wake();
            }
            InternalEvent::VerificationFailed(segment) => self.patches.start(ctx, segment),
            _ => {}
        }
    }

    pub(super) fn on_timer(
        &mut self,
        ctx: &mut Context,
        writer: &mut Writer,
        scrubber: &Scrubber,
        timer: RepairTimer,
    ) {
        match timer {
            RepairTimer::Stragglers(segment) => self.failover.stop_waiting(ctx, writer, segment),
            RepairTimer::RetrySeal(segment) => {
                if !self.finish_failover(ctx, writer, segment) {
                    self.failover.retry(ctx, writer, segment);
                }
            }
            RepairTimer::FailoverBacklog => self.failover.start_from_backlog(ctx, writer),
            RepairTimer::LostPrimaries if !ctx.rt.is_serving() => {}
            RepairTimer::LostPrimaries => {
                let lost_at = self.disconnected.values().map(|since| since.plus(FAILOVER_DELAY));
                if let Some(next) = lost_at.filter(|at| *at > ctx.rt.now).min() {
                    ctx.rt.timers.set(timer, next);
                }
                self.fail_over_lost_primaries(ctx, writer);
            }
            RepairTimer::Read => {
                self.failover.resume_backfills(ctx);
                self.queue.resume_throttled(ctx, &self.limits.reads);
                self.queue.start_awaited_jobs(ctx, &mut self.limits);
                self.patches.resume_throttled(ctx, &self.limits.reads);
                self.pulls.resume(ctx, &self.limits.reads);
            }
            RepairTimer::Pass => self.run_pass(ctx, writer, scrubber),
            RepairTimer::LostPrimariesStep => self.step_lost_primaries(ctx, writer),
            RepairTimer::LocalRanges => self.step_local_ranges(ctx, writer),
            RepairTimer::Assignments => self.step_assignments(ctx),
            RepairTimer::Upkeep => {
                let lost = self.lost_primaries(ctx);
                self.upkeep.step(ctx, &lost);
            }
            RepairTimer::UpkeepReview => self.review_assignments(ctx),
            RepairTimer::Isr(timer) => self.isr.on_timer(ctx, timer),
            RepairTimer::Prune => self.queue.step_prune(ctx),
            RepairTimer::Survey => self.survey.step(ctx, &mut self.queue),
        }
    }

    pub(super) fn on_replica(
        &mut self,
        deps: &mut Deps<'_>,
        source: Source,
        tag: RepairIo,
        reply: ReplicaResponse,
    ) {
        let Deps { ctx, writer, reader } = deps;
        let limits = &mut self.limits;
        match tag {
            RepairIo::Failover { segment, job, round, step } => {
                self.failover.on_reply(ctx, writer, source.expect_node(), (segment, job, round), step, reply)
            }
            RepairIo::Job(segment, RepairStep::Probe)
                if self.queue.take_abandoned_probe(segment, source.expect_node()) => {}
            RepairIo::Job(segment, step) => {
                if let RepairStep::Probe = step {
                    self.isr.on_probed(ctx, segment, source.expect_node(), &reply);
                }
                limits.is_throttle_full = self.queue.is_throttle_full(&ctx.meta, segment);
                self.queue.advance(ctx, segment, |job, ctx| job.on_reply(ctx, limits, source, step, reply));
                self.queue.start_awaited_jobs(ctx, limits);
            }
            RepairIo::Pull(number, step) => self.pulls.on_reply(ctx, &mut limits.reads, number, step, reply),
            RepairIo::Witness(segment) => witness::on_reply(ctx, segment, source.expect_node(), reply),
            RepairIo::Patch(segment) => self.patches.on_reply(ctx, reader, &mut limits.reads, segment, reply),
            RepairIo::Rejoin(segment, node) => {
                if let Some(incomplete) = self.isr.on_inspected(ctx, segment, node, reply) {
                    self.queue.check(ctx, incomplete);
                }
            }
            RepairIo::Drop(segment) => {
                // Orphan collection on that node removes the replica later.
                if let ReplicaResponse::Store(store::Reply::Failed(error)) = reply {
                    let node = source.expect_node();
                    ctx.log(LogEvent::ReplicaDeleteFailed { segment, detail: format!("on {node}: {error}") });
                }
            }
        }
    }

    pub(crate) fn on_order(&mut self, ctx: &mut Context, leader: NodeId, call: CallId, order: Order) {
        self.pulls.on_order(ctx, &self.limits.reads, leader, call, order);
    }

    pub(crate) fn on_charge(&mut self, ctx: &mut Context, target: NodeId, call: CallId, bytes: u64) {
        let reply = self.pulls.charge_as_source(ctx, bytes);
        ctx.rt.respond(target, call, reply);
    }

    pub(crate) fn on_rpc(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        tag: CopyRpc,
        response: Option<Message>,
    ) {
        match tag {
            CopyRpc::Order(segment) => {
                let progress = match response {
                    Some(Message::CopyReply(progress)) => Some(progress),
                    _ => None,
                };
                let limits = &mut self.limits;
                limits.is_throttle_full = self.queue.is_throttle_full(&ctx.meta, segment);
                self.queue.advance(ctx, segment, |job, ctx| job.on_order_ended(ctx, limits, progress));
                self.queue.start_awaited_jobs(ctx, limits);
            }
            CopyRpc::Charge => {
                if let Some(Message::CopyChargeReply { wait_micros }) = response {
                    self.pulls.on_charged(ctx.rt.now, node, Duration::from_micros(wait_micros));
                }
            }
        }
    }

    pub(super) fn on_replica_set_result(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        is_committed: bool,
    ) {
        self.queue.advance(ctx, segment, |job, ctx| {
            if is_committed { job.on_committed(ctx) } else { Progress::Unresolved }
        });
        self.queue.start_awaited_jobs(ctx, &mut self.limits);
    }

    pub(super) fn on_lags_result(&mut self, ctx: &mut Context, topic: TopicId, result: &VnodeResult) {
        self.isr.on_result(ctx, topic, result);
    }

    /// Only the metadata decides, because another node may have sealed the segment first.
    pub(super) fn on_seal_result(&mut self, ctx: &mut Context, writer: &mut Writer, segment: SegmentId) {
        if !self.finish_failover(ctx, writer, segment) {
            self.failover.schedule_retry(ctx, writer, segment);
        }
    }

    fn on_sealed(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        self.failover.on_sealed(ctx, writer, segment);
        // An empty segment is about to be deleted, so its missing replicas must not be created.
        if ctx.meta.segment(segment).is_some_and(|entry| entry.next_start() > Some(entry.start)) {
            self.queue.check(ctx, segment);
        }
    }

    /// Returns `false` if the segment is still active.
    fn finish_failover(&mut self, ctx: &mut Context, writer: &mut Writer, segment: SegmentId) -> bool {
        let Some(entry) = ctx.meta.segment(segment) else {
            self.failover.remove(ctx, writer, segment);
            writer.on_seal_observed(ctx, segment);
            return true;
        };
        let Some(end) = entry.end() else { return false };
        if end == entry.start && entry.lost() == 0 {
            ctx.propose(&Command::DeleteSegment { segment }, Proposal::Ignore);
        }
        // A seal that arrived in a snapshot or with a migrating topic had no event.
        if self.failover.progress(segment).is_some() {
            self.on_sealed(ctx, writer, segment);
            writer.on_seal_observed(ctx, segment);
        }
        true
    }

    /// Starts the periodic scans, each of which continues on its own timer.
    fn run_pass(&mut self, ctx: &mut Context, writer: &mut Writer, scrubber: &Scrubber) {
        ctx.rt.after(PASS_INTERVAL, RepairTimer::Pass);
        self.fail_over_lost_primaries(ctx, writer);
        quarantine_scrub_failures(ctx, scrubber);
        // A peer with an older view may still place a replica on a draining node.
        if !nodes::node_view(&ctx.rt, &ctx.meta).draining.is_empty() {
            self.local_pace.wake();
        }
        if self.local_pace.is_due(Turn::new(&ctx.rt.config, PASS_INTERVAL)) {
            self.step_local_ranges(ctx, writer);
        }
        // The summaries tell how many leaders share the replication throttles.
        if led_reassignments(ctx) > 0 {
            self.survey.pace.wake();
            ctx.emit(InternalEvent::SummariesWanted);
        }
        self.upkeep.retry_deferred(ctx);
        self.isr.on_pass(ctx);
        self.queue.prune(ctx);
        self.queue.resize(ctx);
        self.survey.start(ctx, &mut self.queue);
    }

    fn step_local_ranges(&mut self, ctx: &mut Context, writer: &mut Writer) {
        let (ids, is_finished) = writer.next_range_ids(ctx, &mut self.local_ranges);
        self.local_pace.count(ids.len());
        if roll_segments_on_draining_nodes(ctx, writer, &ids) {
            self.local_pace.wake();
        }
        writer.seal_quarantined_segments(ctx, &ids);
        if !is_finished {
            ctx.rt.after(STEP_PAUSE, RepairTimer::LocalRanges);
        }
    }

    /// Starts failover for every active segment whose primary is lost or slow.
    fn fail_over_lost_primaries(&mut self, ctx: &mut Context, writer: &Writer) {
        for segment in self.failover.awaited(ctx.rt.now) {
            self.fail_over_if_lost(ctx, writer, segment);
        }
        self.must_rescan = self.active_segments.last().is_some();
        if !self.must_rescan && self.is_any_holder_failing(ctx) {
            self.step_lost_primaries(ctx, writer);
        }
        self.review_assignments(ctx);
        self.step_assignments(ctx);
    }

    /// Whether a lost or slow node has any replica in the vnodes that this node leads. It need not be registered.
    fn is_any_holder_failing(&self, ctx: &Context) -> bool {
        let mut holders = ctx.raft.led_groups().flat_map(|vnode| ctx.meta.vnode_state(vnode).node_totals());
        holders.any(|(node, ..)| self.is_primary_lost(ctx, node) || ctx.rt.liveness.is_slow(node))
    }

    /// Spares a segment for which requests wait the time until the scan reaches it.
    fn fail_over_if_lost(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        let is_led =
            ctx.meta.owner_of(segment.range.topic).is_some_and(|vnode| ctx.raft.is_ready_leader(vnode));
        let primary =
            ctx.meta.segment(segment).filter(|row| row.is_active()).and_then(|row| row.replicas.first());
        if is_led && primary.is_some_and(|node| self.is_primary_lost(ctx, *node)) {
            self.failover.start(ctx, writer, segment, SealCause::PrimaryLost);
            self.upkeep.on_failover(ctx, segment.range);
        }
    }

    fn review_assignments(&mut self, ctx: &mut Context) {
        let lost = self.lost_primaries(ctx);
        if self.upkeep.review(ctx, &lost) {
            self.survey.pace.wake();
            self.local_pace.wake();
            self.assigner.request_scan();
        }
    }

    fn step_assignments(&mut self, ctx: &mut Context) {
        let lost = self.lost_primaries(ctx);
        self.assigner.step(ctx, &self.queue, &lost);
    }

    fn lost_primaries(&self, ctx: &Context) -> SortedSet<NodeId> {
        let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
        nodes.filter(|node| self.is_primary_lost(ctx, *node)).collect()
    }

    fn step_lost_primaries(&mut self, ctx: &mut Context, writer: &Writer) {
        let mut scan = std::mem::take(&mut self.active_segments);
        let mut budget = ctx.rt.config.scan_batch_max;
        let meta = &ctx.meta;
        let mut lost = Vec::new();
        let is_lost =
            |segment: &Segment| segment.replicas.first().is_some_and(|node| self.is_primary_lost(ctx, *node));
        let active = |after| {
            meta.rows_after(after, |vnode| ctx.raft.is_ready_leader(vnode), Vnode::active_segments_after)
        };
        let is_finished = scan.step(&mut budget, active, |(vnode, id), segment| {
            // A migrating topic may appear in two vnodes.
            if is_lost(segment) && meta.owner_of(id.range.topic) == Some(vnode) {
                lost.push((id, SealCause::PrimaryLost));
            } else if can_take_from_slow_primary(ctx, id, segment)
                && meta.owner_of(id.range.topic) == Some(vnode)
            {
                lost.push((id, SealCause::Moved));
            }
            Visit::Cost(1)
        });
        self.active_segments = scan;
        if !is_finished || std::mem::take(&mut self.must_rescan) {
            ctx.rt.after(STEP_PAUSE, RepairTimer::LostPrimariesStep);
        }
        for (segment, cause) in lost {
            if cause == SealCause::PrimaryLost {
                self.failover.start_unless_primary_returns(ctx, writer, segment);
            } else {
                self.failover.start(ctx, writer, segment, cause);
            }
            self.upkeep.on_failover(ctx, segment.range);
        }
    }

    /// Whether `node` has been disconnected for long enough to fail over its segments.
    fn is_primary_lost(&self, ctx: &Context, node: NodeId) -> bool {
        if ctx.rt.liveness.is_up(node) {
            return false;
        }
        let now = ctx.rt.now;
        let has_elapsed =
            |since: Option<Instant>, delay| since.is_some_and(|since| now.since(since) >= delay);
        match self.disconnected.get(&node) {
            Some(since) => has_elapsed(Some(*since), FAILOVER_DELAY),
            None if ctx.meta.cluster().is_node_removed(node) => true,
            None => has_elapsed(ctx.rt.serving_since, STARTUP_FAILOVER_DELAY),
        }
    }
}

/// Whether this leader can seal the segment without any slow disk, and should.
fn can_take_from_slow_primary(ctx: &Context, id: SegmentId, segment: &Segment) -> bool {
    segment.replicas.first().is_some_and(|primary| should_hand_over(ctx, id.range.topic, *primary))
        && has_fast_quorum(ctx, &segment.replicas)
        && !ctx.rt.liveness.is_slow(ctx.rt.config.node)
}

/// Seals this primary's segments that have a replica on a draining or removed node, so that their
/// successors are placed elsewhere, unless those would need that follower too. The same goes for segments with too
/// few replicas for a cluster that has grown: their acknowledgements would keep depending on one disk. Returns whether
/// there were any.
fn roll_segments_on_draining_nodes(ctx: &mut Context, writer: &mut Writer, ids: &[RangeId]) -> bool {
    let local = ctx.rt.config.node;
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    // A node that has not registered yet is not draining.
    if ctx.meta.cluster().node(local).is_none() && !is_decommissioning(ctx) {
        return false;
    }
    let is_too_small = |id: SegmentId, segment: &Segment| {
        let replicas_min = placement_rules::replicas_min(
            &ctx.meta,
            placement_rules::replication_factor(&ctx.meta, id.range),
        );
        segment.replicas.len() < replicas_min && view.eligible.len() >= replicas_min
    };
    let must_roll = |id: SegmentId, segment: &Segment| {
        // Include the prepared successor. It is dropped only when this segment is sealed, which may never
        // happen on an idle range.
        let next =
            ctx.meta.state_for(id.range.topic).prepared_segment(id.range).map_or(&[][..], |(_, next)| next);
        let must_leave = |node: &NodeId| {
            !view.members.contains(node) && (*node == local || !is_needed_follower(ctx, id, *node))
        };
        segment.is_active()
            && segment.replicas.first() == Some(&local)
            && (is_too_small(id, segment) || segment.replicas.iter().chain(next).any(must_leave))
    };
    let active = ids.iter().filter_map(|&range| ctx.meta.state_for(range.topic).active_segment(range));
    let to_roll: Vec<SegmentId> =
        active.filter(|(id, entry)| must_roll(*id, entry)).map(|(id, _)| id).collect();
    for segment in &to_roll {
        writer.roll_active_segment(ctx, segment.range, SealCause::Moved);
    }
    !to_roll.is_empty()
}

/// Whether the segment after this primary's `segment` would need the draining `node` too.
fn is_needed_follower(ctx: &Context, segment: SegmentId, node: NodeId) -> bool {
    let range = segment.range;
    if !assignments::needed_draining_nodes(&ctx.meta, range).contains(&node) {
        return false;
    }
    // An assignment gives the draining node's place to any other node, except one that a reassignment removes. Such
    // a node can still stand in, so only placement can tell whether the draining one is needed.
    let removes_nodes = assignments::of(&ctx.meta, range).is_some_and(|row| row.removing().next().is_some());
    if !removes_nodes {
        return true;
    }
    let next = SegmentId { range, seq: SegmentSeq(segment.seq.0.saturating_add(1)) };
    let width_min = assignments::width_min(&ctx.meta, range);
    choose_replicas(ctx, next).is_none_or(|set| set.contains(&node) || set.len() < width_min)
}

/// Quarantines local replicas that the scrub found corrupt, which makes the damage visible to the vnode
/// leader. A segment's only replica is left alone.
fn quarantine_scrub_failures(ctx: &mut Context, scrubber: &Scrubber) {
    let has_other_replicas = |segment: &SegmentId| {
        let entry = ctx.meta.segment(*segment);
        entry.is_some_and(|entry| !entry.is_active() && entry.is_redundant())
    };
    let damaged = scrubber.damaged().filter(has_other_replicas);
    for segment in damaged.take(PASS_BATCH_MAX).collect::<Vec<_>>() {
        quarantine_replica(ctx, ctx.rt.config.node, segment);
    }
}

/// Quarantines a corrupt replica. Repair then rebuilds it from the others.
pub(crate) fn quarantine_replica(ctx: &mut Context, node: NodeId, segment: SegmentId) {
    let request = store::Request::Quarantine { segment, reason: store::FailReason::Other };
    ctx.request_replica(node, MaintenanceIo::Quarantine(segment), request);
}
