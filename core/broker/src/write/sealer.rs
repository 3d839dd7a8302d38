//! Seals an active segment: drains it, fences and seals the replica, and commits the final length to the
//! metadata.
//!
//! The same procedure handles rolls, failed appends and restarts. After an error it restarts from the fence
//! until it succeeds or finds the replica out of service. It is idempotent, because it adopts an existing
//! fence or seal.
//!
//! Invariants:
//! - The committed length is the replica's durable end after appends have stopped, so it covers every
//!   acknowledged record. For a replicated segment it is the appended end, once all of that is committed.
//! - A segment opened by a previous process is sealed and never appended to.
//! - An out-of-service replica is not sealed, because the end of its acknowledged records is unknown.
//!   `data_loss` handles the case where it is the only replica.
//! - A replicated segment that cannot be sealed cleanly is delegated to `failover`, which queries all
//!   replicas.
//!
//! ```text
//! one replica:
//!   size, age, split    Draining ────────────▶ Sealing ─▶ Committing
//!   failure             Draining ─▶ Fencing ─▶ Sealing ─▶ Committing
//!   restart                         Fencing ─▶ Sealing ─▶ Committing
//!   corruption                      Fencing ─▶ Verifying ─▶ Committing
//! replicated:
//!   size, age, split    Draining ─▶ Committing ─▶ seal every replica
//!   failure, restart   (Draining) ─▶ Delegated ─▶ seal appears in the metadata
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::{SealSegment, Segment};
use storage::store::{self, Extent};
use types::{Epoch, Offset, RangeId, SegmentId, WallTime};

use crate::api::action::{LogEvent, SealCause};
use crate::metadata::MetadataError;
use crate::mutants::Mutant;
use crate::node::{Node, StoreWaiter};
use crate::write::prepared_segment::PreparedSegment;
use crate::write::produce;
use crate::write::range_writer::{
    EPOCH_FIRST, InFlightAppend, OpenSegment, RETRY_AFTER, RangeWriter, WriterState,
};
use crate::write::replication::ReplicaSet;

/// Limit on concurrent seals of segments left by a previous process, so that startup does not flood the
/// store.
const RECOVERY_SEALS_MAX: usize = 64;

/// How long produce requests wait for a delegated seal.
const FAILOVER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum retry backoff.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);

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
    pub(crate) next: Option<Box<PreparedSegment>>,
    /// Number of offsets that the only replica lost after its end, once known.
    pub(crate) lost: Option<u64>,
    /// Epoch of the fence.
    epoch: Epoch,
    /// Whether this seal counts against [`RECOVERY_SEALS_MAX`].
    holds_recovery_slot: bool,
    /// Number of failed attempts.
    failures: u32,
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
    /// Waiting for the seal to commit in the metadata.
    Committing(Extent),
    /// Waiting to retry at the time in `Node::seal_retries`.
    Backoff,
    /// Waiting for failover to seal the segment, which shows up as a metadata change.
    Delegated {
        /// [`FAILOVER_WAIT_MAX`] has elapsed.
        overdue: bool,
    },
}

impl Sealer {
    pub(crate) fn new(segment: SegmentId, base: Offset, cause: SealCause, step: SealStep) -> Self {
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
            holds_recovery_slot: false,
            failures: 0,
        }
    }

    /// Whether produce requests should fail instead of waiting.
    pub(crate) fn is_stuck(&self) -> bool {
        match self.step {
            SealStep::Backoff | SealStep::Delegated { overdue: true } => true,
            SealStep::Draining { .. }
            | SealStep::Fencing
            | SealStep::Sealing
            | SealStep::Verifying
            | SealStep::Committing(_)
            | SealStep::Delegated { overdue: false } => false,
        }
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether failover is responsible for this seal.
    pub(crate) fn is_delegated(&self) -> bool {
        matches!(self.step, SealStep::Delegated { .. })
    }
}

