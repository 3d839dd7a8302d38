//! Long polls that found nothing and wait.
//!
//! Owns which fetches are parked, by topic name (the topic may not exist yet) and the keys they wait for, by deadline and
//! by connection. Does not read: whoever is taken out is read again.
//!
//! Invariants: every parked fetch is in all three indexes; there are never more than the limit; whatever is asked for,
//! fetches come in the order of their ids.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use types::cursor::Tile;
use types::{Instant, KeySpan};

use crate::event::{ConnectionId, RequestId};
use crate::tiles::overlapping;

/// Who reads more slices is found under all keys of its topic: most appends are for it anyway.
const SPANS_MAX: usize = 16;

const ID_FIRST: RequestId = RequestId { connection: ConnectionId(0), number: 0 };
const ID_LAST: RequestId = RequestId { connection: ConnectionId(u64::MAX), number: u64::MAX };

/// Slices of a keyspace and who waits for them; `None` stands for all of it.
type ByKeys = BTreeSet<(Option<KeySpan>, RequestId)>;

/// What can be parked.
pub(crate) trait Waits {
    /// What it reads, in the order of their spans, for as long as it is parked; `None` when it waits for any key.
    fn tiles(&self) -> Option<&[Tile]>;
}

/// A parked fetch and where it is indexed.
#[derive(Debug)]
struct Entry<T> {
    topic: Bytes,
    /// At least one.
    spans: Vec<Option<KeySpan>>,
    deadline: Instant,
    parked: T,
}

/// All parked fetches.
#[derive(Debug)]
pub(crate) struct Waiters<T> {
    max: usize,
    /// Ordered by connection, so that it is the index by connection too.
    entries: BTreeMap<RequestId, Entry<T>>,
    by_topic: BTreeMap<Bytes, ByKeys>,
    by_deadline: BTreeSet<(Instant, RequestId)>,
}

impl<T: Waits> Waiters<T> {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, entries: BTreeMap::new(), by_topic: BTreeMap::new(), by_deadline: BTreeSet::new() }
    }

    /// Whether one more may be parked.
    pub(crate) fn has_room(&self) -> bool {
        self.entries.len() < self.max
    }

    /// Parks a fetch under a topic name until a deadline. Only with room.
    pub(crate) fn park(&mut self, id: RequestId, topic: Bytes, deadline: Instant, parked: T) {
        assert!(self.has_room(), "whoever parks has looked for room");
        let spans = match parked.tiles() {
            Some(tiles) if (1..=SPANS_MAX).contains(&tiles.len()) => {
                tiles.iter().map(|tile| Some(tile.span)).collect()
            }
            Some(_) | None => vec![None],
        };
        self.by_topic.entry(topic.clone()).or_default().extend(spans.iter().map(|span| (*span, id)));
        self.by_deadline.insert((deadline, id));
        self.entries.insert(id, Entry { topic, spans, deadline, parked });
    }

    fn remove(&mut self, id: RequestId) -> Option<T> {
        let entry = self.entries.remove(&id)?;
        self.by_deadline.remove(&(entry.deadline, id));
        if let Some(by_keys) = self.by_topic.get_mut(&entry.topic) {
            for span in entry.spans {
                by_keys.remove(&(span, id));
            }
            if by_keys.is_empty() {
                self.by_topic.remove(&entry.topic);
            }
        }
        Some(entry.parked)
    }

    fn remove_all(&mut self, ids: Vec<RequestId>) -> Vec<(RequestId, T)> {
        ids.into_iter().filter_map(|id| self.remove(id).map(|parked| (id, parked))).collect()
    }

    fn ids_of(&self, topic: &[u8]) -> Vec<RequestId> {
        in_order(self.by_topic.get(topic).into_iter().flatten())
    }

    /// Takes out every fetch parked under a topic name.
    pub(crate) fn take_topic(&mut self, topic: &[u8]) -> Vec<(RequestId, T)> {
        self.remove_all(self.ids_of(topic))
    }

    /// Takes out the fetches under a topic name that somebody wants.
    pub(crate) fn take_topic_where(
        &mut self,
        topic: &[u8],
        wanted: impl Fn(&T) -> bool,
    ) -> Vec<(RequestId, T)> {
        let mut ids = self.ids_of(topic);
        ids.retain(|id| wanted(&self.entries[id].parked));
        self.remove_all(ids)
    }

    /// Takes out the fetches under a topic name that wait for any of these keys. Of a thousand members of a group that is one
    /// or two, and the others are not looked at.
    pub(crate) fn take_span(&mut self, topic: &[u8], span: KeySpan) -> Vec<(RequestId, T)> {
        // Nearly every append finds nobody: that must cost one look-up.
        let Some(by_keys) = self.by_topic.get(topic) else { return Vec::new() };
        // Of two spans that overlap one covers the other.
        let around = std::iter::successors(Some(span), |span| span.doubled()).map(Some).chain([None]);
        let around = around.flat_map(|span| by_keys.range((span, ID_FIRST)..=(span, ID_LAST)));
        let from = by_keys.range((KeySpan::new(span.start(), span.start() + 1), ID_FIRST)..);
        let within = from.take_while(|(other, _)| other.is_some_and(|other| other.start() < span.end()));
        let mut ids = in_order(around.chain(within));
        ids.retain(|id| {
            self.entries[id].parked.tiles().is_none_or(|tiles| !overlapping(tiles, span).is_empty())
        });
        self.remove_all(ids)
    }

    /// What is parked under a topic name, and until when.
    pub(crate) fn of_topic(&self, topic: &[u8]) -> impl Iterator<Item = (Instant, &T)> {
        self.ids_of(topic)
            .into_iter()
            .map(|id| &self.entries[&id])
            .map(|entry| (entry.deadline, &entry.parked))
    }

    /// The topic names under which something is parked.
    pub(crate) fn topics(&self) -> Vec<Bytes> {
        self.by_topic.keys().cloned().collect()
    }

    /// Takes out one fetch.
    pub(crate) fn take(&mut self, id: RequestId) -> Option<T> {
        self.remove(id)
    }

    /// How many are parked.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Takes out every fetch whose time is up.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<(RequestId, T)> {
        let due = self.by_deadline.iter().take_while(|(deadline, _)| *deadline <= now);
        let ids = due.map(|(_, id)| *id).collect();
        self.remove_all(ids)
    }

    /// Takes out what a connection has parked.
    pub(crate) fn take_connection(&mut self, connection: ConnectionId) -> Vec<(RequestId, T)> {
        let first = RequestId { connection, number: 0 };
        let last = RequestId { connection, number: u64::MAX };
        let ids = self.entries.range(first..=last).map(|(id, _)| *id).collect();
        self.remove_all(ids)
    }

    /// When the next one's time is up.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }
}

