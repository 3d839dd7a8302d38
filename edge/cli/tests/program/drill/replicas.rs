//! Reads, compares and corrupts segment replicas directly on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use storage::format::batch::{HEADER_BYTES, Header, SHARED_BYTES};
use storage::format::meta::Meta;
use types::{Offset, RangeId};

use super::Random;

/// The valid prefix of one replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) meta: Meta,
    /// The frames without their replica-local header fields. Identical on all replicas.
    replicated_bytes: Vec<u8>,
    /// The offset after the last valid frame.
    pub(crate) end: Offset,
    /// Bytes of valid frames.
    position: u64,
    file_bytes: u64,
}

impl Replica {
    /// Reads a replica directory.
    pub(crate) fn read(dir: &Path) -> Result<Self, String> {
        let describe = |message: &str| format!("{}: {message}", dir.display());
        let meta = meta(dir).ok_or_else(|| describe("missing or invalid copy.meta"))?;
        let log = std::fs::read(log_path(dir).ok_or_else(|| describe("no log"))?)
            .map_err(|error| describe(&error.to_string()))?;
        let mut replica = Self {
            meta,
            replicated_bytes: Vec::new(),
            end: meta.base,
            position: 0,
            file_bytes: log.len() as u64,
        };
        let identity = meta.identity();
        let mut rest = &log[..];
        while let Some((header, _)) =
            rest.first_chunk::<HEADER_BYTES>().and_then(|bytes| Header::decode(bytes, identity).ok())
        {
            let Some(payload) = rest.get(HEADER_BYTES..HEADER_BYTES + header.payload_len as usize) else {
                break;
            };
            if identity.seed.crc(payload) != header.payload_crc || header.base_offset != replica.end {
                break;
            }
            replica.replicated_bytes.extend_from_slice(&rest[..SHARED_BYTES]);
            replica.replicated_bytes.extend_from_slice(payload);
            replica.end = header.end_offset();
            replica.position += header.frame_len();
            rest = &rest[HEADER_BYTES + payload.len()..];
        }
        Ok(replica)
    }

    /// Describes why the replica is unhealthy, if it is.
    fn problem(&self) -> Option<String> {
        let Meta { sealed_at, quarantined, rebuilding, durable_position, durable_end, .. } = self.meta;
        if quarantined.is_some() || rebuilding {
            return Some(format!("quarantined: {quarantined:?}, rebuilding: {rebuilding}"));
        }
        sealed_at?;
        let is_exact = self.position == durable_position
            && self.end == durable_end
            && self.file_bytes == durable_position;
        (!is_exact).then(|| {
            format!(
                "valid up to offset {} (byte {} of {}), but sealed at offset {durable_end} (byte \
                 {durable_position})",
                self.end, self.position, self.file_bytes
            )
        })
    }
}

/// Totals over all verified segments.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) segments: usize,
    pub(crate) sealed: usize,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

/// Lists the replicas in a log directory. Skips empty leftovers of failed creations, which the next start
/// removes.
pub(crate) fn names(log_dir: &Path) -> BTreeSet<String> {
    let Ok(entries) = std::fs::read_dir(log_dir) else { return BTreeSet::new() };
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let has_bytes = |dir: &Path| {
        log_path(dir).and_then(|log| std::fs::metadata(log).ok()).is_some_and(|file| file.len() > 0)
    };
    let is_replica = |dir: PathBuf| dir.join("copy.meta").exists() || has_bytes(&dir);
    names
        .filter(|name| name.contains("-r") && name.contains("-s") && is_replica(log_dir.join(name)))
        .collect()
}

/// Leaves the start of one more frame in a replica with records, as a power loss in the middle of a write does.
pub(crate) fn tear_next_write(dir: &Path) {
    let path = log_path(dir).unwrap();
    let mut log = std::fs::read(&path).unwrap();
    let replica = Replica::read(dir).unwrap();
    let identity = replica.meta.identity();
    let (first, _) = Header::decode(log.first_chunk().unwrap(), identity).unwrap();
    log.truncate(usize::try_from(replica.position).unwrap());
    log.extend(Header { base_offset: replica.end, ..first }.encode(identity, replica.position));
    std::fs::write(path, log).unwrap();
}

