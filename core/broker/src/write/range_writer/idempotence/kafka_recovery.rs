//! Fills a [`KafkaTable`] from the *tail* of a range: the sealed records that its producer snapshot does not cover.
//!
//! The tail is read backwards, and only as far as a batch needs. After a failover, a busy producer therefore waits
//! for one chunk, however many producers the range has. A producer is unknown only once the whole tail is read.

use metadata::vnode::{AdvanceProducers, Command, Vnode};
use storage::format::batch::Batch;
use types::{Offset, RangeId, SegmentId, UserTag, WallTime};

use super::Env;
use super::chunk::{Chunk, ChunkEvent, Progress, Tags};
use super::kafka_table::{KafkaTable, SentBatch};
use crate::context::Context;
use crate::payload;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::write::{WriteIo, WriteStep};

#[derive(Debug, Default)]
pub(super) struct KafkaProducers {
    pub(super) table: KafkaTable,
    /// The table has seen every batch from this offset on.
    known_from: Offset,
    /// Compaction may have removed the successors of the batches that were appended until then.
    forgotten_until: Option<WallTime>,
    pending: Option<Box<PendingChunk>>,
    /// Set only while the batches that have waited for an unavailable chunk are failed.
    pub(super) has_failed: bool,
}

#[derive(Debug)]
struct PendingChunk {
    ticket: u64,
    chunk: Chunk,
    /// They count only once the chunk is complete. Until then, the retry of a later one would look like its
    /// producer's next batch.
    found: Vec<Found>,
}

#[derive(Debug)]
struct Found {
    batch: SentBatch,
    base: Offset,
    time: WallTime,
}

impl Found {
    fn in_frame(frame: &Batch) -> Option<Self> {
        let sequence = payload::kafka_sequence(frame)?;
        let header = &frame.header;
        let user =
            if sequence.producer.is_transactional() { UserTag::NONE } else { UserTag(header.producer.id) };
        let checksum = payload::original_kafka_checksum(frame);
        let batch = SentBatch { sequence, user, count: header.record_count, checksum };
        Some(Self { batch, base: header.base_offset, time: header.append_time })
    }
}

impl KafkaProducers {
    /// Knows none of the records below `end` yet.
    pub(super) fn before(vnode: &Vnode, id: RangeId, end: Offset) -> Self {
        let restored_end = vnode.stored(id.topic).and_then(|topic| topic.restored_ends.get(&id.seq));
        let table = KafkaTable::new(id.seq, restored_end.copied().unwrap_or_default());
        Self { table, known_from: end, ..Self::default() }
    }

    /// Returns `false` if the table and the snapshot know every batch between them. Otherwise a chunk is being read.
    pub(super) fn read_tail(&mut self, env: &mut Env<'_>, id: RangeId) -> bool {
        if self.pending.is_none()
            && let Some((segment, end)) = self.unread(env.ctx, id)
        {
            env.shared.last_ticket += 1;
            let ticket = env.shared.last_ticket;
            let tags = Tags {
                read: WriteIo(segment, WriteStep::RecoverKafkaProducers { ticket }),
                barrier: Barrier::KafkaProducers(id, ticket),
            };
            let chunk = Chunk::read(env, segment, end, tags);
            self.pending = Some(Box::new(PendingChunk { ticket, chunk, found: Vec::new() }));
        }
        self.pending.is_some()
    }

    /// Whether [`read_tail`](Self::read_tail) would start a read.
    pub(super) fn needs_chunk(&self, ctx: &Context, id: RangeId) -> bool {
        self.pending.is_none() && self.unread(ctx, id).is_some()
    }

    /// The newest segment of the tail that has unread records, and their end.
    fn unread(&self, ctx: &Context, id: RangeId) -> Option<(SegmentId, Offset)> {
        let vnode = ctx.meta.state_for(id.topic);
        let covered_end = vnode.producers_end(id);
        if self.known_from <= covered_end {
            return None;
        }
        let mut newest_first = vnode.segments_of(id).rev();
        let (segment, row) =
            newest_first.find(|(_, row)| row.start < self.known_from && row.end() > Some(row.start))?;
        let end = row.end()?.min(self.known_from);
        // All its producers have expired. So even a segment that stays unreachable blocks nothing for good.
        let has_expired =
            ctx.rt.confirmed_age_ms(row.sealed_at()?) > Some(ctx.rt.config.kafka.producer_retention_ms);
        (end > covered_end && !has_expired).then_some((segment, end))
    }

    pub(super) fn awaits(&self, ticket: u64) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.ticket == ticket)
    }

    /// Handles an event that this [`awaits`](Self::awaits).
    pub(super) fn on_chunk_event(
        &mut self,
        env: &mut Env<'_>,
        id: RangeId,
        event: &ChunkEvent<'_>,
    ) -> Progress {
        let mut pending = self.pending.take().expect("a chunk is being read");
        if self.unread(env.ctx, id).is_none() {
            // The snapshot has caught up, and may have later batches than the chunk.
            return Progress::Outdated;
        }
        let (frames, progress) = pending.chunk.on_event(env, event);
        pending.found.extend(frames.iter().filter_map(Found::in_frame));
        let forgotten = frames.iter().filter_map(payload::Removed::of).map(|removed| removed.kafka_forgotten);
        self.forgotten_until = self.forgotten_until.max(forgotten.max());
        match progress {
            Progress::Pending => self.pending = Some(pending),
            Progress::Complete => {
                for found in pending.found.iter().rev() {
                    if Some(found.time) > self.forgotten_until {
                        self.table.on_recovered(&found.batch, found.base, found.time);
                    }
                }
                self.known_from = pending.chunk.start;
            }
            Progress::Outdated | Progress::Unavailable => {}
        }
        progress
    }

    /// The command that advances the snapshot to `end`, below which all the table's batches must be committed.
    /// `None` if that is not needed, or if a part of the tail is unread.
    pub(super) fn snapshot_update(&mut self, ctx: &Context, id: RangeId, end: Offset) -> Option<Command> {
        let vnode = ctx.meta.state_for(id.topic);
        if !vnode.awaits_producers(id, end) || self.unread(ctx, id).is_some() {
            return None;
        }
        let offsets = vnode.producers_end(id)..end;
        let changed = Box::new(self.table.changes(vnode.producer_rows(id), &offsets));
        Some(Command::AdvanceProducers(AdvanceProducers { range: id, offsets, changed }))
    }
}
