//! Caches directory descriptors and tracks directories whose fsync failed.
//!
//! Both writer threads share the cache, so neither uses a descriptor of a directory that the other removed.
//! The scheduler never fsyncs one directory on two threads at once, which matters because the kernel reports
//! a failure only once per descriptor.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use rustix::fs::{Mode, OFlags};
use storage::disk::{Dir, ErrorKind, Name};
use types::collections::{SortedMap, SortedSet};

use super::counters::Counters;
use super::failure::{self, Failure};
use super::purpose::Purpose;
use super::root::Root;

/// Maximum cached directory descriptors. Caching saves a path lookup per fsync.
const OPEN_MAX: usize = 64;

const FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

#[derive(Debug, Default)]
struct State {
    open: SortedMap<Name, Arc<OwnedFd>>,
    /// Directories whose fsync failed with an I/O error. A successful retry would not prove durability.
    poisoned: SortedSet<Dir>,
}

/// The data directory and its immediate subdirectories.
#[derive(Debug)]
pub(super) struct Dirs {
    pub(super) root: Root,
    state: Mutex<State>,
}

impl Dirs {
    pub(super) fn new(root: Root) -> Self {
        Self { root, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic half-way through a change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Formats a directory for error messages: the full path for the root, otherwise the relative name.
    pub(super) fn display(&self, dir: &Dir) -> String {
        dir.as_ref().map_or_else(|| self.root.path.display().to_string(), |name| name.as_str().to_owned())
    }

    /// Opens a directory, bypassing the cache.
    pub(super) fn open(&self, dir: &Dir) -> Result<Arc<OwnedFd>, Failure> {
        let Some(name) = dir else { return Ok(self.root.fd.clone()) };
        rustix::fs::openat(&self.root.fd, name.as_str(), FLAGS, Mode::empty())
            .map(Arc::new)
            .map_err(|errno| failure::from_errno(name.as_str(), errno))
    }

    /// Returns the cached descriptor of a directory, opening it on a miss.
    pub(super) fn open_cached(&self, dir: &Dir) -> Result<Arc<OwnedFd>, Failure> {
        let Some(name) = dir else { return self.open(dir) };
        if let Some(cached) = self.lock().open.get(name) {
            return Ok(cached.clone());
        }
        let opened = self.open(dir)?;
        let open = &mut self.lock().open;
        if open.len() >= OPEN_MAX {
            open.clear();
        }
        open.insert(name.clone(), opened.clone());
        Ok(opened)
    }

    /// Makes a directory's entries durable. An I/O error poisons the directory.
    pub(super) fn sync(&self, dir: &Dir, counters: &Counters) -> Result<(), Failure> {
        if self.lock().poisoned.contains(dir) {
            let detail = format!("fsync of {}: poisoned by an earlier failure", self.display(dir));
            return Err(Failure::new(ErrorKind::Poisoned, detail));
        }
        let fd = self.open_cached(dir)?;
        let started = Instant::now();
        let result = rustix::fs::fsync(fd);
        counters.record_sync(Purpose::Directory, started.elapsed());
        if result == Err(rustix::io::Errno::IO) {
            self.lock().poisoned.insert(dir.clone());
        }
        result.map_err(|errno| failure::from_errno(format_args!("fsync of {}", self.display(dir)), errno))
    }

    /// Drops a cached descriptor, because the name may now refer to another directory.
    pub(super) fn evict(&self, name: &Name) {
        self.lock().open.remove(name);
    }

    /// Clears all state for `name` after the directory was created or removed.
    pub(super) fn reset(&self, name: &Name) {
        self.evict(name);
        self.lock().poisoned.remove(&Some(name.clone()));
    }
}
