//! Failover: seals a segment that its primary cannot seal cleanly.
//!
//! Drives the sealing state machine in `core/replication` by fencing replicas, backfilling them and
//! committing the seal to the metadata. A committed seal is then handled like any other metadata change.

use std::time::Duration;

use metadata::vnode::SealSegment;
use replication::sealing::{BackfillResult, FenceReply, QuorumSealer, SealAction, SealDecision};
use replication::status::{Health, ReplicaStatus};
use storage::store::{self, Extent, FailReason, State};
use types::{Epoch, Instant, NodeId, Offset, SegmentId, WallTime};

use super::backfill::{Backfill, BackfillPurpose};
use super::log_throttle::ThrottleKey;
use super::{RepairLogEvent, RequestPurpose, SEALS_MAX};
use crate::api::action::{self, SealCause};
use crate::metadata::MetadataError;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::replica::ReplicaResponse;
use crate::write::range_writer::EPOCH_FIRST;

/// The backoff grows by this much with each failed attempt.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long to wait for all replicas to reply, even if enough already have.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);

/// A failover seal in progress.
#[derive(Debug)]
pub(super) struct SealJob {
    number: u64,
    sealing: QuorumSealer,
    cause: SealCause,
    /// Number of earlier failed attempts.
    attempts: u32,
    /// Until when to wait for every replica. `None` once that time has passed.
    straggler_deadline: Option<Instant>,
    /// The seal being committed to the metadata.
    committing: Option<SealDecision>,
    /// The latest append time that any replica reported. The seal time is never earlier.
    last_append: WallTime,
    /// The end and size of the shortest replica. Used only by a mutant.
    shortest: Option<(Offset, u64)>,
}

/// A failed seal waiting to be retried.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealRetry {
    at: Instant,
    attempts: u32,
    cause: SealCause,
    epoch: Epoch,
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
    Backoff { attempts: u32, at: Instant },
}

impl super::RepairManager {
    /// Returns `None` if this node is not sealing the segment.
    pub(crate) fn seal_progress(&self, segment: SegmentId) -> Option<SealProgress> {
        if let Some(job) = self.seals.get(&segment) {
            let awaiting = job.sealing.pending_replicas().collect();
            let committing = job.committing.is_some();
            return Some(if committing { SealProgress::Committing } else { SealProgress::Fencing(awaiting) });
        }
        if let Some(retry) = self.seal_retries.get(&segment) {
            return Some(SealProgress::Backoff { attempts: retry.attempts, at: retry.at });
        }
        self.queued_seals.contains_key(&segment).then_some(SealProgress::Queued)
    }
}

impl Node {
    /// Starts sealing a segment without its primary's cooperation. No-op if that is in progress or the
    /// segment is already sealed. The result appears in the metadata.
    pub(crate) fn fail_over_segment(&mut self, segment: SegmentId, cause: SealCause) {
        if self.repair.seals.contains_key(&segment) || self.repair.seal_retries.contains_key(&segment) {
            return;
        }
        self.start_failover_seal(segment, cause, (0, EPOCH_FIRST.next()));
    }

    fn start_failover_seal(&mut self, segment: SegmentId, cause: SealCause, (attempts, epoch): (u32, Epoch)) {
        if self.repair.seals.len() >= SEALS_MAX {
            self.repair.queued_seals.insert(segment, cause);
            return;
        }
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some(entry) = entry.filter(|entry| entry.is_active()) else { return };
        let mut sealing = QuorumSealer::new(entry.start, entry.replicas.clone(), epoch).wait_for_all();
        let actions = sealing.start();
        let number = self.repair.allocate_id();
        let straggler_deadline = Some(self.ctx.now.plus(STRAGGLER_TIMEOUT));
        let (committing, shortest, last_append) = (None, None, WallTime::default());
        let job = SealJob {
            number,
            sealing,
            cause,
            attempts,
            straggler_deadline,
            committing,
            last_append,
            shortest,
        };
        self.repair.seals.insert(segment, job);
        self.run_seal_actions(segment, actions);
    }

