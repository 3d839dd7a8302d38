//! Recovers idempotent producer state from the batch headers in a range's sealed segments and those of its
//! ancestors.
//!
//! Recovery is lazy. When a request cannot be classified, the node reads one more chunk, newest first, so
//! each chunk lowers the time up to which appends are unknown.
//!
//! - Append times never decrease within a range or from an ancestor to its children. A chunk's first frame
//!   therefore bounds the times of all earlier frames. Just after a rewind that does not hold, so
//!   recovery reads all that it can before any request counts as new.
//! - Only frames below a segment's sealed end count, even if a replica holds more.
//! - Each range has a budget of bytes and reads. Recovery stops when it is spent.
//! - Only a Kafka batch starts a read of an evicted segment. A native request can be refused for good instead,
//!   but a Kafka client would store its batch again.
//! - A chunk is lost only if its row is unchanged after a read barrier. Stale metadata may hide an eviction or a move.

use metadata::vnode::{Segment, Vnode};
use storage::format::batch::{Batch, Flags};
use storage::store;
use types::collections::{SortedMap, SortedSet};
use types::{
    KeySpan, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeId, SegmentId, WallTime, limits,
};

use super::table::FoundIn;
use super::{Env, Error, RangeWriter};
use crate::api::append::StoredBatch;
use crate::metadata::Catalog;
use crate::payload;
use crate::probe::probe;
use crate::replica::Source;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// Multiplies the budget for a Kafka batch that is recent, and yet older than all recovered frames.
const LIKELY_RETRY_BUDGETS: u32 = 16;
/// How far a Kafka producer's clock is taken to be ahead.
const KAFKA_CLOCK_LEAD_MS: u64 = 2000;
/// The same, for evicted segments. Eviction takes longer than this, so no new batch waits for the location.
const REMOTE_CLOCK_LEAD_MS: u64 = 60_000;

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

/// An in-flight read of `segment` from offset `from` up to its frontier.
#[derive(Clone, Debug)]
struct ChunkRead {
    /// Number of replicas that will never be able to serve this chunk.
    permanent_failures: usize,
    frontier: usize,
    segment: SegmentId,
    /// The segment's row when the read started.
    row: Segment,
    /// Every source has failed, and a read barrier was started.
    has_barrier: bool,
    from: Offset,
    tried: Vec<Source>,
    /// Offset and append time of the chunk's first frame.
    first: Option<(Offset, WallTime)>,
    /// The Kafka batches so far, with their checksums. They count only once the chunk is complete: until
    /// then, the retry of a later one would look like its producer's next batch.
    kafka: Vec<(ProducerSequence, (StoredBatch, u32))>,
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

    /// Whether a native request may read another chunk, and that could lower the bound.
    pub(super) fn has_more(&self) -> bool {
        self.has_more_within(1) && !self.needs_location()
    }

    fn needs_location(&self) -> bool {
        self.latest().is_some_and(|index| self.frontiers[index].is_remote)
    }

    /// Whether another chunk could hold the original of a Kafka batch with this largest timestamp.
    ///
    /// That is usually when the batch was made. Applications may set any other, so it only extends the search.
    pub(super) fn may_find_original(&self, timestamp: WallTime, now: WallTime, retention_ms: u64) -> bool {
        // No batch waits for the location to find a producer that has expired.
        let is_expired = self.bound().0.saturating_add(retention_ms) <= now.0;
        // A timestamp from the future, such as one in microseconds, does not say when the batch was made.
        let made_after = WallTime(timestamp.0.saturating_sub(REMOTE_CLOCK_LEAD_MS));
        let is_newer = self.bound() < made_after && made_after <= now;
        if self.needs_location() && (is_expired || is_newer) {
            return false;
        }
        let made_at = WallTime(timestamp.0.saturating_sub(KAFKA_CLOCK_LEAD_MS));
        let recent = WallTime(now.0.saturating_sub(limits::PRODUCER_IDLE_MS));
        let budgets = if made_at > recent { LIKELY_RETRY_BUDGETS } else { 1 };
        // An unreachable old segment must not block a producer of old timestamps for good. The location is
        // awaited, because it fails while all nodes are healthy.
        let gives_up = self.failed && made_at <= recent && !self.needs_location();
        // After an outage, or by a fast clock, the original is not recent. Its timestamp may be ahead too, and
        // one far in the future says nothing.
        let earliest = WallTime(timestamp.0.saturating_sub(limits::PRODUCER_IDLE_MS));
        let is_plausible = (earliest > now || self.bound() >= earliest) && !gives_up;
        ((self.is_rewound || self.bound() > recent || is_plausible) && self.has_more_within(1))
            || (self.bound() >= made_at && self.has_more_within(budgets) && !gives_up)
    }

