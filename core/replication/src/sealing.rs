//! Seals a segment whose primary cannot: fences the replicas, chooses the end offset, backfills and commits.
//!
//! The caller sends the requests, proposes the seal to the metadata, and restarts the procedure if it gives
//! up.
//!
//! With `N` replicas, a record is acknowledged once `Q = N/2+1` have it. Fencing any `R = N-Q+1` replicas
//! therefore prevents further acknowledgements, and every acknowledged record is on at least one of those
//! `R`.
//!
//! ```text
//! start ─▶ Fencing ── R fenced ──▶ Backfilling ── R reach the end ──▶ Committing
//!             ▲ │                      │
//!             │ └▶ GaveUp              │ source failed: retry without it
//!             └────────────────────────┘
//! ```
//!
//! Invariants:
//! - The end is chosen from `R` replicas that are fenced, intact and not rebuilt, except as a last resort.
//! - A replica that never existed acknowledged nothing, so it counts once created. A replica that was deleted
//!   does not count, because it may have acknowledged records. Its node can tell the two cases apart.
//! - The last resort applies when every replica has replied, so no more data can turn up. The end is then the
//!   highest surviving offset. Corruption below a known end does not affect the choice of the end.
//! - The decision is lossy if the replicas that may have held records beyond the end form a quorum. That
//!   includes those that dropped a torn tail, which may have been acknowledged and damaged later.
//!   Torn tails alone do not make it lossy, because any power loss tears writes.
//! - Before a lossy decision, torn replicas are backfilled and fenced again, because that may restore their
//!   tails. Every replica must also have replied, unless the caller has stopped waiting.
//! - The end is committed only after `R` replicas hold everything below it or, as a last resort, all replicas
//!   that can.
//! - The fence epoch never decreases. Repeated or concurrent attempts are safe: the first committed seal
//!   wins.

use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Epoch, NodeId, Offset, quorum};

use crate::status::{Health, ReplicaStatus};

/// How often one attempt restarts at a higher epoch before it gives up.
const EPOCH_BUMPS_MAX: u32 = 16;

/// The state machine that seals one segment.
#[derive(Clone, Debug)]
pub struct QuorumSealer {
    base: Offset,
    /// Distinct nodes, in metadata order.
    replicas: Vec<NodeId>,
    epoch: Epoch,
    /// Replies from earlier rounds are ignored.
    round: u32,
    /// A separate round counter for backfills, which can restart within one fencing round.
    backfill_round: u32,
    epoch_bumps: u32,
    states: SortedMap<NodeId, ReplicaState>,
    /// Wait for all outstanding replies even after `R` replicas are fenced.
    waits_for_all: bool,
    /// The replicas that reported a torn tail in this round.
    torn: SortedSet<NodeId>,
    /// Torn replicas are fenced again only once per attempt, because their backfill may keep failing.
    has_rechecked: bool,
    accepts_loss: bool,
    passed_over: Vec<NodeId>,
    stage: Stage,
}

/// What the current round has learned about a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplicaState {
    /// A fence or create request is in flight.
    Pending,
    /// Fenced, and counts toward `R`.
    Intact { end: Offset, bytes: u64, health: Health },
    /// Fenced and writable, but may have lost acknowledged records.
    Rebuilding { end: Offset, bytes: u64 },
    /// Partly readable and not writable. Unless it `knows_end`, it may have acknowledged more records.
    Corrupt { end: Offset, bytes: u64, knows_end: bool },
    /// Unresponsive or out of service.
    Unavailable,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Fencing,
    Backfilling { goal: BackfillGoal, source: NodeId, complete: Vec<NodeId>, pending: Vec<NodeId> },
    Committing,
    GaveUp,
}

/// The extent that replicas must reach before the seal is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BackfillGoal {
    end: Offset,
    bytes: u64,
    /// Number of replicas that must reach `end`.
    needed: usize,
    is_lossy: bool,
    /// Another round of fences follows instead of the commit.
    is_recheck: bool,
}

