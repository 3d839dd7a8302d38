//! One read in progress: where it is in each range, and the records that it has collected.

use std::collections::BTreeSet;

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::cursor::{Cursor, CursorMember, FIXED_TOKEN_BYTES_MAX, POSITION_TOKEN_BYTES_MAX, SpanPosition};
use types::{GroupName, Instant, KeySpan, Offset, RangeId, RangeSeq, ResetEpoch, TopicId, limits};
use wire::Reason;
use wire::response::Notices;

use super::batch_slice::{BatchSlice, Budget, KeyFilter, Selection};
use super::collector::budget::Allowance;
use super::positions;
use crate::api::reply::{Fetched, RecordSlice};
use crate::api::request::{Fetch, Scan};
use crate::write::records::MalformedBatch;

/// Generous allowance for the envelope and counts in a response.
const OVERHEAD_BYTES: usize = 128;
/// Response overhead per record slice.
const SLICE_OVERHEAD_BYTES: usize = 21;

/// A read in progress: the consumer's positions and the records collected so far.
#[derive(Debug)]
pub(crate) struct Read {
    pub(super) topic: Bytes,
    pub(crate) id: TopicId,
    pub(super) group: Option<GroupName>,
    /// Whether the reader started anywhere other than the beginning of the topic.
    pub(super) positioned: bool,
    /// Sorted and disjoint.
    pub(super) positions: Vec<SpanPosition>,
    /// Index of the position being read.
    pub(super) index: usize,
    /// Size of the keyspace still to visit in this pass, including the current position's span.
    remaining: u64,
    count_max: u32,
    pub(super) count: u32,
    pub(super) bytes_max: usize,
    pub(super) bytes: usize,
    /// Bytes scanned by the key filter.
    filtered: u64,
    /// Number of ranges read concurrently. Doubles with each range that does not fill the response.
    read_concurrency: usize,
    last_range: Option<RangeId>,
    slices: Vec<RecordSlice>,
    pub(super) allowance: Allowance,
    /// Offsets skipped because no replica has them intact.
    pub(super) lost_offsets: u64,
    /// Offsets skipped because retention deleted them.
    pub(super) expired_offsets: u64,
    /// Whether skipped offsets are reported at once, even without records.
    pub(super) reports_gaps: bool,
    pub(super) scan: Scan,
    failed: Option<Reason>,
    /// Ranges that were unavailable on the last attempt.
    pub(super) unavailable: BTreeSet<RangeSeq>,
    /// The freshness ticket issued when the fetch arrived.
    pub(super) ticket: u64,
    /// Whether the reader waits for new records at the end. If not, it needs watermarks as fresh as `ticket`.
    pub(super) waits: bool,
    /// Set once the reader has passed the `end_check`: how long it may still wait for a range.
    pub(super) final_deadline: Option<Instant>,
    /// The node's count of wake-ups when the read was last handed to `groups`.
    pub(super) wakes_seen: u64,
    /// Whether this pass has waited for a disk or a peer. No wake-up reaches a read meanwhile.
    pub(super) was_suspended: bool,
    /// Whether this pass only looks for what the previous one may have missed.
    pub(super) is_recheck: bool,
    /// The freshness ticket issued when a position first seemed to be beyond the end of its range.
    pub(super) bounds_ticket: Option<u64>,
    pub(super) bounds_barrier: BoundsBarrier,
    /// The epoch to put in the cursor.
    pub(crate) reset_epoch: ResetEpoch,
    pub(crate) purpose: ReadPurpose,
}

/// The read barrier that tells a position beyond the end from one in a segment that this node has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BoundsBarrier {
    Unused,
    Needed,
    Passed,
    Failed,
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
    pub(crate) key: GroupKey,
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

impl Read {
    /// Creates a reader at `positions` that starts with the one at index `rotation`, modulo their number.
    pub(crate) fn new(
        (topic, id): (Bytes, TopicId),
        group: Option<GroupName>,
        positions: Vec<SpanPosition>,
        rotation: usize,
        read_limits: ReadLimits,
        purpose: ReadPurpose,
    ) -> Self {
        let cursor = FIXED_TOKEN_BYTES_MAX + positions.len() * POSITION_TOKEN_BYTES_MAX;
        let mut read = Self {
            topic,
            id,
            group,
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
            allowance: Allowance::default(),
            lost_offsets: 0,
            expired_offsets: 0,
            reports_gaps: false,
            scan: Scan::default(),
            failed: None,
            unavailable: BTreeSet::new(),
            ticket: 0,
            waits: true,
            final_deadline: None,
            wakes_seen: 0,
            was_suspended: false,
            is_recheck: false,
            bounds_ticket: None,
            bounds_barrier: BoundsBarrier::Unused,
            reset_epoch: ResetEpoch::ZERO,
            purpose,
        };
        read.rescan_all();
        read
    }

