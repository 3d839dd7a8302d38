//! Reads a *chunk*: about [`limits::PRODUCER_READ_CHUNK_BYTES`] of a sealed segment, up to a given offset.
//!
//! - Only frames below that offset count, even if a replica holds more.
//! - Records that DeleteRecords has hidden count too, which is why this does not use the `Reader`.
//! - Lost records are skipped. [`Attempts`] decides which those are.

use metadata::vnode::Segment;
use storage::format::batch::Batch;
use storage::store;
use types::{Offset, SegmentId, WallTime, limits};

use super::Env;
use crate::context::Context;
use crate::probe::probe;
use crate::replica::{Attempts, Source, Verdict};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::write::WriteIo;

/// A chunk for which one read or one read barrier is in flight.
#[derive(Debug)]
pub(super) struct Chunk {
    segment: SegmentId,
    /// The segment's row when the read started.
    pub(super) row: Segment,
    /// Moves back to the start of the first frame.
    pub(super) start: Offset,
    next: Offset,
    end: Offset,
    /// The append time of the first frame.
    pub(super) first_time: Option<WallTime>,
    pub(super) has_loss: bool,
    attempts: Attempts,
    awaits_barrier: bool,
    tags: Tags,
}

/// What brings the results of a chunk's requests back to its owner.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tags {
    pub(super) read: WriteIo,
    pub(super) barrier: Barrier,
}

#[derive(Debug)]
pub(crate) enum ChunkEvent<'a> {
    Read(Source, &'a ReplicaResponse),
    Barrier { confirmed: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Pending,
    Complete,
    /// The segment was replaced, moved, evicted or deleted. The owner starts again from the current rows.
    Outdated,
    /// A source that may have the records does not serve them now.
    Unavailable,
}

impl Chunk {
    /// `segment` must be sealed, and hold the offset before `end`.
    pub(super) fn read(env: &mut Env<'_>, segment: SegmentId, end: Offset, tags: Tags) -> Self {
        let row = env.ctx.meta.segment(segment).expect("the caller looked it up").clone();
        let length = row.end().unwrap_or(end).since(row.start);
        let records = length.saturating_mul(limits::PRODUCER_READ_CHUNK_BYTES) / row.sealed_bytes().max(1);
        let start = Offset(end.0.saturating_sub(records.max(1))).max(row.start);
        let chunk = Self {
            segment,
            row,
            start,
            next: start,
            end,
            first_time: None,
            has_loss: false,
            attempts: Attempts::new(segment, start),
            awaits_barrier: false,
            tags,
        };
        let source = env.ctx.first_source(segment, start);
        chunk.request(env, source);
        chunk
    }

    /// Returns the frames that the event has brought, in order.
    pub(super) fn on_event<'a>(
        &mut self,
        env: &mut Env<'_>,
        event: &ChunkEvent<'a>,
    ) -> (&'a [Batch], Progress) {
        match *event {
            ChunkEvent::Read(source, response) => {
                let batches = self.accept(env.ctx, source, response);
                (batches, self.read_on(env))
            }
            // An earlier chunk has started that barrier.
            ChunkEvent::Barrier { .. } if !self.awaits_barrier => (&[], Progress::Pending),
            ChunkEvent::Barrier { confirmed: true } => (&[], self.read_on(env)),
            ChunkEvent::Barrier { confirmed: false } => (&[], Progress::Unavailable),
        }
    }

    fn accept<'a>(&mut self, ctx: &Context, source: Source, response: &'a ReplicaResponse) -> &'a [Batch] {
        let all: &[Batch] = match response {
            ReplicaResponse::Store(store::Reply::Read(batches)) => batches,
            _ => &[],
        };
        // An unsealed replica may hold batches beyond the sealed end. They are not part of the log.
        let batches = &all[..all.partition_point(|batch| batch.header.base_offset < self.end)];
        probe!("write: producer state is read beyond its frontier", batches.len() < all.len());
        if let Some((first, last)) = batches.first().zip(batches.last()) {
            self.start = self.start.min(first.header.base_offset);
            self.first_time.get_or_insert(first.header.append_time);
            self.move_to(last.header.end_offset());
        } else {
            self.attempts.record(&ctx.rt, &ctx.meta, source, response);
        }
        batches
    }

    fn read_on(&mut self, env: &mut Env<'_>) -> Progress {
        while self.next < self.end {
            if env.ctx.meta.segment(self.segment) != Some(&self.row) {
                return Progress::Outdated;
            }
            let is_confirmed = std::mem::take(&mut self.awaits_barrier);
            match env.ctx.verdict(&self.attempts) {
                Verdict::Try(source) => {
                    self.request(env, source);
                    return Progress::Pending;
                }
                Verdict::Later => return Progress::Unavailable,
                Verdict::Confirm { .. } if !is_confirmed => {
                    self.awaits_barrier = true;
                    let owner = env.ctx.meta.owner_of(self.segment.range.topic);
                    env.ctx.barriers.start(&mut env.ctx.rt, self.tags.barrier, owner);
                    return Progress::Pending;
                }
                Verdict::Confirm { until } | Verdict::Lost { until } => {
                    env.shared.dedup.lost_reads += 1;
                    self.has_loss = true;
                    self.move_to(until);
                }
            }
        }
        Progress::Complete
    }

    fn move_to(&mut self, next: Offset) {
        self.next = next;
        self.attempts = Attempts::new(self.segment, next);
    }

    fn request(&self, env: &mut Env<'_>, source: Source) {
        env.shared.dedup.reads += 1;
        let bytes_max = limits::PRODUCER_READ_CHUNK_BYTES as usize;
        let request = store::Request::Read { segment: self.segment, from: self.next, bytes_max };
        env.ctx.request_replica(source, self.tags.read, request);
    }
}
