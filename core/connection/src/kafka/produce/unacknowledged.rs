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

use std::collections::BTreeMap;

use types::{ProducerId, ProducerSequence, TopicName, limits};

/// Bounds the failed batches that were never retried on this connection.
const ENTRIES_MAX: usize = 2 * limits::ACTIVE_RANGES_PER_TOPIC_MAX;

/// The batch that a connection last sent for each producer and partition.
///
/// Producers retry in order. So a batch that comes again without its predecessor gets no link, and cannot wait
/// forever for one that was stored through another connection.
#[derive(Default)]
pub(in crate::kafka) struct Unacknowledged(BTreeMap<(ProducerId, u32, TopicName), Sent>);

struct Sent {
    last: ProducerSequence,
    /// Whether the latest result was one that the producer retries.
    has_failed: bool,
}

impl Unacknowledged {
    /// Sets `sequence.after`.
    pub(super) fn on_send(&mut self, topic: &TopicName, partition: u32, sequence: &mut ProducerSequence) {
        let key = (sequence.producer, partition, topic.clone());
        let has_failed = self.0.get(&key).is_some_and(|it| it.has_failed);
        let last = self.0.insert(key, Sent { last: *sequence, has_failed }).map(|it| it.last);
        sequence.after = match last.filter(|last| last.epoch == sequence.epoch) {
            // They need not be adjacent: Java sends new batches between its retries.
            Some(last) => last.kafka_precedes(sequence.first).then_some(last.first),
            None => (sequence.first > 0).then_some(ProducerSequence::KAFKA_UNSEEN),
        };
        if self.0.len() > ENTRIES_MAX {
            self.0.clear();
        }
    }

    /// Returns whether the batch must fail even if it is stored.
    pub(super) fn on_result(
        &mut self,
        topic: &TopicName,
        partition: u32,
        sequence: ProducerSequence,
        is_retried: bool,
    ) -> bool {
        let key = (sequence.producer, partition, topic.clone());
        let Some(sent) = self.0.get_mut(&key) else { return false };
        let follows_failure = sent.has_failed && sequence.after.is_some();
        sent.has_failed = is_retried || follows_failure;
        if !sent.has_failed && (sent.last.epoch, sent.last.first) == (sequence.epoch, sequence.first) {
            self.0.remove(&key);
        }
        follows_failure
    }
}
