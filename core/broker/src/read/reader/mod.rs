//! Collects the records for one fetch or stream push, range by range.
//!
//! `fetch` decides where a reader starts and whether it waits. `positions` moves it through splits and
//! merges, and `readahead` caches prefetched batches.
//!
//! Invariants:
//! - Only committed records are delivered.
//! - A position advances past a record only when that record is delivered.
//! - A failed read never looks like the end of the data. The position stays, and the fetch fails unless other
//!   ranges returned records.
//! - Readers at the same offset share one store read.
//! - A reader consumes its ranges in order, regardless of what has been prefetched.

mod budget;
mod prefetch;
mod reads;

use std::collections::BTreeSet;

use bytes::Bytes;
use metadata::vnode::RangeState;
use storage::format::batch::{Batch, HEADER_BYTES};
use storage::store;
use types::cursor::{Cursor, CursorMember, FIXED_TOKEN_BYTES_MAX, POSITION_TOKEN_BYTES_MAX, SpanPosition};
use types::{GroupName, Instant, KeySpan, Offset, RangeId, RangeSeq, SegmentId, TopicId, limits};
use wire::response::Notices;

pub(crate) use self::reads::Reads;
use crate::api::action::{Fetched, LogEvent, RecordSlice};
use crate::api::event::{Fetch, RequestId};
use crate::groups;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::read::batch_slice::{BatchSlice, Budget, KeyFilter, Selection};
use crate::read::fetch;
use crate::read::positions;
use crate::read::scan::Scan;
use crate::replica::selector::ReadError;
use crate::write::range_writer::RangeWriter;

/// Generous allowance for the envelope and counts in a response.
const OVERHEAD_BYTES: usize = 128;
/// Response overhead per record slice.
const SLICE_OVERHEAD_BYTES: usize = 21;

/// A read in progress: the consumer's positions and the records collected so far.
#[derive(Debug)]
pub(crate) struct Reader {
    topic: Bytes,
    id: TopicId,
    group: Option<GroupName>,
    /// Whether the reader started anywhere other than the beginning of the topic.
    positioned: bool,
    /// Sorted and disjoint.
    positions: Vec<SpanPosition>,
    /// Index of the position being read.
    index: usize,
    /// Size of the keyspace still to visit in this pass, including the current position's span.
    remaining: u64,
    count_max: u32,
    count: u32,
    bytes_max: usize,
    bytes: usize,
    /// Bytes scanned by the key filter.
    filtered: u64,
    /// Number of ranges read concurrently. Doubles with each range that does not fill the response.
    read_concurrency: usize,
    last_range: Option<RangeId>,
    slices: Vec<RecordSlice>,
    allowance: budget::Allowance,
    /// Offsets skipped because no replica has them intact.
    pub(crate) lost_offsets: u64,
    /// Offsets skipped because retention deleted them.
    pub(super) expired_offsets: u64,
    /// Whether skipped offsets are reported at once, even without records.
    pub(super) reports_gaps: bool,
    pub(super) scan: Scan,
    failed: Option<fetch::Error>,
    /// Ranges that were unavailable on the last attempt.
    unavailable: BTreeSet<RangeSeq>,
    /// The freshness ticket issued when the fetch arrived.
    pub(super) ticket: u64,
    /// Whether the reader waits for new records at the end. If not, it needs watermarks as fresh as `ticket`.
    waits: bool,
    /// Set once the reader has passed the `end_check`: how long it may still wait for a range.
    pub(super) final_deadline: Option<Instant>,
    pub(crate) purpose: ReadPurpose,
}

/// The kind of request that a reader serves.
#[derive(Debug)]
pub(crate) enum ReadPurpose {
    /// A fetch that arrived at `since` and may wait until `deadline`.
    Fetch { deadline: Instant, since: Instant, member: Option<Box<MemberFetch>> },
    /// A push stream, reading a member's assignment or the entire topic.
    Stream { member: Option<CursorMember> },
}

