//! Computes how much of a range all consumer groups have consumed, from their committed positions.
//!
//! For any key, range numbers increase with each split or merge. A position in a higher-numbered range
//! therefore means that this range is fully consumed for those keys. A position in a lower-numbered range, or
//! no position, means that it is unread.

use metadata::vnode::{Range, Vnode};
use types::cursor::SpanPosition;
use types::{KeySpan, Offset, RangeId};

/// The offset below which every consumer group has committed the range, or `None` if the topic has no groups.
/// Linear in the total number of positions.
pub(super) fn consumed_by_all(vnode: &Vnode, id: RangeId, range: &Range) -> Option<Offset> {
    let groups = vnode.groups_of(id.topic);
    groups.map(|group| consumed_up_to(vnode.positions(id.topic, group), id, range.span)).min()
}

/// The offset below which one group has committed the range. `positions` must be sorted and disjoint.
fn consumed_up_to(positions: &[SpanPosition], id: RangeId, span: KeySpan) -> Offset {
    let mut consumed = Offset(u64::MAX);
    let mut covered = span.start();
    let first = positions.partition_point(|position| position.span.end() <= span.start());
    for position in positions[first..].iter().take_while(|position| position.span.start() < span.end()) {
        if position.span.start() > covered || position.range < id.seq {
            return Offset::ZERO;
        }
        if position.range == id.seq {
            consumed = consumed.min(position.next);
        }
        covered = position.span.end();
    }
    if covered < span.end() { Offset::ZERO } else { consumed }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::{RangeSeq, TopicId};

    use super::*;

    fn position(range: u64, start: u64, end: u64, next: u64) -> SpanPosition {
        SpanPosition { range: RangeSeq(range), span: KeySpan::new(start, end).unwrap(), next: Offset(next) }
    }

    fn consumed(positions: &[SpanPosition]) -> u64 {
        let id = RangeId { topic: TopicId(1), seq: RangeSeq(4) };
        consumed_up_to(positions, id, KeySpan::new(16, 32).unwrap()).0
    }

    #[test]
    fn slowest_span_determines_progress() {
        assert_eq!(consumed(&[position(4, 16, 32, 7)]), 7);
        assert_eq!(consumed(&[position(4, 16, 24, 7), position(4, 24, 32, 3)]), 3);
        assert_eq!(
            consumed(&[position(2, 0, 16, 0), position(4, 16, 32, 7), position(9, 32, 64, 0)]),
            7,
            "positions outside the span are ignored"
        );
    }

    #[test]
    fn descendant_means_consumed_and_ancestor_means_unread() {
        assert_eq!(consumed(&[position(5, 16, 24, 0), position(6, 24, 32, 0)]), u64::MAX);
        assert_eq!(consumed(&[position(5, 16, 24, 0), position(4, 24, 32, 9)]), 9);
        assert_eq!(consumed(&[position(8, 0, 64, 0)]), u64::MAX, "the range was merged into a larger one");
        assert_eq!(consumed(&[position(0, 0, 64, 1000)]), 0);
        assert_eq!(consumed(&[position(5, 16, 24, 0), position(3, 24, 32, 9)]), 0);
    }

    #[test]
    fn uncovered_keys_count_as_unread() {
        assert_eq!(consumed(&[]), 0);
        assert_eq!(consumed(&[position(4, 16, 24, 7)]), 0);
        assert_eq!(consumed(&[position(4, 24, 32, 7)]), 0);
        assert_eq!(consumed(&[position(4, 16, 20, 7), position(4, 24, 32, 7)]), 0);
        assert_eq!(consumed(&[position(4, 0, 16, 7), position(4, 32, 64, 7)]), 0);
    }
}
