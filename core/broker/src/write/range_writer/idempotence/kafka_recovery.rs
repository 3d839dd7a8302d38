//! Fills a [`KafkaTable`] from the *tail* of a range: the sealed records that its producer snapshot does not cover.
//!
//! The tail is read backwards, and only as far as a batch needs. After a failover, a busy producer therefore waits
//! for one chunk, however many producers the range has. A producer is unknown only once the whole tail is read,
//! unless it is one of the [`newcomers`](super::newcomers).

use metadata::vnode::{AdvanceProducers, Command, Vnode};
use peer::message::primary::Newcomer;
use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Offset, ProducerId, RangeId, SegmentId, UserTag, WallTime};

use super::Env;
use super::chunk::{Chunk, ChunkEvent, Progress, Tags};
use super::kafka_table::{KafkaTable, SentBatch};
use crate::context::Context;
use crate::payload;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// Beyond this, a range forgets its questions about producers, and asks again.
const QUESTIONS_MAX: usize = 1024;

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
    /// The last chunk was unavailable.
    is_stuck: bool,
    /// The producers that the peers were asked about, and whether one has confirmed that they are newcomers.
    questions: SortedMap<ProducerId, bool>,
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

    /// Whether the unread records are known to say nothing about the batch. If not, the peers may be asked.
    pub(super) fn may_skip_tail(&mut self, env: &mut Env<'_>, id: RangeId, batch: &SentBatch) -> bool {
        let producer = batch.sequence.producer;
        if self.unread(env.ctx, id).is_none() {
            self.questions.clear();
            return self.pending.is_none();
        }
        if producer.is_transactional() {
            // Its restored batches match no retry.
            return self.known_from <= self.table.restored_end;
        }
        let question = Newcomer { range: id, sealed_end: self.known_from, producer };
        if env.shared.newcomers.confirm(question) {
            return true;
        }
        if let Some(is_new) = self.questions.get(&producer) {
            return *is_new;
        }
        if batch.sequence.first == 0 && !self.has_failed {
            self.note_question(producer, false);
            env.shared.newcomers.ask_peers(env.ctx, question);
        }
        false
    }

    /// Handles a peer's yes.
    pub(super) fn on_newcomer(&mut self, question: Newcomer) {
        // Otherwise another primary has appended since the question.
        if self.known_from <= question.sealed_end {
            self.note_question(question.producer, true);
        }
    }

    fn note_question(&mut self, producer: ProducerId, is_new: bool) {
        if self.questions.len() >= QUESTIONS_MAX {
            self.questions.clear();
        }
        self.questions.insert(producer, is_new);
    }

    /// The segment of the tail that could not be read, if it is still needed.
    pub(super) fn unreachable_segment(&self, ctx: &Context, id: RangeId) -> Option<SegmentId> {
        self.unread(ctx, id).filter(|_| self.is_stuck).map(|(segment, _)| segment)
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
            ctx.rt.confirmed_age_ms(row.sealed_at()?) > Some(ctx.rt.config.settings().producer_retention_ms);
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
                assert!(pending.chunk.start < self.known_from, "the tail is read backwards");
                self.known_from = pending.chunk.start;
                self.is_stuck = false;
            }
            Progress::Unavailable => {
                self.is_stuck = true;
                // A question may have been lost, so the retries ask again.
                self.questions.retain(|_, is_new| *is_new);
            }
            Progress::Outdated => {}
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
