//! Deduplicates the requests of idempotent producers.
//!
//! The primary keeps a [`table`] of recent requests per range, and rebuilds it on demand from earlier
//! segments with [`state_recovery`]. The range writer consults it before every append.
//!
//! - A request is checked only while its range has an open segment, against everything in the range and its
//!   ancestors.
//! - A request that is neither a known duplicate nor provably new is refused.
//! - A request that names a predecessor is appended after that predecessor or not at all.
//! - A duplicate gets the outcome and the offsets of the original, and waits for it if necessary.
//!
//! Kafka batches do not say when they were first sent, so one whose producer is unknown must be appended. A range
//! therefore remembers all its Kafka producers, in a snapshot in its metadata. The primary's [`kafka_table`] has
//! what has changed since. [`kafka_recovery`] rebuilds that, [`snapshots`] adds it to the snapshot if the primary
//! has failed, and [`kafka_limit`] bounds both.
//!
//! The table has a *horizon*: every batch that it lacks was appended at or before that time. No batch gets an append
//! time before its `first_sent_at`. So a request that is absent, and was first sent after the horizon, has never been
//! appended. Clock skew and pauses can cause a refusal, but not a duplicate. A new primary's horizon is the opening of
//! its segment, and it reads earlier segments backwards to lower it.
//!
//! - A range treats its ancestors' batches as its own. After a merge, only one parent may have stored its sub-batch,
//!   and the child appends the other. Records without a key are routed by producer and sequence, so every retry agrees.
//! - A producer whose clock is ahead can advance append times by up to a day.
//! - For a while after a clock is corrected, a primary recovers its history before any request counts as new.
//! - A retry of a batch that was lost with a majority of its replicas is appended again.
//!
//! A segment is not deleted, compacted or evicted before the snapshot covers it, unless it is older than the producers'
//! retention. If its records are lost first, their producer's next batch can get `OUT_OF_ORDER_SEQUENCE_NUMBER`.

mod chunk;
mod kafka_limit;
mod kafka_recovery;
mod kafka_table;
mod newcomers;
mod producer_map;
mod quorum;
mod snapshots;
mod state_recovery;
mod table;

use std::task::Poll;

use metadata::vnode::Segment;
use types::collections::SortedSet;
use types::{
    Encoding, KeySpan, Offset, ProducerSequence, RangeId, SegmentId, SegmentSeq, TopicId, WallTime, limits,
};

pub(crate) use self::chunk::ChunkEvent;
use self::chunk::Progress;
pub(super) use self::kafka_limit::KafkaLimit;
use self::kafka_recovery::KafkaProducers;
use self::kafka_table::{SentBatch, Status};
pub(super) use self::newcomers::Newcomers;
pub(crate) use self::quorum::AwaitedSeal;
pub(super) use self::quorum::QuorumChecks;
pub(super) use self::snapshots::SnapshotScans;
use self::state_recovery::StateRecovery;
use self::table::{ProducerTable, RequestStatus};
use super::transactions::TRY_LATER;
use super::{Env, Error, OpenSegment, PendingAppend, RangeWriter, Ranges, append_times};
use crate::api::append::StoredBatch;
use crate::api::kafka::fetch::ActiveProducer;
use crate::api::trace::Requester;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::payload::{KeyLayout, Records, kafka_checksum};
use crate::probe::probe;
use crate::runtime::scan::STEP_PAUSE;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::write::WriteTimer;

/// The deduplication state of one range.
#[derive(Debug, Default)]
pub(crate) struct ProducerState {
    table: ProducerTable,
    kafka: KafkaProducers,
    recovery: StateRecovery,
    /// The latest segment whose appends all went through this table.
    last: Option<SegmentId>,
    /// When the table was last emptied. No recovered request counts as later.
    pub(crate) started_at: WallTime,
    /// The time from which the range's append times went back, or zero.
    pub(crate) rewound_from: WallTime,
}

impl ProducerState {
    pub(super) fn native_requests(&self) -> usize {
        self.table.len().1
    }