/// Work for the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealAction {
    /// Fence the replica and pass the reply to [`QuorumSealer::on_reply`].
    Fence { node: NodeId, epoch: Epoch },
    /// Create a replica that never existed, already fenced, and pass the reply to [`QuorumSealer::on_reply`].
    Create { node: NodeId, epoch: Epoch },
    /// Copy records between replicas and pass the result to [`QuorumSealer::on_backfilled`].
    Backfill {
        from: NodeId,
        to: NodeId,
        /// First missing offset. Only a hint: the target's actual end takes precedence.
        at: Offset,
        /// End offset, exclusive.
        end: Offset,
        epoch: Epoch,
        /// Pass this back with the result.
        round: u32,
    },
    /// Commit the seal to the metadata. No further actions follow.
    Commit(SealDecision),
    /// This attempt failed. Call [`QuorumSealer::start`] again later.
    GiveUp(NoQuorum),
}

/// The final extent and replica order of the segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealDecision {
    /// End offset, exclusive.
    pub end: Offset,
    /// Total size of the frames below `end`.
    pub bytes: u64,
    /// The replica set, complete replicas first.
    pub replicas: Vec<NodeId>,
    /// Number of complete replicas. At least `R`, except as a last resort.
    pub complete: usize,
    /// A quorum of replicas may have held records beyond `end`, and so may have acknowledged them.
    pub is_lossy: bool,
}

/// What the replies of a round lack to rule out a loss. Either count reaching zero would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingEvidence {
    /// The replicas that have not replied.
    pub silent: Vec<NodeId>,
    /// How many more replicas must never have had a record beyond the end.
    pub confirmations: usize,
    /// The replicas that may have an intact record beyond the end.
    pub unknown_ends: usize,
}

/// Too few usable replicas replied to choose an end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoQuorum {
    /// Number of usable replicas.
    pub counted: usize,
    /// Number of replicas required (`R`).
    pub needed: usize,
}

/// A replica's reply to a fence or create request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceReply {
    /// The fence is durable.
    Fenced(ReplicaStatus),
    /// The fence is durable. The replica dropped a torn tail, which it may have acknowledged. If it is also
    /// corrupt, that is below its end.
    Torn(ReplicaStatus),
    /// The fence is durable. The replica is corrupt, but it acknowledged nothing beyond its end.
    CorruptWithin(ReplicaStatus),
    /// The replica has already accepted this higher epoch.
    Refused {
        epoch: Epoch,
    },
    /// The replica has never existed.
    Missing,
    Created,
    /// The replica to be created already exists.
    Exists,
    /// The replica was deleted or is too corrupt to report a status.
    Unreadable,
    /// The request timed out or failed.
    NoReply,
}

/// The result of copying records between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackfillResult {
    /// All requested records are durable on the target.
    Complete(ReplicaStatus),
    /// The source could not supply the records.
    SourceFailed,
    /// The target did not store the records.
    TargetFailed,
    /// The target has already accepted this higher epoch.
    Refused { epoch: Epoch },
}

impl QuorumSealer {
    /// Creates an idle sealer. `replicas` must be non-empty and free of duplicates. `epoch` must exceed every
    /// epoch that the primary uses.
    #[must_use]
    pub fn new(base: Offset, replicas: Vec<NodeId>, epoch: Epoch) -> Self {
        let states = replicas.iter().map(|node| (*node, ReplicaState::Unavailable)).collect();
        let stage = Stage::GaveUp;
        Self {
            base,
            replicas,
            epoch,
            round: 0,
            backfill_round: 0,
            epoch_bumps: 0,
            states,
            waits_for_all: false,
            torn: SortedSet::new(),
            has_rechecked: false,
            accepts_loss: false,
            passed_over: Vec::new(),
            stage,
        }
    }

    /// Waits for every replica instead of the first `R`, until [`QuorumSealer::stop_waiting`] is called.
    ///
    /// `R` replicas suffice only if each still has what it acknowledged. If one was silently truncated and
    /// another was lagging, waiting for the third avoids losing records.
    #[must_use]
    pub fn wait_for_all(mut self) -> Self {
        self.waits_for_all = true;
        self
    }

    /// Allows a lossy decision if a torn replica is needed to reach `R`, and another one does not reply.
    pub fn accept_loss(&mut self) {
        self.accepts_loss = true;
    }

    /// The replicas that may hold acknowledged records beyond the end that was last considered. Empty unless
    /// that end depends on a replica that dropped a torn tail.
    #[must_use]
    pub fn passed_over(&self) -> &[NodeId] {
        &self.passed_over
    }

    /// Stops waiting for stragglers and proceeds as soon as `R` replicas are fenced.
    #[must_use]
    pub fn stop_waiting(&mut self) -> Vec<SealAction> {
        self.waits_for_all = false;
        if self.stage == Stage::Fencing { self.decide() } else { Vec::new() }
    }

