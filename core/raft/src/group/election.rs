//! Ticks and election timeouts.
//!
//! The engine's own timeout is disabled because it uses an unseeded generator. The engine still counts ticks
//! since the last leader contact. This module compares that count with a seeded timeout, randomized for every
//! attempt and term to break split votes.
//!
//! When the leader is reported unreachable, a member skips the timeout. It treats the leader's lease as
//! expired, so it responds to vote requests, and members campaign at staggered times in replica id order.
//! Candidates that still split the vote retry with the same stagger.
//!
//! A false report is harmless: members that are still in contact with the leader ignore the pre-vote.

use types::NodeId;

use super::Group;
use crate::engine::{NO_REPLICA, StateRole};
use crate::event::Action;
use crate::members::ReplicaId;

/// Ticks between the campaigns of successive members when the leader is unreachable, and before a retry.
const STAGGER_TICKS: usize = 2;
/// After this many terms without a leader, each further one doubles the timeout. A vote takes two fsyncs, so
/// with slow disks every election would otherwise time out.
const BACKOFF_AFTER_TERMS: u32 = 2;
const BACKOFF_DOUBLINGS_MAX: u32 = 3;

/// Election timer state.
#[derive(Clone, Debug)]
pub(super) struct Election {
    state: u64,
    ticks: u32,
    timeout: usize,
    /// The leader in this term before this member started a pre-vote.
    previous_leader: u64,
    /// Applies to the next tick only.
    leader_unreachable: bool,
    /// Terms that this member has entered since it last knew a leader.
    leaderless_terms: u32,
}

impl Election {
    /// Timeouts are drawn from `[ticks, 2 * ticks)`.
    pub(super) fn new(seed: u64, ticks: u32) -> Self {
        let mut election = Self {
            state: seed,
            ticks,
            timeout: 0,
            previous_leader: NO_REPLICA,
            leader_unreachable: false,
            leaderless_terms: 0,
        };
        election.randomize_timeout();
        election
    }

    /// Draws the next timeout with SplitMix64.
    pub(super) fn randomize_timeout(&mut self) {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let extra = mixed % u64::from(self.ticks);
        self.timeout = (u64::from(self.ticks) + extra) as usize;
    }

    /// Clears the previous leader when a new term starts.
    pub(super) fn forget_leader(&mut self) {
        self.previous_leader = NO_REPLICA;
        self.leaderless_terms = self.leaderless_terms.saturating_add(1);
    }
}

impl Group {
    pub(super) fn tick(&mut self, out: &mut Vec<Action>) {
        if !self.is_running() {
            return;
        }
        self.engine.tick();
        let timeout = self.take_election_timeout();
        let raft = &self.engine.raft;
        let timed_out = raft.state != StateRole::Leader && raft.election_elapsed >= timeout;
        if timed_out && raft.promotable() {
            self.campaign(out);
        }
        self.tick_transfers(out);
        self.drive(out);
    }

    /// The election timeout for this tick. It is shortened to this member's stagger if the leader is
    /// unreachable or a vote was rejected. Clears the `leader_unreachable` flag.
    fn take_election_timeout(&mut self) -> usize {
        let raft = &self.engine.raft;
        if raft.leader_id != NO_REPLICA {
            self.election.leaderless_terms = 0;
        }
        let doublings = self.election.leaderless_terms.saturating_sub(BACKOFF_AFTER_TERMS);
        if doublings > 0 && raft.state != StateRole::PreCandidate {
            self.election.leader_unreachable = false;
            return self.election.timeout << doublings.min(BACKOFF_DOUBLINGS_MAX);
        }
        let is_refused = raft.state == StateRole::Candidate && raft.prs().tally_votes().1 > 0;
        if !std::mem::take(&mut self.election.leader_unreachable) && !is_refused {
            return self.election.timeout;
        }
        let leader = self.last_leader_replica();
        let own_id = self.me.replica;
        let precedes =
            |voter: &crate::members::Member| voter.replica < own_id && Some(voter.replica) != leader;
        let stagger = STAGGER_TICKS * self.members.voters().filter(precedes).count();
        match self.engine.raft.state {
            StateRole::Follower => {
                self.election.timeout.min(self.config.election_ticks as usize + 1 + stagger)
            }
            StateRole::PreCandidate => self.election.timeout.min(STAGGER_TICKS + stagger),
            StateRole::Candidate if is_refused => self.election.timeout.min(STAGGER_TICKS + stagger),
            // Votes are in flight, or this member is the leader.
            StateRole::Candidate | StateRole::Leader => self.election.timeout,
        }
    }

