//! Seals an active segment: drains it, commits the final length to the metadata, and seals its replicas.
//!
//! After a failure or a restart, the replicas must be fenced to find that length. An only replica is fenced
//! here, and again after each error until that succeeds or finds it out of service. This is idempotent,
//! because it adopts an existing fence or seal.
//!
//! Invariants:
//! - The committed length is the replica's durable end after appends have stopped, so it covers every
//!   acknowledged record. After a clean drain it is the appended end, once all of that is committed.
//! - A segment opened by a previous process is sealed and never appended to.
//! - An out-of-service replica is not sealed, because the end of its acknowledged records is unknown.
//!   `data_loss` handles the case where it is the only replica.
//! - A replicated segment that cannot be sealed cleanly is delegated to `failover`, which queries all
//!   replicas.
//!
//! ```text
//! size, age, split      Draining ─▶ Committing ─▶ seal every replica
//! one replica:
//!   failure             Draining ─▶ Fencing ─▶ Sealing ─▶ Committing
//!   restart                         Fencing ─▶ Sealing ─▶ Committing
//!   corruption                      Fencing ─▶ Verifying ─▶ Committing
//! replicated:
//!   failure, restart   (Draining) ─▶ Delegated ─▶ seal appears in the metadata
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::{Command, SealSegment, Segment};
use storage::store::{self, Extent};
use types::{Epoch, Instant, Offset, RangeId, SegmentId};

use super::append::SealOutcome;
use super::prepared_segment::{PreparedSegment, discard_prepared_replica};
use super::{
    Env, Error, FollowUp, InFlightAppend, OpenSegment, RETRY_AFTER, RangeWriter, ReplicaSet, WriterState,
    data_loss,
};
use crate::api::action::{LogEvent, SealCause};
use crate::context::Context;
use crate::metadata::MetadataError;
use crate::probe::probe;
use crate::replica::EPOCH_FIRST;
use crate::runtime::InternalEvent;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::write::{WriteIo, WriteProposal, WriteStep, WriteTimer};

/// How long produce requests wait for a delegated seal.
const FAILOVER_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);
/// A proposal that is lost this quickly points to a leader change, and not to an outage of the vnode.
const LEADER_CHANGE_MAX: Duration = Duration::from_secs(3);

/// The state of a segment that is being sealed.
#[derive(Debug)]
pub(crate) struct Sealer {
    pub(crate) segment: SegmentId,
    pub(crate) base: Offset,
    pub(crate) cause: SealCause,
    pub(crate) step: SealStep,
    /// Appends that are still being drained.
    pub(crate) in_flight: VecDeque<InFlightAppend>,
    /// Exclusive end of the readable records. `None` after a restart, until the replica reports it.
    pub(crate) committed_end: Option<Offset>,
    /// Total size of the appended frames. 0 after a restart, when only the replica knows it.
    bytes: u64,
    /// The next segment, which is created concurrently.
    pub(super) next: Option<Box<PreparedSegment>>,
    /// Number of offsets that the only replica lost after its end, once known.
    pub(super) lost: Option<u64>,
    /// Epoch of the fence.
    epoch: Epoch,
    /// Number of failed attempts.
    failures: u32,
    /// When the seal was last proposed.
    proposed_at: Instant,
    /// When the wait for the slowest followers ends, if it has begun.
    pub(super) followers_due: Option<Instant>,
}

/// The current step of a [`Sealer`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum SealStep {
    /// Waiting for in-flight appends. `failed` is set if any of them failed.
    Draining { failed: bool },
    /// Waiting for the local replica to be fenced.
    Fencing,
    /// Waiting for the local replica to be sealed.
    Sealing,
    /// Scanning the only replica, which is out of service, for corruption.
    Verifying,
    /// Waiting for the seal at this offset to commit in the metadata.
    Committing(Offset),
    /// Waiting to retry.
    Backoff,
    /// Waiting for failover to seal the segment, which shows up as a metadata change.
    Delegated {
        /// [`FAILOVER_WAIT_MAX`] has elapsed.
        overdue: bool,
    },
}

