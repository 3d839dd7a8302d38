//! Kafka's record batches (format 2): validation, the stored form, and conversion to and from native records.
//!
//! ```text
//! wire    = base offset:i64  length:i32  leader epoch:i32  magic:i8  crc:u32  checked
//! stored  =                              native size:u32   magic:i8  crc:u32  checked
//! checked = attributes:i16  last offset delta:i32  base timestamp:i64  max timestamp:i64
//!           producer id:i64  producer epoch:i16  base sequence:i32  count:i32  records
//! ```
//!
//! The CRC-32C covers only `checked`, so a stored batch is served by replacing its first field with 16 bytes.
//! The *native size* is the length of the records in the native encoding, which readers budget by. It leaves
//! out the marks of null headers.
//!
//! A recompressed batch keeps its producer's CRC, by which a retry is recognized even if the topic's codec or level has
//! changed. An attribute marks it, and it gets a CRC of its own when it is served.

mod builder;
mod import;
mod marker;
mod native;
mod record;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use bytes::{Buf, BufMut, Bytes};
use types::settings::TopicCompression;

pub use builder::{Builder, empty_gap_marker, gap_marker};
pub use compression::kafka::Codec;
pub(crate) use import::{DECOMPRESSED_BYTES_MAX, is_empty_batch};
pub use import::{Imported, import};
pub use marker::{is_commit_marker, stored_marker};
pub use native::{TOMBSTONE_HEADER, native_timestamp, to_native, to_native_with};
pub use record::{Record, Records};

use crate::ErrorCode;
use crate::reader::Reader;

/// Maximum size of a batch's records, both decompressed and in the native encoding.
pub const NATIVE_BYTES_MAX: usize = types::limits::KAFKA_BATCH_BYTES_MAX;
/// Bytes before the records on the wire.
pub const HEADER_BYTES: usize = 61;
/// Bytes before the records in the stored form.
pub const STORED_HEADER_BYTES: usize = 49;
/// Bytes before the magic number on the wire.
pub const PREFIX_BYTES: usize = 16;
/// The smallest uncompressed record. A compressed one can take less than a byte.
pub const RECORD_BYTES_MIN: usize = 7;

/// How much longer a record can be in Kafka's encoding than in the native one.
const RECORD_GROWTH_BYTES_MAX: usize = 16;
const FIRST_LEADER_EPOCH: i32 = 0;
const MAGIC: u8 = 2;
/// Positions in the stored form.
const MAGIC_AT: usize = 4;
const CRC_AT: usize = 5;
const CHECKED_AT: usize = 9;
/// Bits of the attributes.
const CODEC: i16 = 0x07;
const APPEND_TIME: i16 = 0x08;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;
/// Only in the stored form.
const RECOMPRESSED: i16 = 0x4000;
/// The first version of Produce that may use Zstandard.
const ZSTD_PRODUCE_VERSION: i16 = 7;

/// Why a batch is refused or cannot be read. The text is meant for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("a partition must have exactly one complete record batch")]
    NotOneBatch,
    #[error("only record batches of format 2 (Kafka 0.11 and later) are supported")]
    Format,
    #[error("the record batch does not match its checksum")]
    Checksum,
    #[error("the compression type is not supported in this version of the request")]
    UnsupportedCodec,
    #[error("the records cannot be decompressed")]
    Undecodable,
    #[error("the uncompressed records exceed the limit of {max} bytes")]
    TooLarge { max: usize },
    #[error("clients may not write control records")]
    Control,
    #[error("a batch with a producer id needs an epoch and a sequence number that are not negative")]
    Sequence,
    #[error("the offsets in a batch must count up from 0 to its last offset")]
    Offsets,
    #[error("the batch does not contain the declared number of valid records")]
    Malformed,
}

