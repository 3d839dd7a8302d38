//! The state log format: two mirrored files of fixed-size records, and how to merge them after any damage.
//!
//! ```text
//!   0  magic "SL", version 1, kind 1    zeros never decode
//!   4  generation   u64
//!  12  body         112 bytes, zero-padded
//! 124  CRC          u32                 over the record's index as a u64, and bytes 0..124
//!
//! 1      begin    records in the file u64
//! 2      free
//! 3      forget   segment id 32
//! 4..=6  entry    written position u64, the 104 bytes of a copy.meta; the kind gives the `MetaFile`
//! ```
//!
//! A *generation* fills a whole file: a snapshot, and then free records, which changes replace in order. It
//! overwrites its predecessor in one file after the other. A record has the same index in both files and
//! decodes alone, so either file can stand in for it.
//!
//! Unused space has checksums too. Damage therefore never looks like the end of the log, even if it hits the
//! newest records of both files alike.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use types::collections::SortedMap;
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

use super::batch::Nonce;
use super::meta::Meta;

/// The two files, which are directly in the data directory.
pub const FILES: [&str; 2] = ["malachi.state-a", "malachi.state-b"];
/// Size of every record. It divides a sector, so a device with atomic sectors tears no record.
pub const RECORD_BYTES: usize = 128;
/// The highest epoch that may be recorded in the state log alone, which is that of every failover. Fencing at
/// this epoch therefore restores any fence that a damaged log may have held.
pub const EPOCH_MAX: Epoch = Epoch(2);
const MAGIC: [u8; 3] = [b'S', b'L', 1];
const CRC_AT: usize = RECORD_BYTES - 4;

/// How far a replica was durable. That only grows until the replica is sealed, so an old checkpoint is true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    pub nonce: Nonce,
    /// Log bytes that were durable, in the log file or the journal.
    pub position: u64,
    /// The offset at `position`.
    pub end: Offset,
    /// Log bytes that were durable in the log file itself.
    pub written: u64,
}

impl Checkpoint {
    /// Combines the checkpoint in `copy.meta` with the state log's. The latter does not apply to another
    /// replica of the segment, nor after a seal, which may have truncated the log.
    #[must_use]
    pub fn latest(meta: &Meta, logged: Option<Self>) -> Self {
        let Meta { nonce, durable_position: position, durable_end: end, .. } = *meta;
        let applies = |logged: &Self| logged.nonce == nonce && meta.sealed_at.is_none();
        match logged.filter(applies).filter(|logged| logged.position > position) {
            Some(logged) => Self { written: logged.written.max(position), ..logged },
            None => Self { nonce, position, end, written: position },
        }
    }
}

/// How a replica's `copy.meta` compares with its entry. The file may be newer than this says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaFile {
    /// It has not been written, so the entry alone describes the replica.
    Unwritten = 4,
    /// It lacks the entry's fence or seal.
    Outdated = 5,
    Current = 6,
}

/// What the state log knows about one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Unlike in `copy.meta`, the durable position includes frames that are only in the journal.
    pub meta: Meta,
    /// Log bytes that were durable in the log file itself.
    pub written: u64,
    pub meta_file: MetaFile,
}

/// The entry of each replica that the state log tracks.
pub type Entries = SortedMap<SegmentId, Entry>;

impl Entry {
    /// An entry that proves only that the segment has had a replica here.
    pub(crate) fn placeholder(segment: SegmentId) -> Self {
        let meta = Meta::new(segment, Offset::ZERO, Nonce::default(), Epoch::ZERO);
        Self { meta, written: 0, meta_file: MetaFile::Current }
    }

    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        let Meta { nonce, durable_position: position, durable_end: end, .. } = self.meta;
        Checkpoint { nonce, position, end, written: self.written }
    }

    /// Adds the entry's fence, seal and torn end to the contents of `copy.meta`. Either may be the newer one. A
    /// fence holds for any replica of the segment, but the others only for the one whose log they measured.
    #[must_use]
    pub fn apply_to(&self, mut meta: Meta) -> Meta {
        meta.epoch = meta.epoch.max(self.meta.epoch.min(EPOCH_MAX));
        let Meta { nonce, sealed_at, durable_position, durable_end, .. } = self.meta;
        if nonce == meta.nonce && sealed_at.is_some() && meta.sealed_at.is_none() {
            return Meta { sealed_at, durable_position, durable_end, ..meta };
        }
        if nonce == meta.nonce {
            meta.torn_end = meta.torn_end.max(self.meta.torn_end);
        }
        meta
    }

    /// What stands in for a missing `copy.meta`. `None` if that file was written, and so has been lost.
    #[must_use]
    pub fn unwritten_meta(&self) -> Option<Meta> {
        let empty = Meta { sealed_at: None, durable_position: 0, durable_end: self.meta.base, ..self.meta };
        (self.meta_file == MetaFile::Unwritten).then(|| self.apply_to(empty))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// Starts a generation of this many records, including this one and the free ones.
    Begin(u64),
    Free,
    Forget(SegmentId),
    Entry(Entry),
}

