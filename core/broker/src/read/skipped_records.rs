//! Counts and logs the records that readers skip because they expired or were lost.
//!
//! A reader whose position is below the retained log continues at the first retained record. That is not an
//! error.
//!
//! Invariants:
//! - A skip is counted once per consumer group, and once for all readers without a group, however often it
//!   repeats before a commit. If more records expire in between, only the new ones are added.
//! - Skipped corruption is reported to the reader every time, or stops it if `stop_at_loss` is set.
//! - The history is bounded, so a skip that was evicted from it is counted again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use metadata::vnode::Segment;
use types::cursor::SpanPosition;
use types::{GroupName, Instant, Offset, RangeId, RangeSeq, SegmentId, TopicId};
use wire::Reason;

use super::positions;
use super::state::Read;
use crate::api::maintenance_config::{LogEvent, SkipOrigin};
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::InternalEvent;
use crate::write::Gaps;

/// Maximum number of corrupt offset spans remembered.
const CORRUPT_SPANS_MAX: usize = 256;

/// Identifies a skip by its reader and starting position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SkipKey {
    topic: TopicId,
    group: Option<GroupName>,
    range: RangeSeq,
    /// Start and end of the reader's key span.
    span: (u64, u64),
    from: Offset,
}

/// Deduplicates skip counts and throttles their log messages.
#[derive(Debug, Default)]
pub(crate) struct SkipTracker {
    /// Exclusive end of the offsets already counted for each skip.
    counted: BTreeMap<SkipKey, Offset>,
    /// Keys of `counted`, oldest first.
    order: VecDeque<SkipKey>,
    throttles: BTreeMap<(TopicId, Option<GroupName>), LogThrottle>,
    /// Offset spans that are corrupt in every replica, oldest first.
    corrupt: VecDeque<(SegmentId, Offset, Offset)>,
}

#[derive(Debug)]
struct LogThrottle {
    logged_at: Instant,
    /// Skips not logged since `logged_at`.
    suppressed: u64,
}

impl SkipTracker {
    /// Records a skip and returns how many of its offsets were not counted before.
    fn count(&mut self, key: SkipKey, to: Offset, skips_max: usize) -> u64 {
        if let Some(counted) = self.counted.get_mut(&key) {
            let new = to.0.saturating_sub(counted.0);
            *counted = (*counted).max(to);
            return new;
        }
        while self.order.len() >= skips_max.max(1)
            && let Some(oldest) = self.order.pop_front()
        {
            self.counted.remove(&oldest);
        }
        let new = to.0.saturating_sub(key.from.0);
        self.order.push_back(key.clone());
        self.counted.insert(key, to);
        new
    }

    /// Remembers an unrecoverable span for diagnostics.
    pub(crate) fn record_corruption(&mut self, segment: SegmentId, from: Offset, to: Offset) {
        if self.corrupt.contains(&(segment, from, to)) {
            return;
        }
        if self.corrupt.len() >= CORRUPT_SPANS_MAX {
            self.corrupt.pop_front();
        }
        self.corrupt.push_back((segment, from, to));
    }

    /// If a message about `read` may be logged now, returns the number suppressed since the previous one.
    fn throttle_log(
        &mut self,
        read: (TopicId, Option<GroupName>),
        now: Instant,
        interval: Duration,
        max: usize,
    ) -> Option<u64> {
        if let Some(throttle) = self.throttles.get_mut(&read) {
            if now.since(throttle.logged_at) < interval {
                throttle.suppressed = throttle.suppressed.saturating_add(1);
                return None;
            }
            throttle.logged_at = now;
            return Some(std::mem::take(&mut throttle.suppressed));
        }
        if self.throttles.len() >= max.max(1) {
            // Evict the least recently logged reader.
            let oldest = self
                .throttles
                .iter()
                .min_by_key(|(_, throttle)| throttle.logged_at)
                .map(|(read, _)| read.clone());
            oldest.map(|oldest| self.throttles.remove(&oldest));
        }
        self.throttles.insert(read, LogThrottle { logged_at: now, suppressed: 0 });
        Some(0)
    }

    /// Counts the expired records that a reader without a position passed by starting at the earliest
    /// positions.
    pub(super) fn count_skips_at_start(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        group: Option<GroupName>,
    ) {
        let vnode = ctx.meta.state_for(topic);
        let skips = vnode.ranges_of(topic).filter_map(|(id, range)| {
            let to = vnode.segments_of(id).next().map_or(range.sealed_end, |(_, segment)| segment.start);
            let from = SpanPosition { range: id.seq, span: range.span, next: Offset::ZERO };
            (to > from.next).then(|| (from, to, Gaps::between(vnode, id, from.next..to)))
        });
        let start = positions::resolve(&[], &[], vnode.full_span_of(topic).as_slice());
        let removed = vnode.topic(topic).into_iter().flat_map(|row| row.unread_removed(&start));
        let skips = removed.map(|(from, to)| (from, to, Gaps::default())).chain(skips);
        for (from, to, gaps) in skips.collect::<Vec<_>>() {
            self.log_skip(ctx, (topic, group.clone()), SkipOrigin::Start, from, to, gaps);
        }
    }

