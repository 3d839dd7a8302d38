//! Computes each range's backlog from a group's positions.
//!
//! Follows each position into descendant ranges, and divides a range's offsets into those unread for some
//! keys (partial) and those unread for all keys (full). No records are read here; `count` resolves the
//! partial stretch.
//!
//! ```text
//! offsets of a range    0         from a    from b          end
//! keys of span a        read      unread ---------------------
//! keys of span b        read                unread -----------
//!                                 partial   full
//! ```

use std::ops::Range;

use metadata::vnode::Live;
use peer::message::group::RangeOutcomes;
use types::collections::{SharedSort, SortedMap};
use types::cursor::SpanPosition;
use types::lineage::Walk;
use types::{KeySpan, Offset, RangeId, RangeSeq};

use super::progress::scale;
use crate::native::positions;
use crate::read::Withheld;
use crate::write::Gaps;

/// A key span and its first unread offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpanStart {
    pub(super) span: KeySpan,
    pub(super) from: Offset,
}

/// The unread part of one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RangeBacklog {
    pub(super) range: RangeSeq,
    span: KeySpan,
    /// The lowest position, which may be below the stored offsets.
    pub(super) position: Offset,
    /// Sorted by span.
    pub(super) starts: Vec<SpanStart>,
    /// Offsets that are unread for only some keys. May be empty.
    pub(super) partial: Range<Offset>,
    /// Offsets that are unread for all keys, from the end of `partial` to the last known end.
    pub(super) full: Range<Offset>,
    /// Offsets of `partial` and of `full` that lie in gaps, and so hold no records.
    gaps: (u64, u64),
    /// The part of `gaps` that the range has jumped. `outcomes` count none of it.
    jumped: u64,
    pub(super) empty: EmptyPrefix,
    /// What follows `full`. It counts as lag, but the group cannot be expected to read it.
    pub(super) withheld: Option<Withheld>,
    /// What a share group has done with these offsets.
    pub(super) outcomes: RangeOutcomes,
    /// Its unfinished records that wait for their time.
    pub(super) delayed: u64,
}

/// The start of [`RangeBacklog::full`] that is known to hold no record. No consumer need ever commit it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EmptyPrefix {
    pub(super) end: Offset,
    /// Its offsets outside gaps.
    pub(super) offsets: u64,
}

impl RangeBacklog {
    /// An upper bound on the number of unread records.
    pub(super) fn upper_bound(&self) -> u64 {
        self.partial.end.since(self.partial.start) - self.gaps.0 + self.full_records()
    }

    /// Takes the offsets that a share group has finished or delays out of a count of unread `records`.
    pub(super) fn less_finished(&self, records: u64) -> u64 {
        // These are not among the `records`, and may be finished or not.
        let empty = self.gaps.0 + self.gaps.1 - self.jumped + self.empty.offsets;
        let finished = self.outcomes.finished.saturating_sub(empty);
        let unfinished = self.outcomes.unfinished.saturating_sub(empty);
        // The outcomes may be newer than the known end.
        records.saturating_sub(finished).max(unfinished.min(records)).saturating_sub(self.delayed)
    }

    pub(super) fn withheld_offsets(&self) -> u64 {
        self.withheld.map_or(0, |withheld| withheld.offsets)
    }

    /// The number of records that are unread for all keys.
    pub(super) fn full_records(&self) -> u64 {
        (self.full.end.since(self.full.start) - self.gaps.1).saturating_sub(self.empty.offsets)
    }

    /// The number of unread records if keys are spread evenly.
    pub(super) fn estimate(&self) -> u64 {
        let share = |start: &SpanStart| {
            scale(self.partial.end.0.saturating_sub(start.from.0), start.span.size(), self.span.size())
        };
        let unread = self.starts.iter().map(share).sum::<u64>() + self.full_records();
        self.less_finished(unread.min(self.upper_bound()))
    }

    /// Whether the upper bound is the exact count.
    pub(super) fn is_exact(&self) -> bool {
        self.partial.is_empty() && !self.outcomes.is_estimate
    }

    /// The first offset that may be unread.
    pub(super) fn first(&self) -> Offset {
        if self.partial.is_empty() { self.full.start } else { self.partial.start }
    }

