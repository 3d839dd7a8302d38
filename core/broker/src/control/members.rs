//! Reconciles the membership of each Raft group with its desired placement.
//!
//! The group's leader makes one change at a time, as chosen by `placement::rebalance`. New members join as
//! learners and are promoted once they have caught up. Old members are removed once the rest can do without
//! them. A leader that must leave transfers leadership first, and so does one with a slow disk.
//!
//! In three zones, any four voters have two in one zone, so no order of single changes keeps every zone below half. The
//! leader keeps that time short: it promotes neither of two learners until both have caught up, and takes the step
//! after a promotion at once.

use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::Ownership;
use placement::domains::Domains;
use placement::rank::{Item, rank};
use placement::rebalance::{self, Step as MembershipStep};
use placement::{repair, voters};
use raft::{Change, Group, MemberRole};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, NodeId, VnodeId};

use super::handover::Handovers;
use super::schedule_pass;
use super::vnode_placer::is_finalized;
use crate::context::Context;
use crate::metadata::nodes::{self, NodeView};
use crate::metadata::{CLUSTER, Catalog, is_lagging, placement_rules};
use crate::runtime::liveness::Health;

/// A gap this long between passes means that the process was paused. Its liveness view is then treated as
/// stale for the same duration.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(2);
/// A node that has just joined may connect to a group's leader this long after the lease holder has named it.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// When the next step follows a promotion that makes the voters even. Until then, one zone may hold half of them.
const AFTER_PROMOTION: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(super) struct RaftMembers {
    checked_at: Option<Instant>,
    /// No membership change is proposed before this time.
    frozen_until: Instant,
    /// Each vnode's preferred leader.
    preferred: SortedMap<VnodeId, Preferred>,
    /// Whether `preferred` is from a current ring, and not from one that a restart is replaying.
    has_seen_ring: bool,
}

#[derive(Clone, Copy, Debug)]
struct Preferred {
    node: NodeId,
    /// When this node saw it get that place. `None` if it had it before this process started.
    named_at: Option<Instant>,
}

impl RaftMembers {
    /// Takes one membership step in every group that this node leads.
    pub(super) fn reconcile(&mut self, ctx: &mut Context, handovers: &mut Handovers) {
        let now = ctx.rt.now;
        if self.checked_at.replace(now).is_some_and(|at| now.since(at) > PAUSE_THRESHOLD) {
            self.frozen_until = now.plus(PAUSE_THRESHOLD);
        }
        self.note_preferred_leaders(ctx);
        if now < self.frozen_until {
            return;
        }
        let led: Vec<VnodeId> = ctx.raft.led_groups().collect();
        for id in led {
            let desired = desired_raft_members(ctx, id);
            if !desired.is_empty() {
                let next_leader = self.due_leader(ctx, id);
                if let Some(successor) = step_raft_membership(ctx, id, &desired, next_leader)
                    && handovers.is_ready(ctx, id, Ownership::Nothing)
                {
                    ctx.raft.transfer_leadership(&mut ctx.rt, id, Some(successor));
                }
            }
        }
    }

    fn note_preferred_leaders(&mut self, ctx: &Context) {
        let Some(topology) = ctx.meta.cluster().topology() else { return };
        self.preferred.retain(|vnode, preferred| {
            topology.placements.get(vnode).and_then(|members| members.first()) == Some(&preferred.node)
        });
        let named_at = self.has_seen_ring.then_some(ctx.rt.now);
        self.has_seen_ring = ctx.meta.is_cluster_recovered();
        for (vnode, members) in &topology.placements {
            if let Some(&node) = members.first() {
                self.preferred.entry(*vnode).or_insert(Preferred { node, named_at });
            }
        }
    }

