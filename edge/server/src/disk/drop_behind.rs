//! Drop-behind: evicts the pages of a long backlog that only one reader passes, except for the last few MiB.
//!
//! Caching such a backlog would allocate a page per 4 KiB and push out hot data; evicting it reuses the same few
//! pages. But a file's first reader cannot tell whether others will follow, so the whole volume's history decides.
//!
//! - Nothing is evicted until the volume has read `KEPT_BYTES` in a row without reading anything twice.
//! - A reader that follows another evicts nothing. Any number of readers therefore cause at most two device reads.
//! - This applies only with direct I/O. Pages cached by buffered appends may have many readers waiting.
//! - Eviction is only advice to the kernel and never changes what a read returns.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use types::limits::{DROP_BEHIND_BYTES, REREAD_WINDOW_MS};

const KEPT_BYTES: u64 = 1 << 30;

/// What the readers of a volume have passed since one of them last followed another.
#[derive(Debug, Default)]
pub(super) struct UnsharedBytes(AtomicU64);

/// The drop-behind state of one open file.
#[derive(Debug, Default)]
pub(super) struct DropBehind {
    /// The leading reader no longer needs the pages below this position.
    passed_end: u64,
    last_read: Option<Instant>,
}

impl DropBehind {
    /// Records a large read at `at` and returns the byte range to evict, if any.
    pub(super) fn on_read(&mut self, at: u64, now: Instant, unshared: &UnsharedBytes) -> Option<Range<u64>> {
        // The kernel evicts only whole pages, which can be as large as `DROP_BEHIND_BYTES`.
        let page = at - at % DROP_BEHIND_BYTES;
        let previous = self.last_read.replace(now);
        if previous
            .is_none_or(|previous| now.duration_since(previous) > Duration::from_millis(REREAD_WINDOW_MS))
        {
            self.passed_end = page;
        }
        if at < self.passed_end {
            unshared.0.store(0, Ordering::Relaxed);
            return None;
        }
        let passed = self.passed_end..self.passed_end.max(page.saturating_sub(DROP_BEHIND_BYTES));
        self.passed_end = passed.end;
        let before = unshared.0.fetch_add(passed.end - passed.start, Ordering::Relaxed);
        (before >= KEPT_BYTES && !passed.is_empty()).then_some(passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = DROP_BEHIND_BYTES;
    const KEPT: u64 = KEPT_BYTES / PAGE;

    /// Simulates slightly overlapping sequential reads of `pages` and returns the evicted page ranges.
    fn scan(
        file: &mut DropBehind,
        pages: Range<u64>,
        now: Instant,
        volume: &UnsharedBytes,
    ) -> Vec<Range<u64>> {
        let reads = (2 * pages.start..2 * pages.end).map(|half| half * PAGE / 2);
        let reads = reads.enumerate().map(|(number, at)| if number == 0 { at } else { at - 100 });
        let evicted = reads.filter_map(|at| file.on_read(at, now, volume));
        evicted.map(|bytes| bytes.start / PAGE..bytes.end / PAGE).collect()
    }

    #[test]
    fn single_reader_of_a_long_backlog_evicts_only_pages_it_has_read() {
        let volume = UnsharedBytes::default();
        let now = Instant::now();
        assert_eq!(scan(&mut DropBehind::default(), 0..KEPT + 2, now, &volume), []);
        assert_eq!(scan(&mut DropBehind::default(), 3..8, now, &volume), [3..4, 4..5, 5..6]);
    }

    #[test]
    fn second_reader_keeps_the_next_files_cached_too_unless_it_comes_much_later() {
        let volume = UnsharedBytes(AtomicU64::new(KEPT_BYTES));
        let mut file = DropBehind::default();
        let now = Instant::now();
        let window = Duration::from_millis(REREAD_WINDOW_MS);
        assert_eq!(scan(&mut file, 0..4, now, &volume), [0..1, 1..2]);
        assert_eq!(scan(&mut file, 0..4, now + 2 * window, &volume), [0..1, 1..2]);
        assert_eq!(scan(&mut file, 0..8, now + 3 * window, &volume), []);
        assert_eq!(scan(&mut DropBehind::default(), 0..8, now + 3 * window, &volume), []);
    }
}
