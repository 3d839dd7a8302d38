//! Collects the records for one fetch or stream push, by reading at each position of a cursor in turn.
//!
//! Invariants:
//! - A position advances past a record only when that record is delivered, or reported as skipped.
//! - A failed read leaves its position unchanged, and fails the fetch unless other ranges returned records.
//! - A position enters a range's children only at the range's final end.
//! - A range that is being downloaded delays no other, and never looks like the end.
//! - If the location fails a range, the records of other ranges do not hide that.
//! - An empty page is cut short for time only if its cursor has moved, and its client does not take it for the end.

mod page;
mod passing;

use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::Absent;
use types::collections::{SortedMap, SortedSet};
use types::cursor::{CursorMember, FIXED_TOKEN_BYTES_MAX, POSITION_TOKEN_BYTES_MAX, SpanPosition};
use types::{GroupName, Instant, KeySpan, Offset, RangeId, RangeSeq, ResetEpoch, TopicId};
use wire::Reason;

use self::page::Page;
use super::consume::{Deps, reason_of};
use super::lookup::Lookup;
use super::positions;
use crate::api::maintenance_config::SkipOrigin;
use crate::api::request::Scan;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::probe::probe;
use crate::read::{Caller, EmptyInterval, Found, Gap, Keys};
use crate::runtime::tags::read::ReadError;
use crate::skips::SkipTracker;

/// Generous allowance for the envelope and counts in a response.
const OVERHEAD_BYTES: usize = 128;
/// How long a read without records waits for the location.
const DOWNLOAD_WAIT: Duration = Duration::from_secs(9);
/// How long a page grows after its first record. Many slow reads would outlast the client's timeout on every retry.
const FILL_TIME: Duration = Duration::from_secs(1);
/// How long an empty page passes batches without a record for it, for the same reason.
const PASS_TIME: Duration = Duration::from_secs(4);

/// A read in progress: the consumer's positions and the records collected so far.
#[derive(Debug)]
pub(crate) struct CursorRead {
    pub(super) name: Bytes,
    pub(crate) topic: TopicId,
    pub(super) group: Option<GroupName>,
    /// The member and the epoch to put in the cursor.
    pub(crate) member: Option<CursorMember>,
    pub(crate) reset_epoch: ResetEpoch,
    pub(super) caller: Caller,
    origin: SkipOrigin,
    /// Sorted and disjoint.
    positions: Vec<SpanPosition>,
    /// The keys that the positions cover. Set by the first wait.
    keys: Keys,
    /// Index of the position being read.
    index: usize,
    /// Size of the keyspace still to visit in this pass, including the current position's span.
    remaining: u64,
    page: Page,
    first_record_at: Option<Instant>,
    count_max: u32,
    /// The bytes that the key filter may scan before the read returns its progress even without records.
    pub(super) filtered_bytes_max: u64,
    /// When the empty page began or last passed batches. `None` for a stream, which has no timeout.
    pub(super) passed_at: Option<Instant>,
    pass_time: Duration,
    /// What the empty page has passed, and not yet saved for a retry.
    passed: Vec<EmptyInterval>,
    /// Whether the reader has yet to return the result for the current position.
    is_pending: bool,
    /// Whether skipped offsets are reported at once, even without records.
    pub(super) reports_gaps: bool,
    /// Unset for the older operations, which read a missing topic as an empty one.
    pub(super) reports_deletion: bool,
    /// Whether the client cannot be notified of lost records, and so must not pass them.
    pub(crate) stops_at_loss: bool,
    pub(super) scan: Scan,
    /// Set if the scan is for one record that the client has named by its id.
    pub(super) lookup: Option<Lookup>,
    failed: Option<Reason>,
    /// The positions that were unavailable on the last attempt. Another one in the same range may be readable.
    pub(super) unavailable: SortedSet<(RangeSeq, KeySpan)>,
    /// The keys of the positions that wait for the location, and since when.
    downloads: SortedMap<KeySpan, Instant>,
    /// One of those whose download has failed.
    stalled: Option<KeySpan>,
    /// Whether the client has just been notified of a failed download, so that records now come first.
    pub(super) knows_stall: bool,
    /// Whether the current position has just moved. The records before a failure are delivered first.
    has_advanced: bool,
}