    /// The vnode's preferred leader, unless that has failed since it was named, and is not settled yet. Each transfer
    /// pauses the vnode's commits, so a node that flaps must not get one.
    fn due_leader(&self, ctx: &Context, vnode: VnodeId) -> Option<NodeId> {
        let Preferred { node, named_at } = *self.preferred.get(&vnode)?;
        let Some(delay) = ctx.rt.config.balance_delay().filter(|_| is_finalized(&ctx.meta)) else {
            return Some(node);
        };
        let period =
            named_at.map_or(delay, |at| delay.min(ctx.rt.now.since(at).saturating_sub(CONNECT_TIME)));
        ctx.rt.liveness.is_healthy_for(node, ctx.rt.now, period).then_some(node)
    }
}

fn desired_raft_members(ctx: &Context, id: VnodeId) -> Vec<NodeId> {
    if id == CLUSTER {
        return desired_cluster_group_members(ctx);
    }
    let topology = ctx.meta.cluster().topology();
    topology.and_then(|topology| topology.placements.get(&id)).cloned().unwrap_or_default()
}

/// Repairs come first. A group that needs none, and has finished its last change, moves one vote to another zone.
fn desired_cluster_group_members(ctx: &Context) -> Vec<NodeId> {
    let Some(group) = ctx.raft.group(CLUSTER) else { return Vec::new() };
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let membership = raft_membership(ctx, group);
    let mut current: Vec<NodeId> = membership.voters.iter().copied().collect();
    let size = cluster_group_size(&ctx.meta, &current, &view);
    // A surplus is taken from the end, so this spares an election and keeps the voters that work.
    current.shared_sort_by_key(|node| (*node != ctx.rt.config.node, !view.eligible.contains(node)));
    // A learner that died before its promotion must not keep another node from taking its place.
    let is_full = current.len() >= size;
    current.extend(membership.learners.iter().filter(|node| !(is_full && ctx.rt.liveness.is_dead(**node))));
    let zones = placement_rules::group_domains(&ctx.meta).unwrap_or_default();
    let repaired = repair_members(Item::Cluster, &current, &view, size, Some(&zones));
    if repaired != current || !membership.learners.is_empty() {
        return repaired;
    }
    let candidates = rank(Item::Cluster, &steady_nodes(ctx, &view));
    voters::swap(&current, &candidates, &zones).map_or(repaired, |swap| swap.apply_to(&current))
}

/// The nodes to which a vote may move for the sake of the zones.
pub(super) fn steady_nodes(ctx: &Context, view: &NodeView) -> Vec<NodeId> {
    view.eligible.iter().copied().filter(|node| ctx.rt.liveness.is_steady(*node, ctx.rt.now)).collect()
}

/// Returns the next leader if the step is a transfer that is not urgent, which is left to the caller.
fn step_raft_membership(
    ctx: &mut Context,
    id: VnodeId,
    desired: &[NodeId],
    next_leader: Option<NodeId>,
) -> Option<NodeId> {
    let local = ctx.rt.config.node;
    let group = ctx.raft.group(id)?;
    let is_fast_successor = |node: &NodeId| {
        *node != local && !ctx.rt.liveness.is_slow(*node) && can_take_leadership(ctx, group, *node)
    };
    if ctx.rt.liveness.is_slow(local)
        && let Some(successor) = desired.iter().copied().find(is_fast_successor)
    {
        ctx.raft.transfer_leadership(&mut ctx.rt, id, Some(successor));
        return None;
    }
    let mut membership = raft_membership(ctx, group);
    // A departing voter that has only just disconnected still counts, so it stays until its replacements
    // are ready.
    let is_departing_but_alive =
        |node: &&NodeId| !desired.contains(node) && ctx.rt.liveness.health(**node) == Health::Alive;
    let still_alive: Vec<NodeId> = membership.voters.iter().filter(is_departing_but_alive).copied().collect();
    membership.caught_up.extend(still_alive);
    // A remaining member counts only while it is connected, however recently it responded.
    membership.caught_up.retain(|node| !desired.contains(node) || ctx.raft.reaches_vote_of(*node));
    let change = match rebalance::next_step(&membership, desired) {
        MembershipStep::Add(node) => Change::AddLearner(node),
        MembershipStep::Promote(_) if awaits_other_learner(ctx, &membership) => return None,
        MembershipStep::Promote(node) => {
            let becomes_even = [voters::SMALL_GROUP, voters::LARGE_GROUP].contains(&membership.voters.len());
            if becomes_even && placement_rules::group_domains(&ctx.meta).is_some() {
                schedule_pass(ctx, AFTER_PROMOTION);
            }
            Change::Promote(node)
        }
        MembershipStep::Remove(node) if node == local => {
            let is_ready = |node: &NodeId| *node != local && can_take_leadership(ctx, group, *node);
            // A node that flaps is the last choice, even as the preferred leader.
            let is_doubtful = |node: &NodeId| {
                is_finalized(&ctx.meta)
                    && Some(*node) != next_leader
                    && !nodes::is_settled(&ctx.rt, &ctx.meta, *node)
            };
            return desired.iter().copied().filter(is_ready).min_by_key(is_doubtful);
        }
        MembershipStep::Remove(node) => Change::Remove(node),
        MembershipStep::Wait(_) | MembershipStep::Blocked => return None,
        // Move leadership to the first member, which the lease holder chooses so that leaders are spread.
        MembershipStep::Done => return next_leader.filter(is_fast_successor),
    };
    ctx.raft.change_members(&mut ctx.rt, id, change);
    None
}

