//! Replaces a corrupt or missing `copy.meta` on a stopped node. No log is modified.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use storage::format::meta::{Meta, Undecodable};
use storage::salvage;
use storage::segment::layout;

use super::NodeData;
use super::files::{self, Source};

/// Rebuilds the `copy.meta` in the replica directory `name`. Returns whether the replica's end is known.
pub fn rebuild_meta(log_dir: &Path, raft_dir: &Path, name: &str) -> io::Result<bool> {
    let data = NodeData::load(log_dir, raft_dir, files::lock_exclusively([log_dir, raft_dir])?)?;
    let refuse = |reason: &str| io::Error::other(format!("cannot rebuild the copy.meta of {name}: {reason}"));
    let id = layout::parse_dir(name).filter(|_| data.entries.contains(name));
    let id = id.ok_or_else(|| refuse("no such replica; use a SEGMENT from `malachi data inspect`"))?;
    let path = |path: storage::disk::Path| log_dir.join(path.to_string());
    match Meta::decode_correcting(&files::load(path(layout::meta(id)), &mut Vec::new())) {
        Ok((meta, _)) if meta.segment == id => return Err(refuse("the file is usable as it is")),
        Err(error @ Undecodable::NewerVersion(_)) => return Err(refuse(&error.to_string())),
        Ok(_) | Err(Undecodable::Damaged) => {}
    }
    let listed = data.catalog.segments.get(&id);
    let base = data.base_from_log_name(id).or(listed.map(|listed| listed.start));
    let base = base.ok_or_else(|| refuse("it has no records; move its directory away"))?;
    let seal = listed.and_then(|listed| Some((listed.end()?, listed.sealed_bytes())));
    let log_path = path(layout::log(id, base));
    // The new checkpoint vouches for what is read now.
    File::open(&log_path)
        .and_then(|log| log.sync_all())
        .map_err(|error| refuse(&format!("{}: {error}", log_path.display())))?;
    let mut log = Source::open(log_path);
    let meta =
        salvage::rebuild_meta((id, base), seal, &data.journal, log.len, |at, buffer| log.read(at, buffer));
    if let Some(problem) = log.problem() {
        return Err(refuse(&problem));
    }
    if listed.is_some_and(|listed| listed.lost() > 0 && listed.end() < Some(meta.durable_end)) {
        return Err(refuse(
            "the segment was sealed without its records; save them with `malachi data export`",
        ));
    }
    let temp = path(layout::meta_tmp(id));
    fs::write(&temp, meta.encode())?;
    File::open(&temp)?.sync_all()?;
    fs::rename(temp, path(layout::meta(id)))?;
    File::open(log_dir.join(name))?.sync_all()?;
    Ok(!meta.end_unknown)
}
