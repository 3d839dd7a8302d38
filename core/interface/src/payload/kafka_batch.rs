//! A Kafka producer's batch before it is appended. The connection reads its records, and the node only the
//! facts that are collected here.

use std::sync::Arc;

use bytes::Bytes;
use kafka::batch::{Codec, HEADER_BYTES, Header, Producer, STORED_HEADER_BYTES, Valid};
use peer::message::primary::TransactionStep;
use peer::message::transaction::{IdDigest, Write};
use storage::format::batch::{Batch, Flags};
use types::settings::TopicCompression;
use types::{Acks, Encoding, ProducerEpoch, ProducerId, ProducerSequence, TopicId, UserTag};

use super::{Records, Removed};
use crate::arrival::Arrival;

/// A validated Kafka batch, ready to be appended as one frame. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaBatch {
    /// The frame's payload.
    pub stored: Bytes,
    pub count: u32,
    /// Total length of the values.
    pub value_bytes: usize,
    /// Set by idempotent producers. The connection adds `after`.
    pub sequence: Option<ProducerSequence>,
    /// Whether a transactional batch adds its partition to the transaction. The connection sets it.
    pub may_add: bool,
    /// What the request names, which the session must be allowed to use. The connection sets it.
    pub transactional_id: Option<Arc<str>>,
    /// Of that id. The coordinator compares it with the producer's.
    pub id_digest: IdDigest,
    /// The connection sets it.
    pub acks: Acks,
    /// The topic that the producer means, if it named one by id. The connection sets it.
    pub topic: Option<TopicId>,
    /// The connection sets it if there is no sequence, unless the producer expects no response.
    pub arrival: Option<Arrival>,
    pub has_null_key: bool,
    /// The lowest and the highest record timestamp.
    pub timestamps: [i64; 2],
    pub crc: u32,
    /// The size that `max.decompressed.message.bytes` limits.
    pub decompressed_record_bytes: usize,
    /// The length of `stored` with the producer's codec.
    sent_bytes: usize,
}

impl KafkaBatch {
    /// The timestamp of a record that has none.
    pub const NO_TIMESTAMP: i64 = -1;

    /// Computes the frame's checksum, so the time that this takes grows with the batch.
    #[must_use]
    pub fn new(valid: Valid) -> Self {
        let Valid { stored, header, value_bytes, has_null_key, min_timestamp, decompressed_record_bytes } =
            valid;
        Self {
            crc: crc32fast::hash(&stored),
            sent_bytes: stored.len(),
            decompressed_record_bytes,
            stored,
            count: header.count,
            value_bytes,
            sequence: header.producer.and_then(sequence_of),
            may_add: false,
            transactional_id: None,
            id_digest: IdDigest::default(),
            acks: Acks::All,
            topic: None,
            arrival: None,
            has_null_key,
            timestamps: [min_timestamp, header.max_timestamp],
        }
    }

    /// A batch that already has the topic's codec keeps its level.
    pub fn needs_recompression(&self, target: TopicCompression) -> bool {
        Codec::of(target)
            .is_some_and(|codec| Header::of(&self.stored).is_ok_and(|header| header.codec != codec))
    }

    /// The time that this takes grows with the batch and the level.
    pub fn recompressed(self, target: TopicCompression) -> Result<Self, kafka::batch::Error> {
        let stored = kafka::batch::recompress(&self.stored, target)?;
        Ok(Self { crc: crc32fast::hash(&stored), stored, ..self })
    }

    /// Like [`Self::recompressed`] for a batch that the broker has built, whose size as sent does not count.
    pub(super) fn compressed(self, target: TopicCompression) -> Result<Self, kafka::batch::Error> {
        let batch = self.recompressed(target)?;
        Ok(Self { sent_bytes: batch.stored.len(), ..batch })
    }

    /// The size that `max.message.bytes` limits: as sent or as stored, whichever is larger.
    pub fn wire_len(&self) -> usize {
        self.stored.len().max(self.sent_bytes) + HEADER_BYTES - STORED_HEADER_BYTES
    }

    pub fn into_records(self, user: &Arc<str>) -> Records {
        let Self { stored, count, crc, sequence, may_add, id_digest, acks, .. } = self;
        let transaction = sequence.filter(|it| it.producer.is_transactional()).map(|it| {
            Box::new(TransactionStep::Write(
                it.producer,
                Write { epoch: it.epoch, user: user.clone(), may_add, id: id_digest },
            ))
        });
        Records {
            records: stored,
            encoding: Encoding::Kafka,
            count,
            crc,
            sequence,
            user: sequence.map_or(UserTag::NONE, |_| UserTag::of(user)),
            sample: None,
            import: None,
            acks,
            transaction,
        }
    }
}

/// The sequence of a stored batch, if an idempotent Kafka producer sent it. Outside a transaction, the
/// frame's header has the producer's [`UserTag`] in place of its id.
pub fn kafka_sequence(batch @ Batch { header, payload }: &Batch) -> Option<ProducerSequence> {
    if let Some(removed) = Removed::of(batch) {
        return sequence_of(Header::of(&removed.kafka_header).ok()?.producer?);
    }
    sequence_of(header.flags.has(Flags::KAFKA).then(|| Header::of(payload))?.ok()?.producer?)
}

/// Tells stored batches apart by their headers, which include the checksum of their records as sent.
pub fn kafka_checksum(stored: &[u8]) -> u32 {
    stored.first_chunk().map_or(0, |head| crc32fast::hash(&kafka::batch::without_codec(head)))
}

/// The [`kafka_checksum`] that a frame had before any compaction.
pub fn original_kafka_checksum(Batch { header, payload }: &Batch) -> u32 {
    let is_rewritten = header.flags.has(Flags::SPARSE) || header.flags.has(Flags::CONTROL);
    if is_rewritten { header.producer.first_sequence } else { kafka_checksum(payload) }
}

fn sequence_of(Producer { id, epoch, base_sequence }: Producer) -> Option<ProducerSequence> {
    let id = ProducerId(id.try_into().ok()?);
    let epoch = ProducerEpoch(epoch.try_into().ok()?);
    Some(ProducerSequence::kafka(id, epoch, base_sequence.try_into().ok()?))
}
