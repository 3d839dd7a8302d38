//! Direct writes (`O_DIRECT`), which bypass the page cache.
//!
//! A log is written once and mostly read from the tail cache, so the page cache is pure overhead: a page to
//! allocate and clear per 4 KiB, and writeback on every fsync. Direct I/O needs whole blocks in aligned
//! memory. The data is therefore copied into a thread-local buffer, after the existing content of its first
//! block (the head).
//!
//! ```text
//! │      block      │      block      │      block      │
//! ├── head ──┼────── slices ────────────────┼── zeros ──┤
//!            at                             data_end    end
//! ```
//!
//! - The file ends up with the same content as after a buffered write, and is fsynced the same way.
//! - Readers use the page cache. Linux invalidates pages that a direct write makes stale, and a file has one
//!   writer at a time.
//! - If the file system rejects direct I/O, the write falls back to buffered I/O.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{Mode, OFlags};
use storage::disk::FileId;
use types::limits::{BLOCK_BYTES, DIRECT_BUFFER_BYTES, DIRECT_DESCRIPTORS_MAX};

use super::counters::Counters;
use super::file::{Extent, OpenFile, PartialWrite};

const BLOCK: usize = BLOCK_BYTES as usize;

thread_local! {
    /// Grows to this thread's largest write, up to `DIRECT_BUFFER_BYTES`.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// An LRU cache of `O_DIRECT` descriptors. The flag is per descriptor, and readers need one without it.
#[derive(Debug, Default)]
pub(super) struct DirectFdCache {
    /// Most recently used first.
    open: Mutex<VecDeque<(FileId, Arc<OwnedFd>)>>,
}

impl DirectFdCache {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(FileId, Arc<OwnedFd>)>> {
        // Every entry stays valid even if a lock holder panicked.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a direct descriptor for the file, or `None` if one cannot be opened.
    pub(super) fn get_or_open(&self, id: FileId, file: &OpenFile) -> Option<Arc<OwnedFd>> {
        let mut open = self.lock();
        let cached = open.iter().position(|(open, _)| *open == id).and_then(|at| open.remove(at));
        let fd = cached.map(|(_, fd)| fd).or_else(|| reopen(file))?;
        open.truncate(DIRECT_DESCRIPTORS_MAX - 1);
        open.push_front((id, fd.clone()));
        Some(fd)
    }

    pub(super) fn close(&self, id: FileId) {
        self.lock().retain(|(open, _)| *open != id);
    }
}

/// Reopens the file through `/proc/self/fd`, because its path may name another file by now.
fn reopen(file: &OpenFile) -> Option<Arc<OwnedFd>> {
    let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(format!("/proc/self/fd/{}", file.fd.as_raw_fd()), flags, Mode::empty())
        .ok()
        .map(Arc::new)
}

/// Whether an extent can and should use direct I/O. Zeros that only pad a block are written through the page
/// cache, which already holds that block.
pub(super) fn is_eligible(extent: &Extent) -> bool {
    let has_data = !extent.slices.is_empty();
    extent.end > extent.at
        && extent.end.is_multiple_of(BLOCK_BYTES)
        && (has_data || extent.at.is_multiple_of(BLOCK_BYTES))
}

/// Writes an extent that [`is_eligible`] through `fd`, the direct descriptor of `file`. Returns `None` if the
/// caller must rewrite the whole extent with buffered I/O.
pub(super) fn write(
    file: &OpenFile,
    fd: &OwnedFd,
    extent: &Extent,
    counters: &Counters,
) -> Option<Result<(), PartialWrite>> {
    let head = file.take_head(extent.at, counters)?;
    let start = extent.at - head.len() as u64;
    let chunk_bytes = usize::try_from(extent.end - start)
        .map_or(DIRECT_BUFFER_BYTES, |total| total.min(DIRECT_BUFFER_BYTES));
    let mut slices = std::iter::once(&head[..]).chain(extent.slices.iter().map(|slice| &slice[..]));
    let (mut slice, mut tail): (&[u8], _) = (&[], Vec::new());
    BUFFER.with_borrow_mut(|buffer| {
        let buffer = aligned(buffer, chunk_bytes);
        for at in (start..extent.end).step_by(chunk_bytes) {
            let len =
                usize::try_from(extent.end - at).map_or(chunk_bytes, |remaining| remaining.min(chunk_bytes));
            let (chunk, mut filled) = (&mut buffer[..len], 0);
            while filled < len
                && let Some(next) = if slice.is_empty() { slices.next() } else { Some(slice) }
            {
                let (fitting, rest) = next.split_at(next.len().min(len - filled));
                chunk[filled..filled + fitting.len()].copy_from_slice(fitting);
                (filled, slice) = (filled + fitting.len(), rest);
            }
            chunk[filled..].fill(0);
            if filled > 0 {
                tail = chunk[filled - filled % BLOCK..filled].to_vec();
            }
            match file.write_slices(fd, at, &mut [IoSlice::new(chunk)], counters) {
                Ok(()) => {}
                Err(error) if error.is_misaligned => return None,
                Err(error) => {
                    return Some(Err(PartialWrite { end: error.end.max(extent.at), ..error }));
                }
            }
        }
        file.cache_head(extent.data_end, tail);
        Some(Ok(()))
    })
}

/// Returns a block-aligned slice of `len` bytes, growing `buffer` if needed.
fn aligned(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    if buffer.len() < len + BLOCK {
        *buffer = vec![0; len.next_power_of_two().min(DIRECT_BUFFER_BYTES) + BLOCK];
    }
    let skipped = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    &mut buffer[skipped..skipped + len]
}
