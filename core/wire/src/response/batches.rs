//! Records on their way out in runs, each with its append time and checksum.
//!
//! ```text
//! payload = list<batch> next_cursor:str [lost:u64]
//! batch   = [flags:u8] append_time:u64 count:u32 crc:u32 records:blob
//! ```

use bytes::{BufMut, Bytes};
use types::codec::{Error, Reader, Writer};
use types::record::{Record, Walk};
use types::{Compression, limits};

use super::envelope;
use crate::request::checksum;
use crate::{Gather, Malformed};

/// Bytes of a batch in front of its records.
const BATCH_HEAD_BYTES: usize = 8 + 4 + 4 + 4;

/// Whether batches say how they are packed; the operation decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Plain,
    Packed,
}

/// Records read, in order, and where to go on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchPage {
    /// In order of each range; none is empty.
    pub batches: Vec<Batch>,
    /// Where to go on; never null.
    pub next_cursor: Bytes,
    /// See [`Page::lost`](super::Page::lost). Sent only beside batches that may be packed, and only when it is not 0.
    pub lost: u64,
}

/// Some neighbouring records of one append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// When the broker took them, milliseconds since 1970; never decreases within a range.
    pub append_time: u64,
    /// How many there are, at least 1.
    pub count: u32,
    /// What the broker says [`checksum`] gives for `records`; see [`is_intact`](Self::is_intact).
    pub crc: u32,
    /// Whole records in wire encoding, back to back; or those packed, which decoding does not look into.
    pub records: Bytes,
    /// How they are packed.
    pub compression: Compression,
}

impl BatchPage {
    /// How many records there are.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.batches.iter().map(|batch| u64::from(batch.count)).sum()
    }

    pub(super) fn decode(reader: &mut Reader, layout: Layout) -> Result<Self, Error> {
        let count = reader.count(BATCH_HEAD_BYTES)?;
        let mut batches = Vec::with_capacity(count);
        for _ in 0..count {
            batches.push(Batch::decode(reader, layout)?);
        }
        let next_cursor = reader.opt_blob()?.ok_or(Error::Invalid("a null cursor"))?;
        let mut lost = 0;
        if layout == Layout::Packed && reader.remaining() > 0 {
            lost = Some(reader.u64()?).filter(|lost| *lost > 0).ok_or(Error::Invalid("a loss of nothing"))?;
        }
        Ok(Self { batches, next_cursor, lost })
    }

    pub(super) fn encode(&self, correlation_id: u32, layout: Layout, out: &mut Gather) {
        let head = BATCH_HEAD_BYTES + usize::from(layout == Layout::Packed);
        let batches: usize = self.batches.iter().map(|batch| head + batch.records.len()).sum();
        let tells = layout == Layout::Packed && self.lost > 0;
        envelope(out, correlation_id, 4 + batches + 5 + self.next_cursor.len() + 8 * usize::from(tells));
        out.fields().put_count(self.batches.len());
        for batch in &self.batches {
            let fields = out.fields();
            match layout {
                Layout::Packed => fields.put_u8(batch.compression.id()),
                Layout::Plain => assert!(batch.compression.is_none(), "records are unpacked for who cannot"),
            }
            fields.put_u64(batch.append_time);
            fields.put_u32(batch.count);
            fields.put_u32(batch.crc);
            fields.put_count(batch.records.len());
            out.link(batch.records.clone());
        }
        out.fields().put_opt_blob(Some(&self.next_cursor));
        if tells {
            out.fields().put_u64(self.lost);
        }
    }
}

impl Batch {
    /// Whether the records are the ones the checksum was taken of. Decoding does not ask: it costs a pass
    /// over the bytes, which the reader may rather make elsewhere.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        checksum(&self.records) == self.crc
    }

    /// Decodes records that are not packed, sharing the batch's bytes.
    pub fn decode_records(&self) -> Result<Vec<Record>, Malformed> {
        let mut records = Vec::with_capacity(self.records.len() / limits::RECORD_BYTES_MIN);
        let mut reader = Reader::new(self.records.clone());
        while reader.remaining() > 0 {
            records.push(Record::decode(&mut reader)?);
        }
        Ok(records)
    }

    fn decode(reader: &mut Reader, layout: Layout) -> Result<Self, Error> {
        let compression = match layout {
            Layout::Plain => Compression::None,
            Layout::Packed => Compression::from_id(reader.u8()?).ok_or(Error::Invalid("a compression"))?,
        };
        let (append_time, count, crc) = (reader.u64()?, reader.u32()?, reader.u32()?);
        let records = reader.blob()?;
        let walked = || Walk::new(&records).try_fold(0_u32, |walked, span| span.map(|_| walked + 1));
        if count == 0 || (compression.is_none() && walked()? != count) {
            return Err(Error::Invalid("the number of records"));
        }
        Ok(Self { append_time, count, crc, records, compression })
    }
}
