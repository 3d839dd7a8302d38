//! The table of pending long polls, like Kafka's fetch purgatory.
//!
//! Polls are indexed by topic and key span, and by connection. The topic index uses names,
//! because the topic may not exist yet.
//!
//! Invariants:
//! - Every poll is in both indexes, and the table never exceeds its limit.
//! - Polls are returned in the order of their ids.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use types::cursor::SpanPosition;
use types::{Instant, KeySpan};

use super::positions::overlapping;
use super::requests_of;
use crate::api::event::{ConnectionId, RequestId};

/// A poll with more spans is indexed under the entire keyspace, since most appends would wake it anyway.
const SPANS_MAX: usize = 16;

const ID_FIRST: RequestId = RequestId { connection: ConnectionId(0), number: 0 };
const ID_LAST: RequestId = RequestId { connection: ConnectionId(u64::MAX), number: u64::MAX };

/// A topic's polls by key span. `None` means the entire keyspace.
type SpanIndex = BTreeSet<(Option<KeySpan>, RequestId)>;

/// A request that can wait in [`LongPolls`].
pub(crate) trait Pollable {
    /// The request's positions, sorted by span and fixed while it waits. `None` if any key should wake it.
    fn positions(&self) -> Option<&[SpanPosition]>;
}

/// A pending poll and its index keys.
#[derive(Debug)]
struct Entry<T> {
    topic: Bytes,
    /// At least one.
    spans: Vec<Option<KeySpan>>,
    deadline: Instant,
    pending: T,
}

#[derive(Debug)]
pub(crate) struct LongPolls<T> {
    max: usize,
    /// Request ids sort by connection, so this doubles as the connection index.
    entries: BTreeMap<RequestId, Entry<T>>,
    by_topic: BTreeMap<Bytes, SpanIndex>,
}

impl<T: Pollable> LongPolls<T> {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, entries: BTreeMap::new(), by_topic: BTreeMap::new() }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.entries.len() < self.max
    }

    /// Adds a poll. Panics if the table is full.
    pub(crate) fn insert(&mut self, id: RequestId, topic: Bytes, deadline: Instant, pending: T) {
        assert!(self.has_capacity(), "the caller must check for capacity");
        let spans = match pending.positions() {
            Some(positions) if (1..=SPANS_MAX).contains(&positions.len()) => {
                positions.iter().map(|position| Some(position.span)).collect()
            }
            _ => vec![None],
        };
        self.by_topic.entry(topic.clone()).or_default().extend(spans.iter().map(|span| (*span, id)));
        self.entries.insert(id, Entry { topic, spans, deadline, pending });
    }

    pub(crate) fn take(&mut self, id: RequestId) -> Option<T> {
        let entry = self.entries.remove(&id)?;
        if let Some(by_span) = self.by_topic.get_mut(&entry.topic) {
            for span in entry.spans {
                by_span.remove(&(span, id));
            }
            if by_span.is_empty() {
                self.by_topic.remove(&entry.topic);
            }
        }
        Some(entry.pending)
    }

    fn remove_all(&mut self, ids: Vec<RequestId>) -> Vec<(RequestId, T)> {
        ids.into_iter().filter_map(|id| self.take(id).map(|pending| (id, pending))).collect()
    }

    fn ids_of(&self, topic: &[u8]) -> Vec<RequestId> {
        sorted_ids(self.by_topic.get(topic).into_iter().flatten())
    }

    /// Removes and returns all polls on a topic.
    pub(crate) fn take_topic(&mut self, topic: &[u8]) -> Vec<(RequestId, T)> {
        self.remove_all(self.ids_of(topic))
    }

    /// Removes and returns the polls on a topic that match `predicate`.
    pub(crate) fn take_topic_where(
        &mut self,
        topic: &[u8],
        predicate: impl Fn(&T) -> bool,
    ) -> Vec<(RequestId, T)> {
        let mut ids = self.ids_of(topic);
        ids.retain(|id| predicate(&self.entries[id].pending));
        self.remove_all(ids)
    }

    /// Removes and returns the polls on a topic that overlap `span`. In a group of a thousand members, this
    /// visits only the one or two affected.
    pub(crate) fn take_span(&mut self, topic: &[u8], span: KeySpan) -> Vec<(RequestId, T)> {
        // Most appends have no waiting poll, so that case must cost a single lookup.
        let Some(by_span) = self.by_topic.get(topic) else { return Vec::new() };
        // If two spans overlap, one contains the other.
        let enclosing = std::iter::successors(Some(span), |span| span.parent()).map(Some).chain([None]);
        let enclosing = enclosing.flat_map(|span| by_span.range((span, ID_FIRST)..=(span, ID_LAST)));
        let from = by_span.range((KeySpan::new(span.start(), span.start() + 1), ID_FIRST)..);
        let within = from.take_while(|(other, _)| other.is_some_and(|other| other.start() < span.end()));
        let mut ids = sorted_ids(enclosing.chain(within));
        ids.retain(|id| {
            self.entries[id]
                .pending
                .positions()
                .is_none_or(|positions| !overlapping(positions, span).is_empty())
        });
        self.remove_all(ids)
    }

    /// The polls on a topic, with their deadlines.
    pub(crate) fn of_topic(&self, topic: &[u8]) -> impl Iterator<Item = (Instant, &T)> {
        self.ids_of(topic)
            .into_iter()
            .map(|id| &self.entries[&id])
            .map(|entry| (entry.deadline, &entry.pending))
    }

    /// The names of all topics that have a pending poll.
    pub(crate) fn topics(&self) -> Vec<Bytes> {
        self.by_topic.keys().cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Removes and returns a connection's polls.
    pub(crate) fn take_connection(&mut self, connection: ConnectionId) -> Vec<(RequestId, T)> {
        let ids = self.entries.range(requests_of(connection)).map(|(id, _)| *id).collect();
        self.remove_all(ids)
    }
}

