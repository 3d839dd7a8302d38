//! Frames that hold fewer records than they span offsets. No reader reports the other offsets as lost.
//!
//! | Flags | Frame | Payload |
//! |---|---|---|
//! | `SPARSE` and a codec | some records of a native batch | `length:u32 skipped:varint* records` |
//! | `SPARSE`, `KAFKA` | some records of a Kafka batch | the batch as Kafka would compact it |
//! | `KAFKA` | a transaction marker | a control batch |
//! | `CONTROL` | removed records | [`Removed`] |
//!
//! `skipped` counts the offsets without a record before each record, and `length` the bytes of those counts.
//! A sparse Kafka frame has its sequence in the payload, so `first_sequence` in its header is free for the
//! original's [`kafka_checksum`](super::kafka_checksum). A completed transaction has no retries, and needs none.
//! Once no retry can name a sparse frame, it may also span the removed offsets after its batch.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use storage::format::batch::{Batch, Flags};
use types::codec::{Codec, Reader, Writer};
use types::{Encoding, Offset, WallTime};

use super::{Decoded, MalformedBatch, uncompressed_len};

/// What a `CONTROL` frame tells a primary that recovers its producers. A frame that stands for one request of
/// a native producer names that in its header, as the original did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Removed {
    /// Native requests up to this append time were removed although their producers may retry them.
    pub native_forgotten: WallTime,
    /// The same for Kafka batches.
    pub kafka_forgotten: WallTime,
    /// The header of the one Kafka batch that the frame stands for, or nothing.
    pub(super) kafka_header: Bytes,
}

impl Removed {
    pub fn of(batch: &Batch) -> Option<Self> {
        if !batch.header.flags.has(Flags::CONTROL) {
            return None;
        }
        Self::from_bytes(batch.payload.clone()).ok()
    }
}

/// Whether the frame has no record for an application.
pub(crate) fn is_empty(Batch { header, payload }: &Batch) -> bool {
    header.flags.has(Flags::CONTROL)
        || (header.flags.has(Flags::KAFKA)
            && kafka::batch::Header::of(payload).is_ok_and(|kafka| kafka.control))
}

/// Whether the frame has a record at each of its offsets.
pub(crate) fn is_dense(batch: &Batch) -> bool {
    !batch.header.flags.has(Flags::SPARSE) && !is_empty(batch)
}

/// Whether a task decodes the frame for a native reader: to find the offsets of its records, or because it is large.
#[inline]
pub fn needs_decoding(batch @ Batch { header, .. }: &Batch) -> bool {
    (header.flags.has(Flags::SPARSE) && !header.flags.encoding().is_plain()) || super::is_large(batch)
}

/// No record of the frame is at or after this offset. Decodes no record.
pub(super) fn records_end(Batch { header, payload }: &Batch) -> Offset {
    let span = match header.flags.encoding() {
        _ if !header.flags.has(Flags::SPARSE) => None,
        Encoding::Kafka => kafka_span(payload),
        Encoding::Native(_) => native_span(payload),
    };
    header.base_offset.plus(span.unwrap_or(u64::MAX).min(header.record_count.into()))
}

/// The number of offsets that the payload's own header claims. `None` if it is malformed.
fn kafka_span(payload: &Bytes) -> Option<u64> {
    let header = kafka::batch::Header::of(payload).ok()?;
    Some(u64::from(header.last_offset_delta.cast_unsigned()) + 1)
}

/// The number of offsets up to and including the last record. `None` if the payload is malformed.
fn native_span(payload: &Bytes) -> Option<u64> {
    let (mut index, _) = split(payload).ok()?;
    let mut span = 0_u64;
    while let Ok(skipped) = index.varint() {
        span = span.saturating_add(skipped).saturating_add(1);
    }
    Some(span)
}

/// The offset of the frame's first record at or after `from`. A malformed frame is taken to be dense.
pub fn first_record(batch: &Batch, from: Offset) -> Option<Offset> {
    if !is_dense(batch)
        && let Ok(decoded) = decode(batch)
    {
        return (0..decoded.count).map(|index| decoded.offset(index)).find(|offset| *offset >= from);
    }
    Some(from.max(batch.header.base_offset))
}

/// The offsets of records, as 8 bytes each, so that slices share them. Empty for consecutive records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Offsets(Bytes);

impl Offsets {
    const BYTES: usize = size_of::<u64>();

    #[inline]
    pub(super) fn get(&self, index: u32) -> Option<Offset> {
        let bytes = self.0.get(index as usize * Self::BYTES..)?.first_chunk()?;
        Some(Offset(u64::from_be_bytes(*bytes)))
    }

    pub(super) fn skip(&mut self, count: u32) {
        if !self.0.is_empty() {
            self.0.advance(count as usize * Self::BYTES);
        }
    }
}

/// Decodes a frame that is not dense.
pub(super) fn decode(batch: &Batch) -> Result<Decoded, MalformedBatch> {
    let first = batch.header.base_offset;
    let span = u64::from(batch.header.record_count);
    let mut deltas = Vec::<u64>::new();
    let bytes = match batch.header.flags.encoding() {
        // Lost records must never pass for removed ones.
        _ if batch.is_gap() => return Err(MalformedBatch),
        _ if is_empty(batch) => Bytes::new(),
        Encoding::Kafka => kafka::batch::to_native_with(&batch.payload, |delta| deltas.push(delta.into()))?,
        encoding @ Encoding::Native(_) => {
            let (mut index, records) = split(&batch.payload)?;
            let bytes = Decoded::new(encoding, &records, first, 0)?.bytes;
            while index.remaining() > 0 && deltas.len() <= bytes.len() / types::limits::RECORD_BYTES_MIN {
                let skipped = index.varint().ok().filter(|skipped| *skipped < span).ok_or(MalformedBatch)?;
                deltas.push(deltas.last().map_or(0, |last| last + 1) + skipped);
            }
            bytes
        }
    };
    let fits_frame = match deltas.last() {
        Some(last) => *last < span,
        None => is_empty(batch),
    };
    if !fits_frame || !deltas.is_sorted_by(|a, b| a < b) {
        return Err(MalformedBatch);
    }
    let mut offsets = Vec::<u8>::with_capacity(deltas.len() * Offsets::BYTES);
    for delta in &deltas {
        BufMut::put_u64(&mut offsets, first.0 + delta);
    }
    Ok(Decoded { bytes, first, count: deltas.len() as u32, offsets: Offsets(offsets.into()) })
}

/// The decoded size of a frame that is not dense.
pub(super) fn decoded_len(batch: &Batch) -> usize {
    match batch.header.flags.encoding() {
        _ if is_empty(batch) => 0,
        Encoding::Kafka => uncompressed_len(Encoding::Kafka, &batch.payload),
        native => split(&batch.payload).map_or(0, |(_, records)| uncompressed_len(native, &records)),
    }
}

/// The payload of a sparse native frame whose `records` are at these distances from its base offset.
pub(super) fn encode(deltas: &[u32], records: &[u8]) -> Bytes {
    let mut index = BytesMut::new();
    let mut next = 0;
    for delta in deltas {
        let skipped = delta - next;
        index.put_varint(skipped.into());
        next = delta + 1;
    }
    [&(index.len() as u32).to_be_bytes()[..], &index[..], records].concat().into()
}

/// The index and the records of a sparse native frame.
fn split(payload: &Bytes) -> Result<(Reader, Bytes), MalformedBatch> {
    let mut reader = Reader::new(payload.clone());
    let index = reader.blob().map_err(|_| MalformedBatch)?;
    Ok((Reader::new(index), payload.slice(payload.len() - reader.remaining()..)))
}