    /// Moves a reader out of all removed ranges, and counts the offsets that it had not read there as expired.
    pub(super) fn skip_removed_ranges(&mut self, ctx: &mut Context, read: &mut Read) {
        let vnode = ctx.meta.state_for(read.id);
        let unread = vnode.topic(read.id).into_iter().flat_map(|row| row.unread_removed(&read.positions));
        let unread: Vec<_> = unread.collect();
        probe!("read: a reader has missed records of a removed range", !unread.is_empty());
        read.restart_at(positions::leave_removed(vnode, read.id, &read.positions));
        for (from, to) in unread {
            self.record_skip(ctx, read, from, to, Gaps::default());
        }
    }

    /// Moves a reader from `position` to `to`, over offsets that are in no segment. Returns `false` if it
    /// must stop there instead, in which case it has gone on to its next range, or if its scan ends there.
    pub(super) fn skip_absent_records(
        &mut self,
        ctx: &mut Context,
        read: &mut Read,
        position: SpanPosition,
        to: Offset,
    ) -> bool {
        let range = RangeId { topic: read.id, seq: position.range };
        let to = read.scan.until.map_or(to, |until| to.min(until));
        let gaps = Gaps::between(ctx.meta.state_for(range.topic), range, position.next..to);
        self.skip_or_stop(ctx, read, position, to, gaps) && read.scan.until != Some(to)
    }

    fn skip_or_stop(
        &mut self,
        ctx: &mut Context,
        read: &mut Read,
        position: SpanPosition,
        to: Offset,
        gaps: Gaps,
    ) -> bool {
        if gaps.offsets() > 0 && ctx.rt.config.retention.stop_at_loss {
            read.fail_range(Reason::DataLoss);
            return false;
        }
        self.record_skip(ctx, read, position, to, gaps);
        read.move_to(to);
        true
    }

    /// Moves a reader past records of a sealed segment that no replica has intact.
    pub(super) fn skip_corrupt_records(
        &mut self,
        ctx: &mut Context,
        read: &mut Read,
        segment: SegmentId,
        from: Offset,
        resumes: Offset,
    ) {
        let end = ctx.meta.state_for(segment.range.topic).segment(segment).and_then(Segment::end);
        let to = end.map_or(resumes, |end| resumes.min(end));
        ctx.emit(InternalEvent::ReadFailed(segment));
        match read.current() {
            Some((range, position)) if range == segment.range && position.next == from && to > from => {
                self.record_corruption(segment, from, to);
                let to = read.scan.until.map_or(to, |until| to.min(until));
                self.skip_or_stop(ctx, read, position, to, Gaps { records: to.since(from), reserved: 0 });
            }
            // The reader has moved, or there is no later offset to resume at.
            _ => read.fail_range(Reason::Storage),
        }
    }

    /// The corrupt spans of `range` that readers have skipped, as (segment, start, exclusive end).
    pub(super) fn corrupt_spans(
        &self,
        ctx: &Context,
        range: RangeId,
    ) -> impl Iterator<Item = (SegmentId, Offset, Offset)> {
        let of_range = move |(segment, ..): &(SegmentId, Offset, Offset)| {
            segment.range == range && ctx.meta.contains_segment(*segment)
        };
        self.corrupt.iter().copied().filter(of_range)
    }

    fn record_skip(
        &mut self,
        ctx: &mut Context,
        read: &mut Read,
        position: SpanPosition,
        to: Offset,
        gaps: Gaps,
    ) {
        let lost = if gaps.reserved > 0 { wire::response::Page::LOST_UNKNOWN } else { gaps.records };
        read.lost_offsets = read.lost_offsets.saturating_add(lost);
        let expired = to.since(position.next).saturating_sub(gaps.offsets());
        read.expired_offsets = read.expired_offsets.saturating_add(expired);
        if read.scan.until.is_some() {
            // Someone is browsing. No consumer has missed these records, so no alert should fire.
            return;
        }
        let origin = if read.positioned { SkipOrigin::Cursor } else { SkipOrigin::Start };
        self.log_skip(ctx, (read.id, read.group.clone()), origin, position, to, gaps);
    }