impl Node {
    /// The range's sealer and latest append time, if the range is being sealed.
    pub(crate) fn sealer_mut(&mut self, id: RangeId) -> Option<(&mut Sealer, &mut WallTime)> {
        let range = self.ranges.get_mut(&id)?;
        match &mut range.state {
            WriterState::Sealing(sealer) => Some((sealer, &mut range.appended_at)),
            _ => None,
        }
    }

    /// Starts sealing at the fence step. The segment must have no appends in flight.
    pub(crate) fn start_seal(&mut self, id: RangeId, sealer: Sealer) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.state = WriterState::Sealing(sealer);
        self.fence_local_replica(id);
    }

    /// Stops assigning offsets in an open segment. Sealing continues once no appends are in flight.
    pub(crate) fn drain_segment(&mut self, id: RangeId, cause: SealCause) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let WriterState::Open(open) = std::mem::replace(&mut range.state, WriterState::Idle) else {
            unreachable!("only an open segment is drained")
        };
        let OpenSegment { segment, base, committed_end, appended_end, bytes, in_flight, .. } = open;
        if let Some(replica_set) = &mut range.replica_set {
            replica_set.since = self.ctx.now;
        }
        let failed = cause == SealCause::Failure;
        let sealer = Sealer::new(segment, base, cause, SealStep::Draining { failed });
        let committed_end = Some(committed_end);
        range.state = WriterState::Sealing(Sealer { in_flight, committed_end, bytes, ..sealer });
        match cause {
            SealCause::Size | SealCause::Age => {
                range.rolled_at = Some(self.ctx.now);
                if range.replica_set.is_some() {
                    self.create_prepared_replicas(id, appended_end);
                }
            }
            SealCause::Restart
            | SealCause::Failure
            | SealCause::Replaced
            | SealCause::Moved
            | SealCause::PrimaryLost => {}
        }
    }

    /// Closes the segment to further writes after a failed append.
    pub(crate) fn on_append_failed(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        match &mut range.state {
            WriterState::Open(_) => self.drain_segment(id, SealCause::Failure),
            WriterState::Sealing(sealer) => {
                sealer.cause = SealCause::Failure;
                sealer.step = SealStep::Draining { failed: true };
            }
            _ => {}
        }
    }

    /// Moves on from `Draining` if no appends are in flight.
    pub(crate) fn seal_if_drained(&mut self, id: RangeId) {
        let split_early = self.ctx.config.has_mutant(Mutant::SplitEarly);
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        let SealStep::Draining { failed } = sealer.step else { return };
        let must_drain = !(split_early && sealer.cause == SealCause::Replaced);
        if must_drain && !sealer.in_flight.is_empty() {
            return;
        }
        let replica_set = self.ranges.get(&id).and_then(|range| range.replica_set.as_deref());
        if must_drain && replica_set.is_some_and(|replica_set| !replica_set.primary.is_fully_committed()) {
            return;
        }
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        if failed {
            return self.fence_local_replica(id);
        }
        let cause = sealer.cause;
        let (base, bytes, end) = (sealer.base, sealer.bytes, sealer.committed_end.unwrap_or(sealer.base));
        if self.ranges.get(&id).is_some_and(|range| range.replica_set.is_some()) && must_drain {
            // A quorum has every record and no more will be sent, so commit the seal first and seal the
            // replicas afterwards. Repair seals any replica that misses the request. A standalone node has no
            // repair and cannot take this shortcut.
            let (epoch, state, rebuilding) = (EPOCH_FIRST, store::State::Active, false);
            return self
                .propose_seal(id, Extent { base, end, bytes, epoch, last_append: None, rebuilding, state });
        }
        self.seal_local_replica(id, end);
        // Queue this after the seal, which the metadata entry waits for. The two share their first fsyncs,
        // and the remaining ones overlap with the entry's.
        if matches!(cause, SealCause::Size | SealCause::Age) {
            self.create_prepared_replicas(id, end);
        }
    }

    fn fence_local_replica(&mut self, id: RangeId) {
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        sealer.step = SealStep::Fencing;
        let segment = sealer.segment;
        if self.mutate_before_fence(id) {
            return;
        }
        let entry = self.ctx.meta.state_for(id.topic).segment(segment);
        // Another node may have sealed and deleted the segment. A missing entry does not mean that it had one
        // replica.
        let has_followers = self.ranges.get(&id).is_some_and(|range| range.replica_set.is_some());
        if has_followers || entry.is_some_and(|entry| entry.replicas.len() > 1) {
            return self.delegate_seal(id);
        }
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        let request = store::Request::Fence { segment, epoch: sealer.epoch };
        self.ctx.submit_to_store(StoreWaiter::Fence(segment), request);
    }

    /// Hands the segment to failover, which determines its end from all replicas.
    fn delegate_seal(&mut self, id: RangeId) {
        let deadline = self.ctx.now.plus(self.full_wait_max().unwrap_or(FAILOVER_WAIT_MAX));
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        let overdue = matches!(sealer.step, SealStep::Delegated { .. });
        sealer.step = SealStep::Delegated { overdue };
        let (segment, cause) = (sealer.segment, sealer.cause);
        if self.finish_if_sealed(id, segment) {
            return;
        }
        self.seal_retries.insert((deadline, id));
        self.fail_over_segment(segment, cause);
    }

    /// Stops writing to a segment that this node cannot seal alone and delegates the seal.
    pub(crate) fn abandon_segment(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        match &mut range.state {
            WriterState::Open(_) => self.drain_segment(id, SealCause::Failure),
            WriterState::Creating { segment, base } => {
                let sealer = Sealer::new(*segment, *base, SealCause::Failure, SealStep::Fencing);
                range.state = WriterState::Sealing(Sealer { committed_end: Some(sealer.base), ..sealer });
            }
            WriterState::Sealing(Sealer { step: SealStep::Draining { .. }, .. }) => {}
            // Sealing is already in progress, or there is no open segment.
            WriterState::Sealing(_)
            | WriterState::Idle
            | WriterState::Blocked
            | WriterState::Registering
            | WriterState::CreateFailed { .. }
            | WriterState::Stale { .. }
            | WriterState::Stopped => return,
        }
        self.delegate_seal(id);
    }

    /// Fails the produce requests that have waited too long for a delegated seal.
    fn on_delegated_seal_overdue(&mut self, id: RangeId) {
        self.release_recovery_slot(id);
        self.fail_waiting(id, produce::Error::Unavailable);
        self.on_ancestor_stuck(id);
        self.seal_stale_segments();
    }

    pub(crate) fn on_replica_fenced(&mut self, segment: SegmentId, result: Result<Extent, store::Error>) {
        let id = segment.range;
        let Some(sealer) = self.sealer_awaiting_store(segment) else { return };
        let base = sealer.base;
        match result {
            Ok(extent) => self.seal_at_extent(id, extent),
            // An earlier attempt fenced the replica with a higher epoch than this process knows of.
            Err(store::Error::Fenced { epoch }) if epoch > sealer.epoch => {
                sealer.epoch = epoch;
                self.fence_local_replica(id);
            }
            Err(store::Error::Sealed { .. }) => {
                self.ctx.submit_to_store(StoreWaiter::Inspect(segment), store::Request::Inspect { segment });
            }
            // The process exited after registering the segment but before creating the replica.
            Err(store::Error::NoSuchSegment) => {
                self.ctx.log(LogEvent::SegmentMissing { segment });
                let (epoch, state) = (EPOCH_FIRST, store::State::Sealed);
                let rebuilding = false;
                self.propose_seal(
                    id,
                    Extent { base, end: base, bytes: 0, epoch, last_append: None, rebuilding, state },
                );
            }
            Err(error @ (store::Error::Quarantined(_) | store::Error::Damaged(_))) => {
                self.on_replica_unusable(id, &error.to_string());
            }
            Err(error) => self.on_local_seal_failed(id, &error.to_string()),
        }
    }

    /// The sealer for `segment`, if it is waiting for a reply from the store.
    fn sealer_awaiting_store(&mut self, segment: SegmentId) -> Option<&mut Sealer> {
        let (sealer, _) = self.sealer_mut(segment.range)?;
        let is_waiting = matches!(sealer.step, SealStep::Fencing | SealStep::Sealing);
        (is_waiting && sealer.segment == segment).then_some(sealer)
    }

    /// Continues with the extent of a replica that was already sealed.
    pub(crate) fn on_replica_inspected(&mut self, segment: SegmentId, extent: Extent) {
        if self.sealer_awaiting_store(segment).is_some() {
            self.seal_at_extent(segment.range, extent);
        }
    }

    /// Continues sealing with the extent that the replica reported after it was fenced.
    fn seal_at_extent(&mut self, id: RangeId, extent: Extent) {
        if self.mutate_resume_segment(id, extent) {
            return;
        }
        let Some((_, appended_at)) = self.sealer_mut(id) else { return };
        match extent.state {
            store::State::Quarantined(reason) => {
                self.on_replica_unusable(id, &store::Error::Quarantined(reason).to_string())
            }
            store::State::Active | store::State::Stopped(_) | store::State::Sealed => {
                // Keep append times monotonic even if the wall clock went backwards across a restart.
                *appended_at = (*appended_at).max(extent.last_append.unwrap_or_default());
                if extent.state == store::State::Sealed {
                    self.propose_seal(id, extent);
                } else {
                    self.seal_local_replica(id, extent.end);
                }
            }
        }
    }

    fn seal_local_replica(&mut self, id: RangeId, end: Offset) {
        let wall = self.ctx.wall;
        let Some((sealer, appended_at)) = self.sealer_mut(id) else { return };
        sealer.step = SealStep::Sealing;
        *appended_at = (*appended_at).max(wall);
        let segment = sealer.segment;
        let request = store::Request::Seal { segment, end, at: *appended_at };
        self.ctx.submit_to_store(StoreWaiter::Seal(segment), request);
    }

    pub(crate) fn on_replica_sealed(&mut self, segment: SegmentId, result: Result<Extent, store::Error>) {
        let id = segment.range;
        if self.sealer_awaiting_store(segment).is_none() {
            return;
        }
        match result {
            Ok(extent) => self.propose_seal(id, extent),
            Err(error @ (store::Error::Quarantined(_) | store::Error::Damaged(_))) => {
                self.on_replica_unusable(id, &error.to_string());
            }
            // A failed append may have moved the end. The retry's fence will report it.
            Err(error) => self.on_local_seal_failed(id, &error.to_string()),
        }
    }

    /// Proposes the segment's final extent to the metadata.
    pub(crate) fn propose_seal(&mut self, id: RangeId, extent: Extent) {
        let wall = self.ctx.wall;
        let Some((sealer, appended_at)) = self.sealer_mut(id) else { return };
        sealer.step = SealStep::Committing(extent);
        sealer.committed_end = Some(extent.end);
        *appended_at = (*appended_at).max(wall);
        let (segment, lost, at) = (sealer.segment, sealer.lost.unwrap_or_default(), *appended_at);
        let activates_next = sealer.next.as_deref().is_some_and(|next| lost == 0 && next.base == extent.end);
        let topic = self.ranges.get(&id).map(|range| range.topic.clone());
        let length = extent.end.since(extent.base);
        let seal = SealSegment {
            segment,
            length,
            byte_size: extent.bytes,
            lost,
            sealed_at: at,
            activate_prepared: activates_next,
        };
        self.ctx.seal_segment(id, seal);
        // After a restart or failure, the end may be beyond the previous high watermark.
        if let Some(topic) = topic {
            self.wake_readers(&topic, Some(id));
        }
    }

    pub(crate) fn on_seal_committed(&mut self, id: RangeId, result: Result<(), MetadataError>) {
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        let SealStep::Committing(extent) = sealer.step else { return };
        let (segment, cause) = (sealer.segment, sealer.cause);
        let is_sealed =
            self.ctx.meta.state_for(id.topic).segment(segment).is_none_or(|entry| !entry.is_active());
        match result {
            // This segment is still active, so the result belongs to an earlier one.
            Ok(()) if !is_sealed => {}
            Ok(()) => {
                self.ctx.log(LogEvent::SegmentSealed { segment, end: extent.end, cause });
                self.log_data_loss(segment);
                self.delete_segment_if_empty(segment);
                let at = self.ranges.get(&id).map(|range| range.appended_at).unwrap_or_default();
                self.stop_replication(id, Some((extent.end, at)));
                self.finish_seal(id, Ok(extent.end));
            }
            Err(error) => self.on_local_seal_failed(id, &error.to_string()),
        }
    }

    /// Completes any local work on `segment` if the metadata shows it as sealed. Returns whether it did so.
    pub(crate) fn finish_if_sealed(&mut self, id: RangeId, segment: SegmentId) -> bool {
        let vnode = self.ctx.meta.state_for(id.topic);
        let (entry, range_end) = (vnode.segment(segment), vnode.range(id).map(|entry| entry.sealed_end));
        let Some(range) = self.ranges.get_mut(&id) else { return false };
        let Some(base) = range.segment().filter(|current| *current == segment).and(range.segment_base())
        else {
            return false;
        };
        let in_metadata = entry.is_some();
        let stored = match (entry.map(Segment::end), range_end) {
            (Some(Some(end)), _) => Ok(end),
            (Some(None), _) | (None, None) => return false,
            // The segment was sealed empty and deleted, so the range ends at its base offset.
            (None, Some(end)) if end == base => Ok(end),
            // The segment was deleted and the range has moved on, so its contents are unknown.
            (None, Some(_)) => Err(Offset(u64::MAX)),
        };
        let (step, cause) = match &mut range.state {
            WriterState::Sealing(sealer) => (sealer.step, sealer.cause),
            WriterState::Open(_) => {
                self.drain_segment(id, SealCause::Failure);
                (SealStep::Delegated { overdue: false }, SealCause::Failure)
            }
            WriterState::Creating { .. } | WriterState::CreateFailed { .. } | WriterState::Stale { .. } => {
                self.stale.remove(&id);
                range.state =
                    WriterState::Sealing(Sealer::new(segment, base, SealCause::Restart, SealStep::Fencing));
                (SealStep::Delegated { overdue: false }, SealCause::Restart)
            }
            WriterState::Idle | WriterState::Blocked | WriterState::Registering | WriterState::Stopped => {
                return false;
            }
        };
        // Only the node that proposed the seal logs it and cleans up.
        if let (SealStep::Committing(_), true, Ok(end)) = (step, in_metadata, stored) {
            self.ctx.log(LogEvent::SegmentSealed { segment, end, cause });
            self.log_data_loss(segment);
            self.delete_segment_if_empty(segment);
        }
        self.finish_seal(id, stored);
        true
    }

    /// Deletes a sealed segment from the metadata if it has no records and no lost offsets.
    fn delete_segment_if_empty(&mut self, segment: SegmentId) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        if entry.is_some_and(|entry| entry.next_start() == Some(entry.start)) {
            self.ctx.delete_segment(segment);
        }
    }

    /// Resolves in-flight appends after the seal has committed and moves on to the next segment.
    ///
    /// With `Ok(end)`, exactly the records below `end` are stored. With `Err(end)`, their outcome is unknown.
    fn finish_seal(&mut self, id: RangeId, stored: Result<Offset, Offset>) {
        // A previous process may have created a replica for a prepared segment that this one does not know
        // about.
        if let Some((sealer, _)) = self.sealer_mut(id).filter(|(sealer, _)| sealer.next.is_none()) {
            let segment = sealer.segment;
            self.discard_prepared_replica(segment);
        }
        self.release_recovery_slot(id);
        let remaining = self.sealer_mut(id);
        let remaining =
            remaining.map(|(sealer, _)| (std::mem::take(&mut sealer.in_flight), sealer.next.take()));
        let (in_flight, next) = remaining.unwrap_or_default();
        let replica_set = self.ranges.get(&id).and_then(|range| range.replica_set.as_deref());
        let is_quorum = replica_set.is_none_or(ReplicaSet::seal_implies_quorum);
        self.stop_replication(id, None);
        let stored = stored.and_then(|end| if is_quorum { Ok(end) } else { Err(end) });
        self.resolve_in_flight(id, in_flight, stored);
        self.activate_next_segment(id, next);
        self.rewind_if_ahead(id);
        self.on_ancestor_sealed(id);
        self.wake_retired_range_readers(id);
        self.seal_stale_segments();
    }

    /// Schedules another attempt. The range refuses writes in the meantime.
    fn on_local_seal_failed(&mut self, id: RangeId, detail: &str) {
        let now = self.ctx.now;
        let Some((sealer, _)) = self.sealer_mut(id) else { return };
        sealer.step = SealStep::Backoff;
        sealer.failures = sealer.failures.saturating_add(1);
        let (segment, failures) = (sealer.segment, sealer.failures);
        let deadline = now.plus((RETRY_AFTER * failures).min(RETRY_AFTER_MAX));
        // Log a persistent failure at exponentially growing intervals.
        if failures.is_power_of_two() {
            self.ctx.log(LogEvent::SegmentStuck { segment, detail: detail.to_owned() });
        }
        self.seal_retries.insert((deadline, id));
        self.release_recovery_slot(id);
        self.fail_waiting(id, produce::Error::Storage);
        self.on_ancestor_stuck(id);
        self.seal_stale_segments();
    }

    /// Retries the seals whose deadline has passed.
    pub(crate) fn retry_local_seals(&mut self) {
        let now = self.ctx.now;
        while let Some(&(at, id)) = self.seal_retries.first()
            && at <= now
        {
            self.seal_retries.pop_first();
            let Some((sealer, _)) = self.sealer_mut(id) else { continue };
            let (segment, step) = (sealer.segment, sealer.step);
            match step {
                SealStep::Backoff if self.finish_if_sealed(id, segment) => {}
                SealStep::Backoff => self.fence_local_replica(id),
                SealStep::Delegated { overdue } => {
                    self.delegate_seal(id);
                    if !overdue {
                        self.on_delegated_seal_overdue(id);
                    }
                }
                _ => {}
            }
        }
    }

    fn on_replica_unusable(&mut self, id: RangeId, detail: &str) {
        if self.ranges.get(&id).is_some_and(|range| range.replica_set.is_some()) {
            // The other replicas can determine the end offset.
            return self.delegate_seal(id);
        }
        self.check_for_data_loss(id, detail);
    }

    /// Stops writes to the range until an operator intervenes.
    pub(crate) fn stop_range(&mut self, id: RangeId, detail: &str) {
        self.release_recovery_slot(id);
        if let Some(range) = self.ranges.get_mut(&id) {
            range.state = WriterState::Stopped;
        }
        self.ctx.log(LogEvent::RangeStopped { range: id, detail: detail.to_owned() });
        self.on_ancestor_stuck(id);
        self.fail_waiting(id, produce::Error::Storage);
        self.seal_stale_segments();
    }

    /// Starts sealing segments left by a previous process, up to [`RECOVERY_SEALS_MAX`] at a time.
    pub(crate) fn seal_stale_segments(&mut self) {
        while self.recovery_seals < RECOVERY_SEALS_MAX
            && let Some(id) = self.stale.pop_first()
        {
            self.seal_stale_segment(id);
        }
    }

    /// Starts sealing one segment left by a previous process, ignoring the concurrency limit.
    pub(crate) fn seal_stale_segment(&mut self, id: RangeId) {
        self.stale.remove(&id);
        let Some(RangeWriter { state: WriterState::Stale { segment, base }, .. }) = self.ranges.get(&id)
        else {
            return;
        };
        let mut sealer = Sealer::new(*segment, *base, SealCause::Restart, SealStep::Fencing);
        sealer.holds_recovery_slot = true;
        self.recovery_seals += 1;
        self.start_seal(id, sealer);
    }

    pub(crate) fn release_recovery_slot(&mut self, id: RangeId) {
        if let Some((sealer, _)) = self.sealer_mut(id)
            && std::mem::take(&mut sealer.holds_recovery_slot)
        {
            self.recovery_seals -= 1;
        }
    }
}