    fn run_seal_actions(&mut self, segment: SegmentId, actions: Vec<SealAction>) {
        for action in actions {
            let Some(job) = self.repair.seals.get_mut(&segment) else { return };
            let (number, round) = (job.number, job.sealing.round());
            match action {
                SealAction::Fence { node, epoch } => {
                    let purpose = RequestPurpose::Fence { segment, job: number, round, node };
                    self.send_repair_request(node, purpose, false, store::Request::Fence { segment, epoch });
                }
                SealAction::Create { node, epoch } => {
                    let purpose = RequestPurpose::Fence { segment, job: number, round, node };
                    // The replica never existed, so it has lost no acknowledged records and is not marked as
                    // rebuilding.
                    let request = self.create_replica_request(segment, epoch, false);
                    self.send_repair_request(node, purpose, false, request);
                }
                SealAction::Backfill { from, to, at, end, epoch, round } => {
                    let purpose = BackfillPurpose::Seal { job: number, round };
                    self.start_backfill(Backfill::new(segment, purpose, (from, to), (at, end), epoch));
                }
                SealAction::Commit(decision) => self.commit_failover_seal(segment, decision),
                SealAction::GiveUp(shortfall) => {
                    let (counted, needed) = (shortfall.counted, shortfall.needed);
                    let event =
                        |suppressed| RepairLogEvent::Unavailable { segment, counted, needed, suppressed };
                    self.log_repair_event_throttled(ThrottleKey::Unavailable, event);
                    self.schedule_failover_retry(segment);
                }
            }
        }
    }

    /// Builds the request that creates an empty replica to backfill.
    pub(super) fn create_replica_request(
        &self,
        segment: SegmentId,
        epoch: Epoch,
        rebuilding: bool,
    ) -> store::Request {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let base = entry.map(|entry| entry.start).unwrap_or_default();
        store::Request::Create { segment, base, epoch, expect_full: false, rebuilding }
    }

    pub(super) fn log_repair_event(&mut self, event: RepairLogEvent) {
        self.ctx.log(action::LogEvent::Repair(event));
    }

    /// Logs an event that may repeat for many segments. `event` receives the suppressed count.
    pub(super) fn log_repair_event_throttled(
        &mut self,
        key: ThrottleKey,
        event: impl FnOnce(u64) -> RepairLogEvent,
    ) {
        if let Some(suppressed) = self.repair.log_throttle.should_log(self.ctx.now, key) {
            self.log_repair_event(event(suppressed));
        }
    }

    pub(super) fn on_failover_fence_reply(
        &mut self,
        (segment, number): (SegmentId, u64),
        round: u32,
        node: NodeId,
        reply: ReplicaResponse,
    ) {
        let counts_quarantined = self.ctx.config.has_mutant(Mutant::CountQuarantined);
        let seals_shortest = self.ctx.config.has_mutant(Mutant::SealShortest);
        // An operator has removed the node, so treat its replica as lost instead of waiting for it.
        let is_removed = matches!(reply, ReplicaResponse::Unreachable)
            && self.ctx.meta.cluster().is_node_removed(node)
            && node != self.ctx.config.node
            && !self.ctx.liveness.is_up(node);
        let Some(job) = self.repair.seals.get_mut(&segment).filter(|job| job.number == number) else {
            return;
        };
        let mut is_rebuilding = false;
        if let ReplicaResponse::Store(store::Reply::Fenced(extent)) = &reply {
            is_rebuilding = extent.rebuilding;
            job.last_append = job.last_append.max(extent.last_append.unwrap_or_default());
        }
        let reply = if is_removed { FenceReply::Unreadable } else { to_sealing_reply(reply) };
        let reply = if counts_quarantined { mutate_count_quarantined(reply) } else { reply };
        if let (FenceReply::Fenced(status), true) = (reply, seals_shortest) {
            let extent = (status.end, status.bytes);
            job.shortest = Some(job.shortest.map_or(extent, |shortest| shortest.min(extent)));
        }
        if let (FenceReply::Fenced(status @ ReplicaStatus { health: Health::Damaged, .. }), false) =
            (reply, is_rebuilding)
        {
            let purpose = RequestPurpose::EndCheck { segment, job: number, round, node, status };
            let request = store::Request::Read { segment, from: status.end, bytes_max: 1 };
            return self.send_repair_request(node, purpose, false, request);
        }
        let actions = job.sealing.on_reply(round, node, reply);
        self.run_seal_actions(segment, actions);
    }

