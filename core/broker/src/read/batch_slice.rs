//! Slices stored batches at record boundaries for readers that need only part of a batch.
//!
//! A batch that fits entirely is passed through using only its header. Records are decompressed and parsed
//! only when the batch must be sliced.

use bytes::Bytes;
use storage::format::batch::{Batch, Seed};
use types::keyspace::KeyHash;
use types::record::RecordScanner;
use types::{Compression, KeySpan, Keyspace, Offset, SegmentId, WallTime};

use crate::write::records::{MalformedBatch, decompress, uncompressed_len};

/// Below this size, recomputing the checksum is faster than deriving it from the stored one.
const STORED_CRC_BYTES_MIN: u32 = 8 * 1024;

/// Consecutive records of one batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchSlice {
    /// Wire-encoded records. A slice that covers the entire batch keeps its stored compression.
    pub(crate) records: Bytes,
    pub(crate) compression: Compression,
    /// See [`RecordSlice::crc`](crate::RecordSlice::crc).
    pub(crate) crc: Option<u32>,
    pub(crate) count: u32,
    /// Offset of the first record.
    pub(crate) first: Offset,
    pub(crate) append_time: WallTime,
}

/// Selects records by key, for a reader that covers only part of a range's key span.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyFilter {
    /// The key span that the reader covers.
    pub(crate) selected: KeySpan,
    /// The key span of the range that stores the records.
    pub(crate) stored: KeySpan,
    pub(crate) keyspace: Keyspace,
    pub(crate) hash: KeyHash,
}

impl KeyFilter {
    fn matches(&self, key: Option<&[u8]>, offset: Offset) -> bool {
        let position = match key {
            Some(key) => self.keyspace.position(self.hash, key),
            None => self.stored.keyless_position(self.hash, offset),
        };
        self.selected.contains(position)
    }
}

/// The result of filtering a [`BatchSlice`].
#[derive(Debug)]
pub(crate) struct Selection {
    /// The matching records. Adjacent records share a slice.
    pub(crate) slices: Vec<BatchSlice>,
    /// The remainder, starting at the first matching record that did not fit.
    pub(crate) rest: BatchSlice,
}

/// The number of records and bytes that still fit in a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub(crate) count: u32,
    pub(crate) bytes: usize,
    /// Take the first record even if it exceeds `bytes`.
    pub(crate) at_least_one: bool,
}

impl BatchSlice {
    /// The part of `batch` at and after `from`, which must lie inside it.
    pub(crate) fn from_batch(
        segment: SegmentId,
        batch: &Batch,
        from: Offset,
    ) -> Result<Self, MalformedBatch> {
        let header = &batch.header;
        let crc = || Seed::of(segment).unseeded(header.payload_crc, header.payload_len.into());
        let full = Self {
            crc: (header.payload_len >= STORED_CRC_BYTES_MIN).then(crc),
            records: batch.payload.clone(),
            compression: header.flags.compression(),
            count: header.record_count,
            first: header.base_offset,
            append_time: header.append_time,
        };
        let skip = u32::try_from(from.since(header.base_offset)).map_err(|_| MalformedBatch)?;
        if skip == 0 { Ok(full) } else { Ok(full.split(skip, usize::MAX, true)?.1) }
    }

    /// The size that counts against the response budget, whether or not the client accepts compressed
    /// batches.
    pub(crate) fn uncompressed_len(&self) -> usize {
        uncompressed_len(self.compression, &self.records)
    }

    /// Must precede any slicing.
    fn decompress(&mut self) -> Result<(), MalformedBatch> {
        self.crc = None;
        self.records = decompress(std::mem::take(&mut self.compression), &self.records)?;
        Ok(())
    }

    /// Splits off the prefix that fits `budget` and returns (taken, rest). Either may be empty.
    pub(crate) fn take(self, budget: Budget) -> Result<(Self, Self), MalformedBatch> {
        if self.count <= budget.count && self.uncompressed_len() <= budget.bytes {
            let rest = self.empty_tail();
            return Ok((self, rest));
        }
        if !self.compression.is_none() && !budget.at_least_one {
            // Defer the batch to the next response, where it may fit without being decompressed.
            return Ok((Self { first: self.first, ..self.empty_tail() }, self));
        }
        self.split(budget.count, budget.bytes, budget.at_least_one)
    }

    /// Takes records that match `filter` until one does not fit `budget`.
    pub(crate) fn select(mut self, budget: Budget, filter: &KeyFilter) -> Result<Selection, MalformedBatch> {
        self.decompress()?;
        let Self { records, count, first, .. } = &self;
        let mut slices: Vec<(std::ops::Range<usize>, u32, Offset)> = Vec::new();
        let (mut kept, mut bytes, mut seen) = (0, 0, 0);
        let mut end = 0;
        for span in RecordScanner::new(records) {
            let span = span.map_err(|_| MalformedBatch)?;
            let offset = first.plus(u64::from(seen));
            if filter.matches(span.key, offset) {
                let len = span.end - span.start;
                let fits = bytes + len <= budget.bytes || (budget.at_least_one && kept == 0);
                if kept == budget.count || !fits {
                    break;
                }
                match slices.last_mut() {
                    Some((range, count, _)) if range.end == span.start => {
                        range.end = span.end;
                        *count += 1;
                    }
                    Some(_) | None => slices.push((span.start..span.end, 1, offset)),
                }
                kept += 1;
                bytes += len;
            }
            seen += 1;
            end = span.end;
        }
        let remaining = count.checked_sub(seen).ok_or(MalformedBatch)?;
        if (remaining == 0) != (end == records.len()) {
            return Err(MalformedBatch);
        }
        let range = |(range, count, first)| Self { records: records.slice(range), count, first, ..self };
        let slices = slices.into_iter().map(range).collect();
        let first = first.plus(u64::from(seen));
        let rest = Self { records: records.slice(end..), count: remaining, first, ..self };
        Ok(Selection { slices, rest })
    }

