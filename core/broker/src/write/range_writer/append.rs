//! Assigns offsets and appends to the active segment. Requests queue here while no segment is open.
//!
//! - Offsets are assigned only here, and only in a segment that this process opened.
//! - A produce is acknowledged only after everything up to its end offset is durable.

use std::collections::VecDeque;
use std::ops::Range;

use storage::format::batch::{Batch, Flags, Header, Producer};
use storage::store;
use types::{Offset, Position, ProducerSequence, SegmentId, TopicId};

use super::open::on_local_replica_failed;
use super::{
    Env, Error, FollowUp, InFlightAppend, PendingAppend, RangeWriter, WriterState, data_loss, in_sync,
};
use crate::api::action::SealCause;
use crate::api::append::StoredBatch;
use crate::api::trace::TraceEvent;
use crate::context::Context;
use crate::metadata::{Catalog, retention_rules};
use crate::payload::{KeyLayout, Records, imported_header};
use crate::probe::probe;
use crate::replica::EPOCH_FIRST;
use crate::runtime::abandonment::Stage;
use crate::runtime::awaited::Waiter;
use crate::runtime::tags::write::{WriteIo, WriteStep, WriteTimer};
use crate::write::stuck;

/// A segment is compared with its topic's size budget each time it has grown by this much.
const BUDGET_CHECK_BYTES: u64 = 4096;

/// What a seal says about the appends that were in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct SealOutcome {
    /// Exclusive. The appends beyond it are not stored.
    pub(super) end: Offset,
    /// Whether a quorum is known to store the appends below `end`. If not, their outcome is unknown.
    pub(super) is_on_quorum: bool,
    /// The number of replicas that the seal guarantees.
    pub(super) replicas: usize,
}

impl RangeWriter {
    pub(super) fn append(&mut self, env: &mut Env<'_>, request: PendingAppend) {
        let requester = request.requester;
        let records = request.records.count;
        env.ctx.rt.trace(|| TraceEvent::Accepted {
            requester,
            range: self.id,
            records,
            bytes: request.bytes(),
        });
        self.rewind_if_ahead(env);
        self.roll_if_too_narrow(env, &request.records);
        self.roll_before_jump(env, &request.records);
        if request.records.transaction.is_some() && self.may_start_tracking(&env.ctx.meta) {
            // A snapshot brings a ledger without an event, and this batch must not overtake those that waited.
            self.append_waiting(env);
        }
        match self.state {
            _ if self.lacks_replicas(env.ctx) => env.complete(&request, Err(Error::Unavailable)),
            WriterState::Open(_) => {
                let deferred = self.append_deduplicated(env, request);
                self.waiting.extend(deferred);
            }
            _ if env.ctx.raft.topic_lacks_quorum(&env.ctx.meta, self.id.topic)
                || self.is_awaiting_failover() =>
            {
                env.complete(&request, Err(Error::Unavailable));
            }
            WriterState::Sealing(ref sealer) if sealer.is_stuck() => {
                env.complete(&request, Err(Error::Storage))
            }
            WriterState::CreateFailed { retry_at, .. } if retry_at > env.ctx.rt.now => {
                env.complete(&request, Err(Error::Storage));
            }
            WriterState::Stopped => env.complete(&request, Err(Error::Storage)),
            _ => self.await_segment(env, request),
        }
    }

    /// Keeps producers out of a mirror's last segment after a forced promotion.
    ///
    /// The node that admitted them may know of the promotion before this one does. The seal then follows it in the Raft
    /// log, and so makes the jump too.
    fn roll_before_jump(&mut self, env: &mut Env<'_>, records: &Records) {
        let topic = env.ctx.meta.stored(self.id.topic);
        if records.import.is_none() && topic.is_some_and(|topic| topic.is_importing()) {
            self.roll(env, SealCause::Replaced);
        } else if topic.is_some_and(|topic| topic.origin.is_some()) {
            self.roll_if_jump_is_due(env);
        }
    }