impl CursorRead {
    /// Creates a reader at `positions` that starts with the one at index `rotation`, modulo their number. That
    /// should be random: a counter could stay in step with consumers that alternate, and leave out a range for good.
    pub(crate) fn new(
        (name, topic): (Bytes, TopicId),
        group: Option<GroupName>,
        positions: Vec<SpanPosition>,
        rotation: usize,
        count_max: u32,
        mut caller: Caller,
    ) -> Self {
        let cursor = FIXED_TOKEN_BYTES_MAX + positions.len() * POSITION_TOKEN_BYTES_MAX;
        caller.allowance.bytes_max = caller.allowance.bytes_max.saturating_sub(OVERHEAD_BYTES + cursor);
        let has_moved = positions.iter().any(|at| at.range > RangeSeq(0) || at.next > Offset::ZERO);
        let mut read = Self {
            name,
            topic,
            group,
            member: None,
            reset_epoch: ResetEpoch::ZERO,
            caller,
            origin: if has_moved { SkipOrigin::Cursor } else { SkipOrigin::Start },
            index: rotation % positions.len().max(1),
            positions,
            keys: None,
            remaining: 0,
            page: Page::default(),
            first_record_at: None,
            count_max,
            filtered_bytes_max: u64::MAX,
            passed_at: None,
            pass_time: Duration::ZERO,
            passed: Vec::new(),
            is_pending: false,
            reports_gaps: false,
            reports_deletion: true,
            stops_at_loss: false,
            scan: Scan::default(),
            lookup: None,
            failed: None,
            unavailable: SortedSet::new(),
            downloads: SortedMap::new(),
            stalled: None,
            knows_stall: false,
            has_advanced: false,
        };
        read.rescan_all();
        read
    }

    /// Starts after the position that filled the consumer's previous page, so that ranges take turns. A cursor
    /// without that position is another consumer's.
    pub(crate) fn continue_after(&mut self, filled_by: Option<SpanPosition>) {
        if let Some(index) = filled_by.and_then(|last| self.positions.iter().position(|at| *at == last)) {
            self.index = (index + 1) % self.positions.len();
        }
    }

