//! Fast leader election. When a peer disconnects, leaderless Raft groups get 7 extra ticks, 25 ms apart, to
//! shorten failover.
//!
//! Producers of a failed primary are blocked until the vnode has a leader, and members campaign in turn, two
//! ticks apart. Safety does not depend on tick length: members that still hear from a leader ignore an early
//! candidate.

use std::time::Duration;

use types::Instant;

use super::Metadata;

/// Longer than it takes to persist and deliver a vote on a reasonable disk.
const EXTRA_TICK_INTERVAL: Duration = Duration::from_millis(25);
/// Enough for two members to campaign twice each. Less than an election timeout, so in-flight votes still
/// count.
const EXTRA_TICKS: u8 = 7;

#[derive(Debug, Default)]
pub(super) struct FastElection {
    ticks_left: u8,
    next_tick_at: Instant,
}

impl FastElection {
    /// Starts the extra ticks, unless they are already running. Called when a peer disconnects.
    pub(super) fn start(&mut self, now: Instant) {
        if self.ticks_left == 0 {
            *self = Self { ticks_left: EXTRA_TICKS, next_tick_at: now.plus(EXTRA_TICK_INTERVAL) };
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (self.ticks_left > 0).then_some(self.next_tick_at)
    }
}

impl Metadata {
    /// Delivers an extra tick if one is due, and returns whether it did.
    pub(super) fn tick_fast_election(&mut self) -> bool {
        if self.fast_election.next_deadline().is_none_or(|at| at > self.now) {
            return false;
        }
        self.fast_election = FastElection {
            ticks_left: self.fast_election.ticks_left - 1,
            next_tick_at: self.now.plus(EXTRA_TICK_INTERVAL),
        };
        let (local, connected) = (self.node(), &self.connected);
        self.host.tick_leaderless(|node| node != local && !connected.contains(&node));
        true
    }
}