impl Error {
    /// The code for a Produce response. Clients retry only after a checksum mismatch.
    #[must_use]
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Checksum => ErrorCode::CorruptMessage,
            Self::UnsupportedCodec => ErrorCode::UnsupportedCompressionType,
            Self::TooLarge { .. } => ErrorCode::MessageTooLarge,
            Self::NotOneBatch
            | Self::Format
            | Self::Undecodable
            | Self::Control
            | Self::Sequence
            | Self::Offsets
            | Self::Malformed => ErrorCode::InvalidRecord,
        }
    }
}

/// A batch that may be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Valid {
    /// The stored form, in a buffer of its own.
    pub stored: Bytes,
    pub header: Header,
    /// The total length of the values.
    pub value_bytes: usize,
    pub has_null_key: bool,
    pub min_timestamp: i64,
    /// The size of the largest record of a compressed batch, and otherwise 0.
    pub decompressed_record_bytes: usize,
}

/// Checks every record of one partition of a Produce request, and makes the stored form.
///
/// Corrects the maximum timestamp, and clears the attributes that only a broker may set. `native_bytes_max`
/// includes the marks of null headers, and is capped at [`NATIVE_BYTES_MAX`]. Topic settings and transactions are
/// left to the caller.
pub fn validate(mut records: &[u8], produce_version: i16, native_bytes_max: usize) -> Result<Valid, Error> {
    let WireBatch { header: sent, body, .. } = WireBatch::split_off(&mut records)?;
    require(records.is_empty(), Error::NotOneBatch)?;
    require(sent.codec != Codec::Zstd || produce_version >= ZSTD_PRODUCE_VERSION, Error::UnsupportedCodec)?;
    require(!sent.control, Error::Control)?;
    require(sent.producer.is_none_or(|it| it.epoch >= 0 && it.base_sequence >= 0), Error::Sequence)?;
    require(i64::from(sent.last_offset_delta) + 1 == i64::from(sent.count), Error::Offsets)?;

    let max = native_bytes_max.min(NATIVE_BYTES_MAX);
    let mut native_bytes = 0;
    let mut mark_bytes = 0;
    let mut value_bytes = 0;
    let mut has_null_key = false;
    let mut min_timestamp = i64::MAX;
    let mut max_timestamp = i64::MIN;
    let mut records = Records::within(body, max)?;
    records.header.attributes &= !APPEND_TIME;
    let mut walk = records.walk();
    for (index, record) in walk.by_ref().enumerate() {
        let record = record?;
        require(record.offset_delta as usize == index, Error::Offsets)?;
        native_bytes += record.native_len();
        mark_bytes += record.marks_len();
        value_bytes += record.value.map_or(0, <[u8]>::len);
        has_null_key |= record.key.is_none();
        min_timestamp = min_timestamp.min(record.timestamp);
        max_timestamp = max_timestamp.max(record.timestamp);
    }
    require(native_bytes + mark_bytes <= max, Error::TooLarge { max })?;

    let mut stored = body.to_vec();
    let mut header = Header { attributes: sent.attributes & (CODEC | TRANSACTIONAL), max_timestamp, ..sent };
    if header != sent {
        let (head, records) = stored.split_at_mut(STORED_HEADER_BYTES);
        header.write(head, records);
    }
    header.native_bytes = native_bytes as u32;
    stored[..MAGIC_AT].copy_from_slice(&header.native_bytes.to_be_bytes());
    let decompressed_record_bytes = if sent.codec == Codec::None { 0 } else { walk.largest_bytes };
    Ok(Valid {
        stored: stored.into(),
        header,
        value_bytes,
        has_null_key,
        min_timestamp,
        decompressed_record_bytes,
    })
}

/// A stored batch with another codec. Its records and the rest of its header stay as they are.
pub fn recompress(stored: &[u8], target: TopicCompression) -> Result<Bytes, Error> {
    let Records { bytes, .. } = Records::of(stored)?;
    let codec = Codec::of(target).unwrap_or(Codec::None);
    let head = with_codec_bits(stored.first_chunk().ok_or(Error::Malformed)?, RECOMPRESSED | codec as i16);
    let records = compression::kafka::compress(target, &bytes);
    drop(bytes);
    Ok([&head[..], &records[..]].concat().into())
}

