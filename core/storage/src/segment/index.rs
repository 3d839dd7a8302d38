//! The in-memory sparse index. It has about one entry per 4 KiB of log, and fewer for a long log, which
//! bounds the memory per replica.

use types::limits::{INDEX_ENTRIES_MAX, INDEX_INTERVAL_BYTES};
use types::{Offset, WallTime};

pub use crate::format::index::Entry;

/// Entries in ascending order. The log's first frame is always included once it has been added.
#[derive(Clone, Debug)]
pub struct SparseIndex {
    entries: Vec<Entry>,
    /// Minimum distance between entries, in log bytes.
    interval: u64,
}

impl Default for SparseIndex {
    fn default() -> Self {
        Self { entries: Vec::new(), interval: INDEX_INTERVAL_BYTES }
    }
}

impl SparseIndex {
    /// Builds an index from the entries of an index file. Like any index, it is only a hint.
    #[must_use]
    pub fn from_entries(entries: Vec<Entry>) -> Self {
        let mut index = Self { entries, ..Self::default() };
        while index.entries.len() > INDEX_ENTRIES_MAX {
            index.downsample();
        }
        index.entries.shrink_to_fit();
        index
    }

    /// Approximate distance between entries, in log bytes.
    #[must_use]
    pub fn interval(&self) -> u64 {
        self.interval
    }

    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Offers the next frame of the log, which is indexed if it is at least one interval after the last
    /// entry.
    pub fn add_frame(&mut self, entry: Entry) {
        let due = |last: &Entry| entry.position >= last.position.saturating_add(self.interval);
        if self.entries.last().is_none_or(due) {
            if self.entries.len() >= INDEX_ENTRIES_MAX {
                self.downsample();
            }
            self.entries.push(entry);
        }
    }

    /// Releases unused capacity.
    pub fn shrink_to_fit(&mut self) {
        self.entries.shrink_to_fit();
    }

    /// Drops every second entry, keeping the first.
    fn downsample(&mut self) {
        let mut even = false;
        self.entries.retain(|_| {
            even = !even;
            even
        });
        self.interval = self.interval.saturating_mul(2);
    }

    /// Drops entries at or past `position`.
    pub fn truncate(&mut self, position: u64) {
        let keep = self.entries.partition_point(|entry| entry.position < position);
        self.entries.truncate(keep);
    }

    /// The last entry at or below `offset`.
    #[must_use]
    pub fn floor(&self, offset: Offset) -> Option<Entry> {
        let after = self.entries.partition_point(|entry| entry.offset <= offset);
        after.checked_sub(1).map(|at| self.entries[at])
    }

    /// The last entry appended before `time`: no earlier frame can have been appended at or after it.
    #[must_use]
    pub fn before(&self, time: WallTime) -> Option<Entry> {
        let after = self.entries.partition_point(|entry| entry.time < time);
        after.checked_sub(1).map(|at| self.entries[at])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_return_the_nearest_lower_entry() {
        let mut index = SparseIndex::default();
        assert_eq!(index.floor(Offset(0)), None);
        for i in 0..100u64 {
            index.add_frame(Entry { offset: Offset(i), time: WallTime(1000 + i / 10), position: i * 1000 });
        }
        assert_eq!(index.entries().len(), 20, "an entry for each 5,000 bytes: the first at or past 4,096");
        assert_eq!(index.floor(Offset(7)).map(|e| e.offset), Some(Offset(5)));
        assert_eq!(index.before(WallTime(1001)).map(|e| e.offset), Some(Offset(5)));
        assert_eq!(index.before(WallTime(1000)), None);
        index.truncate(5000);
        assert_eq!(index.entries().len(), 1);
    }

    #[test]
    fn long_log_index_is_bounded_and_accurate() {
        let mut index = SparseIndex::default();
        let entry = |i: u64| Entry { offset: Offset(i), time: WallTime(i), position: i * 4096 };
        for i in 0..20_000u64 {
            index.add_frame(entry(i));
            assert!(index.entries().len() <= INDEX_ENTRIES_MAX);
        }
        assert!(index.entries().len() > INDEX_ENTRIES_MAX / 4);
        assert_eq!(index.entries()[0], entry(0));
        for target in [0, 1, 5000, 19_999] {
            let found = index.floor(Offset(target)).unwrap();
            assert_eq!(found, entry(found.offset.0));
            let distance = target * 4096 - found.position;
            assert!(distance < 2 * index.interval(), "{distance} bytes to {target}");
        }
        let read = SparseIndex::from_entries((0..20_000).map(entry).collect());
        assert!(read.entries().len() <= INDEX_ENTRIES_MAX && read.interval() > INDEX_INTERVAL_BYTES);
    }
}
