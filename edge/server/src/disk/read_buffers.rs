//! Reuses the buffers of large reads.
//!
//! The allocator returns them to the kernel, which must then fault in and clear every page again for the next read.
//! That cost more than the copy into them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The allocator reuses smaller buffers by itself.
const BYTES_MIN: usize = 64 * 1024;
/// Reads differ slightly in size, so a buffer is rounded up to a multiple of this.
const SIZE_STEP: usize = BYTES_MIN / 4;

/// The free buffers of one volume.
#[derive(Clone, Debug)]
pub(super) struct ReadBuffers {
    free: Arc<Mutex<Free>>,
    bytes_max: usize,
}

#[derive(Default)]
struct Free {
    /// Oldest first.
    buffers: VecDeque<Vec<u8>>,
    bytes: usize,
    was_used: bool,
}

/// The buffers hold records, which must not reach a log.
impl std::fmt::Debug for Free {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Free").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl ReadBuffers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { free: Arc::default(), bytes_max }
    }

    /// Gives `read` a buffer of `len` bytes with any content, and returns the part that it says it has filled.
    pub(super) fn fill<E>(
        &self,
        len: usize,
        read: impl FnOnce(&mut [u8]) -> Result<Range<usize>, E>,
    ) -> Result<Bytes, E> {
        let is_reused = (BYTES_MIN..=self.bytes_max / 2).contains(&len);
        let mut buffer = if is_reused { self.take(len) } else { vec![0; len] };
        let filled = read(&mut buffer[..len])?;
        let bytes = if is_reused {
            Bytes::from_owner(Lease { buffer, owner: self.clone() })
        } else {
            Bytes::from(buffer)
        };
        Ok(bytes.slice(filled))
    }

    /// Frees the buffers unless one was asked for since the last call.
    pub(super) fn release_if_idle(&self) {
        let mut free = self.lock();
        if !std::mem::take(&mut free.was_used) {
            *free = Free::default();
        }
    }

    fn take(&self, len: usize) -> Vec<u8> {
        let mut free = self.lock();
        free.was_used = true;
        // A reader pays only for what it has read, so it must not keep much more alive.
        let sizes = len..=len + len / 4;
        let newest = free.buffers.iter().rposition(|buffer| sizes.contains(&buffer.len()));
        if let Some(buffer) = newest.and_then(|index| free.buffers.remove(index)) {
            free.bytes -= buffer.len();
            return buffer;
        }
        drop(free);
        vec![0; len.next_multiple_of(SIZE_STEP)]
    }

    fn lock(&self) -> MutexGuard<'_, Free> {
        // No code that holds the lock can panic half-way through a change.
        self.free.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A buffer in use. It returns when the last slice of it is dropped.
struct Lease {
    buffer: Vec<u8>,
    owner: ReadBuffers,
}

impl AsRef<[u8]> for Lease {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        let mut free = self.owner.lock();
        free.bytes += buffer.len();
        free.buffers.push_back(buffer);
        while free.bytes > self.owner.bytes_max {
            let oldest = free.buffers.pop_front().expect("the bytes are those of the buffers");
            free.bytes -= oldest.len();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Reads `content` into a buffer of the smallest reused size. Also returns the byte that was at its start.
    fn read(buffers: &ReadBuffers, content: &[u8]) -> (Bytes, u8) {
        let mut previous = 0;
        let bytes = buffers.fill::<()>(BYTES_MIN, |buffer| {
            previous = buffer[0];
            buffer[..content.len()].copy_from_slice(content);
            Ok(0..content.len())
        });
        (bytes.unwrap(), previous)
    }

    #[test]
    fn a_buffer_is_reused_after_its_last_slice_and_shows_no_old_bytes() {
        let buffers = ReadBuffers::new(4 * BYTES_MIN);
        let slice = read(&buffers, b"secret").0.slice(1..);
        assert_eq!(read(&buffers, b"other").1, 0);
        assert_eq!(slice, Bytes::from_static(b"ecret"));
        drop(slice);
        assert_eq!(read(&buffers, b"x"), (Bytes::from_static(b"x"), b's'));
    }

    #[test]
    fn free_buffers_are_bounded_and_go_when_idle() {
        let buffers = ReadBuffers::new(2 * BYTES_MIN);
        drop([(); 5].map(|()| read(&buffers, b"x")));
        for count in [2, 0] {
            buffers.release_if_idle();
            assert_eq!(buffers.lock().buffers.len(), count);
        }
    }
}