    /// The numbers of tracked producers and requests.
    pub(crate) fn len(&self) -> (usize, usize) {
        let native = self.table.len();
        let kafka = self.kafka.table.len();
        (native.0 + kafka.0, native.1 + kafka.1)
    }

    pub(super) fn is_segment_full(&self) -> bool {
        self.kafka.table.is_segment_full()
    }

    fn classify(&self, sequence: &ProducerSequence) -> RequestStatus {
        self.table.classify(sequence, self.recovery.unknown_until())
    }

    /// Whether all frames are recovered, and none from the future is evicted. Those count as of `started_at`.
    fn has_whole_history(&self) -> bool {
        self.recovery.is_complete() && self.table.horizon() < self.started_at
    }

    /// The parts of a request that are in the parents of a merge, and then `last`.
    pub(super) fn batches_of(&self, records: &Records, last: Option<StoredBatch>) -> Vec<StoredBatch> {
        let native = records.native_sequence();
        native.iter().flat_map(|sequence| self.table.parts_of(sequence)).chain(last).collect()
    }

    /// Looks up again a request that is being appended, whichever path has admitted it.
    #[cfg(any(test, feature = "test-hooks"))]
    fn check_is_new(&self, sequence: &ProducerSequence, records: &Records) {
        if records.encoding == Encoding::Kafka {
            let status = self.kafka.table.classify_known(&sent_batch(*sequence, records));
            assert!(
                matches!(status, None | Some(Status::New)),
                "a known producer appends only its next batch"
            );
        } else {
            let status = self.classify(sequence);
            assert!(
                matches!(status, RequestStatus::New | RequestStatus::PartlyStored(_)),
                "only a request that is provably new is appended"
            );
            assert!(
                !self.table.is_out_of_order(sequence),
                "a request is appended only after its predecessor"
            );
        }
    }

    /// Records a request that was appended as `batch`.
    pub(crate) fn on_append(
        &mut self,
        sequence: &ProducerSequence,
        records: &Records,
        requester: Requester,
        open: &OpenSegment,
        batch: StoredBatch,
    ) {
        #[cfg(any(test, feature = "test-hooks"))]
        self.check_is_new(sequence, records);
        self.last = Some(open.segment);
        match records.encoding {
            Encoding::Native(_) => self.table.on_append(sequence, batch),
            Encoding::Kafka => {
                let via = if let Requester::Peer { node, .. } = requester { Some(node) } else { None };
                let committed = open.base..open.committed_end;
                self.kafka.table.on_append(&sent_batch(*sequence, records), batch, via, &committed);
            }
        }
    }
}

impl RangeWriter {
    /// Prepares the producer state for a segment that opens at `base`.
    ///
    /// Requests that were in flight but not stored are dropped. If another primary has appended since, the
    /// state must be recovered from the log.
    pub(super) fn init_producer_state(&mut self, ctx: &Context, segment: SegmentId, base: Offset) {
        let producers = &mut self.producers;
        let ends_at_base = |last: SegmentId| {
            SegmentSeq(last.seq.0 + 1) == segment.seq
                || ctx.meta.segment(last).and_then(Segment::end) == Some(base)
        };
        if producers.last.replace(segment).is_some_and(ends_at_base) {
            // The appends that a lossy failover dropped are in its gap, and so below `base`.
            let rows = ctx.meta.state_for(self.id.topic).segments_of(self.id);
            let previous = rows.rev().map(|(_, row)| row).find(|row| row.start < base);
            let lossy = previous.filter(|row| row.lost() >= limits::RESERVED_OFFSETS_MIN);
            let base = lossy.and_then(Segment::end).unwrap_or(base);
            producers.kafka.table.truncate(base);
            #[cfg(any(test, feature = "test-hooks"))]
            producers.kafka.table.check_invariants(base);
            return producers.table.truncate(base);
        }
        probe!("write: another primary has outdated the producer table", producers.len().1 > 0);
        // No record below `base` is later than both the range's append time and this segment's registration.
        // A later bound would refuse the producers of nodes with slower clocks, which date them from it.
        let registered_at = ctx.meta.segment(segment).map_or(ctx.rt.wall, |entry| entry.opened_at);
        let bound = self.appended_at.max(registered_at.min(ctx.rt.wall));
        let rewind = append_times::find_rewind(ctx, self.id, bound).unwrap_or_default();
        producers.started_at = bound;
        producers.rewound_from = rewind.from;
        producers.table = ProducerTable::default();
        producers.kafka = KafkaProducers::before(ctx.meta.state_for(self.id.topic), self.id, base);
        producers.recovery = StateRecovery::before(segment, base, bound, rewind.is_recent);
        producers.recovery.advance_frontiers(&ctx.meta, self.id);
    }

