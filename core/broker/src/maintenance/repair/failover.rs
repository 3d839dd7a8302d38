//! Failover: seals a segment that its primary cannot seal cleanly.
//!
//! Drives the sealing state machine in `core/replication` by fencing replicas, backfilling them and
//! committing the seal to the metadata. A committed seal is then handled like any other metadata change.
//!
//! A loss can affect thousands of ranges. Those without waiting writes take their turn in a [`Backlog`].
//!
//! A replica that dropped a torn tail may have lost an acknowledged write. If that could matter, silent replicas get a
//! minute, while the segment serves neither writes nor reads. A node that takes over starts that wait again. The seal
//! then reserves offsets, and records the silent replicas as witnesses.

use std::time::Duration;

use metadata::vnode::{Command, Doubt, SealSegment, Segment};
use replication::sealing::{FenceReply, QuorumSealer, SealAction, SealDecision};
use replication::status::{Health, ReplicaStatus};
use storage::store::{self, Extent, FailReason, State};
use types::collections::{SortedMap, SortedSet};
use types::{Epoch, Instant, NodeId, Offset, SegmentId, WallTime};

use super::backfill::{Backfill, BackfillPurpose};
use super::failover_backlog::Backlog;
use super::log_throttle::{LogThrottle, ThrottleKey};
use super::uses_whole_cluster;
use crate::api::action::{LogEvent, SealCause};
use crate::api::repair_log::RepairLogEvent;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::replica::{EPOCH_FIRST, EPOCH_TORN, Span};
use crate::runtime::ReplicaResponse;
use crate::runtime::awaited::Waiter;
use crate::runtime::concurrency::ConcurrencyLimit;
use crate::runtime::scan::STEP_PAUSE;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::maintenance::{FailoverStep, MaintenanceProposal, RepairIo, RepairTimer};
use crate::write::{RangeWriter, Writer, log_data_loss, replica_records_max};

/// The backoff grows by this much with each failed attempt. It does not double, because writes are waiting.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long to wait for all replicas to reply, even if enough already have.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to wait for a replica that may have records which another dropped as a torn tail. Nearly every
/// torn tail is unacknowledged, so a dead node must not stop the range for good. The seal then leaves a gap.
const TORN_TAIL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Failover {
    jobs: SortedMap<SegmentId, SealJob>,
    /// The jobs that hold a slot, and since when. A job that is committing needs none, because Raft entries
    /// share their fsyncs.
    fencing: SortedMap<SegmentId, Instant>,
    limit: ConcurrencyLimit,
    /// Seals waiting for a free slot.
    queued: SortedMap<SegmentId, SealCause>,
    /// Has its own slots and queue. A retry that waits there stays in `retries`.
    backlog: Backlog,
    /// The seals in `backlog` that have not begun, and that only the absence of their primary calls for.
    revocable: SortedSet<SegmentId>,
    /// Failed seals, and when to retry them.
    retries: SortedMap<SegmentId, (Instant, Attempt)>,
    /// Those of `retries` that are due, and have found no free slot.
    overdue: SortedSet<SegmentId>,
    /// A backfill continues after its job has ended, so that the slowest replica is completed too. One with large
    /// batches is left to repair instead, because other failovers may need its memory.
    backfills: SortedMap<u64, Backfill>,
    last_number: u64,
    log: LogThrottle,
}

/// A failover seal in progress.
#[derive(Debug)]
struct SealJob {
    number: u64,
    sealing: QuorumSealer,
    attempt: Attempt,
    /// The seal being committed to the metadata.
    committing: Option<SealDecision>,
    /// The latest append time that any replica reported. The seal time is never earlier.
    last_append: WallTime,
    /// The size in bytes of each replica when it was last fenced.
    sizes: SortedMap<NodeId, u64>,
}

/// The limit that a job counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    Urgent,
    Backlog,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    cause: SealCause,
    /// Number of earlier attempts.
    failures: u32,
    epoch: Epoch,
    /// When an attempt first failed because of a torn tail.
    torn_since: Option<Instant>,
    /// The unconfirmed end that was last logged. A proposal can fail any number of times.
    logged_end: Option<Offset>,
}

impl Attempt {
    fn first(cause: SealCause) -> Self {
        Self { cause, failures: 0, epoch: EPOCH_FIRST.next(), torn_since: None, logged_end: None }
    }
}

