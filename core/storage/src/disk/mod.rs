//! The `Disk` trait: all the I/O that storage performs, and all the guarantees it may rely on.
//!
//! A [`DiskJob`] is a list of steps that run in order until one fails. Each job produces one [`Completion`].
//! There is one `Disk` per data directory. The real disk, the simulated disk and all callers share the
//! contract below, which the `conformance` suite checks. Both disks run the same [`scheduler`].
//!
//! **Ordering.** Jobs take effect and complete in submission order, with the exceptions below. A read-only
//! job ([`DiskJob::is_read_only`]) is unordered: it runs concurrently with other jobs at any time between
//! submission and completion, and sees the full effect of every previously *completed* job. A file may be
//! read only after the job that opened it has completed.
//!
//! **Durability.** A completed [`Step::Sync`] makes durable every write, zeroing, truncation and length
//! change of that file that took effect before the fsync *started*. A completed [`Step::SyncDir`] does the
//! same for entries created, renamed or removed in one directory.
//!
//! Nothing else is durable. On power loss, each unsynced write is kept, lost or torn at any byte or sector,
//! independently and out of order. The same holds for each unsynced directory entry, rename and truncation.
//!
//! **Group commit.** A disk may run the writes, zeroings and truncations of several queued jobs and then
//! fsync each file once. A job completes only after an fsync that started after its last modification.
//!
//! **Concurrency.** A disk may interleave the steps of consecutive queued jobs whose conflict sets
//! ([`DiskJob::conflict_set`]) exist and are disjoint, and may merge their fsyncs. Each fsync starts after the
//! preceding steps of its job. The jobs still complete in submission order.
//!
//! **Bypass.** A data job ([`DiskJob::bypass_set`]) may take effect and complete before earlier file-system
//! metadata jobs ([`DiskJob::metadata_set`]) that it does not conflict with, so an append need not wait while
//! another replica is created. A caller that depends on a metadata job already waits for its completion,
//! because it may fail.
//!
//! **Single writer.** While a file is written through one [`FileId`], it must not be modified through
//! another. A disk may cache what it last wrote.
//!
//! **Failure.** A failed write, zeroing, truncation or fsync *poisons* the file: everything since its last
//! completed fsync is in an unknown state. Every later step on that [`FileId`] except [`Step::Close`] and
//! [`Step::Read`] fails with [`ErrorKind::Poisoned`], so retrying a failed fsync never succeeds. Reopening
//! the file under a new id shows what the disk really holds.
//!
//! **Paths** are relative to the data directory, at most one directory deep, and built only from [`Name`]s.
//! Client and peer input therefore cannot refer to a file outside it.

mod conflict_set;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod scheduler;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use conflict_set::Resource;

/// Runs jobs against one data directory.
pub trait Disk {
    /// Submits a job without blocking on its I/O.
    fn submit(&mut self, job: DiskJob);

    /// Waits for the next completion, performing the I/O if necessary. Returns `None` if no job is
    /// outstanding.
    fn wait(&mut self) -> Option<Completion>;
}

/// Chosen by the submitter, echoed in the completion; never reused within one process lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(pub u64);

/// A caller-assigned handle for an open file. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub u64);

/// One component of a path: 1 to 255 bytes of `a-z 0-9 . -`, not starting with a dot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