impl Record {
    fn encode(self, generation: u64, index: u64, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(&MAGIC);
        out.put_u8(match self {
            Self::Begin(_) => 1,
            Self::Free => 2,
            Self::Forget(_) => 3,
            Self::Entry(entry) => entry.meta_file as u8,
        });
        out.put_u64(generation);
        match self {
            Self::Begin(records) => out.put_u64(records),
            Self::Free => {}
            Self::Forget(segment) => out.put_slice(&segment.to_bytes()),
            Self::Entry(entry) => {
                out.put_u64(entry.written);
                out.put_slice(&entry.meta.encode());
            }
        }
        out.resize(start + CRC_AT, 0);
        let crc = crc(index, &out[start..]);
        out.put_u32(crc);
    }

    /// Returns the record with its generation.
    fn decode(bytes: &[u8; RECORD_BYTES], index: u64) -> Option<(u64, Self)> {
        if !bytes.starts_with(&MAGIC) || crc(index, &bytes[..CRC_AT]).to_be_bytes() != bytes[CRC_AT..] {
            return None;
        }
        let mut body = &bytes[4..CRC_AT];
        let generation = body.get_u64();
        let record = match bytes[3] {
            1 => Self::Begin(body.get_u64()),
            2 => Self::Free,
            3 => Self::Forget(SegmentId {
                range: RangeId { topic: TopicId(body.get_u128()), seq: RangeSeq(body.get_u64()) },
                seq: SegmentSeq(body.get_u64()),
            }),
            kind => {
                let kinds = [MetaFile::Unwritten, MetaFile::Outdated, MetaFile::Current];
                let meta_file = kinds.into_iter().find(|it| *it as u8 == kind)?;
                let written = body.get_u64();
                Self::Entry(Entry {
                    meta: Meta::decode(&Bytes::copy_from_slice(body)).ok()?,
                    written,
                    meta_file,
                })
            }
        };
        Some((generation, record))
    }
}

fn crc(index: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&index.to_be_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// Encodes consecutive records, starting at index `first`.
pub(crate) fn encode(generation: u64, first: u64, records: impl IntoIterator<Item = Record>) -> Bytes {
    let mut out = BytesMut::new();
    (first..).zip(records).for_each(|(index, record)| record.encode(generation, index, &mut out));
    out.freeze()
}

/// Encodes a whole file, with room for `free` changes.
#[must_use]
pub fn snapshot(generation: u64, entries: &Entries, free: u64) -> Bytes {
    let begin = Record::Begin(1 + entries.len() as u64 + free);
    let rest = entries.values().copied().map(Record::Entry).chain((0..free).map(|_| Record::Free));
    encode(generation, 0, std::iter::once(begin).chain(rest))
}

/// The condition of the two files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// The files differ by an interrupted write at most.
    Intact,
    /// One file lacks records, which the other has.
    Degraded,
    /// Both files lack the same record.
    Lost,
    /// Neither file has a record: they are missing, destroyed, or were never written.
    #[default]
    Absent,
}

impl Health {
    /// Whether every change that was fsynced in both files has been read.
    #[must_use]
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Intact | Self::Degraded)
    }
}

/// What the two files hold together.
#[derive(Debug, Default)]
pub struct Contents {
    /// Unless the log is complete, entries may be old or missing.
    pub entries: Entries,
    pub health: Health,
    /// The highest generation in either file.
    pub generation: u64,
    /// The index of the less complete file, which the next generation must overwrite first.
    pub(crate) worse: usize,
}

/// The surviving records of one generation.
#[derive(Default)]
struct Generation {
    /// All but the free ones, in order.
    records: Vec<Record>,
    in_file: [u64; 2],
    in_either: u64,
}

impl Generation {
    fn is_complete(&self) -> bool {
        self.records.first() == Some(&Record::Begin(self.in_either))
    }
}