/// A stored header without what [`recompress`] changes.
#[must_use]
pub fn without_codec(head: &[u8; STORED_HEADER_BYTES]) -> [u8; STORED_HEADER_BYTES] {
    with_codec_bits(head, 0)
}

fn with_codec_bits(head: &[u8; STORED_HEADER_BYTES], bits: i16) -> [u8; STORED_HEADER_BYTES] {
    let others = (&head[CHECKED_AT..]).get_i16() & !(CODEC | RECOMPRESSED);
    let mut head = *head;
    (&mut head[CHECKED_AT..]).put_i16(others | bits);
    head
}

/// Describes a batch by the header that a [`Trimmer`](crate::Trimmer) has left of it. The result identifies the
/// batch, but must not be stored.
pub fn without_records(head: &[u8; HEADER_BYTES], bytes_max: usize) -> Result<Valid, Error> {
    let (prefix, body) = head.split_at(HEADER_BYTES - STORED_HEADER_BYTES);
    let length = (&prefix[size_of::<i64>()..]).get_u32() as usize;
    require(prefix.len() + length <= bytes_max, Error::TooLarge { max: bytes_max })?;
    let header = Header::of(body)?;
    let stored = Bytes::copy_from_slice(body);
    Ok(Valid {
        stored,
        header,
        value_bytes: 0,
        has_null_key: false,
        min_timestamp: header.base_timestamp,
        decompressed_record_bytes: 0,
    })
}

/// Whether [`validate`] would have to decompress `records`. Checks nothing else.
#[must_use]
pub fn is_compressed(records: &[u8]) -> bool {
    let body = records.get(HEADER_BYTES - STORED_HEADER_BYTES..).unwrap_or_default();
    Header::of(body).is_ok_and(|header| header.codec != Codec::None)
}

/// Whether the header of a batch in wire form is readable and has no producer, and so no sequence number.
#[must_use]
pub fn lacks_producer(records: &[u8]) -> bool {
    let body = records.get(HEADER_BYTES - STORED_HEADER_BYTES..).unwrap_or_default();
    Header::of(body).is_ok_and(|header| header.producer.is_none())
}

/// The wire form of a stored batch, in two parts. The second shares the buffer of `stored`.
///
/// With `append_time`, in epoch milliseconds, consumers see that time on every record (`LogAppendTime`).
pub fn serve(stored: &Bytes, base_offset: i64, append_time: Option<i64>) -> Result<[Bytes; 2], Error> {
    let header = Header::of(stored)?;
    let mut head = [0; HEADER_BYTES];
    write_prefix(&mut head, base_offset, stored.len());
    let header = match append_time {
        Some(time) => header.with_append_time(time),
        None if header.is_recompressed() => header,
        None => return Ok([Bytes::copy_from_slice(&head[..PREFIX_BYTES]), stored.slice(MAGIC_AT..)]),
    };
    let records = stored.slice(STORED_HEADER_BYTES..);
    header.write(&mut head[HEADER_BYTES - STORED_HEADER_BYTES..], &records);
    Ok([Bytes::copy_from_slice(&head), records])
}

