//! An open file with positional reads, writes and fsyncs. Short reads are retried.

use std::io::IoSlice;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use rustix::fs::{Advice, FallocateFlags};
use rustix::io::Errno;
use storage::disk::scheduler::{LastBlock, WriteCall};
use storage::disk::{ErrorKind, Path};
use storage::segment::layout;
use types::TopicId;

use super::counters::Counters;
use super::direct;
use super::failure::{self, Failure};
use super::links::Link;
use super::purpose::{Purpose, WrittenBytes};
use super::read_buffers::ReadBuffers;
use super::rereads::{ReadHistory, ReadKind};

/// Maximum slices per `pwritev` call (`IOV_MAX` on Linux).
const SLICES_MAX: usize = 1024;

/// File offsets are signed in system calls.
const FILE_END_MAX: u64 = i64::MAX as u64;

/// The source buffer for zero-filling.
static ZEROS: [u8; 256 * 1024] = [0; 256 * 1024];

/// An open file. One thread writes to it at a time; readers share it.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) fd: OwnedFd,
    pub(super) path: Path,
    pub(super) purpose: Purpose,
    /// The volume is read-only; the file was opened so that it can still be read.
    pub(super) read_only: bool,
    /// Set if the file holds acknowledged data, and so must stay at its path.
    pub(super) link: Option<Arc<Link>>,
    poisoned: AtomicBool,
    last_block: Mutex<Option<LastBlock>>,
    reads: Mutex<ReadHistory>,
}

impl OpenFile {
    pub(super) fn new(fd: OwnedFd, path: Path, read_only: bool) -> Self {
        Self {
            fd,
            purpose: Purpose::of_file(&path),
            path,
            read_only,
            link: None,
            poisoned: AtomicBool::new(false),
            last_block: Mutex::default(),
            reads: Mutex::default(),
        }
    }

    /// Rejects all further writes and fsyncs. Also asks the kernel to drop the cached pages, so that
    /// reopening the file reads what is on the device.
    pub(super) fn poison(&self) {
        self.poisoned.store(true, Ordering::Relaxed);
        // Best effort: safety depends only on the poisoned flag.
        let _ = rustix::fs::fadvise(&self.fd, 0, None, Advice::DontNeed);
    }

    /// Fails if the file is poisoned.
    pub(super) fn check_writable(&self) -> Result<(), Failure> {
        if self.poisoned.load(Ordering::Relaxed) {
            return Err(Failure::new(
                ErrorKind::Poisoned,
                format!("{}: poisoned by an earlier failure", self.path),
            ));
        }
        Ok(())
    }

    /// Fails if the volume is read-only or `at + len` exceeds the maximum file size.
    pub(super) fn check_extent(&self, at: u64, len: u64) -> Result<(), Failure> {
        if self.read_only {
            return Err(Failure::new(
                ErrorKind::ReadOnly,
                format!("{} at {at}: read-only volume", self.path),
            ));
        }
        if at.checked_add(len).is_none_or(|end| end > FILE_END_MAX) {
            return Err(Failure::new(ErrorKind::Other, format!("{} at {at}: file too large", self.path)));
        }
        Ok(())
    }

    /// Makes one write call, through `direct` if given, and returns the number of bytes written.
    pub(super) fn write(&self, call: WriteCall<'_>, mut direct: Option<&OwnedFd>) -> Result<u64, Failure> {
        let errno = loop {
            match direct.map_or_else(|| self.write_buffered(call), |fd| direct::write(fd, call)) {
                Ok(0) => break Errno::IO,
                Ok(bytes) => return Ok(bytes as u64),
                Err(Errno::INTR) => {}
                // The file system rejected the alignment, which is not a device fault.
                Err(Errno::INVAL) if direct.is_some() => direct = None,
                Err(errno) => break errno,
            }
        };
        Err(failure::from_errno(format_args!("{} at {}", self.path, call.at), errno))
    }

    fn write_buffered(&self, call: WriteCall<'_>) -> Result<usize, Errno> {
        let zeros = (call.zeros_at()..call.end).step_by(ZEROS.len());
        let zeros = zeros.map(|at| &ZEROS[..(call.end - at).min(ZEROS.len() as u64) as usize]);
        let slices = call.data().chain(zeros).take(SLICES_MAX).map(IoSlice::new);
        let mut iovecs = Vec::with_capacity(slices.size_hint().1.unwrap_or(0));
        iovecs.extend(slices);
        rustix::io::pwritev(&self.fd, &iovecs, call.at)
    }