/// Whether a sound group of three is growing to five, and one of its learners is still catching up. Four voters
/// tolerate no more failures than three, and with three zones depend on one of them.
fn awaits_other_learner(ctx: &Context, membership: &rebalance::Membership) -> bool {
    let rebalance::Membership { voters, learners, caught_up } = membership;
    let is_sound = voters.len() == voters::SMALL_GROUP && voters.iter().all(|node| caught_up.contains(node));
    is_sound && learners.iter().any(|node| !caught_up.contains(node) && ctx.raft.is_connected(*node))
}

/// Whether `node` is a healthy voter that has every committed entry.
fn can_take_leadership(ctx: &Context, group: &Group, node: NodeId) -> bool {
    let is_voter = |peer: &raft::PeerView| peer.member.node == node && peer.role == MemberRole::Voter;
    let is_up_to_date = |peer: &raft::PeerView| peer.is_active && peer.matched >= group.commit();
    ctx.rt.liveness.is_usable(node) && group.peers().any(|peer| is_voter(&peer) && is_up_to_date(&peer))
}

fn raft_membership(ctx: &Context, group: &Group) -> rebalance::Membership {
    let mut membership = rebalance::Membership::default();
    for (member, kind) in group.members().iter() {
        match kind {
            MemberRole::Learner => membership.learners.insert(member.node),
            MemberRole::Voter => membership.voters.insert(member.node),
        };
    }
    membership.caught_up =
        group.peers().filter(|peer| is_caught_up(group, peer)).map(|peer| peer.member.node).collect();
    membership.caught_up.insert(ctx.rt.config.node);
    membership
}

/// The voters of a group that this node leads, unless it has a learner or a member that lags.
pub(super) fn voters_at_rest(ctx: &Context, id: VnodeId) -> Option<SortedSet<NodeId>> {
    let group = ctx.raft.group(id).filter(|_| ctx.raft.is_ready_leader(id))?;
    let rebalance::Membership { voters, learners, caught_up } = raft_membership(ctx, group);
    (learners.is_empty() && voters.iter().all(|node| caught_up.contains(node))).then_some(voters)
}

/// Transfers each group that this node leads to a member that can take over at once. Returns whether any
/// transfer is worth waiting for, which only saves the others an election timeout. A slow successor may be stopping
/// too, and hand the group back.
pub(super) fn transfer_leaderships(ctx: &mut Context) -> bool {
    let with_successor = |id| {
        let group = ctx.raft.group(id)?;
        let peers = group.peers().map(|peer| peer.member.node);
        let able = peers.filter(|node| can_take_leadership(ctx, group, *node));
        Some((id, able.min_by_key(|node| ctx.rt.liveness.is_slow(*node))?))
    };
    let transfers: Vec<(VnodeId, NodeId)> = ctx.raft.led_groups().filter_map(with_successor).collect();
    for (id, successor) in &transfers {
        ctx.raft.transfer_leadership(&mut ctx.rt, *id, Some(*successor));
    }
    transfers.iter().any(|(_, successor)| !ctx.rt.liveness.is_slow(*successor))
}

