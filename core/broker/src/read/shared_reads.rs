//! Keeps the large store reads of a range that has several readers, so that all get the same verified buffer.
//!
//! Each reader would otherwise have the bytes copied from the page cache or a peer, and checksummed again.
//!
//! - A reader that follows another earns its range credit, which pays for keeping reads. A lone reader earns none.
//! - Only committed batches are kept.
//! - The cache is bounded and evicts in FIFO order. Its batches pass the same visibility checks as any others.

use std::collections::VecDeque;

use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Offset, RangeId};

use super::readahead::Key;

/// A read is kept only if it is so large that this many fill the cache. A smaller one is cheap to repeat.
const ENTRIES_MAX: usize = 2048;
/// Five seconds. librdkafka pauses for one whenever its queue is full.
const TTL_TICKS: u64 = 20;
/// Enough for the follower's own read, and for those of a faster leader.
const CREDIT_PER_BYTE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct SharedReads {
    entries: SortedMap<Key, Entry>,
    /// The keys of `entries`, oldest first.
    order: VecDeque<Key>,
    /// The ranges that have had a large read recently.
    ranges: SortedMap<RangeId, Readers>,
    ticks: u64,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct Entry {
    batches: Vec<Batch>,
    buffer_bytes: usize,
    expires_at: u64,
}

#[derive(Debug, Default)]
struct Readers {
    /// Where the leading read has started. Its end would not do, because a reader may come back for the rest.
    lead: Option<Offset>,
    /// How many more bytes may be kept.
    credit: usize,
    expires_at: u64,
}

impl Readers {
    fn reward_follower(&mut self, from: Offset, bytes: usize, credit_max: usize) {
        if Some(from) <= self.lead {
            self.credit = (self.credit + bytes * CREDIT_PER_BYTE).min(credit_max);
        }
    }
}

impl SharedReads {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a read of this size is worth offering.
    pub(super) fn suits(&self, buffer_bytes: usize) -> bool {
        (self.bytes_max / ENTRIES_MAX..=self.bytes_max).contains(&buffer_bytes)
    }

    /// Offers the committed batches of a store read, which keeps `buffer_bytes` alive.
    pub(super) fn offer(&mut self, key @ (segment, from): Key, batches: &[Batch], buffer_bytes: usize) {
        let expires_at = self.ticks + TTL_TICKS;
        let readers = self.ranges.entry(segment.range).or_default();
        readers.reward_follower(from, buffer_bytes, self.bytes_max);
        readers.lead = readers.lead.max(Some(from));
        readers.expires_at = expires_at;
        if readers.credit >= buffer_bytes && !self.entries.contains_key(&key) {
            readers.credit -= buffer_bytes;
            self.entries.insert(key, Entry { batches: batches.to_vec(), buffer_bytes, expires_at });
            self.order.push_back(key);
            self.bytes += buffer_bytes;
            self.evict();
        }
    }

    pub(super) fn contains(&self, key: Key) -> bool {
        self.find(key).is_some()
    }

    /// The batches from the one at that offset on, with the size of their buffer.
    pub(super) fn read(&mut self, key @ (segment, from): Key) -> Option<(Vec<Batch>, usize)> {
        let (batches, buffer_bytes) = self.find(key)?;
        let batches = batches.to_vec();
        if let Some(readers) = self.ranges.get_mut(&segment.range) {
            readers.reward_follower(from, buffer_bytes, self.bytes_max);
        }
        Some((batches, buffer_bytes))
    }

    /// Readers have different limits, so one may start in the middle of another's read.
    fn find(&self, key @ (segment, from): Key) -> Option<(&[Batch], usize)> {
        let (_, entry) = self.entries.range((segment, Offset::ZERO)..=key).next_back()?;
        let index = entry.batches.partition_point(|batch| batch.header.end_offset() <= from);
        let batches = &entry.batches[index..];
        (batches.first()?.header.base_offset <= from).then_some((batches, entry.buffer_bytes))
    }

    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        self.ranges.retain(|_, readers| readers.expires_at > self.ticks);
        self.evict();
    }

    pub(super) fn check_invariants(&self) {
        let sizes = self.entries.values().map(|entry| entry.buffer_bytes);
        assert_eq!(self.bytes, sizes.sum::<usize>(), "every kept read is counted once");
        assert!(self.bytes <= self.bytes_max, "the cache is bounded");
    }

    fn evict(&mut self) {
        assert_eq!(self.order.len(), self.entries.len(), "every kept read is in the order once");
        while let Some(&key) = self.order.front() {
            let oldest = &self.entries[&key];
            if self.bytes <= self.bytes_max && oldest.expires_at > self.ticks {
                return;
            }
            self.bytes -= oldest.buffer_bytes;
            self.entries.remove(&key);
            self.order.pop_front();
        }
    }
}
