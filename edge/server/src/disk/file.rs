//! One open file: positional reads, writes and syncs, all or an error.

use std::io::IoSlice;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use rustix::fs::Advice;
use rustix::io::Errno;
use storage::disk::{ErrorKind, Path};
use types::limits;

use super::counters::Counters;
use super::direct;
use super::failure::Failure;
use super::trail::Trail;

/// Slices one call takes (`IOV_MAX` on Linux).
const SLICES_MAX: usize = 1024;

/// Places in a file are signed in system calls.
const FILE_END_MAX: u64 = i64::MAX as u64;

/// What zeroing writes from, again and again.
static ZEROS: [u8; 256 * 1024] = [0; 256 * 1024];

/// An open file. One thread writes to it at a time; readers share it.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) fd: OwnedFd,
    pub(super) path: Path,
    /// The volume is read-only; the file was opened so that it can still be read.
    pub(super) read_only: bool,
    poisoned: AtomicBool,
    /// Where the last write's data ended, and what its block holds before that; of direct writes only.
    head: Mutex<Option<(u64, Vec<u8>)>>,
    trail: Mutex<Trail>,
}

/// Bytes that lie back to back in a file: slices, none of them empty, then zeros.
#[derive(Debug)]
pub(super) struct Extent {
    pub(super) at: u64,
    pub(super) slices: Vec<Bytes>,
    /// Where the slices end, exclusive.
    pub(super) data_end: u64,
    /// Where the zeros do.
    pub(super) end: u64,
}

impl Extent {
    /// Nothing yet.
    pub(super) fn at(at: u64) -> Self {
        Self { at, slices: Vec::new(), data_end: at, end: at }
    }

    /// Puts data behind the slices, over the zeros that were to be there.
    pub(super) fn add_data(&mut self, data: &[Bytes]) {
        self.slices.extend(data.iter().filter(|slice| !slice.is_empty()).cloned());
        self.data_end += len_of(data);
        self.end = self.end.max(self.data_end);
    }

    /// Has at least so many zeros follow the slices.
    pub(super) fn add_zeros(&mut self, len: u64) {
        self.end = self.end.max(self.data_end + len);
    }
}

/// Bytes of all slices.
pub(super) fn len_of(data: &[Bytes]) -> u64 {
    data.iter().map(|slice| slice.len() as u64).sum()
}

/// How far a write came before it failed.
#[derive(Debug)]
pub(super) struct Unwritten {
    /// Its bytes before this place in the file are written.
    pub(super) end: u64,
    pub(super) failure: Failure,
    /// The file system does not take it so, which says nothing about the device.
    pub(super) is_misaligned: bool,
}

impl OpenFile {
    pub(super) fn new(fd: OwnedFd, path: Path, read_only: bool) -> Self {
        Self {
            fd,
            path,
            read_only,
            poisoned: AtomicBool::new(false),
            head: Mutex::default(),
            trail: Mutex::default(),
        }
    }

    /// Takes no more writes and syncs. Cached pages that did not reach the device are dropped, as far as the
    /// kernel does that, so that a later opening reads what the device holds.
    pub(super) fn poison(&self) {
        self.poisoned.store(true, Ordering::Relaxed);
        // Advice only: when it fails, the file is still poisoned here, which is what safety rests on.
        let _ = rustix::fs::fadvise(&self.fd, 0, None, Advice::DontNeed);
    }

    /// Whether the file takes writes and syncs.
    pub(super) fn check_writable(&self) -> Result<(), Failure> {
        if self.poisoned.load(Ordering::Relaxed) {
            return Err(Failure::new(ErrorKind::Poisoned, format!("{}: failed before", self.path)));
        }
        Ok(())
    }

    /// Whether bytes may lie at `[at, at + len)`.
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

    /// Writes an extent, its zeros as real blocks: by `direct` if there is one and the file system takes it so.
    pub(super) fn write(
        &self,
        extent: &Extent,
        direct: Option<&OwnedFd>,
        counters: &Counters,
    ) -> Result<(), Unwritten> {
        if let Some(written) = direct.and_then(|fd| direct::write(self, fd, extent, counters)) {
            return written;
        }
        *self.head() = None;
        let zeros = (extent.data_end..extent.end).step_by(ZEROS.len()).map(|at| {
            &ZEROS[..usize::try_from(extent.end - at).map_or(ZEROS.len(), |left| left.min(ZEROS.len()))]
        });
        let mut slices = extent.slices.iter().map(|slice| &slice[..]).chain(zeros).map(IoSlice::new);
        let mut at = extent.at;
        while at < extent.end {
            let mut call: Vec<_> = slices.by_ref().take(SLICES_MAX).collect();
            let len: u64 = call.iter().map(|slice| slice.len() as u64).sum();
            self.write_slices(&self.fd, at, &mut call, counters)?;
            at += len;
        }
        Ok(())
    }

