//! Read-only file access that tolerates bad sectors. Failures are appended to a list of problems.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::boot::marker;

/// The unit in which a failed read is retried.
const BLOCK_BYTES: u64 = 4096;
/// Limit for a file that is loaded in full. The largest valid one is a snapshot.
const LOAD_BYTES_MAX: u64 = 2 * types::limits::RAFT_SNAPSHOT_BYTES_MAX as u64;

/// Takes a shared lock, which excludes a broker.
pub(super) fn lock(dir: &Path) -> io::Result<Option<File>> {
    flock(dir, FlockOperation::NonBlockingLockShared)
}

/// Takes locks that exclude the other offline tools too.
pub(super) fn lock_exclusively(dirs: [&Path; 2]) -> io::Result<[Option<File>; 2]> {
    let [log, raft] = dirs.map(|dir| flock(dir, FlockOperation::NonBlockingLockExclusive));
    Ok([log?, raft?])
}

/// Every tool starts here, so this also refuses a format that it would mistake for damage.
///
/// A copy without a lock file needs no lock, and a failing disk must stay readable without one.
fn flock(dir: &Path, operation: FlockOperation) -> io::Result<Option<File>> {
    if marker::is_too_old(dir) {
        return Err(io::Error::other(marker::too_old(dir)));
    }
    let refuse =
        |kind, reason| Err(io::Error::new(kind, format!("the data directory {} {reason}", dir.display())));
    match File::open(dir.join(crate::disk::root::LOCK_NAME)) {
        Ok(file) if rustix::fs::flock(&file, operation) == Err(Errno::WOULDBLOCK) => {
            refuse(ErrorKind::ResourceBusy, "is in use; stop the broker first")
        }
        // A broker may be running, and every file would look damaged.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            refuse(error.kind(), "cannot be locked; run this as the broker's user")
        }
        file => Ok(file.ok()),
    }
}

pub(super) fn list(dir: &Path) -> io::Result<Vec<String>> {
    let names: io::Result<_> = std::fs::read_dir(dir).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    });
    names.map_err(|error| io::Error::new(error.kind(), format!("cannot list {}: {error}", dir.display())))
}

pub(super) fn load(path: PathBuf, problems: &mut Vec<String>) -> Bytes {
    let mut source = Source::open(path);
    let mut bytes = vec![0; source.len.min(LOAD_BYTES_MAX) as usize];
    source.read(0, &mut bytes);
    problems.extend(source.problem());
    bytes.into()
}

/// A file whose unreadable blocks read as zeros, which fail every checksum. A missing file is empty.
pub(super) struct Source {
    path: PathBuf,
    file: Option<File>,
    pub(super) len: u64,
    error: Option<io::Error>,
}

impl Source {
    pub(super) fn open(path: PathBuf) -> Self {
        match File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file))) {
            Ok((len, file)) => Self { path, file: Some(file), len, error: None },
            Err(error) => {
                let error = Some(error).filter(|error| error.kind() != ErrorKind::NotFound);
                Self { path, file: None, len: 0, error }
            }
        }
    }

    pub(super) fn read(&mut self, at: u64, buffer: &mut [u8]) {
        let len = self.len.saturating_sub(at).min(buffer.len() as u64);
        let Some(file) = &self.file else { return };
        if file.read_exact_at(&mut buffer[..len as usize], at).is_ok() {
            return;
        }
        let mut from = 0;
        while from < len {
            let to = len.min(from + BLOCK_BYTES - (at + from) % BLOCK_BYTES);
            if let Err(error) = file.read_exact_at(&mut buffer[from as usize..to as usize], at + from) {
                self.error = Some(error);
            }
            from = to;
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.error.as_ref().map(|error| format!("cannot read {}: {error}", self.path.display()))
    }
}
