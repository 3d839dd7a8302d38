//! Produce requests. Their records stay in one slice that is validated once and stored verbatim.

use bytes::{Bytes, BytesMut};
use types::Routing;
use types::codec::{self, Codec, Error, Reader, Writer};
use types::record::{Record, RecordScanner};
use types::{ProducerSequence, limits};

use crate::Str;

/// A request to append records to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Produce {
    pub topic: Str,
    /// Well-formed records in wire encoding, back to back.
    pub records: Bytes,
    /// Number of records.
    pub count: u32,
}

/// A produce request with a client-computed checksum, so that corruption in transit is detected before
/// anything is stored. The decoder does not verify the checksum; the caller must.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceBatch {
    pub topic: Str,
    /// The compression codec, as a [`types::Compression::id`]. If 0 (uncompressed), `records` holds `count`
    /// well-formed records. Otherwise neither field has been validated.
    pub flags: u8,
    /// The client's [`checksum`] of `records`.
    pub crc: u32,
    pub records: Bytes,
    /// Number of records.
    pub count: u32,
}

/// A produce request whose records are stored once however often it is retried. The broker does the
/// deduplication.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct ProduceIdempotent {
    /// Identifies the producer and the request. The decoder checks that it is valid for the batch's record
    /// count.
    pub sequence: ProducerSequence,
    /// The same in every attempt, because a duplicate is recognized only in the range of its original.
    #[codec(absent = Routing::Unstated)]
    pub routing: Routing,
    pub batch: ProduceBatch,
}

impl Produce {
    /// Encodes `records` into a request. Panics on more than `u32::MAX` records, which no frame can hold.
    #[must_use]
    pub fn new(topic: &[u8], records: &[Record]) -> Self {
        let mut bytes = BytesMut::with_capacity(records.iter().map(Record::encoded_len).sum());
        records.iter().for_each(|record| record.encode(&mut bytes));
        let count = u32::try_from(records.len()).expect("a frame holds fewer than 2^32 records");
        Self { topic: Some(Bytes::copy_from_slice(topic)), records: bytes.freeze(), count }
    }
}

impl ProduceBatch {
    /// Wraps the records of `produce` and computes their checksum.
    #[must_use]
    pub fn from_produce(produce: Produce) -> Self {
        let Produce { topic, records, count } = produce;
        let crc = checksum(&records);
        Self { topic, flags: 0, crc, records, count }
    }
}

impl Codec for Produce {
    const BYTES_MIN: usize = <(Str, u32)>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.topic.encode_to(out);
        self.count.encode_to(out);
        out.put_shared(&self.records);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let topic = reader.read()?;
        let (records, count) = decode_records(reader)?;
        Ok(Self { topic, records, count })
    }
}

impl Codec for ProduceBatch {
    const BYTES_MIN: usize = Produce::BYTES_MIN + <(u8, u32)>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.topic.encode_to(out);
        (self.flags, self.crc, self.count).encode_to(out);
        out.put_shared(&self.records);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let (topic, flags, crc) = reader.read()?;
        let (records, count) = if flags == 0 {
            decode_records(reader)?
        } else {
            let count = reader.u32()?;
            (reader.take(reader.remaining())?, count)
        };
        Ok(Self { topic, flags, crc, records, count })
    }
}

impl ProduceIdempotent {
    fn is_valid(&self) -> bool {
        self.sequence.is_valid_for(self.batch.count) && self.routing != Routing::Count(0)
    }

    /// Decodes the payload of `produce_routed`, which starts with the routing and the predecessor.
    pub(super) fn decode_routed(payload: Bytes) -> Result<Self, Error> {
        let (routing, after, mut produce) = <(Routing, Option<u32>, Self)>::from_bytes(payload)?;
        produce.routing = routing;
        produce.sequence.after = after;
        codec::ensure(produce.is_valid() && routing != Routing::Unstated, "a producer sequence or routing")?;
        Ok(produce)
    }

    /// Decodes the payload of `produce_after`, which starts with the predecessor.
    pub(super) fn decode_after(payload: Bytes) -> Result<Self, Error> {
        let (after, mut produce) = <(u32, Self)>::from_bytes(payload)?;
        produce.sequence.after = Some(after);
        codec::ensure(produce.is_valid(), "a producer sequence")?;
        Ok(produce)
    }
}

/// CRC-32 (IEEE) of records in wire encoding, as `produce_batch` and `fetch_batches` carry it.
#[must_use]
pub fn checksum(records: &[u8]) -> u32 {
    crc32fast::hash(records)
}

/// Decodes a count followed by exactly that many records, which must fill the rest of the input.
fn decode_records(reader: &mut Reader) -> Result<(Bytes, u32), Error> {
    let count = reader.count(limits::RECORD_BYTES_MIN)?;
    let records = reader.take(reader.remaining())?;
    let mut actual_count = 0;
    for span in RecordScanner::new(&records) {
        span?;
        actual_count += 1;
    }
    if actual_count != count {
        return Err(Error::Invalid("the number of records"));
    }
    Ok((records, u32::try_from(count).expect("count was decoded from a u32")))
}