/// The state that a group member's fetch needs to survive a rebalance.
#[derive(Debug)]
pub(crate) struct MemberFetch {
    pub(crate) key: groups::GroupKey,
    pub(crate) cursor: CursorMember,
    /// Kept to restart the fetch with a new assignment.
    pub(crate) request: Fetch,
}

/// Limits on one response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadLimits {
    pub(crate) count: u32,
    /// Maximum size of the response body.
    pub(crate) frame_bytes: usize,
}

impl Reader {
    /// Creates a reader at `positions` that starts with the one at index `rotation`, modulo their number.
    pub(crate) fn new(
        (topic, id): (Bytes, TopicId),
        positions: Vec<SpanPosition>,
        rotation: usize,
        read_limits: ReadLimits,
        purpose: ReadPurpose,
    ) -> Self {
        let cursor = FIXED_TOKEN_BYTES_MAX + positions.len() * POSITION_TOKEN_BYTES_MAX;
        let mut reader = Self {
            topic,
            id,
            group: None,
            positioned: positions
                .iter()
                .any(|position| position.range > RangeSeq(0) || position.next > Offset::ZERO),
            index: rotation % positions.len().max(1),
            remaining: 0,
            positions,
            count_max: read_limits.count,
            count: 0,
            bytes_max: read_limits.frame_bytes.saturating_sub(OVERHEAD_BYTES + cursor),
            bytes: 0,
            filtered: 0,
            read_concurrency: 1,
            last_range: None,
            slices: Vec::new(),
            allowance: budget::Allowance::default(),
            lost_offsets: 0,
            expired_offsets: 0,
            reports_gaps: false,
            scan: Scan::default(),
            failed: None,
            unavailable: BTreeSet::new(),
            ticket: 0,
            waits: true,
            final_deadline: None,
            purpose,
        };
        reader.rescan_all();
        reader
    }

    /// Starts a new pass over the positions that overlap `span`, or over all of them.
    pub(crate) fn rescan(&mut self, span: Option<KeySpan>) {
        self.failed = None;
        self.allowance.was_queued = false;
        let Some(span) = span else { return self.rescan_all() };
        let indices = positions::overlapping(&self.positions, span);
        self.remaining = self.positions[indices.clone()].iter().map(|position| position.span.size()).sum();
        if self.remaining > 0 {
            self.index = indices.start;
        }
    }

    fn rescan_all(&mut self) {
        self.remaining = self.positions.iter().map(|position| position.span.size()).sum();
    }

    /// Ranges that were unavailable on the last attempt.
    pub(crate) fn unavailable(&self) -> impl Iterator<Item = RangeSeq> {
        self.unavailable.iter().copied()
    }

    pub(crate) fn topic(&self) -> Bytes {
        self.topic.clone()
    }

    /// Sets the consumer group that the reader belongs to.
    pub(crate) fn for_group(self, group: Option<GroupName>) -> Self {
        Self { group, ..self }
    }

    pub(crate) fn group(&self) -> Option<&GroupName> {
        self.group.as_ref()
    }

    /// Whether the reader started anywhere other than the beginning of the topic.
    pub(crate) fn is_positioned(&self) -> bool {
        self.positioned
    }

