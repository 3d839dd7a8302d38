//! Deduplicates the requests of idempotent producers.
//!
//! The primary keeps a [`table`] of recent requests per range, and rebuilds it on demand from earlier
//! segments with [`state_recovery`]. The range writer consults it before every append. See
//! `docs/developers/idempotence.md` for the correctness argument.
//!
//! - A request is checked only while its range has an open segment, against everything in the range and its
//!   ancestors.
//! - A request that is neither a known duplicate nor provably new is refused.
//! - A request that names a predecessor is appended after that predecessor or not at all.
//! - A duplicate gets the outcome of the original, and waits for it if necessary.

mod state_recovery;
mod table;

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::vnode::{
    RangeState, {Segment, SegmentState},
};
use types::record::RecordScanner;
use types::{KeySpan, Offset, ProducerSequence, RangeId, SegmentId, SegmentSeq, TopicId, WallTime, limits};

use self::state_recovery::StateRecovery;
use self::table::ProducerTable;
pub(crate) use self::table::RequestStatus;
use crate::api::action::Reply;
use crate::api::event::RequestId;
use crate::auth::{Operation, Session};
use crate::mutants::Mutant;
use crate::node::Node;
use crate::write::produce;
use crate::write::range_writer::{InFlightAppend, PendingAppend, WriterState};
use crate::write::records::Records;

/// Interval between checks for idle producers.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// The deduplication state of one range.
#[derive(Debug, Default)]
pub(crate) struct ProducerState {
    table: ProducerTable,
    recovery: StateRecovery,
    /// The latest segment whose appends all went through this table.
    last: Option<SegmentId>,
    /// When the table was last emptied. No recovered request counts as later.
    pub(crate) started_at: WallTime,
    /// The time from which the range's append times went back, or zero.
    pub(crate) rewound_from: WallTime,
}

/// Idempotent produce counters since startup, per sub-batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupStats {
    /// Duplicates that got the original's outcome and stored nothing.
    pub duplicates: u64,
    /// Retries that were partly stored in an ancestor range, so only the rest was appended.
    pub partial_duplicates: u64,
    /// Refused because they were too old to check for duplicates.
    pub forgotten: u64,
    /// Refused because the producer has a newer epoch.
    pub fenced: u64,
    /// Refused because their first-send time was ahead of the local clock.
    pub clock_ahead: u64,
    /// Refused because no replica could be read to recover the producer state.
    pub unreadable: u64,
    /// Reads of earlier segments to recover producer state.
    pub reads: u64,
}

/// What to do with an idempotent request.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the common one, and values are short-lived"
)]
pub(crate) enum DedupDecision {
    /// Append the request, or only the given records if an ancestor has the others.
    Append(PendingAppend, Option<Records>),
    /// The request was replied to or is queued.
    Handled,
}

impl ProducerState {
    /// The numbers of tracked producers and requests.
    pub(crate) fn len(&self) -> (usize, usize) {
        self.table.len()
    }

    fn classify(&self, sequence: &ProducerSequence) -> RequestStatus {
        self.table.classify(sequence, self.recovery.unknown_until())
    }

    /// The fast path that bypasses [`Node::deduplicate`]: the request is its producer's next one and was
    /// first sent by `latest`.
    pub(crate) fn is_next(&self, sequence: Option<&ProducerSequence>, latest: WallTime) -> bool {
        sequence.is_some_and(|sequence| {
            sequence.first_sent_at <= latest && self.table.is_next(sequence, self.recovery.unknown_until())
        })
    }

    /// Records a request that was assigned the offsets below `end`.
    pub(crate) fn on_append(
        &mut self,
        sequence: &ProducerSequence,
        segment: SegmentId,
        end: Offset,
        at: WallTime,
    ) {
        self.last = Some(segment);
        self.table.on_append(sequence, end, at);
    }
}

