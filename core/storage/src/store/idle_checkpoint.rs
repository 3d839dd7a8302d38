//! Checkpoints the durable end of idle replicas in their `copy.meta`, so that a directory describes itself.
//! The state log has the end much sooner, so the limits here matter only if that is lost.
//!
//! Each checkpoint costs two fsyncs. No request waits for it, but it competes with appends for the device, so
//! a tick's checkpoints run in small sequential groups. If that takes too long, the rest are submitted
//! together, because on a slow device latency dominates the cost.

use std::collections::VecDeque;
use std::ops::Bound;
use std::time::Duration;

use types::{Instant, SegmentId, limits};

use super::Store;
use super::shared_state::SharedState;

/// Maximum checkpoints per tick.
const PER_TICK: usize = 32;
/// Concurrent checkpoints. This bounds how many an append can queue behind.
const PER_GROUP: usize = 4;
/// How long after a tick its checkpoints are limited to small groups.
const THROTTLE_WINDOW: Duration = Duration::from_millis(50);

/// Checkpoints remaining from the last tick.
#[derive(Debug, Default)]
pub(super) struct IdleCheckpoints {
    due: VecDeque<SegmentId>,
    ticked_at: Instant,
    /// Round-robin cursor: the last replica of a tick that reached its limit.
    last: Option<SegmentId>,
    pub(super) in_flight: usize,
}

impl SharedState {
    fn is_idle_since(&self, since: Instant) -> bool {
        self.now.since(since) >= Duration::from_millis(limits::IDLE_CHECKPOINT_MS)
    }
}

impl Store {
    /// Checkpoints every replica at once, for a next process that cannot rely on the state log.
    pub(super) fn checkpoint_now(&mut self) {
        for segment in self.shared.needs_checkpoint.keys().copied().collect::<Vec<_>>() {
            self.with_replica(segment, |replica, shared| replica.checkpoint(shared));
        }
    }

    /// Selects the replicas that are due and starts their checkpoints, unless some from the last tick are
    /// still queued.
    pub(super) fn checkpoint_idle(&mut self) {
        let shared = &mut self.shared;
        if !shared.checkpoints.due.is_empty() {
            return;
        }
        // Limit the work while files are being opened, or a reader of many replicas would wait for every
        // group.
        let limit = if shared.opening > 0 { PER_GROUP } else { PER_TICK };
        let last = shared.checkpoints.last;
        let after =
            shared.needs_checkpoint.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let before = shared.needs_checkpoint.iter().take_while(|(segment, _)| Some(**segment) <= last);
        let due = after.chain(before).filter(|(_, since)| shared.is_idle_since(**since));
        let due: VecDeque<SegmentId> = due.map(|(segment, _)| *segment).take(limit).collect();
        shared.checkpoints.last = due.get(limit - 1).copied();
        (shared.checkpoints.due, shared.checkpoints.ticked_at) = (due, shared.now);
        self.start_next_checkpoints();
    }

    /// Handles a completed checkpoint. A failure is harmless.
    pub(super) fn on_checkpoint_completed(&mut self) {
        self.shared.checkpoints.in_flight -= 1;
        self.start_next_checkpoints();
    }

    fn start_next_checkpoints(&mut self) {
        if self.shared.checkpoints.in_flight > 0 {
            return;
        }
        let is_slow = self.shared.now.since(self.shared.checkpoints.ticked_at) > THROTTLE_WINDOW;
        while (is_slow || self.shared.checkpoints.in_flight < PER_GROUP)
            && let Some(segment) = self.shared.checkpoints.due.pop_front()
        {
            // The replica may have become active again.
            if self
                .shared
                .needs_checkpoint
                .get(&segment)
                .is_some_and(|since| self.shared.is_idle_since(*since))
            {
                self.shared.needs_checkpoint.remove(&segment);
                self.with_replica(segment, |replica, shared| replica.checkpoint(shared));
            }
        }
    }
}
