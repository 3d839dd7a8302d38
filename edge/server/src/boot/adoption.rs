//! Adopts a log directory whose metadata is lost (`MALACHI_ADOPT_ORPHANED_LOG_DIR`).
//!
//! The node takes a new id, because under its old id it could vote twice in one term. The old data is moved
//! to a subdirectory and never deleted: an unmounted Raft volume looks the same as a lost one.
//!
//! The log directory's marker moves last, so the next startup completes an interrupted adoption.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use storage::segment::layout;

use super::{FatalError, MARKER, check_ownership, cluster_id_file, has_raft_log, marker};

/// Whether startup would be refused because the Raft log is missing. Read-only.
pub(super) fn is_needed(log_dir: &Path, raft_dir: &Path) -> Result<bool, FatalError> {
    // A damaged identity file is no reason to adopt.
    marker::owner(log_dir)?;
    marker::owner(raft_dir)?;
    let is_refused = || {
        check_ownership(log_dir, raft_dir).is_err()
            || cluster_id_file::load(log_dir, raft_dir, false).is_err()
    };
    Ok(!has_raft_log(raft_dir)? && is_refused())
}

/// Resets both directories to those of a new node. The caller must hold their locks.
pub(super) fn adopt(log_dir: &Path, raft_dir: &Path) -> Result<(), FatalError> {
    let previous_node = marker::owner(log_dir)?.map_or_else(|| "unknown".to_owned(), |node| node.to_string());
    let archive_dir = log_dir.join(format!("orphaned-{previous_node}"));
    archive(log_dir, raft_dir, &archive_dir).map_err(|error| {
        FatalError::General(format!("cannot move existing data to {}: {error}", archive_dir.display()))
    })?;
    tracing::warn!(previous_node, moved_to = %archive_dir.display(), "log directory adopted; starting as a new node");
    Ok(())
}

fn archive(log_dir: &Path, raft_dir: &Path, archive_dir: &Path) -> io::Result<()> {
    let sync =
        || [archive_dir, log_dir, raft_dir].into_iter().try_for_each(|dir| File::open(dir)?.sync_all());
    fs::create_dir_all(archive_dir)?;
    for entry in fs::read_dir(log_dir)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if layout::parse_dir(&name).is_some() || name == "journal" {
            fs::rename(entry.path(), archive_dir.join(&name))?;
            tracing::warn!(directory = name, "moved orphaned directory");
        }
    }
    for name in storage::format::state_log::FILES {
        ignore_not_found(fs::rename(log_dir.join(name), archive_dir.join(name)))?;
    }
    // The archived marker needs its node id even if the adoption stops right after moving it.
    ignore_not_found(
        fs::copy(log_dir.join(marker::NODE_FILE), archive_dir.join(marker::NODE_FILE)).map(drop),
    )?;
    for name in [cluster_id_file::FILE, MARKER, marker::NODE_FILE] {
        ignore_not_found(fs::remove_file(raft_dir.join(name)))?;
        sync()?;
        ignore_not_found(fs::rename(log_dir.join(name), archive_dir.join(name)))?;
    }
    sync()
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
