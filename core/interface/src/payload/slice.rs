//! Slices stored batches at record boundaries for readers that need only part of a batch.
//!
//! The node passes on a batch that fits, and cuts a compressed one by its offsets alone. The connection then
//! decompresses it, once for all its slices. The node decompresses only to meet a byte limit that is smaller
//! than the batch, or to count a part of it against a quota.
//!
//! A Kafka batch is treated like a compressed one, and is converted wherever that would be decompressed.
//! A task of the node decodes a compacted batch, whose offsets depend on its records, and a large one. It also
//! indexes the keys of a batch that is filtered.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use storage::format::batch::{Batch, Seed};
use types::keyspace::KeyHash;
use types::record::RecordScanner;
use types::{Compression, Encoding, KeySet, KeySpan, Keyspace, Offset, Position, SegmentId, WallTime};

use super::key_index::KeyIndex;
use super::{Decoded, KeyLayout, MalformedBatch, Offsets, sparse, uncompressed_len};

/// Below this size, recomputing the checksum is faster than deriving it from the stored one.
const STORED_CRC_BYTES_MIN: u32 = 8 * 1024;

/// Consecutive records of one stored batch, or consecutive offsets that have no record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchSlice {
    /// The slice's records, or the entire batch if `uncut` is set.
    records: Bytes,
    encoding: Encoding,
    /// CRC-32 of `records`, computed when they were produced. Absent for partial or small batches.
    pub crc: Option<u32>,
    uncut: Option<Arc<Uncut>>,
    /// Covers all of `records`, which are then uncompressed.
    keys: Option<Arc<KeyIndex>>,
    /// The memory that a task has taken to decode the batch. Only its first slice with records has any.
    expanded_bytes: u32,
    pub count: u32,
    /// Where the slice starts. An empty one is positioned after the records before it.
    pub first: Offset,
    /// Exclusive end of the offsets that the slice spans.
    pub end: Offset,
    pub append_time: WallTime,
}

/// What a reader has yet to take of one stored batch.
#[derive(Clone, Debug)]
pub struct Remainder {
    slice: BatchSlice,
    /// Set if the records of `slice` are not consecutive. They are then uncompressed.
    offsets: Offsets,
}

impl From<BatchSlice> for Remainder {
    fn from(slice: BatchSlice) -> Self {
        Self { slice, offsets: Offsets::default() }
    }
}

impl Remainder {
    /// The part of `batch` at and after `from`, which must lie inside it.
    pub fn of(segment: SegmentId, batch: &Batch, from: Offset) -> Result<Self, MalformedBatch> {
        if sparse::is_dense(batch) && !super::is_large(batch) {
            return BatchSlice::from_batch(segment, batch, from).map(Self::from);
        }
        let decoded = Decoded::of_batch(batch)?;
        let mut skipped = 0;
        let mut start = 0;
        for record in decoded.records() {
            let (offset, record) = record?;
            if offset < from {
                (skipped, start) = (skipped + 1, record.at.end);
            }
        }
        let Decoded { bytes, count, mut offsets, .. } = decoded;
        offsets.skip(skipped);
        let slice = BatchSlice {
            records: bytes.slice(start..),
            encoding: Encoding::PLAIN,
            crc: None,
            uncut: None,
            keys: None,
            expanded_bytes: if batch.header.flags.encoding().is_plain() { 0 } else { bytes.len() as u32 },
            count: count - skipped,
            first: from,
            end: batch.header.end_offset(),
            append_time: batch.header.append_time,
        };
        Ok(Self { slice, offsets })
    }

    #[inline]
    pub fn span(&self) -> Range<Offset> {
        self.slice.first..self.slice.end
    }

    /// The same records, prepared so that [`BatchSlice::select`] reads none of them. This reads them all.
    pub fn indexed(&self, filter: &KeyFilter) -> Result<Self, MalformedBatch> {
        let decoded = Decoded { offsets: self.offsets.clone(), ..self.slice.decode()? };
        let keys = KeyIndex::new(&decoded, filter)?;
        let mut slice = self.slice.part(decoded.bytes, self.span(), self.slice.count);
        slice.keys = Some(Arc::new(keys));
        slice.expanded_bytes = self.slice.decoded_bytes() as u32;
        Ok(Self { slice, offsets: decoded.offsets })
    }

    pub fn is_indexed(&self, filter: &KeyFilter) -> bool {
        self.slice.keys_for(filter).is_some()
    }

