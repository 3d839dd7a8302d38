//! Estimates a follower's lag in bytes from its offset.
//!
//! The index keeps one sample per MiB appended, so the primary need not remember the size of every batch.

use std::collections::VecDeque;

use types::Offset;

/// Minimum number of bytes between two samples.
const STEP_BYTES: u64 = 1024 * 1024;

#[derive(Clone, Debug, Default)]
pub(crate) struct LagIndex {
    /// Pairs of an offset and the total bytes appended below it, in offset order.
    samples: VecDeque<(Offset, u64)>,
    bytes: u64,
}

impl LagIndex {
    /// Records an appended batch with exclusive end offset `end`.
    pub(crate) fn record(&mut self, end: Offset, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
        let last = self.samples.back().map_or(0, |(_, before)| *before);
        if self.bytes - last >= STEP_BYTES {
            self.samples.push_back((end, self.bytes));
        }
    }

    /// A lower bound on the bytes appended at or after `offset`, low by up to one step.
    pub(crate) fn bytes_behind(&self, offset: Offset) -> u64 {
        let next = self.samples.partition_point(|(sample, _)| *sample < offset);
        // With no sample at or after `offset`, the lag is less than one step.
        self.samples.get(next).map_or(0, |(_, before)| self.bytes - before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_estimate_is_accurate_to_one_step() {
        let mut index = LagIndex::default();
        assert_eq!(index.bytes_behind(Offset(0)), 0);
        // Four batches per step.
        for batch in 1..=40_u64 {
            index.record(Offset(batch), STEP_BYTES / 4);
        }
        for offset in 0..=40_u64 {
            let actual = (40 - offset) * STEP_BYTES / 4;
            let estimate = index.bytes_behind(Offset(offset));
            assert!(
                estimate <= actual && estimate + STEP_BYTES >= actual,
                "offset {offset}: estimated {estimate}, actual {actual}"
            );
        }
        assert_eq!(index.samples.len(), 10);
    }
}