    pub(crate) fn id(&self) -> TopicId {
        self.id
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether there are records to deliver or a gap to report.
    pub(super) fn has_news(&self) -> bool {
        !self.is_empty() || (self.reports_gaps && (self.expired_offsets > 0 || self.lost_offsets > 0))
    }

    /// Whether the client will be told that it has reached the end, so that cached watermarks will not do.
    fn reports_end(&self) -> bool {
        !self.waits || (self.ticket > 0 && matches!(self.purpose, ReadPurpose::Stream { .. }))
    }

    /// Marks a reader that will not long-poll, so it must see every record acknowledged before it arrived.
    pub(crate) fn without_waiting(self) -> Self {
        Self { waits: false, ..self }
    }

    /// Why a range could not be read.
    pub(crate) fn failed(&self) -> Option<fetch::Error> {
        let is_unavailable = |position: &SpanPosition| self.unavailable.contains(&position.range);
        let unavailable = !self.unavailable.is_empty() && self.positions.iter().any(is_unavailable);
        self.failed.or(unavailable.then_some(fetch::Error::Unavailable))
    }

    /// Whether the key filter has scanned so much that the fetch should return its progress even without
    /// records.
    pub(crate) fn hit_filter_limit(&self) -> bool {
        match self.purpose {
            ReadPurpose::Fetch { .. } => self.filtered > limits::FETCH_FILTERED_BYTES_MAX,
            ReadPurpose::Stream { .. } => false,
        }
    }

    pub(crate) fn positions(&self) -> &[SpanPosition] {
        &self.positions
    }

    /// Returns the response and the final positions, or `None` if there are too many positions for a cursor.
    pub(crate) fn into_fetched(self) -> Option<(Fetched, Vec<SpanPosition>)> {
        let member = match self.purpose {
            ReadPurpose::Fetch { member: Some(fetch), .. } => Some(fetch.cursor),
            ReadPurpose::Stream { member } => member,
            ReadPurpose::Fetch { member: None, .. } => None,
        };
        let positions = positions::coalesce(self.positions);
        if positions.len() > limits::CURSOR_POSITIONS_MAX {
            return None;
        }
        let cursor = Cursor { topic: self.id, member, positions };
        let fetched = Fetched {
            topic: self.topic,
            count: self.count,
            slices: self.slices,
            cursor: cursor.encode(),
            lost: self.lost_offsets,
            notices: Notices { expired: self.expired_offsets, ..Notices::default() },
            memory: self.allowance.memory,
        };
        Some((fetched, cursor.positions))
    }

    fn budget(&self) -> Budget {
        let left = self.scan.until.map_or(u64::MAX, |until| until.since(self.positions[self.index].next));
        Budget {
            count: (self.count_max - self.count).min(u32::try_from(left).unwrap_or(u32::MAX)),
            bytes: self.bytes_max.saturating_sub(self.bytes),
            at_least_one: self.count == 0,
        }
    }

    /// The range to read next, or `None` if the pass is complete or the response is full.
    pub(crate) fn current(&self) -> Option<(RangeId, SpanPosition)> {
        let full = self.count >= self.count_max || (self.bytes >= self.bytes_max && self.count > 0);
        let more = self.remaining > 0 && !full && !(self.hit_filter_limit() && self.count == 0);
        let position = *self.positions.get(self.index)?;
        let more = more && self.scan.until.is_none_or(|until| position.next < until);
        more.then_some((RangeId { topic: self.id, seq: position.range }, position))
    }

    /// Records a store read of `range` and returns how many other ranges may be prefetched.
    fn on_read_started(&mut self, range: RangeId) -> usize {
        // Widen only on reaching another range, because the first range may fill the response.
        if self.last_range.is_some_and(|last| last != range) {
            self.read_concurrency = (self.read_concurrency * 2).min(limits::READS_AHEAD_PER_READER_MAX);
        }
        self.last_range = Some(range);
        self.read_concurrency - 1
    }

    /// The positions after the current one in this pass, in order.
    fn upcoming_positions(&self) -> impl Iterator<Item = (RangeId, SpanPosition)> + '_ {
        let mut remaining = self
            .remaining
            .saturating_sub(self.positions.get(self.index).map_or(0, |position| position.span.size()));
        let count = self.positions.len();
        let after = (1..count).map(move |step| self.positions[(self.index + step) % count]);
        after.map_while(move |position| {
            let more = remaining > 0;
            remaining = remaining.saturating_sub(position.span.size());
            more.then_some((RangeId { topic: self.id, seq: position.range }, position))
        })
    }

