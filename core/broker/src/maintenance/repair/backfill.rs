//! Copies records from one replica to another.
//!
//! Batches are forwarded unchanged, with bounded read size and appends in flight. The target checks each
//! batch's offset against its own end.

use std::collections::VecDeque;
use std::time::Duration;

use replication::sealing::BackfillResult;
use storage::format::batch::Batch;
use storage::store::{self, Error, Reply};
use types::{Epoch, NodeId, Offset, SegmentId};

use super::RequestPurpose;
use super::failover::replica_status;
use crate::node::Node;
use crate::replica::ReplicaResponse;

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
    Seal { job: u64, round: u32 },
    /// The repair of a sealed segment's replica.
    Repair { job: u64 },
}

/// A backfill in progress.
#[derive(Debug)]
pub(super) struct Backfill {
    segment: SegmentId,
    purpose: BackfillPurpose,
    from: NodeId,
    to: NodeId,
    /// Where the next read starts. Earlier records are at the target, buffered or in flight.
    next_offset: Offset,
    /// Exclusive end offset.
    end: Offset,
    epoch: Epoch,
    /// Batches that have been read but not sent.
    buffered: VecDeque<Batch>,
    in_flight: usize,
    /// The first failure. It is reported once the in-flight appends have finished.
    failure: Option<BackfillResult>,
    /// The end reported by the target, from which to resume.
    resync: Option<Offset>,
    resyncs: u32,
    /// Whether the backfill is waiting for the repair rate limit.
    throttled: bool,
}

impl Backfill {
    pub(super) fn new(
        segment: SegmentId,
        purpose: BackfillPurpose,
        (from, to): (NodeId, NodeId),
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
            failure: None,
            resync: None,
            resyncs: 0,
            throttled: false,
        }
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.throttled
    }

    /// Whether this is background traffic. Failover is urgent; repair is not.
    fn is_bulk(&self) -> bool {
        matches!(self.purpose, BackfillPurpose::Repair { .. })
    }
}

impl Node {
    pub(super) fn start_backfill(&mut self, backfill: Backfill) {
        let id = self.repair.allocate_id();
        self.repair.backfills.insert(id, backfill);
        self.send_backfill_appends(id);
    }

    /// Sends buffered batches up to the in-flight limit, and advances once all are acknowledged.
    fn send_backfill_appends(&mut self, id: u64) {
        let Some(backfill) = self.repair.backfills.get_mut(&id) else { return };
        let (segment, epoch, to, bulk) = (backfill.segment, backfill.epoch, backfill.to, backfill.is_bulk());
        if backfill.failure.is_some() || backfill.resync.is_some() {
            backfill.buffered.clear();
        }
        let mut batches = Vec::new();
        while backfill.in_flight < APPENDS_MAX
            && let Some(batch) = backfill.buffered.pop_front()
        {
            backfill.in_flight += 1;
            batches.push(batch);
        }
        let has_pending = backfill.in_flight > 0 || !backfill.buffered.is_empty();
        for batch in batches {
            let purpose = RequestPurpose::BackfillAppend { backfill: id, end: batch.header.end_offset() };
            self.send_repair_request(
                to,
                purpose,
                bulk,
                store::Request::Append { segment, epoch, batches: vec![batch] },
            );
        }
        if !has_pending {
            self.advance_backfill(id);
        }
    }

    /// Reads more records or finishes. Called when nothing is in flight.
    fn advance_backfill(&mut self, id: u64) {
        let now = self.ctx.now;
        let Some(backfill) = self.repair.backfills.get_mut(&id) else { return };
        if let Some(failure) = backfill.failure {
            return self.finish_backfill(id, failure);
        }
        if let Some(at) = backfill.resync.take() {
            backfill.resyncs += 1;
            backfill.next_offset = at;
            if backfill.resyncs > RESYNCS_MAX {
                return self.finish_backfill(id, BackfillResult::TargetFailed);
            }
        }
        let (segment, bulk) = (backfill.segment, backfill.is_bulk());
        if backfill.next_offset >= backfill.end {
            let (to, purpose) = (backfill.to, RequestPurpose::BackfillInspect { backfill: id });
            return self.send_repair_request(to, purpose, bulk, store::Request::Inspect { segment });
        }
        backfill.throttled = bulk && self.repair.throttled_until > now;
        if backfill.throttled {
            return;
        }
        let (from, at) = (backfill.from, backfill.next_offset);
        let request = store::Request::Read { segment, from: at, bytes_max: READ_BYTES };
        self.send_repair_request(from, RequestPurpose::BackfillRead { backfill: id }, bulk, request);
    }

