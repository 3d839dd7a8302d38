//! The range writer: opens a range's active segment on demand, assigns offsets and appends.
//!
//! Requests queue here while no segment is open. A full or failed segment is handed to `sealer`.
//!
//! Invariants:
//! - A replica is created only after its segment's registration has committed, and only while the segment is
//!   in the metadata.
//! - Offsets are assigned only here, and only in a segment that this process opened.
//! - A produce is acknowledged only after everything up to its end offset is durable.
//! - `appended_at` never decreases within a range, except as `time_rewind` describes.
//!
//! ```text
//! Idle ─▶ (Blocked ─▶) Registering ─▶ Creating ─▶ Open ─▶ Sealing ─▶ Idle
//!                                       ▲ ▼                 ▲ │
//!                                   CreateFailed     Stale ─┘ └▶ Stopped
//! ```

mod range;

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::RangeState;
use storage::format::batch::{Batch, Flags, Header, Producer, Seed};
use storage::store;
use types::{Epoch, Offset, ProducerSequence, RangeId, SegmentId};

pub(crate) use self::range::{InFlightAppend, OpenSegment, PendingAppend, RangeWriter, WriterState};
use crate::api::action::{LogEvent, SealCause};
use crate::api::trace::TraceEvent;
use crate::metadata::{MetadataError, RegisteredSegment};
use crate::mutants::Mutant;
use crate::node::{Node, StoreWaiter};
use crate::write::idempotence::DedupDecision;
use crate::write::produce::{self};
use crate::write::records::Records;
use crate::write::sealer::{SealStep, Sealer};

/// The epoch of a newly registered segment.
pub(crate) const EPOCH_FIRST: Epoch = Epoch(1);
/// Interval between checks for segments that reached their age limit.
const AGE_TICK: Duration = Duration::from_secs(5);
/// A segment is compared with its topic's size budget each time it has grown by this much.
const BUDGET_CHECK_BYTES: u64 = 4096;
/// Backoff after a disk failure.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);

impl Node {
    /// Appends an admitted sub-batch to a range, or queues it until a segment is open.
    pub(crate) fn append_to_range(&mut self, id: RangeId, request: PendingAppend) {
        self.ctx.trace(|| TraceEvent::Accepted {
            requester: request.requester,
            range: id,
            records: request.records.count,
            bytes: request.bytes(),
        });
        let now = self.ctx.now;
        self.rewind_if_ahead(id);
        let Some(range) = self.ranges.get_mut(&id) else {
            return self.complete_sub_batch(
                request.requester,
                request.bytes(),
                Err(produce::Error::NoSuchTopic),
            );
        };
        match &range.state {
            WriterState::Open(_)
                if range
                    .producers
                    .is_next(request.records.sequence.as_ref(), range.latest_send_time(self.ctx.wall)) =>
            {
                self.append_batch(id, request, None);
            }
            WriterState::Open(_) => self.append_deduplicated(id, request),
            _ if self.ctx.meta.topic_lacks_quorum(id.topic) => {
                self.complete_sub_batch(request.requester, request.bytes(), Err(produce::Error::Unavailable));
            }
            WriterState::Idle => {
                range.waiting.push_back(request);
                self.open_next_segment(id);
            }
            WriterState::Blocked | WriterState::Registering | WriterState::Creating { .. } => {
                range.waiting.push_back(request)
            }
            WriterState::CreateFailed { segment, base, retry_at } if *retry_at <= now => {
                let (segment, base) = (*segment, *base);
                range.waiting.push_back(request);
                self.create_segment(id, segment, base);
            }
            WriterState::Stale { .. } => {
                range.waiting.push_back(request);
                self.seal_stale_segment(id);
            }
            WriterState::Sealing(sealer) if !sealer.is_stuck() => range.waiting.push_back(request),
            WriterState::Sealing(sealer) if sealer.is_delegated() => {
                self.complete_sub_batch(request.requester, request.bytes(), Err(produce::Error::Unavailable));
            }
            WriterState::Sealing(_) | WriterState::CreateFailed { .. } | WriterState::Stopped => {
                self.complete_sub_batch(request.requester, request.bytes(), Err(produce::Error::Storage));
            }
        }
    }

