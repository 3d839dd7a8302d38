//! Links each batch of an idempotent producer to the one before it, while that one is not acknowledged.
//!
//! A batch can fail transiently while its successor reaches the primary. Without the link, a range that does not
//! know the producer would store the successor first. Any other would answer `OUT_OF_ORDER_SEQUENCE_NUMBER`,
//! upon which librdkafka raises its epoch and can store a batch twice.
//!
//! The predecessor can also be in flight to another node. So a range that does not know the producer stores only
//! its first batch, or a retry.
//!
//! A predecessor that failed may have been stored. Its successors then fail too. If they were acknowledged, Java
//! would send new batches between its retries, until the range no longer recognizes the retried one.

use types::collections::SortedMap;
use types::{ProducerId, ProducerSequence, TopicName, limits};

/// Bounds the failed batches that were never retried on this connection.
const ENTRIES_MAX: usize = 2 * limits::ACTIVE_RANGES_PER_TOPIC_MAX;

/// The batch that a connection last sent for each producer and partition.
///
/// Producers retry in order. So a batch that comes again without its predecessor gets no link, and cannot wait
/// forever for one that was stored through another connection.
#[derive(Default)]
pub(in crate::kafka) struct Unacknowledged(SortedMap<(ProducerId, u32, TopicName), Sent>);

struct Sent {
    last: ProducerSequence,
    /// The lowest sequence number that the results so far have left unacknowledged.
    next: Option<u32>,
}

impl Unacknowledged {
    /// Sets `sequence.after`.
    pub(super) fn on_send(&mut self, topic: &TopicName, partition: u32, sequence: &mut ProducerSequence) {
        let key = (sequence.producer, partition, topic.clone());
        let sent = self.0.get(&key).filter(|it| it.last.epoch == sequence.epoch);
        let last = sent.map(|it| it.last);
        let next = sent.and_then(|it| it.next);
        self.0.insert(key, Sent { last: *sequence, next });
        sequence.after = match last {
            // They need not be adjacent: Java sends new batches between its retries.
            Some(last) => last.kafka_precedes(sequence.first).then_some(last.first),
            None => (sequence.first > 0).then_some(ProducerSequence::KAFKA_UNSEEN),
        };
        if self.0.len() > ENTRIES_MAX {
            self.0.clear();
        }
    }

    /// Takes the results in the order of the sends. Returns whether the batch must fail even if it is stored.
    ///
    /// `next` is where the producer continues after this result, or `None` if it gives the batch up.
    pub(super) fn on_result(
        &mut self,
        topic: &TopicName,
        partition: u32,
        sequence: ProducerSequence,
        next: Option<u32>,
    ) -> bool {
        let key = (sequence.producer, partition, topic.clone());
        let Some(sent) = self.0.get_mut(&key).filter(|it| it.last.epoch == sequence.epoch) else {
            return false;
        };
        if sequence.after.is_some() && sent.next.is_some_and(|next| next != sequence.first) {
            return true;
        }
        sent.next = next;
        if sent.last.first == sequence.first && next != Some(sequence.first) {
            self.0.remove(&key);
        }
        false
    }
}