    /// The leader that this member follows, or followed until it started a pre-vote.
    #[must_use]
    pub fn last_known_leader(&self) -> Option<NodeId> {
        self.node_of(self.last_leader_replica()?)
    }

    fn last_leader_replica(&self) -> Option<ReplicaId> {
        let raft = &self.engine.raft;
        let leader = match raft.state {
            StateRole::Follower => raft.leader_id,
            StateRole::PreCandidate => self.election.previous_leader,
            StateRole::Candidate | StateRole::Leader => NO_REPLICA,
        };
        (leader != NO_REPLICA).then_some(ReplicaId(leader))
    }

    /// Handles a report that [`Group::last_known_leader`] is unreachable.
    pub(super) fn on_leader_unreachable(&mut self) {
        if self.is_running() && self.last_leader_replica().is_some() {
            self.election.leader_unreachable = true;
            self.expire_leader_lease();
        }
    }

    /// Treats the election timeout as elapsed, so that this follower responds to vote requests.
    fn expire_leader_lease(&mut self) {
        let raft = &mut self.engine.raft;
        if raft.state == StateRole::Follower {
            raft.election_elapsed = raft.election_elapsed.max(self.config.election_ticks as usize);
        }
    }

    /// Whether this member is the leader, or had contact with one within the maximum election timeout.
    #[must_use]
    pub fn has_recent_leader(&self) -> bool {
        let raft = &self.engine.raft;
        let timeout = 2 * self.config.election_ticks as usize;
        self.is_running() && raft.leader_id != NO_REPLICA && raft.election_elapsed < timeout
    }

    /// Whether this member can start an election now.
    ///
    /// It cannot while installing a snapshot, because the engine would search the replaced entries for
    /// membership changes. A sole voter also cannot while writes are in flight: it would lead with
    /// non-durable entries, which the engine assumes is impossible. Other members are safe because their vote
    /// requests wait for earlier writes.
    pub(super) fn can_campaign(&self) -> bool {
        !self.snapshots.is_installing() && (self.persists.is_empty() || !self.is_sole_voter())
    }

    /// Starts an election. A sole voter wins immediately.
    pub(super) fn campaign(&mut self, out: &mut Vec<Action>) {
        if !self.can_campaign() {
            return;
        }
        if self.engine.raft.leader_id != NO_REPLICA {
            self.election.previous_leader = self.engine.raft.leader_id;
        }
        self.engine.raft.election_elapsed = 0;
        self.election.randomize_timeout();
        // The engine refuses while a committed membership change is unapplied. The next timeout retries.
        let _ = self.engine.campaign();
        self.drive(out);
    }

    pub(super) fn on_unreachable(&mut self, node: NodeId, out: &mut Vec<Action>) {
        if let Some((replica, _)) = self.members.of_node(node)
            && self.is_running()
        {
            self.engine.report_unreachable(replica.0);
            if self.last_leader_replica() == Some(replica) {
                // Another member's vote request may arrive before the next tick.
                self.expire_leader_lease();
            }
            self.drive(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_stay_in_range_and_differ() {
        let mut election = Election::new(7, 10);
        let mut seen = types::collections::SortedSet::new();
        for _ in 0..200 {
            election.randomize_timeout();
            assert!((10..20).contains(&election.timeout));
            seen.insert(election.timeout);
        }
        assert_eq!(seen.len(), 10);
    }
}
