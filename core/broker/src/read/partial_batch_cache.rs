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
    /// Each slice with its key in `order`, and the size of the buffer that it keeps alive.
    slices: SortedMap<(SegmentId, Offset), (u64, Remainder, usize)>,
    order: SortedMap<u64, (SegmentId, Offset)>,
    bytes: usize,
    bytes_max: usize,
    next: u64,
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
        let (order, slice, buffer_bytes) = self.slices.remove(&(segment, first))?;
        self.order.remove(&order);
        self.bytes -= buffer_bytes + slice.index_bytes();
        Some((slice, buffer_bytes))
    }

    pub(crate) fn put(&mut self, segment: SegmentId, slice: Remainder, buffer_bytes: usize) {
        if slice.span().is_empty() {
            return;
        }
        drop(self.take(segment, slice.span().start));
        let key = (segment, slice.span().start);
        self.bytes += buffer_bytes + slice.index_bytes();
        self.order.insert(self.next, key);
        self.slices.insert(key, (self.next, slice, buffer_bytes));
        self.next += 1;
        while self.slices.len() > ENTRIES_MAX || (self.bytes > self.bytes_max && self.slices.len() > 1) {
            let Some((_, (segment, first))) = self.order.pop_first() else { return };
            drop(self.take(segment, first));
        }
    }
}