impl Sealer {
    fn new(segment: SegmentId, base: Offset, cause: SealCause, step: SealStep) -> Self {
        Self {
            segment,
            base,
            cause,
            step,
            in_flight: VecDeque::new(),
            committed_end: None,
            bytes: 0,
            next: None,
            lost: None,
            epoch: EPOCH_FIRST.next(),
            failures: 0,
            proposed_at: Instant::default(),
            followers_due: None,
        }
    }

    /// Whether produce requests should fail instead of waiting.
    pub(crate) fn is_stuck(&self) -> bool {
        matches!(self.step, SealStep::Backoff | SealStep::Delegated { overdue: true })
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether failover is responsible for this seal.
    pub(crate) fn is_delegated(&self) -> bool {
        matches!(self.step, SealStep::Delegated { .. })
    }
}

impl RangeWriter {
    /// Seals the segment if it is open or could not be created.
    pub(super) fn roll(&mut self, env: &mut Env<'_>, cause: SealCause) {
        match self.state {
            WriterState::Open(_) => {
                self.drain_segment(env, cause);
                self.seal_if_drained(env);
            }
            WriterState::CreateFailed { .. } => self.start_seal(env, cause),
            _ => {}
        }
    }

    /// Stops writes to a range that was split, merged or sealed.
    pub(super) fn retire(&mut self, env: &mut Env<'_>) {
        self.seal_if_retired(env);
        if env.shared.blocked.remove(&self.id) {
            self.state = WriterState::Idle;
        }
        self.hand_back(env);
    }

    /// Idempotent. A segment that is still being created is sealed once it opens.
    pub(super) fn seal_if_retired(&mut self, env: &mut Env<'_>) {
        if env.ctx.meta.knows_range(self.id) && !env.ctx.meta.is_range_active(self.id) {
            match self.state {
                WriterState::Stale { .. } => self.seal_stale_segment(env),
                // A snapshot may have delivered a segment registration that this node never handled.
                WriterState::Idle => self.mark_if_stale(env),
                _ => self.roll(env, SealCause::Replaced),
            }
        }
    }

    /// A stale segment does not wait for its turn, because its replica may be missing or corrupt.
    pub(super) fn on_read_failed(&mut self, env: &mut Env<'_>) {
        match self.state {
            WriterState::Stale { .. } => self.seal_stale_segment(env),
            _ => self.seal_if_quarantined(env),
        }
    }

    /// Readers get past corruption only once its segment is sealed.
    pub(super) fn seal_if_quarantined(&mut self, env: &mut Env<'_>) {
        if self.open().is_some_and(|open| env.ctx.replicas.is_quarantined(open.segment)) {
            self.abandon_segment(env);
        }
    }

    /// Queues the seal of an active segment that names this node as its primary but that this process did not
    /// open.
    pub(super) fn mark_if_stale(&mut self, env: &mut Env<'_>) {
        if matches!(self.state, WriterState::Idle)
            && env.ctx.rt.is_serving()
            && let Some((segment, base)) = own_active_segment(env.ctx, self.id)
        {
            self.state = WriterState::Stale { segment, base };
            env.shared.stale.insert(self.id);
        }
    }

    pub(super) fn seal_stale_segment(&mut self, env: &mut Env<'_>) {
        assert!(matches!(self.state, WriterState::Stale { .. }), "the index of stale ranges is exact");
        env.shared.stale.remove(&self.id);
        env.shared.recovering.insert(self.id);
        self.start_seal(env, SealCause::Restart);
    }

    /// Starts sealing at the fence step. The segment must have no appends in flight.
    pub(super) fn start_seal(&mut self, env: &mut Env<'_>, cause: SealCause) {
        let (segment, base) = self.segment_and_base().expect("only a registered segment is sealed");
        assert!(self.state.progress_mut().is_none(), "a segment that has taken appends is drained first");
        self.state = WriterState::Sealing(Sealer::new(segment, base, cause, SealStep::Fencing));
        self.fence_local_replica(env);
    }