    /// Appends a request to the open segment unless it is a duplicate. Returns it if it must wait for
    /// producer state recovery, or for its transaction.
    pub(super) fn append_deduplicated(
        &mut self,
        env: &mut Env<'_>,
        request: PendingAppend,
    ) -> Option<PendingAppend> {
        if let Some(step) = &request.records.transaction {
            let Poll::Ready(admitted) = self.admit_step(env, request.requester, step) else {
                return Some(request);
            };
            if let Err(error) = admitted {
                env.complete(&request, Err(error));
                return None;
            }
        }
        let wall = env.ctx.rt.wall;
        let producers = &self.producers;
        match request.records.native_sequence().or(request.records.sequence) {
            Some(sequence) if request.records.encoding == Encoding::Kafka => {
                return self.deduplicate_kafka(env, sequence, request);
            }
            Some(sequence) if sequence.first_sent_at > self.latest_send_time(wall) => {
                env.shared.dedup.clock_ahead += 1;
                env.complete(&request, Err(Error::ClockAhead(wall.0)));
            }
            Some(sequence)
                if sequence.is_retry
                    || !producers.table.is_next(&sequence, producers.recovery.unknown_until()) =>
            {
                return self.deduplicate(env, sequence, request);
            }
            _ => self.append_batch(env, request, None),
        }
        None
    }

    /// Looks a request up. One whose time proves nothing counts as forgotten, so that recovery reads on.
    fn status_of(&mut self, ctx: &Context, sequence: &ProducerSequence) -> RequestStatus {
        let mut status = self.producers.classify(sequence);
        if status == RequestStatus::Forgotten {
            // Recovery may have reached the start of a range, or the unread segments may have expired.
            self.producers.recovery.advance_frontiers(&ctx.meta, self.id);
            status = self.producers.classify(sequence);
        }
        if sequence.is_retry
            && matches!(status, RequestStatus::New | RequestStatus::PartlyStored(_))
            && !self.producers.has_whole_history()
            && append_times::may_precede_rewind(ctx, self.id, sequence.first_sent_at)
        {
            return RequestStatus::Forgotten;
        }
        status
    }

    /// Fails unless every sealed segment that may hold the request's original is known to be on a quorum.
    fn check_original(
        &self,
        env: &mut Env<'_>,
        sequence: &ProducerSequence,
        status: &RequestStatus,
    ) -> Result<(), Error> {
        let mut replicated = Ok(());
        // A failed check asks the segment's replicas, so go on to ask those of all segments at once.
        for segment in segments_with_original(&env.ctx.meta, self.id, sequence, status) {
            let checked = env.shared.quorum_checks.check(env.ctx, self.id, segment);
            replicated = replicated.and(checked);
        }
        replicated
    }

    /// Appends the records of a retry that lie outside `spans`, whose records the ancestors store.
    fn append_rest(&mut self, env: &mut Env<'_>, request: PendingAppend, spans: &[KeySpan]) {
        match records_outside(&env.ctx.meta, self.id.topic, &request.records, spans) {
            Some(rest) if rest.count == 0 => {
                env.shared.dedup.duplicates += 1;
                env.complete(&request, Ok(self.producers.batches_of(&request.records, None)));
            }
            Some(rest) => {
                probe!("write: an ancestor has part of a retried request");
                env.shared.dedup.partial_duplicates += 1;
                self.append_batch(env, request, Some(rest));
            }
            None => env.complete(&request, Err(Error::NoSuchTopic)),
        }
    }