    /// Only a corrupt replica that knows its true end reports the end of data there. Older builds never do.
    pub(super) fn on_failover_end_checked(
        &mut self,
        (segment, number): (SegmentId, u64),
        round: u32,
        (node, status): (NodeId, ReplicaStatus),
        reply: &ReplicaResponse,
    ) {
        let Some(job) = self.repair.seals.get_mut(&segment).filter(|job| job.number == number) else {
            return;
        };
        let reply = match reply {
            ReplicaResponse::Store(store::Reply::Failed(store::Error::EndOfData { .. })) => {
                FenceReply::CorruptWithin(status)
            }
            ReplicaResponse::Store(_) => FenceReply::Fenced(status),
            ReplicaResponse::Unreachable | ReplicaResponse::NoReply => FenceReply::NoReply,
        };
        let actions = job.sealing.on_reply(round, node, reply);
        self.run_seal_actions(segment, actions);
    }

    pub(super) fn on_failover_backfilled(
        &mut self,
        segment: SegmentId,
        number: u64,
        round: u32,
        to: NodeId,
        result: BackfillResult,
    ) {
        let Some(job) = self.repair.seals.get_mut(&segment).filter(|job| job.number == number) else {
            return;
        };
        let actions = job.sealing.on_backfilled(round, to, result);
        self.run_seal_actions(segment, actions);
    }

    fn commit_failover_seal(&mut self, segment: SegmentId, decision: SealDecision) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some(start) = entry.map(|entry| entry.start) else { return self.remove_seal_job(segment) };
        let Some(job) = self.repair.seals.get_mut(&segment) else { return };
        // Only a mutant sets `shortest`. The server always seals at `decision.end`.
        let (end, byte_size) = job.shortest.unwrap_or((decision.end, decision.bytes));
        let length = end.since(start);
        let (is_lossy, last_append) = (decision.is_lossy, job.last_append);
        job.committing = Some(decision);
        // Skip offsets that may have been acknowledged and lost, so that the next segment never reuses them.
        let lost = if is_lossy { self.replica_records_max() } else { 0 };
        // Keep timestamps monotonic: the primary's clock may have been ahead of this one, and an empty
        // segment must not be sealed earlier than its predecessors.
        let sealed_at = self.ctx.wall.max(last_append).max(self.append_time_floor(segment.range));
        self.ctx.propose_failover_seal(SealSegment {
            segment,
            length,
            byte_size,
            lost,
            sealed_at,
            activate_prepared: false,
        });
    }

    pub(crate) fn on_failover_seal_result(&mut self, segment: SegmentId, result: Result<(), MetadataError>) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        match (entry.map(|entry| entry.end()), result) {
            // Any committed seal is final, including one that another node committed first.
            (Some(Some(_)), Ok(()) | Err(_)) => self.complete_failover(segment),
            (Some(None), Ok(()) | Err(_)) => self.schedule_failover_retry(segment),
            (None, Ok(()) | Err(_)) => self.on_failover_segment_deleted(segment),
        }
    }

    /// Updates local state once the metadata shows the segment as sealed, by this node or another.
    fn complete_failover(&mut self, segment: SegmentId) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some((start, end)) = entry.and_then(|entry| Some((entry.start, entry.end()?))) else {
            return;
        };
        let lost_records = entry.map(metadata::vnode::Segment::lost).unwrap_or_default();
        self.repair_on_segment_sealed(segment);
        self.on_seal_observed(segment);
        self.discard_prepared_replica(segment);
        if end == start && lost_records == 0 {
            self.ctx.delete_segment(segment);
        }
    }

    /// Ends any failover job for a sealed segment and queues a check of its replicas.
    pub(crate) fn repair_on_segment_sealed(&mut self, segment: SegmentId) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let end = entry.and_then(metadata::vnode::Segment::end).unwrap_or_default();
        let job = self.repair.seals.get(&segment);
        if let Some(SealJob { committing: Some(decision), cause, .. }) = job {
            let (complete, cause) = (decision.complete, *cause);
            self.ctx.log(action::LogEvent::SegmentSealed { segment, end, cause });
            self.log_repair_event(RepairLogEvent::Sealed { segment, end, complete });
            self.log_data_loss(segment);
        }
        self.remove_seal_job(segment);
        self.enqueue_repair(segment);
    }

    /// Cleans up after a segment that was sealed and deleted in the meantime.
    fn on_failover_segment_deleted(&mut self, segment: SegmentId) {
        self.remove_seal_job(segment);
        self.on_seal_observed(segment);
    }

    fn remove_seal_job(&mut self, segment: SegmentId) {
        self.repair.seals.remove(&segment);
        self.repair.queued_seals.remove(&segment);
        self.repair.seal_retries.remove(&segment);
        self.start_queued_seals();
    }

    fn start_queued_seals(&mut self) {
        while self.repair.seals.len() < SEALS_MAX
            && let Some((next, cause)) = self.repair.queued_seals.pop_first()
        {
            self.fail_over_segment(next, cause);
        }
    }

    fn schedule_failover_retry(&mut self, segment: SegmentId) {
        let Some(job) = self.repair.seals.remove(&segment) else { return };
        let attempts = job.attempts.saturating_add(1);
        let at = self.ctx.now.plus(RETRY_BACKOFF.saturating_mul(attempts).min(RETRY_BACKOFF_MAX));
        self.repair
            .seal_retries
            .insert(segment, SealRetry { at, attempts, cause: job.cause, epoch: job.sealing.epoch() });
        self.start_queued_seals();
    }

    /// Stops waiting for stragglers past their deadline, and starts the retries that are due.
    pub(super) fn tick_failover_seals(&mut self) {
        let now = self.ctx.now;
        let is_expired = |job: &SealJob| job.straggler_deadline.is_some_and(|deadline| deadline <= now);
        let expired =
            self.repair.seals.iter().filter(|(_, job)| is_expired(job)).map(|(segment, _)| *segment);
        for segment in expired.collect::<Vec<_>>() {
            let Some(job) = self.repair.seals.get_mut(&segment) else { continue };
            job.straggler_deadline = None;
            let actions = job.sealing.stop_waiting();
            self.run_seal_actions(segment, actions);
        }
        let due = self.repair.seal_retries.iter().filter(|(_, retry)| retry.at <= now);
        for (segment, retry) in due.map(|(segment, retry)| (*segment, *retry)).collect::<Vec<_>>() {
            let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
            match entry.map(metadata::vnode::Segment::is_active) {
                Some(true) if self.repair.seals.len() >= SEALS_MAX => return,
                Some(true) => {
                    self.repair.seal_retries.remove(&segment);
                    self.start_failover_seal(segment, retry.cause, (retry.attempts, retry.epoch));
                }
                Some(false) => self.complete_failover(segment),
                None => self.on_failover_segment_deleted(segment),
            }
        }
    }

    /// Makes all retries due now, because a peer has reconnected or a leader was elected.
    pub(super) fn expedite_seal_retries(&mut self) {
        let now = self.ctx.now;
        self.repair.seal_retries.values_mut().for_each(|retry| retry.at = now);
    }

    pub(super) fn next_failover_deadline(&self) -> Option<Instant> {
        // At the concurrency limit no timer is needed: the event that frees a slot also runs the retries.
        let has_capacity = self.repair.seals.len() < SEALS_MAX;
        let retry = self.repair.seal_retries.values().map(|retry| retry.at).min().filter(|_| has_capacity);
        let stragglers = self.repair.seals.values().filter_map(|job| job.straggler_deadline).min();
        retry.into_iter().chain(stragglers).min()
    }
}

