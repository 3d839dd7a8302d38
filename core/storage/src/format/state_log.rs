//! The state log format: two mirrored files of fixed-size records, and how to merge them after any damage.
//!
//! ```text
//!  0  magic "SL", version 1, kind 1    zeros never decode
//!  4  generation   u64
//! 12  body         64 bytes, zero-padded
//! 76  CRC          u32                 over the record's index as a u64, and bytes 0..76
//!
//! 1 begin        records u64, file bytes u64
//! 2 mark         synced records u64
//! 3 checkpoint   segment id 32, nonce u64, position u64, end u64, written position u64
//! 4 forget       segment id 32
//! ```
//!
//! A *generation* starts at index 0 with a snapshot, and overwrites its predecessor in one file after the
//! other. A record has the same index in both files and decodes alone, so either file can stand in for it.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use types::{Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

use super::batch::Nonce;
use super::meta::Meta;

/// The two files, which are directly in the data directory. Release 0.2.0 ignores them there.
pub const FILES: [&str; 2] = ["malachi.state-a", "malachi.state-b"];
/// Size of every record.
pub const RECORD_BYTES: usize = 80;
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

/// The latest checkpoint of each replica that the state log tracks.
pub type Checkpoints = BTreeMap<SegmentId, Checkpoint>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    /// Starts a snapshot of `records` records, including this one, in files of `file_bytes`.
    Begin {
        records: u64,
        file_bytes: u64,
    },
    /// The generation's first `synced` records were durable in both files.
    Mark {
        synced: u64,
    },
    Checkpoint(SegmentId, Checkpoint),
    Forget(SegmentId),
}

impl Record {
    fn encode(self, generation: u64, index: u64, out: &mut BytesMut) {
        let (kind, segment, words) = match self {
            Self::Begin { records, file_bytes } => (1, None, [records, file_bytes, 0, 0]),
            Self::Mark { synced } => (2, None, [synced, 0, 0, 0]),
            Self::Checkpoint(id, it) => (3, Some(id), [it.nonce.0, it.position, it.end.0, it.written]),
            Self::Forget(id) => (4, Some(id), [0; 4]),
        };
        let start = out.len();
        out.put_slice(&MAGIC);
        out.put_u8(kind);
        out.put_u64(generation);
        if let Some(segment) = segment {
            out.put_slice(&segment.to_bytes());
        }
        words.into_iter().for_each(|word| out.put_u64(word));
        out.resize(start + CRC_AT, 0);
        let crc = crc(index, &out[start..]);
        out.put_u32(crc);
    }

