//! Fetch responses made of batches, each with its append time and checksum.
//!
//! ```text
//! payload = list<batch> next_cursor:str [lost:u64 [notices]]
//! batch   = [flags:u8] append_time:u64 count:u32 crc:u32 records:blob
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::record::{Record, RecordScanner};
use types::{Compression, limits};

use super::{Notices, put_envelope};
use crate::request::checksum;
use crate::{Malformed, VectoredBuf};

/// Size of a batch header, excluding the optional flags byte.
const BATCH_HEADER_BYTES: usize = 8 + 4 + 4 + 4;

/// Whether each batch starts with a compression flags byte. The API key determines this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Plain,
    Compressed,
}

/// A page of fetched batches and the cursor to resume from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchPage {
    /// Non-empty batches, in offset order within each range.
    pub batches: Vec<Batch>,
    /// Where to resume; never null.
    pub next_cursor: Bytes,
    /// See [`Page::lost`](super::Page::lost). Encoded only in the compressed layout.
    pub lost: u64,
    /// Encoded only in the compressed layout. See [`READER_NOTICES`](crate::features::READER_NOTICES).
    pub notices: Notices,
}

/// Consecutive records from one append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// When the broker accepted the records, in Unix milliseconds. Within a range, it decreases only after
    /// a clock was corrected.
    pub append_time: u64,
    /// Number of records, at least 1.
    pub count: u32,
    /// The broker's [`checksum`] of `records`. See [`has_valid_checksum`](Self::has_valid_checksum).
    pub crc: u32,
    /// Concatenated wire-encoded records, possibly compressed. The decoder does not validate compressed data.
    pub records: Bytes,
    /// The codec that `records` is compressed with.
    pub compression: Compression,
}

impl BatchPage {
    /// Total number of records in all batches.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.batches.iter().map(|batch| u64::from(batch.count)).sum()
    }

    pub(super) fn decode(reader: &mut Reader, layout: Layout) -> Result<Self, Error> {
        let count = reader.count(BATCH_HEADER_BYTES)?;
        let mut batches = Vec::with_capacity(count);
        for _ in 0..count {
            batches.push(Batch::decode(reader, layout)?);
        }
        let next_cursor = reader.opt_blob()?.ok_or(Error::Invalid("a null cursor"))?;
        let mut page = Self { batches, next_cursor, ..Self::default() };
        if layout == Layout::Compressed && reader.remaining() > 0 {
            page.lost = reader.u64()?;
            if reader.remaining() > 0 {
                page.notices = Notices::decode(reader)?;
            } else if page.lost == 0 {
                return Err(Error::Invalid("a lost-record count of zero"));
            }
        }
        Ok(page)
    }

    pub(super) fn encode(&self, correlation_id: u32, layout: Layout, out: &mut VectoredBuf) {
        let header_bytes = BATCH_HEADER_BYTES + usize::from(layout == Layout::Compressed);
        let batches: usize = self.batches.iter().map(|batch| header_bytes + batch.records.len()).sum();
        let mut trailer = BytesMut::new();
        let has_notices = self.notices != Notices::default();
        if layout == Layout::Compressed && (self.lost > 0 || has_notices) {
            trailer.put_u64(self.lost);
            if has_notices {
                self.notices.encode(&mut trailer);
            }
        }
        put_envelope(out, correlation_id, 4 + batches + 5 + self.next_cursor.len() + trailer.len());
        out.fields().put_count(self.batches.len());
        for batch in &self.batches {
            let fields = out.fields();
            match layout {
                Layout::Compressed => fields.put_u8(batch.compression.id()),
                Layout::Plain => {
                    assert!(batch.compression.is_none(), "the plain layout requires uncompressed batches")
                }
            }
            fields.put_u64(batch.append_time);
            fields.put_u32(batch.count);
            fields.put_u32(batch.crc);
            fields.put_count(batch.records.len());
            out.push_shared(batch.records.clone());
        }
        out.fields().put_opt_blob(Some(&self.next_cursor));
        out.fields().extend_from_slice(&trailer);
    }
}

impl Batch {
    /// Verifies the checksum. The decoder skips this pass over the data so that the caller can choose where
    /// to run it.
    #[must_use]
    pub fn has_valid_checksum(&self) -> bool {
        checksum(&self.records) == self.crc
    }

    /// Decodes the records of an uncompressed batch without copying them.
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
            Layout::Compressed => {
                Compression::from_id(reader.u8()?).ok_or(Error::Invalid("a compression codec"))?
            }
        };
        let (append_time, count, crc) = (reader.u64()?, reader.u32()?, reader.u32()?);
        let records = reader.blob()?;
        let scanned =
            || RecordScanner::new(&records).try_fold(0_u32, |scanned, span| span.map(|_| scanned + 1));
        if count == 0 || (compression.is_none() && scanned()? != count) {
            return Err(Error::Invalid("the number of records"));
        }
        Ok(Self { append_time, count, crc, records, compression })
    }
}
