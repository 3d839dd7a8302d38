//! Drop-behind: evicts the pages that a single sequential reader has passed, except for the last few MiB.
//!
//! A backlog is usually read once. Caching it would allocate a page per 4 KiB and push out hot data; evicting
//! it reuses the same few pages.
//!
//! - This applies only with direct I/O. Pages cached by buffered appends may have many readers waiting.
//! - Once an evicted region is read again, eviction stops. Any number of readers therefore cause at most two
//!   device reads.
//! - Eviction is only advice to the kernel and never changes what a read returns.

use std::ops::Range;
use std::time::{Duration, Instant};

use types::limits::{DROP_BEHIND_BYTES, REREAD_WINDOW_MS};

/// The drop-behind state of one open file.
#[derive(Debug, Default)]
pub(super) struct DropBehind {
    /// The observed access pattern and the time of the last read.
    readers: Option<(Readers, Instant)>,
}

#[derive(Clone, Copy, Debug)]
enum Readers {
    /// A single reader. Pages from its starting point up to `evicted_end` have been evicted.
    One {
        evicted_end: u64,
    },
    Several,
}

impl DropBehind {
    /// Records a large read at `at` and returns the byte range to evict, if any.
    pub(super) fn on_read(&mut self, at: u64, now: Instant) -> Option<Range<u64>> {
        let is_recent = |last_read| now.duration_since(last_read) <= Duration::from_millis(REREAD_WINDOW_MS);
        // The kernel evicts only whole pages, which can be as large as `DROP_BEHIND_BYTES`.
        let page = at - at % DROP_BEHIND_BYTES;
        let (readers, evictable) = match self.readers.filter(|(_, last_read)| is_recent(*last_read)) {
            None => (Readers::One { evicted_end: page }, None),
            Some((Readers::One { evicted_end }, _)) if at >= evicted_end => {
                let end = evicted_end.max(page.saturating_sub(DROP_BEHIND_BYTES));
                (Readers::One { evicted_end: end }, Some(evicted_end..end))
            }
            Some((Readers::One { .. } | Readers::Several, _)) => (Readers::Several, None),
        };
        self.readers = Some((readers, now));
        evictable.filter(|evictable| !evictable.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = DROP_BEHIND_BYTES;

    /// Simulates slightly overlapping sequential reads of `pages` and returns the evicted page ranges.
    fn scan(drop_behind: &mut DropBehind, pages: Range<u64>, now: Instant) -> Vec<Range<u64>> {
        let reads = (2 * pages.start..2 * pages.end).map(|half| half * PAGE / 2);
        let reads = reads.enumerate().map(|(number, at)| if number == 0 { at } else { at - 100 });
        let evicted = reads.filter_map(|at| drop_behind.on_read(at, now));
        evicted.map(|bytes| bytes.start / PAGE..bytes.end / PAGE).collect()
    }

    #[test]
    fn single_reader_evicts_only_pages_it_has_read() {
        assert_eq!(scan(&mut DropBehind::default(), 3..8, Instant::now()), [3..4, 4..5, 5..6]);
    }

    #[test]
    fn second_reader_disables_eviction_until_the_file_is_idle() {
        let mut drop_behind = DropBehind::default();
        let now = Instant::now();
        let window = Duration::from_millis(REREAD_WINDOW_MS);
        assert_eq!(scan(&mut drop_behind, 0..4, now), [0..1, 1..2]);
        assert_eq!(scan(&mut drop_behind, 0..8, now + window), []);
        assert_eq!(scan(&mut drop_behind, 0..8, now + 2 * window), []);
        assert_eq!(scan(&mut drop_behind, 0..4, now + 4 * window), [0..1, 1..2]);
    }
}
