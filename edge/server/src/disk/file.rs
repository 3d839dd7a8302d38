//! An open file with positional reads, writes and fsyncs. Short reads and writes are retried.

use std::io::IoSlice;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use rustix::fs::Advice;
use rustix::io::Errno;
use storage::disk::{ErrorKind, Path};
use types::limits;

use super::counters::Counters;
use super::direct;
use super::drop_behind::DropBehind;
use super::failure::Failure;
use super::links::Link;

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
    /// The volume is read-only; the file was opened so that it can still be read.
    pub(super) read_only: bool,
    /// Set if the file holds acknowledged data, and so must stay at its path.
    pub(super) link: Option<Arc<Link>>,
    poisoned: AtomicBool,
    /// The end of the last direct write's data, and the bytes of its final, partial block.
    head: Mutex<Option<(u64, Vec<u8>)>>,
    drop_behind: Mutex<DropBehind>,
}

/// A contiguous region to write: non-empty data slices followed by zeros.
#[derive(Debug)]
pub(super) struct Extent {
    pub(super) at: u64,
    pub(super) slices: Vec<Bytes>,
    /// End of the data, exclusive.
    pub(super) data_end: u64,
    /// End of the zeros, exclusive.
    pub(super) end: u64,
}

impl Extent {
    /// Creates an empty extent that starts at `at`.
    pub(super) fn at(at: u64) -> Self {
        Self { at, slices: Vec::new(), data_end: at, end: at }
    }

    /// Appends data, replacing any zeros planned for that region.
    pub(super) fn add_data(&mut self, data: &[Bytes]) {
        self.slices.extend(data.iter().filter(|slice| !slice.is_empty()).cloned());
        self.data_end += total_len(data);
        self.end = self.end.max(self.data_end);
    }

    /// Ensures that at least `len` zeros follow the data.
    pub(super) fn add_zeros(&mut self, len: u64) {
        self.end = self.end.max(self.data_end + len);
    }
}

pub(super) fn total_len(data: &[Bytes]) -> u64 {
    data.iter().map(|slice| slice.len() as u64).sum()
}

/// A failed write and how far it got.
#[derive(Debug)]
pub(super) struct PartialWrite {
    /// Everything before this file offset was written.
    pub(super) end: u64,
    pub(super) failure: Failure,
    /// The file system rejected the alignment (`EINVAL`). This does not indicate a device fault.
    pub(super) is_misaligned: bool,
}

impl OpenFile {
    pub(super) fn new(fd: OwnedFd, path: Path, read_only: bool) -> Self {
        Self {
            fd,
            path,
            read_only,
            link: None,
            poisoned: AtomicBool::new(false),
            head: Mutex::default(),
            drop_behind: Mutex::default(),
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

    /// Writes an extent, including its zeros (no holes). Uses the `direct` descriptor if given, with a
    /// fallback to buffered I/O.
    pub(super) fn write(
        &self,
        extent: &Extent,
        direct: Option<&OwnedFd>,
        counters: &Counters,
    ) -> Result<(), PartialWrite> {
        if let Some(written) = direct.and_then(|fd| direct::write(self, fd, extent, counters)) {
            return written;
        }
        *self.head() = None;
        let zeros = (extent.data_end..extent.end).step_by(ZEROS.len()).map(|at| {
            &ZEROS[..usize::try_from(extent.end - at)
                .map_or(ZEROS.len(), |remaining| remaining.min(ZEROS.len()))]
        });
        let mut slices = extent.slices.iter().map(|slice| &slice[..]).chain(zeros).map(IoSlice::new);
        let mut at = extent.at;
        while at < extent.end {
            let mut iovecs: Vec<_> = slices.by_ref().take(SLICES_MAX).collect();
            let len: u64 = iovecs.iter().map(|slice| slice.len() as u64).sum();
            self.write_slices(&self.fd, at, &mut iovecs, counters)?;
            at += len;
        }
        Ok(())
    }

    /// Writes up to `SLICES_MAX` slices through `fd`, which is the file's buffered or direct descriptor.
    pub(super) fn write_slices(
        &self,
        fd: &OwnedFd,
        mut at: u64,
        mut slices: &mut [IoSlice<'_>],
        counters: &Counters,
    ) -> Result<(), PartialWrite> {
        while !slices.is_empty() {
            let errno = match rustix::io::pwritev(fd, slices, at) {
                Ok(0) => Errno::IO,
                Ok(bytes) => {
                    counters.record_write(bytes);
                    at += bytes as u64;
                    IoSlice::advance_slices(&mut slices, bytes);
                    continue;
                }
                Err(Errno::INTR) => continue,
                Err(errno) => errno,
            };
            let failure = Failure::from_errno(format_args!("{} at {at}", self.path), errno);
            return Err(PartialWrite { end: at, failure, is_misaligned: errno == Errno::INVAL });
        }
        Ok(())
    }

    fn head(&self) -> MutexGuard<'_, Option<(u64, Vec<u8>)>> {
        // The value is only ever replaced as a whole, so lock poisoning is harmless.
        self.head.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes from the start of `at`'s block up to `at`, from the cache or the file. Returns
    /// `None` if the read fails.
    pub(super) fn take_head(&self, at: u64, counters: &Counters) -> Option<Vec<u8>> {
        let len = (at % limits::BLOCK_BYTES) as usize;
        match self.head().take() {
            Some((end, head)) if end == at => Some(head),
            Some(_) | None if len == 0 => Some(Vec::new()),
            Some(_) | None => {
                let mut head = self.read(at - len as u64, len, counters).ok()?.to_vec();
                // Pad with zeros past the end of the file.
                head.resize(len, 0);
                Some(head)
            }
        }
    }

    /// Caches the partial block for a write at `at`. Any other change to the file invalidates it.
    pub(super) fn cache_head(&self, at: u64, head: Vec<u8>) {
        *self.head() = Some((at, head));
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
        counters.record_sync(started.elapsed());
        result.map_err(|errno| Failure::from_errno(format_args!("fsync of {}", self.path), errno))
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

    /// Reads `[at, at + len)`. The result is shorter only at the end of the file.
    pub(super) fn read(&self, at: u64, len: usize, counters: &Counters) -> Result<Bytes, Failure> {
        // Bound the allocation by the file length, not by the request.
        let available = usize::try_from(self.length()?.saturating_sub(at)).unwrap_or(usize::MAX);
        let len = len.min(available);
        let mut content = Vec::with_capacity(len);
        while content.len() < len {
            let position = at + content.len() as u64;
            // The vector's capacity may exceed `len`; any excess is truncated below.
            match rustix::io::pread(&self.fd, rustix::buffer::spare_capacity(&mut content), position) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => {
                    return Err(Failure::from_errno(format_args!("{} at {position}", self.path), errno));
                }
            }
        }
        content.truncate(len);
        counters.record_read(content.len());
        Ok(content.into())
    }

    /// Tells the kernel that a sequential reader has reached `at`. This doubles readahead and, unless
    /// `keep_cached` is set, evicts the pages already read.
    pub(super) fn advise_sequential(&self, at: u64, keep_cached: bool) {
        // Best effort: a failure does not affect reads.
        let _ = rustix::fs::fadvise(&self.fd, 0, None, Advice::Sequential);
        let evictable =
            || self.drop_behind.lock().unwrap_or_else(PoisonError::into_inner).on_read(at, Instant::now());
        if !keep_cached && let Some(range) = evictable() {
            let len = NonZeroU64::new(range.end - range.start);
            let _ = rustix::fs::fadvise(&self.fd, range.start, len, Advice::DontNeed);
        }
    }
}