/// The state of a failover seal, for diagnostics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SealProgress {
    /// Waiting for other seals to finish.
    Queued,
    /// Fencing or backfilling. Lists the replicas that have not replied.
    Fencing(Vec<NodeId>),
    /// Committing the seal to the metadata.
    Committing,
    /// Failed `attempts` times and will be retried at `at`.
    Backoff {
        attempts: u32,
        at: Instant,
        /// When the wait ends for replicas that may have a write which another dropped as torn.
        torn_until: Option<Instant>,
    },
}

impl Failover {
    /// Returns `None` if this node is not sealing the segment.
    pub(super) fn progress(&self, segment: SegmentId) -> Option<SealProgress> {
        if let Some(job) = self.jobs.get(&segment) {
            let awaiting = job.sealing.pending_replicas().collect();
            let committing = job.committing.is_some();
            return Some(if committing { SealProgress::Committing } else { SealProgress::Fencing(awaiting) });
        }
        if let Some((at, attempt)) = self.retries.get(&segment) {
            let torn_until = attempt.torn_since.map(|since| since.plus(TORN_TAIL_TIMEOUT));
            return Some(SealProgress::Backoff { attempts: attempt.failures, at: *at, torn_until });
        }
        (self.queued.contains_key(&segment) || self.backlog.contains(segment)).then_some(SealProgress::Queued)
    }

    pub(super) fn retrying(&self) -> usize {
        self.retries.len()
    }

    /// Starts sealing a segment without its primary's cooperation. No-op if that is in progress or the
    /// segment is already sealed. The result appears in the metadata.
    pub(super) fn start(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId, cause: SealCause) {
        self.revocable.remove(&segment);
        if self.jobs.contains_key(&segment) || self.retries.contains_key(&segment) {
            return;
        }
        if !self.queued.contains_key(&segment) && self.can_wait(&ctx.meta, writer, segment, cause) {
            self.backlog.push(segment, cause);
            return self.start_from_backlog(ctx, writer);
        }
        self.backlog.remove(segment);
        if self.free_slots() > 0 {
            self.attempt(ctx, writer, segment, Attempt::first(cause), Slot::Urgent);
        } else {
            self.queued.insert(segment, cause);
        }
    }

    /// Like [`start`](Self::start), but the seal is dropped if the primary is back before its turn comes. Otherwise a
    /// pause of a second would seal all of a node's idle segments, and that work could cause the next pause.
    pub(super) fn start_unless_primary_returns(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        segment: SegmentId,
    ) {
        let is_revocable = self.progress(segment).is_none() || self.revocable.contains(&segment);
        self.start(ctx, writer, segment, SealCause::PrimaryLost);
        if is_revocable && self.backlog.contains(segment) && !self.retries.contains_key(&segment) {
            self.revocable.insert(segment);
        }
    }

    /// Whether the failover belongs in the backlog. A primary limits the seals after its restart by itself. A slow one
    /// still takes writes, so nobody reports them, and neither do the nodes of release 0.5.
    fn can_wait(&self, meta: &Catalog, writer: &Writer, segment: SegmentId, cause: SealCause) -> bool {
        matches!(cause, SealCause::PrimaryLost | SealCause::Failure)
            && uses_whole_cluster(meta)
            && self.backlog.waiter(segment) != Some(Waiter::Producer)
            && !writer.range(segment.range).is_some_and(RangeWriter::has_requests)
    }

    /// Moves the segment's failover ahead, even if that has yet to start.
    pub(super) fn on_awaited(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        segment: SegmentId,
        waiter: Waiter,
    ) {
        self.backlog.on_report(ctx.rt.now, segment, waiter);
        if waiter == Waiter::Producer
            && let Some(cause) = self.backlog.remove(segment)
        {
            if self.retries.contains_key(&segment) {
                ctx.rt.timers.set(RepairTimer::RetrySeal(segment), ctx.rt.now);
            } else {
                self.start(ctx, writer, segment, cause);
            }
        }
    }

    /// The segments for which requests wait, the most urgent first.
    pub(super) fn awaited(&mut self, now: Instant) -> Vec<SegmentId> {
        self.backlog.expire_reports(now);
        self.backlog.awaited()
    }

