//! Decides which large reads bypass the page cache.
//!
//! Caching costs a page to clear and a copy, which is wasted on bytes that only one reader wants. The first reader
//! cannot tell whether others will follow, so its topic's history decides.
//!
//! - A reread uses the page cache. Any number of readers therefore cause at most two device reads.
//! - Rereads earn their topic credit, which pays for caching first reads. Steady readers thus cause only one.
//! - This applies only with direct I/O. Buffered appends have cached their pages already.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use types::TopicId;
use types::collections::SortedMap;
use types::limits::REREAD_WINDOW_MS;

/// More than one, so that the credit lasts while the second reader is slower than the first.
const CREDIT_PER_BYTE: u64 = 2;
/// What is cached in vain after the second reader has left.
const CREDIT_MAX: u64 = 1 << 30;
const TOPICS_MAX: usize = 16 * 1024;

/// How far one open file has been read.
#[derive(Debug, Default)]
pub(super) struct ReadHistory {
    end: u64,
    last_read: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadKind {
    First,
    Reread,
}

impl ReadHistory {
    pub(super) fn record(&mut self, bytes: Range<u64>, now: Instant) -> ReadKind {
        let window = Duration::from_millis(REREAD_WINDOW_MS);
        if self.last_read.replace(now).is_some_and(|last| now.duration_since(last) > window) {
            self.end = 0;
        }
        // One reader's reads overlap a little, because each starts at an index entry and ends within a frame.
        let overlap = self.end.saturating_sub(bytes.start);
        self.end = self.end.max(bytes.end);
        if overlap > (bytes.end - bytes.start) / 4 { ReadKind::Reread } else { ReadKind::First }
    }
}

/// How many bytes of first reads each topic of a volume may cache.
#[derive(Debug, Default)]
pub(super) struct CacheCredits(Mutex<SortedMap<TopicId, u64>>);

impl CacheCredits {
    /// Counts a read, and returns whether it should use the page cache.
    pub(super) fn admit(&self, topic: TopicId, kind: ReadKind, bytes: u64) -> bool {
        // Every entry stays valid even if a lock holder panicked.
        let mut credits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = credits.remove(&topic).unwrap_or(0);
        let after = match kind {
            ReadKind::First => before.checked_sub(bytes),
            ReadKind::Reread => Some((before + bytes * CREDIT_PER_BYTE).min(CREDIT_MAX)),
        };
        let Some(after) = after else { return false };
        if credits.len() >= TOPICS_MAX {
            credits.pop_first();
        }
        credits.insert(topic, after);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::ReadKind::{First, Reread};
    use super::*;

    #[test]
    fn a_reread_overlaps_much_and_comes_soon() {
        let mut file = ReadHistory::default();
        let now = Instant::now();
        let kinds = [0..100, 90..190, 100..200, 0..100, 200..300].map(|bytes| file.record(bytes, now));
        assert_eq!(kinds, [First, First, Reread, Reread, First]);
        assert_eq!(file.record(0..100, now + Duration::from_millis(REREAD_WINDOW_MS + 1)), First);
    }

    #[test]
    fn rereads_pay_for_caching_the_first_reads_of_their_own_topic() {
        let credits = CacheCredits::default();
        let cached = [First, Reread, First, First, First].map(|kind| credits.admit(TopicId(1), kind, 100));
        assert_eq!(cached, [false, true, true, true, false]);

        assert!(credits.admit(TopicId(1), Reread, 10 * CREDIT_MAX));
        assert!(!credits.admit(TopicId(2), First, 100));
        assert_eq!([CREDIT_MAX, 1].map(|bytes| credits.admit(TopicId(1), First, bytes)), [true, false]);
    }
}