/// A served batch with only the records at the offsets that `is_wanted` selects, in the form that compaction leaves.
///
/// It keeps its codec if that makes it smaller. `None` if it has no such record, would not shrink, is malformed, or
/// is compressed and expands beyond `decompressed_bytes_max`. The last of `parts` must have all its records, as with
/// [`serve`] and [`Builder`].
pub fn narrow(
    parts: &[Bytes],
    decompressed_bytes_max: usize,
    is_wanted: impl Fn(u64) -> bool,
) -> Option<[Bytes; 2]> {
    let head: Vec<u8> = parts.iter().flatten().copied().take(HEADER_BYTES).collect();
    let mut reader = Reader(&head);
    let base_offset = reader.i64()?;
    let records_bytes = usize::try_from(reader.i32()?).ok()?.checked_sub(STORED_HEADER_BYTES)?;
    let header = Header::read(&mut reader)?;
    let last = parts.last()?;
    let sent = &last[last.len().checked_sub(records_bytes)?..];
    let bytes_max = if header.codec == Codec::None { sent.len() } else { decompressed_bytes_max };
    let records = Records { header, bytes: header.codec.decompress(sent, bytes_max).ok()? };
    let mut deltas = Vec::new();
    for record in records.iter() {
        let delta = record.ok()?.offset_delta;
        if is_wanted(base_offset.cast_unsigned() + u64::from(delta)) {
            deltas.push(delta);
        }
    }
    if deltas.is_empty() {
        return None;
    }
    // The producer may have compressed all the records better than the default level does some.
    let stored = records.retain(&deltas).ok().filter(|it| it.len() < STORED_HEADER_BYTES + sent.len())?;
    serve(&stored, base_offset, None).ok()
}

/// Gives served batches their leader epoch, which no checksum covers. Copies no records.
///
/// # Panics
///
/// Each batch must begin a part, with its whole prefix, as those of [`serve`] and [`Builder`] do.
#[must_use]
pub fn with_leader_epoch(parts: Vec<Bytes>, epoch: i32) -> Vec<Bytes> {
    if epoch == FIRST_LEADER_EPOCH {
        return parts;
    }
    let mut out = Vec::with_capacity(parts.len());
    let mut rest_of_batch = 0;
    for mut part in parts {
        if rest_of_batch == 0 && !part.is_empty() {
            let mut old = part.split_to(PREFIX_BYTES);
            let base_offset = old.get_i64();
            let length = old.get_u32();
            let mut prefix = Vec::<u8>::with_capacity(PREFIX_BYTES);
            prefix.put_i64(base_offset);
            prefix.put_u32(length);
            prefix.put_i32(epoch);
            out.push(Bytes::from(prefix));
            rest_of_batch = length as usize - MAGIC_AT;
        }
        if !part.is_empty() {
            rest_of_batch -= part.len();
            out.push(part);
        }
    }
    out
}

/// The fields before the records of a stored batch. Timestamps are in epoch milliseconds, and may be
/// negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The length of the records in the native encoding.
    pub native_bytes: u32,
    /// At least 1.
    pub count: u32,
    pub codec: Codec,
    pub transactional: bool,
    pub control: bool,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    /// Set by idempotent producers.
    pub producer: Option<Producer>,
    /// No record is further from the base offset. Compaction may have removed the one that was there.
    pub last_offset_delta: i32,
    attributes: i16,
}

/// Identifies a batch of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
    /// The sequence number of the first record.
    pub base_sequence: i32,
}

impl Header {
    /// Reads the header of a stored batch, without verifying the checksum.
    pub fn of(stored: &[u8]) -> Result<Self, Error> {
        Self::read(&mut Reader(stored)).ok_or(Error::Malformed)
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let native_bytes = u32::from_be_bytes(reader.fixed()?);
        let [MAGIC, _crc @ ..] = reader.fixed::<5>()? else { return None };
        let attributes = reader.i16()?;
        Some(Self {
            native_bytes,
            attributes,
            codec: *Codec::ALL.get((attributes & CODEC) as usize)?,
            transactional: attributes & TRANSACTIONAL != 0,
            control: attributes & CONTROL != 0,
            last_offset_delta: reader.i32()?,
            base_timestamp: reader.i64()?,
            max_timestamp: reader.i64()?,
            producer: Some(Producer {
                id: reader.i64()?,
                epoch: reader.i16()?,
                base_sequence: reader.i32()?,
            })
            .filter(|producer| producer.id >= 0),
            count: u32::try_from(reader.i32()?).ok().filter(|count| *count > 0)?,
        })
    }

