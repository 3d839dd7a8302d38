//! The primary's view of one follower: its state, its progress and the batches in flight to it.
//!
//! ```text
//! Creating ───▶ Replicating ───▶ Backoff (timeout, disconnected or overloaded)
//!   ▲   │            ▲              │
//!   │   └─────▶ Inspecting ◀────────┘
//!   └─ replica missing         any state ──▶ Excluded
//! ```
//!
//! Invariants:
//! - In-flight batches are contiguous and stay within the window.
//! - All in-flight batches have the same priority, because messages of different priorities can be reordered.
//! - Replies from an earlier round are ignored.

use std::collections::VecDeque;

use types::{Instant, Offset};

/// The network priority of a replication message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Latency-sensitive traffic that a client may be waiting for.
    Live,
    /// Catch-up traffic, which yields to all other traffic.
    Bulk,
}

/// Why the primary has permanently stopped replicating to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusionReason {
    /// The replica failed, is corrupt, or contradicts its earlier acknowledgements.
    Failed,
    /// The replica has a higher epoch or is sealed, so another node is sealing the segment.
    Superseded,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FollowerState {
    /// Waiting for the follower to create its replica.
    Creating,
    /// Waiting for the follower to report its replica's status.
    Inspecting,
    Replicating,
    /// Nothing is sent until `retry_at` or until the follower reconnects.
    Backoff {
        retry_at: Instant,
    },
    Excluded(ExclusionReason),
}

/// Per-follower limits on unacknowledged data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub batches: usize,
    /// A single batch may exceed this limit.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct InFlightBatch {
    end: Offset,
    bytes: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Follower {
    pub(crate) state: FollowerState,
    /// Incremented to invalidate the replies to all outstanding requests.
    pub(crate) round: u32,
    /// Base offset of the next batch to send, like Raft's `nextIndex`.
    pub(crate) next: Offset,
    /// Exclusive durable end of the replica, even if it does not count toward the quorum.
    pub(crate) durable_end: Offset,
    in_flight: VecDeque<InFlightBatch>,
    in_flight_bytes: u64,
    /// Priority of the in-flight batches.
    priority: Priority,
    /// A catch-up read of the primary's replica is in progress.
    pub(crate) reading: bool,
    /// The replica is known to have existed at some point.
    pub(crate) created: bool,
    /// The replica replaces a lost one and does not count toward the quorum yet.
    pub(crate) rebuilding: bool,
    /// A `MarkRebuilt` request is in flight.
    pub(crate) marking_rebuilt: bool,
    /// An `Inspect` request is in flight while replication continues.
    pub(crate) probing: bool,
    /// Consecutive `OutOfSync` replies without a successful append.
    pub(crate) mismatches: u32,
    /// When the follower was created or last left `Replicating`; `None` while it is in that state.
    absent_since: Option<Instant>,
    /// A committed offset and the time it was sampled. Resampled once the follower reaches that offset.
    lag_checkpoint: (Offset, Instant),
}

impl Follower {
    pub(crate) fn new(base: Offset, now: Instant) -> Self {
        Self {
            state: FollowerState::Creating,
            round: 0,
            next: base,
            durable_end: base,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            priority: Priority::Live,
            reading: false,
            created: false,
            rebuilding: false,
            marking_rebuilt: false,
            probing: false,
            mismatches: 0,
            absent_since: Some(now),
            lag_checkpoint: (base, now),
        }
    }

    /// Whether a batch of `bytes` may be sent at `priority` now.
    pub(crate) fn can_send(&self, window: Window, priority: Priority, bytes: u64) -> bool {
        if self.in_flight.is_empty() {
            return true;
        }
        self.priority == priority
            && self.in_flight.len() < window.batches
            && self.in_flight_bytes.saturating_add(bytes) <= window.bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Remaining window capacity in bytes, regardless of priority.
    pub(crate) fn bytes_left(&self, window: Window) -> u64 {
        if self.in_flight.len() >= window.batches {
            0
        } else {
            window.bytes.saturating_sub(self.in_flight_bytes)
        }
    }

    /// Priority of the in-flight batches, or `None` if there are none.
    pub(crate) fn priority(&self) -> Option<Priority> {
        (!self.in_flight.is_empty()).then_some(self.priority)
    }

    pub(crate) fn on_sent(&mut self, priority: Priority, end: Offset, bytes: u64) {
        assert!(
            self.in_flight.is_empty() || self.priority == priority,
            "mixing priorities could reorder batches"
        );
        assert!(end > self.next, "a batch must not be empty");
        self.priority = priority;
        self.next = end;
        self.in_flight.push_back(InFlightBatch { end, bytes });
        self.in_flight_bytes += bytes;
    }

    /// Records that the follower has fsynced everything below `end`.
    pub(crate) fn on_acked(&mut self, end: Offset) {
        assert!(end <= self.next, "a follower counts only for what it was sent");
        self.durable_end = self.durable_end.max(end);
        self.mismatches = 0;
        while let Some(batch) = self.in_flight.front().copied()
            && batch.end <= end
        {
            self.in_flight.pop_front();
            self.in_flight_bytes -= batch.bytes;
        }
        assert!(
            !self.in_flight.is_empty() || self.in_flight_bytes == 0,
            "an idle follower has its whole window"
        );
    }

    /// Abandons all outstanding requests and resumes replication from `next`.
    pub(crate) fn begin_round(&mut self, next: Offset) {
        self.round = self.round.wrapping_add(1);
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.reading = false;
        self.marking_rebuilt = false;
        self.probing = false;
        self.next = next;
    }

    pub(crate) fn set_state(&mut self, state: FollowerState, now: Instant) {
        assert!(!matches!(self.state, FollowerState::Excluded(_)), "an exclusion is final");
        self.state = state;
        if state != FollowerState::Replicating {
            self.absent_since.get_or_insert(now);
        } else if self.absent_since.take().is_some() {
            self.lag_checkpoint.1 = now;
        }
    }

    pub(crate) fn is_responsive(&self) -> bool {
        match self.state {
            FollowerState::Creating | FollowerState::Inspecting | FollowerState::Replicating => true,
            FollowerState::Backoff { .. } | FollowerState::Excluded(_) => false,
        }
    }

    /// Samples `committed` if the follower has reached the previous sample. The age of the sample measures
    /// its lag.
    pub(crate) fn update_lag_checkpoint(&mut self, committed: Offset, now: Instant) {
        if self.durable_end >= self.lag_checkpoint.0 {
            self.lag_checkpoint = (committed, now);
        }
    }

    /// The time since which the follower is known to be lagging, or `None` if it is in sync.
    pub(crate) fn lagging_since(&self, committed: Offset) -> Option<Instant> {
        let lags = self.rebuilding || self.durable_end < self.lag_checkpoint.0.min(committed);
        self.absent_since.or(lags.then_some(self.lag_checkpoint.1))
    }
}