/// Mutant hook: counts a quarantined replica as if it were trustworthy.
fn mutate_count_quarantined(reply: FenceReply) -> FenceReply {
    match reply {
        FenceReply::Fenced(status) if matches!(status.health, Health::Damaged | Health::OutOfService) => {
            FenceReply::Fenced(ReplicaStatus { health: Health::Stopped, ..status })
        }
        _ => reply,
    }
}

fn to_sealing_reply(reply: ReplicaResponse) -> FenceReply {
    use store::{Error as E, Reply as R};
    match reply {
        ReplicaResponse::Store(R::Fenced(extent)) => FenceReply::Fenced(replica_status(&extent)),
        ReplicaResponse::Store(R::Created) => FenceReply::Created,
        ReplicaResponse::Store(R::Failed(E::NoSuchSegment)) => FenceReply::Missing,
        ReplicaResponse::Store(R::Failed(E::Exists)) => FenceReply::Exists,
        ReplicaResponse::Store(R::Failed(E::Fenced { epoch })) => FenceReply::Refused { epoch },
        ReplicaResponse::Store(R::Failed(E::Damaged(_))) => FenceReply::Unreadable,
        ReplicaResponse::Store(_) | ReplicaResponse::Unreachable | ReplicaResponse::NoReply => {
            FenceReply::NoReply
        }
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
