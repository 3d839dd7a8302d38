//! Recovers idempotent producer state from the batch headers in a range's sealed segments and those of its
//! ancestors.
//!
//! Recovery is lazy. When a request cannot be classified, the node reads one more chunk, newest first, so
//! each chunk lowers the time up to which appends are unknown.
//!
//! - Append times never decrease within a range or from an ancestor to its children. A chunk's first frame
//!   therefore bounds the times of all earlier frames. Just after a `time_rewind` that does not hold, so
//!   recovery reads all that it can before any request counts as new.
//! - Only frames below a segment's sealed end count, even if a replica holds more.
//! - Each range has a budget of bytes and reads. Recovery stops when it is spent.

use metadata::vnode::Vnode;
use storage::format::batch::Batch;
use storage::store;
use types::{
    KeySpan, NodeId, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeId, SegmentId, WallTime,
    limits,
};

use super::table::FoundIn;
use crate::mutants::Mutant;
use crate::node::{Node, StoreWaiter};
use crate::replica::ReplicaResponse;

/// Recovery progress for one range. The default value means that nothing is known and nothing can be read.
#[derive(Debug)]
pub(crate) struct StateRecovery {
    frontiers: Vec<Frontier>,
    pending: Option<ChunkRead>,
    /// The last chunk could not be read. Waiting requests fail, and the next request retries.
    failed: bool,
    /// Frames may be dated after their frontier's bound.
    is_rewound: bool,
    bytes_left: u64,
    reads_left: u32,
    /// Sequence number of the segment that started this recovery. Used to discard stale replies.
    attempt: u64,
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
}

/// An in-flight read of `segment` from offset `from` up to its frontier.
#[derive(Clone, Debug)]
struct ChunkRead {
    /// Number of replicas that will never be able to serve this chunk.
    permanent_failures: usize,
    frontier: usize,
    segment: SegmentId,
    from: Offset,
    tried: Vec<NodeId>,
    /// Offset and append time of the chunk's first frame.
    first: Option<(Offset, WallTime)>,
}

impl Default for StateRecovery {
    fn default() -> Self {
        let placeholder = RangeId { topic: types::TopicId(0), seq: types::RangeSeq(0) };
        let frontier =
            Frontier { range: placeholder, end: Offset::ZERO, bound: WallTime(u64::MAX), exhausted: true };
        Self { frontiers: vec![frontier], ..Self::complete() }
    }
}

impl StateRecovery {
    /// The state in which nothing is left to recover.
    pub(super) fn complete() -> Self {
        Self {
            frontiers: Vec::new(),
            pending: None,
            failed: false,
            is_rewound: false,
            bytes_left: limits::PRODUCER_READ_BYTES_MAX,
            reads_left: limits::PRODUCER_READS_MAX,
            attempt: 0,
        }
    }

    /// Starts recovery for a segment that opens at `end`. No earlier record has an append time after `bound`.
    pub(super) fn before(segment: SegmentId, end: Offset, bound: WallTime, is_rewound: bool) -> Self {
        let frontier = Frontier { range: segment.range, end, bound, exhausted: false };
        Self { frontiers: vec![frontier], attempt: segment.seq.0, is_rewound, ..Self::complete() }
    }

    /// A request that was first sent by this time may be in an unrecovered frame.
    pub(super) fn unknown_until(&self) -> WallTime {
        if self.is_rewound && self.has_more() { WallTime(u64::MAX) } else { self.bound() }
    }

    /// Upper bound on the append times of all unrecovered frames.
    fn bound(&self) -> WallTime {
        self.frontiers.iter().map(|frontier| frontier.bound).max().unwrap_or_default()
    }