    /// The slow path, for a request that is not simply its producer's next one.
    fn deduplicate(
        &mut self,
        env: &mut Env<'_>,
        sequence: ProducerSequence,
        request: PendingAppend,
    ) -> Option<PendingAppend> {
        let status = self.status_of(env.ctx, &sequence);
        let replicated = self.check_original(env, &sequence, &status);
        probe!("write: a duplicate's original is not known to be on a quorum", replicated.is_err());
        if let Err(error) = replicated {
            env.complete(&request, Err(error));
            return None;
        }
        let stats = &mut env.shared.dedup;
        let recovery = &mut self.producers.recovery;
        match status {
            RequestStatus::New | RequestStatus::PartlyStored(_)
                if self.producers.table.is_out_of_order(&sequence) =>
            {
                // The predecessor may be waiting for that read. A refusal would make the producer resend its
                // whole window, one request at a time.
                if recovery.is_reading() {
                    probe!("write: a request waits with its predecessor for producer state");
                    return Some(request);
                }
                probe!("write: a request arrives without its predecessor");
                env.complete(&request, Err(Error::OutOfOrder));
            }
            RequestStatus::New => self.append_batch(env, request, None),
            RequestStatus::Stored(original) => {
                stats.duplicates += 1;
                env.complete(&request, Ok(self.producers.batches_of(&request.records, Some(original))));
            }
            RequestStatus::Appended(original) => {
                stats.duplicates += 1;
                self.wait_for_original(env, original, request);
            }
            RequestStatus::PartlyStored(spans) => self.append_rest(env, request, &spans),
            RequestStatus::Fenced => {
                stats.fenced += 1;
                env.complete(&request, Err(Error::Fenced));
            }
            RequestStatus::Forgotten if recovery.has_failed() => {
                stats.unreadable += 1;
                env.complete(&request, Err(Error::Unavailable));
            }
            RequestStatus::Forgotten if recovery.has_more() => {
                recovery.read_next_chunk(env, self.id);
                return Some(request);
            }
            RequestStatus::Forgotten | RequestStatus::Resolved => {
                stats.forgotten += 1;
                env.complete(&request, Err(Error::ProducerForgotten));
            }
        }
        None
    }

    fn deduplicate_kafka(
        &mut self,
        env: &mut Env<'_>,
        sequence: ProducerSequence,
        request: PendingAppend,
    ) -> Option<PendingAppend> {
        let batch = sent_batch(sequence, &request.records);
        let kafka = &mut self.producers.kafka;
        let status = match kafka.table.classify_known(&batch) {
            Some(status) => status,
            None => {
                let needs_tail = !kafka.may_skip_tail(env, self.id, &batch);
                if needs_tail && kafka.has_failed {
                    env.shared.dedup.unreadable += 1;
                    env.complete(&request, Err(TRY_LATER));
                    return None;
                }
                if needs_tail && kafka.read_tail(env, self.id) {
                    return Some(request);
                }
                let vnode = env.ctx.meta.state_for(self.id.topic);
                if vnode.producers_end(self.id) > self.state.expect_open().base {
                    // The segment was sealed elsewhere, and the snapshot may have batches that follow it.
                    env.complete(&request, Err(Error::Unavailable));
                    return None;
                }
                kafka.table.classify(&batch, vnode.producer_rows(self.id))
            }
        };
        let stats = &mut env.shared.dedup;
        match status {
            Status::NewProducer => {
                if env.shared.kafka_limit.admit(env.ctx, batch.user) {
                    self.append_batch(env, request, None);
                } else {
                    env.complete(&request, Err(Error::TableFull));
                }
            }
            Status::New => self.append_batch(env, request, None),
            Status::Duplicate(original) => {
                stats.duplicates += 1;
                let at = env.ctx.meta.state_for(self.id.topic).segment_at(self.id, original.base);
                let sealed = at
                    .filter(|(_, row)| row.start <= original.base && !row.is_active())
                    .map(|(segment, _)| segment);
                probe!("kafka: a duplicate's original is in a sealed segment", sealed.is_some());
                if let Some(segment) = sealed
                    && let Err(error) = env.shared.quorum_checks.check(env.ctx, self.id, segment)
                {
                    env.complete(&request, Err(error));
                } else {
                    self.wait_for_original(env, original, request);
                }
            }
            Status::Fenced => {
                probe!("kafka: a batch arrives after its producer's next epoch");
                stats.fenced += 1;
                env.complete(&request, Err(Error::Fenced));
            }
            Status::Early => {
                probe!("kafka: a batch arrives without its predecessor");
                env.complete(&request, Err(Error::OutOfOrder));
            }
            Status::WrongSequence => env.complete(&request, Err(Error::WrongSequence)),
        }
        None
    }

