//! Copies records from one replica to another.
//!
//! Batches are forwarded unchanged, with bounded read size and appends in flight. The target checks each
//! batch's offset against its own end.
//!
//! A backfill runs on the node that wants the copy. If it has an `order_priority`, the records do not pass through that
//! node: it orders the target to run a backfill of its own (see `pulls`), again and again until all are there.

use std::collections::VecDeque;

use peer::Message;
use peer::message::copy::{Order, Priority, Progress};
use replication::sealing::BackfillResult;
use storage::format::batch::Batch;
use storage::store::{Error, Reply, Request};
use types::{Epoch, NodeId, Offset, SegmentId};

use super::failover::replica_status;
use super::pulls::LEASE;
use super::rate_limit::RateLimit;
use super::read_memory::{ReadMemory, largest_sealed_batch};
use super::throttle::Transfer;
use crate::context::Context;
use crate::probe::probe;
use crate::replica::{SMALL_BATCH_BYTES, Source, copy_timeout};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::{BackfillStep, CopyRpc, FailoverStep, RepairIo, RepairStep};

/// Maximum size of one read. A single batch may exceed it.
pub(super) const READ_BYTES: usize = 512 * 1024;
/// Maximum number of appends in flight.
const APPENDS_MAX: usize = 16;
/// How many times the target may report an unexpected end before the backfill fails.
const RESYNCS_MAX: u32 = 8;

/// The job that a backfill belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackfillPurpose {
    /// A failover seal.
    Seal { job: u64, round: u32, number: u64 },
    /// The repair of a sealed segment's replica.
    Repair,
    /// The target's part of the ordered copy with this number. Its owner starts each read, and ends it.
    Pull(u64),
}

/// A backfill in progress.
#[derive(Debug)]
pub(super) struct Backfill {
    segment: SegmentId,
    purpose: BackfillPurpose,
    from: Source,
    to: NodeId,
    /// Where the next read starts. Earlier records are at the target, buffered or in flight.
    next_offset: Offset,
    /// Exclusive end offset.
    end: Offset,
    epoch: Epoch,
    /// Batches that have been read but not sent.
    buffered: VecDeque<Batch>,
    in_flight: usize,
    /// Pays for a read until its batches are appended.
    memory: ReadMemory,
    /// An estimate in bytes. A failover sets it, because the metadata has no size for an active segment. So does a
    /// pull, whose node may lack the metadata.
    pub(super) largest_batch: Option<usize>,
    /// The first failure. It is reported once the in-flight appends have finished.
    failure: Option<BackfillResult>,
    /// The end reported by the target, from which to resume.
    resync: Option<Offset>,
    resyncs: u32,
    /// Whether the backfill is waiting for the repair rate limit, or for memory.
    throttled: bool,
    /// Whether the replication throttles apply too.
    pub(super) obeys_throttles: bool,
    /// Set if the target should pull the records.
    pub(super) order_priority: Option<Priority>,
    has_order_failed: bool,
    bytes_read: u64,
}

impl Backfill {
    pub(super) fn new(
        segment: SegmentId,
        purpose: BackfillPurpose,
        (from, to): (Source, NodeId),
        (next_offset, end): (Offset, Offset),
        epoch: Epoch,
    ) -> Self {
        Self {
            segment,
            purpose,
            from,
            to,
            next_offset,
            end,
            epoch,
            buffered: VecDeque::new(),
            in_flight: 0,
            memory: ReadMemory::default(),
            largest_batch: None,
            failure: None,
            resync: None,
            resyncs: 0,
            throttled: matches!(purpose, BackfillPurpose::Pull(_)),
            obeys_throttles: false,
            order_priority: None,
            has_order_failed: false,
            bytes_read: 0,
        }
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.throttled
    }

    pub(super) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// What this node has read itself.
    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    pub(super) fn target(&self) -> NodeId {
        self.to
    }

    pub(super) fn segment(&self) -> SegmentId {
        self.segment
    }