    /// Whether reading another chunk is allowed and could lower the bound.
    pub(super) fn has_more(&self) -> bool {
        let has_budget = self.reads_left > 0 && self.bytes_left > 0;
        has_budget && self.latest().is_some_and(|index| self.frontiers[index].bound == self.bound())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Index of the readable frontier with the latest bound.
    fn latest(&self) -> Option<usize> {
        let readable = self.frontiers.iter().enumerate().filter(|(_, frontier)| !frontier.exhausted);
        readable.max_by_key(|(_, frontier)| frontier.bound).map(|(index, _)| index)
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

fn next_chunk(vnode: &Vnode, frontier: &Frontier) -> NextChunk {
    if frontier.end == Offset::ZERO {
        return NextChunk::RangeStart;
    }
    let before = vnode.segments_of(frontier.range).rev().find(|(_, segment)| segment.start < frontier.end);
    let Some((id, segment)) = before.filter(|(_, segment)| segment.end() >= Some(frontier.end)) else {
        return NextChunk::Expired;
    };
    let (records, chunk_bytes) = (frontier.end.since(segment.start), limits::PRODUCER_READ_CHUNK_BYTES);
    let length = segment.end().map_or(records, |end| end.since(segment.start)).max(1);
    let bytes = u128::from(segment.sealed_bytes()) * u128::from(records) / u128::from(length);
    let chunk_records = u128::from(records) * u128::from(chunk_bytes) / bytes.max(1);
    let chunk_records = u64::try_from(chunk_records).unwrap_or(u64::MAX).clamp(1, records);
    let from = Offset(frontier.end.0 - chunk_records);
    NextChunk::Read(id, from.max(segment.start))
}

impl Node {
    /// Starts reading the next chunk, unless a read is in flight.
    pub(super) fn recover_producer_chunk(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let recovery = &mut range.producers.recovery;
        if recovery.pending.is_some() || !recovery.has_more() {
            return;
        }
        let Some(index) = recovery.latest() else { return };
        if let NextChunk::Read(segment, from) =
            next_chunk(self.ctx.meta.state_for(id.topic), &recovery.frontiers[index])
        {
            recovery.pending = Some(ChunkRead {
                permanent_failures: 0,
                frontier: index,
                segment,
                from,
                tried: Vec::new(),
                first: None,
            });
            self.send_recovery_read(id);
        }
    }

    /// Replaces each frontier that has reached the start of its range with its parents'. Does nothing during
    /// a read.
    pub(super) fn advance_recovery_frontiers(&mut self, id: RangeId) {
        let skip_parents = self.ctx.config.has_mutant(Mutant::ForgetParents);
        let vnode = self.ctx.meta.state_for(id.topic);
        let span = vnode.range(id).map(|entry| entry.span);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if range.producers.recovery.pending.is_some() {
            return;
        }
        let frontiers = &mut range.producers.recovery.frontiers;
        let mut index = 0;
        while let Some(frontier) = frontiers.get(index).copied() {
            match next_chunk(vnode, &frontier) {
                _ if frontier.exhausted => index += 1,
                NextChunk::Read(..) => index += 1,
                NextChunk::Expired => frontiers[index].exhausted = true,
                NextChunk::RangeStart => {
                    frontiers.swap_remove(index);
                    let parents = vnode.range(frontier.range).map(|entry| &entry.parents[..]);
                    for seq in parents.unwrap_or_default().iter().filter(|_| !skip_parents) {
                        let parent = RangeId { topic: id.topic, seq: *seq };
                        let Some(entry) = vnode.range(parent) else { continue };
                        // After a split and a merge, an ancestor is reachable by two paths. Read it only
                        // once.
                        let is_new = frontiers.iter().all(|frontier| frontier.range != parent);
                        if is_new && span.is_some_and(|span| overlaps(span, entry.span)) {
                            let end = entry.sealed_end;
                            frontiers.push(Frontier {
                                range: parent,
                                end,
                                bound: frontier.bound,
                                exhausted: false,
                            });
                        }
                    }
                }
            }
        }
    }

    fn send_recovery_read(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get(&id) else { return };
        let recovery = &range.producers.recovery;
        let Some(ChunkRead { segment, from, tried, .. }) = &recovery.pending else { return };
        let (segment, from, attempt) = (*segment, *from, recovery.attempt);
        let Some(node) = self.next_read_replica(segment, from, tried) else {
            return self.on_recovery_read_failed(id);
        };
        self.dedup_stats.reads += 1;
        let bytes_max = usize::try_from(limits::PRODUCER_READ_CHUNK_BYTES).unwrap_or(usize::MAX);
        let waiter = StoreWaiter::ProducerRecovery { range: id, attempt };
        self.request_replica(node, waiter, store::Request::Read { segment, from, bytes_max });
    }

    /// Records the batches of a recovery read, or retries it on the next replica.
    pub(crate) fn on_recovery_read(
        &mut self,
        node: NodeId,
        id: RangeId,
        attempt: u64,
        response: ReplicaResponse,
    ) {
        let reply = response.into_store_reply();
        use store::Error::{Damaged, EndOfData, NoSuchSegment};
        let is_permanent =
            matches!(reply, store::Reply::Failed(Damaged(_) | EndOfData { .. } | NoSuchSegment))
                || self.is_node_gone(node);
        let mut batches = if let store::Reply::Read(batches) = reply { batches } else { Vec::new() };
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let recovery = &mut range.producers.recovery;
        let Some(pending) = recovery.pending.as_mut().filter(|_| recovery.attempt == attempt) else { return };
        // An unsealed replica may hold batches beyond the sealed end. They are not part of the log.
        let end = recovery.frontiers[pending.frontier].end;
        batches.retain(|batch| batch.header.base_offset < end);
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            pending.tried.push(node);
            pending.permanent_failures += usize::from(is_permanent);
            return self.send_recovery_read(id);
        };
        // A replica that lacked these batches may be the only one to have the next.
        if std::mem::take(&mut pending.permanent_failures) > 0 {
            pending.tried.clear();
        }
        pending.first.get_or_insert((first.header.base_offset, first.header.append_time));
        pending.from = last.header.end_offset();
        let bytes = batches.iter().map(|batch| batch.header.frame_len()).sum();
        recovery.bytes_left = recovery.bytes_left.saturating_sub(bytes);
        recovery.reads_left = recovery.reads_left.saturating_sub(1);
        let frontier = recovery.frontiers[pending.frontier];
        let chunk_done = pending.from >= frontier.end;
        if chunk_done && let Some((end, bound)) = pending.first {
            let frontier = &mut recovery.frontiers[pending.frontier];
            (frontier.end, frontier.bound) = (end.min(frontier.end), bound.min(frontier.bound));
            recovery.pending = None;
        }
        self.record_recovered_batches(id, frontier.range, &batches);
        if chunk_done {
            self.advance_recovery_frontiers(id);
            return self.append_waiting(id);
        }
        self.send_recovery_read(id);
    }

    /// Adds the requests in `batches` to the table of range `id`. `source` is that range or one of its
    /// ancestors.
    fn record_recovered_batches(&mut self, id: RangeId, source: RangeId, batches: &[Batch]) {
        let vnode = self.ctx.meta.state_for(id.topic);
        let span_of = |id: RangeId| vnode.range(id).map(|range| range.span);
        let (Some(span), Some(source_span)) = (span_of(id), span_of(source)) else { return };
        let found = if source_span.covers(span) {
            FoundIn::CoveringAncestor
        } else {
            FoundIn::PartialAncestor(source_span)
        };
        let Some(range) = self.ranges.get_mut(&id) else { return };
        for header in batches.iter().map(|batch| &batch.header) {
            let producer = header.producer;
            if producer.id == 0 {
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
            // Evicting an entry from the future would otherwise lock out every producer.
            let is_rewound = range.producers.rewound_from > WallTime(0);
            let latest = if is_rewound { range.producers.started_at } else { WallTime(u64::MAX) };
            range.producers.table.record(&sequence, found, header.append_time.min(latest));
        }
    }

    /// Handles a chunk that no replica could serve. If it is permanently lost, it is treated as expired.
    /// Otherwise the waiting requests fail with a retryable error.
    fn on_recovery_read_failed(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let recovery = &mut range.producers.recovery;
        match recovery.pending.take().filter(|pending| {
            pending.permanent_failures > 0 && pending.permanent_failures == pending.tried.len()
        }) {
            Some(pending) => recovery.frontiers[pending.frontier].exhausted = true,
            // An unreachable old segment must not block new requests for good.
            None => (recovery.failed, recovery.is_rewound) = (true, false),
        }
        self.append_waiting(id);
        if let Some(range) = self.ranges.get_mut(&id) {
            range.producers.recovery.failed = false;
        }
    }
}

/// Spans are aligned blocks, so they overlap only if one contains the other.
fn overlaps(a: KeySpan, b: KeySpan) -> bool {
    a.covers(b) || b.covers(a)
}
