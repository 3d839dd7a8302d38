//! Finds and decodes the blocks of one piece. Nothing here performs a request.

use std::ops::Range;

use bytes::Bytes;
use metadata::vnode::{Remote, Span};
use storage::format::batch::{Batch, HEADER_BYTES, Header, SHARED_BYTES, Seed};
use storage::format::portable;
use types::{Codec, Offset, SegmentId, WallTime};

use super::{decode_value, path};
use crate::Result;
use crate::object::corrupt;

/// The blocks of a segment, or of a piece of one.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_ordered)]
pub struct Index {
    pub start: Offset,
    pub end: Offset,
    /// In offset order. Those in one part are adjacent, so one request can read several.
    pub blocks: Vec<Block>,
}

/// Contiguous batches with the offsets `start..end`: the unit of download.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Block {
    pub start: Offset,
    pub end: Offset,
    pub span: Span,
    pub batches: u32,
    pub first_append: WallTime,
    pub last_append: WallTime,
    /// No record has a larger timestamp. `None` if the writer did not know.
    pub timestamp_max: Option<u64>,
    /// Combines the payload CRCs. A cloned cluster can write other batches under the same segment id and offsets.
    pub(super) digest: u32,
}

pub(super) fn digest(so_far: u32, header: &Header) -> u32 {
    so_far.wrapping_mul(0x9e37_79b1).wrapping_add(header.payload_crc)
}

impl Index {
    /// Decodes the bytes at `remote.index`.
    pub fn decode(bytes: &Bytes, remote: &Remote) -> Result<Self> {
        decode_value(bytes, remote.upload, remote.index)
    }

    fn is_ordered(&self) -> bool {
        let bounds = self.blocks.iter().flat_map(|block| [block.start, block.end]);
        [self.start].into_iter().chain(bounds).chain([self.end]).is_sorted()
            && self.blocks.iter().all(|block| block.start < block.end && block.span.len > 0)
    }

    /// The offsets that no block holds.
    pub fn gaps(&self) -> impl Iterator<Item = Range<Offset>> {
        crate::gaps(self.start..self.end, self.blocks.iter().map(|block| block.start..block.end))
    }

    /// The size of the batches in a replica.
    #[must_use]
    pub fn byte_size(&self) -> u64 {
        self.blocks.iter().map(Block::byte_size).fold(0, u64::saturating_add)
    }
}

impl Block {
    /// The size of the batches in a replica.
    #[must_use]
    pub fn byte_size(&self) -> u64 {
        u64::from(self.span.len) + u64::from(self.batches) * (HEADER_BYTES - SHARED_BYTES) as u64
    }

    /// Checks the bytes at `self.span`, and returns their batches with the checksums of the segment `target`.
    pub fn decode(&self, bytes: Bytes, remote: &Remote, target: SegmentId) -> Result<Vec<Batch>> {
        let seed = Seed::of(remote.seed);
        let Some(mut batches) = portable::decode(bytes, seed).filter(|batches| self.consists_of(batches))
        else {
            let problem = format!("is corrupt in the block at byte {}", self.span.position);
            return Err(corrupt(&path(remote.upload, self.span.part), &problem));
        };
        if target != remote.seed {
            portable::reseed(&mut batches, seed, Seed::of(target));
        }
        Ok(batches)
    }

    fn consists_of(&self, batches: &[Batch]) -> bool {
        batches.first().is_some_and(|first| first.header.base_offset == self.start)
            && batches.last().is_some_and(|last| last.header.end_offset() == self.end)
            && batches.iter().map(|batch| &batch.header).fold(0, digest) == self.digest
    }
}
