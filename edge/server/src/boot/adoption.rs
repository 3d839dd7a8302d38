//! A log directory whose metadata is lost, taken over on the operator's word.
//!
//! The node begins as a new one: under its old id it could vote again on what it has voted on. What the old one left is
//! moved aside and never deleted, because a Raft volume that is merely not mounted looks the same as one that is lost.
//!
//! The log directory's marker goes last, so a start that ends half-way is followed by one that does the rest.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use storage::segment::layout;

use super::{MARKER, Refusal, belonging, has_raft_log, judge, read_marker};

/// Whether a start would be refused for want of a Raft log. Only looks.
pub(super) fn is_needed(log_dir: &Path, raft_dir: &Path) -> Result<bool, Refusal> {
    // What a later build wrote is not touched on anybody's word.
    read_marker(log_dir)?;
    read_marker(raft_dir)?;
    let is_refused =
        || judge(log_dir, raft_dir).is_err() || belonging::judge(log_dir, raft_dir, false).is_err();
    Ok(!has_raft_log(raft_dir)? && is_refused())
}

/// Leaves both directories as those of a new node. They must be locked.
pub(super) fn adopt(log_dir: &Path, raft_dir: &Path) -> Result<(), Refusal> {
    let former = read_marker(log_dir)?.map_or_else(|| "unknown".to_owned(), |node| node.to_string());
    let aside = log_dir.join(format!("orphaned-{former}"));
    set_aside(log_dir, raft_dir, &aside).map_err(|error| {
        Refusal::Fix(format!("cannot move what was found to {}: {error}", aside.display()))
    })?;
    tracing::warn!(former, kept_in = %aside.display(), "log directory adopted: this is a new node");
    Ok(())
}

fn set_aside(log_dir: &Path, raft_dir: &Path, aside: &Path) -> io::Result<()> {
    let sync = || [aside, log_dir, raft_dir].into_iter().try_for_each(|dir| File::open(dir)?.sync_all());
    fs::create_dir_all(aside)?;
    for entry in fs::read_dir(log_dir)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if layout::parse_dir(&name).or_else(|| layout::parse_mark(&name)).is_some() || name == "journal" {
            fs::rename(entry.path(), aside.join(&name))?;
            tracing::warn!(name, "directory set aside");
        }
    }
    for name in [belonging::FILE, MARKER] {
        if_there(fs::remove_file(raft_dir.join(name)))?;
        sync()?;
        if_there(fs::rename(log_dir.join(name), aside.join(name)))?;
    }
    sync()
}

fn if_there(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