    pub(super) fn start_from_backlog(&mut self, ctx: &mut Context, writer: &Writer) {
        while let Some((segment, cause)) = self.backlog.pop(ctx.rt.now) {
            if self.revocable.remove(&segment) && !is_still_needed(ctx, segment) {
                continue;
            }
            ctx.rt.timers.cancel(RepairTimer::RetrySeal(segment));
            let attempt = match self.retries.remove(&segment) {
                Some((_, attempt)) => attempt,
                None => Attempt::first(cause),
            };
            self.attempt(ctx, writer, segment, attempt, Slot::Backlog);
        }
        if self.backlog.has_filled_step(ctx.rt.now) {
            ctx.rt.timers.set_earliest(RepairTimer::FailoverBacklog, ctx.rt.now.plus(STEP_PAUSE));
        }
    }

    fn attempt(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        segment: SegmentId,
        attempt: Attempt,
        slot: Slot,
    ) {
        let Some(entry) = ctx.meta.segment(segment).filter(|entry| entry.is_active()) else { return };
        let mut sealing =
            QuorumSealer::new(entry.start, entry.replicas.clone(), attempt.epoch).wait_for_all();
        if attempt.torn_since.is_some_and(|since| ctx.rt.now.since(since) >= TORN_TAIL_TIMEOUT) {
            sealing.accept_loss();
        }
        let actions = sealing.start();
        self.last_number += 1;
        let number = self.last_number;
        let last_append = WallTime::default();
        let sizes = SortedMap::new();
        self.jobs.insert(segment, SealJob { number, sealing, attempt, committing: None, last_append, sizes });
        match slot {
            Slot::Urgent => drop(self.fencing.insert(segment, ctx.rt.now)),
            Slot::Backlog => self.backlog.take_slot(ctx.rt.now, segment),
        }
        // A range that keeps failing must not slow down all others for good.
        if slot == Slot::Urgent && attempt.failures == 0 {
            self.backlog.give_way(ctx.rt.now);
        }
        ctx.rt.after(STRAGGLER_TIMEOUT, RepairTimer::Stragglers(segment));
        self.run(ctx, writer, segment, actions);
    }