impl Node {
    /// Prepares the producer state for a segment that opens at `base`.
    ///
    /// Requests that were in flight but not stored are dropped. If another primary has appended since, the
    /// state must be recovered from the log.
    pub(crate) fn init_producer_state(&mut self, id: RangeId, segment: SegmentId, base: Offset) {
        let skip_recovery = self.ctx.config.has_mutant(Mutant::ForgetProducers);
        let skip_truncate = self.ctx.config.has_mutant(Mutant::KeepUnstored);
        let vnode = self.ctx.meta.state_for(id.topic);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let end_of = |last: SegmentId| {
            let follows = SegmentSeq(last.seq.0 + 1) == segment.seq;
            if follows { Some(base) } else { vnode.segment(last).and_then(Segment::end) }
        };
        let producers = &mut range.producers;
        match producers.last.and_then(end_of) {
            Some(end) if end == base && !skip_recovery => {
                if !skip_truncate {
                    producers.table.truncate(base);
                }
            }
            Some(_) | None => {
                // No record below `base` is later than both the range's append time and the local clock.
                let bound = range.appended_at.max(self.ctx.wall);
                let rewind = self.find_rewind(id, bound).unwrap_or_default();
                let Some(range) = self.ranges.get_mut(&id) else { return };
                let producers = &mut range.producers;
                (producers.started_at, producers.rewound_from) = (bound, rewind.from);
                producers.table = ProducerTable::default();
                producers.recovery = if skip_recovery {
                    StateRecovery::complete()
                } else {
                    StateRecovery::before(segment, base, bound, rewind.is_recent)
                };
                self.advance_recovery_frontiers(id);
            }
        }
        if let Some(range) = self.ranges.get_mut(&id) {
            range.producers.last = Some(segment);
        }
    }

    /// Checks an idempotent request for a range with an open segment.
    pub(crate) fn deduplicate(
        &mut self,
        id: RangeId,
        sequence: ProducerSequence,
        request: PendingAppend,
    ) -> DedupDecision {
        let wall = self.ctx.wall;
        let accept_forgotten = self.ctx.config.has_mutant(Mutant::AcceptForgotten);
        let ack_early = self.ctx.config.has_mutant(Mutant::AckDuplicateEarly);
        let Some(range) = self.ranges.get_mut(&id) else { return DedupDecision::Handled };
        if sequence.first_sent_at > range.latest_send_time(wall) {
            self.dedup_stats.clock_ahead += 1;
            return self.reply_without_append(request, Err(produce::Error::ClockAhead(wall.0)));
        }
        let count = request.records.count;
        let mut status = range.producers.classify(&sequence);
        if status == RequestStatus::Forgotten {
            // Recovery may have reached the start of a range, or the unread segments may have expired.
            self.advance_recovery_frontiers(id);
            let Some(range) = self.ranges.get(&id) else { return DedupDecision::Handled };
            status = range.producers.classify(&sequence);
        }
        let mut is_safe = true;
        for segment in self.segments_with_original(id, &sequence, &status) {
            is_safe &= self.is_stored_on_quorum(segment);
        }
        if !is_safe && !self.ctx.config.has_mutant(Mutant::AckSealedDuplicate) {
            return self.reply_without_append(request, Err(produce::Error::NoQuorum));
        }
        let Some(range) = self.ranges.get_mut(&id) else { return DedupDecision::Handled };
        let out_of_order = range.producers.table.is_out_of_order(&sequence)
            && !self.ctx.config.has_mutant(Mutant::AppendOutOfOrder);
        match status {
            RequestStatus::New | RequestStatus::PartlyStored(_) if out_of_order => {
                self.reply_without_append(request, Err(produce::Error::OutOfOrder))
            }
            RequestStatus::New => DedupDecision::Append(request, None),
            RequestStatus::Stored => {
                self.dedup_stats.duplicates += 1;
                self.reply_without_append(request, Ok(count))
            }
            RequestStatus::Appended(_) if ack_early => self.reply_without_append(request, Ok(count)),
            RequestStatus::Appended(end) => {
                self.dedup_stats.duplicates += 1;
                self.wait_for_original(id, end, request)
            }
            RequestStatus::PartlyStored(spans) => {
                let rest = self.records_outside(id.topic, &sequence, &request.records, &spans);
                match rest {
                    Some(rest) if rest.count == 0 => {
                        self.dedup_stats.duplicates += 1;
                        self.reply_without_append(request, Ok(count))
                    }
                    Some(rest) => {
                        self.dedup_stats.partial_duplicates += 1;
                        DedupDecision::Append(request, Some(rest))
                    }
                    None => self.reply_without_append(request, Err(produce::Error::NoSuchTopic)),
                }
            }
            RequestStatus::Fenced => {
                self.dedup_stats.fenced += 1;
                self.reply_without_append(request, Err(produce::Error::Fenced))
            }
            RequestStatus::Forgotten if accept_forgotten => DedupDecision::Append(request, None),
            RequestStatus::Forgotten if range.producers.recovery.has_failed() => {
                self.dedup_stats.unreadable += 1;
                self.reply_without_append(request, Err(produce::Error::Unavailable))
            }
            RequestStatus::Forgotten if range.producers.recovery.has_more() => {
                range.waiting.push_back(request);
                self.recover_producer_chunk(id);
                DedupDecision::Handled
            }
            RequestStatus::Forgotten | RequestStatus::Resolved => {
                self.dedup_stats.forgotten += 1;
                self.reply_without_append(request, Err(produce::Error::ProducerForgotten))
            }
        }
    }

