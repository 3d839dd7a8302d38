//! The empty file `malachi.joining`, which exists from when a node finds its cluster until it has caught up.
//!
//! It keeps a new node unready across restarts, while an established node never waits for repairs.

use std::path::{Path, PathBuf};

use super::{FatalError, atomic_file};

pub(crate) const FILE: &str = "malachi.joining";

pub(super) fn create(raft_dir: &Path) -> Result<(), FatalError> {
    atomic_file::replace(raft_dir, FILE, &[]).map_err(|error| {
        FatalError::General(format!("cannot write {}: {error}", raft_dir.join(FILE).display()))
    })
}

/// The file's path, if it exists.
pub(crate) fn find(raft_dir: &Path) -> Option<PathBuf> {
    Some(raft_dir.join(FILE)).filter(|path| path.exists())
}

/// Removes the file without blocking the caller. After a failure, the next start only repeats the check.
pub(crate) fn remove(path: PathBuf) {
    drop(std::thread::Builder::new().spawn(move || atomic_file::remove(&path)));
}
