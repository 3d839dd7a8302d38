//! Arithmetic on reader positions across splits and merges.
//!
//! Each key belongs to a chain of ranges over time. A [`SpanPosition`] records, for one span of keys, which
//! range of that chain the reader is in and at which offset. A split or merge therefore never changes a
//! reader's progress, only how its spans are grouped.
//!
//! ```text
//! keys        0        1        2        3
//! range 0     ################################   root
//! ranges 1,2  ################|###############   after a split
//! positions   [range 0, next 7][range 2, next 4]
//! ```

use metadata::vnode::Live;
use types::cursor::SpanPosition;
use types::{KeySpan, Offset, RangeSeq};

use crate::probe::probe;

/// The initial range, which covers the entire keyspace unless the topic is fixed. Its row may have been removed.
const ROOT: RangeSeq = RangeSeq(0);

/// Builds positions that cover `spans`, taking each key from `preferred`, else `fallback`, else the start of
/// the topic.
///
/// All inputs must be sorted and disjoint. The result is too, and is coalesced.
pub(crate) fn resolve(
    preferred: &[SpanPosition],
    fallback: &[SpanPosition],
    spans: &[KeySpan],
) -> Vec<SpanPosition> {
    let mut positions = Vec::with_capacity(spans.len());
    for span in spans {
        cover(preferred, *span, &mut positions, &mut |gap, positions| {
            cover(fallback, gap, positions, &mut |gap, positions| {
                positions.push(SpanPosition { range: ROOT, span: gap, next: Offset::ZERO });
            });
        });
    }
    coalesce(positions)
}

/// Like [`resolve`], for positions to read from. A fixed topic starts in one range per partition, and has no
/// range for the rest of its keyspace.
pub(crate) fn resolve_in(
    topic: Live<'_>,
    preferred: &[SpanPosition],
    fallback: &[SpanPosition],
    spans: &[KeySpan],
) -> Vec<SpanPosition> {
    let mut preferred = preferred.to_vec();
    topic.narrow(&mut preferred);
    let positions = resolve(&preferred, fallback, spans);
    if !topic.has_partition_slots() {
        return positions;
    }
    let divide = |at: SpanPosition| {
        topic.partitions_in(at.span).map(move |it| SpanPosition {
            range: it.root,
            span: it.span,
            // A position from before the first growth spans the added partitions too.
            next: if it.root == at.range { at.next } else { Offset::ZERO },
        })
    };
    positions.into_iter().flat_map(divide).collect()
}

/// `known`, and the start of the topic for all other keys.
pub(crate) fn complete(topic: Live<'_>, known: &[SpanPosition]) -> Vec<SpanPosition> {
    resolve_in(topic, known, &[], &[topic.full_span()])
}

/// Whether some of the topic's keys have no position.
pub(crate) fn is_partial(topic: Live<'_>, positions: &[SpanPosition]) -> bool {
    let covered: u64 = positions.iter().map(|position| position.span.size()).sum();
    covered < topic.covered_size()
}

/// The parts of `positions` that are further on than `others`. Both must be sorted and disjoint.
pub(crate) fn ahead_of(positions: &[SpanPosition], others: &[SpanPosition]) -> Vec<SpanPosition> {
    let mut ahead = Vec::new();
    for own in positions {
        for other in resolve(others, &[], &[own.span]) {
            // A child always has a higher number than its parents.
            if (own.range, own.next) > (other.range, other.next) {
                ahead.push(SpanPosition { span: other.span, ..*own });
            }
        }
    }
    coalesce(ahead)
}

/// The earlier position of each key. Both must be sorted, and cover the same keys.
pub(crate) fn earlier_of(positions: &[SpanPosition], others: &[SpanPosition]) -> Vec<SpanPosition> {
    let mut earlier = Vec::new();
    for own in positions {
        for other in resolve(others, &[], &[own.span]) {
            let is_earlier = (own.range, own.next) < (other.range, other.next);
            earlier.push(if is_earlier { SpanPosition { span: other.span, ..*own } } else { other });
        }
    }
    coalesce(earlier)
}

/// Appends the parts of `known` that lie in `span`, and calls `missing` for each uncovered block.
fn cover(
    known: &[SpanPosition],
    span: KeySpan,
    positions: &mut Vec<SpanPosition>,
    missing: &mut dyn FnMut(KeySpan, &mut Vec<SpanPosition>),
) {
    let mut at = span.start();
    let first = known.partition_point(|position| position.span.end() <= span.start());
    for position in known[first..].iter().take_while(|position| position.span.start() < span.end()) {
        // If two aligned blocks overlap, one contains the other.
        let inside = if position.span.covers(span) { span } else { position.span };
        for_each_block(at, inside.start(), |gap| missing(gap, positions));
        positions.push(SpanPosition { span: inside, ..*position });
        at = inside.end();
    }
    for_each_block(at, span.end(), |gap| missing(gap, positions));
}