    /// The sealed segments that may contain the original of a duplicate request.
    fn segments_with_original(
        &self,
        id: RangeId,
        sequence: &ProducerSequence,
        status: &RequestStatus,
    ) -> Vec<SegmentId> {
        let mut found = Vec::new();
        let vnode = || self.ctx.meta.state_for(id.topic);
        match status {
            RequestStatus::New
            | RequestStatus::Resolved
            | RequestStatus::Fenced
            | RequestStatus::Forgotten => return found,
            RequestStatus::Appended(end) => {
                let at = vnode().segment_at(id, Offset(end.0.saturating_sub(1)));
                found.extend(at.filter(|(_, entry)| !entry.is_active()).map(|(segment, _)| segment));
            }
            RequestStatus::Stored | RequestStatus::PartlyStored(_) => {}
        }
        // Recovered entries have no offset, so consider every segment sealed since the request was first
        // sent.
        let sealed_after_send = |(_, entry): &(_, &Segment)| matches!(entry.state, SegmentState::Sealed(sealed) if sealed.at >= sequence.first_sent_at);
        let parents =
            |range| vnode().range(range).into_iter().flat_map(|entry| entry.parents.iter().copied());
        let mut pending: BTreeSet<_> = parents(id).collect();
        pending.extend((*status == RequestStatus::Stored).then_some(id.seq));
        // Children have higher numbers than their parents, so no range is visited twice.
        while let Some(seq) = pending.pop_last() {
            let range = RangeId { seq, ..id };
            // Skip empty segments. Their seal time may come from any clock and does not bound earlier
            // segments.
            let has_records = |(_, entry): &(_, &Segment)| entry.end().is_some_and(|end| end > entry.start);
            let sealed = vnode().segments_of(range).rev().filter(has_records);
            found.extend(sealed.take_while(sealed_after_send).map(|(segment, _)| segment));
            pending.extend(parents(range));
        }
        found
    }

    fn reply_without_append(
        &mut self,
        request: PendingAppend,
        result: Result<u32, produce::Error>,
    ) -> DedupDecision {
        self.complete_sub_batch(request.requester, request.bytes(), result);
        DedupDecision::Handled
    }

    /// Completes a duplicate together with its original, which ends at `end`.
    fn wait_for_original(&mut self, id: RangeId, end: Offset, request: PendingAppend) -> DedupDecision {
        let now = self.ctx.now;
        let count = request.records.count;
        let Some(range) = self.ranges.get_mut(&id) else { return DedupDecision::Handled };
        let is_replicated = range.replica_set.is_some();
        let WriterState::Open(open) = &mut range.state else { return DedupDecision::Handled };
        if end <= open.committed_end {
            return self.reply_without_append(request, Ok(count));
        }
        let index = open.in_flight.partition_point(|append| append.end < end);
        if let Some(append) = open.in_flight.get_mut(index).filter(|append| append.end == end) {
            append.duplicates.push(request);
            return DedupDecision::Handled;
        }
        if !is_replicated {
            // The original append failed and the segment is about to be sealed.
            return self.reply_without_append(request, Err(produce::Error::Storage));
        }
        // The original timed out with an unknown outcome, but may still commit. Track its offsets again.
        let PendingAppend { requester, records } = request;
        let bytes = records.uncompressed_len();
        let append =
            InFlightAppend { requester, count, bytes, end, at: now, records: None, duplicates: Vec::new() };
        open.in_flight.insert(index, append);
        self.advance_commit(id);
        DedupDecision::Handled
    }

