//! What a reader that goes through a file leaves behind in the page cache: its last few MiB, unless another follows it.
//!
//! A backlog is mostly read once. Kept, it would take a new page for every 4 KiB and push out what is read often; given
//! back, the same few pages carry all of it.
//!
//! - Only where appends pass the cache: what they put there may be waited for by many.
//! - Once somebody reads what was given back, all is kept: however many follow each other, the device is read twice.
//! - It is advice to the kernel, and of no consequence for what a read gives.

use std::ops::Range;
use std::time::{Duration, Instant};

use types::limits::{READ_AGAIN_WITHIN_MS, READ_TRAIL_BYTES};

/// Of one open file.
#[derive(Debug, Default)]
pub(super) struct Trail {
    /// Who came, and when last.
    readers: Option<(Readers, Instant)>,
}

#[derive(Clone, Copy, Debug)]
enum Readers {
    /// What lies between its start and this place is given back.
    One {
        given_back: u64,
    },
    Several,
}

impl Trail {
    /// Takes note of a large read from `at` on; gives the bytes that the cache need not keep.
    pub(super) fn follow(&mut self, at: u64, now: Instant) -> Option<Range<u64>> {
        let is_recent = |before| now.duration_since(before) <= Duration::from_millis(READ_AGAIN_WITHIN_MS);
        // The kernel gives up only whole pages, which may be as large as this.
        let page = at - at % READ_TRAIL_BYTES;
        let (readers, passed) = match self.readers.filter(|(_, before)| is_recent(*before)) {
            None => (Readers::One { given_back: page }, None),
            Some((Readers::One { given_back }, _)) if at >= given_back => {
                let end = given_back.max(page.saturating_sub(READ_TRAIL_BYTES));
                (Readers::One { given_back: end }, Some(given_back..end))
            }
            Some((Readers::One { .. } | Readers::Several, _)) => (Readers::Several, None),
        };
        self.readers = Some((readers, now));
        passed.filter(|passed| !passed.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = READ_TRAIL_BYTES;

    /// What is given back behind a reader of these pages, in pages. Each read begins a little before the last one ended.
    fn through(trail: &mut Trail, pages: Range<u64>, now: Instant) -> Vec<Range<u64>> {
        let reads = (2 * pages.start..2 * pages.end).map(|half| half * PAGE / 2);
        let reads = reads.enumerate().map(|(number, at)| if number == 0 { at } else { at - 100 });
        let given = reads.filter_map(|at| trail.follow(at, now));
        given.map(|bytes| bytes.start / PAGE..bytes.end / PAGE).collect()
    }

    #[test]
    fn a_lone_reader_gives_back_what_it_has_passed_and_nothing_before_its_start() {
        assert_eq!(through(&mut Trail::default(), 3..8, Instant::now()), [3..4, 4..5, 5..6]);
    }

    #[test]
    fn all_is_kept_for_readers_that_follow_each_other_until_nobody_has_come_for_long() {
        let (mut trail, now) = (Trail::default(), Instant::now());
        let long = Duration::from_millis(READ_AGAIN_WITHIN_MS);
        assert_eq!(through(&mut trail, 0..4, now), [0..1, 1..2]);
        assert_eq!(through(&mut trail, 0..8, now + long), []);
        assert_eq!(through(&mut trail, 0..8, now + 2 * long), []);
        assert_eq!(through(&mut trail, 0..4, now + 4 * long), [0..1, 1..2]);
    }
}