/// Splits `[from, to)` into aligned power-of-two blocks and visits them in order.
fn for_each_block(from: u64, to: u64, mut visit: impl FnMut(KeySpan)) {
    let mut at = from;
    while at < to {
        let aligned = if at == 0 { u64::MAX } else { 1 << at.trailing_zeros() };
        let fits = 1 << (to - at).ilog2();
        let size = aligned.min(fits);
        visit(KeySpan::new(at, at + size).expect("the block is an aligned power of two within a span"));
        at += size;
    }
}

/// Returns the canonical form, merging neighbours that form one aligned block and have the same range and
/// offset.
pub(crate) fn coalesce(positions: impl IntoIterator<Item = SpanPosition>) -> Vec<SpanPosition> {
    let mut out: Vec<SpanPosition> = Vec::new();
    for mut position in positions {
        while let Some(last) = out.last()
            && (last.range, last.next) == (position.range, position.next)
            && let Some(span) = last.span.merge(position.span)
        {
            position.span = span;
            out.pop();
        }
        out.push(position);
    }
    out
}

/// The indices of the positions that overlap `span`.
pub(crate) fn overlapping(positions: &[SpanPosition], span: KeySpan) -> std::ops::Range<usize> {
    let start = positions.partition_point(|position| position.span.end() <= span.start());
    let end = positions.partition_point(|position| position.span.start() < span.end());
    start..end.max(start)
}

/// Moves the positions that are in removed ranges to the start of the oldest ranges that remain for their keys.
pub(crate) fn leave_removed(topic: Live<'_>, positions: &[SpanPosition]) -> Vec<SpanPosition> {
    let mut moved = Vec::with_capacity(positions.len());
    for position in positions {
        if topic.is_range_removed(position.range) {
            moved.extend(topic.roots_in(position.span));
        } else {
            moved.push(*position);
        }
    }
    coalesce(moved)
}

/// Divides the position at `index` if only some of its keys have expired in its range. Returns the range's end if
/// the position that is then at `index` has only expired records before it.
pub(crate) fn separate_expired(
    topic: Live<'_>,
    positions: &mut Vec<SpanPosition>,
    index: usize,
) -> Option<Offset> {
    let position = positions[index];
    let range = topic.range(position.range)?;
    if range.expired_keys.is_empty() || position.next >= range.sealed_end {
        return None;
    }
    let parts = range.expired_keys.divide(position.span).map(|span| SpanPosition { span, ..position });
    positions.splice(index..=index, parts);
    range.expired_keys.covers(positions[index].span).then_some(range.sealed_end)
}

