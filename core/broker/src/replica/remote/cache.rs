//! The LRU cache of verified lists, indexes and blocks, and the way through them to an offset.

use std::ops::Range;
use std::sync::Arc;

use archive::upload::{Block, Index};
use metadata::vnode::{Remote, Segment, Span, UploadName};
use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Offset, WallTime};

/// Objects never change, so an entry is never stale, and it survives the folding of its row.
pub(super) type Key = (UploadName, Span);

/// An entry is not evicted while a clone of it exists.
#[derive(Clone, Debug)]
pub(super) enum Item {
    List(Arc<[Segment]>),
    Index(Arc<Index>),
    /// With the checksums of the upload's seed.
    Block(Arc<[Batch]>),
}

impl Item {
    fn is_pinned(&self) -> bool {
        match self {
            Self::List(rows) => Arc::strong_count(rows) > 1,
            Self::Index(index) => Arc::strong_count(index) > 1,
            Self::Block(batches) => Arc::strong_count(batches) > 1,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: SortedMap<Key, Entry>,
    order: SortedMap<u64, Key>,
    uses: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    item: Item,
    /// Its key in `order`.
    last_use: u64,
    bytes: usize,
}

/// The records that a search passes over.
#[derive(Clone, Copy, Debug)]
pub(super) enum Skip {
    Nothing,
    AppendedBefore(WallTime),
    TimestampBelow(u64),
}

impl Skip {
    fn covers(self, last_append: Option<WallTime>, timestamp_max: Option<u64>) -> bool {
        match self {
            Self::Nothing => false,
            Self::AppendedBefore(at) => last_append.is_some_and(|last| last < at),
            Self::TimestampBelow(floor) => timestamp_max.is_some_and(|max| max < floor),
        }
    }

    fn covers_block(self, block: &Block) -> bool {
        self.covers(Some(block.last_append), block.timestamp_max)
    }

    fn covers_row(self, row: &Segment) -> bool {
        self.covers(row.sealed_at(), row.summary().map(|summary| summary.timestamp_max))
    }
}

/// Where a search has ended.
#[derive(Clone, Debug)]
pub(super) enum Place {
    /// In the block with this number, which need not be cached.
    Block(Remote, Arc<Index>, usize),
    /// In a row whose index or list is not cached.
    Unknown {
        remote: Remote,
        end: Offset,
        bytes: u64,
    },
    /// In batches that were lost before the upload, and end at this offset.
    Gap(Offset),
    End,
    /// This index or list does not cover its row.
    Invalid(Remote),
}

fn offsets(row: &Segment) -> Range<Offset> {
    row.start..row.end().unwrap_or(row.start)
}

impl Cache {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&mut self, key: Key) -> Option<Item> {
        let entry = self.entries.get_mut(&key)?;
        self.uses += 1;
        self.order.remove(&entry.last_use);
        entry.last_use = self.uses;
        self.order.insert(self.uses, key);
        Some(entry.item.clone())
    }

    pub(super) fn insert(&mut self, key: Key, item: Item, bytes: usize) {
        if !self.entries.contains_key(&key) {
            self.uses += 1;
            self.bytes += bytes;
            self.order.insert(self.uses, key);
            self.entries.insert(key, Entry { item, last_use: self.uses, bytes });
        }
    }

    /// Evicts down to `bytes_max`, or until all entries are pinned.
    pub(super) fn shrink(&mut self, bytes_max: usize) {
        assert_eq!(self.order.len(), self.entries.len(), "every entry is in the order once");
        let mut next = 0;
        while self.bytes > bytes_max
            && let Some((&used, &key)) = self.order.range(next..).next()
        {
            next = used + 1;
            let entry = &self.entries[&key];
            if !entry.item.is_pinned() {
                self.bytes -= entry.bytes;
                self.order.remove(&used);
                self.entries.remove(&key);
            }
        }
    }

    pub(super) fn check_invariants(&self) {
        for (key, entry) in &self.entries {
            assert_eq!(self.order.get(&entry.last_use), Some(key), "every entry can be evicted");
        }
        let sizes = self.entries.values().map(|entry| entry.bytes);
        assert_eq!(self.bytes, sizes.sum::<usize>(), "every entry is counted once");
    }

    /// Moves `from` past what `skip` covers, as far as the cache can tell. Adds the items that it passes to `pins`.
    pub(super) fn search(
        &mut self,
        (row, remote): (&Segment, Remote),
        from: &mut Offset,
        skip: Skip,
        pins: &mut Vec<Item>,
    ) -> Place {
        let end = offsets(row).end;
        if *from >= end {
            return Place::End;
        }
        let item = self.get((remote.upload, remote.index));
        pins.extend(item.clone());
        match item {
            None => Place::Unknown { remote, end, bytes: row.sealed_bytes() },
            Some(Item::Index(index)) if (index.start..index.end) == offsets(row) => {
                let first = index.blocks.partition_point(|block| block.end <= *from);
                for (number, block) in index.blocks.iter().enumerate().skip(first) {
                    if block.start > *from {
                        return Place::Gap(block.start);
                    } else if !skip.covers_block(block) {
                        return Place::Block(remote, index.clone(), number);
                    }
                    *from = block.end;
                }
                if *from < end { Place::Gap(end) } else { Place::End }
            }
            Some(Item::List(rows)) => {
                while *from < end {
                    let row = rows.iter().find(|row| offsets(row).contains(from) && offsets(row).end <= end);
                    let inner = row
                        .and_then(|row| row.remote.as_deref().copied())
                        .filter(|inner| inner.depth < remote.depth);
                    let Some((row, inner)) = row.zip(inner) else { return Place::Invalid(remote) };
                    if skip.covers_row(row) {
                        *from = offsets(row).end;
                    }
                    match self.search((row, inner), from, skip, pins) {
                        Place::End => {}
                        place => return place,
                    }
                }
                Place::End
            }
            Some(_) => Place::Invalid(remote),
        }
    }
}