    fn run(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId, actions: Vec<SealAction>) {
        let job = self.jobs.get_mut(&segment).expect("the actions come from the job");
        let round = job.sealing.round();
        let step = FailoverStep::Fence;
        let fence = RepairIo::Failover { segment, job: job.number, round, step };
        for action in actions {
            match action {
                SealAction::Fence { node, epoch } => {
                    ctx.request_replica(node, fence, store::Request::Fence { segment, epoch })
                }
                // The replica never existed, so it has lost no acknowledged records and is not rebuilding.
                SealAction::Create { node, epoch } => {
                    ctx.request_replica(node, fence, create_replica_request(&ctx.meta, segment, epoch, false))
                }
                SealAction::Backfill { from, to, at, end, epoch, round } => {
                    self.last_number += 1;
                    let purpose = BackfillPurpose::Seal { job: job.number, round, number: self.last_number };
                    let mut backfill = Backfill::new(segment, purpose, (from.into(), to), (at, end), epoch);
                    let missing = Span { records: end.since(at), bytes: job.bytes_missing_on(to) };
                    backfill.largest_batch =
                        Some(missing.largest_batch_bytes(&ctx.meta, segment.range.topic));
                    backfill.advance(ctx, None);
                    self.backfills.insert(self.last_number, backfill);
                }
                SealAction::Commit(_) if ctx.meta.segment(segment).is_none() => {
                    return self.remove(ctx, writer, segment);
                }
                SealAction::Commit(decision) => job.commit(ctx, writer, segment, decision),
                SealAction::GiveUp(shortfall) => {
                    if !job.sealing.passed_over().is_empty() {
                        job.attempt.torn_since.get_or_insert(ctx.rt.now);
                    }
                    let counted = shortfall.counted;
                    let needed = shortfall.needed;
                    let event =
                        |suppressed| RepairLogEvent::Unavailable { segment, counted, needed, suppressed };
                    self.log.log(ctx, ThrottleKey::Unavailable, event);
                    return self.schedule_retry(ctx, writer, segment);
                }
            }
        }
        if job.committing.is_some() && self.fencing.contains_key(&segment) {
            self.backlog.give_way(ctx.rt.now);
            self.release_slot(ctx, writer, segment);
        } else if job.committing.is_some() && ctx.raft.is_topic_in_doubt(&ctx.meta, segment.range.topic) {
            // The proposal would keep the slot until its timeout, and hold up the failovers of other vnodes.
            self.release_slot(ctx, writer, segment);
        }
    }

    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        node: NodeId,
        (segment, number, round): (SegmentId, u64, u32),
        step: FailoverStep,
        reply: ReplicaResponse,
    ) {
        let job = self.jobs.get_mut(&segment).filter(|job| job.number == number);
        let actions = match step {
            FailoverStep::Fence => job.map(|job| job.on_fenced(ctx, segment, round, node, reply)),
            FailoverStep::EndCheck(status) => {
                job.map(|job| job.sealing.on_reply(round, node, end_check_reply(status, &reply)))
            }
            FailoverStep::Backfill(id, step) => {
                let backfill = self.backfills.get_mut(&id).expect("a backfill outlives its requests");
                if job.is_none() && backfill.has_large_batches() {
                    backfill.cancel();
                }
                let Some(result) = backfill.on_reply(ctx, None, step, reply) else { return };
                let target = backfill.target();
                self.backfills.remove(&id);
                job.map(|job| job.sealing.on_backfilled(round, target, result))
            }
        };
        if let Some(actions) = actions {
            self.run(ctx, writer, segment, actions);
        }
    }

    /// Continues the backfills that wait for memory, and drops those whose job has ended.
    pub(super) fn resume_backfills(&mut self, ctx: &mut Context) {
        let jobs = &self.jobs;
        let has_job = |backfill: &Backfill| {
            jobs.get(&backfill.segment()).is_some_and(|job| backfill.is_for_seal_job(job.number))
        };
        self.backfills.retain(|_, backfill| !backfill.is_throttled() || has_job(backfill));
        for backfill in self.backfills.values_mut().filter(|backfill| backfill.is_throttled()) {
            backfill.advance(ctx, None);
        }
    }

    pub(super) fn stop_waiting(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        if let Some(actions) = self.jobs.get_mut(&segment).map(|job| job.sealing.stop_waiting()) {
            self.run(ctx, writer, segment, actions);
        }
    }

    /// Any committed seal is final, including one that another node committed first.
    pub(super) fn on_sealed(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        // That node may already have deleted the segment, if it was empty.
        if let Some(SealJob { committing: Some(decision), attempt, .. }) = self.jobs.get(&segment)
            && let Some(end) = ctx.meta.segment(segment).and_then(Segment::end)
        {
            ctx.log(LogEvent::SegmentSealed { segment, end, cause: attempt.cause });
            ctx.log(LogEvent::Repair(RepairLogEvent::Sealed { segment, end, complete: decision.complete }));
            log_data_loss(ctx, segment);
        }
        self.remove(ctx, writer, segment);
    }

    pub(super) fn remove(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        self.jobs.remove(&segment);
        self.queued.remove(&segment);
        self.retries.remove(&segment);
        self.overdue.remove(&segment);
        self.revocable.remove(&segment);
        self.backlog.forget(segment);
        ctx.rt.timers.cancel(RepairTimer::RetrySeal(segment));
        self.release_slot(ctx, writer, segment);
    }

    fn free_slots(&self) -> usize {
        self.limit.free(self.fencing.len())
    }

    /// Frees the segment's slot, if it has one, and starts as many waiting seals as the limit allows.
    fn release_slot(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        if let Some(since) = self.fencing.remove(&segment) {
            self.limit.on_finished(ctx.rt.now.since(since), !self.queued.is_empty());
        }
        while self.free_slots() > 0
            && let Some((next, cause)) = self.queued.pop_first()
        {
            self.attempt(ctx, writer, next, Attempt::first(cause), Slot::Urgent);
        }
        let now = ctx.rt.now;
        self.backlog.release_slot(now, segment);
        self.start_from_backlog(ctx, writer);
        for segment in self.overdue.iter().take(self.free_slots()) {
            ctx.rt.timers.set(RepairTimer::RetrySeal(*segment), now);
        }
    }

    pub(super) fn schedule_retry(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        let Some(job) = self.jobs.remove(&segment) else { return };
        let failures = job.attempt.failures.saturating_add(1);
        let at = ctx.rt.now.plus(RETRY_BACKOFF.saturating_mul(failures).min(RETRY_BACKOFF_MAX));
        self.retries.insert(segment, (at, Attempt { failures, epoch: job.sealing.epoch(), ..job.attempt }));
        ctx.rt.timers.set(RepairTimer::RetrySeal(segment), at);
        self.release_slot(ctx, writer, segment);
    }

    /// At the concurrency limit, the retry stays due until a slot is freed.
    pub(super) fn retry(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId) {
        let (_, attempt) = *self.retries.get(&segment).expect("the timer is removed with the retry");
        self.overdue.remove(&segment);
        if !is_primary(ctx, segment) && !leads_vnode_of(ctx, segment) {
            // It could fence the replicas again and again, but commit nothing.
            return self.remove(ctx, writer, segment);
        }
        if self.can_wait(&ctx.meta, writer, segment, attempt.cause) {
            self.backlog.push(segment, attempt.cause);
            return self.start_from_backlog(ctx, writer);
        }
        self.backlog.remove(segment);
        if self.free_slots() > 0 {
            self.retries.remove(&segment);
            self.attempt(ctx, writer, segment, attempt, Slot::Urgent);
        } else {
            self.overdue.insert(segment);
        }
    }

    /// Makes all retries due now, because a peer has reconnected or recovered, or a leader was elected.
    pub(super) fn expedite_retries(&mut self, ctx: &mut Context) {
        for (segment, (at, _)) in &mut self.retries {
            *at = ctx.rt.now;
            ctx.rt.timers.set(RepairTimer::RetrySeal(*segment), *at);
        }
    }
}

