//! How far a producer's records are.
//!
//! Owns the count of what is stored, and which of the batches that were handed over are stored whole.

use std::collections::VecDeque;

/// Where a producer's records are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Records that are stored durably.
    pub stored: u64,
    /// How many of the first records handed over are stored durably, without a gap. Whole batches.
    pub stored_in_front: u64,
    /// Records of failed requests that may have been stored, or may be later.
    pub unknown: u64,
    /// Records of failed requests that certainly were not.
    pub refused: u64,
    /// Records that were stored before earlier ones, because those were refused at first. Only without stamps, or with
    /// an older broker.
    pub overtaken: u64,
}

/// The same with what it takes to go on counting.
#[derive(Debug, Default)]
pub(super) struct Counter {
    pub(super) progress: Progress,
    /// Batches that are not stored whole, and those behind the first of them.
    open: VecDeque<Open>,
    /// Number of the first of them.
    first: u64,
}

/// A batch that does not count as stored in front yet.
#[derive(Debug)]
struct Open {
    /// Parts that are not stored.
    left: usize,
    /// Records that are.
    stored: u64,
}

impl Counter {
    /// A batch of so many parts was handed over; gives its number.
    pub(super) fn hand_over(&mut self, parts: usize) -> u64 {
        self.open.push_back(Open { left: parts, stored: 0 });
        self.first + self.open.len() as u64 - 1
    }

    /// So many records, a part of a batch, are stored; `overtaking` some that were refused.
    pub(super) fn stored(&mut self, batch: u64, count: u32, overtaking: bool) {
        let count = u64::from(count);
        self.progress.stored += count;
        if overtaking {
            self.progress.overtaken += count;
        }
        let at = batch.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if let Some(open) = at.and_then(|at| self.open.get_mut(at)) {
            open.left = open.left.saturating_sub(1);
            open.stored += count;
        }
        while self.open.front().is_some_and(|open| open.left == 0) {
            let whole = self.open.pop_front();
            self.progress.stored_in_front += whole.map_or(0, |open| open.stored);
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_batches_without_a_gap_before_them_are_in_front() {
        let mut counter = Counter::default();
        let (a, b, c) = (counter.hand_over(2), counter.hand_over(1), counter.hand_over(1));
        assert_eq!((a, b, c), (0, 1, 2));
        counter.stored(a, 3, false);
        counter.stored(b, 5, true);
        assert_eq!((counter.progress.stored, counter.progress.stored_in_front), (8, 0));
        counter.stored(a, 1, false);
        assert_eq!((counter.progress.stored, counter.progress.stored_in_front), (9, 9));
        let d = counter.hand_over(1);
        counter.stored(d, 7, false);
        assert_eq!((counter.progress.stored_in_front, counter.progress.overtaken), (9, 5));
        counter.stored(c, 2, false);
        assert_eq!(counter.progress.stored_in_front, 18);
    }
}