    /// The segment for lack of which the range refuses Kafka producers that may have written to it.
    pub(crate) fn unreachable_tail(&self, ctx: &Context) -> Option<SegmentId> {
        self.producers.kafka.unreachable_segment(ctx, self.id)
    }

    fn on_kafka_chunk_event(&mut self, env: &mut Env<'_>, ticket: u64, event: &ChunkEvent<'_>) {
        let kafka = &mut self.producers.kafka;
        if !kafka.awaits(ticket) {
            return;
        }
        let progress = kafka.on_chunk_event(env, self.id, event);
        if progress != Progress::Pending {
            kafka.has_failed = progress == Progress::Unavailable;
            self.append_waiting(env);
            self.producers.kafka.has_failed = false;
        }
    }

    /// Follows the proposal to seal a segment whose appends, up to `end`, are all committed.
    pub(super) fn propose_producers(&mut self, ctx: &mut Context, end: Offset) {
        if let Some(update) = self.producers.kafka.snapshot_update(ctx, self.id, end) {
            ctx.propose(&update, Proposal::Ignore);
        }
    }

    /// Completes a duplicate together with its original.
    fn wait_for_original(&mut self, env: &mut Env<'_>, original: StoredBatch, request: PendingAppend) {
        let on_quorum = self.answered_end();
        let open = self.state.expect_open();
        let end = original.end();
        // The followers can commit an append before the local fsync raises the high watermark.
        if end <= open.committed_end.max(on_quorum.unwrap_or_default()) {
            assert!(
                open.in_flight.front().is_none_or(|oldest| end <= oldest.batch.base),
                "a duplicate is never answered before its original"
            );
            let needed = super::in_sync::replicas_min(&env.ctx.meta, self.id, &request.records);
            if end > open.base && self.replica_set.as_ref().is_some_and(|set| !set.is_stored_on(needed, end))
            {
                return env.complete(&request, Err(Error::NotEnoughReplicasAfterAppend));
            }
            return env.complete(&request, Ok(self.producers.batches_of(&request.records, Some(original))));
        }
        probe!("write: a duplicate waits for its original");
        let index = open.in_flight.binary_search_by_key(&end, |append| append.batch.end());
        let found = index.ok().filter(|index| open.in_flight[*index].batch == original);
        let Some(index) = found else {
            // Only this node's appends get here from the native table. The Kafka table also has what peers, disks and
            // the metadata have supplied, and that may name offsets which no append has.
            assert_eq!(request.records.encoding, Encoding::Kafka, "an uncommitted original is in flight");
            return env.complete(&request, Err(Error::Storage));
        };
        open.in_flight[index].duplicates.push(request);
    }
}

fn sent_batch(sequence: ProducerSequence, records: &Records) -> SentBatch {
    SentBatch {
        sequence,
        user: records.user,
        count: records.count,
        checksum: kafka_checksum(&records.records),
    }
}