    pub(super) fn roll_if_jump_is_due(&mut self, env: &mut Env<'_>) {
        if env.ctx.meta.state_for(self.id.topic).is_jump_due(self.id) {
            self.roll(env, SealCause::Replaced);
        }
    }

    fn lacks_replicas(&self, ctx: &Context) -> bool {
        match &self.replica_set {
            Some(set) => stuck::lacks_replicas(ctx, &set.replicas),
            None => stuck::waits_for_absent_replicas(ctx, self.id),
        }
    }

    /// Queues a request last, and starts whatever must happen before a segment is open.
    fn await_segment(&mut self, env: &mut Env<'_>, request: PendingAppend) {
        self.waiting.push_back(request);
        match self.state {
            WriterState::Idle => env.follow_up(self.id, FollowUp::OpenNext),
            WriterState::CreateFailed { segment, base, .. } => self.create_segment(env, segment, base),
            WriterState::Stale { .. } => self.seal_stale_segment(env),
            WriterState::Sealing(ref sealer) if sealer.is_delegated() => {
                env.ctx.await_failover(self.id, Waiter::Producer);
            }
            _ => {}
        }
    }

    /// Appends the queued requests. Those that must wait for producer state recovery stay queued, in order.
    pub(super) fn append_waiting(&mut self, env: &mut Env<'_>) {
        self.fail_abandoned(env, Stage::Storing);
        let mut deferred = VecDeque::new();
        while self.open().is_some()
            && let Some(next) = self.waiting.pop_front()
        {
            deferred.extend(self.append_deduplicated(env, next));
        }
        probe!(
            "write: a segment fills while requests await producer state",
            !deferred.is_empty() && !self.waiting.is_empty()
        );
        deferred.append(&mut self.waiting);
        self.waiting = deferred;
    }

    pub(super) fn fail_waiting(&mut self, env: &mut Env<'_>, error: Error) {
        for request in std::mem::take(&mut self.waiting) {
            env.complete(&request, Err(error));
        }
    }

    /// Fails the queued requests that their senders may have given up.
    pub(super) fn fail_abandoned(&mut self, env: &mut Env<'_>, stage: Stage) {
        if self.waiting.iter().all(|request| request.receipt.is_none()) {
            return;
        }
        for request in std::mem::take(&mut self.waiting) {
            if request.is_abandoned(&mut env.ctx.rt, self.id, stage) {
                env.complete(&request, Err(Error::Unavailable));
            } else {
                self.waiting.push_back(request);
            }
        }
    }

    /// Has the queued requests routed again, ahead of any later request.
    pub(super) fn hand_back(&self, env: &mut Env<'_>) {
        if !self.waiting.is_empty() {
            env.shared.handed_back.insert(self.id);
        }
    }

    /// Why the open segment cannot take a request that needs `replicas_min` replicas, if it cannot.
    fn refusal_of(&self, ctx: &Context, request: &PendingAppend, replicas_min: usize) -> Option<Error> {
        let set = self.replica_set.as_ref().expect("an open segment has a replica set");
        if let Some(error) = set.append_refusal(request.bytes()) {
            return Some(error);
        }
        if set.lacks_replicas(ctx.rt.now, replicas_min) {
            return Some(Error::NotEnoughReplicas);
        }
        let import = request.records.import.as_ref()?;
        // The import has finished. After this error the importer asks for the topic's state, and learns that.
        if !ctx.meta.stored(self.id.topic).is_some_and(|topic| topic.is_importing()) {
            return Some(Error::OutOfOrder);
        }
        // An imported batch fits only at its own offset, so a retry or a second importer cannot store it twice.
        let open = self.open().expect("only an open segment takes appends");
        if import.base != open.appended_end {
            return Some(Error::OutOfOrder);
        }
        None
    }

    /// Counts records towards the range's load, and samples a key if one is due.
    fn record_load(&mut self, ctx: &mut Context, written: &Records) {
        ctx.rt.traffic.on_appended(self.id, written.records.len());
        ctx.rt.topic_traffic.on_appended(ctx.rt.wall, self.id.topic, written.count, written.records.len());
        ctx.rt.liveness.written_topics.insert(self.id.topic);
        self.meter.record_append(ctx.rt.now, written.count, written.records.len());
        if let Some(index) = self.meter.next_sample_index(ctx.rt.now, written.count) {
            self.meter.record_sample(key_position(&ctx.meta, self.id.topic, written, index));
        }
    }