    fn has_more_within(&self, budgets: u32) -> bool {
        let has_budget = self.reads < budgets * limits::PRODUCER_READS_MAX
            && self.bytes_read < u64::from(budgets) * limits::PRODUCER_READ_BYTES_MAX;
        has_budget && self.latest().is_some_and(|index| self.frontiers[index].bound == self.bound())
    }

    /// Whether a chunk is being read. The range's queued requests are checked again when it ends.
    pub(super) fn is_reading(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Index of the readable frontier with the latest bound, preferably a local one.
    fn latest(&self) -> Option<usize> {
        let readable = self.frontiers.iter().enumerate().filter(|(_, frontier)| !frontier.exhausted);
        readable.max_by_key(|(_, it)| (it.bound, !it.is_remote)).map(|(index, _)| index)
    }
}

/// What lies just before a frontier.
enum NextChunk {
    /// A chunk that starts at this offset of this segment.
    Read(SegmentId, Offset),
    /// The start of the range. Recovery continues in its parents.
    RangeStart,
    /// Data that is no longer stored.
    Expired,
}

/// Lost offsets hold no request. Stopping at them would refuse the first new requests after a lossy seal.
fn skip_lost_offsets(vnode: &Vnode, frontier: &Frontier) -> Offset {
    let mut end = frontier.end;
    for (_, segment) in vnode.segments_of(frontier.range).rev() {
        end = segment.end().filter(|_| segment.next_start() == Some(end)).unwrap_or(end);
        if segment.start < end {
            break;
        }
    }
    end
}

/// Whether the range's ancestors were removed, and may have held the original of a retry.
fn follows_removed_records(vnode: &Vnode, id: RangeId) -> bool {
    vnode.stored(id.topic).is_some_and(|topic| match vnode.range(id) {
        Some(range) => range.parents.is_empty() && topic.partitions_in(range.span).any(|it| it.base > 0),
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
    let Some((id, segment)) = before.filter(|(_, segment)| segment.end() >= Some(frontier.end)) else {
        return NextChunk::Expired;
    };
    let records = frontier.end.since(segment.start);
    let chunk_bytes = limits::PRODUCER_READ_CHUNK_BYTES;
    let length = segment.end().map_or(records, |end| end.since(segment.start)).max(1);
    let bytes = u128::from(segment.sealed_bytes()) * u128::from(records) / u128::from(length);
    let chunk_records = u128::from(records) * u128::from(chunk_bytes) / bytes.max(1);
    let chunk_records = u64::try_from(chunk_records).unwrap_or(u64::MAX).clamp(1, records);
    let from = Offset(frontier.end.0 - chunk_records);
    NextChunk::Read(id, from.max(segment.start))
}

impl StateRecovery {
    /// Starts reading the next chunk, unless a read is in flight.
    pub(super) fn read_next_chunk(&mut self, env: &mut Env<'_>, id: RangeId) {
        if self.pending.is_none()
            && let Some(frontier) = self.latest()
            && let NextChunk::Read(segment, from) =
                next_chunk(env.ctx.meta.state_for(id.topic), &self.frontiers[frontier])
        {
            // A folded row may stand for thousands of small segments, and each takes its own downloads.
            let row = env.ctx.meta.segment(segment).expect("the chunk is in this row");
            let segments = (env.ctx.rt.config.tier.fold_rows as u64).saturating_pow(row.fold_depth().into());
            let length = row.end().map_or(1, |end| end.since(row.start)).div_ceil(segments.max(1));
            let from = from.max(Offset(self.frontiers[frontier].end.0.saturating_sub(length)));
            self.pending = Some(ChunkRead {
                permanent_failures: 0,
                frontier,
                segment,
                row: row.clone(),
                has_barrier: false,
                from,
                tried: Vec::new(),
                first: None,
                kafka: Vec::new(),
            });
            assert!(self.send_read(env), "a segment has a replica or an upload");
        }
    }

    /// Requests the rest of the pending chunk. Returns `false` if every replica has been tried.
    fn send_read(&self, env: &mut Env<'_>) -> bool {
        let (pending, attempt) = self.pending.as_ref().zip(self.attempt).expect("a chunk is being read");
        let ChunkRead { segment, from, ref tried, .. } = *pending;
        let Some(source) = env.ctx.next_source(segment, from, tried) else { return false };
        env.shared.dedup.reads += 1;
        let request =
            store::Request::Read { segment, from, bytes_max: limits::PRODUCER_READ_CHUNK_BYTES as usize };
        env.ctx.request_replica(source, WriteIo(attempt, WriteStep::RecoverProducers), request);
        true
    }

    /// Replaces each frontier that has reached the start of its range with its parents'. Does nothing during
    /// a read.
    pub(super) fn advance_frontiers(&mut self, meta: &Catalog, id: RangeId) {
        let vnode = meta.state_for(id.topic);
        let span = vnode.range(id).map(|entry| entry.span);
        if self.pending.is_some() {
            return;
        }
        let mut pending: SortedMap<_, _> = self.frontiers.drain(..).map(|it| (it.range, it)).collect();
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
                NextChunk::Read(segment, _) => {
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
    /// Records the batches of a recovery read, or retries it on the next replica.
    pub(in crate::write::range_writer) fn on_recovery_read(
        &mut self,
        env: &mut Env<'_>,
        source: Source,
        attempt: SegmentId,
        reply: store::Reply,
    ) {
        use store::Error::{Damaged, EndOfData, NoSuchSegment};
        let is_permanent =
            matches!(reply, store::Reply::Failed(Damaged(_) | EndOfData { .. } | NoSuchSegment))
                || source.node().is_some_and(|node| env.ctx.is_node_gone(node));
        // The replica may be gone because of a swap that this node has not seen yet.
        let topic = env.ctx.meta.stored(self.id.topic);
        let may_be_swapped = matches!(reply, store::Reply::Failed(NoSuchSegment))
            && topic.is_some_and(|topic| topic.settings.is_compacted() || topic.ledgers.abort_count() > 0);
        let is_permanent = is_permanent && !may_be_swapped;
        let mut batches = if let store::Reply::Read(batches) = reply { batches } else { Vec::new() };
        let recovery = &mut self.producers.recovery;
        let Some(pending) = recovery.pending.as_mut().filter(|_| recovery.attempt == Some(attempt)) else {
            return;
        };
        // An unsealed replica may hold batches beyond the sealed end. They are not part of the log.
        let end = recovery.frontiers[pending.frontier].end;
        probe!(
            "write: producer state is read beyond its frontier",
            batches.last().is_some_and(|batch| batch.header.base_offset >= end)
        );
        batches.retain(|batch| batch.header.base_offset < end);
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            pending.tried.push(source);
            pending.permanent_failures += usize::from(is_permanent);
            return self.continue_chunk(env);
        };
        // A replica that lacked these batches may be the only one to have the next.
        if std::mem::take(&mut pending.permanent_failures) > 0 {
            pending.tried.clear();
        }
        // The location returns one block at a time, which must not shorten the search.
        recovery.reads += u32::from(source != Source::Location || pending.first.is_none());
        pending.first.get_or_insert((first.header.base_offset, first.header.append_time));
        pending.from = last.header.end_offset();
        recovery.bytes_read += batches.iter().map(|batch| batch.header.frame_len()).sum::<u64>();
        let frontier = recovery.frontiers[pending.frontier];
        pending.kafka.extend(kafka_batches(&env.ctx.meta, self.id, frontier.range, &batches));
        for removed in batches.iter().filter_map(payload::Removed::of) {
            self.producers.table.forget_until(removed.native_forgotten.min(self.producers.started_at));
            self.producers.kafka.forget_until(removed.kafka_forgotten);
        }
        let chunk_done = pending.from >= frontier.end;
        if chunk_done && let Some((end, bound)) = pending.first {
            for (sequence, batch) in pending.kafka.iter().rev() {
                self.producers.kafka.on_recovered(sequence, *batch, self.producers.started_at);
            }
            let frontier = &mut recovery.frontiers[pending.frontier];
            (frontier.end, frontier.bound) = (end.min(frontier.end), bound.min(frontier.bound));
            recovery.pending = None;
        }
        self.record_recovered_batches(&env.ctx.meta, frontier.range, &batches);
        if chunk_done {
            self.producers.recovery.advance_frontiers(&env.ctx.meta, self.id);
            return self.append_waiting(env);
        }
        self.continue_chunk(env);
    }

    /// Adds the native requests in `batches` to the table. `source` is this range or one of its ancestors.
    fn record_recovered_batches(&mut self, meta: &Catalog, source: RangeId, batches: &[Batch]) {
        let vnode = meta.state_for(self.id.topic);
        let span_of = |id: RangeId| vnode.range(id).map(|range| range.span);
        let (Some(span), Some(source_span)) = (span_of(self.id), span_of(source)) else { return };
        for header in batches.iter().map(|batch| &batch.header) {
            let producer = header.producer;
            if producer.id == 0 || header.flags.has(Flags::KAFKA) {
                continue;
            }
            let sequence = ProducerSequence {
                after: None,
                producer: ProducerId(producer.id),
                epoch: ProducerEpoch(producer.epoch),
                first: producer.first_sequence,
                resolved_below: 0,
                first_sent_at: header.append_time,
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

    pub(in crate::write::range_writer) fn on_recovery_barrier(&mut self, env: &mut Env<'_>, confirmed: bool) {
        let recovery = &mut self.producers.recovery;
        let Some(pending) = recovery.pending.as_ref().filter(|it| it.has_barrier) else { return };
        if confirmed {
            return self.continue_chunk(env);
        }
        // The retries of newer requests need not wait for another barrier.
        recovery.frontiers[pending.frontier].lower_bound(pending.row.sealed_at());
        recovery.pending = None;
        self.fail_waiting(env, Error::Unavailable);
    }

    /// Reads on. A chunk that no replica can serve is treated as expired if it is permanently lost. Otherwise
    /// the waiting requests fail with a retryable error.
    fn continue_chunk(&mut self, env: &mut Env<'_>) {
        let recovery = &mut self.producers.recovery;
        let vnode = env.ctx.meta.state_for(self.id.topic);
        // After a swap, a move, an eviction or a fold, the chunk starts again from its current row.
        if recovery.pending.take_if(|it| vnode.segment(it.segment) != Some(&it.row)).is_some() {
            return self.append_waiting(env);
        }
        if recovery.send_read(env) {
            return;
        }
        if let Some(pending) = &mut recovery.pending {
            if pending.permanent_failures > 0 && !pending.has_barrier {
                pending.has_barrier = true;
                let owner = env.ctx.meta.owner_of(self.id.topic);
                return env.ctx.barriers.start(&mut env.ctx.rt, Barrier::ProducerState(self.id), owner);
            }
            recovery.frontiers[pending.frontier].lower_bound(pending.row.sealed_at());
        }
        match recovery.pending.take().filter(|pending| {
            pending.permanent_failures > 0 && pending.permanent_failures == pending.tried.len()
        }) {
            Some(pending) => recovery.frontiers[pending.frontier].exhausted = true,
            // An unreachable old segment must not block new requests for good.
            None => (recovery.failed, recovery.is_rewound) = (true, false),
        }
        self.append_waiting(env);
        self.producers.recovery.failed = false;
    }
}

/// The idempotent Kafka batches of `source`, if that is the range `id`. A fixed topic has no ancestors.
fn kafka_batches(
    meta: &Catalog,
    id: RangeId,
    source: RangeId,
    batches: &[Batch],
) -> impl Iterator<Item = (ProducerSequence, (StoredBatch, u32))> {
    let batches = if id == source { batches } else { &[] };
    // A running producer counts from 0 in a restored copy, and its new batches would pass for retries.
    let topic = meta.stored(id.topic);
    let restored_end = topic.and_then(|it| it.restored_ends.get(&source.seq)).copied().unwrap_or_default();
    let batches = &batches[batches.partition_point(|it| it.header.base_offset < restored_end)..];
    batches.iter().filter_map(move |batch @ Batch { header, .. }| {
        let base = header.base_offset;
        let count = header.record_count;
        let time = header.append_time;
        let stored = StoredBatch { range: source.seq, base, count, time };
        Some((payload::kafka_sequence(batch)?, (stored, payload::original_kafka_checksum(batch))))
    })
}

/// Spans are aligned blocks, so they overlap only if one contains the other.
fn overlaps(a: KeySpan, b: KeySpan) -> bool {
    a.covers(b) || b.covers(a)
}