    /// The round to pass to [`QuorumSealer::on_reply`] for requests sent from now on.
    #[must_use]
    pub fn round(&self) -> u32 {
        self.round
    }

    /// The fence epoch, which never decreases.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Starts or restarts the procedure by fencing every replica.
    #[must_use]
    pub fn start(&mut self) -> Vec<SealAction> {
        self.epoch_bumps = 0;
        self.has_rechecked = false;
        self.fence()
    }

    fn fence(&mut self) -> Vec<SealAction> {
        self.round += 1;
        self.stage = Stage::Fencing;
        self.torn.clear();
        for state in self.states.values_mut() {
            *state = ReplicaState::Pending;
        }
        let epoch = self.epoch;
        self.replicas.iter().map(|node| SealAction::Fence { node: *node, epoch }).collect()
    }

    #[must_use]
    pub fn on_reply(&mut self, round: u32, node: NodeId, reply: FenceReply) -> Vec<SealAction> {
        if round != self.round || self.states.get(&node) != Some(&ReplicaState::Pending) {
            return Vec::new();
        }
        let epoch = self.epoch;
        let state = match reply {
            FenceReply::Fenced(status) => replica_state(status),
            FenceReply::Torn(status) => {
                self.torn.insert(node);
                match replica_state(status) {
                    ReplicaState::Corrupt { end, bytes, .. } => {
                        ReplicaState::Corrupt { end, bytes, knows_end: true }
                    }
                    state => state,
                }
            }
            FenceReply::CorruptWithin(ReplicaStatus { end, bytes, .. }) => {
                ReplicaState::Corrupt { end, bytes, knows_end: true }
            }
            FenceReply::Refused { epoch } => return self.bump_epoch(epoch),
            FenceReply::Missing => return vec![SealAction::Create { node, epoch }],
            FenceReply::Exists => return vec![SealAction::Fence { node, epoch }],
            FenceReply::Created => ReplicaState::Intact { end: self.base, bytes: 0, health: Health::Open },
            FenceReply::Unreadable => ReplicaState::Corrupt { end: self.base, bytes: 0, knows_end: false },
            FenceReply::NoReply => ReplicaState::Unavailable,
        };
        self.states.insert(node, state);
        if self.stage == Stage::Fencing { self.decide() } else { Vec::new() }
    }

    /// Adopts a competing sealer's epoch. Sharing it is safe, because the epoch only has to exceed the
    /// primary's.
    fn bump_epoch(&mut self, epoch: Epoch) -> Vec<SealAction> {
        match self.stage {
            Stage::Fencing | Stage::Backfilling { .. } => {}
            Stage::Committing | Stage::GaveUp => return Vec::new(),
        }
        self.epoch = self.epoch.max(epoch);
        self.epoch_bumps += 1;
        if self.epoch_bumps > EPOCH_BUMPS_MAX { self.give_up(0) } else { self.fence() }
    }

