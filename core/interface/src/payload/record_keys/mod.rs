//! The keys and times of a partition's records, by which a share group decides what it may deliver.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::ops::Range;

use kafka::batch::Record;
use storage::format::batch::Batch;
use types::WallTime;
use types::codec::Codec;
use xxhash_rust::xxh64::xxh64;

use super::kafka_read::Stored;
use super::{Frames, MalformedBatch, Projection, sparse};

/// The gaps that one search may list.
const GAPS_MAX: usize = 16_384;

/// One record of a partition, without its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct RecordKey {
    /// In the partition.
    pub offset: u64,
    /// `None` for a null key. An empty key has a hash. Locks store it, so the function must never change.
    pub hash: Option<u64>,
}

/// What decides when a record is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct RecordTime {
    pub appended_at: WallTime,
    /// The time in its header. Zero if it has no such header, and `None` if that is malformed.
    pub requested: Option<WallTime>,
}

impl Frames {
    /// The bytes that [`gaps`](Self::gaps) has to read.
    #[must_use]
    pub fn gap_search_bytes(&self) -> usize {
        self.with_gaps().map(|(_, batch)| batch.payload.len() + super::decoded_bytes(batch)).sum()
    }

    /// The stretches of `offsets` inside batches whose records compaction has removed, or that belong to the other
    /// half of a split. They ascend. It leaves out the later ones once it has decompressed `bytes_left`.
    pub fn gaps(
        &self,
        offsets: Range<u64>,
        bytes_left: &mut usize,
    ) -> Result<Vec<Range<u64>>, MalformedBatch> {
        let mut gaps = Vec::new();
        for (projection, batch) in self.with_gaps() {
            if *bytes_left == 0 || gaps.len() == GAPS_MAX {
                break;
            }
            *bytes_left = bytes_left.saturating_sub(super::decoded_bytes(batch));
            let mut add = |start: u64, end: u64| {
                let gap = start.max(offsets.start)..end.min(offsets.end);
                if !gap.is_empty() && gaps.len() < GAPS_MAX {
                    gaps.push(gap);
                }
            };
            // The walk leaves out the records before `from` too.
            let mut next = projection.base + batch.header.base_offset.max(projection.from).0;
            projection.walk_keys(batch, |offset, _, _| {
                let Some(offset) = offset else { return Ok(()) };
                if offset < next {
                    return Err(MalformedBatch);
                }
                add(next, offset);
                next = offset + 1;
                Ok(())
            })?;
            add(next, projection.base + batch.header.end_offset().0);
        }
        Ok(gaps)
    }

    /// The additional memory that [`gaps`](Self::gaps) takes.
    #[must_use]
    pub fn gap_search_memory(&self) -> usize {
        self.with_gaps().map(|(_, batch)| super::decoded_bytes(batch)).max().unwrap_or(0)
    }

    fn with_gaps(&self) -> impl Iterator<Item = &(Projection, Batch)> {
        self.iter().filter(|(projection, batch)| {
            !sparse::is_empty(batch) && (!sparse::is_dense(batch) || projection.selected != projection.stored)
        })
    }

    /// The offset of the first batch that follows `decoded_bytes` of decompressed ones, or `u64::MAX`. A few kilobytes
    /// of batches can take gigabytes to decode.
    #[must_use]
    pub fn end_within(&self, decoded_bytes: usize) -> u64 {
        let mut total = 0;
        for (projection, batch) in self.iter() {
            if total >= decoded_bytes {
                return projection.base + batch.header.base_offset.0;
            }
            total += super::decoded_bytes(batch);
        }
        u64::MAX
    }

    /// The first `count_max` records at `offsets` that [`serve_each`](Self::serve_each) serves, in ascending order.
    /// `offsets` should not start before the read did, because no earlier record is listed.
    ///
    /// Decompresses one batch at a time. Fails if any batch that it needs is malformed, in whatever part: the records
    /// of that batch must not pass for a hole.
    pub fn record_keys(
        &self,
        offsets: Range<u64>,
        count_max: usize,
    ) -> Result<Vec<RecordKey>, MalformedBatch> {
        self.list(offsets, count_max, |key, _, _| Ok(key))
    }

    /// Like [`record_keys`](Self::record_keys), with each record's times. The last header named `header` counts.
    pub fn record_times(
        &self,
        offsets: Range<u64>,
        count_max: usize,
        header: Option<&str>,
    ) -> Result<Vec<(RecordKey, RecordTime)>, MalformedBatch> {
        let mut scratch = Vec::new();
        self.list(offsets, count_max, |key, batch, stored| {
            let requested = match (header, stored) {
                (None, _) => Some(WallTime(0)),
                (Some(name), Stored::Kafka(record)) => requested_time(&record, name),
                (Some(name), Stored::Native(bytes)) => {
                    requested_time(&Record::from_native(bytes, &mut scratch).ok_or(MalformedBatch)?, name)
                }
            };
            Ok((key, RecordTime { appended_at: batch.header.append_time, requested }))
        })
    }

    fn list<T>(
        &self,
        offsets: Range<u64>,
        count_max: usize,
        mut describe: impl FnMut(RecordKey, &Batch, Stored<'_>) -> Result<T, MalformedBatch>,
    ) -> Result<Vec<T>, MalformedBatch> {
        let mut keys = Vec::new();
        for (projection, batch) in self.iter() {
            let start = projection.base + batch.header.base_offset.0;
            let end = projection.base + batch.header.end_offset().0;
            if keys.len() == count_max || start >= offsets.end {
                break;
            }
            if end <= offsets.start {
                continue;
            }
            let mut unseen = start..end;
            projection.walk_keys(batch, |offset, key, stored| {
                let Some(offset) = offset else { return Ok(()) };
                if !unseen.contains(&offset) {
                    return Err(MalformedBatch);
                }
                unseen.start = offset + 1;
                if offsets.contains(&offset) && keys.len() < count_max {
                    let hash = key.map(|key| xxh64(key, 0));
                    keys.push(describe(RecordKey { offset, hash }, batch, stored)?);
                }
                Ok(())
            })?;
        }
        Ok(keys)
    }
}

/// See [`RecordTime::requested`].
fn requested_time(record: &Record<'_>, header: &str) -> Option<WallTime> {
    let Some((_, value)) = record.headers().filter(|(name, _)| *name == header.as_bytes()).last() else {
        return Some(WallTime(0));
    };
    let digits = value.filter(|value| !value.is_empty() && value.iter().all(u8::is_ascii_digit))?;
    let append = |ms: u64, digit: &u8| ms.saturating_mul(10).saturating_add(u64::from(digit - b'0'));
    Some(WallTime(digits.iter().fold(0, append)))
}