/// The number of voters that the cluster Raft group should have, given its `current` ones. It is never four, since a
/// fourth adds no fault tolerance.
pub(super) fn cluster_group_size(meta: &Catalog, current: &[NodeId], view: &NodeView) -> usize {
    // Fewer than three members survive no failure, so a drain leads there only with consent.
    let node_count = view.members.len().max(view.cluster_size.min(nodes::FAULT_TOLERANT_MIN));
    if node_count < voters::LARGE_GROUP {
        return node_count.min(voters::SMALL_GROUP);
    }
    // A leader of release 0.5 would grow the group again, and a joining node of that release would wait for it.
    if meta.cluster().version() < Version::RELEASE_0_6 {
        return voters::LARGE_GROUP;
    }
    let list = |nodes: &SortedSet<NodeId>| nodes.iter().copied().collect::<Vec<_>>();
    let nodes = voters::Nodes {
        voters: current,
        members: &list(&view.members),
        healthy: &list(&view.eligible),
        lost: &list(&view.lost),
    };
    voters::group_size(nodes, &placement_rules::group_domains(meta).unwrap_or_default())
}

/// Keeps the current members and adds eligible nodes up to `rf`.
///
/// A lost member is dropped only if a replacement is available, since it may still return. A draining member
/// is dropped once an active node replaces it, or if the operator has agreed to a cluster that is too small for that.
pub(super) fn repair_members(
    item: Item,
    current: &[NodeId],
    view: &NodeView,
    rf: usize,
    domains: Option<&Domains>,
) -> Vec<NodeId> {
    let NodeView { members, eligible, lost, draining, cluster_size } = view;
    let staying: Vec<NodeId> = current.iter().filter(|node| members.contains(node)).copied().collect();
    let (dead, present): (Vec<NodeId>, Vec<NodeId>) = staying.iter().partition(|node| lost.contains(node));
    let replacements = eligible.iter().filter(|node| !staying.contains(node)).count();
    let kept = rf.saturating_sub(present.len() + replacements).min(dead.len());
    let staying = present.iter().chain(&dead[..kept]).copied();
    let alive: SortedSet<NodeId> = staying.chain(eligible.iter().copied()).collect();
    let repaired = repair::repaired_set(item, current, &alive, rf, domains);
    let mut repaired = voters::trim(&repaired, rf.max(1), domains.unwrap_or(&Domains::default()));
    let departing =
        current.iter().filter(|node| draining.contains(node) && !repaired.contains(node)).copied();
    let kept: Vec<NodeId> = departing.take(rf.min(*cluster_size).saturating_sub(repaired.len())).collect();
    repaired.extend(kept);
    repaired
}

fn is_caught_up(group: &Group, peer: &raft::PeerView) -> bool {
    // A peer that is active but has matched no entry may be unable to receive from this leader.
    peer.is_active && peer.matched.0 > 0 && !is_lagging(group, peer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u128]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// The sorted members after one repair with a replication factor of 3.
    fn after_repair(current: &[u128], eligible: &[u128], lost: &[u128]) -> Vec<NodeId> {
        let set = |ids: &[u128]| ids.iter().copied().map(NodeId).collect::<SortedSet<_>>();
        let members = set(&[1, 2, 3, 4, 5, 6]);
        let view = NodeView {
            members,
            eligible: set(eligible),
            lost: set(lost),
            draining: set(&[7, 8]),
            cluster_size: 6,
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
        let set = |ids: &[u128]| ids.iter().copied().map(NodeId).collect::<SortedSet<_>>();
        let members = set(&[1, 2]);
        let eligible = set(&[1, 2]);
        let draining = set(&[7]);
        let view = NodeView { members, eligible, draining, cluster_size: 2, ..NodeView::default() };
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
