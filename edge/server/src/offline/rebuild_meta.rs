//! Replaces a corrupt or missing `copy.meta` before the store opens. No log is modified.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use storage::format::meta::{Meta, Undecodable};
use storage::format::state_log::{Entries, Entry};
use storage::salvage;
use storage::segment::layout;
use types::SegmentId;

use super::NodeData;
use super::files::{self, Source};

/// Threads that read the files. They leave them in the page cache for the store.
const READERS: usize = 16;

/// Runs at startup, under the broker's locks. Otherwise failover would take such replicas for deleted ones, and
/// could seal their segments without records that are intact.
pub(crate) fn rebuild_lost_metas(log_dir: &Path, raft_dir: &Path) {
    let names = files::list(log_dir).unwrap_or_default();
    let all = Vec::from_iter(names.iter().filter_map(|name| layout::parse_dir(name)));
    let entries = &super::read_state_log(log_dir).entries;
    let lost: Vec<SegmentId> = std::thread::scope(|scope| {
        let readers = Vec::from_iter(all.chunks(all.len().div_ceil(READERS).max(64)).map(|ids| {
            let find =
                move || Vec::from_iter(ids.iter().copied().filter(|id| has_lost_meta(log_dir, entries, *id)));
            (std::thread::Builder::new().spawn_scoped(scope, find).ok(), find)
        }));
        readers
            .into_iter()
            .flat_map(|(thread, find)| thread.and_then(|it| it.join().ok()).unwrap_or_else(find))
            .collect()
    });
    if lost.is_empty() {
        return;
    }
    let data = NodeData::load(log_dir, raft_dir, [None, None]).map_err(|error| error.to_string());
    for segment in lost {
        let data = data.as_ref().map_err(|error| io::Error::other(error.clone()));
        match data.and_then(|data| rebuild(data, &segment.to_string())) {
            Ok(end_known) => tracing::warn!(%segment, end_known, "rebuilt a corrupt or missing copy.meta"),
            Err(error) => tracing::error!(%segment, %error, "cannot rebuild a corrupt or missing copy.meta"),
        }
    }
}

/// The store retries a failed read, and removes what an interrupted creation or deletion has left.
fn has_lost_meta(log_dir: &Path, entries: &Entries, id: SegmentId) -> bool {
    let dir = log_dir.join(id.to_string());
    let has_frames =
        |name: &String| layout::is_log(name) && dir.join(name).metadata().is_ok_and(|it| it.len() > 0);
    let mut bytes = Vec::new();
    match File::open(dir.join(layout::META)).and_then(|file| file.take(64 * 1024).read_to_end(&mut bytes)) {
        Ok(_) => Meta::decode_correcting(&bytes.into()) == Err(Undecodable::Damaged),
        Err(error) => {
            error.kind() == io::ErrorKind::NotFound
                && entries.get(&id).and_then(Entry::unwritten_meta).is_none()
                && files::list(&dir).is_ok_and(|it| it.iter().any(has_frames))
        }
    }
}

/// Rebuilds the `copy.meta` in the replica directory `name`. Returns whether the replica's end is known.
pub fn rebuild_meta(log_dir: &Path, raft_dir: &Path, name: &str) -> io::Result<bool> {
    rebuild(&NodeData::load(log_dir, raft_dir, files::lock_exclusively([log_dir, raft_dir])?)?, name)
}

fn rebuild(data: &NodeData, name: &str) -> io::Result<bool> {
    let log_dir = &data.log_dir;
    let refuse = |reason: &str| io::Error::other(format!("cannot rebuild the copy.meta of {name}: {reason}"));
    let id = layout::parse_dir(name).filter(|_| data.entries.contains(name));
    let id = id.ok_or_else(|| refuse("no such replica; use a SEGMENT from `malachi data inspect`"))?;
    let path = |path: storage::disk::Path| log_dir.join(path.to_string());
    match Meta::decode_correcting(&files::load(path(layout::meta(id)), &mut Vec::new())) {
        Ok((meta, _)) if meta.segment == id => return Err(refuse("the file is usable as it is")),
        Err(error @ Undecodable::NewerVersion(_)) => return Err(refuse(&error.to_string())),
        Ok(_) | Err(Undecodable::Damaged) => {}
    }
    if data.current_meta(id, None).is_some() {
        return Err(refuse("the state log describes the replica, and the broker will write the file"));
    }
    let listed = data.catalog.segments.get(&id);
    let base = data.base_from_log_name(id).or(listed.map(|listed| listed.start));
    let base = base.ok_or_else(|| refuse("it has no records; move its directory away"))?;
    let seal = listed.and_then(|listed| Some((listed.end()?, listed.sealed_bytes())));
    let logged = data.journal.entries().get(&id).map(|entry| entry.meta).filter(|it| it.sealed_at.is_some());
    let seal = seal.or(logged.map(|meta| (meta.durable_end, meta.durable_position)));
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