    /// Collects records until the response is full or due, or the data ends. After `Pending`, the owner calls this
    /// again when its tag comes back.
    pub(crate) fn collect(&mut self, deps: &mut Deps<'_>, skips: &mut SkipTracker) -> Poll<()> {
        if self.scan.until == Some(Offset::ZERO) {
            self.leave_removed_ranges(deps.ctx, skips);
        }
        if self.scan.span.is_none() {
            self.follow_first_growth(&deps.ctx.meta);
        }
        // Of a fixed topic, each position has one slot. The coordinator gives a member its new partitions.
        if self.member.is_none()
            && self.scan.span.is_none()
            && self.positions.last().is_some_and(|at| at.span.size() == 1)
        {
            self.enter_added_partitions(&deps.ctx.meta);
        }
        self.caller.skips_downloads = self.scan.until.is_none();
        while let Some((range, _)) = self.current().or_else(|| self.recheck()) {
            let expired = self.expired_keys(&deps.ctx.meta);
            let position = self.positions[self.index];
            if expired.is_none()
                && let Some(end) = self.passed_end(deps, range, position)
            {
                self.move_to(end);
                continue;
            }
            let found = match expired {
                Some(gap) => Ok(Found::Gap(gap)),
                None => ready!(self.read_range(deps, range, position)),
            };
            let since = self.downloads.remove(&position.span).unwrap_or(deps.ctx.rt.now);
            self.stalled.take_if(|span| found.is_ok() && *span == position.span);
            match found {
                Ok(Found::Batches(batches)) => {
                    let index = self.index;
                    self.take_batches(deps, range, batches);
                    let next = self.positions[index].next;
                    if self.is_empty() && next > position.next {
                        self.on_passed(deps, range, position, next);
                    }
                }
                Ok(Found::Gap(_)) if self.ends_before_gap() => break,
                Ok(Found::Gap(gap)) => self.skip(deps.ctx, skips, gap),
                Ok(Found::End) => self.next_position(),
                Ok(Found::Replaced) if self.lookup.is_some() => self.next_position(),
                Ok(Found::Replaced) => self.enter_children(deps),
                Ok(Found::Removed) => match self.scan.until {
                    // The scan was planned before the removal, and reads the later ranges by itself.
                    Some(until) => {
                        let topic =
                            deps.ctx.meta.resolve(self.topic).expect("the range was just found in it");
                        let gap = Gap::expired(topic.vnode(), range, position.next..until);
                        self.skip(deps.ctx, skips, gap);
                    }
                    None => self.leave_removed_ranges(deps.ctx, skips),
                },
                Ok(Found::OverBudget) => break,
                Err(ReadError::Unavailable) => {
                    self.unavailable.insert((range.seq, position.span));
                    self.next_position();
                }
                Err(error @ (ReadError::Downloading | ReadError::ObjectStoreUnavailable))
                    if self.caller.skips_downloads =>
                {
                    if !self.has_advanced
                        && !self.knows_stall
                        && (deps.ctx.replicas.remote.take_failure(range, position.next)
                            || error == ReadError::ObjectStoreUnavailable)
                    {
                        self.stalled = Some(position.span);
                    }
                    self.downloads.insert(position.span, since);
                    self.caller.await_download();
                    // A pass that keeps waiting for failed replicas repeats until it has an error.
                    if since.plus(DOWNLOAD_WAIT) <= deps.ctx.rt.now {
                        self.time_out_downloads(deps.ctx.rt.now);
                    }
                    self.next_position();
                }
                Err(ReadError::BeyondEnd) => self.abort(Reason::PositionBeyondEnd),
                Err(ReadError::ObjectUnreadable) if !self.has_advanced => {
                    self.abort(Reason::ObjectUnreadable)
                }
                Err(error) => self.fail_range(reason_of(error)),
            }
            self.save_passed(deps);
            let now = deps.ctx.rt.now;
            if !self.is_empty() && now.since(*self.first_record_at.get_or_insert(now)) >= FILL_TIME {
                break;
            }
        }
        if !self.is_empty() && self.stalled.is_some_and(|span| self.downloads.contains_key(&span)) {
            self.abort(Reason::ObjectStoreUnavailable);
        }
        Poll::Ready(())
    }

    /// The rest of the range, if the keys of the current position have expired in it. The position is divided if
    /// only some of them have.
    fn expired_keys(&mut self, meta: &Catalog) -> Option<Gap> {
        // A pending read must be repeated as it was. A scan of a span keeps its one position, and filters instead.
        if self.is_pending || self.scan.span.is_some() {
            return None;
        }
        let before = self.positions[self.index];
        let count = self.positions.len();
        let end =
            positions::separate_expired(meta.resolve(self.topic).ok()?, &mut self.positions, self.index);
        let added = self.positions.len() - count;
        if added > 0 || end.is_some() {
            let allowance = &mut self.caller.allowance;
            allowance.bytes_max = allowance.bytes_max.saturating_sub(added * POSITION_TOKEN_BYTES_MAX);
            self.downloads.remove(&before.span);
            self.unavailable.remove(&(before.range, before.span));
        }
        let end = end?.min(self.scan.until.unwrap_or(Offset(u64::MAX)));
        let range = RangeId { topic: self.topic, seq: before.range };
        Some(Gap::expired(meta.resolve(self.topic).ok()?.vnode(), range, before.next..end))
    }

    /// Until when the read waits for the location, whatever wait the client has asked for.
    pub(super) fn download_deadline(&self) -> Option<Instant> {
        self.downloads
            .values()
            .max()
            .filter(|_| !self.hit_filter_limit())
            .map(|since| since.plus(DOWNLOAD_WAIT))
    }