    /// Proposes the range's next segment, or blocks the range until all of its ancestors are sealed.
    pub(crate) fn open_next_segment(&mut self, id: RangeId) {
        if self.ctx.is_decommissioning() {
            // Refuse even if no other node is reachable.
            return self.fail_blocked_range(id, produce::Error::Unavailable);
        }
        if self.ctx.now < self.ctx.disk_full_until {
            // A nearly full volume may fit an empty replica but no records. Queued requests would then open
            // and seal segments forever.
            return self.fail_blocked_range(id, produce::Error::Storage);
        }
        let open = self.ctx.meta.state_for(id.topic).open_ancestors_of(id);
        let (now, time_floor) = (self.ctx.now, self.ancestor_time_floor(id).max(self.append_time_floor(id)));
        let is_ahead = self.is_range_ahead(id);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if open.is_empty() {
            self.blocked.remove(&id);
            if is_ahead {
                (range.appended_at, range.producers) = (self.ctx.wall, Default::default());
            }
            if !self.ctx.config.has_mutant(Mutant::TimeGoesBack) {
                range.appended_at = range.appended_at.max(time_floor);
            }
            range.state = WriterState::Registering;
            return self.ctx.register_segment(id);
        }
        range.state = WriterState::Blocked;
        range.paused_at.get_or_insert(now);
        self.blocked.insert(id);
        for ancestor in &open {
            self.seal_retired_range(*ancestor);
        }
        let is_local = |ancestor: &RangeId| !self.has_remote_primary(*ancestor);
        if open.iter().any(|ancestor| is_local(ancestor) && self.is_seal_stuck(*ancestor)) {
            self.fail_blocked_range(id, produce::Error::Storage);
        } else if open.iter().any(|ancestor| self.has_remote_primary(*ancestor)) {
            // Another node must seal the ancestor. Do not hold requests here while it does.
            self.fail_blocked_range(id, produce::Error::Unavailable);
        }
    }

