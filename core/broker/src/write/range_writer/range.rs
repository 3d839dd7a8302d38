//! The primary's write state for one range.
//!
//! ```text
//! Idle ─▶ (Blocked ─▶) Registering ─▶ Creating ─▶ Open ─▶ Sealing ─▶ Idle
//!                                       ▲ ▼                 ▲ │
//!                                   CreateFailed     Stale ─┘ └▶ Stopped
//! ```

use std::collections::VecDeque;

use storage::format::batch::Seed;
use types::{Instant, Offset, RangeId, SegmentId, WallTime, limits};

use super::idempotence::ProducerState;
use super::{Env, Error, Meter, ReplicaSet, Sealer, append_times};
use crate::api::append::StoredBatch;
use crate::api::trace::Requester;
use crate::cluster_clock::FUTURE_MS;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::payload::Records;
use crate::replica::Source;
use crate::runtime::abandonment::{Receipt, Stage, Subject};
use crate::runtime::tags::write::{WriteIo, WriteStep};
use crate::runtime::{ReplicaResponse, Runtime};

/// A range's active segment, queued requests and producer state.
#[derive(Debug)]
pub(crate) struct RangeWriter {
    pub(super) id: RangeId,
    pub(crate) state: WriterState,
    /// Replication state of the segment that this process opened, until it is sealed or fenced locally.
    pub(crate) replica_set: Option<Box<ReplicaSet>>,
    /// Admitted requests waiting for an open segment, in arrival order.
    pub(crate) waiting: VecDeque<PendingAppend>,
    /// When the range last was not quiet. `None` unless it is among the active ranges.
    pub(super) active_at: Option<Instant>,
    /// Lower bound for the next batch's append time.
    pub(super) appended_at: WallTime,
    /// When requests started waiting for the range's parents to be sealed.
    pub(crate) paused_at: Option<Instant>,
    /// When the current roll started. Cleared once the next segment opens.
    pub(super) rolled_at: Option<Instant>,
    /// When a seal last waited in vain for a follower.
    pub(super) waited_in_vain_at: Option<Instant>,
    /// Deduplication state for idempotent producers.
    pub(crate) producers: Box<ProducerState>,
    /// Write load, for auto split.
    pub(crate) meter: Meter,
    pub(super) balance: super::balance::Balance,
    pub(super) deviation: super::moves::Deviation,
    pub(super) summary: Option<Box<super::summary::RunningSummary>>,
    pub(crate) transactions: super::transactions::Transactions,
}

/// The lifecycle of a range's active segment.
#[derive(Debug)]
pub(crate) enum WriterState {
    /// There is no active segment. The next produce opens one.
    Idle,
    /// Requests are waiting for an ancestor's segment to be sealed.
    Blocked,
    /// The segment's registration has been proposed.
    Registering,
    /// Creating the local replica failed. The first produce after `retry_at` tries again.
    CreateFailed {
        segment: SegmentId,
        base: Offset,
        retry_at: Instant,
    },
    /// The segment is registered and its replicas are being created, or wait for a slot of the pacer.
    Creating {
        segment: SegmentId,
        base: Offset,
    },
    /// The segment accepts appends.
    Open(OpenSegment),
    /// A previous process opened the segment, so it must be sealed before the range accepts appends.
    Stale {
        segment: SegmentId,
        base: Offset,
    },
    Sealing(Sealer),
    /// The only replica is out of service. Writes are rejected until an operator intervenes.
    Stopped,
}

/// A segment that accepts appends.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub(crate) segment: SegmentId,
    pub(crate) seed: Seed,
    pub(crate) base: Offset,
    /// Exclusive end of the assigned offsets.
    pub(crate) appended_end: Offset,
    /// The high watermark: exclusive end of the records that are fsynced both locally and on a quorum.
    pub(crate) committed_end: Offset,
    /// Total size of the appended frames.
    pub(crate) bytes: u64,
    pub(crate) opened_at: Instant,
    /// Unacknowledged appends, in offset order.
    pub(crate) in_flight: VecDeque<InFlightAppend>,
    /// Whether preparing the next segment has been attempted.
    pub(crate) next_prepared: bool,
}

/// An append that has offsets but is not yet acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct InFlightAppend {
    pub(crate) requester: Requester,
    pub(crate) count: u32,
    pub(crate) bytes: usize,
    /// Has fewer than `count` records if an ancestor stores the others.
    pub(crate) batch: StoredBatch,
    /// Where ancestors store those others.
    pub(crate) parts: Vec<StoredBatch>,
    /// The replicas that must store it, even if a majority is fewer.
    pub(crate) replicas_min: usize,
    /// When the offsets were assigned.
    pub(crate) at: Instant,
    /// Kept to retry the append if the segment is sealed without it.
    pub(crate) records: Records,
    pub(crate) receipt: Option<Receipt>,
    /// Retries of this request that are waiting for its outcome.
    pub(crate) duplicates: Vec<PendingAppend>,
}

