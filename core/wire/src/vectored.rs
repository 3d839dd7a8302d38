//! An output buffer for vectored writes.
//!
//! Small fields are written to one growing buffer. Long slices are appended by reference and never copied.
//! The result implements [`Buf`], so any vectored writer can send it.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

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

    fn push_chunk(&mut self, slice: Bytes) {
        self.chunk_bytes += slice.len();
        self.chunks.push_back(slice);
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
            let (mut buffer, mut expected) = (VectoredBuf::new(), Vec::new());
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
}
