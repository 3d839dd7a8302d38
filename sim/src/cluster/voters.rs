//! Tracks each Raft group's members and their reachability from its leader, to check C-7.
//!
//! A voter is reachable while its process runs, it hosts the group and its messages reach the leader. It
//! counts as reachable slightly longer, because a leader cannot detect a failure instantly.

use broker::test_hooks::CLUSTER_GROUP;
use broker::test_hooks::TestHooks;
use raft::{MemberRole, Role};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::heal::cluster_group_size;
use super::world::World;
use crate::invariants::{Violation, control};

/// How long a leader may consider a failed voter reachable, in microseconds.
const DETECTION_DELAY: u64 = 5_000_000;
/// How long a membership change may be in flight, in microseconds.
const CHANGE_LATENCY: u64 = 500_000;
/// Interval between reachability samples while no entries are applied, in microseconds.
const SAMPLE_INTERVAL: u64 = 20_000;

/// A Raft group's members as last observed on its leader.
#[derive(Debug, Default)]
struct ObservedMembers {
    voters: SortedSet<NodeId>,
    learners: SortedSet<NodeId>,
    /// The leader's applied index for this group.
    applied: RaftIndex,
    /// The leader's applied index for the cluster Raft group.
    cluster_applied: RaftIndex,
    term: Term,
    observed_at: u64,
    /// The voters that were reachable when the current membership change began.
    reachable_at_start: Option<SortedSet<NodeId>>,
    /// Recent target voter counts, each with the time it last applied.
    recent_targets: SortedMap<usize, u64>,
}

#[derive(Debug, Default)]
pub(super) struct VoterChecker {
    groups: SortedMap<VnodeId, ObservedMembers>,
    /// When each member was last reachable from its group's leader.
    reachable_at: SortedMap<(VnodeId, NodeId), u64>,
    /// When each member was last unreachable from its group's leader.
    unreachable_at: SortedMap<(VnodeId, NodeId), u64>,
    /// Time of the last delivery for each (sender, receiver).
    last_message_at: SortedMap<(NodeId, NodeId), u64>,
}

impl VoterChecker {
    /// Records a delivery. A flapping link can deliver its buffered messages and be cut again between two
    /// samples.
    pub(super) fn on_message(&mut self, from: NodeId, to: NodeId, now: u64) {
        self.last_message_at.insert((from, to), now);
    }

    fn recently_reachable(&self, group: VnodeId, voters: &SortedSet<NodeId>, now: u64) -> SortedSet<NodeId> {
        let is_reachable = |node: &&NodeId| {
            self.reachable_at.get(&(group, **node)).is_some_and(|at| at + DETECTION_DELAY >= now)
        };
        voters.iter().filter(is_reachable).copied().collect()
    }
}