/// An admitted sub-batch that has no offsets yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingAppend {
    pub(crate) requester: Requester,
    pub(crate) records: Records,
    /// Set if it must not be stored after its sender has given it up.
    pub(crate) receipt: Option<Receipt>,
}

impl OpenSegment {
    /// Whether every append has been answered and is readable.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.in_flight.is_empty() && self.committed_end == self.appended_end
    }

    /// Whether the start of the range has been moved into this segment.
    pub(super) fn has_deleted_records(&self, meta: &Catalog) -> bool {
        let range = self.segment.range;
        meta.state_for(range.topic).range(range).is_some_and(|row| row.start > self.base)
    }

    /// Imported batches precede all others, so it is enough to look at the oldest uncommitted batch.
    pub(crate) fn has_committed_all_imports(&self) -> bool {
        match self.in_flight.front() {
            Some(first) => first.records.import.is_none() && first.batch.base <= self.committed_end,
            None => self.committed_end == self.appended_end,
        }
    }
}

impl PendingAppend {
    pub(crate) fn bytes(&self) -> usize {
        self.records.uncompressed_len()
    }

    /// Whether its sender may have given it up. After `true`, the caller must fail it.
    pub(crate) fn is_abandoned(&self, rt: &mut Runtime, range: RangeId, stage: Stage) -> bool {
        let batch = Subject { range, crc: self.records.crc };
        self.receipt.is_some_and(|receipt| rt.abandonment.refuses(rt.now, receipt, batch, stage))
    }
}

impl WriterState {
    /// The unacknowledged appends and the high watermark, if this process opened the segment.
    pub(super) fn progress_mut(&mut self) -> Option<(&mut VecDeque<InFlightAppend>, &mut Offset)> {
        match self {
            Self::Open(open) => Some((&mut open.in_flight, &mut open.committed_end)),
            Self::Sealing(sealer) => Some((&mut sealer.in_flight, sealer.committed_end.as_mut()?)),
            _ => None,
        }
    }

    #[track_caller]
    pub(super) fn expect_open(&mut self) -> &mut OpenSegment {
        let Self::Open(open) = self else { unreachable!("the segment is not open") };
        open
    }

    #[track_caller]
    pub(super) fn expect_sealing(&mut self) -> &mut Sealer {
        let Self::Sealing(sealer) = self else { unreachable!("the segment is not being sealed") };
        sealer
    }
}

impl RangeWriter {
    pub(super) fn new(ctx: &Context, id: RangeId) -> Self {
        Self {
            id,
            state: WriterState::Idle,
            replica_set: None,
            waiting: VecDeque::new(),
            balance: Default::default(),
            deviation: Default::default(),
            summary: None,
            transactions: Default::default(),
            appended_at: append_times::recorded_floor(ctx, id),
            active_at: None,
            paused_at: None,
            rolled_at: None,
            waited_in_vain_at: None,
            producers: Box::default(),
            meter: Meter::default(),
        }
    }

    /// A response can arrive after the range has moved on, so each handler first checks that it is expected.
    pub(super) fn on_replica(
        &mut self,
        env: &mut Env<'_>,
        source: Source,
        tag: WriteIo,
        response: ReplicaResponse,
    ) {
        let WriteIo(segment, step) = tag;
        if let WriteStep::Replicate { follower, round, .. } = step {
            return self.on_follower_reply(env, segment, follower, round, response);
        }
        if step == WriteStep::RecoverProducers {
            return self.on_recovery_read(env, source, segment, &response);
        }
        let reply = response.into_store_reply();
        match step {
            WriteStep::Create => self.on_replica_created(env, segment, reply),
            WriteStep::Append { from, end } => self.on_append_completed(env, segment, from..end, reply),
            WriteStep::CatchUpRead { follower, round } => {
                self.on_catch_up_read(env, segment, follower, round, reply)
            }
            // Followers are sealed on a best-effort basis. Only the local replica says where a segment ends.
            WriteStep::Seal if source.expect_node() != env.ctx.rt.config.node => {}
            WriteStep::Fence | WriteStep::Seal => self.on_seal_reply(env, tag, reply),
            WriteStep::VerifyLoss => self.on_loss_verified(env, segment, reply),
            _ => unreachable!("{step:?} has been handled"),
        }
    }

