//! Reads and writes `malachi.incarnation`, which reserves incarnation numbers for this process. The
//! `membership` crate defines the format and the reservation rules.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use membership::incarnation::{self, FILE_NAME, Reservation};
use types::Incarnation;

use super::{FatalError, atomic_file};

/// Durably reserves incarnation numbers that no earlier process of this node has used.
///
/// The Raft directory gets a copy of the file, which a node without its log volume uses instead. A missing copy costs
/// only that, so it is no reason to refuse a start.
pub(super) fn reserve(log_dir: &Path, raft_dir: &Path) -> Result<Reservation, FatalError> {
    let path = log_dir.join(FILE_NAME);
    let refuse = |reason: String| FatalError::UnsafeData(format!("{}: {reason}", path.display()));
    let bytes = atomic_file::read_correcting(&path, |bytes| incarnation::decode(bytes).is_ok())
        .map_err(|error| refuse(format!("cannot be read: {error}")))?;
    let corrupt = |error: incarnation::Error| {
        refuse(format!(
            "{error}; unless a newer release wrote it, check the clock and rename this file: the node then \
             derives its incarnation from the time"
        ))
    };
    let recorded = bytes.map(|bytes| incarnation::decode(&bytes)).transpose().map_err(corrupt)?;
    let copy = atomic_file::read(&raft_dir.join(FILE_NAME)).ok().flatten();
    let recorded = recorded.max(copy.and_then(|bytes| incarnation::decode(&bytes).ok()));
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let reserved = incarnation::start(recorded, seconds).map_err(|error| refuse(error.to_string()))?;
    persist_ceiling(log_dir, reserved.ceiling)
        .map_err(|error| refuse(format!("cannot be written, so no incarnation can be reserved: {error}")))?;
    if raft_dir != log_dir {
        drop(persist_ceiling(raft_dir, reserved.ceiling));
    }
    Ok(reserved)
}

/// Durably records the highest reserved incarnation.
pub(crate) fn persist_ceiling(log_dir: &Path, ceiling: Incarnation) -> std::io::Result<()> {
    atomic_file::replace(log_dir, FILE_NAME, &incarnation::encode(ceiling))?;
    // The node must be able to start on a full volume, or its data could be neither read nor deleted.
    atomic_file::reserve_space(log_dir, FILE_NAME);
    Ok(())
}

/// The file's path, for error messages.
pub(crate) fn path(log_dir: &Path) -> PathBuf {
    log_dir.join(FILE_NAME)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_increases_across_a_start_without_the_log_directory() {
        let [log, raft] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let before = reserve(log.path(), raft.path()).unwrap();
        let without = reserve(raft.path(), raft.path()).unwrap();
        let after = reserve(log.path(), raft.path()).unwrap();
        assert!(without.first > before.ceiling && after.first > without.ceiling);
    }

    #[test]
    fn incarnation_increases_and_corrupt_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = |dir: &Path| reserve(dir, dir);
        let first = reserve(dir.path()).unwrap();
        let second = reserve(dir.path()).unwrap();
        assert!(second.first > first.ceiling);
        persist_ceiling(dir.path(), Incarnation(1 << 40)).unwrap();
        assert_eq!(reserve(dir.path()).unwrap().first, Incarnation((1 << 40) + 1));
        std::fs::write(path(dir.path()), "MINC").unwrap();
        let error = reserve(dir.path()).unwrap_err();
        assert!(error.exit_code() == 78 && error.to_string().contains(FILE_NAME), "{error}");
        assert_eq!(std::fs::read(path(dir.path())).unwrap(), b"MINC", "a refusal changes nothing");
        assert_eq!(reserve(&dir.path().join("none")).unwrap_err().exit_code(), 78);
    }
}