impl Contents {
    /// Merges the files. A missing or unreadable one is passed as empty.
    #[must_use]
    pub fn read(files: &[Bytes; 2]) -> Self {
        let files = files.each_ref().map(|bytes| bytes.as_chunks().0);
        let mut generations = SortedMap::<u64, Generation>::new();
        for index in 0..files[0].len().max(files[1].len()) {
            let pair = files.map(|file| Record::decode(file.get(index)?, index as u64));
            for (file, decoded) in pair.iter().enumerate() {
                let Some((number, record)) = *decoded else { continue };
                let it = generations.entry(number).or_default();
                it.in_file[file] += 1;
                it.in_either += u64::from(file == 0 || pair[0].is_none_or(|(other, _)| other != number));
                if record != Record::Free && it.records.last() != Some(&record) {
                    it.records.push(record);
                }
            }
        }
        let Some((&generation, _)) = generations.last_key_value() else { return Self::default() };
        let mut contents = Self { generation, health: Health::Lost, ..Self::default() };
        // A newer generation counts once it has overwritten both files, and this one would then be gone.
        let complete = generations.iter().rfind(|(_, it)| it.is_complete());
        if let Some((_, it)) = complete {
            let is_intact = generations.len() > 1 || it.in_file == [it.in_either; 2];
            contents.health = if is_intact { Health::Intact } else { Health::Degraded };
        }
        // A generation that is in one file only may have been interrupted, so the oldest is worth most.
        let base = complete.or(generations.first_key_value());
        contents.worse = base.map_or(0, |(_, it)| usize::from(it.in_file[1] < it.in_file[0]));
        let numbers = complete.map_or(0..=generation, |(number, _)| *number..=*number);
        for record in generations.range(numbers).flat_map(|(_, it)| &it.records) {
            match *record {
                Record::Entry(entry) => _ = contents.entries.insert(entry.meta.segment, entry),
                Record::Forget(segment) => _ = contents.entries.remove(&segment),
                Record::Begin(_) | Record::Free => {}
            }
        }
        contents
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("golden/state_log.bin");

    fn entry(seq: u64) -> (SegmentId, Entry) {
        let range = RangeId { topic: TopicId(0xfeed), seq: RangeSeq(1) };
        let empty = Meta::new(SegmentId { range, seq: SegmentSeq(seq) }, Offset(5), Nonce(3), Epoch(2));
        let meta = Meta { durable_position: 4096, durable_end: Offset(9), ..empty };
        (meta.segment, Entry { meta, written: 512, meta_file: MetaFile::Outdated })
    }

    fn read(a: &[u8], b: &[u8]) -> (Health, Entries, usize) {
        let contents = Contents::read(&[a, b].map(Bytes::copy_from_slice));
        (contents.health, contents.entries, contents.worse)
    }

    #[test]
    fn state_log_matches_golden_bytes() {
        let before = snapshot(6, &[entry(1), entry(2)].into(), 2);
        let change = encode(6, 3, [Record::Forget(entry(1).0)]);
        assert_eq!([&before[..3 * RECORD_BYTES], &change, &before[4 * RECORD_BYTES..]].concat(), GOLDEN);
        for (a, b) in [(GOLDEN, GOLDEN), (GOLDEN, &before[..]), (&before[..], GOLDEN)] {
            assert_eq!(read(a, b), (Health::Intact, [entry(2)].into(), 0));
        }
    }

    #[test]
    fn damage_loses_nothing_in_one_file_and_is_reported_in_both() {
        for bit in 0..(GOLDEN.len() - 1) * 8 {
            let mut flipped = GOLDEN.to_vec();
            let mut zeroed = GOLDEN.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            zeroed[bit / 8..].fill(0);
            for damaged in [&flipped[..], &zeroed[..], &GOLDEN[..bit / 8]] {
                assert_eq!(read(damaged, GOLDEN), (Health::Degraded, [entry(2)].into(), 0), "bit {bit}");
                assert_eq!(read(GOLDEN, damaged), (Health::Degraded, [entry(2)].into(), 1), "bit {bit}");
                assert!(!read(damaged, damaged).0.is_complete(), "bit {bit}");
            }
        }
    }

    #[test]
    fn interrupted_snapshot_neither_loses_nor_revives_an_entry() {
        let new = snapshot(7, &[2, 3, 4].map(entry).into(), 1);
        for kept in 1..31 {
            let mut torn = GOLDEN.to_vec();
            for index in (0..5).filter(|index| kept & (1 << index) != 0) {
                let span = index * RECORD_BYTES..(index + 1) * RECORD_BYTES;
                torn[span.clone()].copy_from_slice(&new[span]);
            }
            for other in [GOLDEN, &new[..]] {
                assert_eq!(read(other, &torn), (Health::Intact, read(other, other).1, 1), "{kept:b}");
            }
            assert_eq!(read(&[], &torn).0, Health::Lost);
        }
    }

    proptest! {
        #[test]
        fn records_decode_only_at_their_index(generation: u64, seq: u64, written: u64, index: u64) {
            let record = Record::Entry(Entry { written, ..entry(seq).1 });
            let index = index / 2;
            let bytes = encode(generation, index, [record]);
            let decoded = [index, index ^ 1].map(|index| Record::decode(bytes.first_chunk().unwrap(), index));
            prop_assert_eq!(decoded, [Some((generation, record)), None]);
        }
    }
}