    /// Stops assigning offsets in an open segment. Sealing continues once no appends are in flight.
    pub(super) fn drain_segment(&mut self, env: &mut Env<'_>, cause: SealCause) {
        let OpenSegment { segment, base, committed_end, appended_end, bytes, ref mut in_flight, .. } =
            *self.state.expect_open();
        let mut sealer =
            Sealer::new(segment, base, cause, SealStep::Draining { failed: cause == SealCause::Failure });
        sealer.in_flight = std::mem::take(in_flight);
        sealer.committed_end = Some(committed_end);
        sealer.bytes = bytes;
        assert!(
            base <= committed_end && committed_end <= appended_end,
            "the high watermark left its segment"
        );
        self.replica_set.as_mut().expect("an open segment has a replica set").since = env.ctx.rt.now;
        if matches!(cause, SealCause::Size | SealCause::Age) {
            self.rolled_at = Some(env.ctx.rt.now);
            sealer.next = PreparedSegment::create(env, self.id, appended_end);
        }
        self.state = WriterState::Sealing(sealer);
    }

    /// Moves on from `Draining` if no appends are in flight.
    pub(super) fn seal_if_drained(&mut self, env: &mut Env<'_>) {
        let Some(sealer @ &Sealer { step: SealStep::Draining { failed }, base, bytes, .. }) = self.sealer()
        else {
            return;
        };
        if failed && sealer.in_flight.is_empty() {
            return self.fence_local_replica(env);
        }
        let set = self.replica_set.as_ref().expect("a draining segment was open");
        let is_committed = set.primary.is_fully_committed();
        probe!(
            "write: a seal waits for records that no request awaits",
            sealer.in_flight.is_empty() && !is_committed
        );
        if !sealer.in_flight.is_empty() || !is_committed {
            return;
        }
        let end = sealer.committed_end.expect("a draining segment was open");
        assert_eq!(Some(end), set.primary.committed(), "a seal covers exactly the committed records");
        if self.waits_for_followers(env.ctx, end) {
            return;
        }
        // A quorum has every record and no more will be sent, so commit the seal first and seal the replicas
        // afterwards. Repair seals any replica that misses the request.
        self.propose_seal(env, end, bytes);
        self.propose_ledger(env.ctx, base, end);
        self.propose_producers(env.ctx, end);
    }

    fn fence_local_replica(&mut self, env: &mut Env<'_>) {
        let sealer = self.state.expect_sealing();
        sealer.step = SealStep::Fencing;
        let Sealer { segment, epoch, .. } = *sealer;
        // Another node may have sealed and deleted the segment. A missing entry does not mean that it had one
        // replica.
        if self.has_followers() || env.ctx.meta.segment(segment).is_some_and(|row| row.replicas.len() > 1) {
            return self.delegate_seal(env);
        }
        // From here on, only the replica knows where the segment ends.
        self.replica_set = None;
        env.ctx.submit_to_store(WriteIo(segment, WriteStep::Fence), store::Request::Fence { segment, epoch });
    }

    /// Hands the segment to failover, which determines its end from all replicas.
    fn delegate_seal(&mut self, env: &mut Env<'_>) {
        let sealer = self.state.expect_sealing();
        sealer.step = SealStep::Delegated { overdue: sealer.is_delegated() };
        let event = InternalEvent::FailoverNeeded(sealer.segment, sealer.cause);
        if !self.finish_if_sealed(env) {
            let wait = env.ctx.rt.space.full_wait_max().unwrap_or(FAILOVER_WAIT_MAX);
            env.ctx.rt.after(wait, WriteTimer::RetrySeal(self.id));
            env.ctx.emit(event);
        }
    }

