//! Any part of a keyspace, as the fewest spans that cover it.

use crate::codec::Codec;
use crate::{KeySpan, Position};

/// The spans are sorted and disjoint, and no two are buddies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_canonical)]
pub struct KeySet(Vec<KeySpan>);

impl KeySet {
    pub fn insert(&mut self, mut span: KeySpan) {
        if self.covers(span) {
            return;
        }
        while let Some(merged) = self.0.iter().find_map(|other| other.merge(span)) {
            span = merged;
        }
        self.0.retain(|other| !span.covers(*other));
        let index = self.0.partition_point(|other| other.start() < span.start());
        self.0.insert(index, span);
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[must_use]
    pub fn contains(&self, position: Position) -> bool {
        self.spans_from(position.0.into()).first().is_some_and(|span| span.contains(position))
    }

    /// Whether it has every position of `span`.
    #[must_use]
    pub fn covers(&self, span: KeySpan) -> bool {
        self.spans_from(span.start()).first().is_some_and(|own| own.covers(span))
    }

    /// How many positions of `span` it has.
    #[must_use]
    pub fn count_in(&self, span: KeySpan) -> u64 {
        self.spans_from(span.start()).iter().map_while(|own| own.intersection(span)).map(KeySpan::size).sum()
    }

    /// Divides `span` into the fewest sorted parts of which each is wholly inside or wholly outside the set.
    pub fn divide(&self, span: KeySpan) -> impl Iterator<Item = KeySpan> {
        let part_at = move |start: u64| {
            let mut part = span;
            while !self.covers(part) && self.count_in(part) > 0 {
                let (low, high) = part.split()?;
                part = if start < high.start() { low } else { high };
            }
            (start < span.end()).then_some(part)
        };
        std::iter::successors(part_at(span.start()), move |last| part_at(last.end()))
    }

    /// The spans that end after `position`.
    fn spans_from(&self, position: u64) -> &[KeySpan] {
        &self.0[self.0.partition_point(|span| span.end() <= position)..]
    }

    fn is_canonical(&self) -> bool {
        self.0.is_sorted_by(|low, high| low.end() <= high.start() && !low.is_buddy_of(*high))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn spans() -> impl Strategy<Value = KeySpan> {
        (0..32_u64, 0..5_u64)
            .prop_map(|(at, bits)| KeySpan::new(at >> bits << bits, ((at >> bits) + 1) << bits).unwrap())
    }

    proptest! {
        #[test]
        fn agrees_with_a_list_of_spans(inserted in prop::collection::vec(spans(), 0..10), asked in spans()) {
            let mut set = KeySet::default();
            for span in &inserted {
                set.insert(*span);
            }
            prop_assert!(set.is_canonical());
            let mut next = asked.start();
            for part in set.divide(asked) {
                prop_assert_eq!(part.start(), next);
                next = part.end();
                for position in (part.start()..part.end()).map(|at| Position(at as u32)) {
                    let expected = inserted.iter().any(|span| span.contains(position));
                    prop_assert_eq!([set.contains(position), set.covers(part)], [expected; 2]);
                }
            }
            prop_assert_eq!(next, asked.end());
        }
    }
}
