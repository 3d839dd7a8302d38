//! Recovers the state of native producers from the batch headers in a range's sealed segments and those of its
//! ancestors.
//!
//! Recovery is lazy. When a request cannot be classified, the node reads one more chunk, newest first, so
//! each chunk lowers the time up to which appends are unknown.
//!
//! - Append times never decrease within a range or from an ancestor to its children. A chunk's first frame
//!   therefore bounds the times of all earlier frames. Just after a rewind that does not hold, so
//!   recovery reads all that it can before any request counts as new.
//! - Recovery stops at lost or evicted records, and at a limit of bytes and reads. Requests from before that point
//!   are refused, and so never stored twice.

use metadata::vnode::Vnode;
use storage::format::batch::{Batch, Flags};
use types::collections::{SortedMap, SortedSet};
use types::{
    KeySpan, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeId, SegmentId, WallTime, limits,
};

use super::chunk::{Chunk, ChunkEvent, Progress, Tags};
use super::table::FoundIn;
use super::{Env, RangeWriter};
use crate::api::append::StoredBatch;
use crate::metadata::Catalog;
use crate::payload;
use crate::replica::Source;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// Recovery progress for one range. The default value means that nothing is known and nothing can be read.
#[derive(Debug)]
pub(crate) struct StateRecovery {
    frontiers: Vec<Frontier>,
    /// The ancestors with records that have had a frontier. A split and a merge make two paths to an ancestor.
    reached: SortedSet<RangeId>,
    pending: Option<ChunkRead>,
    /// The last chunk could not be read. Waiting requests fail, and the next request retries.
    failed: bool,
    /// Frames may be dated after their frontier's bound.
    is_rewound: bool,
    bytes_read: u64,
    reads: u32,
    /// The segment that started this recovery. Used to discard stale replies.
    attempt: Option<SegmentId>,
}

/// The unrecovered part of one range: everything below `end`, plus its ancestors.
#[derive(Clone, Copy, Debug)]
struct Frontier {
    range: RangeId,
    end: Offset,
    /// Upper bound on the append times in that part.
    bound: WallTime,
    /// The remaining data cannot be read, because it expired or was lost.
    exhausted: bool,
    /// Only the location has the next chunk.
    is_remote: bool,
}

impl Frontier {
    fn new(range: RangeId, end: Offset, bound: WallTime) -> Self {
        Self { range, end, bound, exhausted: false, is_remote: false }
    }

    /// A seal time bounds the append times of frames that have not been read.
    fn lower_bound(&mut self, sealed_at: Option<WallTime>) {
        if let Some(at) = sealed_at {
            self.bound = self.bound.min(at);
        }
    }
}

/// An in-flight read up to the frontier with this index.
#[derive(Debug)]
struct ChunkRead {
    frontier: usize,
    chunk: Chunk,
}

impl Default for StateRecovery {
    fn default() -> Self {
        let placeholder = RangeId { topic: types::TopicId(0), seq: types::RangeSeq(0) };
        let frontier =
            Frontier { exhausted: true, ..Frontier::new(placeholder, Offset::ZERO, WallTime(u64::MAX)) };
        Self { frontiers: vec![frontier], ..Self::complete() }
    }
}

impl StateRecovery {
    /// The state in which nothing is left to recover.
    pub(super) fn complete() -> Self {
        Self {
            frontiers: Vec::new(),
            reached: SortedSet::new(),
            pending: None,
            failed: false,
            is_rewound: false,
            bytes_read: 0,
            reads: 0,
            attempt: None,
        }
    }

    /// Starts recovery for a segment that opens at `end`. No earlier record has an append time after `bound`.
    pub(super) fn before(segment: SegmentId, end: Offset, bound: WallTime, is_rewound: bool) -> Self {
        let frontier = Frontier::new(segment.range, end, bound);
        Self { frontiers: vec![frontier], attempt: Some(segment), is_rewound, ..Self::complete() }
    }

    /// A request that was first sent by this time may be in an unrecovered frame.
    pub(super) fn unknown_until(&self) -> WallTime {
        if self.is_rewound && self.has_more() { WallTime(u64::MAX) } else { self.bound() }
    }

    /// Upper bound on the append times of all unrecovered frames.
    fn bound(&self) -> WallTime {
        self.frontiers.iter().map(|frontier| frontier.bound).max().unwrap_or_default()
    }

    /// Whether another chunk may be read, and could lower the bound.
    pub(super) fn has_more(&self) -> bool {
        let latest = self.latest().map(|index| self.frontiers[index]);
        self.reads < limits::PRODUCER_READS_MAX
            && self.bytes_read < limits::PRODUCER_READ_BYTES_MAX
            && latest.is_some_and(|frontier| frontier.bound == self.bound() && !frontier.is_remote)
    }

