//! Opens, creates and locks a data directory.

use std::fs::DirBuilder;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;

/// The lock file. It is never deleted, because two processes could then lock different files with the same
/// name.
pub(crate) const LOCK_NAME: &str = "lock";

/// An open and locked data directory.
#[derive(Debug)]
pub(super) struct Root {
    pub(super) path: PathBuf,
    pub(super) fd: Arc<OwnedFd>,
    /// The kernel releases the lock when this descriptor closes, however the process exits.
    pub(super) lock: std::fs::File,
}

/// Opens and locks the directory, creating it if needed.
pub(super) fn open(path: &Path) -> io::Result<Root> {
    create_durably(path)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let fd = rustix::fs::open(path, flags, Mode::empty())
        .map_err(|errno| with_context(path, "cannot open the data directory", errno.into()))?;
    let lock = lock(path, &fd)?;
    Ok(Root { path: path.to_owned(), fd: Arc::new(fd), lock: lock.into() })
}

fn lock(path: &Path, root: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let lock = rustix::fs::openat(root, LOCK_NAME, flags, Mode::from_raw_mode(0o600)).map_err(|errno| {
        with_context(&path.join(LOCK_NAME), "cannot open the lock of the data directory", errno.into())
    })?;
    match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(lock),
        Err(Errno::WOULDBLOCK) => {
            let message = format!("the data directory {} is in use by another process", path.display());
            Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
        }
        Err(errno) => Err(with_context(path, "cannot lock the data directory", errno.into())),
    }
}

/// Creates a directory and its missing ancestors, with an fsync of the parent after each.
fn create_durably(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => return Ok(()),
        Ok(_) => {
            let message = format!("the data directory {} is not a directory", path.display());
            return Err(io::Error::new(io::ErrorKind::NotADirectory, message));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(with_context(path, "cannot access the data directory", error)),
    }
    let parent = match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => Path::new("/"),
    };
    create_durably(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => {}
        // Another process created it concurrently; the lock decides which one uses it.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(with_context(path, "cannot create the data directory", error)),
    }
    std::fs::File::open(parent)
        .and_then(|parent| parent.sync_all())
        .map_err(|error| with_context(parent, "cannot fsync the parent of the data directory", error))
}

fn with_context(path: &Path, context: &str, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{context} {}: {error}", path.display()))
}