/// Lists the sealed replicas.
pub(crate) fn sealed(log_dir: &Path) -> BTreeSet<String> {
    let is_sealed = |name: &String| meta(&log_dir.join(name)).is_some_and(|meta| meta.sealed_at.is_some());
    names(log_dir).into_iter().filter(is_sealed).collect()
}

/// Lists the replicas that are not sealed.
pub(crate) fn active(log_dir: &Path) -> BTreeSet<String> {
    let is_active = |name: &String| meta(&log_dir.join(name)).is_some_and(|meta| meta.sealed_at.is_none());
    names(log_dir).into_iter().filter(is_active).collect()
}

/// Checks that every node has an intact, byte-identical replica of the segment, with the same end offset and
/// seal state.
pub(crate) fn verify_segment(dirs: &[PathBuf], name: &str) -> Result<Replica, String> {
    compare_replicas(dirs, name, true)
}

fn compare_replicas(dirs: &[PathBuf], name: &str, compare_seals: bool) -> Result<Replica, String> {
    let mut first: Option<Replica> = None;
    for dir in dirs {
        let replica = Replica::read(&dir.join(name))?;
        if let Some(problem) = replica.problem() {
            return Err(format!("{}: {problem}", dir.join(name).display()));
        }
        let Some(first) = &first else {
            first = Some(replica);
            continue;
        };
        let ends =
            [first, &replica].map(|replica| (replica.end, compare_seals && replica.meta.sealed_at.is_some()));
        if ends[0] != ends[1] {
            return Err(format!(
                "{}: one replica ends at {:?}, another at {:?}",
                dir.join(name).display(),
                ends[0],
                ends[1]
            ));
        }
        if first.replicated_bytes != replica.replicated_bytes {
            return Err(format!("{}: replica contents differ", dir.join(name).display()));
        }
    }
    first.ok_or_else(|| "no nodes".to_owned())
}

/// Checks that every segment has three identical replicas and that each range's segments are contiguous.
pub(crate) fn verify_all(dirs: &[PathBuf]) -> Result<Totals, String> {
    compare_all(dirs, true)
}

/// Like [`verify_all`], for nodes that stopped in turn: the later ones may have sealed an active segment.
pub(crate) fn verify_stopped(dirs: &[PathBuf]) -> Result<Totals, String> {
    compare_all(dirs, false)
}

fn compare_all(dirs: &[PathBuf], compare_seals: bool) -> Result<Totals, String> {
    let all: BTreeSet<String> = dirs.iter().flat_map(|dir| names(dir)).collect();
    let mut totals = Totals::default();
    let mut ranges: BTreeMap<RangeId, Vec<(Offset, Offset, bool)>> = BTreeMap::new();
    for name in &all {
        let holders: Vec<PathBuf> = dirs.iter().filter(|dir| dir.join(name).exists()).cloned().collect();
        if holders.len() != 3 {
            return Err(format!("{name} should have three replicas, and is in {holders:?}"));
        }
        let replica = compare_replicas(&holders, name, compare_seals)?;
        let is_sealed = replica.meta.sealed_at.is_some();
        totals.segments += 1;
        totals.sealed += usize::from(is_sealed);
        totals.records += replica.end.0 - replica.meta.base.0;
        totals.bytes += replica.position;
        ranges.entry(replica.meta.segment.range).or_default().push((
            replica.meta.base,
            replica.end,
            is_sealed,
        ));
    }
    for (range, mut segments) in ranges {
        segments.sort_unstable();
        for pair in segments.windows(2) {
            if pair[0].1 != pair[1].0 {
                return Err(format!("{range}: {:?} is followed by {:?}", pair[0], pair[1]));
            }
            if !pair[0].2 {
                return Err(format!("{range}: unsealed segment {:?} is followed by {:?}", pair[0], pair[1]));
            }
        }
    }
    Ok(totals)
}

pub(super) fn meta(dir: &Path) -> Option<Meta> {
    let bytes = std::fs::read(dir.join("copy.meta")).ok()?;
    Meta::decode(&Bytes::from(bytes)).ok()
}

