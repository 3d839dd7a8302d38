//! Where the records of a page or of a produce request are stored. Sent only to clients with
//! [`RECORD_IDS`](crate::features::RECORD_IDS).
//!
//! ```text
//! runs = topic:u128 list<run>
//! run  = range:varint offset:varint count:varint span_start:varint log2 of the span's size:u8
//! ```

use std::collections::{BTreeMap, BTreeSet};

use types::codec::{self, Codec, Error, Format, Reader, Writer};
use types::keyspace::KeyHash;
use types::record::RecordScanner;
use types::{KeySpan, Keyspace, Offset, RangeSeq, RecordId};

/// Records at consecutive offsets of one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub first: RecordId,
    pub count: u32,
    /// In a page, the keys that the reader was reading in that range. Otherwise all keys of the range.
    pub span: KeySpan,
}

impl Run {
    /// Maximum encoded size.
    pub const BYTES_MAX: usize = 10 + 9 + 5 + 5 + 1;

    /// The id of the record at `index`.
    #[must_use]
    pub fn id(&self, index: u32) -> RecordId {
        RecordId { offset: self.first.offset.plus(index.into()), ..self.first }
    }

    /// The ids of all its records.
    pub fn ids(self) -> impl Iterator<Item = RecordId> {
        (0..self.count).map(move |index| self.id(index))
    }

    /// Removes and returns the first `count` records, or all if there are fewer.
    #[must_use]
    pub fn split_to(&mut self, count: u32) -> Self {
        let front = Self { count: count.min(self.count), ..*self };
        (self.first, self.count) = (self.id(front.count), self.count - front.count);
        front
    }

    /// Appends this run to `runs`, as a part of the last one if it continues that.
    pub fn append_to(self, runs: &mut Vec<Self>) {
        match runs.last_mut() {
            Some(last) if (last.id(last.count), last.span) == (self.first, self.span) => {
                last.count += self.count
            }
            _ => runs.push(self),
        }
    }
}

/// One or more runs of the same topic.
pub(super) struct Runs;

impl Format<Vec<Run>> for Runs {
    const BYTES_MIN: usize = 16 + 4 + 5;

    fn encode_to(runs: &Vec<Run>, out: &mut impl Writer) {
        runs[0].first.topic.encode_to(out);
        out.put_count(runs.len());
        for Run { first, count, span } in runs {
            for number in
                [first.range.0, first.offset.0, (*count).into(), span.start(), span.size().ilog2().into()]
            {
                out.put_varint(number);
            }
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Vec<Run>> {
        let topic = reader.read()?;
        let count = reader.count(5)?;
        codec::ensure(count > 0, "an empty list of runs")?;
        let decode = |_| {
            let first =
                RecordId { topic, range: RangeSeq(reader.varint()?), offset: Offset(reader.varint()?) };
            let count = reader.varint()?;
            let start = reader.varint()?;
            let size_log2 = reader.varint()?;
            let run = || {
                let end = start.checked_add(1_u64.checked_shl(size_log2.try_into().ok()?)?)?;
                Some(Run { first, count: count.try_into().ok()?, span: KeySpan::new(start, end)? })
            };
            run().filter(|run| run.count > 0 && first.offset.is_bounded()).ok_or(Error::Invalid("a run"))
        };
        (0..count).map(decode).collect()
    }
}

/// The number of records in `runs`.
pub(super) fn count_of(runs: &[Run]) -> u64 {
    runs.iter().map(|run| u64::from(run.count)).sum()
}

/// The acknowledgement of a produce request, with what a client needs to work out each record's id.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct StoredAt {
    /// The number of records stored, which is that of all `runs`.
    pub count: u32,
    /// How the broker mapped keys to ranges.
    pub keyspace: Keyspace,
    pub hash: KeyHash,
    /// One for each range that stores some of the records. Within a run, they keep the request's order.
    #[codec(with = Runs)]
    pub runs: Vec<Run>,
}

impl StoredAt {
    #[must_use]
    pub fn is_valid(&self) -> bool {
        count_of(&self.runs) == u64::from(self.count)
    }

