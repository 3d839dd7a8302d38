//! The `malachi.cluster` file, which records the cluster that a data directory belongs to.
//!
//! The bootstrapping node generates a random id, and only that id identifies the cluster; names do not (see
//! `broker::control::bootstrap`). The file is written before any cluster data, to the Raft directory first. It is plain
//! text, and its last line is a CRC-32 of the others:
//!
//! ```text
//! malachi cluster 2
//! id 0123456789abcdef0123456789abcdef
//! formed begun
//! crc 0123abcd
//! ```
//!
//! The node that generated the id writes `formed`; all others write `joined`. `begun` changes to `settled`
//! once a Raft log exists. After that, a missing Raft log means data loss, and starting could make the node
//! vote twice in one term.

use std::path::Path;

use broker::control::bootstrap::ClusterIdentity;
use types::ControlPlaneId;

use super::{FatalError, atomic_file};

pub(crate) const FILE: &str = "malachi.cluster";
const HEADER: &str = "malachi cluster ";
const VERSION: u32 = 2;

/// Generates a random identity for a cluster that this node bootstraps.
pub(crate) fn generate() -> Result<ClusterIdentity, FatalError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| FatalError::General(format!("cannot generate random bytes: {error}")))?;
    Ok(ClusterIdentity::founded(ControlPlaneId(u128::from_be_bytes(bytes))))
}

pub(crate) fn encode(identity: ClusterIdentity) -> String {
    let ClusterIdentity { control_plane, founded, initialized } = identity;
    let origin = if founded { "formed" } else { "joined" };
    let stage = if initialized { "settled" } else { "begun" };
    let lines = format!("{HEADER}{VERSION}\nid {control_plane}\n{origin} {stage}\n");
    let crc = crc32fast::hash(lines.as_bytes());
    format!("{lines}crc {crc:08x}\n")
}

fn decode(text: &str) -> Option<ClusterIdentity> {
    let (lines, crc) = text.strip_suffix('\n')?.rsplit_once('\n')?;
    let crc = crc.strip_prefix("crc ").filter(|crc| crc.len() == 8)?;
    let crc = u32::from_str_radix(crc, 16).ok()?;
    if crc != crc32fast::hash(format!("{lines}\n").as_bytes()) {
        return None;
    }
    let mut lines = lines.lines().skip(1);
    let id = lines.next()?.strip_prefix("id ").filter(|id| id.len() == 32)?;
    let control_plane = ControlPlaneId(u128::from_str_radix(id, 16).ok()?);
    let (origin, stage) = lines.next()?.split_once(' ')?;
    let parse_flag = |word, [yes, no]: [&str; 2]| match word {
        _ if word == yes => Some(true),
        _ if word == no => Some(false),
        _ => None,
    };
    let founded = parse_flag(origin, ["formed", "joined"])?;
    let initialized = parse_flag(stage, ["settled", "begun"])?;
    lines.next().is_none().then_some(ClusterIdentity { control_plane, founded, initialized })
}

fn is_intact(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).ok().and_then(decode).is_some()
}

fn version_of(text: &str) -> Option<u32> {
    text.lines().next()?.strip_prefix(HEADER)?.parse().ok()
}

/// Whether the directory has an intact file of an earlier version.
pub(super) fn is_too_old(dir: &Path) -> bool {
    let Ok(Some(bytes)) = atomic_file::read(&dir.join(FILE)) else { return false };
    is_intact(&bytes) && version_of(&String::from_utf8_lossy(&bytes)).is_some_and(|version| version < VERSION)
}

/// Corrects one flipped bit in memory only, because the directory may not be locked.
pub(crate) fn read(dir: &Path) -> Result<Option<ClusterIdentity>, FatalError> {
    let path = dir.join(FILE);
    let refuse = |reason: String| Err(FatalError::UnsafeData(format!("{} {reason}", path.display())));
    let mut bytes = match atomic_file::read(&path) {
        Ok(None) => return Ok(None),
        Ok(Some(bytes)) => bytes,
        Err(error) => return refuse(format!("cannot be read: {error}")),
    };
    atomic_file::correct(&mut bytes, is_intact);
    let text = String::from_utf8_lossy(&bytes);
    let version = version_of(&text);
    if let Some(newer) = version.filter(|version| *version > VERSION) {
        return refuse(format!(
            "has version {newer}, but this build supports {VERSION}; run the release that wrote it or a \
             newer one"
        ));
    }
    match decode(&text).filter(|_| version == Some(VERSION)) {
        Some(identity) => Ok(Some(identity)),
        None => refuse(format!("is corrupt; replace it with the {FILE} from the other data directory")),
    }
}

