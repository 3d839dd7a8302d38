//! Remembers offsets that have no record for a reader of committed records, so that a read that has failed or
//! timed out gets further when it is retried.
//!
//! An interval stays true: an abort is final, a key keeps its hash, and compaction only removes records. Only an
//! undetected loss assigns an offset again, and does so in another segment, which invalidates the interval.

use std::ops::Range;

use types::collections::SortedMap;
use types::{KeySpan, Offset, RangeId, SegmentId};

/// Above this, the less recently used half is dropped.
const INTERVALS_MAX: usize = 16_384;

/// A range, and the keys that were looked for in it. `None` is all keys.
type Source = (RangeId, Option<KeySpan>);

/// Consecutive offsets that were read without finding a record.
#[derive(Debug)]
pub(crate) struct EmptyInterval {
    pub(crate) source: Source,
    pub(crate) offsets: Range<Offset>,
    /// The segment of the last offset.
    pub(crate) segment: SegmentId,
}

impl EmptyInterval {
    fn is_valid(&self, segment_at: &impl Fn(RangeId, Offset) -> Option<SegmentId>) -> bool {
        segment_at(self.source.0, Offset(self.offsets.end.0 - 1)) == Some(self.segment)
    }
}

#[derive(Debug, Default)]
pub(crate) struct EmptyIntervals {
    /// Each with its last use. Those of one source neither overlap nor touch.
    by_end: SortedMap<(Source, Offset), (EmptyInterval, u64)>,
    uses: u64,
}

impl EmptyIntervals {
    /// The end of the interval that contains `offset`.
    pub(crate) fn end_of(
        &mut self,
        source: Source,
        offset: Offset,
        segment_at: impl Fn(RangeId, Offset) -> Option<SegmentId>,
    ) -> Option<Offset> {
        let (_, (found, used)) = self.by_end.range_mut((source, offset)..).next()?;
        if found.source != source || !found.offsets.contains(&offset) || !found.is_valid(&segment_at) {
            return None;
        }
        self.uses += 1;
        *used = self.uses;
        Some(found.offsets.end)
    }

    pub(crate) fn insert(
        &mut self,
        mut new: EmptyInterval,
        segment_at: impl Fn(RangeId, Offset) -> Option<SegmentId>,
    ) {
        if !new.is_valid(&segment_at) {
            return;
        }
        while let Some((&key, (old, _))) = self.by_end.range((new.source, new.offsets.start)..).next()
            && old.source == new.source
            && old.offsets.start <= new.offsets.end
        {
            if old.is_valid(&segment_at) {
                new.offsets.start = new.offsets.start.min(old.offsets.start);
                if old.offsets.end > new.offsets.end {
                    new.offsets.end = old.offsets.end;
                    new.segment = old.segment;
                }
            }
            self.by_end.remove(&key);
        }
        self.uses += 1;
        self.by_end.insert((new.source, new.offsets.end), (new, self.uses));
        if self.by_end.len() > INTERVALS_MAX {
            let mut uses: Vec<u64> = self.by_end.values().map(|(_, used)| *used).collect();
            let median = *uses.select_nth_unstable(INTERVALS_MAX / 2).1;
            self.by_end.retain(|_, (_, used)| *used > median);
        }
        assert!(self.by_end.len() <= INTERVALS_MAX, "the number of intervals is bounded");
    }

    pub(super) fn check_invariants(&self) {
        let mut previous: Option<&EmptyInterval> = None;
        for (key, (interval, _)) in &self.by_end {
            assert_eq!(*key, (interval.source, interval.offsets.end), "an interval is filed under its end");
            if let Some(previous) = previous
                && previous.source == interval.source
            {
                assert!(previous.offsets.end < interval.offsets.start, "intervals neither overlap nor touch");
            }
            previous = Some(interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{RangeSeq, SegmentSeq, TopicId};

    use super::*;

    const RANGE: RangeId = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
    const FIRST: SegmentId = SegmentId { range: RANGE, seq: SegmentSeq(0) };
    const SECOND: SegmentId = SegmentId { range: RANGE, seq: SegmentSeq(1) };

    fn insert(known: &mut EmptyIntervals, keys: Option<KeySpan>, offsets: Range<u64>, segment: SegmentId) {
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        known.insert(EmptyInterval { source: (RANGE, keys), offsets, segment }, |_, _| Some(segment));
    }

    fn next(known: &mut EmptyIntervals, keys: Option<KeySpan>, offset: u64, segment: SegmentId) -> u64 {
        known.end_of((RANGE, keys), Offset(offset), |_, _| Some(segment)).map_or(offset, |end| end.0)
    }

    #[test]
    fn interval_covers_only_its_offsets_and_keys() {
        let known = &mut EmptyIntervals::default();
        let keys = KeySpan::new(0, 2);
        for offsets in [6..8, 1..2, 3..5, 2..3, 3..4] {
            insert(known, keys, offsets, FIRST);
        }
        insert(known, None, 0..1, FIRST);
        assert_eq!([0, 1, 4, 5, 6, 8].map(|at| next(known, keys, at, FIRST)), [0, 5, 5, 5, 8, 8]);
        assert_eq!([0, 2].map(|at| next(known, None, at, FIRST)), [1, 2]);
    }

    #[test]
    fn offsets_that_are_assigned_again_are_read() {
        let known = &mut EmptyIntervals::default();
        insert(known, None, 0..5, FIRST);
        assert_eq!(next(known, None, 0, SECOND), 0);
        insert(known, None, 5..7, SECOND);
        assert_eq!([0, 5].map(|at| next(known, None, at, SECOND)), [0, 7]);
    }

    #[test]
    fn interval_in_use_outlasts_the_others() {
        let known = &mut EmptyIntervals::default();
        for start in (0..).step_by(2).take(INTERVALS_MAX + 1) {
            insert(known, None, start..start + 1, FIRST);
            assert_eq!(next(known, None, 0, FIRST), 1);
        }
        assert_eq!(known.by_end.len(), INTERVALS_MAX / 2);
    }
}