    /// The number of records that match `filter`, or 0 unless they are indexed.
    pub fn match_count(&self, filter: &KeyFilter) -> usize {
        let Some(keys) = self.slice.keys_for(filter) else { return 0 };
        let entries = keys.entries(self.slice.first, self.slice.count);
        entries.iter().filter(|entry| filter.matches(entry.position)).count()
    }

    /// The memory of its index.
    pub fn index_bytes(&self) -> usize {
        self.slice.keys.as_deref().map_or(0, KeyIndex::memory_bytes)
    }

    /// The same offsets, without records.
    pub fn emptied(self) -> BatchSlice {
        self.slice.part(Bytes::new(), self.span(), 0)
    }

    /// Splits off the leading offsets that all have a record, or that all have none.
    pub fn split_first(self) -> (BatchSlice, Option<Self>) {
        let Self { mut slice, mut offsets } = self;
        let (first, Some(next)) = (slice.first, offsets.get(0)) else { return (slice, None) };
        let mut count = 0;
        let mut bytes = 0;
        for span in RecordScanner::new(&slice.records).flatten() {
            if offsets.get(count) != Some(first.plus(count.into())) {
                break;
            }
            (count, bytes) = (count + 1, span.end);
        }
        let records = slice.records.split_to(bytes);
        let mut front = slice.part(records, first..next.plus(count.into()), count);
        if count > 0 {
            front.keys.clone_from(&slice.keys);
            front.expanded_bytes = std::mem::take(&mut slice.expanded_bytes);
        }
        offsets.skip(count);
        (slice.first, slice.count) = (front.end, slice.count - count);
        (front, (slice.first < slice.end).then_some(Self { slice, offsets }))
    }
}

/// What the slices of a compressed batch share.
#[derive(Debug, PartialEq, Eq)]
struct Uncut {
    first: Offset,
    count: u32,
    /// Set by the first thread that needs it. No thread waits for another.
    decoded: OnceLock<Decoded>,
}

/// Selects records by key, for a reader that covers only part of a range's key span.
#[derive(Clone, Debug)]
pub struct KeyFilter {
    /// The key span that the reader covers.
    pub selected: KeySpan,
    /// The key span of the range that stores the records.
    pub stored: KeySpan,
    pub keyspace: Keyspace,
    pub hash: KeyHash,
    /// These keys are left out.
    pub expired: KeySet,
    /// The selection stops before this offset.
    pub until: Option<Offset>,
}

impl KeyFilter {
    #[must_use]
    pub fn new(KeyLayout { keyspace, hash }: KeyLayout, stored: KeySpan, selected: KeySpan) -> Self {
        Self { selected, stored, keyspace, hash, expired: KeySet::default(), until: None }
    }

    fn matches(&self, position: Position) -> bool {
        self.selected.contains(position) && !self.expired.contains(position)
    }
}

/// A record that a selection takes or passes.
struct Candidate {
    offset: Offset,
    /// Where its encoding is.
    at: Range<usize>,
    is_match: bool,
}

/// The result of filtering a [`BatchSlice`].
#[derive(Debug)]
pub struct Selection {
    /// The matching records. Adjacent records share a slice.
    pub slices: Vec<BatchSlice>,
    /// The remainder, starting at the first matching record that did not fit.
    pub rest: BatchSlice,
}

/// The number of records and bytes that still fit in a response.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub count: u32,
    pub bytes: usize,
    /// Take the first record even if it exceeds `bytes`.
    pub at_least_one: bool,
}

impl Budget {
    fn records(count: u32) -> Self {
        Self { count, bytes: usize::MAX, at_least_one: true }
    }
}

/// For the node.
impl BatchSlice {
    /// The part of a dense `batch` at and after `from`, which must lie inside it.
    pub(super) fn from_batch(
        segment: SegmentId,
        batch: &Batch,
        from: Offset,
    ) -> Result<Self, MalformedBatch> {
        let header = &batch.header;
        let crc = || Seed::of(segment).unseeded(header.payload_crc, header.payload_len.into());
        let full = Self {
            crc: (header.payload_len >= STORED_CRC_BYTES_MIN).then(crc),
            records: batch.payload.clone(),
            encoding: header.flags.encoding(),
            uncut: None,
            keys: None,
            expanded_bytes: 0,
            count: header.record_count,
            first: header.base_offset,
            end: header.end_offset(),
            append_time: header.append_time,
        };
        match u32::try_from(from.since(full.first)).map_err(|_| MalformedBatch)? {
            0 => Ok(full),
            skip if !full.encoding.is_plain() => Ok(full.split_uncut(skip).1),
            _ => Ok(full.scan(Budget::records(0), from)?.rest),
        }
    }