    /// The records whose keys are outside `spans`, or `None` if the topic was deleted.
    fn records_outside(
        &self,
        topic: TopicId,
        sequence: &ProducerSequence,
        records: &Records,
        spans: &[KeySpan],
    ) -> Option<Records> {
        let metadata = self.ctx.meta.state_for(topic).topic(topic)?;
        let (keyspace, hash) = (metadata.keyspace, metadata.key_hash);
        let (mut kept, mut count) = (bytes::BytesMut::new(), 0);
        let uncompressed = records.decompressed().ok()?;
        for span in RecordScanner::new(&uncompressed).map_while(Result::ok) {
            let position = match span.key {
                Some(key) => keyspace.position(hash, key),
                None => sequence.keyless_position(keyspace),
            };
            if !spans.iter().any(|slice| slice.contains(position)) {
                kept.extend_from_slice(&uncompressed[span.start..span.end]);
                count += 1;
            }
        }
        Some(records.sub_batch(kept.freeze(), count))
    }

    /// Periodically drops idle producers, and evicts more if the node-wide limit is exceeded.
    pub(crate) fn expire_producers(&mut self) {
        let now = self.ctx.now;
        if self.producers_tick_at > now {
            return;
        }
        self.producers_tick_at = now.plus(EXPIRY_INTERVAL);
        let mut requests = 0;
        for range in self.ranges.values_mut() {
            let idle_cutoff = range.appended_at.max(self.ctx.wall).0.saturating_sub(limits::PRODUCER_IDLE_MS);
            range.producers.table.evict_until(WallTime(idle_cutoff));
            requests += range.producers.len().1;
        }
        while requests > self.ctx.config.budget.producer_requests {
            // Evict from the largest tables, so that a flood of producer ids hurts only its own topics.
            let largest = self.ranges.values().map(|range| range.producers.len().1).max().unwrap_or(0);
            let before = requests;
            requests = 0;
            for range in self.ranges.values_mut() {
                if range.producers.len().1 > largest / 2 {
                    range.producers.table.evict_oldest();
                }
                requests += range.producers.len().1;
            }
            if requests == before {
                return;
            }
        }
    }

    /// Allocates a producer id and a time base that is no earlier than any known append time in the topic.
    pub(crate) fn new_producer(&mut self, id: RequestId, session: &Session, topic: Option<&bytes::Bytes>) {
        let name = topic.cloned().unwrap_or_default();
        let reply = if self.is_authorized(session, Operation::Produce, &name) {
            self.topic(&name).ok_or(produce::Error::NoSuchTopic)
        } else {
            Err(produce::Error::Denied)
        };
        let reply = match reply {
            Ok(topic) => {
                Reply::Producer { id: self.generate_producer_id(), now: self.producer_time_base(topic) }
            }
            Err(error) => Reply::Failed(error.reason()),
        };
        self.ctx.reply(id, reply);
    }

    fn generate_producer_id(&mut self) -> types::ProducerId {
        loop {
            let random = self.ctx.rng.u128();
            let half = u64::try_from(random >> 64).expect("half of 128 bits");
            if half != 0 {
                return types::ProducerId(half);
            }
        }
    }

    fn producer_time_base(&self, topic: TopicId) -> WallTime {
        let vnode = self.ctx.meta.state_for(topic);
        let active = vnode.ranges_of(topic).filter(|(_, range)| range.state == RangeState::Active);
        let known = active.map(|(id, _)| self.append_time_floor(id).max(self.ancestor_time_floor(id)));
        let ahead = self.forwarders.clock_ahead(self.ctx.now);
        known.max().unwrap_or_default().max(WallTime(self.ctx.wall.0.saturating_sub(ahead)))
    }
}
