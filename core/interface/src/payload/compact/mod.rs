//! Compaction as a function of frames: a [`KeyMap`] finds each key's last record, and a [`Rewriter`] drops the
//! earlier ones. `sparse` describes the resulting frames.
//!
//! The ranges that hold one key of an elastic topic form a chain with ascending numbers, so a record is superseded
//! only by one that each of its readers meets later. Each partition of a fixed topic is compacted on its own.

mod key_map;
mod rewriter;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use storage::format::batch::{Batch, Flags};
use types::codec::Reader;
use types::{Offset, RangeSeq, limits};

pub use key_map::KeyMap;
pub use rewriter::{Deleted, Rewriter, Rules};

use super::kafka_read::kafka_header;
use super::{Decoded, MalformedBatch, kafka_sequence};

/// The range that stores some frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub range: RangeSeq,
    /// Sorted by producer, and then by marker.
    pub aborted: Vec<Aborted>,
}

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted {
    pub producer: u64,
    pub first: Offset,
    pub marker: Offset,
}

impl Source {
    /// Whether the frame is a batch or the marker of an aborted transaction.
    fn is_aborted(&self, batch: &Batch) -> bool {
        let (Some(id), base) = (transactional_producer(batch), batch.header.base_offset) else {
            return false;
        };
        // If its marker was lost, an abort ends at the first batch of the producer's next transaction.
        let from = if super::sparse::is_empty(batch) { base } else { base.plus(1) };
        let next = self.aborted.partition_point(|it| (it.producer, it.marker) < (id, from));
        self.aborted.get(next).is_some_and(|it| it.producer == id && it.first <= base)
    }
}

fn transactional_producer(batch: &Batch) -> Option<u64> {
    Some(kafka_header(batch).filter(|it| it.transactional)?.producer?.id.cast_unsigned())
}

/// The bytes that mapping or rewriting a frame has to read.
pub fn work_bytes(batch: &Batch) -> usize {
    batch.payload.len() + super::decoded_bytes(batch)
}

/// An idempotent producer, whose latest frames a new primary needs to recognize retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Producer {
    Native(u64),
    Kafka(u64),
}

impl Producer {
    /// Also returns the frame's rank. The producer tables keep the frames with the highest ranks.
    fn of(batch: &Batch) -> Option<(Self, u64)> {
        let header = &batch.header;
        let it = batch.header.producer;
        if let Some(sequence) = kafka_sequence(batch) {
            return Some((Self::Kafka(sequence.producer.0), header.base_offset.0));
        }
        let rank = (u64::from(it.epoch) << 32) | u64::from(it.first_sequence);
        (it.id != 0 && !header.flags.has(Flags::KAFKA)).then_some((Self::Native(it.id), rank))
    }

    fn frames_kept(self) -> usize {
        match self {
            // The extra one overflows the table, which then refuses all earlier requests.
            Self::Native(_) => limits::PRODUCER_REQUESTS_MAX + 1,
            Self::Kafka(_) => limits::KAFKA_PRODUCER_BATCHES_MAX,
        }
    }
}

/// The records of a frame that has some, in their own encoding: a conversion would lose null values.
enum Contents<'a> {
    Native(Decoded),
    Kafka(Offset, kafka::batch::Records<'a>),
}

struct Entry<'a> {
    offset: Offset,
    key: Option<&'a [u8]>,
    is_tombstone: bool,
}

impl<'a> Contents<'a> {
    fn of(batch: &'a Batch) -> Result<Self, MalformedBatch> {
        Ok(match batch.header.flags.has(Flags::KAFKA) {
            true => Self::Kafka(batch.header.base_offset, kafka::batch::Records::of(&batch.payload)?),
            false => Self::Native(Decoded::of_batch(batch)?),
        })
    }

    fn for_each(&self, mut visit: impl FnMut(Entry<'_>)) -> Result<(), MalformedBatch> {
        match self {
            Self::Kafka(base, records) => {
                for record in records.iter() {
                    let kafka::batch::Record { offset_delta, key, value, .. } = record?;
                    visit(Entry {
                        offset: base.plus(offset_delta.into()),
                        key,
                        is_tombstone: value.is_none(),
                    });
                }
            }
            Self::Native(decoded) => {
                for record in decoded.records() {
                    let (offset, super::Record { key, value_bytes, at }) = record?;
                    let decode = || types::record::Record::decode(&mut Reader::new(decoded.bytes.slice(at)));
                    let is_tombstone = value_bytes == 0 && decode().is_ok_and(|it| it.is_tombstone());
                    visit(Entry { offset, key, is_tombstone });
                }
            }
        }
        Ok(())
    }
}