    /// Stops writing to a segment that cannot be drained cleanly, and has it fenced.
    pub(super) fn abandon_segment(&mut self, env: &mut Env<'_>) {
        match self.state {
            WriterState::Open(_) => self.drain_segment(env, SealCause::Failure),
            WriterState::Creating { segment, base } => {
                let sealer = Sealer::new(segment, base, SealCause::Failure, SealStep::Fencing);
                self.state = WriterState::Sealing(Sealer { committed_end: Some(base), ..sealer });
            }
            WriterState::Sealing(Sealer { step: SealStep::Draining { .. }, .. }) => {}
            // Sealing is already in progress.
            _ => return,
        }
        if self.has_followers() {
            return self.delegate_seal(env);
        }
        let sealer = self.state.expect_sealing();
        sealer.cause = SealCause::Failure;
        sealer.step = SealStep::Draining { failed: true };
        self.seal_if_drained(env);
    }

    /// Continues after the only replica has answered a fence, an inspection or a seal.
    pub(super) fn on_seal_reply(&mut self, env: &mut Env<'_>, tag: WriteIo, reply: store::Reply) {
        use store::{Error as E, Reply as R};
        let WriteIo(segment, step) = tag;
        let is_fence = step == WriteStep::Fence;
        let WriterState::Sealing(sealer) = &mut self.state else { return };
        if sealer.segment != segment || !matches!(sealer.step, SealStep::Fencing | SealStep::Sealing) {
            return;
        }
        match reply {
            R::Fenced(extent) | R::Inspected(extent) => self.seal_at_extent(env, extent),
            R::Sealed(extent) => self.propose_seal(env, extent.end, extent.bytes),
            // An earlier attempt fenced the replica with a higher epoch than this process knows of.
            R::Failed(E::Fenced { epoch }) if is_fence && epoch > sealer.epoch => {
                sealer.epoch = epoch;
                self.fence_local_replica(env);
            }
            R::Failed(E::Sealed { .. }) if is_fence => {
                env.ctx.submit_to_store(tag, store::Request::Inspect { segment })
            }
            // The replica had records, so an empty seal would drop them silently and assign their offsets again.
            R::Failed(E::NoSuchSegment) if is_fence && sealer.committed_end > Some(sealer.base) => {
                self.check_for_data_loss(env);
            }
            // The process exited after registering the segment but before creating the replica.
            R::Failed(E::NoSuchSegment) if is_fence => {
                env.ctx.log(LogEvent::SegmentMissing { segment });
                let base = sealer.base;
                self.propose_seal(env, base, 0);
            }
            R::Failed(E::Quarantined(_) | E::Damaged(_)) => self.check_for_data_loss(env),
            // A failed append may have moved the end. The retry's fence will report it.
            R::Failed(error) => self.on_seal_failed(env, error.to_string()),
            reply => unreachable!("unexpected reply to {tag:?}: {reply:?}"),
        }
    }

    fn seal_at_extent(&mut self, env: &mut Env<'_>, extent: Extent) {
        if let store::State::Quarantined(_) = extent.state {
            return self.check_for_data_loss(env);
        }
        // Keep append times monotonic even if the wall clock went backwards across a restart.
        self.appended_at = self.appended_at.max(extent.last_append.unwrap_or_default());
        if extent.state == store::State::Sealed {
            self.propose_seal(env, extent.end, extent.bytes);
        } else {
            self.seal_local_replica(env, extent.end);
        }
    }

    fn seal_local_replica(&mut self, env: &mut Env<'_>, end: Offset) {
        let sealer = self.state.expect_sealing();
        sealer.step = SealStep::Sealing;
        self.appended_at = self.appended_at.max(env.ctx.rt.wall);
        let request = store::Request::Seal { segment: sealer.segment, end, at: self.appended_at };
        env.ctx.submit_to_store(WriteIo(sealer.segment, WriteStep::Seal), request);
    }