    /// An empty slice positioned after the last record.
    fn empty_tail(&self) -> Self {
        let first = self.first.plus(u64::from(self.count));
        Self { records: Bytes::new(), compression: Compression::None, crc: None, count: 0, first, ..*self }
    }

    fn split(
        mut self,
        count_max: u32,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<(Self, Self), MalformedBatch> {
        self.decompress()?;
        let (mut count, mut end) = (0, 0);
        for span in RecordScanner::new(&self.records) {
            let span = span.map_err(|_| MalformedBatch)?;
            let fits = span.end <= bytes_max || (at_least_one && count == 0);
            if count == count_max || !fits {
                break;
            }
            count += 1;
            end = span.end;
        }
        let remaining = self.count.checked_sub(count).ok_or(MalformedBatch)?;
        let records = self.records.split_to(end);
        // The record count and the bytes must run out together.
        if (remaining == 0) != self.records.is_empty() {
            return Err(MalformedBatch);
        }
        let taken = Self { records, count, ..self };
        let first = self.first.plus(u64::from(count));
        Ok((taken, Self { count: remaining, first, ..self }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::BytesMut;
    use types::record::Record;

    use super::*;

    /// Records of 18, 19, 20 ... bytes.
    fn batch_slice(count: u32) -> BatchSlice {
        let mut out = BytesMut::new();
        for n in 0..count {
            let value = Bytes::from(vec![b'v'; n as usize + 1]);
            Record { key: None, value, timestamp: 0, headers: Vec::new() }.encode(&mut out);
        }
        BatchSlice {
            crc: None,
            records: out.freeze(),
            compression: Compression::None,
            count,
            first: Offset(10),
            append_time: WallTime(7),
        }
    }

    fn budget(count: u32, bytes: usize, at_least_one: bool) -> Budget {
        Budget { count, bytes, at_least_one }
    }

    #[test]
    fn compressed_batch_is_decompressed_only_when_sliced() {
        let full = batch_slice(30);
        let records = compression::compress(Compression::Lz4, &full.records).unwrap();
        let compressed = BatchSlice { records, compression: Compression::Lz4, ..full.clone() };
        assert_eq!(compressed.clone().take(budget(30, full.uncompressed_len(), true)).unwrap().0, compressed);
        for too_small in [budget(29, usize::MAX, true), budget(30, full.uncompressed_len() - 1, true)] {
            assert_eq!(compressed.clone().take(too_small), full.clone().take(too_small));
        }
        let (taken, rest) = compressed.clone().take(budget(29, usize::MAX, false)).unwrap();
        assert_eq!((taken.count, rest), (0, compressed));
    }

    #[test]
    fn batch_is_split_at_record_boundaries() {
        let full = batch_slice(3);
        let (taken, rest) = full.clone().take(budget(3, 1000, true)).unwrap();
        assert_eq!((taken, rest.count, rest.first), (full.clone(), 0, Offset(13)));
        let (taken, rest) = full.clone().take(budget(2, 1000, true)).unwrap();
        assert_eq!((taken.count, taken.records.len(), rest.count, rest.first), (2, 37, 1, Offset(12)));
        let (taken, rest) = full.take(budget(9, 18 + 18, false)).unwrap();
        assert_eq!((taken.count, rest.count, rest.first), (1, 2, Offset(11)));
    }

    #[test]
    fn oversized_first_record_requires_at_least_one() {
        let (taken, rest) = batch_slice(2).take(budget(9, 1, true)).unwrap();
        assert_eq!((taken.count, rest.count), (1, 1));
        let (taken, rest) = batch_slice(2).take(budget(9, 1, false)).unwrap();
        assert_eq!((taken.count, rest.count, rest.first), (0, 2, Offset(10)));
    }

    #[test]
    fn record_count_mismatch_is_rejected() {
        let more = BatchSlice { count: 4, ..batch_slice(3) };
        assert_eq!(more.take(budget(9, 20, true)).map(|(taken, _)| taken.count), Ok(1));
        let more = BatchSlice { count: 5, ..batch_slice(3) };
        assert_eq!(more.take(budget(4, usize::MAX, true)), Err(MalformedBatch));
        let fewer = BatchSlice { count: 2, ..batch_slice(3) };
        assert_eq!(fewer.take(budget(1, 18, true)).map(|(taken, _)| taken.count), Ok(1));
        let garbage = BatchSlice { records: Bytes::from_static(b"garbage"), count: 2, ..batch_slice(0) };
        assert_eq!(garbage.take(budget(1, 100, true)), Err(MalformedBatch));
    }
}