    fn log_skip(
        &mut self,
        ctx: &mut Context,
        (topic, group): (TopicId, Option<GroupName>),
        origin: SkipOrigin,
        position: SpanPosition,
        to: Offset,
        gaps: Gaps,
    ) {
        let range = RangeId { topic, seq: position.range };
        let span = (position.span.start(), position.span.end());
        let key = SkipKey { topic, group: group.clone(), range: position.range, span, from: position.next };
        let (skips_max, interval) =
            (ctx.rt.config.retention.skips_max, ctx.rt.config.retention.skip_log_interval);
        let offsets = self.count(key, to, skips_max);
        if offsets == 0 {
            return;
        }
        let offsets = offsets.saturating_sub(gaps.reserved);
        // For a reader of part of a range, the count is only an upper bound.
        let vnode = ctx.meta.state_for(topic);
        let whole =
            vnode.range(range).map(|it| it.span).or_else(|| vnode.topic(topic)?.removed_span(range.seq));
        let exact = whole == Some(position.span);
        let suppressed = self.throttle_log((topic, group.clone()), ctx.rt.now, interval, skips_max);
        ctx.rt.log_maintenance(LogEvent::Skipped {
            topic: ctx.meta.topic_display_name(topic),
            group: group.map(|group| types::name::escape(group.as_bytes())),
            range,
            to,
            offsets,
            lost: gaps.records.min(offsets),
            lost_unknown: gaps.reserved > 0,
            origin,
            exact,
            suppressed,
        });
    }
}

/// The start of a topic's retained records. A new reader that starts here has missed nothing.
pub(crate) fn earliest_positions(ctx: &Context, topic: TopicId) -> Vec<SpanPosition> {
    let vnode = ctx.meta.state_for(topic);
    let start_of = |position: SpanPosition| {
        let range = RangeId { topic, seq: position.range };
        let first = vnode.segments_of(range).next().map(|(_, segment)| segment.start);
        let start = first.or_else(|| Some(vnode.range(range)?.sealed_end))?;
        // Lost records are reported even to a new reader.
        (Gaps::between(vnode, range, Offset::ZERO..start).offsets() == 0).then_some((start, first.is_none()))
    };
    let is_gone = |position| start_of(position).is_some_and(|(_, is_empty)| is_empty);
    let mut all: Vec<_> =
        vnode.full_span_of(topic).into_iter().flat_map(|all| vnode.roots_in(topic, all)).collect();
    let mut index = 0;
    while let Some(&position) = all.get(index) {
        all[index].next = start_of(position).map_or(Offset::ZERO, |(start, _)| start);
        let children = if is_gone(position) {
            positions::advance_to_children(vnode, topic, &mut all, index, is_gone)
        } else {
            None
        };
        index = children.map_or(index + 1, |children| children.start);
    }
    all
}

/// The range's sealed end, if all offsets from `next` up to it are gone. `None` if there are no such
/// offsets or some are still stored.
pub(super) fn end_of_expired(ctx: &Context, range: RangeId, next: Offset) -> Option<Offset> {
    let vnode = ctx.meta.state_for(range.topic);
    let end = vnode.range(range)?.sealed_end;
    // Do not wait for a record in the active segment, which may stay empty for a long time.
    (end > next && vnode.segment_at(range, next).is_none_or(|(_, entry)| entry.start >= end)).then_some(end)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId(1);

    fn key(from: u64) -> SkipKey {
        SkipKey { topic: TOPIC, group: None, range: RangeSeq(0), span: (0, 4), from: Offset(from) }
    }

    #[test]
    fn repeated_skip_counts_only_new_offsets() {
        let mut skips = SkipTracker::default();
        assert_eq!(skips.count(key(3), Offset(10), 8), 7);
        assert_eq!(skips.count(key(3), Offset(10), 8), 0);
        assert_eq!(skips.count(key(3), Offset(12), 8), 2);
        assert_eq!(skips.count(key(3), Offset(11), 8), 0, "stale metadata does not cause double counting");
        let other = SkipKey { group: Some(GroupName::new(b"g").unwrap()), ..key(3) };
        assert_eq!(skips.count(other, Offset(10), 8), 7, "another reader");
    }

    #[test]
    fn evicted_skip_is_counted_again() {
        let mut skips = SkipTracker::default();
        for from in 0..100 {
            assert_eq!(skips.count(key(from), Offset(100), 8), 100 - from);
            assert!(skips.counted.len() <= 8 && skips.order.len() == skips.counted.len());
        }
        assert_eq!(skips.count(key(99), Offset(100), 8), 0);
        assert_eq!(skips.count(key(0), Offset(100), 8), 100);
    }

    #[test]
    fn log_is_throttled_per_reader() {
        let (mut skips, interval) = (SkipTracker::default(), Duration::from_secs(1));
        let mut try_log = |at: u64, topic: u128| {
            skips.throttle_log((TopicId(topic), None), Instant(at * 1000), interval, 2)
        };
        assert_eq!(try_log(0, 1), Some(0));
        assert_eq!((try_log(10, 1), try_log(999, 1)), (None, None));
        assert_eq!(try_log(1000, 1), Some(2));
        assert_eq!(try_log(1001, 2), Some(0), "another reader");
        assert_eq!(try_log(1002, 3), Some(0), "the least recently logged reader is evicted");
        assert_eq!(try_log(1003, 1), Some(0));
    }
}