    /// Starts a new pass over the positions that overlap `span`, or over all of them.
    pub(crate) fn rescan(&mut self, span: Option<KeySpan>) {
        self.failed = None;
        if self.bounds_barrier == BoundsBarrier::Failed {
            self.bounds_barrier = BoundsBarrier::Unused;
        }
        (self.allowance.was_queued, self.was_suspended, self.is_recheck) = (false, false, false);
        let Some(span) = span else { return self.rescan_all() };
        let indices = positions::overlapping(&self.positions, span);
        self.remaining = self.positions[indices.clone()].iter().map(|position| position.span.size()).sum();
        if self.remaining > 0 {
            self.index = indices.start;
        }
    }

    pub(super) fn rescan_all(&mut self) {
        self.remaining = self.positions.iter().map(|position| position.span.size()).sum();
    }

    /// Starts another pass, and returns its first range, if the read would otherwise wait for a wake-up that
    /// it may have missed.
    pub(super) fn recheck(&mut self) -> Option<(RangeId, SpanPosition)> {
        let will_wait = self.waits && !self.has_news() && self.failed.is_none();
        if !(std::mem::take(&mut self.was_suspended) && will_wait) {
            return None;
        }
        self.is_recheck = true;
        self.rescan_all();
        self.current()
    }

    /// The state of a group member's fetch.
    pub(crate) fn member(&self) -> Option<&MemberFetch> {
        match &self.purpose {
            ReadPurpose::Fetch { member, .. } => member.as_deref(),
            ReadPurpose::Stream { .. } => None,
        }
    }

    /// Makes a stream report gaps, and see all records acknowledged before `ticket` was issued.
    pub(crate) fn enable_notices(&mut self, ticket: u64) {
        (self.reports_gaps, self.ticket) = (true, ticket);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether there are records to deliver or a gap to report.
    pub(crate) fn has_news(&self) -> bool {
        !self.is_empty() || (self.reports_gaps && (self.expired_offsets > 0 || self.lost_offsets > 0))
    }

    /// Whether the client will be told that it has reached the end, so that cached watermarks will not do.
    pub(super) fn reports_end(&self) -> bool {
        !self.waits || (self.ticket > 0 && matches!(self.purpose, ReadPurpose::Stream { .. }))
    }

    /// Why a range could not be read.
    pub(crate) fn failed(&self) -> Option<Reason> {
        let is_unavailable = |position: &SpanPosition| self.unavailable.contains(&position.range);
        let unavailable = !self.unavailable.is_empty() && self.positions.iter().any(is_unavailable);
        self.failed.or(unavailable.then_some(Reason::Unavailable))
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
        let cursor = Cursor { topic: self.id, member, positions, reset_epoch: self.reset_epoch };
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
    pub(super) fn on_read_started(&mut self, range: RangeId) -> usize {
        // Widen only on reaching another range, because the first range may fill the response.
        if self.last_range.is_some_and(|last| last != range) {
            self.read_concurrency = (self.read_concurrency * 2).min(limits::READS_AHEAD_PER_READER_MAX);
        }
        self.last_range = Some(range);
        self.read_concurrency - 1
    }

    /// The positions after the current one in this pass, in order.
    pub(super) fn upcoming_positions(&self) -> impl Iterator<Item = (RangeId, SpanPosition)> + '_ {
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
    pub(crate) fn fail_range(&mut self, error: Reason) {
        self.failed = Some(error);
        self.next_position();
    }

    /// Fails the whole read. Otherwise the records of a busy range would hide the error for good.
    pub(super) fn abort(&mut self, error: Reason) {
        self.slices.clear();
        (self.count, self.lost_offsets, self.expired_offsets, self.remaining) = (0, 0, 0, 0);
        self.failed = Some(error);
    }

    pub(super) fn next_position(&mut self) {
        self.remaining = self.remaining.saturating_sub(self.positions[self.index].span.size());
        self.index = (self.index + 1) % self.positions.len();
    }

    /// Continues at the positions in `new`, which replaced the current one after a split or merge.
    pub(super) fn on_positions_replaced(&mut self, new: std::ops::Range<usize>) {
        // Revisit spans that this pass has already covered, because they now refer to a different range.
        let size: u64 = self.positions[new.clone()].iter().map(|position| position.span.size()).sum();
        let total: u64 = self.positions.iter().map(|position| position.span.size()).sum();
        self.index = new.start;
        self.remaining = (self.remaining + size).min(total);
    }

    /// Starts a new pass at other positions for the same keys.
    pub(super) fn restart_at(&mut self, positions: Vec<SpanPosition>) {
        let added = positions.len().saturating_sub(self.positions.len());
        self.bytes_max = self.bytes_max.saturating_sub(added * POSITION_TOKEN_BYTES_MAX);
        self.index %= positions.len().max(1);
        self.positions = positions;
        self.rescan_all();
    }

    /// Takes what fits from a slice that starts at the current position and returns the remainder.
    pub(super) fn take(
        &mut self,
        slice: BatchSlice,
        filter: Option<&KeyFilter>,
    ) -> Result<BatchSlice, MalformedBatch> {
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

/// The additional memory that decompressing `records` takes.
pub(super) fn decompressed_bytes(compression: types::Compression, records: &Bytes) -> usize {
    if compression.is_none() { 0 } else { crate::write::records::uncompressed_len(compression, records) }
}