    pub(super) fn time_out_downloads(&mut self, now: Instant) {
        if self.download_deadline().is_some_and(|deadline| deadline <= now) {
            self.failed.get_or_insert(Reason::ObjectStoreUnavailable);
        }
    }

    fn read_range(
        &mut self,
        deps: &mut Deps<'_>,
        range: RangeId,
        SpanPosition { span, next: from, .. }: SpanPosition,
    ) -> Poll<Result<Found, ReadError>> {
        // The name was resolved before this node saw the deletion. A new read would find the same records in
        // every recheck, and never end.
        let absent = deps.ctx.meta.resolve(self.topic).err();
        if let Some(absent) = absent
            && !self.is_pending
        {
            return Poll::Ready(self.without_topic(absent));
        }
        // Its retry has a backoff.
        if self.unavailable.remove(&(range.seq, span)) && self.caller.is_recheck() {
            deps.reader.retry_later(deps.ctx, range);
            return Poll::Ready(Err(ReadError::Unavailable));
        }
        let until = self.scan.until.unwrap_or(Offset(u64::MAX));
        // Among many ranges, some have always just rolled, and a round trip for each would hold up all the others.
        // A range's first segment is worth the wait, so that a new consumer's first page is complete.
        self.caller.skips_unknown_watermark =
            self.reports_gaps && self.caller.waits && !self.is_empty() && from > Offset::ZERO;
        let count = self.count_max - self.page.count;
        // A scan with an end may want far less than its range has.
        self.caller.wanted_records = if self.scan.until.is_none() { count } else { 0 };
        let mut result = deps.reader.read(deps.ctx, deps.writer, &mut self.caller, range, from..until);
        if let Poll::Ready(Ok(Found::Batches(batches))) = &result
            && let Ok(topic) = deps.ctx.meta.resolve(self.topic)
            && let Some(filter) = self.key_filter(topic, range)
            && deps.reader.index_keys(deps.ctx, &mut self.caller, batches, filter, count).is_pending()
        {
            result = Poll::Pending;
        }
        self.is_pending = result.is_pending();
        if self.is_pending {
            let (before, after) = self.positions.split_at(self.index);
            let mut remaining = self.remaining;
            let rest_of_pass = after.iter().chain(before).map_while(|at| {
                let more = remaining > 0;
                remaining = remaining.saturating_sub(at.span.size());
                more.then_some((RangeId { seq: at.range, ..range }, at.next, at.span))
            });
            deps.reader.prefetch(deps.ctx, deps.writer, &mut self.caller, rest_of_pass.skip(1));
        } else if let Some(absent) = absent {
            return Poll::Ready(self.without_topic(absent));
        }
        result
    }

    /// What a read finds once its topic is absent.
    fn without_topic(&self, absent: Absent) -> Result<Found, ReadError> {
        match absent {
            Absent::Gone if !self.reports_deletion => Ok(Found::End),
            Absent::Gone | Absent::NotLoaded => Err(absent.into()),
        }
    }

    /// Waits for new records. This must directly follow a `collect` that found none.
    pub(crate) fn wait(&mut self, deps: &mut Deps<'_>, deadline: Option<Instant>) {
        // The final pass has no recheck, so it may have missed a range's retry while it waited for another range.
        if self.caller.final_deadline().is_some() {
            for &(seq, _) in &self.unavailable {
                deps.reader.retry_later(deps.ctx, RangeId { topic: self.topic, seq });
            }
        }
        let keys = self.keys.get_or_insert_with(|| self.positions.iter().map(|at| at.span).collect());
        deps.reader.wait(deps.ctx, self.name.clone(), Some(keys.clone()), deadline, self.caller.tag);
    }

