//! The only module of the broker that knows how records are encoded and compressed.
//!
//! Everything here is a function of bytes, so a driver can run it on any thread. Connections partition produce
//! requests with [`Routes`], and decompress the [`BatchSlice`]s of a reply.
//!
//! All limits use the uncompressed size, so the sizes of a request's sub-batches add up to the size of the
//! request. A [`KafkaBatch`] counts with its stored size when it is written, and with the size of its
//! converted records when a native client reads it.

mod compact;
mod dead_letter;
mod import;
mod kafka_batch;
mod kafka_read;
mod key_index;
mod partition;
mod record_keys;
mod routes;
mod slice;
mod sparse;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod transaction;

use std::ops::Range;

use bytes::Bytes;
use storage::format::batch::Batch;
use types::keyspace::KeyHash;
use types::record::RecordScanner;
use types::{Compression, Encoding, KeySpan, Keyspace, Offset, Position, ProducerSequence, limits};
use wire::request::Routing;

pub use compact::{Aborted, Deleted, KeyMap, Rewriter, Rules, Source, work_bytes};
pub use dead_letter::{
    Built, DeadLetterBatch, DeadRecords, FoundRecord, Holes, Incomplete, LetterLimits, Omission,
};
pub use import::ImportedFrames;
pub use import::{imported_header, is_imported};
pub use kafka_batch::KafkaBatch;
pub use kafka_batch::{kafka_checksum, kafka_sequence, original_kafka_checksum};
pub use kafka_read::{Frames, Served, ServedBatch};
pub use kafka_read::{Projection, declared_timestamp_max};
pub use partition::{COMPRESSED_BYTES_MIN, SubBatch, partition};
pub use record_keys::{RecordKey, RecordTime};
pub use routes::{Partitioned, RouteTable, Routes};
pub use slice::BatchSlice;
pub use slice::{Budget, KeyFilter, Remainder, Selection};
use sparse::Offsets;
pub use sparse::{Removed, first_record, needs_decoding};
pub use transaction::{TransactionTracker, has_unknown_outcome, transaction_fields, transaction_of};

/// A key sample comes from this many leading records of a batch, which bounds the decoding cost.
pub const SAMPLE_PREFIX_RECORDS: u32 = 16;
/// Converting this much takes a few milliseconds.
const INLINE_DECODE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Records that pass their checksum but cannot be decompressed or parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("batch contents do not match the batch header")]
pub struct MalformedBatch;

/// Whether any of these wire-encoded records has a key. Compressed ones are assumed to have one.
#[must_use]
pub fn may_have_keys(records: &[u8], compression: Compression) -> bool {
    compression != Compression::None
        || RecordScanner::new(records).flatten().any(|record| record.key.is_some())
}

/// How a topic maps keys to positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLayout {
    pub keyspace: Keyspace,
    pub hash: KeyHash,
}

impl KeyLayout {
    #[must_use]
    pub fn of(topic: &metadata::vnode::Topic) -> Self {
        Self { keyspace: topic.keyspace, hash: topic.key_hash }
    }

    /// The layout that divides a request, which may have been first sent before the topic grew.
    #[must_use]
    pub fn for_request(self, routing: Routing) -> Self {
        match routing {
            Routing::Count(count) if count < self.hash.partitions() => {
                Self { hash: KeyHash::murmur2(count.into()).unwrap_or(self.hash), ..self }
            }
            _ => self,
        }
    }

    fn position(self, record: &Record<'_>) -> Option<Position> {
        Some(self.keyspace.position(self.hash, record.key?))
    }

    /// The position of a record that is stored at `offset` of the range with the span `stored`.
    #[inline]
    pub fn stored_position(self, stored: KeySpan, offset: Offset, record: &Record<'_>) -> Position {
        stored.stored_position(self.hash, record.key, offset)
    }
}

