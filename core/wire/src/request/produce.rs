//! Produce requests. Their records stay in one slice that is validated once and stored verbatim.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::record::{Record, RecordScanner};
use types::{ProducerEpoch, ProducerId, ProducerSequence, WallTime, limits};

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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceIdempotent {
    /// Identifies the producer and the request. The decoder checks that it is valid for the batch's record
    /// count.
    pub sequence: ProducerSequence,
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

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let topic = reader.opt_blob()?;
        let (records, count) = decode_records(reader)?;
        Ok(Self { topic, records, count })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_opt_blob(self.topic.as_deref());
        out.put_u32(self.count);
        out.extend_from_slice(&self.records);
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

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let (topic, flags, crc) = (reader.opt_blob()?, reader.u8()?, reader.u32()?);
        let (records, count) = if flags == 0 {
            decode_records(reader)?
        } else {
            let count = reader.u32()?;
            (reader.take(reader.remaining())?, count)
        };
        Ok(Self { topic, flags, crc, records, count })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_opt_blob(self.topic.as_deref());
        out.put_u8(self.flags);
        out.put_u32(self.crc);
        out.put_u32(self.count);
        out.extend_from_slice(&self.records);
    }
}

impl ProduceIdempotent {
    pub(super) fn decode(reader: &mut Reader, has_predecessor: bool) -> Result<Self, Error> {
        let sequence = ProducerSequence {
            after: has_predecessor.then(|| reader.u32()).transpose()?,
            producer: ProducerId(reader.u64()?),
            epoch: ProducerEpoch(reader.u32()?),
            first: reader.u32()?,
            resolved_below: reader.u32()?,
            first_sent_at: WallTime(reader.u64()?),
        };
        let batch = ProduceBatch::decode(reader)?;
        if !sequence.is_valid_for(batch.count) {
            return Err(Error::Invalid("a producer sequence"));
        }
        Ok(Self { sequence, batch })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let ProducerSequence { producer, epoch, first, resolved_below, first_sent_at, after } = self.sequence;
        if let Some(after) = after {
            out.put_u32(after);
        }
        out.put_u64(producer.0);
        out.put_u32(epoch.0);
        out.put_u32(first);
        out.put_u32(resolved_below);
        out.put_u64(first_sent_at.0);
        self.batch.encode(out);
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
