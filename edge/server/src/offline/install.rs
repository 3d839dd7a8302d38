//! Replaces a node's Raft log and cluster id, safely against a crash at any point.
//!
//! ```text
//! recovery.tmp/ ── rename ──▶ recovery-in-progress/ ── rename ──▶ before-recovery-<new cluster id>/
//!   the old files
//!   new/           the new files
//!   set-aside      the replicas to move out of the log directory, where orphan GC could delete them
//! ```
//!
//! Nothing else changes before the first rename. Between the two, no broker starts, and every step can be
//! repeated. The caller holds the locks of both directories.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;
use storage::format::state_log;
use storage::segment::layout;

use super::files::list;
use crate::boot::marker::NODE_FILE;
use crate::boot::{self, ClusterIdentity, cluster_id_file};

const STAGING: &str = "recovery.tmp";
const IN_PROGRESS: &str = "recovery-in-progress";
const NEW: &str = "new";
const SET_ASIDE: &str = "set-aside";
const JOURNAL: &str = "journal";

/// Fails while the directories may hold a mixture of the old and the new cluster.
pub(crate) fn check_finished(raft_dir: &Path) -> io::Result<()> {
    if raft_dir.join(IN_PROGRESS).exists() {
        return Err(io::Error::other(format!(
            "the recovery of {} was interrupted; run `malachi data recover --force` to complete it",
            raft_dir.display()
        )));
    }
    Ok(())
}

/// Backs up the old files, and durably records all that [`finish`] will do.
pub(super) fn stage(raft_dir: &Path, files: &[(String, Bytes)], set_aside: &[&str]) -> io::Result<()> {
    check_user(raft_dir)?;
    let staging = raft_dir.join(STAGING);
    ignore_not_found(fs::remove_dir_all(&staging))?;
    fs::create_dir_all(staging.join(NEW))?;
    for name in list(raft_dir)?
        .iter()
        .filter(|name| is_replaced(name) || [boot::MARKER, NODE_FILE].contains(&name.as_str()))
    {
        // A link needs no space, and works on a file with bad sectors.
        let from = raft_dir.join(name);
        let to = staging.join(name);
        fs::hard_link(&from, &to).or_else(|_| copy(&from, &to))?;
    }
    let identity = cluster_id_file::generate().map_err(io::Error::other)?;
    let identity = cluster_id_file::encode(ClusterIdentity { initialized: true, ..identity });
    write(&staging.join(NEW).join(cluster_id_file::FILE), identity.as_bytes())?;
    files.iter().try_for_each(|(name, bytes)| write(&staging.join(NEW).join(name), bytes))?;
    write(&staging.join(SET_ASIDE), set_aside.join("\n").as_bytes())?;
    sync(&staging.join(NEW))?;
    sync(&staging)?;
    fs::rename(staging, raft_dir.join(IN_PROGRESS))
}

/// Installs what [`stage`] recorded, and returns the name of the backup.
pub(super) fn finish(log_dir: &Path, raft_dir: &Path) -> io::Result<String> {
    check_user(raft_dir)?;
    sync(raft_dir)?;
    let staged = raft_dir.join(IN_PROGRESS);
    let new = staged.join(NEW);
    let identity = cluster_id_file::read(&new).map_err(io::Error::other)?.ok_or(ErrorKind::NotFound)?;
    let backup = format!("before-recovery-{}", identity.control_plane);
    set_aside(log_dir, &log_dir.join(&backup), &fs::read_to_string(staged.join(SET_ASIDE))?)?;
    for name in list(raft_dir)?.iter().filter(|name| is_replaced(name)) {
        fs::remove_file(raft_dir.join(name))?;
    }
    list(&new)?.iter().try_for_each(|name| copy(&new.join(name), &raft_dir.join(name)))?;
    copy(&new.join(cluster_id_file::FILE), &log_dir.join(cluster_id_file::FILE))?;
    sync(log_dir)?;
    sync(raft_dir)?;
    fs::rename(staged, raft_dir.join(&backup))?;
    sync(raft_dir).map(|()| backup)
}

/// Moves replicas to `backup`, and makes that a log directory that `malachi data export` can read.
fn set_aside(log_dir: &Path, backup: &Path, names: &str) -> io::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(backup.join(JOURNAL))?;
    // The last records of an unsealed replica may be only in the journal, which the broker will reset.
    if log_dir.join(JOURNAL).exists() {
        for name in list(&log_dir.join(JOURNAL))? {
            copy(&log_dir.join(JOURNAL).join(&name), &backup.join(JOURNAL).join(&name))?;
        }
    }
    copy(&log_dir.join(boot::MARKER), &backup.join(boot::MARKER))?;
    ignore_not_found(copy(&log_dir.join(NODE_FILE), &backup.join(NODE_FILE)))?;
    move_entries(log_dir, backup, names)?;
    sync(&backup.join(JOURNAL))?;
    sync(log_dir)?;
    names.lines().try_for_each(|name| ignore_not_found(fs::rename(log_dir.join(name), backup.join(name))))?;
    sync(backup)
}

/// Moves the named replicas' entries to a state log in `backup`. The broker would otherwise take those
/// replicas for lost.
fn move_entries(log_dir: &Path, backup: &Path, names: &str) -> io::Result<()> {
    let [mut kept, mut moved] = [log_dir, backup].map(super::read_state_log);
    for segment in names.lines().filter_map(layout::parse_dir) {
        moved.entries.extend(kept.entries.remove_entry(&segment));
    }
    // Only the broker may repair a log that has lost records, because it must fence the replicas too.
    let kept = kept.health.is_complete().then_some((log_dir, kept));
    for (dir, contents) in [(backup, moved)].into_iter().chain(kept) {
        let bytes = state_log::snapshot(contents.generation.saturating_add(1), &contents.entries, 0);
        for name in state_log::FILES {
            let temp = dir.join(format!("{name}.tmp"));
            ignore_not_found(fs::remove_file(&temp))?;
            write(&temp, &bytes)?;
            fs::rename(temp, dir.join(name))?;
        }
        sync(dir)?;
    }
    Ok(())
}

/// The broker could not open files that another user, such as root, has created.
fn check_user(raft_dir: &Path) -> io::Result<()> {
    let owner = fs::metadata(raft_dir.join(boot::MARKER))?.uid();
    if owner != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other(format!("run this as user {owner}, who owns the broker's files")));
    }
    Ok(())
}

fn is_replaced(name: &str) -> bool {
    boot::is_raft_file(name) || [cluster_id_file::FILE, boot::joining::FILE].contains(&name)
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to)?;
    sync(to)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