    pub(super) fn resume_throttled_backfills(&mut self) {
        let throttled = self.repair.backfills.iter().filter(|(_, backfill)| backfill.throttled);
        for id in throttled.map(|(id, _)| *id).collect::<Vec<_>>() {
            if self.repair.throttled_until <= self.ctx.now {
                self.advance_backfill(id);
            }
        }
    }

    pub(super) fn on_backfill_read(&mut self, id: u64, reply: ReplicaResponse) {
        let Some(backfill) = self.repair.backfills.get_mut(&id) else { return };
        let batches = match reply {
            ReplicaResponse::Store(Reply::Read(batches)) => batches,
            ReplicaResponse::Store(_) | ReplicaResponse::Unreachable | ReplicaResponse::NoReply => {
                return self.finish_backfill(id, BackfillResult::SourceFailed);
            }
        };
        let mut bytes = 0;
        for batch in batches {
            let (first, end) = (batch.header.base_offset, batch.header.end_offset());
            if first != backfill.next_offset || end > backfill.end {
                break;
            }
            backfill.next_offset = end;
            bytes += batch.header.frame_len();
            backfill.buffered.push_back(batch);
        }
        if backfill.buffered.is_empty() {
            // The source's batch boundaries do not match the expected offsets.
            return self.finish_backfill(id, BackfillResult::SourceFailed);
        }
        if backfill.is_bulk() {
            self.throttle_repair(bytes);
        }
        self.send_backfill_appends(id);
    }

    /// Counts a read against the repair rate limit.
    pub(super) fn throttle_repair(&mut self, bytes: u64) {
        let rate = self.ctx.config.repair_bytes_per_second.max(1);
        let pause = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate);
        self.repair.throttled_until = self.repair.throttled_until.max(self.ctx.now).plus(pause);
    }

    pub(super) fn on_backfill_appended(&mut self, id: u64, end: Offset, reply: ReplicaResponse) {
        let Some(backfill) = self.repair.backfills.get_mut(&id) else { return };
        backfill.in_flight -= 1;
        let failed = match reply {
            ReplicaResponse::Store(Reply::Appended { .. }) => None,
            // Another node is backfilling the target, or it had more than expected. The remaining in-flight
            // appends will fail in the same way.
            ReplicaResponse::Store(Reply::Failed(Error::OutOfSync { end: at })) => {
                backfill.resync = Some(at.max(backfill.resync.unwrap_or_default()));
                None
            }
            ReplicaResponse::Store(Reply::Failed(Error::Fenced { epoch })) => {
                Some(BackfillResult::Refused { epoch })
            }
            // The target may already be sealed at the right offset. The final inspection decides.
            ReplicaResponse::Store(Reply::Failed(Error::Sealed { end: at }))
                if at == backfill.end || at == end =>
            {
                backfill.resync = Some(at);
                None
            }
            ReplicaResponse::Store(_) | ReplicaResponse::Unreachable | ReplicaResponse::NoReply => {
                Some(BackfillResult::TargetFailed)
            }
        };
        if backfill.failure.is_none() {
            backfill.failure = failed;
        }
        self.send_backfill_appends(id);
    }

    pub(super) fn on_backfill_inspected(&mut self, id: u64, reply: ReplicaResponse) {
        let result = match reply {
            ReplicaResponse::Store(Reply::Inspected(extent)) => {
                BackfillResult::Complete(replica_status(&extent))
            }
            ReplicaResponse::Store(_) | ReplicaResponse::Unreachable | ReplicaResponse::NoReply => {
                BackfillResult::TargetFailed
            }
        };
        self.finish_backfill(id, result);
    }

    fn finish_backfill(&mut self, id: u64, result: BackfillResult) {
        let Some(backfill) = self.repair.backfills.remove(&id) else { return };
        match backfill.purpose {
            BackfillPurpose::Seal { job, round } => {
                self.on_failover_backfilled(backfill.segment, job, round, backfill.to, result)
            }
            BackfillPurpose::Repair { job } => self.on_repair_backfilled(backfill.segment, job, result),
        }
    }
}