    pub(crate) fn move_to(&mut self, next: Offset) {
        self.positions[self.index].next = next;
    }

    /// Records an error and moves on, leaving the current position unchanged.
    pub(crate) fn fail_range(&mut self, error: fetch::Error) {
        self.failed = Some(error);
        self.next_position();
    }

    fn next_position(&mut self) {
        self.remaining = self.remaining.saturating_sub(self.positions[self.index].span.size());
        self.index = (self.index + 1) % self.positions.len();
    }

    /// Continues at the positions in `new`, which replaced the current one after a split or merge.
    fn on_positions_replaced(&mut self, new: std::ops::Range<usize>) {
        // Revisit spans that this pass has already covered, because they now refer to a different range.
        let size: u64 = self.positions[new.clone()].iter().map(|position| position.span.size()).sum();
        let total: u64 = self.positions.iter().map(|position| position.span.size()).sum();
        self.index = new.start;
        self.remaining = (self.remaining + size).min(total);
    }

    /// Takes what fits from a slice that starts at the current position and returns the remainder.
    fn take(
        &mut self,
        slice: BatchSlice,
        filter: Option<&KeyFilter>,
    ) -> Result<BatchSlice, crate::read::batch_slice::MalformedBatch> {
        let (count, decompressed_bytes) = (self.count, decompressed_bytes(slice.compression, &slice.records));
        let rest = match filter.filter(|_| self.scan.span.is_none()) {
            None => {
                let (taken, rest) = slice.take(self.budget())?;
                self.push_slice(taken);
                rest
            }
            Some(filter) => {
                let before = slice.uncompressed_len();
                let Selection { slices, rest } = slice.select(self.budget(), filter)?;
                self.filtered += (before - rest.records.len()) as u64;
                slices.into_iter().for_each(|selected| self.push_slice(selected));
                rest
            }
        };
        self.move_to(rest.first);
        let is_expanded = self.count > count && decompressed_bytes > 0;
        if is_expanded {
            self.allowance.add(decompressed_bytes);
        }
        if rest.count > 0 || (is_expanded && !self.allowance.can_grow(decompressed_bytes)) {
            // Something did not fit: the response is full.
            self.remaining = 0;
        }
        Ok(rest)
    }

    fn push_slice(&mut self, taken: BatchSlice) {
        if taken.count > 0 {
            self.bytes += taken.uncompressed_len() + SLICE_OVERHEAD_BYTES;
            let BatchSlice { records, compression, crc, count, append_time, .. } = taken;
            self.count += count;
            let range = self.positions[self.index].range;
            self.slices.push(RecordSlice { records, compression, crc, count, append_time, range });
        }
    }
}

/// Where to find the record at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// Nothing is committed there yet.
    End,
    /// Read `segment` at `from`, which is past the requested offset if older records are gone.
    Segment {
        segment: SegmentId,
        from: Offset,
        /// Exclusive end of the readable records, or `None` if only the replica knows it.
        end: Option<Offset>,
        /// Whether a committed record is known to exist at `from`.
        known: bool,
    },
    /// The offset is in a segment whose high watermark this node does not know.
    Unknown,
}

/// The memory that the result of a store read occupies.
fn stored_bytes(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| HEADER_BYTES + batch.payload.len()).sum()
}

/// The additional memory that decompressing `records` takes.
fn decompressed_bytes(compression: types::Compression, records: &Bytes) -> usize {
    if compression.is_none() { 0 } else { crate::write::records::uncompressed_len(compression, records) }
}

