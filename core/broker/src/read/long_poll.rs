//! The table of pending long polls, like Kafka's fetch purgatory.
//!
//! Polls are indexed by topic and key span. A span outlasts the splits and merges of its ranges. The topic index
//! uses names, because the topic may not exist yet.
//!
//! Invariants:
//! - Every poll is in the index, and the table never exceeds its limit.
//! - Polls are returned in the order of their tags.

use std::sync::Arc;

use bytes::Bytes;
use types::KeySpan;
use types::collections::{SortedMap, SortedSet};

/// A poll with more spans is indexed under the entire keyspace, since most appends would wake it anyway.
const SPANS_MAX: usize = 16;

/// The sorted and disjoint key spans that a poll waits on. `None` if any key should wake it.
pub(crate) type Keys = Option<Arc<[KeySpan]>>;

/// A topic's polls by key span. `None` means the entire keyspace.
type SpanIndex<T> = SortedMap<Option<KeySpan>, SortedSet<T>>;

#[derive(Debug)]
pub(super) struct LongPolls<T> {
    max: usize,
    entries: SortedMap<T, (Bytes, Keys)>,
    by_topic: SortedMap<Bytes, SpanIndex<T>>,
}

impl<T: Copy + Ord> LongPolls<T> {
    pub(super) fn new(max: usize) -> Self {
        Self { max, entries: SortedMap::new(), by_topic: SortedMap::new() }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.entries.len() < self.max
    }

    /// Adds a poll. Panics if the table is full.
    pub(super) fn insert(&mut self, tag: T, topic: Bytes, keys: Keys) {
        assert!(self.has_capacity(), "the caller must check for capacity");
        let by_span = self.by_topic.entry(topic.clone()).or_default();
        for span in index_keys(keys.as_deref()) {
            by_span.entry(span).or_default().insert(tag);
        }
        assert!(self.entries.insert(tag, (topic, keys)).is_none(), "a tag has one wait at a time");
    }

    /// Returns whether there was such a poll.
    pub(super) fn remove(&mut self, tag: T) -> bool {
        let Some((topic, keys)) = self.entries.remove(&tag) else { return false };
        let by_span = self.by_topic.get_mut(&topic).expect("every poll is in the index");
        for span in index_keys(keys.as_deref()) {
            let Some(tags) = by_span.get_mut(&span) else { continue };
            tags.remove(&tag);
            if tags.is_empty() {
                by_span.remove(&span);
            }
        }
        if by_span.is_empty() {
            self.by_topic.remove(&topic);
        }
        true
    }

    pub(super) fn of_topic(&self, topic: &[u8]) -> Vec<T> {
        sorted(self.by_topic.get(topic).into_iter().flat_map(SortedMap::values))
    }

    /// The polls on a topic that overlap `span`. In a group of a thousand members, this visits only the one or
    /// two affected.
    pub(super) fn of_span(&self, topic: &[u8], span: KeySpan) -> Vec<T> {
        // Most appends have no waiting poll, so that case must cost a single lookup.
        let Some(by_span) = self.by_topic.get(topic) else { return Vec::new() };
        // If two spans overlap, one contains the other.
        let enclosing = std::iter::successors(Some(span), |span| span.parent()).map(Some).chain([None]);
        let enclosing = enclosing.filter_map(|span| by_span.get(&span));
        let from = by_span.range(KeySpan::new(span.start(), span.start() + 1)..);
        let within = from.take_while(|(other, _)| other.is_some_and(|other| other.start() < span.end()));
        let mut tags = sorted(enclosing.chain(within.map(|(_, tags)| tags)));
        tags.retain(|tag| {
            let (_, Some(keys)) = &self.entries[tag] else { return true };
            let first = keys.partition_point(|keys| keys.end() <= span.start());
            keys.get(first).is_some_and(|keys| keys.start() < span.end())
        });
        tags
    }

    /// The names of all topics that have a pending poll.
    pub(super) fn topics(&self) -> Vec<Bytes> {
        self.by_topic.keys().cloned().collect()
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.entries.len() <= self.max, "the table never exceeds its limit");
        for (tag, (topic, keys)) in &self.entries {
            for span in index_keys(keys.as_deref()) {
                let tags = self.by_topic.get(topic).and_then(|by_span| by_span.get(&span));
                assert!(tags.is_some_and(|tags| tags.contains(tag)), "every poll is in the index");
            }
        }
        for tag in self.by_topic.values().flat_map(SortedMap::values).flatten() {
            assert!(self.entries.contains_key(tag), "the index has only pending polls");
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }
}

/// At least one.
fn index_keys(keys: Option<&[KeySpan]>) -> impl Iterator<Item = Option<KeySpan>> {
    let listed = keys.filter(|keys| keys.len() <= SPANS_MAX).unwrap_or_default();
    listed.iter().copied().map(Some).chain(listed.is_empty().then_some(None))
}

fn sorted<'a, T: Copy + Ord + 'a>(sets: impl Iterator<Item = &'a SortedSet<T>>) -> Vec<T> {
    let mut tags: Vec<T> = sets.flatten().copied().collect();
    tags.sort_unstable();
    tags.dedup();
    tags
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Any aligned span in a keyspace of size 64.
    fn span() -> impl Strategy<Value = KeySpan> {
        (0..=6u32, 0..64u64).prop_filter_map("a span", |(bits, at)| {
            KeySpan::new(at >> bits << bits, (at >> bits << bits) + (1 << bits))
        })
    }

    /// A random set of equally sized spans.
    fn keys() -> impl Strategy<Value = Arc<[KeySpan]>> {
        (0..=6u32, proptest::collection::btree_set(0..64u64, 0..40)).prop_map(|(bits, slices)| {
            slices.into_iter().filter_map(|at| KeySpan::new(at << bits, (at + 1) << bits)).collect()
        })
    }

    proptest! {
        #[test]
        fn span_wakes_exactly_the_overlapping_polls(
            mut remaining in proptest::collection::btree_map(0..30u64, keys(), 0..20),
            spans in proptest::collection::vec(span(), 1..4),
        ) {
            let mut polls = LongPolls::new(20);
            for (tag, keys) in &remaining {
                polls.insert(*tag, Bytes::from_static(b"a"), Some(keys.clone()));
            }
            for span in spans {
                let reads = |keys: &[KeySpan]| keys.iter().any(|keys| keys.covers(span) || span.covers(*keys));
                let woken;
                (woken, remaining) = remaining.into_iter().partition(|(_, keys)| reads(keys));
                prop_assert!(polls.of_span(b"a", span).iter().eq(woken.keys()));
                prop_assert!(woken.keys().all(|tag| polls.remove(*tag)));
            }
            prop_assert!(polls.of_topic(b"a").iter().eq(remaining.keys()));
            prop_assert!(remaining.keys().all(|tag| polls.remove(*tag)));
            prop_assert!(polls.by_topic.is_empty());
        }
    }

    #[test]
    fn topics_share_the_capacity_but_no_polls() {
        let mut polls = LongPolls::new(3);
        for (tag, topic) in [(3, "a"), (2, "b"), (1, "a")] {
            polls.insert(tag, Bytes::from(topic), None);
        }
        assert!(!polls.has_capacity());
        assert_eq!(polls.of_topic(b"a"), [1, 3]);
        assert!(polls.remove(2) && !polls.remove(2) && polls.has_capacity());
        assert_eq!(polls.topics(), ["a"]);
    }
}