/// The sealed segments that may contain the original of a duplicate request.
fn segments_with_original(
    meta: &Catalog,
    id: RangeId,
    sequence: &ProducerSequence,
    status: &RequestStatus,
) -> Vec<SegmentId> {
    let mut found = Vec::new();
    let vnode = || meta.state_for(id.topic);
    match status {
        RequestStatus::New | RequestStatus::Resolved | RequestStatus::Fenced | RequestStatus::Forgotten => {
            return found;
        }
        RequestStatus::Appended(original) => {
            let at = vnode().segment_at(id, Offset(original.end().0 - 1));
            found.extend(at.filter(|(_, entry)| !entry.is_active()).map(|(segment, _)| segment));
        }
        RequestStatus::Stored(_) | RequestStatus::PartlyStored(_) => {}
    }
    // A recovered request may be spread over several batches, so consider every segment sealed since it was
    // first sent.
    let sealed_after_send = |(_, entry): &(_, &Segment)| entry.sealed_at() >= Some(sequence.first_sent_at);
    let parents = |range| vnode().range(range).into_iter().flat_map(|entry| entry.parents.iter().copied());
    let mut pending: SortedSet<_> = parents(id).collect();
    if matches!(status, RequestStatus::Stored(_)) {
        pending.insert(id.seq);
    }
    // Children have higher numbers than their parents, so no range is visited twice.
    while let Some(seq) = pending.pop_last() {
        let range = RangeId { seq, ..id };
        // Skip empty segments. Their seal time may come from any clock and does not bound earlier
        // segments.
        let has_records = |(_, entry): &(_, &Segment)| entry.end().is_some_and(|end| end > entry.start);
        let sealed = vnode().segments_of(range).rev().filter(has_records);
        found.extend(sealed.take_while(sealed_after_send).map(|(segment, _)| segment));
        pending.extend(parents(range));
    }
    found
}

/// The records whose keys are outside `spans`, or `None` if the topic was deleted.
fn records_outside(meta: &Catalog, topic: TopicId, records: &Records, spans: &[KeySpan]) -> Option<Records> {
    let metadata = meta.stored(topic)?;
    let keyless = records.sequence?.keyless_position(metadata.keyspace, metadata.key_hash);
    records.outside(spans, KeyLayout::of(metadata), keyless).ok()
}

impl Ranges {
    pub(in crate::write) fn kafka_producers(&self, meta: &Catalog, id: RangeId) -> Vec<ActiveProducer> {
        let rows = meta.state_for(id.topic).producer_rows(id).iter();
        let stored = rows.filter_map(|row| Some(kafka_table::Producer::decode(row)?.describe(row.key())));
        stored
            .chain(self.get(id).into_iter().flat_map(|range| range.producers.kafka.table.describe()))
            .collect()
    }

    /// Drops the idle producers of these ranges. The last step evicts more if the node exceeds its limit.
    pub(super) fn expire_native_producers(&mut self, ctx: &mut Context, ids: &[RangeId], is_last: bool) {
        let mut requests = std::mem::take(&mut self.producer_requests);
        for id in ids {
            let range = self.writers.get_mut(id).expect("the range was listed in this step");
            let idle_cutoff = range.appended_at.max(ctx.rt.wall).0.saturating_sub(limits::PRODUCER_IDLE_MS);
            range.producers.table.evict_until(WallTime(idle_cutoff));
            requests += range.producers.table.len().1;
        }
        if !is_last {
            self.producer_requests = requests;
            return;
        }
        if !self.age_pass.is_round {
            if requests + self.shared.idle_producer_requests > ctx.rt.config.budget.producer_requests {
                self.age_pass.pace.wake();
                ctx.rt.after(STEP_PAUSE, WriteTimer::CheckAges);
            }
            return;
        }
        self.shared.idle_producer_requests = requests;
        while requests > ctx.rt.config.budget.producer_requests {
            // Evict from the largest tables, so that a flood of producer ids hurts only its own topics.
            let largest = self.writers.values().map(|range| range.producers.table.len().1).max().unwrap_or(0);
            let before = requests;
            requests = 0;
            for range in self.writers.values_mut() {
                if range.producers.table.len().1 > largest / 2 {
                    range.producers.table.evict_oldest();
                }
                requests += range.producers.table.len().1;
            }
            if requests == before {
                return;
            }
        }
    }
}