/// Whether the segment's primary is still absent, and this node still leads its vnode. A new leader looks for itself.
fn is_still_needed(ctx: &Context, segment: SegmentId) -> bool {
    let primary = ctx.meta.segment(segment).and_then(|row| row.replicas.first());
    primary.is_some_and(|node| !ctx.rt.liveness.is_up(*node)) && leads_vnode_of(ctx, segment)
}

fn leads_vnode_of(ctx: &Context, segment: SegmentId) -> bool {
    ctx.meta.owner_of(segment.range.topic).is_some_and(|vnode| ctx.raft.is_ready_leader(vnode))
}

fn is_primary(ctx: &Context, segment: SegmentId) -> bool {
    ctx.meta.segment(segment).and_then(|row| row.replicas.first()) == Some(&ctx.rt.config.node)
}

impl SealJob {
    fn bytes_missing_on(&self, node: NodeId) -> u64 {
        let longest = self.sizes.values().copied().max().unwrap_or(0);
        longest - self.sizes.get(&node).copied().unwrap_or(0)
    }

    fn on_fenced(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        round: u32,
        node: NodeId,
        reply: ReplicaResponse,
    ) -> Vec<SealAction> {
        if let ReplicaResponse::Store(store::Reply::Fenced(extent)) = &reply {
            self.last_append = self.last_append.max(extent.last_append.unwrap_or_default());
            self.sizes.insert(node, extent.bytes);
            let status = replica_status(extent);
            if status.health == Health::Damaged && !extent.rebuilding {
                let step = FailoverStep::EndCheck(status);
                let tag = RepairIo::Failover { segment, job: self.number, round, step };
                ctx.request_replica(
                    node,
                    tag,
                    store::Request::Read { segment, from: status.end, bytes_max: 1 },
                );
                return Vec::new();
            }
        }
        // An operator has removed the node, so treat its replica as lost instead of waiting for it.
        let is_removed = matches!(reply, ReplicaResponse::Unreachable)
            && ctx.meta.cluster().is_node_removed(node)
            && !ctx.rt.liveness.is_up(node);
        let reply = if is_removed { FenceReply::Unreadable } else { to_sealing_reply(reply) };
        self.sealing.on_reply(round, node, reply)
    }