/// The records of one request or sub-batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records {
    /// The payload of the frame to store.
    pub records: Bytes,
    pub encoding: Encoding,
    pub count: u32,
    /// CRC-32 over `records`, with no seed.
    pub crc: u32,
    /// Set by idempotent producers.
    pub sequence: Option<ProducerSequence>,
    /// Whose producer that is. The node that authorizes the request sets it.
    pub user: types::UserTag,
    /// Taken while the records were decompressed anyway.
    pub sample: Option<KeySample>,
    pub transaction: Option<Box<peer::message::primary::TransactionStep>>,
    pub import: Option<Box<peer::message::primary::ImportedFrame>>,
    pub acks: types::Acks,
}

/// The position of one record's key, or `None` if it has no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySample(Option<Position>);

impl Records {
    /// The sequence of a native request, with the producer id that ranges store.
    pub fn native_sequence(&self) -> Option<ProducerSequence> {
        let sent = self.sequence.filter(|_| self.encoding != Encoding::Kafka)?;
        Some(ProducerSequence { producer: sent.producer.owned_by(self.user), ..sent })
    }

    /// The size that counts against admission limits.
    pub fn uncompressed_len(&self) -> usize {
        match self.encoding {
            Encoding::Native(_) => uncompressed_len(self.encoding, &self.records),
            // The write path never decompresses it.
            Encoding::Kafka => self.records.len(),
        }
    }

    /// The records have no offsets yet, and are numbered from 0.
    pub fn decode(&self) -> Result<Decoded, MalformedBatch> {
        Decoded::new(self.encoding, &self.records, Offset::ZERO, self.count)
    }

    /// The position of a sampled key: that of the record at `index`, unless a sample was taken already.
    pub fn sample_key(&self, layout: KeyLayout, index: usize) -> Option<Position> {
        // A Kafka batch's keys did not choose its range, so they cannot show where to split it.
        if self.encoding == Encoding::Kafka {
            return None;
        }
        self.sample.or_else(|| Some(self.decode().ok()?.sample(layout, index)))?.0
    }
}

/// Uncompressed records in the native encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    bytes: Bytes,
    first: Offset,
    count: u32,
    offsets: Offsets,
}

/// One record of [`Decoded`].
#[derive(Debug)]
pub struct Record<'a> {
    key: Option<&'a [u8]>,
    value_bytes: usize,
    /// Where its encoding is.
    at: Range<usize>,
}

/// What a topic's settings can object to in a native request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extremes {
    pub has_null_key: bool,
    pub timestamp_max: u64,
}

impl Decoded {
    /// Does not copy uncompressed records.
    fn new(encoding: Encoding, records: &Bytes, first: Offset, count: u32) -> Result<Self, MalformedBatch> {
        let bytes = match encoding {
            Encoding::Native(codec) => {
                compression::decompress(codec, records, limits::BATCH_UNCOMPRESSED_BYTES_MAX).ok()
            }
            Encoding::Kafka => kafka::batch::to_native(records).ok(),
        };
        Ok(Self { bytes: bytes.ok_or(MalformedBatch)?, first, count, offsets: Offsets::default() })
    }

    pub fn of_batch(batch @ Batch { header, payload }: &Batch) -> Result<Self, MalformedBatch> {
        if !sparse::is_dense(batch) {
            return sparse::decode(batch);
        }
        Self::new(header.flags.encoding(), payload, header.base_offset, header.record_count)
    }

    /// Decodes a client's records, and totals the lengths of their values. Validates compressed ones: the
    /// wire decoder has validated uncompressed ones.
    pub(crate) fn of_request(request: &Records) -> Result<(Self, usize), MalformedBatch> {
        let Records { records, encoding: Encoding::Native(compression), count, .. } = request else {
            return Err(MalformedBatch);
        };
        if compression.is_none() {
            let decoded = request.decode()?;
            let value_bytes = decoded.records().flatten().map(|(_, record)| record.value_bytes).sum();
            return Ok((decoded, value_bytes));
        }
        let (bytes, value_bytes) =
            compression::check(*compression, records, *count, limits::BATCH_UNCOMPRESSED_BYTES_MAX)
                .map_err(|_| MalformedBatch)?;
        Ok((Self { bytes, first: Offset::ZERO, count: *count, offsets: Offsets::default() }, value_bytes))
    }