    /// Writes no more slices than one call takes, by either descriptor of this file.
    pub(super) fn write_slices(
        &self,
        fd: &OwnedFd,
        mut at: u64,
        mut slices: &mut [IoSlice<'_>],
        counters: &Counters,
    ) -> Result<(), Unwritten> {
        while !slices.is_empty() {
            let errno = match rustix::io::pwritev(fd, slices, at) {
                Ok(0) => Errno::IO,
                Ok(bytes) => {
                    counters.wrote(bytes);
                    at += bytes as u64;
                    IoSlice::advance_slices(&mut slices, bytes);
                    continue;
                }
                Err(Errno::INTR) => continue,
                Err(errno) => errno,
            };
            let failure = Failure::from_errno(format_args!("{} at {at}", self.path), errno);
            return Err(Unwritten { end: at, failure, is_misaligned: errno == Errno::INVAL });
        }
        Ok(())
    }

    fn head(&self) -> MutexGuard<'_, Option<(u64, Vec<u8>)>> {
        // It is only ever replaced whole.
        self.head.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the block of `at` holds before it: as it was kept, or else read. `None` when it cannot be read.
    pub(super) fn take_head(&self, at: u64, counters: &Counters) -> Option<Vec<u8>> {
        let len = (at % limits::BLOCK_BYTES) as usize;
        match self.head().take() {
            Some((end, head)) if end == at => Some(head),
            Some(_) | None if len == 0 => Some(Vec::new()),
            Some(_) | None => {
                let mut head = self.read(at - len as u64, len, counters).ok()?.to_vec();
                // Behind the end of the file.
                head.resize(len, 0);
                Some(head)
            }
        }
    }

    /// Keeps it for a write at `at`, unless another change of the file comes first.
    pub(super) fn keep_head(&self, at: u64, head: Vec<u8>) {
        *self.head() = Some((at, head));
    }

    /// Makes contents and length durable. Linux persists with `fdatasync` all of a file's metadata that is
    /// needed to read its contents back, and the length is.
    pub(super) fn sync(&self, counters: &Counters) -> Result<(), Failure> {
        if self.read_only {
            // Nothing was written through this file, so nothing can be missing.
            return Ok(());
        }
        let started = Instant::now();
        let result = rustix::fs::fdatasync(&self.fd);
        counters.synced(started.elapsed());
        result.map_err(|errno| Failure::from_errno(format_args!("sync of {}", self.path), errno))
    }

    pub(super) fn truncate(&self, len: u64) -> Result<(), Failure> {
        self.check_extent(len, 0)?;
        *self.head() = None;
        rustix::fs::ftruncate(&self.fd, len)
            .map_err(|errno| Failure::from_errno(format_args!("truncation of {} to {len}", self.path), errno))
    }

    pub(super) fn length(&self) -> Result<u64, Failure> {
        let stat = rustix::fs::fstat(&self.fd)
            .map_err(|errno| Failure::from_errno(format_args!("length of {}", self.path), errno))?;
        Ok(u64::try_from(stat.st_size).unwrap_or(0))
    }

    /// Reads `[at, at + len)`, less only at the end of the file.
    pub(super) fn read(&self, at: u64, len: usize, counters: &Counters) -> Result<Bytes, Failure> {
        // The length bounds what is allocated, whatever was asked for.
        let available = usize::try_from(self.length()?.saturating_sub(at)).unwrap_or(usize::MAX);
        let len = len.min(available);
        let mut content = Vec::with_capacity(len);
        while content.len() < len {
            let place = at + content.len() as u64;
            // The vector may have more room than asked for; what is read beyond `len` is cut off below.
            match rustix::io::pread(&self.fd, rustix::buffer::spare_capacity(&mut content), place) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => {
                    return Err(Failure::from_errno(format_args!("{} at {place}", self.path), errno));
                }
            }
        }
        content.truncate(len);
        counters.read(content.len());
        Ok(content.into())
    }

    /// Somebody reads the file through and has come to `at`: the kernel is to keep twice as far ahead, and little behind
    /// unless it `keeps` all.
    pub(super) fn advise(&self, at: u64, keeps: bool) {
        // Advice only: where it fails, reads are as they were.
        let _ = rustix::fs::fadvise(&self.fd, 0, None, Advice::Sequential);
        let follow = || self.trail.lock().unwrap_or_else(PoisonError::into_inner).follow(at, Instant::now());
        if !keeps && let Some(passed) = follow() {
            let len = NonZeroU64::new(passed.end - passed.start);
            let _ = rustix::fs::fadvise(&self.fd, passed.start, len, Advice::DontNeed);
        }
    }
}