    /// Proposes the segment's final extent to the metadata.
    pub(super) fn propose_seal(&mut self, env: &mut Env<'_>, end: Offset, byte_size: u64) {
        let sealer = self.state.expect_sealing();
        assert!(sealer.in_flight.is_empty(), "a seal is proposed only after every append has an outcome");
        // After a fence the disk supplies the end, and a damaged one may have less than was committed.
        if matches!(sealer.step, SealStep::Draining { .. }) {
            assert_eq!(
                Some(end),
                sealer.committed_end,
                "a seal that this node computes never cuts below its commit"
            );
        }
        sealer.step = SealStep::Committing(end);
        sealer.committed_end = Some(end);
        sealer.proposed_at = env.ctx.rt.now;
        self.appended_at = self.appended_at.max(env.ctx.rt.wall);
        let segment = sealer.segment;
        let length = end.since(sealer.base);
        let lost = sealer.lost.unwrap_or_default();
        let activate_prepared = sealer.next.as_ref().is_some_and(|next| lost == 0 && next.base == end);
        let seal =
            SealSegment { segment, length, byte_size, lost, sealed_at: self.appended_at, activate_prepared };
        let lagging = self.replica_set.iter().flat_map(|set| set.nodes_short_of(end)).collect();
        let command = env.ctx.meta.state_for(self.id.topic).seal_command(seal, lagging);
        env.ctx.propose(&command, WriteProposal::Seal(segment));
        // After a restart or failure, the end may be beyond the previous high watermark.
        env.ctx.emit(InternalEvent::RangeAdvanced(self.id));
    }

    pub(super) fn on_seal_rejected(&mut self, env: &mut Env<'_>, segment: SegmentId, error: MetadataError) {
        let WriterState::Sealing(sealer) = &mut self.state else { return };
        if sealer.segment != segment || !matches!(sealer.step, SealStep::Committing(_)) {
            return;
        }
        let is_leader_change = matches!(error, MetadataError::Unknown | MetadataError::Unavailable)
            && env.ctx.rt.now.since(sealer.proposed_at) < LEADER_CHANGE_MAX;
        if sealer.failures > 0 || !is_leader_change {
            return self.on_seal_failed(env, error.to_string());
        }
        // Nothing is wrong with the storage, so producers keep waiting for one immediate retry.
        sealer.step = SealStep::Backoff;
        sealer.failures = 1;
        self.retry_seal(env);
    }

    /// Moves on to the next segment if the metadata shows the current one as sealed, whichever node sealed
    /// it. Returns whether it did so.
    pub(super) fn finish_if_sealed(&mut self, env: &mut Env<'_>) -> bool {
        let Some((segment, base)) = self.segment_and_base() else { return false };
        let vnode = env.ctx.meta.state_for(self.id.topic);
        let entry = vnode.segment(segment);
        let range_end = vnode.sealed_end_of(self.id);
        let sealed_end = match (entry.map(Segment::end), range_end) {
            (Some(Some(end)), _) => Some(end),
            (Some(None), _) => return false,
            (None, None) if !vnode.is_range_removed(self.id) => return false,
            // The segment was sealed empty and deleted, so the range ends at its base offset.
            (None, Some(end)) if end == base => Some(end),
            // The segment was deleted and the range has moved on, so its contents are unknown.
            (None, _) => None,
        };
        probe!("write: a primary learns of a seal after the segment was deleted", entry.is_none());
        let replica_set = self.replica_set.take();
        self.clean_up_own_seal(env, replica_set.as_deref());
        let (in_flight, next) = match std::mem::replace(&mut self.state, WriterState::Idle) {
            WriterState::Sealing(sealer) => (sealer.in_flight, sealer.next),
            WriterState::Open(open) => (open.in_flight, None),
            _ => Default::default(),
        };
        for index in [&mut env.shared.stale, &mut env.shared.recovering, &mut env.shared.replicated] {
            index.remove(&self.id);
        }
        env.shared.pacer.release_slot(env.ctx.rt.now, self.id);
        let replicas = replica_set.as_ref().map_or(1, |set| types::quorum::seal_count(set.replicas.len()));
        let is_quorum = replica_set.is_none_or(|replica_set| replica_set.seal_implies_quorum());
        probe!(
            "write: a seal leaves appends on fewer replicas than a quorum",
            !is_quorum && !in_flight.is_empty()
        );
        let outcome = match sealed_end {
            Some(end) => SealOutcome { end, is_on_quorum: is_quorum, replicas },
            // Any of the appends may be stored, so none is retried.
            None => SealOutcome { end: Offset(u64::MAX), is_on_quorum: false, replicas },
        };
        self.resolve_in_flight(env, in_flight, outcome);
        // The segment may have been sealed for another reason before its turn to move.
        if self.must_give_way(env.ctx, segment) {
            self.balance.yield_after_seal();
        }
        self.balance.on_sealed(env.ctx.rt.now);
        if let Some(next) = next {
            self.activate_prepared(env, *next);
        } else {
            // A previous process may have created a replica for a prepared segment.
            discard_prepared_replica(env.ctx, segment);
            self.reopen_if_needed(env);
        }
        self.rewind_if_ahead(env);
        env.follow_up(self.id, FollowUp::Sealed);
        true
    }

