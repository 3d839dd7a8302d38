//! The primary's write state for one range.

use std::collections::VecDeque;

use bytes::Bytes;
use storage::format::batch::Seed;
use types::{Instant, Offset, SegmentId, WallTime, limits};

use crate::cluster_clock::FUTURE_MS;
use crate::maintenance::auto_split::Meter;
use crate::write::idempotence::ProducerState;
use crate::write::produce::Requester;
use crate::write::records::Records;
use crate::write::replication::ReplicaSet;
use crate::write::sealer::Sealer;

/// A range's active segment, queued requests and producer state.
#[derive(Debug)]
pub(crate) struct RangeWriter {
    /// The topic's name, used to wake long polls.
    pub(crate) topic: Bytes,
    pub(crate) state: WriterState,
    /// Replication state of the active segment, if it has followers.
    pub(crate) replica_set: Option<Box<ReplicaSet>>,
    /// Admitted requests waiting for an open segment, in arrival order.
    pub(crate) waiting: VecDeque<PendingAppend>,
    /// Lower bound for the next batch's append time.
    pub(crate) appended_at: WallTime,
    /// When requests started waiting for the range's parents to be sealed.
    pub(crate) paused_at: Option<Instant>,
    /// When the current roll started. Cleared once the next segment opens.
    pub(crate) rolled_at: Option<Instant>,
    /// Deduplication state for idempotent producers.
    pub(crate) producers: Box<ProducerState>,
    /// Write load, for auto split.
    pub(crate) meter: Meter,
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
    /// The segment is registered and its replicas are being created.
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
    /// Exclusive end of the batch.
    pub(crate) end: Offset,
    /// When the offsets were assigned.
    pub(crate) at: Instant,
    /// Kept for replicated segments, to retry the append if the segment is sealed without it.
    pub(crate) records: Option<Records>,
    /// Retries of this request that are waiting for its outcome.
    pub(crate) duplicates: Vec<PendingAppend>,
}

/// An admitted sub-batch that has no offsets yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingAppend {
    pub(crate) requester: Requester,
    pub(crate) records: Records,
}

impl PendingAppend {
    pub(crate) fn bytes(&self) -> usize {
        self.records.uncompressed_len()
    }
}

impl RangeWriter {
    pub(crate) fn new(topic: Bytes, state: WriterState, appended_at: WallTime) -> Self {
        let (waiting, producers, meter) = (VecDeque::new(), Box::default(), Meter::default());
        let (replica_set, paused_at, rolled_at) = (None, None, None);
        Self { topic, state, replica_set, waiting, appended_at, paused_at, rolled_at, producers, meter }
    }

    /// The latest first-send time that the range accepts when the clock shows `wall`.
    ///
    /// An append time is never earlier than the request's first-send time, so without this limit a producer
    /// could push append times arbitrarily far ahead.
    pub(crate) fn latest_send_time(&self, wall: WallTime) -> WallTime {
        // Producers that took their time from the wrong clock must not carry the range ahead again.
        let is_rewound = self.producers.rewound_from > wall;
        let ahead_ms = if is_rewound { FUTURE_MS } else { limits::PRODUCER_CLOCK_SKEW_MS };
        WallTime(wall.0.saturating_add(ahead_ms)).max(self.appended_at)
    }

    /// The latest time that affects the next append.
    pub(crate) fn latest_time(&self) -> WallTime {
        self.appended_at.max(self.producers.started_at)
    }

    /// Whether this node has a segment open or opening for the range, or has requests queued for it.
    pub(crate) fn is_writing(&self) -> bool {
        match &self.state {
            WriterState::Open(_) | WriterState::Registering | WriterState::Creating { .. } => true,
            WriterState::Idle
            | WriterState::Blocked
            | WriterState::CreateFailed { .. }
            | WriterState::Stale { .. }
            | WriterState::Sealing(_)
            | WriterState::Stopped => !self.waiting.is_empty(),
        }
    }

    /// Whether the range has an open replicated segment in which every replica is caught up and nothing is in
    /// flight.
    pub(crate) fn is_idle(&self) -> bool {
        let WriterState::Open(open) = &self.state else { return false };
        let all_acked = open.in_flight.is_empty() && open.committed_end == open.appended_end;
        all_acked && self.replica_set.as_ref().is_some_and(|replica_set| replica_set.primary.is_idle())
    }

    /// The segment that this node is creating, writing or sealing.
    pub(crate) fn segment(&self) -> Option<SegmentId> {
        match &self.state {
            WriterState::CreateFailed { segment, .. }
            | WriterState::Creating { segment, .. }
            | WriterState::Stale { segment, .. } => Some(*segment),
            WriterState::Open(open) => Some(open.segment),
            WriterState::Sealing(sealer) => Some(sealer.segment),
            WriterState::Idle | WriterState::Blocked | WriterState::Registering | WriterState::Stopped => {
                None
            }
        }
    }

    /// Base offset of the current [`segment`](Self::segment).
    pub(crate) fn segment_base(&self) -> Option<Offset> {
        match &self.state {
            WriterState::CreateFailed { base, .. }
            | WriterState::Creating { base, .. }
            | WriterState::Stale { base, .. } => Some(*base),
            WriterState::Open(open) => Some(open.base),
            WriterState::Sealing(sealer) => Some(sealer.base),
            WriterState::Idle | WriterState::Blocked | WriterState::Registering | WriterState::Stopped => {
                None
            }
        }
    }

    /// Whether writes are blocked on an overdue delegated seal.
    pub(crate) fn is_awaiting_failover(&self) -> bool {
        match &self.state {
            WriterState::Sealing(sealer) => sealer.is_stuck() && sealer.is_delegated(),
            _ => false,
        }
    }

    /// The high watermark, if the segment is open.
    pub(crate) fn open_end(&self) -> Option<Offset> {
        match &self.state {
            WriterState::Open(open) => Some(open.committed_end),
            _ => None,
        }
    }

    /// The unacknowledged appends.
    pub(crate) fn into_in_flight(self) -> VecDeque<InFlightAppend> {
        match self.state {
            WriterState::Open(open) => open.in_flight,
            WriterState::Sealing(sealer) => sealer.in_flight,
            _ => VecDeque::new(),
        }
    }

    /// The high watermark of the active segment. `None` if there is no such segment or only its replica knows
    /// the end.
    pub(crate) fn committed_end(&self) -> Option<Offset> {
        match &self.state {
            WriterState::Open(open) => Some(open.committed_end),
            WriterState::Sealing(sealer) => sealer.committed_end,
            WriterState::Creating { base, .. } | WriterState::CreateFailed { base, .. } => Some(*base),
            WriterState::Idle
            | WriterState::Blocked
            | WriterState::Registering
            | WriterState::Stale { .. }
            | WriterState::Stopped => None,
        }
    }
}