    /// Overwrites a stored header from its magic number on, with a new checksum.
    fn write(&self, head: &mut [u8], records: &[u8]) {
        let producer = self.producer.unwrap_or(Producer { id: -1, epoch: -1, base_sequence: -1 });
        let mut out = &mut head[CHECKED_AT..];
        out.put_i16(self.attributes & !RECOMPRESSED);
        out.put_i32(self.last_offset_delta);
        out.put_i64(self.base_timestamp);
        out.put_i64(self.max_timestamp);
        out.put_i64(producer.id);
        out.put_i16(producer.epoch);
        out.put_i32(producer.base_sequence);
        out.put_u32(self.count);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head[CHECKED_AT..]), records);
        head[MAGIC_AT] = MAGIC;
        head[CRC_AT..CHECKED_AT].copy_from_slice(&crc.to_be_bytes());
    }

    /// The stored form of a batch with this header.
    fn store(&self, records: &[u8]) -> Bytes {
        let mut head = [0; STORED_HEADER_BYTES];
        head[..MAGIC_AT].copy_from_slice(&self.native_bytes.to_be_bytes());
        self.write(&mut head, records);
        [&head[..], records].concat().into()
    }

    fn with_append_time(self, time: i64) -> Self {
        Self { attributes: self.attributes | APPEND_TIME, max_timestamp: time, ..self }
    }

    /// The time that replaces the records' timestamps (`LogAppendTime`). Only imported batches store one.
    #[must_use]
    pub fn append_time(&self) -> Option<i64> {
        self.has_append_time().then_some(self.max_timestamp)
    }

    /// Bounds the size of compressed records after decompression, unless their producer has padded its varints.
    #[must_use]
    pub fn decompressed_bytes_max(&self) -> Option<usize> {
        let bytes = self.native_bytes as usize + self.count as usize * RECORD_GROWTH_BYTES_MAX;
        (self.codec != Codec::None).then_some(bytes.min(NATIVE_BYTES_MAX))
    }

    /// Whether [`serve`] always has to compute a checksum.
    #[must_use]
    pub fn is_recompressed(&self) -> bool {
        self.attributes & RECOMPRESSED != 0
    }

    pub(crate) fn has_append_time(&self) -> bool {
        self.attributes & APPEND_TIME != 0
    }
}

/// A batch from the wire that matches its checksum.
pub(crate) struct WireBatch<'a> {
    pub(crate) base_offset: i64,
    pub(crate) header: Header,
    /// Laid out like the stored form, but without a native size.
    pub(crate) body: &'a [u8],
}

impl<'a> WireBatch<'a> {
    pub(crate) fn split_off(batches: &mut &'a [u8]) -> Result<Self, Error> {
        let mut reader = Reader(batches);
        let base_offset = reader.i64().ok_or(Error::NotOneBatch)?;
        let body =
            reader.i32().and_then(|len| reader.take(len.try_into().ok()?)).ok_or(Error::NotOneBatch)?;
        require(body.get(MAGIC_AT).is_none_or(|magic| *magic == MAGIC), Error::Format)?;
        let crc = body.get(CHECKED_AT..).map(crc32c::crc32c);
        require(crc.is_some_and(|crc| crc.to_be_bytes() == body[CRC_AT..CHECKED_AT]), Error::Checksum)?;
        *batches = reader.0;
        Ok(Self { base_offset, header: Header::of(body)?, body })
    }
}

fn write_prefix(mut out: &mut [u8], base_offset: i64, stored_bytes: usize) {
    out.put_i64(base_offset);
    out.put_u32(stored_bytes as u32);
    out.put_i32(FIRST_LEADER_EPOCH);
}

fn require(condition: bool, otherwise: Error) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(otherwise) }
}
