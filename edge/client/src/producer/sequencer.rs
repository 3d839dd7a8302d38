//! Assigns sequence numbers for an idempotent producer.
//!
//! The caller requests the producer id from a broker and supplies the elapsed time, so this module does no
//! I/O.
//!
//! - A request gets its sequence number once, and every retry reuses it.
//! - Sequence numbers never repeat under one producer id. When they run out, the producer needs a new id.

use std::time::Duration;

use types::{ProducerEpoch, ProducerId, ProducerSequence, WallTime};

/// How many sequence numbers one request may skip.
const SKIPPED_MAX: u32 = 16_384;

/// A producer id and its next sequence number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sequencer {
    id: ProducerId,
    /// The broker's wall clock when it issued the id.
    issued_at_ms: u64,
    next: u32,
}

impl Sequencer {
    /// Takes the producer id and wall-clock time that the broker returned.
    pub(crate) fn new(id: u64, now_ms: u64) -> Self {
        Self { id: ProducerId(id), issued_at_ms: now_ms.max(1), next: 0 }
    }

    /// Reserves sequence numbers for `count` records. Returns `None` if they would overflow.
    ///
    /// `oldest_unacked` is the lowest sequence number under this id that is still in flight. `elapsed` is the
    /// time since the id was issued.
    pub(crate) fn next_sequence(
        &mut self,
        count: u32,
        oldest_unacked: Option<u32>,
        elapsed: Duration,
    ) -> Option<ProducerSequence> {
        let first = self.next;
        self.next = first.checked_add(count)?;
        let elapsed = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        Some(ProducerSequence {
            after: None,
            producer: self.id,
            epoch: ProducerEpoch(0),
            first,
            resolved_below: oldest_unacked.map_or(first, |oldest_unacked| oldest_unacked.min(first)),
            first_sent_at: WallTime(self.issued_at_ms.saturating_add(elapsed)),
            is_retry: false,
        })
    }

    /// Skips to the next sequence number that `is_suitable`, if one is near. Brokers accept gaps, because each
    /// range sees only some of a producer's requests anyway.
    pub(crate) fn skip_until(&mut self, is_suitable: impl Fn(&ProducerSequence) -> bool) {
        let mut trial = *self;
        for _ in 0..SKIPPED_MAX {
            let Some(sequence) = trial.next_sequence(1, None, Duration::ZERO) else { return };
            if is_suitable(&sequence) {
                self.next = sequence.first;
                return;
            }
        }
    }

    /// Whether `sequence` belongs to this producer id.
    pub(crate) fn issued(&self, sequence: &ProducerSequence) -> bool {
        sequence.producer == self.id
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ZERO: Duration = Duration::ZERO;

    #[test]
    fn sequence_advances_by_record_count_and_carries_the_time() {
        let mut sequencer = Sequencer::new(9, 1000);
        let first = sequencer.next_sequence(3, None, ZERO).unwrap();
        assert_eq!((first.first, first.resolved_below, first.first_sent_at), (0, 0, WallTime(1000)));
        let second = sequencer.next_sequence(2, Some(0), Duration::from_millis(50)).unwrap();
        assert_eq!((second.first, second.resolved_below, second.first_sent_at), (3, 0, WallTime(1050)));
        let third = sequencer.next_sequence(1, None, ZERO).unwrap();
        assert_eq!((third.first, third.resolved_below), (5, 5));
        assert!(sequencer.issued(&third) && !Sequencer::new(8, 1).issued(&third));
        assert!([first, second, third].iter().all(|sequence| sequence.is_valid_for(1)));
    }

    #[test]
    fn sequence_numbers_do_not_wrap() {
        let mut sequencer = Sequencer::new(9, 0);
        assert!(sequencer.next_sequence(u32::MAX, None, ZERO).unwrap().is_valid_for(u32::MAX));
        assert_eq!(sequencer.next_sequence(1, None, ZERO), None);
    }
}
