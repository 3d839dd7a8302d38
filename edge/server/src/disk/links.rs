//! Rejects writes to files that another program has removed, renamed or replaced.
//!
//! Writes and fsyncs through an open descriptor still succeed after the file has lost its name, but a restart
//! would not find the data. This module remembers the inode of each segment log, journal file and Raft log
//! file, and compares it with what the full path leads to.
//!
//! - A write relies on a comparison for at most `RECHECK_INTERVAL`, so a busy file is rarely looked up.
//! - A journal write also checks the log of each segment in it. If the write fails, the store falls back to
//!   the logs, where only the affected replica fails.
//! - A link outlives its descriptors, because the store journals appends for logs that it has closed. It ends
//!   when the broker itself removes or renames the file, so there is at most one per file on disk.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use storage::disk::{ErrorKind, Name, Path};
use storage::format::{journal, state_log};
use storage::segment::layout;
use types::SegmentId;
use types::collections::SortedMap;

use super::failure::{self, Failure};

const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a file. The creation time tells apart two files that had the same inode number in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Inode {
    device: u64,
    number: u64,
    created: Option<SystemTime>,
}

impl Inode {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self { device: metadata.dev(), number: metadata.ino(), created: metadata.created().ok() }
    }

    /// Fails with `ErrorKind::NotFound` if `path` leads to no file or to another one.
    pub(super) fn check_at(self, path: &std::path::Path) -> Result<(), Failure> {
        if Self::at(path)? == self {
            return Ok(());
        }
        Err(Failure::new(ErrorKind::NotFound, format!("{} was replaced while in use", path.display())))
    }

    fn at(path: &std::path::Path) -> Result<Self, Failure> {
        let name = path.display();
        match std::fs::symlink_metadata(path) {
            Ok(metadata) => Ok(Self::of(&metadata)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Err(Failure::new(ErrorKind::NotFound, format!("{name} was removed or renamed while in use")))
            }
            Err(error) => Err(failure::from_io(name, &error)),
        }
    }
}

/// A file that holds acknowledged data, or the proof of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    /// Sorts first, which `Links::check_raft_log` relies on.
    RaftLog(Name),
    Journal(Name),
    StateLog(Name),
    SegmentLog(SegmentId),
}

impl Key {
    fn of(Path { dir, name }: &Path) -> Option<Self> {
        match dir.as_ref().map(Name::as_str) {
            None if state_log::FILES.contains(&name.as_str()) => Some(Self::StateLog(name.clone())),
            None => name.as_str().ends_with(".wal").then(|| Self::RaftLog(name.clone())),
            Some("journal") => Some(Self::Journal(name.clone())),
            Some(dir) if layout::is_log(name.as_str()) => layout::parse_dir(dir).map(Self::SegmentLog),
            Some(_) => None,
        }
    }
}

/// A path and the inode that it must lead to.
#[derive(Debug)]
pub(super) struct Link {
    key: Key,
    path: Path,
    inode: Inode,
    checked_at: Mutex<Option<Instant>>,
    is_released: AtomicBool,
    /// A segment log's `copy.meta` has been written or seen. Until then, the state log stands in for it.
    has_meta: AtomicBool,
}

/// The links of one data directory.
#[derive(Debug)]
pub(super) struct Links {
    root: PathBuf,
    links: Mutex<SortedMap<Key, Arc<Link>>>,
}

impl Links {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, links: Mutex::default() }
    }

    /// Returns the link of a file that was just opened, or `None` if its kind is not tracked. A known path
    /// keeps its inode, so reopening does not hide a replacement.
    pub(super) fn track(&self, path: &Path, inode: Inode) -> Option<Arc<Link>> {
        let key = Key::of(path)?;
        let mut links = lock(&self.links);
        // The state log is rewritten in full after it is reopened, so any file will do.
        let keeps_inode = !matches!(key, Key::StateLog(_));
        if let Some(known) = links.get(&key).filter(|known| keeps_inode && known.path == *path) {
            *lock(&known.checked_at) = None;
            return Some(known.clone());
        }
        let (checked_at, is_released, has_meta) = Default::default();
        let link =
            Arc::new(Link { key: key.clone(), path: path.clone(), inode, checked_at, is_released, has_meta });
        links.insert(key, link.clone());
        Some(link)
    }

    /// Stops tracking `path`. Call it before the broker removes, renames or replaces that file.
    pub(super) fn release(&self, path: &Path) {
        let Some(key) = Key::of(path) else { return };
        let mut links = lock(&self.links);
        if let Some(link) = links.get(&key).filter(|link| link.path == *path) {
            link.is_released.store(true, Ordering::SeqCst);
            links.remove(&key);
        }
    }

    /// Call this after the broker has renamed a file to `path`.
    pub(super) fn on_renamed(&self, path: &Path) {
        if path.name.as_str() == layout::META
            && let Some(segment) = path.dir.as_ref().and_then(|dir| layout::parse_dir(dir.as_str()))
            && let Some(link) = lock(&self.links).get(&Key::SegmentLog(segment))
        {
            link.has_meta.store(true, Ordering::SeqCst);
        }
    }

    /// Fails if a restart would not find `data` after it is written to the file of `link`.
    pub(super) fn check_write(&self, link: &Link, data: &[Bytes]) -> Result<(), Failure> {
        let now = Instant::now();
        // A failed write poisons the file, so a lookup that proves nothing (`ENOMEM`, say) must not cause
        // one.
        let check = |link: &Link| match self.check(link, now) {
            Err(failure) if failure.kind == ErrorKind::NotFound => Err(failure),
            _ => Ok(()),
        };
        check(link)?;
        if matches!(link.key, Key::Journal(_)) {
            for segment in journal::segments_in(data) {
                let log = lock(&self.links).get(&Key::SegmentLog(segment)).cloned();
                log.map_or(Ok(()), |log| check(&log))?;
            }
        }
        Ok(())
    }

    /// Checks every file of the Raft log, which a restart needs even if it is no longer written to.
    pub(super) fn check_raft_log(&self) -> Result<(), Failure> {
        let is_raft_log = |link: &&Arc<Link>| matches!(link.key, Key::RaftLog(_));
        let files: Vec<_> = lock(&self.links).values().take_while(is_raft_log).cloned().collect();
        files.iter().try_for_each(|link| self.check(link, Instant::now()))
    }

    fn check(&self, link: &Link, now: Instant) -> Result<(), Failure> {
        if lock(&link.checked_at).is_some_and(|at| now.duration_since(at) < RECHECK_INTERVAL) {
            return Ok(());
        }
        let path = self.root.join(link.path.to_string());
        let mut result = link.inode.check_at(&path);
        if result.is_ok() && matches!(link.key, Key::SegmentLog(_)) {
            // Recovery cannot decode a log without the nonce in this file.
            let is_expected = link.has_meta.load(Ordering::SeqCst);
            match Inode::at(&path.with_file_name(layout::META)) {
                Ok(_) => link.has_meta.store(true, Ordering::SeqCst),
                Err(failure) if is_expected => result = Err(failure),
                Err(_) => {}
            }
        }
        // Read the flag after the lookup, because another disk thread may be removing the file right now.
        if !link.is_released.load(Ordering::SeqCst) {
            result?;
        }
        *lock(&link.checked_at) = Some(now);
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that holds these locks can panic half-way through a change.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