/// Replaces the fully consumed position at `index` with positions in its range's children and returns their
/// indices.
///
/// After a merge, the reader waits until it has consumed its part of both parents, so that it reads the
/// merged range only once. It does not wait for a side that is already in or past the merged range, which a
/// seek or a rebalance can cause.
///
/// Returns `None` while waiting, or if the range has no children.
pub(crate) fn advance_to_children(
    topic: Live<'_>,
    positions: &mut Vec<SpanPosition>,
    index: usize,
    consumed: impl Fn(SpanPosition) -> bool,
) -> Option<std::ops::Range<usize>> {
    let position = positions[index];
    let children = topic.children_of(position.range);
    let (replaced, new) = match *children {
        [] => return None,
        [child] => {
            let span = topic.range(child)?.span;
            let sides = overlapping(positions, span);
            // A child always has a higher number than its parents.
            let is_past = |position: &SpanPosition| position.range >= child;
            let is_done =
                |position: &SpanPosition| topic.children_of(position.range) == [child] && consumed(*position);
            if !positions[sides.clone()].iter().all(|position| is_past(position) || is_done(position)) {
                probe!("read: a reader waits for the other parent of a merge");
                return None;
            }
            probe!(
                "read: a reader follows its other side into a merged range",
                positions[sides.clone()].iter().any(is_past)
            );
            let enter_child = |position: &SpanPosition| match is_past(position) {
                true => *position,
                false => SpanPosition { range: child, next: Offset::ZERO, ..*position },
            };
            let new = coalesce(positions[sides.clone()].iter().map(enter_child));
            (sides, new)
        }
        [..] => {
            let enter_child = |seq: &RangeSeq| {
                let child = topic.range(*seq)?.span;
                let span = if child.covers(position.span) { position.span } else { child };
                position.span.covers(span).then_some(SpanPosition { range: *seq, span, next: Offset::ZERO })
            };
            (index..index + 1, children.iter().filter_map(enter_child).collect())
        }
    };
    let new_end = replaced.start + new.len();
    let start = replaced.start;
    positions.splice(replaced, new);
    Some(start..new_end)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SIZE: u64 = 16;

    fn position(range: u64, start: u64, end: u64, next: u64) -> SpanPosition {
        SpanPosition { range: RangeSeq(range), span: KeySpan::new(start, end).unwrap(), next: Offset(next) }
    }

    /// The (range, offset) for each token of the keyspace.
    fn by_token(positions: &[SpanPosition]) -> Vec<Option<(u64, u64)>> {
        let at = |token: u64| {
            let contains = |entry: &&SpanPosition| entry.span.start() <= token && token < entry.span.end();
            positions.iter().find(contains).map(|position| (position.range.0, position.next.0))
        };
        (0..SIZE).map(at).collect()
    }

    #[test]
    fn ahead_of_keeps_only_the_keys_that_are_further_on() {
        let own = [position(0, 0, 16, 4)];
        let others = [position(0, 0, 4, 6), position(2, 4, 8, 0), position(0, 8, 12, 3)];
        assert_eq!(ahead_of(&own, &others), [position(0, 8, 16, 4)]);
        assert_eq!(ahead_of(&own, &own), []);
    }

    #[test]
    fn earlier_of_decides_for_each_key() {
        let own = [position(0, 0, 16, 4)];
        let others = [position(0, 0, 4, 6), position(2, 4, 8, 0), position(0, 8, 16, 3)];
        let earlier = [position(0, 0, 8, 4), position(0, 8, 16, 3)];
        assert_eq!(earlier_of(&own, &others), earlier);
        assert_eq!(earlier_of(&others, &own), earlier);
    }

    prop_compose! {
        /// Positions over randomly halved spans, with some omitted.
        fn arb_positions()(
            cuts in prop::collection::vec(any::<u8>(), 0..12),
            values in prop::collection::vec((0_u64..3, 0_u64..3, any::<bool>()), 13),
        ) -> Vec<SpanPosition> {
            let mut spans = vec![KeySpan::new(0, SIZE).unwrap()];
            for cut in cuts {
                let at = usize::from(cut) % spans.len();
                if let Some((low, high)) = spans[at].split() {
                    spans.splice(at..=at, [low, high]);
                }
            }
            let positions = spans.into_iter().zip(values);
            positions
                .filter(|(_, (_, _, keep))| *keep)
                .map(|(span, (range, next, _))| SpanPosition { range: RangeSeq(range), span, next: Offset(next) })
                .collect()
        }
    }

    proptest! {
        #[test]
        fn resolve_uses_first_source_that_covers_each_token(
            first in arb_positions(), second in arb_positions(), spans in arb_positions(),
        ) {
            let spans: Vec<KeySpan> = spans.iter().map(|position| position.span).collect();
            let positions = resolve(&first, &second, &spans);
            prop_assert!(positions.is_sorted_by(|a, b| a.span.end() <= b.span.start()));
            let first = by_token(&first);
            let second = by_token(&second);
            for (token, actual) in (0..).zip(by_token(&positions)) {
                let assigned = spans.iter().any(|span| span.start() <= token && token < span.end());
                let at = usize::try_from(token).unwrap();
                let expected = first[at].or(second[at]).or(Some((0, 0))).filter(|_| assigned);
                prop_assert_eq!(actual, expected, "token {}", token);
            }
        }

        #[test]
        fn coalesce_is_canonical(positions in arb_positions(), cuts in prop::collection::vec(any::<u8>(), 0..6)) {
            let canonical = coalesce(positions.iter().copied());
            prop_assert_eq!(by_token(&canonical), by_token(&positions));
            // Splitting spans does not change the canonical form.
            let mut cut = positions;
            for at in cuts {
                if cut.is_empty() { break; }
                let at = usize::from(at) % cut.len();
                let position = cut[at];
                if let Some((low, high)) = position.span.split() {
                    cut.splice(at..=at, [SpanPosition { span: low, ..position }, SpanPosition { span: high, ..position }]);
                }
            }
            prop_assert_eq!(coalesce(cut), canonical);
        }

        #[test]
        fn overlapping_returns_exactly_the_overlaps(positions in arb_positions(), blocks in arb_positions()) {
            for block in blocks {
                let found = overlapping(&positions, block.span);
                for (index, position) in positions.iter().enumerate() {
                    let overlaps = position.span.start() < block.span.end() && block.span.start() < position.span.end();
                    prop_assert_eq!(found.contains(&index), overlaps);
                }
            }
        }
    }

    #[test]
    fn unaligned_neighbours_are_not_coalesced() {
        let middle = [position(0, 4, 8, 5), position(0, 8, 12, 5)];
        assert_eq!(coalesce(middle), middle);
        assert_eq!(
            coalesce([position(0, 0, 4, 5), position(0, 4, 8, 5), position(0, 8, 16, 5)]),
            [position(0, 0, 16, 5)]
        );
    }
}
