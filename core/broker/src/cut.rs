//! Whole batches in, whole records out: where a batch is cut when a reader wants a part of it.
//!
//! Pure. A batch that fits whole is passed on by its header alone; only a cut unpacks and walks records.

use bytes::Bytes;
use storage::format::batch::{Batch, Seed};
use types::keyspace::KeyHash;
use types::record::Walk;
use types::{Compression, KeySpan, Keyspace, Offset, SegmentId, WallTime};

use crate::records::{plain, plain_bytes};

/// The checksum of less is taken anew sooner than it is worked out from the stored one.
const STORED_CRC_BYTES_MIN: u32 = 8 * 1024;

/// The records of a batch do not agree with its header: its checksum vouched for bytes we did not write so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a batch holds other records than its header says")]
pub(crate) struct Mangled;

/// The rest of a batch, from one offset on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    /// Records in wire encoding; those of a whole batch as they are stored.
    pub(crate) records: Bytes,
    pub(crate) compression: Compression,
    /// See [`Run::crc`](crate::Run::crc).
    pub(crate) crc: Option<u32>,
    /// How many.
    pub(crate) count: u32,
    /// Offset of the first.
    pub(crate) first: Offset,
    /// When they were appended.
    pub(crate) append_time: WallTime,
}

/// Which records of a range a reader wants that is responsible for a part of its keys only.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filter {
    /// What the reader is responsible for.
    pub(crate) wanted: KeySpan,
    /// The slice of the range that holds the records.
    pub(crate) stored: KeySpan,
    pub(crate) keyspace: Keyspace,
    pub(crate) hash: KeyHash,
}

impl Filter {
    fn wants(&self, key: Option<&[u8]>, offset: Offset) -> bool {
        let position = match key {
            Some(key) => self.keyspace.position(self.hash, key),
            None => self.stored.keyless_position(self.hash, offset),
        };
        self.wanted.contains(position)
    }
}

/// Some records of a piece, and what was not looked at.
#[derive(Debug)]
pub(crate) struct Selected {
    /// Neighbours lie together.
    pub(crate) runs: Vec<Piece>,
    /// From the first record that did not fit.
    pub(crate) rest: Piece,
}

/// What may still be taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// Records.
    pub(crate) count: u32,
    /// Bytes.
    pub(crate) bytes: usize,
    /// Take the first record whatever its size.
    pub(crate) at_least_one: bool,
}

impl Piece {
    /// The part of `batch` at and after `from`, which must lie inside it.
    pub(crate) fn of(segment: SegmentId, batch: &Batch, from: Offset) -> Result<Self, Mangled> {
        let header = &batch.header;
        let crc = || Seed::of(segment).plain(header.payload_crc, header.payload_len.into());
        let whole = Self {
            crc: (header.payload_len >= STORED_CRC_BYTES_MIN).then(crc),
            records: batch.payload.clone(),
            compression: header.flags.compression(),
            count: header.record_count,
            first: header.base_offset,
            append_time: header.append_time,
        };
        let skip = u32::try_from(from.since(header.base_offset)).map_err(|_| Mangled)?;
        if skip == 0 { Ok(whole) } else { Ok(whole.split(skip, usize::MAX, true)?.1) }
    }

    /// What its records come to unpacked: a response must have room for that, whoever reads it.
    pub(crate) fn bytes(&self) -> usize {
        plain_bytes(self.compression, &self.records)
    }

    /// Before every cut.
    fn unpack(&mut self) -> Result<(), Mangled> {
        self.crc = None;
        self.records = plain(std::mem::take(&mut self.compression), &self.records)?;
        Ok(())
    }

    /// Takes what fits from the front: (taken, rest). Either may be empty.
    pub(crate) fn take(self, room: Room) -> Result<(Self, Self), Mangled> {
        if self.count <= room.count && self.bytes() <= room.bytes {
            let rest = self.end();
            return Ok((self, rest));
        }
        if !self.compression.is_none() && !room.at_least_one {
            // It is the first of the next response, and may go as it is then.
            return Ok((Self { first: self.first, ..self.end() }, self));
        }
        self.split(room.count, room.bytes, room.at_least_one)
    }

    /// Takes the wanted records from the front, until one does not fit.
    pub(crate) fn select(mut self, room: Room, filter: &Filter) -> Result<Selected, Mangled> {
        self.unpack()?;
        let Self { records, count, first, .. } = &self;
        let mut runs: Vec<(std::ops::Range<usize>, u32, Offset)> = Vec::new();
        let (mut kept, mut bytes, mut seen) = (0, 0, 0);
        let mut end = 0;
        for span in Walk::new(records) {
            let span = span.map_err(|_| Mangled)?;
            let offset = first.plus(u64::from(seen));
            if filter.wants(span.key, offset) {
                let len = span.end - span.start;
                let fits = bytes + len <= room.bytes || (room.at_least_one && kept == 0);
                if kept == room.count || !fits {
                    break;
                }
                match runs.last_mut() {
                    Some((run, count, _)) if run.end == span.start => {
                        run.end = span.end;
                        *count += 1;
                    }
                    Some(_) | None => runs.push((span.start..span.end, 1, offset)),
                }
                kept += 1;
                bytes += len;
            }
            seen += 1;
            end = span.end;
        }
        let left = count.checked_sub(seen).ok_or(Mangled)?;
        if (left == 0) != (end == records.len()) {
            return Err(Mangled);
        }
        let run = |(run, count, first)| Self { records: records.slice(run), count, first, ..self };
        let runs = runs.into_iter().map(run).collect();
        let first = first.plus(u64::from(seen));
        let rest = Self { records: records.slice(end..), count: left, first, ..self };
        Ok(Selected { runs, rest })
    }