    /// Whether a chunk is being read. The range's queued requests are checked again when it ends.
    pub(super) fn is_reading(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.frontiers.is_empty()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Index of the readable frontier with the latest bound, preferably a local one.
    fn latest(&self) -> Option<usize> {
        let readable = self.frontiers.iter().enumerate().filter(|(_, frontier)| !frontier.exhausted);
        readable.max_by_key(|(_, frontier)| (frontier.bound, !frontier.is_remote)).map(|(index, _)| index)
    }
}

/// What lies just before a frontier.
enum NextChunk {
    /// A chunk of this segment.
    Read(SegmentId),
    /// The start of the range. Recovery continues in its parents.
    RangeStart,
    /// Data that is no longer stored.
    Expired,
}

/// Lost and jumped offsets hold no request. Stopping at them would refuse the first new requests that follow them.
fn skip_lost_offsets(vnode: &Vnode, frontier: &Frontier) -> Offset {
    let before_jump = |end: Offset| {
        let jump = end.0.checked_sub(1).and_then(|last| vnode.jump_at(frontier.range, Offset(last)));
        jump.map_or(end, |jump| jump.start)
    };
    let mut end = before_jump(frontier.end);
    for (_, segment) in vnode.segments_of(frontier.range).rev() {
        end = before_jump(segment.end().filter(|_| segment.next_start() == Some(end)).unwrap_or(end));
        if segment.start < end {
            break;
        }
    }
    end
}

/// Whether the range's ancestors were removed, and may have held the original of a retry.
fn follows_removed_records(vnode: &Vnode, id: RangeId) -> bool {
    vnode.stored(id.topic).is_some_and(|topic| match vnode.range(id) {
        Some(range) => {
            range.parents.is_empty() && topic.partitions_in(range.span).any(|partition| partition.base > 0)
        }
        None => topic.removed_offsets() > 0,
    })
}

fn next_chunk(vnode: &Vnode, frontier: &Frontier) -> NextChunk {
    if frontier.end == Offset::ZERO {
        return if follows_removed_records(vnode, frontier.range) {
            NextChunk::Expired
        } else {
            NextChunk::RangeStart
        };
    }
    let before = vnode.segments_of(frontier.range).rev().find(|(_, segment)| segment.start < frontier.end);
    match before {
        Some((id, segment)) if segment.end() >= Some(frontier.end) => NextChunk::Read(id),
        _ => NextChunk::Expired,
    }
}

impl StateRecovery {
    /// Starts reading the next chunk, unless a read is in flight.
    pub(super) fn read_next_chunk(&mut self, env: &mut Env<'_>, id: RangeId) {
        if self.pending.is_none()
            && let Some(attempt) = self.attempt
            && let Some(frontier) = self.latest()
            && let NextChunk::Read(segment) =
                next_chunk(env.ctx.meta.state_for(id.topic), &self.frontiers[frontier])
        {
            let tags = Tags {
                read: WriteIo(attempt, WriteStep::RecoverProducers),
                barrier: Barrier::ProducerState(id),
            };
            let chunk = Chunk::read(env, segment, self.frontiers[frontier].end, tags);
            self.pending = Some(ChunkRead { frontier, chunk });
        }
    }

    /// Replaces each frontier that has reached the start of its range with its parents'. Does nothing during
    /// a read.
    pub(super) fn advance_frontiers(&mut self, meta: &Catalog, id: RangeId) {
        let vnode = meta.state_for(id.topic);
        let span = vnode.range(id).map(|entry| entry.span);
        if self.pending.is_some() {
            return;
        }
        let mut pending: SortedMap<_, _> =
            self.frontiers.drain(..).map(|frontier| (frontier.range, frontier)).collect();
        // Children have higher numbers than their parents, so no range is visited twice.
        while let Some((_, mut frontier)) = pending.pop_last() {
            frontier.end = skip_lost_offsets(vnode, &frontier);
            match next_chunk(vnode, &frontier) {
                NextChunk::RangeStart if !frontier.exhausted => {
                    for &seq in vnode.range(frontier.range).into_iter().flat_map(|entry| &entry.parents) {
                        let range = RangeId { seq, ..id };
                        if let Some(parent) = vnode.range(range)
                            && span.is_some_and(|span| overlaps(span, parent.span))
                            && (parent.sealed_end == Offset::ZERO || self.reached.insert(range))
                        {
                            pending.insert(range, Frontier { range, end: parent.sealed_end, ..frontier });
                        }
                    }
                }
                NextChunk::Read(segment) => {
                    // The seal time spares new requests the location.
                    let evicted = vnode.segment(segment).filter(|row| row.is_evicted());
                    frontier.lower_bound(evicted.and_then(|row| row.sealed_at()));
                    self.frontiers.push(Frontier { is_remote: evicted.is_some(), ..frontier });
                }
                _ => {
                    // The request that opens a segment is older than that segment, and would be refused.
                    let removed = vnode.range(frontier.range).map(|row| row.removed_until);
                    frontier.lower_bound(removed.filter(|at| *at > WallTime(0)));
                    self.frontiers.push(Frontier { exhausted: true, ..frontier });
                }
            }
        }
        // Among equal bounds, `latest` takes the last, which should be the newest range.
        self.frontiers.reverse();
    }
}

impl RangeWriter {
    pub(in crate::write::range_writer) fn on_recovery_read(
        &mut self,
        env: &mut Env<'_>,
        source: Source,
        attempt: SegmentId,
        response: &ReplicaResponse,
    ) {
        if self.producers.recovery.attempt == Some(attempt) {
            self.on_native_chunk_event(env, &ChunkEvent::Read(source, response));
        }
    }

