//! The directories of one disk: a few are kept open, and those whose sync failed are remembered.
//!
//! Both threads that change the disk use the same, so that neither looks into a directory which the other has removed.
//! Only one of them syncs directories at a time ([`chores`](super::chores)): the kernel tells a descriptor of a failure once.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{Mode, OFlags};
use storage::disk::{Dir, ErrorKind, Name};

use super::failure::Failure;
use super::root::Root;
use super::syncers::Synced;

/// Directories kept open, so that a sync of one costs no lookup.
pub(super) const OPEN_MAX: usize = 64;

const FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<Name, Arc<OwnedFd>>,
    /// Their sync failed on the device; a second one that succeeded would prove nothing.
    poisoned: BTreeSet<Dir>,
}

/// The data directory and those directly below it.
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

    /// A directory, for people: the data directory in full, what lies in it as other paths are shown.
    pub(super) fn shown(&self, dir: &Dir) -> String {
        dir.as_ref().map_or_else(|| self.root.path.display().to_string(), |name| name.as_str().to_owned())
    }

    /// A descriptor of a directory as it is now, which is not kept.
    pub(super) fn open(&self, dir: &Dir) -> Result<Arc<OwnedFd>, Failure> {
        let Some(name) = dir else { return Ok(self.root.fd.clone()) };
        rustix::fs::openat(&self.root.fd, name.as_str(), FLAGS, Mode::empty())
            .map(Arc::new)
            .map_err(|errno| Failure::from_errno(name.as_str(), errno))
    }

    /// One that is kept for the next time.
    pub(super) fn hold(&self, dir: &Dir) -> Result<Arc<OwnedFd>, Failure> {
        let Some(name) = dir else { return self.open(dir) };
        if let Some(held) = self.lock().open.get(name) {
            return Ok(held.clone());
        }
        let opened = self.open(dir)?;
        let open = &mut self.lock().open;
        if open.len() >= OPEN_MAX {
            open.clear();
        }
        open.insert(name.clone(), opened.clone());
        Ok(opened)
    }

    /// The same, to sync it.
    pub(super) fn hold_sound(&self, dir: &Dir) -> Result<Arc<OwnedFd>, Failure> {
        if self.lock().poisoned.contains(dir) {
            let detail = format!("sync of {}: failed before", self.shown(dir));
            return Err(Failure::new(ErrorKind::Poisoned, detail));
        }
        self.hold(dir)
    }

    /// Takes note of what a sync gave.
    pub(super) fn synced(&self, dir: &Dir, result: &Synced) {
        if result.as_ref().is_err_and(|failure| failure.kind == ErrorKind::Io) {
            self.lock().poisoned.insert(dir.clone());
        }
    }

    /// The name may lead to another directory by now.
    pub(super) fn let_go(&self, name: &Name) {
        self.lock().open.remove(name);
    }

    /// It was made or removed: what is known under its name was of another.
    pub(super) fn forget(&self, name: &Name) {
        self.let_go(name);
        self.lock().poisoned.remove(&Some(name.clone()));
    }
}