    /// Starts a new pass over the positions that overlap `span`, or over all of them.
    pub(crate) fn rescan(&mut self, span: Option<KeySpan>) {
        self.failed = None;
        self.caller.start_pass();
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

    /// Starts another pass, and returns its first range, if the read would otherwise wait for a wake-up that
    /// it may have missed.
    fn recheck(&mut self) -> Option<(RangeId, SpanPosition)> {
        if self.has_news() || self.failed.is_some() || !self.caller.start_recheck() {
            return None;
        }
        self.rescan_all();
        self.current()
    }

    /// Makes a stream report gaps, and see all records acknowledged before `ticket` was issued.
    pub(crate) fn enable_notices(&mut self, ticket: u64) {
        (self.reports_gaps, self.caller.announces_end, self.caller.ticket) = (true, true, ticket);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.page.count == 0
    }

    /// Whether there are records to deliver or a gap to report.
    pub(crate) fn has_news(&self) -> bool {
        !self.is_empty()
            || (self.reports_gaps
                && self.downloads.is_empty()
                && (self.page.expired > 0 || self.page.lost > 0))
            || (self.lookup.is_some() && self.page.first_empty.is_some())
    }

    /// Why a range could not be read.
    pub(crate) fn failed(&self) -> Option<Reason> {
        let is_unavailable = |at: &SpanPosition| self.unavailable.contains(&(at.range, at.span));
        let unavailable = !self.unavailable.is_empty() && self.positions.iter().any(is_unavailable);
        let unavailable = unavailable || self.download_deadline().is_some();
        self.failed.or(unavailable.then_some(Reason::Unavailable))
    }

    /// The error for a read that ends without records, if that is one.
    pub(super) fn error_if_empty(&self) -> Option<Reason> {
        match self.failed() {
            None if self.lookup.is_some() && (self.page.expired > 0 || self.page.first_empty.is_some()) => {
                Some(Reason::RecordExpired)
            }
            None | Some(Reason::PositionBeyondEnd) if self.lookup.is_some() => Some(Reason::NoSuchRecord),
            failed => failed,
        }
    }

    /// Whether the fetch has passed so many bytes, or for so long, that it returns its progress even without records.
    pub(crate) fn hit_filter_limit(&self) -> bool {
        // After a failure, an empty page becomes an error, which would discard the progress.
        let is_due = self.pass_time >= PASS_TIME && self.failed.is_none() && self.unavailable.is_empty();
        // Only these readers continue after an empty page whose cursor has moved.
        (is_due && self.reports_gaps) || self.page.filtered_bytes > self.filtered_bytes_max
    }

    pub(crate) fn positions(&self) -> &[SpanPosition] {
        &self.positions
    }

    /// The range to read next, or `None` if the pass is complete or the response is full.
    fn current(&self) -> Option<(RangeId, SpanPosition)> {
        let allowance = &self.caller.allowance;
        let full =
            self.page.count >= self.count_max || (allowance.bytes >= allowance.bytes_max && !self.is_empty());
        let more = self.remaining > 0 && !full && !(self.hit_filter_limit() && self.is_empty());
        let position = *self.positions.get(self.index)?;
        let more = more && self.scan.until.is_none_or(|until| position.next < until);
        more.then_some((RangeId { topic: self.topic, seq: position.range }, position))
    }

    fn move_to(&mut self, next: Offset) {
        let position = &mut self.positions[self.index];
        assert!(next >= position.next, "{position:?} cannot move back to {next:?}");
        position.next = next;
        self.has_advanced = true;
    }

    /// Records an error and moves on, leaving the current position unchanged.
    fn fail_range(&mut self, error: Reason) {
        self.failed = Some(error);
        self.next_position();
    }

    /// Fails the whole read. Otherwise the records of a busy range would hide the error for good.
    fn abort(&mut self, error: Reason) {
        (self.page, self.remaining, self.failed) = (Page::default(), 0, Some(error));
    }

    fn next_position(&mut self) {
        self.has_advanced = false;
        self.remaining = self.remaining.saturating_sub(self.positions[self.index].span.size());
        self.index = (self.index + 1) % self.positions.len();
    }

    /// Follows a split or merge, unless the other parent of a merge is still to be read.
    fn enter_children(&mut self, deps: &Deps<'_>) {
        let Ok(topic) = deps.ctx.meta.resolve(self.topic) else {
            return self.fail_range(Reason::Unavailable);
        };
        let consumed = |at: SpanPosition| {
            deps.reader.is_consumed(deps.ctx, deps.writer, topic.range_id(at.range), at.next)
        };
        let new = positions::advance_to_children(topic, &mut self.positions, self.index, consumed);
        let Some(new) = new else { return self.next_position() };
        // Revisit spans that this pass has already covered, because they now refer to a different range.
        let size: u64 = self.positions[new.clone()].iter().map(|position| position.span.size()).sum();
        let total: u64 = self.positions.iter().map(|position| position.span.size()).sum();
        self.index = new.start;
        self.remaining = (self.remaining + size).min(total);
    }

    /// Restricts a read that began before its topic's first growth to partition 0.
    fn follow_first_growth(&mut self, meta: &Catalog) {
        if meta.narrow(self.topic, &mut self.positions) {
            self.page.set_span(self.positions[0].span);
            self.restart_at(self.positions.clone());
        }
    }

    fn enter_added_partitions(&mut self, meta: &Catalog) {
        if let Ok(topic) = meta.resolve(self.topic)
            && topic.is_fixed()
            && topic.partition_count() > self.positions.len()
        {
            self.restart_at(positions::complete(topic, &self.positions));
        }
    }

    fn restart_at(&mut self, positions: Vec<SpanPosition>) {
        let added = positions.len().saturating_sub(self.positions.len());
        let allowance = &mut self.caller.allowance;
        allowance.bytes_max = allowance.bytes_max.saturating_sub(added * POSITION_TOKEN_BYTES_MAX);
        self.index %= positions.len().max(1);
        (self.positions, self.keys) = (positions, None);
        self.downloads.clear();
        self.rescan_all();
    }

    /// Starts a new pass outside all removed ranges. The offsets that were not read there count as expired.
    fn leave_removed_ranges(&mut self, ctx: &mut Context, skips: &mut SkipTracker) {
        let Ok(topic) = ctx.meta.resolve(self.topic) else { return };
        let with_gap = |(from, to): (SpanPosition, Offset)| {
            let range = RangeId { topic: self.topic, seq: from.range };
            (from, Gap::expired(topic.vnode(), range, from.next..to))
        };
        let unread: Vec<_> = topic.unread_removed(&self.positions).map(with_gap).collect();
        probe!("read: a reader has missed records of a removed range", !unread.is_empty());
        let positions = positions::leave_removed(topic, &self.positions);
        self.restart_at(positions);
        for (from, gap) in unread {
            self.report_gap(ctx, skips, from, gap);
        }
    }

    /// A page does not say where its gaps are, so a consumer that fails at one takes none of the page's records.
    fn ends_before_gap(&self) -> bool {
        let is_intact = self.page.expired == 0 && self.page.lost == 0;
        // A position that starts at the gap reports it, or a busy range could hide it for good.
        self.reports_gaps && self.has_advanced && !self.is_empty() && is_intact
    }

    fn skip(&mut self, ctx: &mut Context, skips: &mut SkipTracker, gap: Gap) {
        if gap.is_open_loss() && (self.stops_at_loss || ctx.rt.config.settings().stop_at_loss) {
            return self.fail_range(Reason::DataLoss);
        }
        self.report_gap(ctx, skips, self.positions[self.index], gap);
        self.move_to(gap.next);
    }

    fn report_gap(&mut self, ctx: &mut Context, skips: &mut SkipTracker, from: SpanPosition, gap: Gap) {
        self.page.add_gap(gap);
        // With `until`, someone is browsing. No consumer has missed these records, so no alert should fire.
        if self.scan.until.is_none() {
            skips.log_skip(ctx, (self.topic, self.group.clone(), None), self.origin, from, gap);
        }
    }
}