    /// The header of the frame that stores `written` at the end of the open segment.
    fn next_header(&self, meta: &Catalog, written: &Records, sequence: Option<ProducerSequence>) -> Header {
        let open = self.open().expect("only an open segment takes appends");
        let len = written.records.len();
        let header = Header {
            flags: batch_flags(meta, self.id, written.encoding),
            payload_len: u32::try_from(len)
                .expect("a request's records fit in a frame, which is below 2 GiB"),
            record_count: written.count,
            base_offset: open.appended_end,
            append_time: self.appended_at,
            epoch: EPOCH_FIRST,
            producer: match &written.transaction {
                Some(step) => self.transactions.fields(step),
                None => sequence.map(|sequence| header_producer(sequence, written)).unwrap_or_default(),
            },
            payload_crc: open.seed.combine(written.crc, len as u64),
        };
        match written.import.as_deref() {
            Some(frame) => imported_header(header, *frame),
            None => header,
        }
    }

    /// Assigns offsets and sends the batch to all replicas. If `rest` is set, only those records are written,
    /// because an ancestor has the others.
    pub(super) fn append_batch(&mut self, env: &mut Env<'_>, request: PendingAppend, rest: Option<Records>) {
        let replicas_min = in_sync::replicas_min(&env.ctx.meta, self.id, &request.records);
        if let Some(error) = self.refusal_of(env.ctx, &request, replicas_min) {
            return env.complete(&request, Err(error));
        }
        let bytes = request.bytes();
        let ctx = &mut *env.ctx;
        let PendingAppend { requester, records, receipt } = request;
        let count = records.count;
        let sequence = records.native_sequence().or(records.sequence);
        let at = ctx.rt.now;
        ctx.rt.trace(|| TraceEvent::Appended { requester, range: self.id, records: count, bytes });
        let first_sent_at = sequence.map(|sequence| sequence.first_sent_at).unwrap_or_default();
        self.appended_at = self.appended_at.max(ctx.rt.wall).max(first_sent_at);
        let parts = if rest.is_some() { self.producers.batches_of(&records, None) } else { Vec::new() };
        let written = rest.unwrap_or_else(|| records.clone());
        self.record_load(ctx, &written);
        let header = self.next_header(&ctx.meta, &written, sequence);
        let open = self.state.expect_open();
        let segment = open.segment;
        let from = open.appended_end;
        let end = header.end_offset();
        assert!(open.committed_end <= from, "a committed offset is never assigned again");
        assert!(open.in_flight.back().is_none_or(|last| last.batch.end() == from), "appends leave no gap");
        assert!(from < end, "offsets only grow");
        assert!(
            open.in_flight.back().is_none_or(|last| last.batch.time <= header.append_time),
            "append times never decrease within a segment"
        );
        assert!(
            written.import.as_ref().is_none_or(|import| import.base == from),
            "an imported batch keeps its offsets"
        );
        assert!(
            self.transactions.covers(segment),
            "every append goes through its segment's transaction state"
        );
        open.appended_end = end;
        open.bytes += header.frame_len();
        let batch = StoredBatch {
            range: self.id.seq,
            base: from,
            count: header.record_count,
            time: self.appended_at,
        };
        let append = InFlightAppend {
            requester,
            count,
            bytes,
            batch,
            parts,
            replicas_min,
            at,
            records,
            receipt,
            duplicates: Vec::new(),
        };
        open.in_flight.push_back(append);
        if let Some(sequence) = &sequence {
            self.producers.on_append(sequence, &written, requester, open, batch);
        }
        let batch = Batch { header, payload: written.records };
        if written.encoding == types::Encoding::Kafka || header.flags.has(Flags::APPEND_TIME) {
            super::summary::RunningSummary::extend(&mut self.summary, segment, open.base, &batch);
        }
        if let Some(step) = &written.transaction {
            self.transactions.on_append(step, &batch, open.committed_end);
        }
        // Send to the followers first, so that the network round trip overlaps with the local write.
        let set = self.replica_set.as_mut().expect("an open segment has a replica set");
        assert_eq!(set.segment, segment, "a batch goes to the replicas of its own segment");
        set.replicate(ctx, &batch);
        let local = ctx.rt.config.node;
        let tag = WriteIo(segment, WriteStep::Append { from, end });
        ctx.replicas.append(&mut ctx.rt, &ctx.meta, local, tag, batch);
        self.roll_if_full(env, header.frame_len());
    }