    /// The size that counts against the response budget, whether or not the client accepts compressed
    /// batches. Part of a compressed batch counts as all of it until it is [`cut`](Self::cut).
    #[must_use]
    #[inline]
    pub fn uncompressed_len(&self) -> usize {
        uncompressed_len(self.encoding, &self.records)
    }

    /// The additional memory that decoding an entire batch takes. That covers the parts it is split into.
    pub fn decoded_bytes(&self) -> usize {
        if self.is_compressed_batch() { self.uncompressed_len() } else { self.expanded_bytes as usize }
    }

    fn is_compressed_batch(&self) -> bool {
        !self.encoding.is_plain() && self.uncut.is_none()
    }

    /// Splits off the prefix that fits `budget` and returns (taken, rest). Either may be empty.
    pub fn take(mut self, budget: Budget) -> Result<(Self, Self), MalformedBatch> {
        if self.uncut.as_ref().is_some_and(|uncut| uncut.decoded.get().is_some()) {
            // Otherwise each further slice would be searched from the start of the batch.
            self = self.cut()?;
        }
        let bytes_fit = self.uncompressed_len() <= budget.bytes;
        if self.count <= budget.count && bytes_fit {
            let rest = self.empty_at(self.end);
            return Ok((self, rest));
        }
        if budget.count == 0 || (self.is_compressed_batch() && !budget.at_least_one) {
            // Defer the batch to the next response, where it may fit without being decompressed.
            return Ok((self.empty_at(self.first), self));
        }
        if bytes_fit && !self.encoding.is_plain() {
            return Ok(self.split_uncut(budget.count));
        }
        let Selection { mut slices, rest } = self.scan(budget, self.first)?;
        Ok((slices.pop().unwrap_or_else(|| self.empty_at(self.first)), rest))
    }

    /// Takes records that match `filter` and stops at the first that exceeds `budget`. The result is the same
    /// whether or not they were [indexed](Remainder::indexed) before.
    pub fn select(mut self, budget: Budget, filter: &KeyFilter) -> Result<Selection, MalformedBatch> {
        if self.keys_for(filter).is_none() {
            self = Remainder::from(self).indexed(filter)?.slice;
        }
        let keys = self.keys_for(filter).expect("the records are indexed by now");
        let mut end = 0;
        let candidates = keys.entries(self.first, self.count).iter().map(|entry| {
            let start = end;
            end += entry.bytes as usize;
            Ok(Candidate { offset: entry.offset, at: start..end, is_match: filter.matches(entry.position) })
        });
        self.gather(&self.records, candidates, budget, filter.until)
    }

    fn keys_for(&self, filter: &KeyFilter) -> Option<&KeyIndex> {
        self.keys.as_deref().filter(|keys| keys.suits(filter))
    }

    /// Splits after `count` records without reading any, which needs a record at every offset.
    fn split_uncut(mut self, count: u32) -> (Self, Self) {
        assert!(count < self.count && self.end.since(self.first) == u64::from(self.count));
        let whole = || Arc::new(Uncut { first: self.first, count: self.count, decoded: OnceLock::new() });
        (self.uncut, self.crc) = (Some(self.uncut.take().unwrap_or_else(whole)), None);
        let middle = self.first.plus(count.into());
        (
            Self { count, end: middle, ..self.clone() },
            Self { count: self.count - count, first: middle, ..self },
        )
    }

    /// Takes the records at and after `from`, of all keys.
    fn scan(&self, budget: Budget, from: Offset) -> Result<Selection, MalformedBatch> {
        let decoded = self.decode()?;
        let candidates = decoded.records().map(|record| {
            record.map(|(offset, record)| Candidate { offset, at: record.at, is_match: offset >= from })
        });
        self.gather(&decoded.bytes, candidates, budget, None)
    }