/// Each once.
fn in_order<'a>(found: impl Iterator<Item = &'a (Option<KeySpan>, RequestId)>) -> Vec<RequestId> {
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

    impl Waits for u8 {
        fn tiles(&self) -> Option<&[Tile]> {
            None
        }
    }

    impl Waits for Vec<Tile> {
        fn tiles(&self) -> Option<&[Tile]> {
            Some(self)
        }
    }

    /// Of 64 positions.
    fn span() -> impl Strategy<Value = KeySpan> {
        (0..=6u32, 0..64u64).prop_filter_map("a span", |(bits, at)| {
            KeySpan::new(at >> bits << bits, (at >> bits << bits) + (1 << bits))
        })
    }

    /// Some of the slices of one size, few or many.
    fn tiles() -> impl Strategy<Value = Vec<Tile>> {
        (0..=6u32, proptest::collection::btree_set(0..64u64, 0..40)).prop_map(|(bits, slices)| {
            let spans = slices.into_iter().filter_map(|at| KeySpan::new(at << bits, (at + 1) << bits));
            spans.map(|span| Tile { range: RangeSeq(0), span, next: Offset::ZERO }).collect()
        })
    }

    proptest! {
        #[test]
        fn a_span_wakes_exactly_those_who_read_some_of_it(
            mut left in proptest::collection::btree_map(0..30u64, tiles(), 0..20),
            spans in proptest::collection::vec(span(), 1..4),
        ) {
            let mut waiters = Waiters::new(20);
            for (number, tiles) in &left {
                waiters.park(id(1, *number), Bytes::from_static(b"a"), Instant(1), tiles.clone());
            }
            for span in spans {
                let reads = |tiles: &[Tile]| tiles.iter().any(|tile| tile.span.covers(span) || span.covers(tile.span));
                let woken;
                (woken, left) = left.into_iter().partition::<BTreeMap<_, _>, _>(|(_, tiles)| reads(tiles));
                let woken: Vec<_> = woken.into_iter().map(|(number, tiles)| (id(1, number), tiles)).collect();
                prop_assert_eq!(waiters.take_span(b"a", span), woken);
            }
            prop_assert_eq!(waiters.take_topic(b"a").len(), left.len());
            prop_assert!(waiters.by_topic.is_empty());
        }
    }

    fn id(connection: u64, number: u64) -> RequestId {
        RequestId { connection: ConnectionId(connection), number }
    }

    fn waiters() -> Waiters<u8> {
        let mut waiters = Waiters::new(3);
        waiters.park(id(1, 1), Bytes::from_static(b"a"), Instant(30), 0);
        waiters.park(id(1, 2), Bytes::from_static(b"b"), Instant(10), 1);
        waiters.park(id(2, 1), Bytes::from_static(b"a"), Instant(20), 2);
        waiters
    }

    fn empty(waiters: &Waiters<u8>) -> bool {
        waiters.entries.is_empty() && waiters.by_topic.is_empty() && waiters.by_deadline.is_empty()
    }

    #[test]
    fn a_topic_wakes_its_own_and_leaves_no_trace() {
        let mut waiters = waiters();
        assert!(!waiters.has_room());
        assert_eq!(waiters.take_topic(b"a"), [(id(1, 1), 0), (id(2, 1), 2)]);
        assert_eq!(waiters.take_topic(b"a"), []);
        assert_eq!(waiters.take_topic(b"b"), [(id(1, 2), 1)]);
        assert!(empty(&waiters) && waiters.has_room());
    }

    #[test]
    fn deadlines_are_inclusive_and_in_order() {
        let mut waiters = waiters();
        assert_eq!(waiters.next_deadline(), Some(Instant(10)));
        assert_eq!(waiters.take_due(Instant(9)), []);
        assert_eq!(waiters.take_due(Instant(20)), [(id(1, 2), 1), (id(2, 1), 2)]);
        assert_eq!(waiters.next_deadline(), Some(Instant(30)));
    }

    #[test]
    fn a_closed_connection_takes_its_own_away() {
        let mut waiters = waiters();
        assert_eq!(waiters.take_connection(ConnectionId(1)), [(id(1, 1), 0), (id(1, 2), 1)]);
        assert_eq!(waiters.take_due(Instant(99)), [(id(2, 1), 2)]);
        assert!(empty(&waiters));
    }
}