fn log_path(dir: &Path) -> Option<PathBuf> {
    let entries = std::fs::read_dir(dir).ok()?;
    let mut paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    paths.find(|path| path.extension().is_some_and(|extension| extension == "log"))
}

/// A fault injected into a replica's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Replaces the tail of the log with a partial garbage frame.
    Torn,
    /// Truncates the log to half its length.
    Halved,
    /// Deletes the replica directory.
    Removed,
    /// Flips one bit in a record.
    CorruptRecord,
    /// Flips one bit in a frame's length field.
    CorruptLength,
    /// Flips one bit in `copy.meta`, which is corrected, or two.
    CorruptMeta,
    /// Overwrites the index with garbage.
    CorruptIndex,
}

impl Damage {
    pub(crate) const ALL: [Self; 7] = [
        Self::Torn,
        Self::Halved,
        Self::Removed,
        Self::CorruptRecord,
        Self::CorruptLength,
        Self::CorruptMeta,
        Self::CorruptIndex,
    ];

    /// Applies the damage. Returns `false` if the replica has nothing to apply it to.
    pub(crate) fn inject(self, dir: &Path, random: &mut Random) -> bool {
        let Some((log, replica)) = log_path(dir).zip(Replica::read(dir).ok()) else { return false };
        let Ok(valid) = usize::try_from(replica.position) else { return false };
        if valid == 0 {
            return false;
        }
        match self {
            Self::Torn => {
                let kept = valid.saturating_sub(1 + random.below(3000));
                truncate(&log, kept as u64);
                let mut file = OpenOptions::new().append(true).open(&log).unwrap();
                // Start like a valid frame header.
                let mut garbage = vec![0xd7, 0x4d, 1];
                garbage.extend((0..random.below(400)).map(|_| random.next().to_be_bytes()[0]));
                file.write_all(&garbage).unwrap();
                file.sync_all().unwrap();
            }
            Self::Halved => truncate(&log, replica.position / 2),
            Self::Removed => std::fs::remove_dir_all(dir).unwrap(),
            Self::CorruptRecord => {
                let frame = random_frame(&log, &replica, random);
                flip_bit(&log, frame + HEADER_BYTES as u64 + random.below(64) as u64, random);
            }
            Self::CorruptLength => {
                let frame = random_frame(&log, &replica, random);
                flip_bit(&log, frame + 4 + random.below(4) as u64, random);
            }
            Self::CorruptMeta => {
                let position = random.below(storage::format::meta::META_BYTES - 1) as u64;
                for position in position..=position + position % 2 {
                    flip_bit(&dir.join("copy.meta"), position, random);
                }
            }
            Self::CorruptIndex => {
                let index = log.with_extension("idx");
                if !index.exists() {
                    return false;
                }
                let bytes = std::fs::metadata(&index).unwrap().len();
                std::fs::write(&index, vec![0xa5; usize::try_from(bytes).unwrap()]).unwrap();
            }
        }
        true
    }
}

/// Returns the file position of a random frame.
fn random_frame(log: &Path, replica: &Replica, random: &mut Random) -> u64 {
    let bytes = std::fs::read(log).unwrap();
    let mut starts = Vec::new();
    let mut position = 0;
    while position < replica.position {
        starts.push(position);
        let header = bytes[usize::try_from(position).unwrap()..].first_chunk::<HEADER_BYTES>().unwrap();
        position += Header::decode(header, replica.meta.identity()).unwrap().0.frame_len();
    }
    starts[random.below(starts.len())]
}

fn truncate(path: &Path, bytes: u64) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(bytes).unwrap();
    file.sync_all().unwrap();
}

fn flip_bit(path: &Path, position: u64, random: &mut Random) {
    let mut file: File = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.seek(SeekFrom::Start(position)).unwrap();
    file.read_exact(&mut byte).unwrap();
    byte[0] ^= 1 << random.below(8);
    file.seek(SeekFrom::Start(position)).unwrap();
    file.write_all(&byte).unwrap();
    file.sync_all().unwrap();
}
