//! Reads the pieces of a segment in order. Damage costs only the batches that it touches.

use std::collections::VecDeque;
use std::ops::Range;

use futures_util::future::join_all;
use metadata::vnode::Remote;
use storage::format::batch::Batch;
use types::collections::SortedSet;
use types::{Offset, SegmentId};

use crate::object::is_damage;
use crate::upload::{self, Block, PARTS_MAX, Piece};
use crate::{Result, Store};

const BLOCKS_IN_FLIGHT_MAX: usize = 4;

/// A piece that is missing or corrupt.
#[derive(Debug)]
pub struct Damage {
    pub segment: SegmentId,
    pub remote: Remote,
    /// The parts of its upload that are affected.
    pub parts: SortedSet<u32>,
    pub lost: Vec<Range<Offset>>,
}

#[derive(Debug)]
pub struct Reader<'a, S> {
    store: &'a S,
    /// The first is being read.
    pieces: &'a [Piece],
    /// What is left to read.
    offsets: Range<Offset>,
    target: SegmentId,
    open: Option<OpenPiece>,
    ready: VecDeque<Vec<Batch>>,
    /// Complete once [`read`](Self::read) has returned `None`.
    pub damaged: Vec<Damage>,
}

#[derive(Debug)]
struct OpenPiece {
    blocks: VecDeque<Block>,
    /// The parts to search for lack of an index.
    parts: Range<u32>,
    damage: Damage,
}

impl<'a, S: Store> Reader<'a, S> {
    /// Reads the batches within `offsets`, with the checksums of the segment `target`.
    pub fn new(store: &'a S, pieces: &'a [Piece], offsets: Range<Offset>, target: SegmentId) -> Self {
        Self { store, pieces, offsets, target, open: None, ready: VecDeque::new(), damaged: Vec::new() }
    }

    /// The next intact batches, at least one. They are contiguous, but may follow a gap.
    pub async fn read(&mut self) -> Result<Option<Vec<Batch>>> {
        while self.ready.is_empty()
            && let Some((piece, rest)) = self.pieces.split_first()
        {
            self.offsets.start = self.offsets.start.max(piece.offsets.start);
            let end = self.offsets.end.min(piece.offsets.end);
            let mut open = match self.open.take() {
                Some(open) => open,
                None => Box::pin(self.begin(piece, end)).await?,
            };
            for batches in Box::pin(self.download(piece, &mut open)).await? {
                self.accept(batches, end, &mut open.damage);
            }
            if !open.blocks.is_empty() || !open.parts.is_empty() {
                self.open = Some(open);
                continue;
            }
            let mut damage = open.damage;
            damage.lost.extend(Some(self.offsets.start..end).filter(|lost| !lost.is_empty()));
            if damage.parts.is_empty() && !damage.lost.is_empty() && !piece.remote.has_gaps {
                damage.parts.insert(piece.remote.index.part);
            }
            self.damaged.extend(Some(damage).filter(|damage| !damage.parts.is_empty()));
            self.pieces = rest;
        }
        Ok(self.ready.pop_front())
    }

    async fn begin(&self, &Piece { remote, .. }: &Piece, end: Offset) -> Result<OpenPiece> {
        let damage = Damage { segment: self.target, remote, parts: SortedSet::new(), lost: Vec::new() };
        let mut open = OpenPiece { blocks: VecDeque::new(), parts: 0..0, damage };
        // A row is still folded only if its list is damaged.
        if self.offsets.start >= end || remote.depth > 0 {
            return Ok(open);
        }
        let index = upload::unless_damaged(upload::read_index(self.store, &remote).await.map(Some))?;
        if let Some(index) = index {
            open.blocks = index.blocks.into();
            open.blocks.retain(|block| block.end > self.offsets.start && block.start < end);
        } else {
            open.parts = 0..remote.index.part.min(PARTS_MAX) + 1;
            open.damage.parts.insert(remote.index.part);
        }
        Ok(open)
    }

    async fn download(&self, piece: &Piece, open: &mut OpenPiece) -> Result<Vec<Vec<Batch>>> {
        let store = self.store;
        let remote = &piece.remote;
        let target = self.target;
        if let Some(part) = open.parts.next() {
            return Ok(vec![upload::salvage_part(store, piece, part, target).await?]);
        }
        let blocks = Vec::from_iter(open.blocks.drain(..open.blocks.len().min(BLOCKS_IN_FLIGHT_MAX)));
        let mut results =
            join_all(blocks.iter().map(|block| upload::read_block(store, remote, block, target))).await;
        for (block, result) in blocks.iter().zip(&mut results) {
            if result.as_ref().is_err_and(is_damage) {
                open.damage.parts.insert(block.span.part);
                *result = upload::salvage_block(store, remote, block, target).await;
            }
        }
        results.into_iter().collect()
    }

    fn accept(&mut self, mut batches: Vec<Batch>, end: Offset, damage: &mut Damage) {
        batches.retain(|it| it.header.base_offset >= self.offsets.start && it.header.end_offset() <= end);
        for run in batches.chunk_by(|a, b| a.header.end_offset() == b.header.base_offset) {
            let lost = self.offsets.start..run[0].header.base_offset;
            damage.lost.extend(Some(lost).filter(|lost| !lost.is_empty()));
            self.offsets.start = run[run.len() - 1].header.end_offset();
            self.ready.push_back(run.to_vec());
        }
    }
}