    /// Replicas that have not replied to the fence yet.
    pub fn pending_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.states.iter().filter(|(_, state)| **state == ReplicaState::Pending).map(|(node, _)| *node)
    }

    fn needed(&self) -> usize {
        quorum::seal_count(self.replicas.len())
    }

    fn give_up(&mut self, counted: usize) -> Vec<SealAction> {
        self.stage = Stage::GaveUp;
        self.round += 1;
        vec![SealAction::GiveUp(NoQuorum { counted, needed: self.needed() })]
    }

    /// Chooses the end offset if enough replicas have replied.
    fn decide(&mut self) -> Vec<SealAction> {
        let needed = self.needed();
        let intact = self.candidates(|state| matches!(state, ReplicaState::Intact { .. }));
        if intact.len() >= needed && !(self.waits_for_all && self.has_pending_replies()) {
            return self.choose_end(&intact, false);
        }
        if self.has_pending_replies() {
            return Vec::new();
        }
        // The last resort requires a reply from every replica, so that no more data can turn up.
        let all = self.candidates(|_| true);
        if all.len() < self.replicas.len() {
            return self.give_up(intact.len());
        }
        self.choose_end(&all, true)
    }

    fn has_pending_replies(&self) -> bool {
        self.states.values().any(|state| *state == ReplicaState::Pending)
    }

    fn candidates(&self, include: impl Fn(&ReplicaState) -> bool) -> Vec<Candidate> {
        let to_candidate = |node: &NodeId| match self.states.get(node).filter(|state| include(state)) {
            Some(ReplicaState::Intact { end, bytes, health }) => {
                let writable = matches!(health, Health::Open);
                Some(Candidate { node: *node, end: *end, bytes: *bytes, writable })
            }
            Some(ReplicaState::Rebuilding { end, bytes }) => {
                Some(Candidate { node: *node, end: *end, bytes: *bytes, writable: true })
            }
            Some(ReplicaState::Corrupt { end, bytes, .. }) => {
                Some(Candidate { node: *node, end: *end, bytes: *bytes, writable: false })
            }
            Some(ReplicaState::Pending | ReplicaState::Unavailable) | None => None,
        };
        self.replicas.iter().filter_map(to_candidate).collect()
    }

    /// Chooses the end offset and starts the backfills. With `is_last_resort`, fewer than `R` replicas may
    /// suffice.
    fn choose_end(&mut self, candidates: &[Candidate], is_last_resort: bool) -> Vec<SealAction> {
        // Ties go to the earliest replica, which favours the primary.
        let Some(mut source) = candidates.iter().rev().max_by_key(|candidate| candidate.end).copied() else {
            return self.give_up(0);
        };
        if !is_last_resort && !self.has_pending_replies() {
            source = self.highest_reachable_end(candidates).unwrap_or(source);
        }
        let missing = self.missing_evidence(source.end);
        let is_lossy = missing.confirmations > 0 && missing.unknown_ends > 0;
        let may_regain_tail = |replica: &Candidate| {
            self.torn.contains(&replica.node) && replica.end < source.end && replica.writable
        };
        let is_recheck = is_lossy && !self.has_rechecked && candidates.iter().any(may_regain_tail);
        self.passed_over.clear();
        if is_lossy && !is_recheck {
            let replied = self.candidates(|_| true);
            self.passed_over.clone_from(&self.replicas);
            self.passed_over.retain(|node| {
                !replied.iter().any(|replica| replica.node == *node && replica.end <= source.end)
            });
            if self.has_pending_replies() {
                return Vec::new();
            }
            if replied.len() < self.replicas.len() && !self.accepts_loss {
                return self.give_up(self.needed() - missing.confirmations);
            }
        }
        let end = source.end;
        let not_beyond = candidates.iter().filter(|candidate| candidate.end <= end).count();
        assert!(not_beyond >= self.needed(), "a seal cuts off only records that `R` fenced replicas lack");
        let bytes = source.bytes;
        let is_complete = |candidate: &&Candidate| candidate.end >= end;
        let complete: Vec<NodeId> =
            candidates.iter().filter(is_complete).map(|candidate| candidate.node).collect();
        let lagging: Vec<Candidate> = candidates
            .iter()
            .filter(|candidate| candidate.end < end && candidate.writable)
            .copied()
            .collect();
        let can_hold = complete.len() + lagging.len();
        let needed = if is_last_resort { self.needed().min(can_hold) } else { self.needed() };
        if can_hold < needed {
            return if self.has_pending_replies() { Vec::new() } else { self.give_up(can_hold) };
        }
        let pending = lagging.iter().map(|candidate| candidate.node).collect();
        let epoch = self.epoch;
        let from = source.node;
        let needed = if is_recheck { can_hold } else { needed };
        let goal = BackfillGoal { end, bytes, needed, is_lossy, is_recheck };
        self.stage = Stage::Backfilling { goal, source: from, complete, pending };
        self.backfill_round += 1;
        let commit = self.commit_if_replicated();
        if !commit.is_empty() {
            return commit;
        }
        let round = self.backfill_round;
        let backfill = |candidate: &Candidate| SealAction::Backfill {
            from,
            to: candidate.node,
            at: candidate.end,
            end,
            epoch,
            round,
        };
        lagging.iter().map(backfill).collect()
    }

    /// What is still needed to show that no record beyond `end` was acknowledged.
    #[must_use]
    pub fn missing_evidence(&self, end: Offset) -> MissingEvidence {
        let not_beyond = self.known_to_end_by(end);
        let confirmed = not_beyond.iter().filter(|candidate| !self.torn.contains(&candidate.node)).count();
        let silent = self
            .states
            .iter()
            .filter(|(_, state)| matches!(state, ReplicaState::Pending | ReplicaState::Unavailable));
        MissingEvidence {
            silent: silent.map(|(node, _)| *node).collect(),
            confirmations: self.needed().saturating_sub(confirmed),
            unknown_ends: self.replicas.len() - not_beyond.len(),
        }
    }

    /// The replicas that never held a record beyond `end`, except in a torn tail.
    fn known_to_end_by(&self, end: Offset) -> Vec<Candidate> {
        let mut known = self.candidates(|state| {
            matches!(state, ReplicaState::Intact { .. } | ReplicaState::Corrupt { knows_end: true, .. })
        });
        known.retain(|candidate| candidate.end <= end);
        known
    }

    /// The highest safe end offset that `R` replicas have or can be backfilled to.
    ///
    /// Replicas on full volumes cannot be backfilled. A record missing from `R` intact replicas was never
    /// acknowledged, so the end may be lower than that of the longest replica.
    fn highest_reachable_end(&self, intact: &[Candidate]) -> Option<Candidate> {
        let may_end_at = |at: &&Candidate| {
            let can_reach =
                intact.iter().filter(|candidate| candidate.end >= at.end || candidate.writable).count();
            let not_beyond = intact.iter().filter(|candidate| candidate.end <= at.end).count();
            can_reach.min(not_beyond) >= self.needed()
        };
        intact.iter().rev().filter(may_end_at).max_by_key(|candidate| candidate.end).copied()
    }

    #[must_use]
    pub fn on_backfilled(&mut self, round: u32, to: NodeId, result: BackfillResult) -> Vec<SealAction> {
        let Stage::Backfilling { goal, source, complete, pending } = &mut self.stage else {
            return Vec::new();
        };
        if round != self.backfill_round || !pending.contains(&to) {
            return Vec::new();
        }
        pending.retain(|node| *node != to);
        match result {
            BackfillResult::Complete(status) if (status.end, status.bytes) == (goal.end, goal.bytes) => {
                complete.push(to);
                self.states.insert(to, replica_state(status));
                return self.commit_if_replicated();
            }
            BackfillResult::Refused { epoch } => return self.bump_epoch(epoch),
            // A corrupt source would fail every attempt. Repair combines the replicas after the seal.
            BackfillResult::SourceFailed
                if matches!(self.states.get(source), Some(ReplicaState::Corrupt { .. })) =>
            {
                goal.needed = goal.needed.min(complete.len() + pending.len());
                return self.commit_if_replicated();
            }
            // Decide again without the source. Records that only it held were never acknowledged.
            BackfillResult::SourceFailed => {
                self.states.insert(*source, ReplicaState::Unavailable);
            }
            // A different byte size at the same end offset is corruption that checksums cannot detect.
            BackfillResult::Complete(_) | BackfillResult::TargetFailed => {
                self.states.insert(to, ReplicaState::Unavailable);
                let enough = complete.len() + pending.len() >= goal.needed;
                if enough {
                    return Vec::new();
                }
            }
        }
        self.stage = Stage::Fencing;
        self.decide()
    }

    fn commit_if_replicated(&mut self) -> Vec<SealAction> {
        let Stage::Backfilling { goal, complete, .. } = &self.stage else { return Vec::new() };
        if complete.len() < goal.needed {
            return Vec::new();
        }
        if goal.is_recheck {
            self.has_rechecked = true;
            return self.fence();
        }
        let BackfillGoal { end, bytes, is_lossy, .. } = *goal;
        let count = complete.len();
        assert!(count > 0, "a seal ends where at least one replica has every record");
        let mut replicas: Vec<NodeId> = self.replicas.clone();
        // The sort is stable, so the metadata order is otherwise preserved.
        replicas.shared_sort_by_key(|node| !complete.contains(node));
        self.stage = Stage::Committing;
        self.round += 1;
        vec![SealAction::Commit(SealDecision { end, bytes, replicas, complete: count, is_lossy })]
    }
}

/// A replica that takes part in choosing the end offset.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    node: NodeId,
    end: Offset,
    bytes: u64,
    /// Whether the replica can be backfilled.
    writable: bool,
}

fn replica_state(status: ReplicaStatus) -> ReplicaState {
    let ReplicaStatus { end, bytes, health, .. } = status;
    match health {
        Health::Open | Health::Stopped | Health::Sealed => ReplicaState::Intact { end, bytes, health },
        Health::Rebuilding => ReplicaState::Rebuilding { end, bytes },
        Health::Damaged => ReplicaState::Corrupt { end, bytes, knows_end: false },
        Health::OutOfService => ReplicaState::Unavailable,
    }
}

#[cfg(test)]
mod tests;
