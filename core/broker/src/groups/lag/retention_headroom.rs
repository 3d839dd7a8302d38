//! Forecasts when retention will delete records that a consumer has not read.
//!
//! For each unread segment, compares the time at which the age or size limit will delete it with the time at
//! which the consumer will finish it. A consumer that is slower than the producers can also lose records that are not
//! written yet. Assumes that the recent write and commit rates continue.

use metadata::vnode::{Segment, SegmentState, Vnode};
use types::{Offset, RangeId, WallTime};

use super::progress::{Rates, scale};

/// Number of recent sealed segments used to estimate a range's growth rate.
const GROWTH_SAMPLE_SEGMENTS: usize = 8;
/// Segments examined per topic, shared among its ranges. A range with more than its share is sampled.
const SEGMENTS_PER_TOPIC: usize = 4096;
const SEGMENTS_PER_RANGE_MIN: usize = 8;

/// A topic's effective retention settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetentionLimits {
    /// How long unread records are kept after their segment is sealed, in milliseconds.
    pub(crate) age_max: Option<u64>,
    /// Maximum total size of a range's sealed segments.
    pub(crate) bytes_max: Option<u64>,
}

/// A consumer's progress in one range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Consumer {
    /// The first offset it has not read.
    pub(super) next: Offset,
    /// The last known end of the range, exclusive.
    pub(super) end: Offset,
    /// Thousandths of a record per second in this range. `None` if stalled or unknown.
    pub(super) commit_rate: Option<u64>,
}

/// Milliseconds until retention first deletes an unread record, or `None` if that is not expected.
pub(super) fn retention_headroom_ms(
    vnode: &Vnode,
    range: RangeId,
    consumer: Consumer,
    retention: RetentionLimits,
    now: WallTime,
) -> Option<u64> {
    let segments = || vnode.segments_of(range).map(|(_, segment)| segment);
    let (count, bytes) = vnode.range_totals(range);
    let growth = growth_rate(segments());
    let share = (SEGMENTS_PER_TOPIC / vnode.leaf_count_of(range.topic).max(1)).max(SEGMENTS_PER_RANGE_MIN);
    let unread_below = |end| vnode.used(range, consumer.next..end);
    if count <= share {
        return forecast(with_sizes(segments(), bytes), growth, consumer, unread_below, retention, now);
    }
    let sealed = segments().next()?.start..segments().rev().find_map(Segment::end)?;
    let segment_at = |offset| Some(vnode.segment_at(range, offset)?.1);
    let sampled = sample(segment_at, sealed, bytes, consumer, share as u64);
    forecast(sampled, growth, consumer, unread_below, retention, now)
}

/// Milliseconds until a lag that grows at these `rates` is more than retention keeps.
pub(super) fn time_to_outgrow_ms(
    lag: u64,
    rates: Rates,
    retention: RetentionLimits,
    record_bytes: Option<u64>,
) -> Option<u64> {
    let growth = rates.append.checked_sub(rates.commit).filter(|growth| *growth > 0)?;
    let by_age = retention.age_max.map(|age| scale(age, rates.append, 1_000_000));
    let by_size = retention.bytes_max.zip(record_bytes).map(|(limit, each)| limit / each.max(1));
    let kept = by_age.into_iter().chain(by_size).min()?;
    Some(scale(kept.saturating_sub(lag), 1_000_000, growth))
}

/// The stored size of a record in the range's newest sealed segment.
pub(super) fn sealed_record_bytes(vnode: &Vnode, range: RangeId) -> Option<u64> {
    let mut recent = vnode.segments_of(range).rev().take(GROWTH_SAMPLE_SEGMENTS);
    recent.find_map(|(_, segment)| segment.sealed_bytes().checked_div(segment.end()?.since(segment.start)))
}

/// Pairs each segment with the size of itself and all newer ones.
fn with_sizes<'a>(
    segments: impl Iterator<Item = &'a Segment>,
    bytes: u64,
) -> impl Iterator<Item = (&'a Segment, u64)> {
    segments.scan(bytes, |left, segment| {
        Some((segment, std::mem::replace(left, left.saturating_sub(segment.sealed_bytes()))))
    })
}

/// Like [`with_sizes`], for `count` evenly spaced unread offsets. Assumes records of equal size.
fn sample<'a>(
    segment_at: impl Fn(Offset) -> Option<&'a Segment>,
    sealed: std::ops::Range<Offset>,
    bytes: u64,
    consumer: Consumer,
    count: u64,
) -> impl Iterator<Item = (&'a Segment, u64)> {
    let unread = consumer.end.0.saturating_sub(consumer.next.0);
    let records = sealed.end.since(sealed.start);
    (0..count).filter_map(move |n| {
        let segment = segment_at(Offset(consumer.next.0 + scale(unread, n, count)))?;
        Some((segment, scale(bytes, sealed.end.0.saturating_sub(segment.start.0), records)))
    })
}