    /// Returns the record with its generation.
    fn decode(bytes: &[u8; RECORD_BYTES], index: u64) -> Option<(u64, Self)> {
        if !bytes.starts_with(&MAGIC) || crc(index, &bytes[..CRC_AT]).to_be_bytes() != bytes[CRC_AT..] {
            return None;
        }
        let mut body = &bytes[4..];
        let generation = body.get_u64();
        let segment = |body: &mut &[u8]| SegmentId {
            range: RangeId { topic: TopicId(body.get_u128()), seq: RangeSeq(body.get_u64()) },
            seq: SegmentSeq(body.get_u64()),
        };
        let record = match bytes[3] {
            1 => Self::Begin { records: body.get_u64(), file_bytes: body.get_u64() },
            2 => Self::Mark { synced: body.get_u64() },
            3 => {
                let id = segment(&mut body);
                let [nonce, position, end, written] = [(); 4].map(|()| body.get_u64());
                Self::Checkpoint(id, Checkpoint { nonce: Nonce(nonce), position, end: Offset(end), written })
            }
            4 => Self::Forget(segment(&mut body)),
            _ => return None,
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

/// Encodes the start of a generation whose files have at least `file_bytes`.
#[must_use]
pub fn snapshot(generation: u64, file_bytes: u64, checkpoints: &Checkpoints) -> Bytes {
    let begin = Record::Begin { records: checkpoints.len() as u64 + 1, file_bytes };
    let rest = checkpoints.iter().map(|(segment, checkpoint)| Record::Checkpoint(*segment, *checkpoint));
    encode(generation, 0, std::iter::once(begin).chain(rest))
}

/// The condition of the two files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    Intact,
    /// The files differ because a write was interrupted.
    Torn,
    /// One file lacks durable records, which the other has.
    Degraded,
    /// Both files lack a durable record.
    Lost,
    /// Neither file has a complete snapshot: they are missing, destroyed, or were never written.
    #[default]
    Absent,
}

/// What the two files hold together.
#[derive(Debug, Default)]
pub struct Contents {
    pub checkpoints: Checkpoints,
    pub health: Health,
    /// The highest generation in either file.
    pub generation: u64,
    /// The index of the less complete file, which the next generation must overwrite first.
    pub(crate) worse: usize,
}

/// The surviving records of one generation.
#[derive(Default)]
struct Generation {
    /// By index, with the files that have each.
    records: BTreeMap<u64, (Record, [bool; 2])>,
    snapshot_records: u64,
    file_bytes: u64,
    synced: u64,
}

impl Generation {
    /// The number of records below index `end` that one of `files` has.
    fn count(&self, end: u64, files: &[usize]) -> u64 {
        self.records.range(..end).filter(|(_, (_, has))| files.iter().any(|file| has[*file])).count() as u64
    }

    /// Whether its snapshot was written in full, which makes earlier generations obsolete.
    fn is_complete(&self) -> bool {
        let records = self.snapshot_records;
        self.synced > 0 || (records > 0 && self.count(records, &[0, 1]) == records)
    }

    fn health(&self, files: &[Bytes; 2], is_overwritten: bool) -> Health {
        let is_short = |file: &usize| self.synced > 0 && (files[*file].len() as u64) < self.file_bytes;
        let lacks =
            |files: &[usize]| self.count(self.synced, files) < self.synced || files.iter().all(is_short);
        if lacks(&[0, 1]) {
            Health::Lost
        } else if is_overwritten {
            Health::Torn
        } else if lacks(&[0]) || lacks(&[1]) {
            Health::Degraded
        } else if self.records.values().any(|(_, has)| has.contains(&false)) {
            Health::Torn
        } else {
            Health::Intact
        }
    }
}

impl Contents {
    /// Merges the files. A missing or unreadable one is passed as empty.
    #[must_use]
    pub fn read(files: &[Bytes; 2]) -> Self {
        let mut generations = BTreeMap::<u64, Generation>::new();
        for (file, bytes) in files.iter().enumerate() {
            for (index, bytes) in (0..).zip(bytes.as_chunks().0) {
                let Some((number, record)) = Record::decode(bytes, index) else { continue };
                let it = generations.entry(number).or_default();
                it.records.entry(index).or_insert((record, [false; 2])).1[file] = true;
                match record {
                    Record::Begin { records, file_bytes } => {
                        (it.snapshot_records, it.file_bytes) = (records, file_bytes);
                    }
                    Record::Mark { synced } => it.synced = it.synced.max(synced),
                    Record::Checkpoint(..) | Record::Forget(_) => {}
                }
            }
        }
        let generation = generations.last_key_value().map_or(0, |(number, _)| *number);
        let mut contents = Self { generation, ..Self::default() };
        let mut oldest = 0;
        if let Some((number, base)) = generations.iter().rfind(|(_, it)| it.is_complete()) {
            oldest = *number;
            contents.health = base.health(files, oldest < generation);
            let completeness =
                |file| [base.synced.max(base.snapshot_records), u64::MAX].map(|end| base.count(end, &[file]));
            contents.worse = usize::from(completeness(1) < completeness(0));
        }
        for (record, _) in generations.range(oldest..).flat_map(|(_, it)| it.records.values()) {
            match *record {
                Record::Checkpoint(segment, it) => _ = contents.checkpoints.insert(segment, it),
                Record::Forget(segment) => _ = contents.checkpoints.remove(&segment),
                Record::Begin { .. } | Record::Mark { .. } => {}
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

    fn entry(seq: u64) -> (SegmentId, Checkpoint) {
        let range = RangeId { topic: TopicId(0xfeed), seq: RangeSeq(1) };
        let checkpoint = Checkpoint { nonce: Nonce(3), position: 4096, end: Offset(9), written: 512 };
        (SegmentId { range, seq: SegmentSeq(seq) }, checkpoint)
    }

    fn read(a: &[u8], b: &[u8]) -> (Health, Checkpoints, usize) {
        let contents = Contents::read(&[a, b].map(Bytes::copy_from_slice));
        (contents.health, contents.checkpoints, contents.worse)
    }

    #[test]
    fn state_log_matches_golden_bytes() {
        let rest = [Record::Mark { synced: 3 }, Record::Forget(entry(1).0), Record::Mark { synced: 5 }];
        assert_eq!([snapshot(6, 480, &[entry(1), entry(2)].into()), encode(6, 3, rest)].concat(), GOLDEN);
        assert_eq!(read(GOLDEN, GOLDEN), (Health::Intact, [entry(2)].into(), 0));
    }

    #[test]
    fn damage_loses_nothing_in_one_file_and_is_reported_in_both() {
        for bit in 0..5 * RECORD_BYTES * 8 {
            let mut flipped = GOLDEN.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&flipped[..], &GOLDEN[..bit / 8]] {
                assert_eq!(read(damaged, GOLDEN), (Health::Degraded, [entry(2)].into(), 0), "bit {bit}");
                assert_eq!(read(GOLDEN, damaged), (Health::Degraded, [entry(2)].into(), 1), "bit {bit}");
            }
            assert_eq!(read(&flipped, &flipped).0, Health::Lost, "bit {bit}");
        }
        assert_eq!(read(&GOLDEN[..330], &GOLDEN[..330]).0, Health::Lost);
        assert_eq!(read(&GOLDEN[..100], &[]).0, Health::Absent);
    }

    #[test]
    fn interrupted_snapshot_neither_loses_nor_revives_an_entry() {
        let new = snapshot(7, 480, &[2, 3, 4, 5].map(entry).into());
        for kept in 1..31 {
            let mut torn = GOLDEN.to_vec();
            for index in (0..5).filter(|index| kept & (1 << index) != 0) {
                let span = index * RECORD_BYTES..(index + 1) * RECORD_BYTES;
                torn[span.clone()].copy_from_slice(&new[span]);
            }
            for other in [GOLDEN, &new[..]] {
                let (health, checkpoints, worse) = read(other, &torn);
                let has = [1, 2].map(|seq| checkpoints.contains_key(&entry(seq).0));
                assert_eq!((health, has, worse), (Health::Torn, [false, true], 1), "{kept:b}");
            }
        }
    }

    proptest! {
        #[test]
        fn records_decode_only_at_their_index(words: [u64; 6], index in 0..1_u64 << 40) {
            let [generation, seq, nonce, position, end, written] = words;
            let checkpoint = Checkpoint { nonce: Nonce(nonce), position, end: Offset(end), written };
            let record = Record::Checkpoint(entry(seq).0, checkpoint);
            let bytes = encode(generation, index, [record]);
            let decoded = [index, index ^ 1].map(|index| Record::decode(bytes.first_chunk().unwrap(), index));
            prop_assert_eq!(decoded, [Some((generation, record)), None]);
        }
    }
}