    /// If this node proposed the seal that the metadata now shows, logs it and seals the replicas.
    fn clean_up_own_seal(&self, env: &mut Env<'_>, replica_set: Option<&ReplicaSet>) {
        let Some(&Sealer { step: SealStep::Committing(proposed), segment, base, cause, .. }) = self.sealer()
        else {
            return;
        };
        let Some(entry) = env.ctx.meta.state_for(self.id.topic).segment(segment) else { return };
        let Some(end) = entry.end() else { return };
        let resumes_at = entry.next_start().unwrap_or(end);
        env.ctx.log(LogEvent::SegmentSealed { segment, end, cause });
        data_loss::log_data_loss(env.ctx, segment);
        self.propose_summary(env.ctx, segment, end);
        if resumes_at == base {
            env.ctx.propose(&Command::DeleteSegment { segment }, Proposal::Ignore);
        }
        if let Some(replica_set) = replica_set
            && end == proposed
        {
            replica_set.seal_replicas(env, end, self.appended_at);
        }
    }

    /// Schedules another attempt. The range refuses writes in the meantime.
    fn on_seal_failed(&mut self, env: &mut Env<'_>, detail: String) {
        let sealer = self.state.expect_sealing();
        sealer.step = SealStep::Backoff;
        sealer.failures = sealer.failures.saturating_add(1);
        // The delay does not double, because writes fail in the meantime.
        let delay = RETRY_AFTER.saturating_mul(sealer.failures).min(RETRY_AFTER_MAX);
        env.ctx.rt.after(delay, WriteTimer::RetrySeal(self.id));
        // Log a persistent failure at exponentially growing intervals.
        if sealer.failures.is_power_of_two() {
            env.ctx.log(LogEvent::SegmentStuck { segment: sealer.segment, detail });
        }
        self.on_seal_stuck(env, Error::Storage);
    }

    pub(super) fn retry_seal(&mut self, env: &mut Env<'_>) {
        match self.sealer().map(|sealer| sealer.step) {
            Some(SealStep::Backoff | SealStep::Delegated { .. }) if self.finish_if_sealed(env) => {}
            Some(SealStep::Draining { failed: false }) => self.seal_if_drained(env),
            Some(SealStep::Backoff) => self.fence_local_replica(env),
            Some(SealStep::Delegated { .. }) => {
                self.delegate_seal(env);
                self.on_seal_stuck(env, Error::Unavailable);
            }
            _ => {}
        }
    }

    /// Releases everything that waits for the seal.
    pub(super) fn on_seal_stuck(&mut self, env: &mut Env<'_>, error: Error) {
        env.shared.recovering.remove(&self.id);
        self.fail_waiting(env, error);
        env.follow_up(self.id, FollowUp::Stuck);
    }
}

/// The range's active segment and its base offset, if the metadata names this node as its primary.
pub(super) fn own_active_segment(ctx: &Context, id: RangeId) -> Option<(SegmentId, Offset)> {
    let (segment, entry) = ctx.meta.state_for(id.topic).active_segment(id)?;
    (entry.replicas.first() == Some(&ctx.rt.config.node)).then_some((segment, entry.start))
}