impl Node {
    /// Collects records until the response is full, the data ends, or the reader must wait for I/O.
    pub(crate) fn continue_read(&mut self, id: RequestId, mut reader: Reader) {
        while let Some((range, position)) = reader.current() {
            reader.unavailable.remove(&range.seq);
            if reader.final_deadline.is_some()
                && self.unpublished(range).is_some_and(|offsets| offsets.contains(&position.next))
            {
                self.skip_unavailable_range(range, &mut reader);
                continue;
            }
            if self.is_at_open_end(range, position.next) {
                reader.next_position();
                continue;
            }
            match self.locate(range, position.next) {
                Location::Unknown => match self.await_watermark(id, range, reader) {
                    None => return,
                    Some(returned) => {
                        reader = returned;
                        self.skip_unavailable_range(range, &mut reader);
                    }
                },
                Location::End if reader.reports_end() && self.is_watermark_stale(range, reader.ticket) => {
                    match self.await_watermark(id, range, reader) {
                        None => return,
                        Some(returned) => {
                            reader = returned;
                            self.skip_unavailable_range(range, &mut reader);
                        }
                    }
                }
                Location::End => {
                    if reader.waits {
                        self.poll_watermark(range);
                    }
                    let end = self.end_of_expired(range, position.next);
                    if end.is_none_or(|end| self.skip_absent_records(&mut reader, position, end)) {
                        self.on_range_end(&mut reader);
                    }
                }
                Location::Segment { segment, from, .. } => {
                    if !self.reads.budget.admit(id, &mut reader, self.ctx.now) {
                        if reader.is_empty() {
                            return self.reads.suspend(id, reader);
                        }
                        break;
                    }
                    if from > position.next && !self.skip_absent_records(&mut reader, position, from) {
                        continue;
                    }
                    reader.move_to(from);
                    let Some((slice, bytes)) = self.reads.partial_batches.take(segment, from) else {
                        let Some((batches, bytes)) = self.reads.readahead.take((segment, from)) else {
                            return self.start_read(id, reader, segment, from);
                        };
                        self.consume_batches(&mut reader, segment, from, &batches, bytes);
                        continue;
                    };
                    let filter = self.key_filter(range, position);
                    let count = reader.count;
                    match reader.take(slice, filter.as_ref()) {
                        Ok(rest) => self.reads.partial_batches.put(segment, rest, bytes),
                        Err(error) => self.on_read_failed(&mut reader, segment, from, &error.to_string()),
                    }
                    if reader.count > count {
                        reader.allowance.add(bytes);
                    }
                }
            }
        }
        self.reads.budget.meter(&mut reader, self.ctx.now);
        self.finish_read(id, reader);
    }

    /// Marks `range` as unavailable and moves the reader to its next position.
    pub(crate) fn skip_unavailable_range(&mut self, range: RangeId, reader: &mut Reader) {
        if reader.current().is_some_and(|(current, _)| current == range) {
            reader.unavailable.insert(range.seq);
            reader.next_position();
            self.mark_range_unavailable(range);
        }
    }

    /// Whether `next` is the committed end of a locally open segment. This is the fast path: in a topic with
    /// many ranges, nearly all positions are there.
    fn is_at_open_end(&self, range: RangeId, next: Offset) -> bool {
        self.ranges.get(&range).and_then(RangeWriter::open_end) == Some(next)
    }

    /// Moves a reader at the end of a range into the range's children if it is fully consumed, or else to its
    /// next position.
    fn on_range_end(&self, reader: &mut Reader) {
        let (vnode, topic, index) = (self.ctx.meta.state_for(reader.id), reader.id, reader.index);
        let consumed = |position: SpanPosition| {
            self.is_range_consumed(RangeId { topic, seq: position.range }, position.next)
        };
        if !consumed(reader.positions[index]) {
            return reader.next_position();
        }
        let one_side = self.ctx.config.has_mutant(Mutant::MergeOneSide);
        match positions::advance_to_children(vnode, topic, &mut reader.positions, index, |position| {
            one_side || consumed(position)
        }) {
            Some(new) => reader.on_positions_replaced(new),
            None => reader.next_position(),
        }
    }