    pub(super) fn is_for_seal_job(&self, number: u64) -> bool {
        matches!(self.purpose, BackfillPurpose::Seal { job, .. } if job == number)
    }

    /// Whether a failover's backfill may make others wait for memory.
    pub(super) fn has_large_batches(&self) -> bool {
        self.largest_batch > Some(SMALL_BATCH_BYTES)
    }

    /// Sends nothing more. The backfill ends with the last reply in flight.
    pub(super) fn cancel(&mut self) {
        self.failure = Some(BackfillResult::TargetFailed);
    }

    /// `None` if no replication throttle may apply.
    fn transfer(&self) -> Option<Transfer> {
        self.obeys_throttles.then_some(Transfer { range: self.segment.range, from: self.from, to: self.to })
    }

    fn tag(&self, step: BackfillStep) -> RepairIo {
        let segment = self.segment;
        match self.purpose {
            BackfillPurpose::Seal { job, round, number } => {
                RepairIo::Failover { segment, job, round, step: FailoverStep::Backfill(number, step) }
            }
            BackfillPurpose::Repair => RepairIo::Job(segment, RepairStep::Backfill(step)),
            BackfillPurpose::Pull(number) => RepairIo::Pull(number, step),
        }
    }

    /// Reads more records, or inspects the target once it has them all. Nothing may be in flight. A copy that writes
    /// wait for has no `limit`.
    pub(super) fn advance(&mut self, ctx: &mut Context, limit: Option<&RateLimit>) {
        let segment = self.segment;
        // The last read is paid for too, or a small partition would move at once under any throttle.
        self.throttled =
            limit.zip(self.transfer()).is_some_and(|(limit, transfer)| !limit.admits_transfer(ctx, transfer));
        if self.throttled {
            return;
        }
        if self.next_offset >= self.end {
            return ctx.request_replica(
                self.to,
                self.tag(BackfillStep::Inspect),
                Request::Inspect { segment },
            );
        }
        let batch_bytes = self.largest_batch.unwrap_or_else(|| largest_sealed_batch(&ctx.meta, segment));
        // Source and target limit every order, so this node makes an unlimited copy itself.
        if let Some(order) = self.next_order(ctx, batch_bytes).filter(|_| limit.is_some()) {
            let timeout = LEASE + copy_timeout(batch_bytes);
            ctx.rt.call(self.to, CopyRpc::Order(segment), Message::Copy(order), timeout);
            return;
        }
        self.throttled = match limit {
            Some(limit) => !limit.admits(ctx) || !self.memory.reserve_batch(ctx, batch_bytes),
            None => !self.memory.reserve_for_seal(ctx, batch_bytes),
        };
        if !self.throttled {
            let request = Request::Read { segment, from: self.next_offset, bytes_max: READ_BYTES };
            ctx.request_replica(self.from, self.tag(BackfillStep::Read), request);
        }
    }

    fn next_order(&self, ctx: &Context, batch_bytes: usize) -> Option<Order> {
        let priority =
            self.order_priority.filter(|_| !self.has_order_failed && ctx.rt.liveness.is_up(self.to))?;
        Some(Order {
            segment: self.segment,
            source: self.from.node()?,
            from: self.next_offset,
            end: self.end,
            epoch: self.epoch,
            largest_batch: batch_bytes.try_into().unwrap_or(u32::MAX),
            is_throttled: self.transfer().is_some_and(|transfer| !transfer.throttles(&ctx.meta).is_empty()),
            priority,
        })
    }

    /// Takes the answer to an order. After a failure, this node copies the rest itself. It then meets the same error,
    /// and knows whose it is, or gets around a broken link between source and target.
    pub(super) fn on_progress(&mut self, ctx: &Context, limit: &mut RateLimit, progress: Progress) {
        probe!("repair: a target has pulled records", progress.bytes > 0);
        probe!("repair: the leader takes over a failed order", progress.next.is_none());
        if let Some(transfer) = self.transfer() {
            limit.debts.charge(ctx, transfer, progress.bytes);
        }
        match progress.next {
            Some(next) => self.next_offset = next,
            None => self.has_order_failed = true,
        }
    }

