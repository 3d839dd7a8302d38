//! Caches the remainder of partly delivered batches, so that the next fetch need not reread and reparse a
//! large batch.
//!
//! The cache is bounded, evicts in FIFO order and never affects results.

use std::collections::BTreeMap;

use types::{Offset, SegmentId};

use crate::read::batch_slice::BatchSlice;

/// Maximum number of entries, shared by all readers.
const ENTRIES_MAX: usize = 128;
/// Maximum total size of the cached records.
const BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct PartialBatchCache {
    slices: BTreeMap<(SegmentId, Offset), (u64, BatchSlice)>,
    order: BTreeMap<u64, (SegmentId, Offset)>,
    bytes: usize,
    next: u64,
}

impl PartialBatchCache {
    pub(crate) fn take(&mut self, segment: SegmentId, first: Offset) -> Option<BatchSlice> {
        let (order, slice) = self.slices.remove(&(segment, first))?;
        self.order.remove(&order);
        self.bytes -= slice.records.len();
        Some(slice)
    }

    pub(crate) fn put(&mut self, segment: SegmentId, slice: BatchSlice) {
        if slice.count == 0 {
            return;
        }
        drop(self.take(segment, slice.first));
        let key = (segment, slice.first);
        self.bytes += slice.records.len();
        self.order.insert(self.next, key);
        self.slices.insert(key, (self.next, slice));
        self.next += 1;
        while self.slices.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
            let Some((_, (segment, first))) = self.order.pop_first() else { return };
            drop(self.take(segment, first));
        }
    }
}