    fn new(range: RangeSeq, span: KeySpan, mut starts: Vec<SpanStart>, stored: Range<Offset>) -> Self {
        let position = starts.iter().map(|slice| slice.from).min().unwrap_or(stored.end);
        for slice in &mut starts {
            // Expired records are not part of the backlog.
            slice.from = slice.from.max(stored.start).min(stored.end);
        }
        starts.shared_sort_by_key(|slice| slice.span.start());
        let partial_start = starts.iter().map(|slice| slice.from).min().unwrap_or(stored.end);
        let covered: u64 = starts.iter().map(|slice| slice.span.size()).sum();
        let full_start = if covered == span.size() {
            starts.iter().map(|slice| slice.from).max().unwrap_or(stored.end)
        } else {
            stored.end
        };
        let partial = partial_start..full_start;
        let full = full_start..stored.end;
        let empty = EmptyPrefix { end: full_start, offsets: 0 };
        let outcomes = RangeOutcomes::default();
        Self {
            range,
            span,
            position,
            starts,
            partial,
            full,
            gaps: (0, 0),
            jumped: 0,
            empty,
            withheld: None,
            outcomes,
            delayed: 0,
        }
    }
}

/// The backlog of every range that the positions are in or will reach, in id order. `stored` returns a
/// range's readable offsets.
pub(crate) fn backlog(
    topic: Live<'_>,
    committed: &[SpanPosition],
    stored: impl Fn(RangeId) -> Range<Offset>,
) -> Vec<RangeBacklog> {
    let mut starts: SortedMap<RangeSeq, Vec<SpanStart>> = SortedMap::new();
    let mut walk = Walk::default();
    walk.extend(positions::leave_removed(topic, &positions::complete(topic, committed)));
    while let Some(position) = walk.pop_oldest() {
        let Some(range) = topic.range(position.range) else { continue };
        for span in range.expired_keys.divide(position.span) {
            let from = if range.expired_keys.covers(span) { range.sealed_end } else { position.next };
            starts.entry(position.range).or_default().push(SpanStart { span, from });
        }
        for &seq in topic.children_of(position.range) {
            let Some(child) = topic.range(seq) else { continue };
            walk.push_part(SpanPosition { range: seq, span: child.span, next: Offset::ZERO }, position.span);
        }
    }
    let range_backlog = |(seq, starts)| {
        let id = topic.range_id(seq);
        let range = topic.range(seq)?;
        let backlog = RangeBacklog::new(seq, range.span, starts, stored(id));
        let gaps = |offsets: &Range<Offset>| {
            let lost = Gaps::between(topic.vnode(), id, offsets.clone()).offsets();
            lost + topic.vnode().jumped(id, offsets.clone())
        };
        let jumped = topic.vnode().jumped(id, backlog.partial.start..backlog.full.end);
        Some(RangeBacklog { gaps: (gaps(&backlog.partial), gaps(&backlog.full)), jumped, ..backlog })
    };
    starts.into_iter().filter_map(range_backlog).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn span_start(start: u64, end: u64, from: u64) -> SpanStart {
        SpanStart { span: KeySpan::new(start, end).unwrap(), from: Offset(from) }
    }

    fn summarize(starts: Vec<SpanStart>) -> (u64, u64, u64) {
        let span = KeySpan::new(0, 16).unwrap();
        let backlog = RangeBacklog::new(RangeSeq(1), span, starts, Offset(10)..Offset(50));
        assert_eq!(backlog.partial.end, backlog.full.start);
        (backlog.first().0, backlog.partial.end.since(backlog.partial.start), backlog.upper_bound())
    }

    #[test]
    fn backlog_of_full_span_is_clamped_to_stored_offsets() {
        assert_eq!(summarize(vec![span_start(0, 16, 20)]), (20, 0, 30));
        assert_eq!(summarize(vec![span_start(0, 16, 3)]), (10, 0, 40), "expired records do not count");
        assert_eq!(
            summarize(vec![span_start(0, 16, 99)]),
            (50, 0, 0),
            "a position past the known end has zero lag"
        );
    }

    #[test]
    fn spans_at_different_offsets_leave_a_partial_stretch() {
        assert_eq!(summarize(vec![span_start(8, 16, 30), span_start(0, 8, 20)]), (20, 10, 30));
        assert_eq!(summarize(vec![span_start(8, 16, 30), span_start(0, 8, 30)]), (30, 0, 20));
    }

    #[test]
    fn finished_offsets_are_no_lag_but_never_hide_an_unfinished_one() {
        let lag = |finished, unfinished, empty| {
            let span = KeySpan::new(0, 16).unwrap();
            let starts = vec![span_start(0, 16, 20)];
            let mut backlog = RangeBacklog::new(RangeSeq(1), span, starts, Offset(10)..Offset(50));
            backlog.outcomes = RangeOutcomes { finished, unfinished, is_estimate: false };
            backlog.empty.offsets = empty;
            backlog.estimate()
        };
        assert_eq!(lag(12, 1, 0), 18);
        assert_eq!(lag(35, 2, 0), 2, "the known end is stale");
        assert_eq!(lag(12, 1, 5), 18, "an empty offset may also be finished");
    }

    #[test]
    fn single_subspan_has_only_a_partial_backlog() {
        assert_eq!(summarize(vec![span_start(0, 8, 20)]), (20, 30, 30));
    }
}