    /// Returns the result once the backfill has ended. No request is in flight then.
    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        mut limit: Option<&mut RateLimit>,
        step: BackfillStep,
        reply: ReplicaResponse,
    ) -> Option<BackfillResult> {
        match (step, reply) {
            (BackfillStep::Read, ReplicaResponse::Store(Reply::Read(batches))) => {
                self.buffer(batches);
                let bytes: u64 = self.buffered.iter().map(|batch| batch.header.frame_len()).sum();
                self.bytes_read += bytes;
                self.memory.shrink(ctx, usize::try_from(bytes).unwrap_or(usize::MAX));
                if let Some(limit) = &mut limit {
                    limit.charge(ctx, bytes);
                    if let Some(transfer) = self.transfer() {
                        limit.debts.charge(ctx, transfer, bytes);
                    }
                }
            }
            (BackfillStep::Read, _) => self.failure = Some(BackfillResult::SourceFailed),
            (BackfillStep::Append { end }, reply) => self.on_appended(end, reply),
            (BackfillStep::Inspect, ReplicaResponse::Store(Reply::Inspected(extent))) => {
                return Some(BackfillResult::Complete(replica_status(&extent)));
            }
            (BackfillStep::Inspect, _) => return Some(BackfillResult::TargetFailed),
        }
        self.send_appends(ctx);
        if self.in_flight > 0 {
            return None;
        }
        self.memory.shrink(ctx, 0);
        if let Some(at) = self.resync.take() {
            (self.next_offset, self.resyncs) = (at, self.resyncs + 1);
        }
        let failure = self.failure.or((self.resyncs > RESYNCS_MAX).then_some(BackfillResult::TargetFailed));
        if matches!(self.purpose, BackfillPurpose::Pull(_)) {
            self.throttled = true;
        } else if failure.is_none() {
            self.advance(ctx, limit.as_deref());
        }
        failure
    }

    fn buffer(&mut self, batches: Vec<Batch>) {
        for batch in batches {
            if batch.header.base_offset != self.next_offset || batch.header.end_offset() > self.end {
                break;
            }
            self.next_offset = batch.header.end_offset();
            self.buffered.push_back(batch);
        }
        if self.buffered.is_empty() {
            // The source's batch boundaries do not match the expected offsets.
            self.failure = Some(BackfillResult::SourceFailed);
        }
    }

    fn send_appends(&mut self, ctx: &mut Context) {
        if self.failure.is_some() || self.resync.is_some() {
            self.buffered.clear();
        }
        while self.in_flight < APPENDS_MAX
            && let Some(batch) = self.buffered.pop_front()
        {
            self.in_flight += 1;
            let tag = self.tag(BackfillStep::Append { end: batch.header.end_offset() });
            let request = Request::Append { segment: self.segment, epoch: self.epoch, batches: vec![batch] };
            ctx.request_replica(self.to, tag, request);
        }
    }

    fn on_appended(&mut self, end: Offset, reply: ReplicaResponse) {
        self.in_flight -= 1;
        let failed = match reply {
            ReplicaResponse::Store(Reply::Appended { .. }) => None,
            // Another node is backfilling the target, or it had more than expected. The remaining in-flight
            // appends will fail in the same way.
            ReplicaResponse::Store(Reply::Failed(Error::OutOfSync { end: at })) => {
                self.resync = Some(at.max(self.resync.unwrap_or_default()));
                None
            }
            ReplicaResponse::Store(Reply::Failed(Error::Fenced { epoch })) => {
                Some(BackfillResult::Refused { epoch })
            }
            // The target may already be sealed at the right offset. The final inspection decides.
            ReplicaResponse::Store(Reply::Failed(Error::Sealed { end: at }))
                if at == self.end || at == end =>
            {
                self.resync = Some(at);
                None
            }
            _ => Some(BackfillResult::TargetFailed),
        };
        self.failure = self.failure.or(failed);
    }
}