    /// Whether the range will never have a record at or after `next`. False until the reader has skipped, and
    /// counted, any expired or lost offsets.
    fn is_range_consumed(&self, range: RangeId, next: Offset) -> bool {
        let vnode = self.ctx.meta.state_for(range.topic);
        vnode.range(range).is_some_and(|entry| entry.state == RangeState::Replaced)
            && vnode.active_segment(range).is_none()
            && self.locate(range, next) == Location::End
            && (self.end_of_expired(range, next).is_none()
                || self.ctx.config.has_mutant(Mutant::SkipUncounted))
    }

    /// The filter for a position that covers only part of its range, or `None` if it covers all of it.
    fn key_filter(&self, range: RangeId, position: SpanPosition) -> Option<KeyFilter> {
        let vnode = self.ctx.meta.state_for(range.topic);
        let (topic, entry) = (vnode.topic(range.topic)?, vnode.range(range)?);
        let (keyspace, hash, range_span) = (topic.keyspace, topic.key_hash, entry.span);
        let unfiltered = self.ctx.config.has_mutant(Mutant::MergedUnfiltered) && entry.parents.len() > 1;
        if unfiltered || self.ctx.config.has_mutant(Mutant::ReadSiblings) {
            return None;
        }
        let wrong_span = self.ctx.config.has_mutant(Mutant::KeylessWrongSpan);
        let stored = if wrong_span { position.span } else { range_span };
        (position.span != range_span).then_some(KeyFilter { selected: position.span, stored, keyspace, hash })
    }

    fn start_read(&mut self, id: RequestId, mut reader: Reader, segment: SegmentId, from: Offset) {
        let extra_ranges = reader.on_read_started(segment.range);
        let is_new = !self.reads.waiters.contains_key(&(segment, from));
        self.reads.waiters.entry((segment, from)).or_default().push(id);
        if is_new {
            self.reads.budget.reserve(&mut reader, self.ctx.config.frame_bytes_max);
            self.start_replica_read(segment, from, limits::READ_WINDOW_BYTES);
        }
        self.prefetch_ranges(&reader, extra_ranges);
        self.reads.running.insert(id, reader);
    }

    /// Resumes every reader that was waiting for this read.
    pub(crate) fn on_read_completed(
        &mut self,
        segment: SegmentId,
        from: Offset,
        result: Result<Vec<Batch>, ReadError>,
    ) {
        let ids = self.reads.waiters.remove(&(segment, from)).unwrap_or_default();
        let bytes = result.as_deref().map_or(0, stored_bytes);
        if let Ok(batches) = &result {
            self.reads.budget.on_batches_read(segment.range.topic, batches);
        }
        if self.reads.readahead.on_completed((segment, from)) && ids.is_empty() {
            // Ignore a failed prefetch. A reader that needs the data repeats the read and sees the error.
            return self.cache_readahead(segment, from, result.unwrap_or_default(), bytes);
        }
        for id in ids {
            let Some(mut reader) = self.reads.running.remove(&id) else { continue };
            let may_keep = self.reads.budget.may_keep(&mut reader, bytes, self.ctx.now);
            match &result {
                Ok(_) if !may_keep => {}
                Ok(batches) => self.consume_batches(&mut reader, segment, from, batches, bytes),
                Err(ReadError::Store(store::Error::EndOfData { .. })) => {
                    self.on_replica_end(&mut reader, segment, from)
                }
                // The segment was sealed empty and deleted, or its topic was deleted. Locate the offset
                // again.
                Err(ReadError::Store(store::Error::NoSuchSegment))
                    if !self.ctx.meta.contains_segment(segment) => {}
                // This is backpressure, not a storage failure.
                Err(ReadError::Store(store::Error::Overloaded)) => {
                    reader.fail_range(fetch::Error::Overloaded)
                }
                Err(_) if self.ctx.config.has_mutant(Mutant::ErrorIsEnd) => reader.next_position(),
                Err(ReadError::Unavailable) => self.skip_unavailable_range(segment.range, &mut reader),
                Err(ReadError::Unrecoverable { resumes }) => {
                    self.skip_corrupt_records(&mut reader, segment, from, *resumes)
                }
                Err(ReadError::Store(error)) => {
                    self.on_read_failed(&mut reader, segment, from, &error.to_string());
                }
            }
            self.continue_read(id, reader);
        }
    }