    fn roll_if_full(&mut self, env: &mut Env<'_>, grown_by: u64) {
        let open = self.state.expect_open();
        let config = &env.ctx.rt.config;
        if open.bytes == grown_by
            && let Some(age) = retention_rules::own_segment_age(&env.ctx.meta, config, self.id.topic)
        {
            env.ctx.rt.timers.set(WriteTimer::RollByAge(self.id), open.opened_at.plus(age));
        }
        let is_full = open.bytes >= config.segment_bytes
            || self.transactions.is_full()
            || self.producers.is_segment_full()
            // Compressed or Kafka records could otherwise exceed the offset gap that `data_loss` reserves.
            || open.appended_end.since(open.base) >= data_loss::records_max(config.segment_bytes)
            // Resolving the topic's policy for every small append would be too slow.
            || open.bytes % BUDGET_CHECK_BYTES < grown_by
                && retention_rules::roll_limits(&env.ctx.meta, config, self.id.topic).is_some_and(|(_, max)| open.bytes > max);
        if is_full {
            self.drain_segment(env, SealCause::Size);
        } else if open.is_nearly_full(config.segment_bytes) {
            open.prepare_next(env.ctx);
        }
    }

    /// Seals a segment that reached its roll limits. An empty one stays open, since it has nothing to expire.
    pub(super) fn roll_if_aged(&mut self, env: &mut Env<'_>) {
        let WriterState::Open(open) = &mut self.state else { return };
        if open.has_deleted_records(&env.ctx.meta)
            && env.ctx.rt.now.since(open.opened_at) >= retention_rules::rewrite_delay(&env.ctx.rt.config)
        {
            self.roll(env, SealCause::Age);
            return;
        }
        let Some((age, bytes)) =
            retention_rules::roll_limits(&env.ctx.meta, &env.ctx.rt.config, self.id.topic)
        else {
            return;
        };
        if open.is_near_age_limit(env.ctx.rt.now, age) {
            open.prepare_next(env.ctx);
        }
        if open.bytes > 0 && env.ctx.rt.now.since(open.opened_at) >= age {
            self.roll(env, SealCause::Age);
        } else if open.bytes > bytes {
            self.roll(env, SealCause::Size);
        }
    }

    /// Handles the local store's result for the appends in `offsets`. Successes arrive in order.
    pub(super) fn on_append_completed(
        &mut self,
        env: &mut Env<'_>,
        segment: SegmentId,
        offsets: Range<Offset>,
        reply: store::Reply,
    ) {
        if self.segment() != Some(segment) {
            return;
        }
        // A writer that took the segment over as stale did not send this append.
        if self.replica_set.is_none() {
            return;
        }
        let cause = match reply {
            store::Reply::Appended { .. } => return self.on_local_synced(env, offsets),
            store::Reply::Failed(store::Error::Fenced { .. } | store::Error::Sealed { .. })
                if !self.has_followers() =>
            {
                return self.on_only_replica_fenced(env, offsets.start);
            }
            // Of the other errors, only this one guarantees that nothing was written.
            store::Reply::Failed(store::Error::Overloaded) => Error::Overloaded,
            store::Reply::Failed(error) => {
                on_local_replica_failed(env, &error);
                Error::Storage
            }
            reply => unreachable!("unexpected reply to an append: {reply:?}"),
        };
        // Followers may still store these appends, in which case the seal decides their outcome.
        if !self.has_followers()
            && let Some((in_flight, _)) = self.state.progress_mut()
        {
            let first = in_flight.partition_point(|append| append.batch.base < offsets.start);
            let last = in_flight.partition_point(|append| append.batch.base < offsets.end);
            for append in in_flight.drain(first..last) {
                env.complete_append(self.id, &append, Err(cause));
            }
        }
        self.abandon_segment(env);
    }

