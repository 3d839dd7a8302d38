//! Keeps the large store reads of a range that has several readers, so that all get the same verified buffer.
//!
//! Each reader would otherwise have the bytes copied from the page cache or a peer, and checksummed again.
//!
//! - A range's reads are kept only once some of its offsets are read again, so one pass over a backlog takes no memory.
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
    /// How far the leading one has read.
    end: Offset,
    /// Reads are kept before this tick.
    shared_until: u64,
    expires_at: u64,
}

impl SharedReads {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Offers the result of a store read, which keeps `buffer_bytes` alive.
    pub(super) fn offer(&mut self, key @ (segment, from): Key, batches: &[Batch], buffer_bytes: usize) {
        let Some(last) = batches.last() else { return };
        if !(self.bytes_max / ENTRIES_MAX..=self.bytes_max).contains(&buffer_bytes) {
            return;
        }
        let expires_at = self.ticks + TTL_TICKS;
        let readers = self.ranges.entry(segment.range).or_default();
        if from < readers.end {
            readers.shared_until = expires_at;
        }
        readers.end = readers.end.max(last.header.end_offset());
        readers.expires_at = expires_at;
        if readers.shared_until > self.ticks && !self.entries.contains_key(&key) {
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
    pub(super) fn read(&mut self, key @ (segment, _): Key) -> Option<(Vec<Batch>, usize)> {
        let (batches, buffer_bytes) = self.find(key)?;
        let batches = batches.to_vec();
        if let Some(readers) = self.ranges.get_mut(&segment.range) {
            readers.shared_until = self.ticks + TTL_TICKS;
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

    fn evict(&mut self) {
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