fn forecast<'a>(
    segments: impl Iterator<Item = (&'a Segment, u64)>,
    growth: Option<u64>,
    consumer: Consumer,
    unread_below: impl Fn(Offset) -> u64,
    retention: RetentionLimits,
    now: WallTime,
) -> Option<u64> {
    let mut deleted_in = 0;
    for (segment, bytes) in segments {
        // The size limit deletes a segment only when it and all newer ones together exceed the limit.
        let spare_bytes = retention.bytes_max.map(|limit| limit.saturating_sub(bytes));
        let is_over = retention.bytes_max.is_some_and(|limit| bytes > limit);
        let end = segment.end().unwrap_or(consumer.end);
        let by_size = match spare_bytes {
            Some(_) if is_over && !segment.is_active() => Some(0),
            Some(left) => {
                growth.filter(|growth| *growth > 0).map(|growth| left.saturating_mul(1000) / growth)
            }
            None => None,
        };
        let by_age = retention.age_max.map(|age_max| {
            let sealed_at = match segment.state {
                SegmentState::Sealed(sealed) => sealed.at.0,
                // A split or a restart can seal it at any moment.
                SegmentState::Active => now.0,
            };
            sealed_at.saturating_add(age_max).saturating_sub(now.0)
        });
        let expires_in = by_size.into_iter().chain(by_age).min()?;
        // A segment is never deleted before an older one.
        deleted_in = expires_in.max(deleted_in);
        if end <= consumer.next {
            continue;
        }
        let left = u128::from(unread_below(end)) * 1_000_000;
        let read_in = consumer
            .commit_rate
            .filter(|commit_rate| *commit_rate > 0)
            .map(|commit_rate| left / u128::from(commit_rate));
        if read_in.is_none_or(|read_in| read_in > u128::from(deleted_in)) {
            return Some(deleted_in);
        }
    }
    None
}

/// The range's recent growth in bytes per second, or `None` if it has no sealed data.
fn growth_rate<'a>(segments: impl DoubleEndedIterator<Item = &'a Segment>) -> Option<u64> {
    let mut bytes = 0_u64;
    let mut first = u64::MAX;
    let mut last = 0;
    for segment in segments.rev().filter(|segment| !segment.is_active()).take(GROWTH_SAMPLE_SEGMENTS) {
        let SegmentState::Sealed(sealed) = segment.state else { continue };
        bytes = bytes.saturating_add(sealed.byte_size);
        (first, last) = (first.min(segment.opened_at.0), last.max(sealed.at.0));
    }
    (bytes > 0).then(|| bytes.saturating_mul(1000) / last.saturating_sub(first).max(1))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use metadata::vnode::Sealed;
    use types::NodeId;

    use super::*;

    /// Segments of ten records and 1,000 bytes, opened one per second from 1,000 ms. The last is active.
    fn segments(sealed_count: u64) -> Vec<Segment> {
        let segment = |n: u64| {
            let at = WallTime((n + 2) * 1000);
            let sealed = Sealed { length: 10, byte_size: 1000, lost: 0, at, summary: None };
            let state = if n < sealed_count { SegmentState::Sealed(sealed) } else { SegmentState::Active };
            Segment {
                start: Offset(n * 10),
                replicas: vec![NodeId(1)],
                opened_at: WallTime((n + 1) * 1000),
                state,
                remote: None,
            }
        };
        (0..=sealed_count).map(segment).collect()
    }

    fn headroom(next: u64, commit_rate: Option<u64>, retention: RetentionLimits, now: u64) -> Option<u64> {
        let segments = segments(4);
        forecast(
            with_sizes(segments.iter(), 4000),
            growth_rate(segments.iter()),
            Consumer { next: Offset(next), end: Offset(45), commit_rate },
            |end| end.0 - next,
            retention,
            WallTime(now),
        )
    }

    #[test]
    fn stalled_consumer_loses_data_when_its_segment_expires() {
        let retention = RetentionLimits { age_max: Some(10_000), ..RetentionLimits::default() };
        assert_eq!(headroom(0, None, retention, 5000), Some(7000), "sealed at 2,000 ms");
        assert_eq!(headroom(10, None, retention, 5000), Some(8000));
        assert_eq!(headroom(0, Some(0), retention, 50_000), Some(0), "the next retention sweep deletes it");
        assert_eq!(headroom(42, None, retention, 5000), Some(10_000), "it could be sealed now");
    }

    #[test]
    fn active_consumer_loses_only_segments_it_cannot_reach_in_time() {
        let retention = RetentionLimits { age_max: Some(10_000), ..RetentionLimits::default() };
        // At 1 record/s, the first segment takes 10 s to read and expires in 7 s.
        assert_eq!(headroom(0, Some(1000), retention, 5000), Some(7000));
        // At 2 records/s, the first is read in time, but the second is finished at 10 s and expires at 8 s.
        assert_eq!(headroom(0, Some(2000), retention, 5000), Some(8000));
        assert_eq!(headroom(0, Some(10_000), retention, 5000), None);
    }

    #[test]
    fn size_limit_deletes_oldest_segments_as_range_grows() {
        // The range holds 4,000 bytes and grows by 1,000 per second.
        let retention =
            |bytes_max| RetentionLimits { bytes_max: Some(bytes_max), ..RetentionLimits::default() };
        assert_eq!(headroom(0, None, retention(3999), 5000), Some(0));
        assert_eq!(headroom(0, None, retention(6000), 5000), Some(2000));
        assert_eq!(
            headroom(20, None, retention(6000), 5000),
            Some(4000),
            "two older segments are deleted first"
        );
        assert_eq!(headroom(0, Some(1_000_000), retention(6000), 5000), None);
    }

    #[test]
    fn samples_start_at_the_consumer_and_have_the_sizes_of_a_full_walk() {
        let segments = segments(1000);
        let consumer = Consumer { next: Offset(2005), end: Offset(10_005), commit_rate: None };
        let segment_at = |offset: Offset| segments.iter().rfind(|segment| segment.start <= offset);
        let samples = sample(segment_at, Offset(0)..Offset(10_000), 1_000_000, consumer, 8);
        assert!(samples.eq(with_sizes(segments.iter(), 1_000_000).skip(200).step_by(100).take(8)));
    }

    #[test]
    fn unlimited_retention_loses_nothing() {
        assert_eq!(headroom(0, None, RetentionLimits::default(), 5000), None);
    }
}
