//! A byte buffer made of slices, which can be split into frames and sent with one vectored write.
//!
//! Small fields are written to one growing buffer. Long slices are appended by reference and never copied.
//! The result implements [`Buf`].

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};

/// Slices up to this length are copied, which is cheaper than an extra iovec entry.
const COPY_BYTES_MAX: usize = 512;

/// A reusable queue of byte slices, in send order.
#[derive(Debug, Default)]
pub struct Rope {
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    tail: BytesMut,
}

impl Rope {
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

    fn push_chunk(&mut self, slice: Bytes) {
        self.chunk_bytes += slice.len();
        self.chunks.push_back(slice);
    }

    /// Moves the first `count` bytes to the end of `dst`. Panics if fewer remain.
    pub(crate) fn move_to(&mut self, dst: &mut Self, mut count: usize) {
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

    /// Flattens the rope into one slice.
    #[cfg(test)]
    pub(crate) fn into_bytes(mut self) -> Bytes {
        self.copy_to_bytes(self.remaining())
    }
}

impl Buf for Rope {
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
        assert!(count <= self.remaining(), "cannot advance past the end of the rope");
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
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_long_slice_is_not_copied() {
        let long = Bytes::from(vec![7; 2 * COPY_BYTES_MAX + 2]);
        let (mut rope, mut prefix) = (Rope::new(), Rope::new());
        rope.fields().extend_from_slice(b"head");
        rope.push_shared(long.clone());
        rope.move_to(&mut prefix, 4 + COPY_BYTES_MAX + 1);
        assert_eq!(rope.chunk().as_ptr(), long[COPY_BYTES_MAX + 1..].as_ptr());
        prefix.advance(4);
        assert_eq!(prefix.chunk().as_ptr(), long.as_ptr());
    }

    proptest! {
        #[test]
        fn splitting_preserves_all_bytes(
            parts in prop::collection::vec((any::<bool>(), any::<u8>(), 0..1500_usize), 0..8),
            sizes in prop::collection::vec(0..900_usize, 0..20),
        ) {
            let (mut rope, mut expected) = (Rope::new(), Vec::new());
            for (shared, byte, len) in parts {
                let bytes = vec![byte; len];
                expected.extend_from_slice(&bytes);
                if shared { rope.push_shared(bytes.into()) } else { rope.fields().extend_from_slice(&bytes) }
            }
            let mut joined = Vec::new();
            for size in sizes {
                let mut piece = Rope::new();
                let size = size.min(rope.remaining());
                rope.move_to(&mut piece, size);
                prop_assert_eq!(piece.remaining(), size);
                joined.extend_from_slice(&piece.into_bytes());
            }
            joined.extend_from_slice(&rope.into_bytes());
            prop_assert_eq!(joined, expected);
        }
    }
}
