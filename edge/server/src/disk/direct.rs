//! Writes that pass the page cache (`O_DIRECT`).
//!
//! A log is written once and mostly read from the tail cache, so the page cache only costs it: a page to find and clear for
//! every 4 KiB, and writeback to start at every sync. The device takes whole blocks from aligned memory, so the bytes are
//! copied into a buffer of the thread, behind what their first block holds already.
//!
//! ```text
//! │      block      │      block      │      block      │
//! ├── head ──┼────── slices ────────────────┼── zeros ──┤
//!            at                             data_end    end
//! ```
//!
//! - The file holds afterwards what a plain write would have left; it is synced like any other.
//! - Readers use the page cache. Linux drops what a direct write makes stale, and a file has one writer at a time.
//! - Where the file system refuses, the write is a plain one.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{Mode, OFlags};
use storage::disk::FileId;
use types::limits::{BLOCK_BYTES, DIRECT_BUFFER_BYTES, DIRECT_DESCRIPTORS_MAX};

use super::counters::Counters;
use super::file::{Extent, OpenFile, Unwritten};

const BLOCK: usize = BLOCK_BYTES as usize;

thread_local! {
    /// As large as the largest write of this thread, within its limit.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A second descriptor for each of the files written last: the flag belongs to a descriptor, and readers must not have it.
#[derive(Debug, Default)]
pub(super) struct Descriptors {
    /// The latest first.
    open: Mutex<VecDeque<(FileId, Arc<OwnedFd>)>>,
}

impl Descriptors {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(FileId, Arc<OwnedFd>)>> {
        // Whatever it holds is true.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The one of this file; `None` when the file system gives none.
    pub(super) fn of(&self, id: FileId, file: &OpenFile) -> Option<Arc<OwnedFd>> {
        let mut open = self.lock();
        let known = open.iter().position(|(open, _)| *open == id).and_then(|at| open.remove(at));
        let fd = known.map(|(_, fd)| fd).or_else(|| reopen(file))?;
        open.truncate(DIRECT_DESCRIPTORS_MAX - 1);
        open.push_front((id, fd.clone()));
        Some(fd)
    }

    pub(super) fn close(&self, id: FileId) {
        self.lock().retain(|(open, _)| *open != id);
    }
}

/// By its descriptor, not by its name, which may be another file's by now.
fn reopen(file: &OpenFile) -> Option<Arc<OwnedFd>> {
    let flags = OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(format!("/proc/self/fd/{}", file.fd.as_raw_fd()), flags, Mode::empty())
        .ok()
        .map(Arc::new)
}

/// Whether an extent can go this way and gains by it: zeros that only fill a block up are left to the cache, which has it.
pub(super) fn suits(extent: &Extent) -> bool {
    let has_data = !extent.slices.is_empty();
    extent.end > extent.at
        && extent.end.is_multiple_of(BLOCK_BYTES)
        && (has_data || extent.at.is_multiple_of(BLOCK_BYTES))
}

/// Writes an extent that [`suits`] through `fd`, which is of `file`. `None` when it has to be written plainly, all of it.
pub(super) fn write(
    file: &OpenFile,
    fd: &OwnedFd,
    extent: &Extent,
    counters: &Counters,
) -> Option<Result<(), Unwritten>> {
    let head = file.take_head(extent.at, counters)?;
    let start = extent.at - head.len() as u64;
    let room =
        usize::try_from(extent.end - start).map_or(DIRECT_BUFFER_BYTES, |all| all.min(DIRECT_BUFFER_BYTES));
    let mut slices = std::iter::once(&head[..]).chain(extent.slices.iter().map(|slice| &slice[..]));
    let (mut slice, mut tail): (&[u8], _) = (&[], Vec::new());
    BUFFER.with_borrow_mut(|buffer| {
        let buffer = aligned(buffer, room);
        for at in (start..extent.end).step_by(room) {
            let len = usize::try_from(extent.end - at).map_or(room, |left| left.min(room));
            let (piece, mut filled) = (&mut buffer[..len], 0);
            while filled < len
                && let Some(next) = if slice.is_empty() { slices.next() } else { Some(slice) }
            {
                let (now, later) = next.split_at(next.len().min(len - filled));
                piece[filled..filled + now.len()].copy_from_slice(now);
                (filled, slice) = (filled + now.len(), later);
            }
            piece[filled..].fill(0);
            if filled > 0 {
                tail = piece[filled - filled % BLOCK..filled].to_vec();
            }
            match file.write_slices(fd, at, &mut [IoSlice::new(piece)], counters) {
                Ok(()) => {}
                Err(unwritten) if unwritten.is_misaligned => return None,
                Err(unwritten) => {
                    return Some(Err(Unwritten { end: unwritten.end.max(extent.at), ..unwritten }));
                }
            }
        }
        file.keep_head(extent.data_end, tail);
        Some(Ok(()))
    })
}

/// So many bytes of the buffer that begin at a block of memory.
fn aligned(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    if buffer.len() < len + BLOCK {
        *buffer = vec![0; len.next_power_of_two().min(DIRECT_BUFFER_BYTES) + BLOCK];
    }
    let skipped = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    &mut buffer[skipped..skipped + len]
}