impl Name {
    /// Validates a path component. Files with any other name were not created by the broker.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        let allowed = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'-');
        let well_formed = (1..=255).contains(&name.len()) && !name.starts_with('.');
        (well_formed && name.as_bytes().iter().all(allowed)).then(|| Self(name.into()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A directory: the data directory itself (`None`) or one directly below it.
pub type Dir = Option<Name>;

/// A file path relative to the data directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path {
    pub dir: Dir,
    pub name: Name,
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.dir {
            None => f.write_str(self.name.as_str()),
            Some(dir) => write!(f, "{}/{}", dir.as_str(), self.name.as_str()),
        }
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Steps run in order until one fails.
#[derive(Clone, Debug)]
pub struct DiskJob {
    /// Echoed in the completion.
    pub id: JobId,
    /// Must not be empty.
    pub steps: Vec<Step>,
}

impl DiskJob {
    /// Whether the job modifies nothing, which exempts it from ordering.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.steps.iter().all(Step::is_read_only)
    }
}

/// A single disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Creates a directory. Fails with [`ErrorKind::Exists`].
    CreateDir(Name),
    /// Removes an empty directory. Fails with [`ErrorKind::NotEmpty`] or [`ErrorKind::NotFound`].
    RemoveDir(Name),
    /// Fsyncs a directory, making its entries durable.
    SyncDir(Dir),
    /// Opens an existing file for reading and writing. Returns [`Output::Length`].
    Open {
        /// The handle for later steps.
        file: FileId,
        path: Path,
    },
    /// Creates and opens an empty file. Fails with [`ErrorKind::Exists`].
    Create {
        /// The handle for later steps.
        file: FileId,
        path: Path,
    },
    /// Closes a file. Never fails; closing an unknown id does nothing.
    Close(FileId),
    /// Writes the slices contiguously starting at `at`, extending the file if necessary.
    Write {
        file: FileId,
        /// First byte written.
        at: u64,
        /// Written in order, as a vectored write.
        data: Vec<Bytes>,
    },
    /// Writes zero bytes over `[at, at + len)`: real blocks, not a hole.
    Zero {
        file: FileId,
        /// First byte.
        at: u64,
        /// Number of bytes.
        len: u64,
    },
    /// Grows a shorter file to `len` bytes, and reserves their space without writing them (`fallocate`). They
    /// read as zeros. A failure may leave the file partly grown, and does not poison it.
    Allocate { file: FileId, len: u64 },
    /// Makes the file's contents and length durable.
    Sync(FileId),
    /// Sets the file's length, zero-extending if it grows.
    Truncate { file: FileId, len: u64 },
    /// Renames a file, replacing a file of the target name; open ids stay valid.
    Rename { from: Path, to: Path },
    /// Unlinks a file. Fails with [`ErrorKind::NotFound`].
    Remove(Path),
    /// Reads `[at, at + len)`, or less at the end of the file. Returns [`Output::Data`].
    Read {
        file: FileId,
        /// First byte.
        at: u64,
        /// Maximum bytes to read.
        len: usize,
    },
    /// A [`Step::Read`] of a replica's log that also checksums the payloads, so that the submitter's thread need
    /// not. Returns [`Output::Frames`]. The scheduler passes it to the file system as a plain read.
    ReadFrames {
        file: FileId,
        at: u64,
        len: usize,
        /// The distance from `at` to the next frame header.
        payload_left: usize,
    },
    /// Lists a directory in unspecified order. Returns [`Output::Entries`].
    List(Dir),
}

impl Step {
    /// Whether the step modifies nothing.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::ReadFrames { .. } | Self::List(_))
    }
}

/// The result of a job.
#[derive(Clone, Debug)]
pub struct Completion {
    pub job: JobId,
    /// The output of its last step, or the failure that stopped it.
    pub result: Result<Output, Error>,
    /// How long the disk had the job, if the driver measures that. By the submitter's own clock a job takes longer
    /// whenever the submitter is busy.
    pub took: Option<Duration>,
}

impl Completion {
    /// A completion that nobody has timed.
    #[must_use]
    pub fn new(job: JobId, result: Result<Output, Error>) -> Self {
        Self { job, result, took: None }
    }
}

/// The output of a successful step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Done,
    /// Length of the opened file, in bytes.
    Length(u64),
    /// Bytes read; shorter than asked for only at the end of the file.
    Data(Bytes),
    /// Like `Data`, with checksums.
    Frames(Box<crate::format::window::Window>),
    /// A directory listing.
    Entries(Vec<Entry>),
}

/// A directory entry. Its name is not necessarily a valid [`Name`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// Converted lossily if it is not UTF-8, which the broker's own names always are.
    pub name: String,
    pub is_dir: bool,
}

/// The failure that stopped a job.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} in step {step}: {detail}")]
pub struct Error {
    pub kind: ErrorKind,
    /// Zero-based index of the failed step. Earlier steps took effect and later ones did not.
    pub step: usize,
    /// Human-readable context: the path or file, the position, and the OS error message.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ErrorKind {
    /// No space or quota left (`ENOSPC`, `EDQUOT`).
    Full,
    /// The volume is read-only (`EROFS`).
    ReadOnly,
    /// The device failed (`EIO`).
    Io,
    /// No such file or directory.
    NotFound,
    /// The name is taken.
    Exists,
    /// The directory is not empty.
    NotEmpty,
    /// An earlier operation on this handle failed, so it accepts no more writes.
    Poisoned,
    /// The file is not open.
    NotOpen,
    /// Anything else: permissions, descriptors, a file where a directory should be.
    Other,
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "no space left",
            Self::ReadOnly => "read-only volume",
            Self::Io => "device error",
            Self::NotFound => "not found",
            Self::Exists => "already exists",
            Self::NotEmpty => "directory not empty",
            Self::Poisoned => "file failed before",
            Self::NotOpen => "file not open",
            Self::Other => "operation failed",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_escape_the_directory() {
        for bad in ["", ".", "..", ".hidden", "a/b", "a\\b", "A", "a b", "a\0", &"x".repeat(256)] {
            assert_eq!(Name::new(bad), None, "{bad:?}");
        }
        for good in ["a", "copy.meta", "00-r1-s2", "a..b"] {
            assert!(Name::new(good).is_some(), "{good:?}");
        }
    }
}