    /// The records with their offsets, which ascend. Callers must not assume that they are consecutive.
    ///
    /// Ends with an error unless the declared count and the bytes run out together.
    pub fn records(&self) -> impl Iterator<Item = Result<(Offset, Record<'_>), MalformedBatch>> {
        let mut spans = RecordScanner::new(&self.bytes);
        let mut seen = 0;
        std::iter::from_fn(move || {
            let offset = (seen < self.count).then(|| self.offset(seen))?;
            seen += 1;
            Some(match spans.next() {
                Some(Ok(span)) if (seen == self.count) == (span.end == self.bytes.len()) => {
                    let at = span.start..span.end;
                    Ok((offset, Record { key: span.key, value_bytes: span.value_bytes, at }))
                }
                _ => {
                    seen = self.count;
                    Err(MalformedBatch)
                }
            })
        })
    }

    #[inline]
    fn offset(&self, index: u32) -> Offset {
        self.offsets.get(index).unwrap_or_else(|| self.first.plus(index.into()))
    }

    pub fn extremes(&self) -> Extremes {
        let mut extremes = Extremes::default();
        for record in RecordScanner::new(&self.bytes).flatten() {
            extremes.has_null_key |= record.key.is_none();
            if record.timestamp != types::record::Record::NO_TIMESTAMP {
                extremes.timestamp_max = extremes.timestamp_max.max(record.timestamp);
            }
        }
        extremes
    }

    fn sample(&self, layout: KeyLayout, index: usize) -> KeySample {
        KeySample(self.records().flatten().nth(index).and_then(|(_, record)| layout.position(&record)))
    }
}

/// The records of a stored batch as a native reader gets them: uncompressed, and converted if need be.
pub fn native_records(batch: &Batch) -> Result<Bytes, MalformedBatch> {
    Ok(Decoded::of_batch(batch)?.bytes)
}

/// The records of a stored batch with their offsets, which need not be consecutive.
pub fn records_of(batch: &Batch) -> Result<Vec<(Offset, types::record::Record)>, MalformedBatch> {
    let decoded = Decoded::of_batch(batch)?;
    let mut reader = types::codec::Reader::new(decoded.bytes.clone());
    let mut next = || types::record::Record::decode(&mut reader).map_err(|_| MalformedBatch);
    decoded.records().map(|record| Ok((record?.0, next()?))).collect()
}

/// Whether converting the batch would hold up the thread of the node or of a connection.
#[inline]
pub fn is_large(batch: &Batch) -> bool {
    kafka_read::kafka_header(batch)
        .is_some_and(|header| header.native_bytes as usize > INLINE_DECODE_BYTES_MAX)
}

/// The additional memory that decoding a batch takes.
pub fn decoded_bytes(batch: &Batch) -> usize {
    if !sparse::is_dense(batch) {
        return sparse::decoded_len(batch);
    }
    let encoding = batch.header.flags.encoding();
    if encoding.is_plain() { 0 } else { uncompressed_len(encoding, &batch.payload) }
}

/// The decoded size, without decoding. Falls back to the stored size if the data is malformed.
pub fn uncompressed_len(encoding: Encoding, records: &[u8]) -> usize {
    match encoding {
        Encoding::Native(codec) => declared_len(codec, records, usize::MAX).unwrap_or(records.len()),
        Encoding::Kafka => {
            kafka::batch::Header::of(records).map_or(records.len(), |it| it.native_bytes as usize)
        }
    }
}

/// The uncompressed size that records declare. That of compressed ones must be plausible, and at most `max`.
pub(crate) fn declared_len(codec: Compression, records: &[u8], max: usize) -> Result<usize, MalformedBatch> {
    compression::uncompressed_len(codec, records, max.min(limits::BATCH_UNCOMPRESSED_BYTES_MAX))
        .map_err(|_| MalformedBatch)
}