    /// Handles a read past the end of a replica. That is expected if the end was unknown, and an error if a
    /// committed record is known to exist there.
    fn on_replica_end(&mut self, reader: &mut Reader, segment: SegmentId, from: Offset) {
        let location = reader.current().map(|(range, position)| self.locate(range, position.next));
        match location {
            Some(Location::Segment { segment: current, .. }) if current != segment => {
                // The segment was sealed in the meantime. The reader continues in the next one.
            }
            Some(Location::Segment { known: true, .. }) => {
                self.on_read_failed(reader, segment, from, "the replica ends before a committed record");
            }
            Some(Location::Unknown) => {}
            Some(Location::Segment { known: false, .. } | Location::End) | None => reader.next_position(),
        }
    }

    /// Takes records from `batches`, which are slices of one buffer of `buffer_bytes`.
    fn consume_batches(
        &mut self,
        reader: &mut Reader,
        segment: SegmentId,
        from: Offset,
        batches: &[Batch],
        buffer_bytes: usize,
    ) {
        let (count, mut unpaid) = (reader.count, buffer_bytes);
        let is_catching_up = self.prefetch_sequential(segment, batches);
        // Look these up once. There may be thousands of batches, and the reader stays in the same range.
        let location = reader.current().map(|(range, position)| self.locate(range, position.next));
        let filter = reader.current().and_then(|(range, position)| self.key_filter(range, position));
        let may_read = |next: Offset| {
            matches!(location, Some(Location::Segment { segment: found, end, .. })
                if found == segment && end.is_none_or(|end| next < end))
        };
        for (index, batch) in batches.iter().enumerate() {
            let Some((_, position)) = reader.current() else {
                if is_catching_up {
                    self.cache_readahead(
                        segment,
                        batch.header.base_offset,
                        batches[index..].to_vec(),
                        buffer_bytes,
                    );
                }
                return;
            };
            // Stop at the sealed end or the high watermark, even if the replica holds more.
            if !may_read(position.next) {
                return;
            }
            let inside =
                batch.header.base_offset <= position.next && position.next < batch.header.end_offset();
            let take = |slice| reader.take(slice, filter.as_ref());
            let taken = inside.then(|| BatchSlice::from_batch(segment, batch, position.next).and_then(take));
            let decompressed = decompressed_bytes(batch.header.flags.compression(), &batch.payload);
            if reader.count > count {
                // A batch that is entered in the middle was decompressed before the reader saw it.
                let is_entered = position.next > batch.header.base_offset;
                reader.allowance.add(std::mem::take(&mut unpaid) + if is_entered { decompressed } else { 0 });
            }
            match taken {
                Some(Ok(rest)) => self.reads.partial_batches.put(segment, rest, buffer_bytes + decompressed),
                Some(Err(error)) => return self.on_read_failed(reader, segment, from, &error.to_string()),
                None => {
                    return self.on_read_failed(reader, segment, from, "the store returned the wrong batch");
                }
            }
        }
        // Without this check, an empty read would be retried forever.
        if reader.current().is_some_and(|(_, position)| position.next == from) {
            self.on_read_failed(reader, segment, from, "the store returned no batches");
        }
    }

    fn on_read_failed(&mut self, reader: &mut Reader, segment: SegmentId, offset: Offset, detail: &str) {
        self.ctx.log(LogEvent::ReadFailed { segment, offset, detail: detail.to_owned() });
        self.prioritize_scrub(segment);
        reader.fail_range(fetch::Error::Storage);
    }
}