    pub(super) fn replace_last_block(&self, block: Option<LastBlock>) -> Option<LastBlock> {
        std::mem::replace(&mut self.last_block.lock().unwrap_or_else(PoisonError::into_inner), block)
    }

    /// Makes the content and length durable. `fdatasync` is enough, because Linux also persists the metadata
    /// needed to read the data back, including the length.
    pub(super) fn sync(&self, counters: &Counters) -> Result<(), Failure> {
        if self.read_only {
            // Nothing was written through this file, so nothing can be missing.
            return Ok(());
        }
        let started = Instant::now();
        let result = rustix::fs::fdatasync(&self.fd);
        counters.record_sync(self.purpose, started.elapsed());
        result.map_err(|errno| failure::from_errno(format_args!("fsync of {}", self.path), errno))
    }

    /// Grows the file from its length `at` to `end`. Writes zeros if the file system lacks `fallocate`.
    pub(super) fn allocate(&self, mut at: u64, end: u64, counters: &Counters) -> Result<(), Failure> {
        while at < end {
            let zeros = &ZEROS[..(end - at).min(ZEROS.len() as u64) as usize];
            let added = match rustix::fs::fallocate(&self.fd, FallocateFlags::empty(), at, end - at) {
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    let written = rustix::io::pwrite(&self.fd, zeros, at).map(|bytes| bytes as u64);
                    if let Ok(zeros) = written {
                        counters
                            .record_write(self.purpose, WrittenBytes { zeros, ..WrittenBytes::default() });
                    }
                    written
                }
                result => result.map(|()| end - at),
            };
            let failed = |errno| failure::from_errno(format_args!("{} at {at}", self.path), errno);
            match added {
                Ok(0) => return Err(failed(Errno::IO)),
                Ok(bytes) => at += bytes,
                Err(Errno::INTR) => {}
                Err(errno) => return Err(failed(errno)),
            }
        }
        Ok(())
    }

    pub(super) fn truncate(&self, len: u64) -> Result<(), Failure> {
        self.check_extent(len, 0)?;
        rustix::fs::ftruncate(&self.fd, len)
            .map_err(|errno| failure::from_errno(format_args!("truncation of {} to {len}", self.path), errno))
    }

    pub(super) fn length(&self) -> Result<u64, Failure> {
        let stat = rustix::fs::fstat(&self.fd)
            .map_err(|errno| failure::from_errno(format_args!("length of {}", self.path), errno))?;
        Ok(u64::try_from(stat.st_size).unwrap_or(0))
    }

    /// Reads `[at, at + len)`. The result is shorter only at the end of the file.
    pub(super) fn read(&self, at: u64, len: usize, buffers: &ReadBuffers) -> Result<Bytes, Failure> {
        buffers.fill(len, |buffer| self.read_into(at, buffer).map(|filled| 0..filled))
    }

    fn read_into(&self, at: u64, buffer: &mut [u8]) -> Result<usize, Failure> {
        let mut filled = 0_usize;
        while filled < buffer.len() {
            let position = at + filled as u64;
            match rustix::io::pread(&self.fd, &mut buffer[filled..], position) {
                Ok(0) => break,
                Ok(bytes) => filled += bytes,
                Err(Errno::INTR) => {}
                Err(errno) => {
                    return Err(failure::from_errno(format_args!("{} at {position}", self.path), errno));
                }
            }
        }
        Ok(filled)
    }

    /// `None` unless the file belongs to a replica.
    pub(super) fn topic(&self) -> Option<TopicId> {
        Some(layout::parse_dir(self.path.dir.as_ref()?.as_str())?.range.topic)
    }

    pub(super) fn record_read(&self, bytes: Range<u64>) -> ReadKind {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner).record(bytes, Instant::now())
    }

    /// Doubles the kernel's readahead.
    pub(super) fn advise_sequential(&self) {
        // Best effort: a failure does not affect reads.
        let _ = rustix::fs::fadvise(&self.fd, 0, None, Advice::Sequential);
    }
}
