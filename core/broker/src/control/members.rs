//! Reconciles the membership of each Raft group with its desired placement.
//!
//! The group's leader makes one change at a time, as chosen by `placement::rebalance`. New members join as
//! learners and are promoted once they have caught up. Old members are removed once the rest can do without
//! them. A leader that must leave transfers leadership first.

use std::collections::BTreeSet;

use placement::domains::Domains;
use placement::rank::Item;
use placement::rebalance::{self, Step as MembershipStep};
use placement::repair;
use raft::{Change, Group, MemberRole};
use types::{NodeId, VnodeId};

use crate::metadata::CLUSTER;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::runtime::liveness::Health;

/// A member more than this many entries behind the commit index is lagging.
const LAG_ENTRIES_MAX: u64 = 1_000;

impl Node {
    /// Takes one membership step in every group that this node leads.
    pub(super) fn reconcile_raft_members(&mut self) {
        let now = self.ctx.now;
        if self
            .control
            .members_checked_at
            .replace(now)
            .is_some_and(|at| now.since(at) > super::PAUSE_THRESHOLD)
        {
            self.control.members_frozen_until = now.plus(super::PAUSE_THRESHOLD);
        }
        if now < self.control.members_frozen_until {
            return;
        }
        let led: Vec<VnodeId> = self.ctx.meta.led_groups().collect();
        for id in led {
            let desired = self.desired_raft_members(id);
            if !desired.is_empty() {
                self.step_raft_membership(id, &desired);
            }
        }
    }

    fn desired_raft_members(&self, id: VnodeId) -> Vec<NodeId> {
        if id == CLUSTER {
            return self.desired_cluster_group_members();
        }
        let topology = self.ctx.meta.cluster().topology();
        topology.and_then(|topology| topology.placements.get(&id)).cloned().unwrap_or_default()
    }

    fn desired_cluster_group_members(&self) -> Vec<NodeId> {
        let Some(group) = self.ctx.meta.group(CLUSTER) else { return Vec::new() };
        let current: Vec<NodeId> = group.members().iter().map(|(member, _)| member.node).collect();
        let view = self.node_view();
        let rf = cluster_group_size(view.members.len());
        repair_members(Item::Cluster, &current, &view, rf, self.ctx.group_domains().as_ref())
    }

    fn step_raft_membership(&mut self, id: VnodeId, desired: &[NodeId]) {
        let local = self.ctx.config.node;
        let Some(group) = self.ctx.meta.group(id) else { return };
        let mut membership = self.raft_membership(group);
        // A departing voter that has only just disconnected still counts, so it stays until its replacements
        // are ready.
        let is_departing_but_alive =
            |node: &&NodeId| !desired.contains(node) && self.ctx.liveness.health(**node) == Health::Alive;
        let still_alive: Vec<NodeId> =
            membership.voters.iter().filter(is_departing_but_alive).copied().collect();
        membership.caught_up.extend(still_alive);
        // A remaining member counts only while it is connected, however recently it responded.
        membership
            .caught_up
            .retain(|node| *node == local || !desired.contains(node) || self.ctx.liveness.is_up(*node));
        let next = self
            .mutate_shrink_first(&membership, desired)
            .unwrap_or_else(|| rebalance::next_step(&membership, desired));
        let change = match next {
            MembershipStep::Add(node) => Change::AddLearner(node),
            MembershipStep::Promote(node) => Change::Promote(node),
            MembershipStep::Remove(node) if node == local => {
                let can_take_leadership =
                    |node: &NodeId| *node != local && self.can_take_leadership(group, *node);
                let successor = desired.iter().copied().find(can_take_leadership);
                return self.ctx.transfer_leadership(id, successor);
            }
            MembershipStep::Remove(node) => Change::Remove(node),
            MembershipStep::Wait(_) | MembershipStep::Blocked => return,
            MembershipStep::Done => {
                // Move leadership to the first member, so that leaders are spread as evenly as members.
                let first = desired.first().copied();
                let first = first.filter(|first| *first != local && self.can_take_leadership(group, *first));
                return self.ctx.transfer_leadership(id, first.filter(|_| id != CLUSTER));
            }
        };
        self.ctx.change_members(id, change);
    }
}

impl Node {
    /// Whether `node` is a healthy voter that has every committed entry.
    pub(super) fn can_take_leadership(&self, group: &Group, node: NodeId) -> bool {
        let is_voter = |peer: &raft::PeerView| peer.member.node == node && peer.role == MemberRole::Voter;
        let is_up_to_date = |peer: &raft::PeerView| peer.is_active && peer.matched >= group.commit();
        self.ctx.liveness.is_usable(node) && group.peers().any(|peer| is_voter(&peer) && is_up_to_date(&peer))
    }

    /// Mutant hook: removes a departing voter before its replacement is ready.
    fn mutate_shrink_first(
        &self,
        membership: &rebalance::Membership,
        desired: &[NodeId],
    ) -> Option<MembershipStep> {
        let local = self.ctx.config.node;
        let departing = membership.voters.iter().find(|node| **node != local && !desired.contains(node));
        departing
            .filter(|_| self.ctx.config.has_mutant(Mutant::ShrinkFirst))
            .map(|node| MembershipStep::Remove(*node))
    }

    fn raft_membership(&self, group: &Group) -> rebalance::Membership {
        let mut membership = rebalance::Membership::default();
        for (member, kind) in group.members().iter() {
            match kind {
                MemberRole::Learner if !self.ctx.config.has_mutant(Mutant::CountLearner) => {
                    membership.learners.insert(member.node)
                }
                MemberRole::Voter | MemberRole::Learner => membership.voters.insert(member.node),
            };
        }
        membership.caught_up =
            group.peers().filter(|peer| is_caught_up(group, peer)).map(|peer| peer.member.node).collect();
        membership.caught_up.insert(self.ctx.config.node);
        membership
    }
}

