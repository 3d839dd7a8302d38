//! Fetch responses made of batches, each with its append time and checksum.
//!
//! ```text
//! payload = list<batch> next_cursor:str [lost:u64 [notices [runs]]]
//! batch   = [flags:u8] append_time:u64 count:u32 crc:u32 records:blob
//! ```

use bytes::Bytes;
use types::codec::{self, Codec, Format, Reader, Writer};
use types::record::{Record, RecordScanner};
use types::{Compression, limits};

use super::runs::{Runs, count_of};
use super::{Notices, Run};
use crate::Malformed;
use crate::formats::NonNull;
use crate::request::checksum;

/// A page of fetched batches and the cursor to resume from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct BatchPage {
    /// Non-empty batches, in offset order within each range.
    #[codec(with = Vec<Uncompressed>)]
    pub batches: Vec<Batch>,
    /// Where to resume.
    #[codec(with = NonNull)]
    pub next_cursor: Bytes,
    /// See [`Page::lost`](super::Page::lost). Encoded only in the compressed layout.
    #[codec(absent = 0)]
    pub lost: u64,
    /// Encoded only in the compressed layout. See [`READER_NOTICES`](crate::features::READER_NOTICES).
    #[codec(absent = Notices::default())]
    pub notices: Notices,
    /// See [`Page::runs`](super::Page::runs). Encoded only in the compressed layout.
    #[codec(absent = Vec::new())]
    pub runs: Vec<Run>,
}

/// Consecutive records from one append.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Batch {
    /// The codec that `records` is compressed with.
    pub compression: Compression,
    /// When the broker accepted the records, in Unix milliseconds. Within a range, it decreases only after
    /// a clock was corrected.
    pub append_time: u64,
    /// Number of records, at least 1.
    pub count: u32,
    /// The broker's [`checksum`] of `records`. See [`has_valid_checksum`](Self::has_valid_checksum).
    pub crc: u32,
    /// Concatenated wire-encoded records, possibly compressed. The decoder does not validate compressed data.
    pub records: Bytes,
}

impl BatchPage {
    /// Total number of records in all batches.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.batches.iter().map(|batch| u64::from(batch.count)).sum()
    }
}

impl Batch {
    fn is_valid(&self) -> bool {
        let scanned =
            || RecordScanner::new(&self.records).try_fold(0, |scanned, span| span.map(|_| scanned + 1));
        self.count > 0 && (!self.compression.is_none() || scanned() == Ok(self.count))
    }

    /// Verifies the checksum. The decoder skips this pass over the data so that the caller can choose where
    /// to run it.
    #[must_use]
    pub fn has_valid_checksum(&self) -> bool {
        checksum(&self.records) == self.crc
    }

    /// Decodes the records of an uncompressed batch without copying them.
    pub fn decode_records(&self) -> Result<Vec<Record>, Malformed> {
        let count_max = self.records.len() / limits::RECORD_BYTES_MIN;
        let mut records = Vec::with_capacity(count_max.min(self.count as usize));
        let mut reader = Reader::new(self.records.clone());
        while reader.remaining() > 0 {
            records.push(Record::decode(&mut reader)?);
        }
        Ok(records)
    }
}

/// A batch without its flags byte.
struct Uncompressed;

impl Format<Batch> for Uncompressed {
    const BYTES_MIN: usize = Batch::BYTES_MIN - Compression::BYTES_MIN;

    fn encode_to(batch: &Batch, out: &mut impl Writer) {
        assert!(batch.compression.is_none(), "the plain layout requires uncompressed batches");
        (batch.append_time, batch.count, batch.crc).encode_to(out);
        batch.records.encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Batch> {
        let (append_time, count, crc) = reader.read()?;
        let batch =
            Batch { compression: Compression::None, append_time, count, crc, records: reader.blob()? };
        codec::ensure(batch.is_valid(), "the number of records")?;
        Ok(batch)
    }
}

/// The page layout with all the optional parts.
pub(super) struct Compressed;

impl Format<BatchPage> for Compressed {
    const BYTES_MIN: usize = BatchPage::BYTES_MIN;

    fn encode_to(page: &BatchPage, out: &mut impl Writer) {
        page.batches.encode_to(out);
        NonNull::encode_to(&page.next_cursor, out);
        let has_notices = page.notices != Notices::default() || !page.runs.is_empty();
        if page.lost > 0 || has_notices {
            page.lost.encode_to(out);
        }
        if has_notices {
            page.notices.encode_to(out);
        }
        if !page.runs.is_empty() {
            Runs::encode_to(&page.runs, out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<BatchPage> {
        let batches = reader.read()?;
        let next_cursor = NonNull::decode_from(reader)?;
        let mut page = BatchPage { batches, next_cursor, ..BatchPage::default() };
        if reader.remaining() > 0 {
            page.lost = reader.u64()?;
            codec::ensure(page.lost > 0 || reader.remaining() > 0, "a lost-record count of zero")?;
        }
        if reader.remaining() > 0 {
            page.notices = reader.read()?;
            codec::ensure(page.notices != Notices::default() || reader.remaining() > 0, "empty notices")?;
        }
        if reader.remaining() > 0 {
            page.runs = Runs::decode_from(reader)?;
            codec::ensure(count_of(&page.runs) == page.count(), "the number of records in runs")?;
        }
        Ok(page)
    }
}