    /// Nothing, behind the last record.
    fn end(&self) -> Self {
        let first = self.first.plus(u64::from(self.count));
        Self { records: Bytes::new(), compression: Compression::None, crc: None, count: 0, first, ..*self }
    }

    fn split(
        mut self,
        count_max: u32,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<(Self, Self), Mangled> {
        self.unpack()?;
        let (mut count, mut end) = (0, 0);
        for span in Walk::new(&self.records) {
            let span = span.map_err(|_| Mangled)?;
            let fits = span.end <= bytes_max || (at_least_one && count == 0);
            if count == count_max || !fits {
                break;
            }
            count += 1;
            end = span.end;
        }
        let left = self.count.checked_sub(count).ok_or(Mangled)?;
        let records = self.records.split_to(end);
        // Nothing may be left of the one when something is left of the other.
        if (left == 0) != self.records.is_empty() {
            return Err(Mangled);
        }
        let taken = Self { records, count, ..self };
        let first = self.first.plus(u64::from(count));
        Ok((taken, Self { count: left, first, ..self }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::BytesMut;
    use types::record::Record;

    use super::*;

    /// Records of 18, 19, 20 ... bytes.
    fn piece(count: u32) -> Piece {
        let mut out = BytesMut::new();
        for n in 0..count {
            let value = Bytes::from(vec![b'v'; n as usize + 1]);
            Record { key: None, value, timestamp: 0, headers: Vec::new() }.encode(&mut out);
        }
        Piece {
            crc: None,
            records: out.freeze(),
            compression: Compression::None,
            count,
            first: Offset(10),
            append_time: WallTime(7),
        }
    }

    fn room(count: u32, bytes: usize, at_least_one: bool) -> Room {
        Room { count, bytes, at_least_one }
    }

    #[test]
    fn a_packed_batch_passes_packed_and_is_unpacked_only_to_be_cut() {
        let whole = piece(30);
        let records = compression::pack(Compression::Lz4, &whole.records).unwrap();
        let packed = Piece { records, compression: Compression::Lz4, ..whole.clone() };
        assert_eq!(packed.clone().take(room(30, whole.bytes(), true)).unwrap().0, packed);
        for short in [room(29, usize::MAX, true), room(30, whole.bytes() - 1, true)] {
            assert_eq!(packed.clone().take(short), whole.clone().take(short));
        }
        let (taken, rest) = packed.clone().take(room(29, usize::MAX, false)).unwrap();
        assert_eq!((taken.count, rest), (0, packed));
    }

    #[test]
    fn what_fits_passes_whole_and_what_does_not_is_cut_between_records() {
        let whole = piece(3);
        let (taken, rest) = whole.clone().take(room(3, 1000, true)).unwrap();
        assert_eq!((taken, rest.count, rest.first), (whole.clone(), 0, Offset(13)));
        let (taken, rest) = whole.clone().take(room(2, 1000, true)).unwrap();
        assert_eq!((taken.count, taken.records.len(), rest.count, rest.first), (2, 37, 1, Offset(12)));
        let (taken, rest) = whole.take(room(9, 18 + 18, false)).unwrap();
        assert_eq!((taken.count, rest.count, rest.first), (1, 2, Offset(11)));
    }

    #[test]
    fn the_first_record_passes_whatever_its_size_only_when_asked() {
        let (taken, rest) = piece(2).take(room(9, 1, true)).unwrap();
        assert_eq!((taken.count, rest.count), (1, 1));
        let (taken, rest) = piece(2).take(room(9, 1, false)).unwrap();
        assert_eq!((taken.count, rest.count, rest.first), (0, 2, Offset(10)));
    }

    #[test]
    fn a_count_the_records_do_not_bear_out_is_refused() {
        let more = Piece { count: 4, ..piece(3) };
        assert_eq!(more.take(room(9, 20, true)).map(|(taken, _)| taken.count), Ok(1));
        let more = Piece { count: 5, ..piece(3) };
        assert_eq!(more.take(room(4, usize::MAX, true)), Err(Mangled));
        let fewer = Piece { count: 2, ..piece(3) };
        assert_eq!(fewer.take(room(1, 18, true)).map(|(taken, _)| taken.count), Ok(1));
        let garbage = Piece { records: Bytes::from_static(b"garbage"), count: 2, ..piece(0) };
        assert_eq!(garbage.take(room(1, 100, true)), Err(Mangled));
    }
}