/// Sorts and deduplicates the ids.
fn sorted_ids<'a>(found: impl Iterator<Item = &'a (Option<KeySpan>, RequestId)>) -> Vec<RequestId> {
    let mut ids: Vec<RequestId> = found.map(|(_, id)| *id).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use types::{Offset, RangeSeq};

    use super::*;

    impl Pollable for u8 {
        fn positions(&self) -> Option<&[SpanPosition]> {
            None
        }
    }

    impl Pollable for Vec<SpanPosition> {
        fn positions(&self) -> Option<&[SpanPosition]> {
            Some(self)
        }
    }

    /// Any aligned span in a keyspace of size 64.
    fn span() -> impl Strategy<Value = KeySpan> {
        (0..=6u32, 0..64u64).prop_filter_map("a span", |(bits, at)| {
            KeySpan::new(at >> bits << bits, (at >> bits << bits) + (1 << bits))
        })
    }

    /// A random set of equally sized spans.
    fn positions() -> impl Strategy<Value = Vec<SpanPosition>> {
        (0..=6u32, proptest::collection::btree_set(0..64u64, 0..40)).prop_map(|(bits, slices)| {
            let spans = slices.into_iter().filter_map(|at| KeySpan::new(at << bits, (at + 1) << bits));
            spans.map(|span| SpanPosition { range: RangeSeq(0), span, next: Offset::ZERO }).collect()
        })
    }

    proptest! {
        #[test]
        fn span_wakes_exactly_the_overlapping_polls(
            mut remaining in proptest::collection::btree_map(0..30u64, positions(), 0..20),
            spans in proptest::collection::vec(span(), 1..4),
        ) {
            let mut polls = LongPolls::new(20);
            for (number, positions) in &remaining {
                polls.insert(id(1, *number), Bytes::from_static(b"a"), Instant(1), positions.clone());
            }
            for span in spans {
                let reads = |positions: &[SpanPosition]| positions.iter().any(|position| position.span.covers(span) || span.covers(position.span));
                let woken;
                (woken, remaining) = remaining.into_iter().partition::<BTreeMap<_, _>, _>(|(_, positions)| reads(positions));
                let woken: Vec<_> = woken.into_iter().map(|(number, positions)| (id(1, number), positions)).collect();
                prop_assert_eq!(polls.take_span(b"a", span), woken);
            }
            prop_assert_eq!(polls.take_topic(b"a").len(), remaining.len());
            prop_assert!(polls.by_topic.is_empty());
        }
    }

    fn id(connection: u64, number: u64) -> RequestId {
        RequestId { connection: ConnectionId(connection), number }
    }

    fn polls() -> LongPolls<u8> {
        let mut polls = LongPolls::new(3);
        polls.insert(id(1, 1), Bytes::from_static(b"a"), Instant(30), 0);
        polls.insert(id(1, 2), Bytes::from_static(b"b"), Instant(10), 1);
        polls.insert(id(2, 1), Bytes::from_static(b"a"), Instant(20), 2);
        polls
    }

    fn empty(polls: &LongPolls<u8>) -> bool {
        polls.entries.is_empty() && polls.by_topic.is_empty()
    }

    #[test]
    fn take_topic_clears_all_indexes() {
        let mut polls = polls();
        assert!(!polls.has_capacity());
        assert_eq!(polls.take_topic(b"a"), [(id(1, 1), 0), (id(2, 1), 2)]);
        assert_eq!(polls.take_topic(b"a"), []);
        assert_eq!(polls.take_topic(b"b"), [(id(1, 2), 1)]);
        assert!(empty(&polls) && polls.has_capacity());
    }

    #[test]
    fn take_connection_removes_only_its_polls() {
        let mut polls = polls();
        assert_eq!(polls.take_connection(ConnectionId(1)), [(id(1, 1), 0), (id(1, 2), 1)]);
        assert_eq!(polls.take_topic(b"a"), [(id(2, 1), 2)]);
        assert!(empty(&polls));
    }
}
