//! The readahead cache.
//!
//! A consumer of many small ranges would otherwise wait for the disk once per range. While it waits for one
//! range, the node prefetches the next few. The node also prefetches for a consumer that is catching up.
//!
//! - The number and size of in-flight and cached reads are bounded. The oldest entries are evicted first.
//! - The cache never affects results. A failed or evicted read is repeated on demand, and cached batches pass
//!   the same visibility checks as any others.

use std::collections::VecDeque;

use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Offset, SegmentId, limits};

/// Number of ticks after which an unused entry expires.
const TTL_TICKS: u64 = 8;

/// The start position of a read.
pub(crate) type Key = (SegmentId, Offset);

#[derive(Debug, Default)]
pub(crate) struct Readahead {
    /// The expected size of each read.
    in_flight: SortedMap<Key, usize>,
    completed: SortedMap<Key, Entry>,
    ticks: u64,
    /// Keys of `completed`, oldest first.
    order: VecDeque<Key>,
    bytes_max: usize,
}

#[derive(Debug)]
struct Entry {
    /// The tick at which the batches arrived.
    completed_at: u64,
    batches: Vec<Batch>,
    /// The size of the read that the batches come from, all of which they keep alive.
    buffer_bytes: usize,
}

impl Readahead {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Bytes in flight and cached.
    pub(crate) fn bytes(&self) -> usize {
        self.in_flight.values().chain(self.completed.values().map(|entry| &entry.buffer_bytes)).sum()
    }

    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes() + bytes <= self.bytes_max
    }

    /// Whether another prefetch may start.
    pub(crate) fn has_capacity(&self) -> bool {
        self.in_flight.len() < limits::READS_AHEAD_MAX
    }

    /// Whether a large prefetch may start without evicting entries that other readers are about to use.
    pub(crate) fn is_under_half_full(&self) -> bool {
        self.in_flight.len() + self.completed.len() < limits::READS_AHEAD_MAX / 2
    }

    /// Expires unused entries. Called on every store tick.
    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        self.completed.retain(|_, entry| entry.completed_at + TTL_TICKS > self.ticks);
        self.order.retain(|key| self.completed.contains_key(key));
    }

    /// Whether the read is in flight or cached.
    pub(crate) fn contains(&self, key: Key) -> bool {
        self.in_flight.contains_key(&key) || self.completed.contains_key(&key)
    }

    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Key> {
        self.in_flight.keys()
    }

    pub(crate) fn on_started(&mut self, key: Key, bytes: usize) {
        let earlier = self.in_flight.insert(key, bytes);
        assert!(earlier.is_none(), "{key:?} is prefetched once at a time");
    }

    /// Marks a read as finished and returns whether it was a prefetch.
    pub(crate) fn on_completed(&mut self, key: Key) -> bool {
        self.in_flight.remove(&key).is_some()
    }

    /// Caches batches that no reader has requested yet.
    pub(crate) fn insert(&mut self, key: Key, batches: Vec<Batch>, buffer_bytes: usize) {
        if self.completed.insert(key, Entry { completed_at: self.ticks, batches, buffer_bytes }).is_none() {
            self.order.push_back(key);
        }
        assert_eq!(self.order.len(), self.completed.len(), "every cached read is in the order once");
        while self.order.len() > limits::READS_AHEAD_MAX || !self.has_room_for(0) {
            let Some(oldest) = self.order.pop_front() else { return };
            self.completed.remove(&oldest);
        }
    }

    /// Removes a read, and returns its batches with the size of their buffer.
    pub(crate) fn take(&mut self, key: Key) -> Option<(Vec<Batch>, usize)> {
        let Entry { batches, buffer_bytes, .. } = self.completed.remove(&key)?;
        // Readers consume entries in request order, so the key is usually near the front.
        let index = self.order.iter().position(|entry| *entry == key);
        self.order.remove(index.expect("every cached read is in the order"));
        Some((batches, buffer_bytes))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::{RangeId, RangeSeq, TopicId};

    use super::*;

    fn key(offset: u64) -> Key {
        let range = RangeId { topic: TopicId(7), seq: RangeSeq(0) };
        (SegmentId { range, seq: types::SegmentSeq(0) }, Offset(offset))
    }

    #[test]
    fn oldest_entries_are_evicted() {
        let capacity = limits::READS_AHEAD_MAX as u64;
        let mut readahead = Readahead::new(1000);
        (0..capacity).for_each(|offset| readahead.on_started(key(offset), 1));
        assert!(!readahead.has_capacity() && readahead.contains(key(0)));
        assert!(
            readahead.on_completed(key(0)) && !readahead.on_completed(key(0)) && readahead.has_capacity()
        );
        (0..=capacity).for_each(|offset| readahead.insert(key(offset), Vec::new(), 1));
        assert_eq!(readahead.take(key(0)), None);
        assert_eq!(readahead.take(key(1)), Some((Vec::new(), 1)));
        // An entry that was taken frees its slot.
        readahead.insert(key(0), Vec::new(), 1);
        assert_eq!(
            (readahead.take(key(2)), readahead.completed.len()),
            (Some((Vec::new(), 1)), readahead.order.len())
        );
        readahead.insert(key(1), Vec::new(), 850);
        assert_eq!(readahead.bytes(), 1000);
    }
}
