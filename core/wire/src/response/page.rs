//! The response to `fetch` and `subscribe`. Records are shared with the output buffer, not copied.

use bytes::Bytes;
use types::codec::{self, Codec, Error, Format, Reader, Writer};
use types::record::{Record, RecordScanner};
use types::{RecordId, limits};

use super::Run;
use crate::Malformed;
use crate::formats::NonNull;

/// A page of fetched records and the cursor to resume from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Number of records.
    pub count: u32,
    /// Slices that concatenate to the wire-encoded records. A record may span slices. A decoded page has one
    /// slice, or none if it is empty.
    pub records: Vec<Bytes>,
    /// Where to resume.
    pub next_cursor: Bytes,
    /// Number of records skipped before `next_cursor` because no replica has them intact, or
    /// [`LOST_UNKNOWN`](Self::LOST_UNKNOWN). Normally 0. Expired records do not count. `fetch` and
    /// `subscribe` responses cannot carry this field; see
    /// [`LOSS_REPORTING`](crate::features::LOSS_REPORTING).
    pub lost: u64,
    /// Where the records are stored, in their order. Empty unless the response can carry it; see
    /// [`RECORD_IDS`](crate::features::RECORD_IDS).
    pub runs: Vec<Run>,
}

impl Page {
    /// The value of [`lost`](Self::lost) if the end of a segment is gone, and with it the record count.
    pub const LOST_UNKNOWN: u64 = u64::MAX;

    /// Total size of the records, in bytes.
    #[must_use]
    pub fn records_len(&self) -> usize {
        self.records.iter().map(Bytes::len).sum()
    }

    /// The id of each record, in order. Empty if the broker did not tell them.
    pub fn ids(&self) -> impl Iterator<Item = RecordId> {
        self.runs.iter().flat_map(|run| run.ids())
    }

    /// Removes and returns the first `count` records, or all if there are fewer. They have no cursor. The
    /// slices must be valid and end at record boundaries, as those of a decoded page do.
    #[must_use]
    pub fn split_to(&mut self, count: u32) -> Self {
        let mut front = Self::default();
        for slice in &mut self.records {
            let counted = (front.count..count).zip(RecordScanner::new(slice).flatten());
            let Some((index, end)) = counted.map(|(index, span)| (index, span.end)).last() else { break };
            front.count = index + 1;
            front.records.push(slice.split_to(end));
        }
        let mut left = front.count;
        for run in &mut self.runs {
            if left == 0 {
                break;
            }
            let taken = run.split_to(left);
            left -= taken.count;
            front.runs.push(taken);
        }
        self.count -= front.count;
        self.records.drain(..self.records.iter().take_while(|slice| slice.is_empty()).count());
        self.runs.drain(..self.runs.iter().take_while(|run| run.count == 0).count());
        front
    }

    /// Decodes the records without copying. No record may span slices, which holds for any decoded page.
    pub fn decode_records(&self) -> Result<Vec<Record>, Malformed> {
        let count_max = self.records_len() / limits::RECORD_BYTES_MIN;
        let mut records = Vec::with_capacity(count_max.min(self.count as usize));
        for slice in &self.records {
            let mut reader = Reader::new(slice.clone());
            while reader.remaining() > 0 {
                records.push(Record::decode(&mut reader)?);
            }
        }
        Ok(records)
    }
}

impl Codec for Page {
    const BYTES_MIN: usize = u32::BYTES_MIN + NonNull::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        self.count.encode_to(out);
        self.records.iter().for_each(|slice| out.put_shared(slice));
        NonNull::encode_to(&self.next_cursor, out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let count = reader.u32()?;
        let mut spans = RecordScanner::new(reader.rest());
        for _ in 0..count {
            spans.next().ok_or(Error::Truncated)??;
        }
        let records = reader.take(spans.position())?;
        let records = if records.is_empty() { Vec::new() } else { vec![records] };
        Ok(Self { count, records, next_cursor: NonNull::decode_from(reader)?, ..Self::default() })
    }
}