    /// Fails all requests of a deleted topic's range.
    pub(super) fn close(mut self, env: &mut Env<'_>) {
        for index in [&mut env.shared.stale, &mut env.shared.recovering, &mut env.shared.replicated] {
            index.remove(&self.id);
        }
        env.shared.active.remove(&self.id);
        if let Some((in_flight, _)) = self.state.progress_mut() {
            for append in in_flight.iter() {
                env.complete_append(self.id, append, Err(Error::NoSuchTopic));
            }
        }
        env.shared.pacer.release_slot(env.ctx.rt.now, self.id);
        self.fail_blocked(env, Error::NoSuchTopic);
    }

    pub(crate) fn open(&self) -> Option<&OpenSegment> {
        if let WriterState::Open(open) = &self.state { Some(open) } else { None }
    }

    /// Whether other replicas can tell where the segment ends if the local one fails.
    pub(super) fn has_followers(&self) -> bool {
        self.replica_set.as_ref().is_some_and(|set| set.primary.has_followers())
    }

    pub(super) fn sealer(&self) -> Option<&Sealer> {
        if let WriterState::Sealing(sealer) = &self.state { Some(sealer) } else { None }
    }

    /// The latest first-send time that the range accepts when the clock shows `wall`.
    ///
    /// An append time is never earlier than the request's first-send time, so without this limit a producer
    /// could push append times arbitrarily far ahead.
    pub(super) fn latest_send_time(&self, wall: WallTime) -> WallTime {
        // Producers that took their time from the wrong clock must not carry the range ahead again.
        let is_rewound = self.producers.rewound_from > wall;
        let ahead_ms = if is_rewound { FUTURE_MS } else { limits::PRODUCER_CLOCK_SKEW_MS };
        WallTime(wall.0.saturating_add(ahead_ms)).max(self.appended_at)
    }

    /// The latest time that affects the next append.
    pub(super) fn latest_time(&self) -> WallTime {
        self.appended_at.max(self.producers.started_at)
    }

    /// Whether this node has a segment open or opening for the range, or has requests queued for it.
    pub(super) fn is_writing(&self) -> bool {
        match &self.state {
            WriterState::Open(_) | WriterState::Registering | WriterState::Creating { .. } => true,
            _ => !self.waiting.is_empty(),
        }
    }

    /// Whether the range has an open segment in which every replica is caught up and nothing is in
    /// flight.
    pub(super) fn is_idle(&self) -> bool {
        let WriterState::Open(open) = &self.state else { return false };
        open.is_acknowledged()
            && self.replica_set.as_ref().is_some_and(|replica_set| replica_set.primary.is_idle())
    }

    /// The segment that this node is creating, writing or sealing.
    pub(crate) fn segment(&self) -> Option<SegmentId> {
        self.segment_and_base().map(|(segment, _)| segment)
    }

    pub(super) fn segment_and_base(&self) -> Option<(SegmentId, Offset)> {
        match self.state {
            WriterState::CreateFailed { segment, base, .. }
            | WriterState::Creating { segment, base }
            | WriterState::Stale { segment, base }
            | WriterState::Open(OpenSegment { segment, base, .. })
            | WriterState::Sealing(Sealer { segment, base, .. }) => Some((segment, base)),
            _ => None,
        }
    }

    pub(super) fn is_failing_over(&self) -> bool {
        self.sealer().is_some_and(Sealer::is_delegated)
    }

    /// Whether a request waits for the seal of the segment, or for the next one.
    pub(crate) fn has_requests(&self) -> bool {
        !self.waiting.is_empty() || self.sealer().is_some_and(|sealer| !sealer.in_flight.is_empty())
    }

    /// Whether writes are blocked on an overdue delegated seal.
    pub(in crate::write) fn is_awaiting_failover(&self) -> bool {
        self.sealer().is_some_and(|sealer| sealer.is_stuck() && sealer.is_delegated())
    }

    /// Whether the active segment cannot be sealed for now.
    pub(super) fn is_seal_stuck(&self) -> bool {
        matches!(self.state, WriterState::Stopped) || self.sealer().is_some_and(Sealer::is_stuck)
    }

    /// The high watermark of the active segment. `None` if there is no such segment or only its replica knows
    /// the end.
    pub(crate) fn committed_end(&self) -> Option<Offset> {
        match &self.state {
            WriterState::Open(open) => Some(open.committed_end),
            WriterState::Sealing(sealer) => sealer.committed_end,
            WriterState::Creating { base, .. } | WriterState::CreateFailed { base, .. } => Some(*base),
            _ => None,
        }
    }
}
