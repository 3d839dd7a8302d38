//! Caches the remainder of partly delivered batches, so that the next fetch need not reread and reparse a
//! large batch.
//!
//! The cache is bounded, evicts in FIFO order and never affects results.

use types::collections::SortedMap;
use types::{Offset, SegmentId};

use crate::payload::Remainder;

/// Maximum number of entries, shared by all readers.
const ENTRIES_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct PartialBatchCache {
    slices: SortedMap<(SegmentId, Offset), Entry>,
    order: SortedMap<u64, (SegmentId, Offset)>,
    bytes: usize,
    bytes_max: usize,
    next: u64,
}

#[derive(Debug)]
struct Entry {
    /// Its key in `order`.
    number: u64,
    slice: Remainder,
    /// The size of the buffer that the slice keeps alive.
    buffer_bytes: usize,
}

impl Entry {
    fn bytes(&self) -> usize {
        self.buffer_bytes + self.slice.index_bytes()
    }
}

impl PartialBatchCache {
    /// The newest entry is kept even if it exceeds `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes a slice, and returns it with the size of its buffer.
    pub(crate) fn take(&mut self, segment: SegmentId, first: Offset) -> Option<(Remainder, usize)> {
        let entry = self.slices.remove(&(segment, first))?;
        self.order.remove(&entry.number);
        self.bytes -= entry.bytes();
        Some((entry.slice, entry.buffer_bytes))
    }

    pub(crate) fn put(&mut self, segment: SegmentId, slice: Remainder, buffer_bytes: usize) {
        if slice.span().is_empty() {
            return;
        }
        drop(self.take(segment, slice.span().start));
        let key = (segment, slice.span().start);
        let entry = Entry { number: self.next, slice, buffer_bytes };
        self.bytes += entry.bytes();
        self.order.insert(self.next, key);
        self.slices.insert(key, entry);
        self.next += 1;
        while self.slices.len() > ENTRIES_MAX || (self.bytes > self.bytes_max && self.slices.len() > 1) {
            let (_, (segment, first)) = self.order.pop_first().expect("every slice is in the order");
            drop(self.take(segment, first));
        }
        assert_eq!(self.order.len(), self.slices.len(), "every slice is in the order once");
    }

    pub(super) fn check_invariants(&self) {
        for (key, entry) in &self.slices {
            assert_eq!(self.order.get(&entry.number), Some(key), "every slice can be evicted");
        }
        assert_eq!(
            self.bytes,
            self.slices.values().map(Entry::bytes).sum::<usize>(),
            "every slice is counted once"
        );
    }
}
