//! An output buffer for vectored writes.
//!
//! Small fields are written to one growing buffer. Long slices are appended by reference and never copied.
//! The result implements [`Buf`], so any vectored writer can send it.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

use crate::codec::Writer;

/// Slices up to this length are copied, which is cheaper than an extra iovec entry.
const COPY_BYTES_MAX: usize = 512;

/// A reusable queue of byte slices, in send order.
#[derive(Debug, Default)]
pub struct VectoredBuf {
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    tail: BytesMut,
}

impl VectoredBuf {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    /// Returns the buffer for appending small fields. It may already hold earlier fields.
    pub fn fields(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Appends `slice`, without copying it if it is long.
    pub fn push_shared(&mut self, slice: Bytes) {
        if slice.len() <= COPY_BYTES_MAX {
            self.tail.extend_from_slice(&slice);
            return;
        }
        if !self.tail.is_empty() {
            let fields = self.tail.split().freeze();
            self.push_chunk(fields);
        }
        self.push_chunk(slice);
    }

    /// Moves the first `count` bytes to the end of `dst`. Panics if fewer remain.
    pub fn move_to(&mut self, dst: &mut Self, mut count: usize) {
        assert!(count <= self.remaining(), "cannot move more bytes than remain");
        while count > 0 {
            let Some(front) = self.chunks.front_mut() else {
                dst.push_shared(self.tail.split_to(count).freeze());
                return;
            };
            let len = count.min(front.len());
            dst.push_shared(front.split_to(len));
            count -= len;
            self.chunk_bytes -= len;
            if front.is_empty() {
                self.chunks.pop_front();
            }
        }
    }

    fn push_chunk(&mut self, slice: Bytes) {
        self.chunk_bytes += slice.len();
        self.chunks.push_back(slice);
    }
}

impl Writer for VectoredBuf {
    #[inline]
    fn put_raw(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        // The first clone of a `Bytes` may allocate, so do not clone one that will be copied.
        if bytes.len() <= COPY_BYTES_MAX { self.put_raw(bytes) } else { self.push_shared(bytes.clone()) }
    }
}

impl Buf for VectoredBuf {
    fn remaining(&self) -> usize {
        self.chunk_bytes + self.tail.len()
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&self.tail[..], |slice| &slice[..])
    }

    fn chunks_vectored<'a>(&'a self, dst: &mut [IoSlice<'a>]) -> usize {
        let tail = (!self.tail.is_empty()).then_some(&self.tail[..]);
        let slices = self.chunks.iter().map(|slice| &slice[..]).chain(tail);
        let mut filled = 0;
        for (slot, slice) in dst.iter_mut().zip(slices) {
            *slot = IoSlice::new(slice);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining(), "cannot advance past the end of the buffer");
        while let Some(front) = self.chunks.front_mut() {
            if count < front.len() {
                front.advance(count);
                self.chunk_bytes -= count;
                return;
            }
            count -= front.len();
            self.chunk_bytes -= front.len();
            self.chunks.pop_front();
        }
        self.tail.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_long_slice_is_not_copied() {
        let long = Bytes::from(vec![7; COPY_BYTES_MAX + 1]);
        let mut buffer = VectoredBuf::new();
        buffer.fields().extend_from_slice(b"head");
        buffer.push_shared(long.clone());
        buffer.fields().extend_from_slice(b"tail");
        buffer.advance(4);
        assert_eq!(buffer.chunk().as_ptr(), long.as_ptr());
        let mut slices = [IoSlice::new(&[]); 4];
        assert_eq!(buffer.chunks_vectored(&mut slices), 2);
        assert_eq!(&*slices[1], b"tail");
    }

    proptest! {
        #[test]
        fn partial_writes_preserve_byte_order(
            parts in prop::collection::vec((any::<bool>(), 0_usize..1200, any::<u8>()), 0..10),
            write_sizes in prop::collection::vec(1_usize..900, 1..8),
        ) {
            let mut buffer = VectoredBuf::new();
            let mut expected = Vec::new();
            for (shared, len, byte) in parts {
                expected.extend_from_slice(&vec![byte; len]);
                if shared {
                    buffer.push_shared(Bytes::from(vec![byte; len]));
                } else {
                    buffer.fields().extend_from_slice(&vec![byte; len]);
                }
            }
            let mut sent = Vec::new();
            for write_size in write_sizes.iter().cycle() {
                prop_assert_eq!(buffer.remaining(), expected.len() - sent.len());
                if !buffer.has_remaining() {
                    break;
                }
                let mut slices = [IoSlice::new(&[]); 3];
                let filled = buffer.chunks_vectored(&mut slices);
                let offered: Vec<u8> = slices[..filled].iter().flat_map(|slice| slice.to_vec()).collect();
                let written = (*write_size).min(offered.len());
                sent.extend_from_slice(&offered[..written]);
                buffer.advance(written);
            }
            prop_assert_eq!(sent, expected);
        }
    }

    #[test]
    fn moving_does_not_copy_a_long_slice() {
        let long = Bytes::from(vec![7; 2 * COPY_BYTES_MAX + 2]);
        let mut buffer = VectoredBuf::new();
        let mut prefix = VectoredBuf::new();
        buffer.fields().extend_from_slice(b"head");
        buffer.push_shared(long.clone());
        buffer.move_to(&mut prefix, 4 + COPY_BYTES_MAX + 1);
        assert_eq!(buffer.chunk().as_ptr(), long[COPY_BYTES_MAX + 1..].as_ptr());
        prefix.advance(4);
        assert_eq!(prefix.chunk().as_ptr(), long.as_ptr());
    }

    proptest! {
        #[test]
        fn splitting_preserves_all_bytes(
            parts in prop::collection::vec((any::<bool>(), any::<u8>(), 0..1500_usize), 0..8),
            sizes in prop::collection::vec(0..900_usize, 0..20),
        ) {
            let mut buffer = VectoredBuf::new();
            let mut expected = Vec::new();
            for (shared, byte, len) in parts {
                let bytes = vec![byte; len];
                expected.extend_from_slice(&bytes);
                if shared { buffer.push_shared(bytes.into()) } else { buffer.put_raw(&bytes) }
            }
            let mut joined = Vec::new();
            for size in sizes {
                let mut piece = VectoredBuf::new();
                let size = size.min(buffer.remaining());
                buffer.move_to(&mut piece, size);
                prop_assert_eq!(piece.remaining(), size);
                joined.extend_from_slice(&piece.copy_to_bytes(piece.remaining()));
            }
            joined.extend_from_slice(&buffer.copy_to_bytes(buffer.remaining()));
            prop_assert_eq!(joined, expected);
        }
    }
}
