//! The key positions of a batch's records.
//!
//! A task decompresses, parses and hashes the records once. The node then selects among them without reading any,
//! for whatever keys and limits the reader has by then.

use types::keyspace::KeyHash;
use types::{KeySpan, Offset, Position};

use super::{Decoded, KeyFilter, KeyLayout, MalformedBatch};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyIndex {
    /// The positions depend on these two, which change when a topic grows.
    hash: KeyHash,
    stored: KeySpan,
    /// In offset order.
    entries: Vec<Entry>,
}

/// One record. No encoded record is smaller than this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) offset: Offset,
    pub(super) position: Position,
    /// The length of its encoding.
    pub(super) bytes: u32,
}

impl KeyIndex {
    pub(super) fn new(decoded: &Decoded, filter: &KeyFilter) -> Result<Self, MalformedBatch> {
        let layout = KeyLayout { keyspace: filter.keyspace, hash: filter.hash };
        let mut entries = Vec::new();
        for record in decoded.records() {
            let (offset, record) = record?;
            let position = layout.stored_position(filter.stored, offset, &record);
            entries.push(Entry { offset, position, bytes: record.at.len() as u32 });
        }
        entries.shrink_to_fit();
        Ok(Self { hash: filter.hash, stored: filter.stored, entries })
    }

    pub(super) fn suits(&self, filter: &KeyFilter) -> bool {
        self.hash == filter.hash && self.stored == filter.stored
    }

    /// The `count` records at and after `first`, which it must have.
    pub(super) fn entries(&self, first: Offset, count: u32) -> &[Entry] {
        let start = self.entries.partition_point(|entry| entry.offset < first);
        &self.entries[start..start + count as usize]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>()
    }
}
