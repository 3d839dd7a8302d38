//! The work list for moving positions through a topic's splits and merges.
//!
//! A child has a higher number than its parents. A walk that takes positions in range order therefore has all
//! parts of a range at hand when it gets there, and continues with them as one. Otherwise every part that a
//! split ever made would pass through the rest of the history on its own.

use std::collections::BTreeMap;

use crate::cursor::SpanPosition;
use crate::{KeySpan, RangeSeq};

/// Positions with disjoint spans, in range order.
#[derive(Debug, Default)]
pub struct Walk(BTreeMap<(RangeSeq, u64), SpanPosition>);

impl Walk {
    /// Adds a position, and joins it with neighbours that are at the same offset of the same range.
    pub fn push(&mut self, mut position: SpanPosition) {
        loop {
            let key = (position.range, position.span.start() ^ position.span.size());
            let buddy = self.0.get(&key).filter(|buddy| buddy.next == position.next);
            let Some(span) = buddy.and_then(|buddy| buddy.span.merge(position.span)) else { break };
            self.0.remove(&key);
            position.span = span;
        }
        self.0.insert((position.range, position.span.start()), position);
    }

    /// Adds the part of `position` that lies in `keys`, if there is one.
    pub fn push_part(&mut self, position: SpanPosition, keys: KeySpan) {
        // If two aligned blocks overlap, one contains the other.
        let span = if position.span.covers(keys) { keys } else { position.span };
        if keys.covers(span) {
            self.push(SpanPosition { span, ..position });
        }
    }

    /// The next position of a walk toward the children.
    pub fn pop_oldest(&mut self) -> Option<SpanPosition> {
        self.0.pop_first().map(|(_, position)| position)
    }

    /// The next position of a walk toward the parents.
    pub fn pop_newest(&mut self) -> Option<SpanPosition> {
        self.0.pop_last().map(|(_, position)| position)
    }
}

impl Extend<SpanPosition> for Walk {
    fn extend<I: IntoIterator<Item = SpanPosition>>(&mut self, positions: I) {
        positions.into_iter().for_each(|position| self.push(position));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Offset;

    fn at(range: u64, start: u64, end: u64, next: u64) -> SpanPosition {
        SpanPosition { range: RangeSeq(range), span: KeySpan::new(start, end).unwrap(), next: Offset(next) }
    }

    #[test]
    fn only_buddies_at_the_same_place_are_joined() {
        let mut walk = Walk::default();
        walk.extend([at(5, 2, 4, 0), at(5, 1, 2, 0), at(5, 4, 8, 1), at(4, 8, 12, 0), at(6, 12, 16, 0)]);
        walk.push_part(at(5, 0, 8, 0), KeySpan::new(0, 1).unwrap());
        walk.push_part(at(7, 16, 32, 0), KeySpan::new(0, 1).unwrap());
        assert_eq!(walk.pop_newest(), Some(at(6, 12, 16, 0)));
        let rest: Vec<_> = std::iter::from_fn(|| walk.pop_oldest()).collect();
        assert_eq!(rest, [at(4, 8, 12, 0), at(5, 0, 4, 0), at(5, 4, 8, 1)]);
    }
}