    /// Creates the replicas after a successful registration, or forwards or fails the queued requests.
    pub(crate) fn on_segment_registered(
        &mut self,
        id: RangeId,
        outcome: Result<RegisteredSegment, MetadataError>,
    ) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        match outcome {
            Ok(RegisteredSegment { segment, base }) => self.create_segment(id, segment, base),
            Err(error) => {
                range.state = WriterState::Idle;
                if self.has_remote_primary(id) {
                    self.forward_waiting(id);
                } else {
                    self.fail_waiting(id, error.into());
                }
                // The registration may have conflicted with one that a previous process proposed.
                self.recover_stale_segment(id);
            }
        }
    }

    fn create_segment(&mut self, id: RangeId, segment: SegmentId, base: Offset) {
        let vnode = self.ctx.meta.state_for(id.topic);
        if vnode.segment(segment).is_none() {
            // A registration result can arrive late, from a vnode that the topic has left, after the segment
            // was sealed and deleted. Without a metadata entry it would look unreplicated and acknowledge
            // writes without a quorum.
            let topic_deleted = vnode.topic(id.topic).is_none();
            return self.on_segment_registered(
                id,
                Err(if topic_deleted { MetadataError::NoSuchTopic } else { MetadataError::Unavailable }),
            );
        }
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.state = WriterState::Creating { segment, base };
        self.start_replication(id, segment, base);
        let expect_full = base > Offset::ZERO;
        let request =
            store::Request::Create { segment, base, epoch: EPOCH_FIRST, expect_full, rebuilding: false };
        self.ctx.submit_to_store(StoreWaiter::Create(segment), request);
    }

    /// Handles the result of creating the local replica.
    pub(crate) fn on_replica_created(&mut self, created: SegmentId, result: Result<(), store::Error>) {
        let (now, id) = (self.ctx.now, created.range);
        if self.on_prepared_replica_created(created, &result) {
            return;
        }
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let WriterState::Creating { segment, base } = range.state else { return };
        if segment != created {
            return;
        }
        match result {
            Ok(()) => {
                if let Some(replica_set) = &mut range.replica_set {
                    replica_set.primary.on_local_created();
                }
                self.open_if_quorum(id);
            }
            // An earlier attempt succeeded despite reporting failure. Seal that replica instead of reusing
            // it.
            Err(store::Error::Exists) => {
                self.start_seal(id, Sealer::new(segment, base, SealCause::Failure, SealStep::Fencing))
            }
            Err(error) if range.replica_set.is_some() => {
                self.ctx.log(LogEvent::SegmentStuck { segment, detail: error.to_string() });
                self.on_local_replica_failed(&error);
                self.abandon_segment(id);
            }
            Err(error) => {
                range.state = WriterState::CreateFailed { segment, base, retry_at: now.plus(RETRY_AFTER) };
                self.ctx.log(LogEvent::SegmentStuck { segment, detail: error.to_string() });
                self.on_local_replica_failed(&error);
                if self.ctx.declines_primary(id.topic) {
                    return self
                        .start_seal(id, Sealer::new(segment, base, SealCause::Failure, SealStep::Fencing));
                }
                self.fail_waiting(id, produce::Error::Storage);
                // If the range was split in the meantime, its children are waiting for this segment to be
                // sealed.
                self.seal_retired_range(id);
            }
        }
    }

    /// Opens the segment for appends once a quorum of its replicas exists.
    pub(crate) fn open_if_quorum(&mut self, id: RangeId) {
        let now = self.ctx.now;
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let WriterState::Creating { segment, base } = range.state else { return };
        if range.replica_set.as_ref().is_some_and(|replica_set| !replica_set.has_quorum()) {
            return;
        }
        range.state = WriterState::Open(OpenSegment {
            segment,
            seed: Seed::of(segment),
            base,
            appended_end: base,
            committed_end: base,
            bytes: 0,
            opened_at: now,
            in_flight: VecDeque::new(),
            next_prepared: false,
        });
        let paused = range.paused_at.take().map(|since| now.since(since));
        let rolled = range.rolled_at.take().map(|since| now.since(since));
        let replicas = range.replica_set.as_ref().map_or(1, |replica_set| replica_set.replicas.len());
        self.init_producer_state(id, segment, base);
        self.ctx.log(LogEvent::SegmentOpened { segment, base, replicas, paused, rolled });
        self.rewind_if_ahead(id);
        self.append_waiting(id);
        // The range may have been split while the segment was being created.
        self.seal_retired_range(id);
    }

    /// Completes an in-flight append and any duplicates that are waiting for it.
    pub(crate) fn complete_append(
        &mut self,
        id: RangeId,
        append: &InFlightAppend,
        result: Result<u32, produce::Error>,
    ) {
        if self.ctx.config.has_mutant(Mutant::AckEarly) {
            return;
        }
        self.ctx.trace(|| TraceEvent::Committed {
            requester: append.requester,
            range: id,
            error: result.err().map(produce::Error::reason),
        });
        self.quorum_stats.reached += u64::from(result.is_ok());
        self.quorum_stats.missed += u64::from(result == Err(produce::Error::NoQuorum));
        self.complete_sub_batch(append.requester, append.bytes, result);
        for duplicate in &append.duplicates {
            self.complete_sub_batch(
                duplicate.requester,
                duplicate.bytes(),
                result.map(|_| duplicate.records.count),
            );
        }
        self.mutate_after_reply(id, append, result);
    }

    /// Appends the queued requests. Those that must wait for producer state recovery stay queued, in order.
    pub(crate) fn append_waiting(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let mut deferred = VecDeque::new();
        let mut remaining = range.waiting.len();
        while remaining > 0
            && let Some(range) = self.ranges.get_mut(&id)
            && let WriterState::Open(_) = range.state
            && let Some(next) = range.waiting.pop_front()
        {
            remaining -= 1;
            let before = range.waiting.len();
            self.append_deduplicated(id, next);
            if let Some(range) = self.ranges.get_mut(&id)
                && range.waiting.len() > before
            {
                deferred.extend(range.waiting.pop_back());
            }
        }
        if let Some(range) = self.ranges.get_mut(&id) {
            deferred.append(&mut range.waiting);
            range.waiting = deferred;
        }
    }

    /// Periodically seals segments that reached their roll limits. Empty ones stay open, since they have
    /// nothing to expire.
    pub(crate) fn roll_aged_segments(&mut self) {
        let now = self.ctx.now;
        if self.ctx.config.segment_age.is_none() || now < self.age_tick_at {
            return;
        }
        self.age_tick_at = now.plus(AGE_TICK);
        let (mut to_prepare, mut to_seal) = (Vec::new(), Vec::new());
        for (id, range) in &self.ranges {
            let WriterState::Open(open) = &range.state else { continue };
            let Some((age, bytes)) = self.roll_limits(id.topic) else { continue };
            to_prepare.extend(open.is_near_age_limit(now, age).then_some(*id));
            if open.bytes > 0 && now.since(open.opened_at) >= age {
                to_seal.push((*id, SealCause::Age));
            } else if open.bytes > bytes {
                to_seal.push((*id, SealCause::Size));
            }
        }
        to_prepare.into_iter().for_each(|id| self.prepare_next_segment(id));
        for (id, cause) in to_seal {
            self.drain_segment(id, cause);
            self.seal_if_drained(id);
        }
    }

    /// Appends a request to the open segment, unless it is a duplicate or must wait for producer state
    /// recovery.
    fn append_deduplicated(&mut self, id: RangeId, request: PendingAppend) {
        let Some(sequence) = request.records.sequence else { return self.append_batch(id, request, None) };
        if let DedupDecision::Append(request, rest) = self.deduplicate(id, sequence, request) {
            self.append_batch(id, request, rest);
        }
    }

    /// Assigns offsets and sends the batch to all replicas. If `rest` is set, only those records are written,
    /// because an ancestor has the others.
    fn append_batch(&mut self, id: RangeId, request: PendingAppend, rest: Option<Records>) {
        let (wall, now) = (self.ctx.wall, self.ctx.now);
        let roll_at = self.ctx.config.segment_bytes;
        let sequence = request.records.sequence;
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let WriterState::Open(open) = &mut range.state else { return };
        let replica_set = range.replica_set.as_deref_mut();
        if let Some(error) =
            replica_set.as_deref().and_then(|replica_set| replica_set.append_refusal(request.bytes()))
        {
            return self.complete_sub_batch(request.requester, request.bytes(), Err(error));
        }
        let first_sent_at = sequence.map(|sequence| sequence.first_sent_at).unwrap_or_default();
        range.appended_at = range.appended_at.max(wall).max(first_sent_at);
        let retry_records = replica_set.is_some().then(|| request.records.clone());
        let (request_count, request_bytes) = (request.records.count, request.bytes());
        self.ctx.trace(|| TraceEvent::Appended {
            requester: request.requester,
            range: id,
            records: request_count,
            bytes: request_bytes,
        });
        let Records { records, compression, count, crc, .. } = rest.unwrap_or(request.records);
        let len = records.len();
        range.meter.record_append(count, len);
        let sample =
            range.meter.next_sample_index(now, count).map(|sample_index| (sample_index, records.clone()));
        let header = Header {
            flags: Flags::compressed(compression),
            payload_len: u32::try_from(len)
                .expect("a request's records fit in a frame, which is below 2 GiB"),
            record_count: count,
            base_offset: open.appended_end,
            append_time: range.appended_at,
            epoch: EPOCH_FIRST,
            producer: sequence.map(header_producer).unwrap_or_default(),
            payload_crc: open.seed.combine(crc, len as u64),
        };
        open.appended_end = header.end_offset();
        open.bytes += header.frame_len();
        let end = open.appended_end;
        open.in_flight.push_back(InFlightAppend {
            requester: request.requester,
            count: request_count,
            bytes: request_bytes,
            end,
            at: now,
            records: retry_records,
            duplicates: Vec::new(),
        });
        if let Some(sequence) = &sequence {
            range.producers.on_append(sequence, open.segment, end, range.appended_at);
        }
        // Also cap the record count. Well-compressed records could otherwise exceed the offset gap that
        // `data_loss` reserves.
        let full =
            open.bytes >= roll_at || end.since(open.base) >= crate::write::data_loss::records_max(roll_at);
        // Resolving the topic's policy for every small append would be too slow.
        let size_to_check = (open.bytes % BUDGET_CHECK_BYTES < header.frame_len()).then_some(open.bytes);
        let (segment, near_limit) = (open.segment, open.is_nearly_full(roll_at));
        let batch = Batch { header, payload: records };
        // Send to the followers first, so that the network round trip overlaps with the local write.
        if let Some(replica_set) = replica_set {
            let actions = replica_set.on_append(&batch);
            self.run_primary_actions(segment, actions);
        }
        self.mutate_before_append(id, &batch);
        let waiter = StoreWaiter::Append { segment, from: header.base_offset, end };
        self.ctx.append_to_replica(self.ctx.config.node, waiter, segment, batch);
        if let Some((sample_index, records)) = sample
            && let Ok(records) = crate::write::records::decompress(compression, &records)
        {
            self.sample_record_key(id, sample_index, &records);
        }
        let exceeds_budget = |size| self.roll_limits(id.topic).is_some_and(|(_, limit)| size > limit);
        if full || size_to_check.is_some_and(exceeds_budget) {
            self.drain_segment(id, SealCause::Size);
        } else if near_limit {
            self.prepare_next_segment(id);
        }
    }

    /// Handles the local store's result for the appends in `offsets`. Successes arrive in order.
    pub(crate) fn on_append_completed(
        &mut self,
        segment: SegmentId,
        offsets: std::ops::Range<Offset>,
        result: Result<(), store::Error>,
    ) {
        let (id, end) = (segment.range, offsets.end);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if range.segment() != Some(segment) {
            return;
        }
        if range.replica_set.is_some() {
            return match result {
                Ok(()) => self.on_local_replica_synced(id, end),
                Err(error) => {
                    self.on_local_replica_failed(&error);
                    self.abandon_segment(id);
                }
            };
        }
        let seal_short = self.ctx.config.has_mutant(Mutant::SealShort);
        let (in_flight, committed_end) = match &mut range.state {
            WriterState::Open(open) => (&mut open.in_flight, Some(&mut open.committed_end)),
            WriterState::Sealing(sealer) => {
                (&mut sealer.in_flight, sealer.committed_end.as_mut().filter(|_| !seal_short))
            }
            _ => return,
        };
        let oldest = self.ctx.config.has_mutant(Mutant::CompleteOldest);
        let Some(index) = in_flight.iter().position(|append| oldest || append.end > offsets.start) else {
            return;
        };
        let affected = in_flight.iter().skip_while(|append| append.end <= offsets.start);
        let count = affected.take_while(|append| append.end <= end).count().max(usize::from(oldest));
        let completed: Vec<InFlightAppend> = in_flight.drain(index..index + count).collect();
        let Some(last) = completed.last() else { return };
        match result {
            Ok(()) => {
                assert!(index == 0, "the store acknowledged an append before an earlier one");
                if let Some(committed_end) = committed_end {
                    *committed_end = last.end;
                }
                let topic = range.topic.clone();
                for append in &completed {
                    self.complete_append(id, append, Ok(append.count));
                }
                if !(self.ctx.config.has_mutant(Mutant::ForgetWake) && last.count == 2) {
                    self.wake_readers(&topic, Some(id));
                }
            }
            Err(error) => {
                for append in &completed {
                    self.complete_append(id, append, Err(append_error(&error)));
                }
                self.on_local_replica_failed(&error);
                if !self.ctx.config.has_mutant(Mutant::IgnoreFailure) {
                    self.on_append_failed(id);
                }
            }
        }
        self.seal_if_drained(id);
    }

    /// Fails every request that is queued for this range.
    pub(crate) fn fail_waiting(&mut self, id: RangeId, error: produce::Error) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        for request in std::mem::take(&mut range.waiting) {
            self.complete_sub_batch(request.requester, request.bytes(), Err(error));
        }
    }

    /// Resolves in-flight appends after a seal. Those below the sealed end complete, and the rest are
    /// requeued first for the next segment.
    ///
    /// If `stored` is `Err`, the appends below the end may not be on a quorum, so their outcome is unknown.
    pub(crate) fn resolve_in_flight(
        &mut self,
        id: RangeId,
        in_flight: VecDeque<InFlightAppend>,
        stored: Result<Offset, Offset>,
    ) {
        let end = stored.unwrap_or_else(|end| end);
        let entry = self.ctx.meta.state_for(id.topic).range(id);
        let is_active = entry.is_some_and(|range| range.state == RangeState::Active);
        let mut retries = VecDeque::new();
        for mut append in in_flight {
            if append.end <= end {
                let result = stored.map(|_| append.count).map_err(|_| produce::Error::NoQuorum);
                self.complete_append(id, &append, result);
                continue;
            }
            match append.records.take() {
                None => self.complete_append(id, &append, Err(produce::Error::Storage)),
                Some(records) if is_active => {
                    retries.push_back(PendingAppend { requester: append.requester, records });
                    retries.extend(append.duplicates);
                }
                // Later requests may already be in the child ranges, so a retry could reorder records.
                Some(_) => self.complete_append(id, &append, Err(produce::Error::Unavailable)),
            }
        }
        if let Some(range) = self.ranges.get_mut(&id) {
            retries.append(&mut range.waiting);
            range.waiting = retries;
        }
    }

    /// Opens the next segment if requests are queued, or forwards them if this node declines to be the
    /// primary.
    pub(crate) fn reopen_if_needed(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.state = WriterState::Idle;
        if range.waiting.is_empty() {
            range.rolled_at = None;
            return;
        }
        if self.ctx.declines_primary(id.topic) {
            self.forward_waiting(id)
        } else {
            self.open_next_segment(id)
        }
    }

    /// Backs off after a local storage failure and steers new segments to other nodes.
    fn on_local_replica_failed(&mut self, error: &store::Error) {
        if matches!(error, store::Error::Storage(error) if error.kind == storage::disk::ErrorKind::Full) {
            self.ctx.disk_full_until = self.ctx.now.plus(RETRY_AFTER);
        }
        if !self.metadata_may_be_stale() {
            return;
        }
        let is_storage = match error {
            store::Error::Damaged(_) | store::Error::Quarantined(_) | store::Error::Storage(_) => true,
            store::Error::Overloaded
            | store::Error::NoSuchSegment
            | store::Error::Exists
            | store::Error::Sealed { .. }
            | store::Error::Fenced { .. }
            | store::Error::OutOfSync { .. }
            | store::Error::OutOfRange { .. }
            | store::Error::EndOfData { .. }
            | store::Error::CannotSeal { .. } => false,
        };
        if is_storage {
            self.ctx.avoid(self.ctx.config.node);
        }
    }
}

/// The producer fields of a batch header.
fn header_producer(sequence: ProducerSequence) -> Producer {
    Producer { id: sequence.producer.0, epoch: sequence.epoch.0, first_sequence: sequence.first }
}

/// Maps a store error to a produce error. Only `Overloaded` guarantees that nothing was written.
fn append_error(error: &store::Error) -> produce::Error {
    match error {
        store::Error::Overloaded => produce::Error::Overloaded,
        store::Error::NoSuchSegment
        | store::Error::Exists
        | store::Error::Sealed { .. }
        | store::Error::Fenced { .. }
        | store::Error::OutOfSync { .. }
        | store::Error::OutOfRange { .. }
        | store::Error::EndOfData { .. }
        | store::Error::CannotSeal { .. }
        | store::Error::Damaged(_)
        | store::Error::Quarantined(_)
        | store::Error::Storage(_) => produce::Error::Storage,
    }
}