impl World {
    /// Checks C-7 for a Raft group that node `id` leads.
    pub(super) fn check_voters(&mut self, id: NodeId, group: VnodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return Ok(()) };
        let Some(replica) = process.node.raft_replica(group) else { return Ok(()) };
        let now = self.clock.now;
        let applied = replica.applied();
        let term = replica.term();
        let cluster_applied = process.node.cluster_metadata().applied();
        if self.voters.groups.get(&group).is_some_and(|observed| {
            (observed.applied, observed.cluster_applied) == (applied, cluster_applied)
                && now < observed.observed_at + SAMPLE_INTERVAL
        }) {
            return Ok(());
        }
        let with_role = |role: MemberRole| {
            let members = replica.members().iter().filter(move |(_, member_role)| *member_role == role);
            members.map(|(member, _)| member.node).collect::<SortedSet<NodeId>>()
        };
        let voters = with_role(MemberRole::Voter);
        let learners = with_role(MemberRole::Learner);
        self.sample_reachability(id, group);
        let Some(target) = self.target_voters(id, group) else { return Ok(()) };
        // A new leader may not have applied its predecessor's changes yet, so its membership is stale.
        if self.voters.groups.get(&group).is_some_and(|observed| applied < observed.applied) {
            return Ok(());
        }
        let mut observed = self.voters.groups.remove(&group).unwrap_or_default();
        observed.recent_targets.insert(target, now);
        observed.recent_targets.retain(|_, until| *until + DETECTION_DELAY >= now);
        let changed = observed.voters != voters || observed.learners != learners;
        if changed {
            self.clock.log(|| {
                format!(
                    "node {id} sees {group} with voters {voters:?}, learners {learners:?}, target {target}"
                )
            });
        }
        let mut reachable_at_start = observed.reachable_at_start;
        if changed && reachable_at_start.is_none() {
            reachable_at_start = Some(self.voters.recently_reachable(group, &observed.voters, now));
        }
        let after = self.voters.recently_reachable(group, &voters, now);
        // The leader may remove a voter it cannot reach, even if an earlier leader just could. It may also
        // remove one that came back while the change was in flight.
        let stayed_reachable = |node: &NodeId| {
            // No sample sees a process that restarts at once, but its connections to the leader are gone.
            let process = self.nodes.get(node).and_then(|node| node.process.as_ref());
            let started_at = process.map(|process| process.state.started_at);
            let unreachable_at = self.voters.unreachable_at.get(&(group, *node)).copied();
            unreachable_at.max(started_at).is_none_or(|at| at + CHANGE_LATENCY < now)
        };
        let removed = observed.voters.difference(&voters).copied().filter(stayed_reachable);
        let removed: SortedSet<NodeId> =
            removed.filter(|node| self.reaches(id, *node, group) && self.is_reachable(id, *node)).collect();
        // Ignore force-removed nodes, which have just been wiped.
        let state = self.nodes[&id].process.as_ref().map(|process| process.node.cluster_metadata());
        let removed = removed.iter().find(|node| state.is_some_and(|state| state.node(**node).is_some()));
        // A new leader cannot veto a change it finds in its log, however old.
        if let (Some(before), Some(removed)) = (&reachable_at_start, removed)
            && observed.term == term
        {
            self.summary.voters_left += 1;
            // Voters lost to a fault since then do not count against the change.
            let before = self.voters.recently_reachable(group, before, now);
            // The target may have been lower when the change was proposed, if a node has joined since.
            let target_min = observed.recent_targets.keys().next().copied().unwrap_or(target);
            control::enough_reachable_voters((group, *removed), &before, &after, target_min)?;
        }
        if learners.is_empty() && voters.len() == target {
            reachable_at_start = None;
        }
        self.voters.groups.insert(
            group,
            ObservedMembers {
                voters,
                learners,
                applied,
                cluster_applied,
                term,
                observed_at: now,
                reachable_at_start,
                recent_targets: observed.recent_targets,
            },
        );
        Ok(())
    }

    /// Records which members a leader can reach. This includes a leader that is not ready yet, because it
    /// later acts on what it receives now.
    pub(super) fn sample_reachability(&mut self, id: NodeId, group: VnodeId) {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        let Some(replica) = process.and_then(|process| process.node.raft_replica(group)) else { return };
        // Include learners, whose recent reachability carries over when they are promoted.
        for node in replica.members().iter().map(|(member, _)| member.node).collect::<Vec<_>>() {
            if self.reaches(id, node, group) {
                self.voters.reachable_at.insert((group, node), self.clock.now);
            } else {
                self.voters.unreachable_at.insert((group, node), self.clock.now);
                if let Some(last_message_at) = self
                    .voters
                    .last_message_at
                    .get(&(node, id))
                    .filter(|_| self.has_live_replica(node, group))
                {
                    let reachable_at = self.voters.reachable_at.entry((group, node)).or_default();
                    *reachable_at = (*reachable_at).max(*last_message_at);
                }
            }
        }
    }

    /// Returns a group's target voter count according to a node's metadata, or `None` if the group is being
    /// removed.
    fn target_voters(&self, id: NodeId, group: VnodeId) -> Option<usize> {
        let leader = &self.nodes.get(&id)?.process.as_ref()?.node;
        let state = leader.cluster_metadata();
        if group == CLUSTER_GROUP {
            // The leader may have given up on a node to which it has no connection.
            return Some(cluster_group_size(state, |node| node == id || leader.is_connected(node)));
        }
        state.topology()?.placements.get(&group).map(Vec::len)
    }

    /// Whether a leader can reach a member of its group.
    fn reaches(&self, leader: NodeId, node: NodeId, group: VnodeId) -> bool {
        self.has_live_replica(node, group) && (node == leader || self.can_deliver(node, leader))
    }

    fn has_live_replica(&self, node: NodeId, group: VnodeId) -> bool {
        let process = self.nodes.get(&node).and_then(|node| node.process.as_ref());
        let process = process.filter(|process| process.node.keeps_vote());
        let replica = process.and_then(|process| process.node.raft_replica(group));
        replica.is_some_and(|replica| replica.role() != Role::Stopped)
    }
}
