//! Converts per-record acknowledgements into per-batch ones.

use std::collections::VecDeque;

use crate::workload::BATCH_RECORDS_MAX;

/// In-flight batches in send order. Records and batches are numbered from 0.
#[derive(Debug, Default)]
pub(crate) struct Outstanding {
    batches: VecDeque<Batch>,
    /// Number of the first batch in `batches`.
    number: u64,
    /// Records sent.
    sent: u64,
}

#[derive(Debug)]
struct Batch {
    /// Its first record.
    first: u64,
    /// Bitmap of unacknowledged records. Bit 0 is the first record.
    unacked: u128,
}

const _: () = assert!(BATCH_RECORDS_MAX <= u128::BITS);

impl Outstanding {
    /// Registers a batch of 1 to [`BATCH_RECORDS_MAX`] records.
    pub(crate) fn send(&mut self, count: u32) {
        assert!((1..=BATCH_RECORDS_MAX).contains(&count), "a batch has a bit for each record");
        self.batches.push_back(Batch { first: self.sent, unacked: u128::MAX >> (u128::BITS - count) });
        self.sent += u64::from(count);
    }

    /// Records sent, which is the number of the next one.
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Acknowledges a record and returns its batch number if that completes the batch. Ignores duplicates and
    /// unknown records.
    pub(crate) fn ack(&mut self, record: u64) -> Option<u64> {
        let index = self.batches.partition_point(|batch| batch.first <= record).checked_sub(1)?;
        let batch = &mut self.batches[index];
        let bit = u32::try_from(record - batch.first).ok().and_then(|at| 1_u128.checked_shl(at))?;
        let was_last = batch.unacked == bit;
        batch.unacked &= !bit;
        let number = self.number + index as u64;
        self.pop_completed();
        was_last.then_some(number)
    }

    /// Acknowledges all records up to `record`, inclusive. Calls `done` for each batch this completes.
    pub(crate) fn ack_through(&mut self, record: u64, mut done: impl FnMut(u64)) {
        for (number, batch) in (self.number..).zip(&mut self.batches) {
            let Some(last) = record.checked_sub(batch.first) else { break };
            let count = u32::try_from(last.saturating_add(1)).unwrap_or(u32::MAX);
            let mask = u128::MAX.checked_shl(count).unwrap_or(0);
            if batch.unacked != 0 && batch.unacked & mask == 0 {
                done(number);
            }
            batch.unacked &= mask;
        }
        self.pop_completed();
    }

    fn pop_completed(&mut self) {
        while self.batches.front().is_some_and(|batch| batch.unacked == 0) {
            self.batches.pop_front();
            self.number += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ack_through(tracker: &mut Outstanding, record: u64) -> Vec<u64> {
        let mut done = Vec::new();
        tracker.ack_through(record, |number| done.push(number));
        done
    }

    #[test]
    fn a_batch_is_done_with_its_last_record() {
        let mut tracker = Outstanding::default();
        [2, 1, 128].into_iter().for_each(|count| tracker.send(count));
        assert_eq!(
            (tracker.ack(1), tracker.ack(1), tracker.ack(2), tracker.ack(0)),
            (None, None, Some(1), Some(0))
        );
        assert_eq!((tracker.ack(0), tracker.ack(131), tracker.ack(u64::MAX)), (None, None, None));
        assert!(ack_through(&mut tracker, 129).is_empty());
        assert_eq!(tracker.ack(130), Some(2));
        tracker.send(3);
        tracker.send(3);
        assert_eq!(tracker.sent(), 137);
        assert_eq!((tracker.ack(131), ack_through(&mut tracker, 134)), (None, vec![3]));
        assert_eq!(ack_through(&mut tracker, u64::MAX), [4]);
        assert!(ack_through(&mut tracker, u64::MAX).is_empty());
    }

    proptest! {
        #[test]
        fn every_batch_completes_once(
            counts in prop::collection::vec(1_u32..=128, 1..8),
            acks in prop::collection::vec((0_u64..1100, any::<bool>()), 0..40),
        ) {
            let mut tracker = Outstanding::default();
            counts.iter().for_each(|count| tracker.send(*count));
            let mut completed = Vec::new();
            for (record, all) in acks {
                if all {
                    tracker.ack_through(record, |number| completed.push(number));
                } else {
                    completed.extend(tracker.ack(record));
                }
            }
            tracker.ack_through(tracker.sent(), |number| completed.push(number));
            completed.sort_unstable();
            prop_assert_eq!(completed, (0..counts.len() as u64).collect::<Vec<_>>());
        }
    }
}
