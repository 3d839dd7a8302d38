//! Counts and logs the records that readers skip because they expired or were lost.
//!
//! A reader whose position is below the retained log continues at the first retained record. That is not an
//! error.
//!
//! Invariants:
//! - A skip is counted once per consumer group, and once for all readers without a group, however often it
//!   repeats before a commit. If more records expire in between, only the new ones are added.
//! - A Kafka client names no group, so the accepted losses that it passes are counted and logged per user.
//! - A native reader gets an event for each loss that it passes.
//! - The history is bounded, so a skip that was evicted from it is counted again.

use std::collections::VecDeque;
use std::time::Duration;

use types::collections::SortedMap;
use types::cursor::SpanPosition;
use types::{GroupName, Instant, Offset, RangeId, RangeSeq, TopicId};

use crate::api::maintenance_config::{LogEvent, SkipOrigin};
use crate::context::Context;
use crate::read::Gap;

/// Who skips: a topic, and a consumer group or a Kafka user, if any.
type Skipper = (TopicId, Option<GroupName>, Option<String>);

/// Identifies a skip by its reader and starting position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SkipKey {
    skipper: Skipper,
    range: RangeSeq,
    /// Start and end of the reader's key span.
    span: (u64, u64),
    from: Offset,
}

/// Deduplicates skip counts and throttles their log messages.
#[derive(Debug, Default)]
pub(crate) struct SkipTracker {
    /// Exclusive end of the offsets already counted for each skip.
    counted: SortedMap<SkipKey, Offset>,
    /// Keys of `counted`, oldest first.
    order: VecDeque<SkipKey>,
    throttles: SortedMap<Skipper, LogThrottle>,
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

    /// If a message about `read` may be logged now, returns the number suppressed since the previous one.
    fn throttle_log(&mut self, read: Skipper, now: Instant, interval: Duration, max: usize) -> Option<u64> {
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

    /// Logs that a reader stops at lost records, for a protocol that cannot tell its client why.
    pub(crate) fn log_stop(&mut self, ctx: &mut Context, range: RangeId, offset: Offset) {
        let config = &ctx.rt.config.retention;
        if self
            .throttle_log((range.topic, None, None), ctx.rt.now, config.skip_log_interval, config.skips_max)
            .is_none()
        {
            return;
        }
        let holder = ctx.meta.state_for(range.topic).segments_of(range).rfind(|(_, it)| it.start <= offset);
        if let Some((segment, _)) = holder {
            let detail =
                "records are lost, and Kafka consumers stop here; see `malachi topic accept-loss`".to_owned();
            ctx.log(crate::api::action::LogEvent::ReadFailed { segment, offset, detail });
        }
    }

    pub(crate) fn log_skip(
        &mut self,
        ctx: &mut Context,
        skipper: Skipper,
        origin: SkipOrigin,
        position: SpanPosition,
        Gap { next: to, expired, lost, reserved, .. }: Gap,
    ) {
        // The gap of a withdrawn loss has no records.
        if expired == 0 && lost == 0 && reserved == 0 {
            return;
        }
        let (topic, group, user) = skipper.clone();
        let range = RangeId { topic, seq: position.range };
        let span = (position.span.start(), position.span.end());
        let key = SkipKey { skipper: skipper.clone(), range: position.range, span, from: position.next };
        let skips_max = ctx.rt.config.retention.skips_max;
        let interval = ctx.rt.config.retention.skip_log_interval;
        let offsets = self.count(key, to, skips_max);
        if offsets == 0 {
            return;
        }
        let offsets = offsets.saturating_sub(reserved).min(expired.saturating_add(lost));
        // For a reader of part of a range, the count is only an upper bound.
        let vnode = ctx.meta.state_for(topic);
        let whole =
            vnode.range(range).map(|it| it.span).or_else(|| vnode.stored(topic)?.removed_span(range.seq));
        let exact = whole == Some(position.span);
        let suppressed = self.throttle_log(skipper, ctx.rt.now, interval, skips_max);
        ctx.rt.log_maintenance(LogEvent::Skipped {
            topic: ctx.meta.topic_display_name(topic),
            group: group.map(|group| types::name::escape(group.as_bytes())),
            user,
            range,
            to,
            offsets,
            lost: lost.min(offsets),
            lost_unknown: reserved > 0,
            origin,
            exact,
            suppressed,
        });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId(1);

    fn key(from: u64) -> SkipKey {
        SkipKey { skipper: (TOPIC, None, None), range: RangeSeq(0), span: (0, 4), from: Offset(from) }
    }

    #[test]
    fn repeated_skip_counts_only_new_offsets() {
        let mut skips = SkipTracker::default();
        assert_eq!(skips.count(key(3), Offset(10), 8), 7);
        assert_eq!(skips.count(key(3), Offset(10), 8), 0);
        assert_eq!(skips.count(key(3), Offset(12), 8), 2);
        assert_eq!(skips.count(key(3), Offset(11), 8), 0, "stale metadata does not cause double counting");
        let other = SkipKey { skipper: (TOPIC, Some(GroupName::new(b"g").unwrap()), None), ..key(3) };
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
        let mut skips = SkipTracker::default();
        let interval = Duration::from_secs(1);
        let mut try_log = |at: u64, topic: u128| {
            skips.throttle_log((TopicId(topic), None, None), Instant(at * 1000), interval, 2)
        };
        assert_eq!(try_log(0, 1), Some(0));
        assert_eq!((try_log(10, 1), try_log(999, 1)), (None, None));
        assert_eq!(try_log(1000, 1), Some(2));
        assert_eq!(try_log(1001, 2), Some(0), "another reader");
        assert_eq!(try_log(1002, 3), Some(0), "the least recently logged reader is evicted");
        assert_eq!(try_log(1003, 1), Some(0));
    }
}