/// Reads the identity from both directories and checks that they agree. Read-only.
pub(super) fn load(
    log_dir: &Path,
    raft_dir: &Path,
    has_raft: bool,
) -> Result<Option<ClusterIdentity>, FatalError> {
    let log = read(log_dir)?;
    let raft = read(raft_dir)?;
    let log_path = log_dir.display();
    let raft_path = raft_dir.display();
    if let (Some(log), Some(raft)) = (log, raft)
        && log.control_plane != raft.control_plane
    {
        return Err(FatalError::UnsafeData(format!(
            "{log_path} belongs to cluster {} but {raft_path} belongs to cluster {}; use directories \
             from the same node",
            log.control_plane, raft.control_plane
        )));
    }
    let initialized = [log, raft].into_iter().flatten().any(|identity| identity.initialized);
    let found = raft.or(log);
    match found {
        Some(ClusterIdentity { control_plane, .. }) if initialized && !has_raft => {
            Err(FatalError::UnsafeData(format!(
                "{raft_path} belongs to cluster {control_plane} but has lost its Raft log; restore it{}",
                super::rejoin_hint(log_dir)
            )))
        }
        Some(identity) => Ok(Some(ClusterIdentity { initialized, ..identity })),
        None => Ok(None),
    }
}

/// Durably writes the identity to both directories.
pub(super) fn persist(log_dir: &Path, raft_dir: &Path, identity: ClusterIdentity) -> Result<(), FatalError> {
    for dir in [raft_dir, log_dir] {
        if atomic_file::read_correcting(&dir.join(FILE), is_intact).is_err() || read(dir)? != Some(identity) {
            atomic_file::replace(dir, FILE, encode(identity).as_bytes()).map_err(|error| {
                FatalError::General(format!("cannot write {}: {error}", dir.join(FILE).display()))
            })?;
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ID: ControlPlaneId = ControlPlaneId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
    const UNINITIALIZED: ClusterIdentity =
        ClusterIdentity { control_plane: ID, founded: true, initialized: false };

    #[test]
    fn file_round_trips_and_matches_golden_bytes() {
        let text = "malachi cluster 2\nid 0123456789abcdef0123456789abcdef\nformed begun\ncrc ceb773b2\n";
        assert_eq!(encode(UNINITIALIZED), text);
        for (founded, initialized) in [(true, true), (true, false), (false, true), (false, false)] {
            let identity = ClusterIdentity { control_plane: ID, founded, initialized };
            assert_eq!(decode(&encode(identity)), Some(identity));
        }
        for at in 0..text.len() {
            let mut bytes = text.as_bytes().to_vec();
            bytes[at] ^= 1;
            assert_eq!(decode(&String::from_utf8_lossy(&bytes)), None, "byte {at}");
            assert_eq!(decode(&text[..at]), None);
            assert_eq!(atomic_file::correct(&mut bytes, is_intact), Some(at));
        }
    }

    #[test]
    fn both_directories_must_agree() {
        let log = tempfile::tempdir().unwrap();
        let raft = tempfile::tempdir().unwrap();
        let log = log.path();
        let raft = raft.path();
        let code = |error: FatalError| (error.exit_code(), error.to_string());
        assert_eq!(load(log, raft, false), Ok(None));
        persist(log, raft, UNINITIALIZED).unwrap();
        assert_eq!(load(log, raft, false), Ok(Some(UNINITIALIZED)));
        // Either file is enough, so a startup interrupted between the two writes resumes.
        for dir in [log, raft] {
            std::fs::remove_file(dir.join(FILE)).unwrap();
            assert_eq!(load(log, raft, false), Ok(Some(UNINITIALIZED)));
            persist(log, raft, UNINITIALIZED).unwrap();
        }
        let initialized = ClusterIdentity { initialized: true, ..UNINITIALIZED };
        atomic_file::replace(log, FILE, encode(initialized).as_bytes()).unwrap();
        assert_eq!(load(log, raft, true), Ok(Some(initialized)));
        let (status, line) = code(load(log, raft, false).unwrap_err());
        assert!(status == 78 && line.contains("lost its Raft log"), "{line}");
        let other = ClusterIdentity { control_plane: ControlPlaneId(1), ..UNINITIALIZED };
        atomic_file::replace(raft, FILE, encode(other).as_bytes()).unwrap();
        let (status, line) = code(load(log, raft, true).unwrap_err());
        assert!(status == 78 && line.contains("directories from the same node"), "{line}");
        std::fs::write(raft.join(FILE), "malachi cluster 3\n").unwrap();
        let (status, line) = code(load(log, raft, true).unwrap_err());
        assert!(status == 78 && line.contains("version 3"), "{line}");
        std::fs::write(raft.join(FILE), "malachi cluster 2\nid").unwrap();
        let (status, line) = code(load(log, raft, true).unwrap_err());
        assert!(status == 78 && line.contains("corrupt"), "{line}");
    }
}
