//! Delivery accounting for a producer.

use std::collections::VecDeque;

/// A producer's record counts, by delivery outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Records acknowledged as durably stored.
    pub stored: u64,
    /// Length in records of the longest prefix of the input that is durably stored. Advances by complete
    /// batches.
    pub stored_prefix: u64,
    /// Records in failed requests that may have been stored, or may still be.
    pub unknown: u64,
    /// Records in failed requests that were definitely not stored.
    pub refused: u64,
    /// Records stored ahead of earlier records whose first attempt failed. Nonzero only without idempotence.
    pub reordered: u64,
}

/// Maintains a [`Progress`] as sub-batches complete.
#[derive(Debug, Default)]
pub(super) struct ProgressTracker {
    pub(super) progress: Progress,
    /// Records handed to a connection, whatever became of them.
    pub(super) dispatched: u64,
    /// All batches from the oldest incomplete one onward.
    pending: VecDeque<PendingBatch>,
    /// Id of the batch at the front of `pending`.
    first_batch_id: u64,
}

/// A batch that is not yet part of the stored prefix.
#[derive(Debug)]
struct PendingBatch {
    /// Sub-batches not yet stored.
    remaining: usize,
    /// Records stored so far.
    stored: u64,
}

impl ProgressTracker {
    /// Starts tracking a batch and returns its id.
    pub(super) fn register_batch(&mut self, sub_batches: usize) -> u64 {
        self.pending.push_back(PendingBatch { remaining: sub_batches, stored: 0 });
        self.first_batch_id + self.pending.len() as u64 - 1
    }

    /// Counts a stored sub-batch of `count` records. `reordered` means that it overtook a failed request.
    pub(super) fn record_stored(&mut self, batch: u64, count: u32, reordered: bool) {
        let count = u64::from(count);
        self.progress.stored += count;
        if reordered {
            self.progress.reordered += count;
        }
        let index = batch.checked_sub(self.first_batch_id).and_then(|index| usize::try_from(index).ok());
        if let Some(pending) = index.and_then(|index| self.pending.get_mut(index)) {
            pending.remaining = pending.remaining.saturating_sub(1);
            pending.stored += count;
        }
        while self.pending.front().is_some_and(|pending| pending.remaining == 0) {
            let completed = self.pending.pop_front();
            self.progress.stored_prefix += completed.map_or(0, |pending| pending.stored);
            self.first_batch_id += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_prefix_counts_only_contiguous_complete_batches() {
        let mut tracker = ProgressTracker::default();
        let a = tracker.register_batch(2);
        let b = tracker.register_batch(1);
        let c = tracker.register_batch(1);
        assert_eq!((a, b, c), (0, 1, 2));
        tracker.record_stored(a, 3, false);
        tracker.record_stored(b, 5, true);
        assert_eq!((tracker.progress.stored, tracker.progress.stored_prefix), (8, 0));
        tracker.record_stored(a, 1, false);
        assert_eq!((tracker.progress.stored, tracker.progress.stored_prefix), (9, 9));
        let d = tracker.register_batch(1);
        tracker.record_stored(d, 7, false);
        assert_eq!((tracker.progress.stored_prefix, tracker.progress.reordered), (9, 5));
        tracker.record_stored(c, 2, false);
        assert_eq!(tracker.progress.stored_prefix, 18);
    }
}