    /// A failover has fenced the replica, which takes nothing from `end` on. Those appends go to the next segment.
    fn on_only_replica_fenced(&mut self, env: &mut Env<'_>, end: Offset) {
        if let Some((in_flight, _)) = self.state.progress_mut() {
            let first = in_flight.partition_point(|append| append.batch.base < end);
            let refused = in_flight.split_off(first);
            self.resolve_in_flight(env, refused, SealOutcome { end, is_on_quorum: true, replicas: 1 });
        }
        self.abandon_segment(env);
    }

    /// Resolves in-flight appends after a seal. Those below the sealed end complete, and the rest are
    /// requeued first for the next segment.
    pub(super) fn resolve_in_flight(
        &mut self,
        env: &mut Env<'_>,
        in_flight: VecDeque<InFlightAppend>,
        seal: SealOutcome,
    ) {
        let end = seal.end;
        let mut retries = VecDeque::new();
        let mut resolved_end = Offset::ZERO;
        for append in in_flight {
            assert!(resolved_end <= append.batch.base, "appends are resolved in the order of their offsets");
            resolved_end = append.batch.end();
            probe!("write: a seal decides that an append is stored", append.batch.end() <= end);
            let result = if append.batch.end() <= end && seal.replicas < append.replicas_min {
                Err(Error::NotEnoughReplicasAfterAppend)
            } else if append.batch.end() <= end {
                if seal.is_on_quorum { Ok(()) } else { Err(Error::NoQuorum) }
            } else if env.ctx.meta.is_range_active(self.id) {
                assert!(resolved_end > end, "a stored append is never retried");
                let InFlightAppend { requester, records, receipt, .. } = append;
                retries.push_back(PendingAppend { requester, records, receipt });
                probe!("write: a duplicate is retried with its original", !append.duplicates.is_empty());
                retries.extend(append.duplicates);
                continue;
            } else {
                // Later requests may already be in the child ranges, so a retry could reorder records.
                probe!("write: a retired range is sealed without an append");
                Err(Error::Unavailable)
            };
            env.complete_append(self.id, &append, result);
        }
        probe!(
            "write: a retry is queued before waiting requests",
            !retries.is_empty() && !self.waiting.is_empty()
        );
        let has_retries = !retries.is_empty();
        retries.append(&mut self.waiting);
        self.waiting = retries;
        if has_retries {
            self.fail_abandoned(env, Stage::Rerouting);
        }
    }
}

/// The hash slot of a sampled record, if it has a key.
fn key_position(meta: &Catalog, topic: TopicId, records: &Records, index: usize) -> Option<Position> {
    records.sample_key(KeyLayout::of(meta.stored(topic)?), index)
}

/// The producer fields of a batch header. A Kafka batch has its producer id in the payload.
fn header_producer(sequence: ProducerSequence, records: &Records) -> Producer {
    let id = if records.encoding == types::Encoding::Kafka { records.user.0 } else { sequence.producer.0 };
    Producer { id, epoch: sequence.epoch.0, first_sequence: sequence.first }
}

fn batch_flags(meta: &Catalog, range: types::RangeId, encoding: types::Encoding) -> Flags {
    let mut flags = Flags::of(encoding);
    if meta.config(range.topic).uses_append_time {
        flags = flags.with(Flags::APPEND_TIME);
    }
    let needs_mark = range.seq.0 > 0
        && !flags.has(Flags::KAFKA)
        && meta.stored(range.topic).is_some_and(metadata::vnode::Topic::is_fixed);
    if needs_mark { flags.with(Flags::PARTITION) } else { flags }
}