    fn commit(&mut self, ctx: &mut Context, writer: &Writer, segment: SegmentId, decision: SealDecision) {
        let entry = ctx.meta.segment(segment).expect("the caller found the segment");
        let seal = SealSegment {
            segment,
            length: decision.end.since(entry.start),
            byte_size: decision.bytes,
            // Skip offsets that may have been acknowledged and lost, so that they are never reused.
            lost: if decision.is_lossy { replica_records_max(&ctx.rt.config) } else { 0 },
            // Keep timestamps monotonic: the primary's clock may have been ahead of this one, and an empty
            // segment must not be sealed earlier than its predecessors.
            sealed_at: ctx.rt.wall.max(self.last_append).max(writer.append_time_floor(ctx, segment.range)),
            activate_prepared: false,
        };
        let lagging = decision.replicas[decision.complete..].to_vec();
        let command = ctx.meta.state_for(segment.range.topic).seal_command(seal, lagging);
        // Logged before the proposal, whose outcome this node may never learn.
        if !self.sealing.passed_over().is_empty() && self.attempt.logged_end != Some(decision.end) {
            self.attempt.logged_end = Some(decision.end);
            let end = decision.end;
            let nodes = self.sealing.passed_over().to_vec();
            ctx.rt.log(LogEvent::Repair(RepairLogEvent::UnconfirmedEnd { segment, end, nodes }));
        }
        let missing = self.sealing.missing_evidence(decision.end);
        // A removed node never testifies. As a witness, it shows that an operator has given up its records.
        let mut witnesses = missing.silent;
        let is_given_up = |node: &&NodeId| ctx.is_node_gone(**node) && !witnesses.contains(node);
        let removed = Vec::from_iter(entry.replicas.iter().filter(is_given_up).copied());
        witnesses.extend(removed);
        if decision.is_lossy && !witnesses.is_empty() {
            let doubt = Doubt {
                segment,
                end: decision.end,
                witnesses,
                confirmations_needed: missing.confirmations as u64,
                unknown_ends: missing.unknown_ends as u64,
            };
            ctx.propose(&Command::RecordDoubt(doubt), Proposal::Ignore);
        }
        self.committing = Some(decision);
        // A primary may always seal its own segment. Any other node must be the vnode leader.
        if is_primary(ctx, segment) {
            ctx.propose(&command, MaintenanceProposal::FailoverSeal(segment));
        } else {
            ctx.propose_as_leader(&command, MaintenanceProposal::FailoverSeal(segment));
        }
    }
}

/// Only a corrupt replica that knows its true end reports the end of data there.
fn end_check_reply(status: ReplicaStatus, reply: &ReplicaResponse) -> FenceReply {
    match reply {
        ReplicaResponse::Store(store::Reply::Failed(store::Error::EndOfData { .. })) => {
            if status.epoch == EPOCH_TORN {
                FenceReply::Torn(status)
            } else {
                FenceReply::CorruptWithin(status)
            }
        }
        ReplicaResponse::Store(_) => FenceReply::Fenced(status),
        ReplicaResponse::Unreachable | ReplicaResponse::NoReply => FenceReply::NoReply,
    }
}

pub(super) fn to_sealing_reply(reply: ReplicaResponse) -> FenceReply {
    use store::{Error as E, Reply as R};
    match reply {
        ReplicaResponse::Store(R::Fenced(extent)) if extent.epoch == EPOCH_TORN && !extent.rebuilding => {
            FenceReply::Torn(replica_status(&extent))
        }
        ReplicaResponse::Store(R::Fenced(extent)) => FenceReply::Fenced(replica_status(&extent)),
        ReplicaResponse::Store(R::Created) => FenceReply::Created,
        ReplicaResponse::Store(R::Failed(E::NoSuchSegment)) => FenceReply::Missing,
        ReplicaResponse::Store(R::Failed(E::Exists)) => FenceReply::Exists,
        ReplicaResponse::Store(R::Failed(E::Fenced { epoch })) => FenceReply::Refused { epoch },
        ReplicaResponse::Store(R::Failed(E::Damaged(_))) => FenceReply::Unreadable,
        _ => FenceReply::NoReply,
    }
}

/// Converts the store's view of a replica to the one that `replication` uses.
pub(super) fn replica_status(extent: &Extent) -> ReplicaStatus {
    let health = match extent.state {
        State::Quarantined(FailReason::Other) => Health::Damaged,
        State::Quarantined(FailReason::Enospc | FailReason::Eio | FailReason::Erofs) => Health::OutOfService,
        State::Sealed => Health::Sealed,
        // It can neither vouch for what it once stored nor accept the missing records.
        State::Stopped(_) if extent.rebuilding => Health::Damaged,
        State::Active if extent.rebuilding => Health::Rebuilding,
        State::Active => Health::Open,
        State::Stopped(_) => Health::Stopped,
    };
    ReplicaStatus { end: extent.end, bytes: extent.bytes, epoch: extent.epoch, health }
}

/// Builds the request that creates an empty replica to backfill.
pub(super) fn create_replica_request(
    meta: &Catalog,
    segment: SegmentId,
    epoch: Epoch,
    rebuilding: bool,
) -> store::Request {
    let entry = meta.segment(segment);
    let base = entry.map(|entry| entry.start).unwrap_or_default();
    store::Request::Create { segment, base, epoch, expect_full: false, rebuilding }
}