    /// `candidates` describes each of the slice's uncompressed `records`.
    fn gather(
        &self,
        records: &Bytes,
        candidates: impl Iterator<Item = Result<Candidate, MalformedBatch>>,
        budget: Budget,
        until: Option<Offset>,
    ) -> Result<Selection, MalformedBatch> {
        let mut runs: Vec<(Range<usize>, Range<Offset>, u32)> = Vec::new();
        let mut kept = 0;
        let mut bytes = 0;
        let mut rest = self.empty_at(self.end);
        for (seen, record) in (0..).zip(candidates) {
            let record = record?;
            let offset = record.offset;
            let is_beyond = until.is_some_and(|until| offset >= until);
            if !is_beyond && !record.is_match {
                continue;
            }
            bytes += record.at.len();
            if is_beyond
                || kept == budget.count
                || (bytes > budget.bytes && !(budget.at_least_one && kept == 0))
            {
                rest = self.part(records.slice(record.at.start..), offset..self.end, self.count - seen);
                rest.keys.clone_from(&self.keys);
                break;
            }
            kept += 1;
            match runs.last_mut() {
                Some((at, offsets, count)) if at.end == record.at.start => {
                    (at.end, offsets.end, *count) = (record.at.end, offset.plus(1), *count + 1);
                }
                Some(_) | None => runs.push((record.at, offset..offset.plus(1), 1)),
            }
        }
        let slice = |(at, offsets, count)| self.part(records.slice(at), offsets, count);
        Ok(Selection { slices: runs.into_iter().map(slice).collect(), rest })
    }

    fn part(&self, records: Bytes, Range { start: first, end }: Range<Offset>, count: u32) -> Self {
        let encoding = Encoding::PLAIN;
        let append_time = self.append_time;
        Self {
            records,
            encoding,
            crc: None,
            uncut: None,
            keys: None,
            expanded_bytes: 0,
            count,
            first,
            end,
            append_time,
        }
    }

    fn empty_at(&self, offset: Offset) -> Self {
        self.part(Bytes::new(), offset..offset, 0)
    }
}

/// For connections.
impl BatchSlice {
    /// The bytes that the slice holds, compressed or not.
    #[must_use]
    #[inline]
    pub fn stored_len(&self) -> usize {
        self.records.len()
    }

    /// The [`stored_len`](Self::stored_len) after a [`cut`](Self::cut), which this may have to prepare.
    #[must_use]
    pub fn cut_len(&self) -> usize {
        self.uncut.as_ref().and_then(|_| self.decompressed().ok()).map_or(self.records.len(), |cut| cut.len())
    }

    /// The slice with only its own records. An entire batch stays compressed.
    pub fn cut(self) -> Result<Self, MalformedBatch> {
        if self.uncut.is_some() { self.decompress() } else { Ok(self) }
    }

    /// The wire-encoded records.
    pub fn decompressed(&self) -> Result<Bytes, MalformedBatch> {
        Ok(self.decode()?.bytes)
    }

    pub(crate) fn into_wire(self, may_compress: bool) -> Result<wire::response::Batch, MalformedBatch> {
        let (slice, compression) = match self.encoding {
            Encoding::Native(codec) if self.uncut.is_none() && (may_compress || codec.is_none()) => {
                (self, codec)
            }
            _ => (self.decompress()?, Compression::None),
        };
        let Self { records, crc, count, append_time, .. } = slice;
        let crc = crc.unwrap_or_else(|| wire::request::checksum(&records));
        Ok(wire::response::Batch { append_time: append_time.0, count, crc, records, compression })
    }

    fn decompress(&self) -> Result<Self, MalformedBatch> {
        Ok(self.part(self.decompressed()?, self.first..self.end, self.count))
    }

    fn decode(&self) -> Result<Decoded, MalformedBatch> {
        let decode = |first, count| Decoded::new(self.encoding, &self.records, first, count);
        let Some(uncut) = &self.uncut else { return decode(self.first, self.count) };
        let whole = uncut.decoded.get().cloned().map_or_else(|| decode(uncut.first, uncut.count), Ok)?;
        let whole = uncut.decoded.get_or_init(|| whole);
        let mut at = 0..0;
        for record in whole.records() {
            match record? {
                (offset, record) if offset < self.first => at = record.at.end..record.at.end,
                (offset, record) if offset < self.end => at.end = record.at.end,
                _ => break,
            }
        }
        Ok(Decoded {
            bytes: whole.bytes.slice(at),
            first: self.first,
            count: self.count,
            offsets: Offsets::default(),
        })
    }
}