/// At most five members, so that commits stay fast, and three rather than four, since a fourth adds no fault
/// tolerance.
pub(crate) fn cluster_group_size(node_count: usize) -> usize {
    match node_count {
        few @ 0..=2 => few,
        3 | 4 => 3,
        _ => 5,
    }
}

/// The cluster's nodes, classified for placement decisions.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeView {
    /// Joining or active nodes, reachable or not. They keep their replicas.
    pub(crate) members: BTreeSet<NodeId>,
    /// Active, healthy nodes, which may receive new replicas.
    pub(crate) eligible: BTreeSet<NodeId>,
    /// Nodes that have been dead long enough to be replaced.
    pub(crate) lost: BTreeSet<NodeId>,
    /// Draining nodes, which keep their replicas until replacements exist.
    pub(crate) draining: BTreeSet<NodeId>,
    /// Number of active nodes, reachable or not.
    pub(crate) active_count: usize,
}

/// Keeps the current members and adds eligible nodes up to `rf`.
///
/// A lost member is dropped only if a replacement is available, since it may still return. A draining member
/// is dropped once an active node replaces it, or if the cluster has too few active nodes to ever do so.
pub(super) fn repair_members(
    item: Item,
    current: &[NodeId],
    view: &NodeView,
    rf: usize,
    domains: Option<&Domains>,
) -> Vec<NodeId> {
    let NodeView { members, eligible, lost, draining, active_count } = view;
    let staying: Vec<NodeId> = current.iter().filter(|node| members.contains(node)).copied().collect();
    let (dead, present): (Vec<NodeId>, Vec<NodeId>) = staying.iter().partition(|node| lost.contains(node));
    let replacements = eligible.iter().filter(|node| !staying.contains(node)).count();
    let kept = rf.saturating_sub(present.len() + replacements).min(dead.len());
    let staying = present.iter().chain(&dead[..kept]).copied();
    let alive: BTreeSet<NodeId> = staying.chain(eligible.iter().copied()).collect();
    let mut repaired = repair::repaired_set(item, current, &alive, rf, domains);
    repaired.truncate(rf.max(1));
    let departing =
        current.iter().filter(|node| draining.contains(node) && !repaired.contains(node)).copied();
    let kept: Vec<NodeId> = departing.take(rf.min(*active_count).saturating_sub(repaired.len())).collect();
    repaired.extend(kept);
    repaired
}

fn is_caught_up(group: &Group, peer: &raft::PeerView) -> bool {
    // A peer that is active but has matched no entry may be unable to receive from this leader.
    peer.is_active && peer.matched.0 > 0 && !is_lagging(group, peer)
}

/// Whether `peer` is too far behind to count as a usable replica. Only meaningful on the leader.
pub(crate) fn is_lagging(group: &Group, peer: &raft::PeerView) -> bool {
    peer.matched.0 + LAG_ENTRIES_MAX < group.commit().0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u128]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// The sorted members after one repair with a replication factor of 3.
    fn after_repair(current: &[u128], eligible: &[u128], lost: &[u128]) -> Vec<NodeId> {
        let set = |ids: &[u128]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let members = set(&[1, 2, 3, 4, 5, 6]);
        let view = NodeView {
            members,
            eligible: set(eligible),
            lost: set(lost),
            draining: set(&[7, 8]),
            active_count: 6,
        };
        let mut repaired = repair_members(Item::Cluster, &nodes(current), &view, 3, None);
        repaired.sort_unstable();
        repaired
    }

    #[test]
    fn unreachable_member_stays_and_lost_member_is_replaced() {
        assert_eq!(after_repair(&[1, 2, 3], &[1, 2, 4], &[]), nodes(&[1, 2, 3]));
        assert_eq!(after_repair(&[1, 2, 3], &[1, 2, 4], &[3]), nodes(&[1, 2, 4]));
    }

    #[test]
    fn draining_member_stays_until_replaced() {
        assert_eq!(after_repair(&[1, 2, 7], &[1, 2, 4], &[]), nodes(&[1, 2, 4]));
        assert_eq!(after_repair(&[1, 2, 7], &[1, 2], &[]), nodes(&[1, 2, 7]));
        assert_eq!(after_repair(&[1, 7, 8], &[1, 2], &[]), nodes(&[1, 2, 7]));
        // With no other active node, there is no replacement to wait for.
        let set = |ids: &[u128]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let (members, eligible, draining) = (set(&[1, 2]), set(&[1, 2]), set(&[7]));
        let view = NodeView { members, eligible, draining, active_count: 2, ..NodeView::default() };
        assert_eq!(repair_members(Item::Cluster, &nodes(&[1, 2, 7]), &view, 3, None), nodes(&[1, 2]));
    }

    #[test]
    fn lost_member_stays_without_a_replacement() {
        assert_eq!(after_repair(&[1, 2, 3], &[1, 2], &[3]), nodes(&[1, 2, 3]));
        assert_eq!(after_repair(&[1, 2, 3], &[1, 4], &[2, 3]), nodes(&[1, 2, 4]));
        // An empty slot is filled before a lost member is replaced.
        assert_eq!(after_repair(&[1, 2], &[1, 4], &[2]), nodes(&[1, 2, 4]));
        assert_eq!(after_repair(&[1, 2], &[1, 4, 5], &[2]), nodes(&[1, 4, 5]));
    }
}