    /// Records the batches that were read. When the chunk ends, the waiting requests are checked again.
    pub(in crate::write::range_writer) fn on_native_chunk_event(
        &mut self,
        env: &mut Env<'_>,
        event: &ChunkEvent<'_>,
    ) {
        let recovery = &mut self.producers.recovery;
        let Some(mut pending) = recovery.pending.take() else { return };
        let (batches, progress) = pending.chunk.on_event(env, event);
        recovery.reads += u32::from(!batches.is_empty());
        recovery.bytes_read += batches.iter().map(|batch| batch.header.frame_len()).sum::<u64>();
        let frontier = &mut recovery.frontiers[pending.frontier];
        let source = frontier.range;
        match progress {
            Progress::Pending => recovery.pending = Some(pending),
            Progress::Outdated => {}
            Progress::Complete if pending.chunk.has_loss => {
                frontier.lower_bound(pending.chunk.row.sealed_at());
                frontier.exhausted = true;
            }
            Progress::Complete => {
                frontier.lower_bound(pending.chunk.first_time);
                frontier.end = pending.chunk.start;
            }
            Progress::Unavailable => {
                // An unreachable old segment must not block new requests for good.
                frontier.lower_bound(pending.chunk.row.sealed_at());
                recovery.is_rewound &= matches!(event, ChunkEvent::Barrier { confirmed: false });
                recovery.failed = true;
            }
        }
        for removed in batches.iter().filter_map(payload::Removed::of) {
            self.producers.table.forget_until(removed.native_forgotten.min(self.producers.started_at));
        }
        self.record_recovered_batches(&env.ctx.meta, source, batches);
        if progress != Progress::Pending {
            self.producers.recovery.advance_frontiers(&env.ctx.meta, self.id);
            self.append_waiting(env);
            self.producers.recovery.failed = false;
        }
    }

    /// Adds the native requests in `batches` to the table. `source` is this range or one of its ancestors.
    fn record_recovered_batches(&mut self, meta: &Catalog, source: RangeId, batches: &[Batch]) {
        let vnode = meta.state_for(self.id.topic);
        let span_of = |id: RangeId| vnode.range(id).map(|range| range.span);
        let (Some(span), Some(source_span)) = (span_of(self.id), span_of(source)) else { return };
        for frame in batches {
            let header = &frame.header;
            let producer = header.producer;
            if producer.id == 0 || header.flags.has(Flags::KAFKA) || payload::kafka_sequence(frame).is_some()
            {
                continue;
            }
            let sequence = ProducerSequence {
                after: None,
                producer: ProducerId(producer.id),
                epoch: ProducerEpoch(producer.epoch),
                first: producer.first_sequence,
                resolved_below: 0,
                first_sent_at: header.append_time,
                is_retry: false,
            };
            let base = header.base_offset;
            let count = header.record_count;
            let time = header.append_time;
            let batch = StoredBatch { range: source.seq, base, count, time };
            let found = if source_span.covers(span) {
                FoundIn::CoveringAncestor(batch)
            } else {
                FoundIn::PartialAncestor(source_span, batch)
            };
            // Evicting an entry from the future would otherwise lock out every producer.
            let is_rewound = self.producers.rewound_from > WallTime(0);
            let latest = if is_rewound { self.producers.started_at } else { WallTime(u64::MAX) };
            self.producers.table.record(&sequence, found, header.append_time.min(latest));
        }
    }
}

/// Spans are aligned blocks, so they overlap only if one contains the other.
fn overlaps(a: KeySpan, b: KeySpan) -> bool {
    a.covers(b) || b.covers(a)
}