    /// The id of each of the request's uncompressed `records`, in order. `None` if they do not match the runs.
    #[must_use]
    pub fn ids(&self, records: &[u8]) -> Option<Vec<RecordId>> {
        let mut runs = self.runs.clone();
        // Spans overlap if a retry met a merge. The older range then has the records of its span.
        runs.sort_unstable_by_key(|run| run.first.range);
        let by_span: BTreeMap<_, _> = runs.iter().enumerate().map(|(at, run)| (run.span, at)).collect();
        let sizes: BTreeSet<_> = runs.iter().map(|run| run.span.size()).collect();
        let run_of = |key: &[u8]| {
            let position = u64::from(self.keyspace.position(self.hash, key).0);
            let span = |size: &u64| KeySpan::new(position / size * size, (position / size + 1) * size);
            sizes.iter().filter_map(|size| by_span.get(&span(size)?).copied()).min()
        };
        let mut keyed = Vec::new();
        for record in RecordScanner::new(records) {
            keyed.push(match record.ok()?.key.filter(|_| self.runs.len() > 1) {
                Some(key) => Some(run_of(key)?),
                None => None,
            });
        }
        // All records without a key are in one range: the one that the others leave room in.
        let mut room: Vec<_> = runs.iter().map(|run| i64::from(run.count)).collect();
        keyed.iter().flatten().for_each(|at| room[*at] -= 1);
        let keyless = room.iter().position(|left| *left > 0);
        let mut take = |at: usize| (runs[at].count > 0).then(|| runs[at].split_to(1).first);
        let ids: Vec<_> = keyed.into_iter().map(|at| take(at.or(keyless)?)).collect::<Option<_>>()?;
        (ids.len() == self.count as usize).then_some(ids)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::TopicId;
    use types::record::Record;

    use super::*;
    use crate::request::Produce;
    use crate::response::{Batch, BatchPage, Reply};
    use crate::{ApiKey, Payload, Response, VectoredBuf};

    fn run(range: u64, offset: u64, count: u32, (start, end): (u64, u64)) -> Run {
        let first = RecordId { topic: TopicId(7), range: RangeSeq(range), offset: Offset(offset) };
        Run { first, count, span: KeySpan::new(start, end).unwrap() }
    }

    fn stored(runs: &[Run]) -> StoredAt {
        let count = runs.iter().map(|run| run.count).sum();
        let keyspace = Keyspace::from_bits(1).unwrap();
        StoredAt { count, keyspace, hash: KeyHash::Xxh32, runs: runs.to_vec() }
    }

    /// The range and offset of records whose keys have these positions.
    fn places(runs: &[Run], positions: &[Option<u32>]) -> Option<Vec<(u64, u64)>> {
        let stored = stored(runs);
        let key = |at| (0..=255).find(|key| stored.keyspace.position(stored.hash, &[*key]).0 == at).unwrap();
        let record = |at: &Option<u32>| {
            let key = at.map(|at| vec![key(at)].into());
            Record { key, value: "v".into(), timestamp: 0, headers: Vec::new() }
        };
        let records = Produce::new(b"t", &positions.iter().map(record).collect::<Vec<_>>()).records;
        Some(stored.ids(&records)?.iter().map(|id| (id.range.0, id.offset.0)).collect())
    }

    #[test]
    fn each_produced_record_is_found_in_its_run() {
        let request = [Some(1), None, Some(0), Some(1), None];
        let low = (0, 1);
        let high = (1, 2);
        let all = (0, 2);
        assert_eq!(places(&[run(0, 5, 5, all)], &request).unwrap(), [5, 6, 7, 8, 9].map(|at| (0, at)));
        let keyless_low = [(2, 50), (1, 10), (1, 11), (2, 51), (1, 12)];
        assert_eq!(places(&[run(2, 50, 2, high), run(1, 10, 3, low)], &request).unwrap(), keyless_low);
        let after_merge = [(3, 0), (3, 1), (1, 10), (3, 2), (3, 3)];
        assert_eq!(places(&[run(3, 0, 4, all), run(1, 10, 1, low)], &request).unwrap(), after_merge);
        assert_eq!(places(&[run(2, 0, 1, high), run(1, 0, 4, low)], &request), None);
        assert_eq!(places(&[run(0, 0, 6, all)], &request), None);
    }

    #[test]
    fn runs_round_trip_and_must_cover_all_records() {
        let round_trip = |key, payload: Payload| {
            let mut out = VectoredBuf::default();
            Response::Ok(payload.clone()).encode(1, &mut out);
            let len = bytes::Buf::remaining(&out);
            let frame = bytes::Buf::copy_to_bytes(&mut out, len);
            Reply::split(frame.slice(4..)).unwrap().decode(key) == Ok(Response::Ok(payload))
        };
        let runs = [run(2, 1 << 40, 2, (1 << 31, 1 << 32)), run(1, 0, 1, (0, 1))];
        for count in [3, 4] {
            let compression = types::Compression::Lz4;
            let batches = vec![Batch { compression, append_time: 0, count, crc: 0, records: "r".into() }];
            let page = BatchPage { batches, runs: runs.to_vec(), ..BatchPage::default() };
            assert_eq!(round_trip(ApiKey::FetchCompressed, Payload::CompressedBatches(page)), count == 3);
            let stored = Payload::StoredAt(Box::new(StoredAt { count, ..stored(&runs) }));
            assert_eq!(round_trip(ApiKey::ProduceBatch, stored), count == 3);
        }
    }
}
