//! Queries that combine the registered nodes with their liveness and free space.

use metadata::cluster::NodeState;
use placement::load::DiskUse;
use placement::plan::{self, Standing};
use types::collections::SortedSet;
use types::{NodeId, VnodeId};
use wire::Reason;

use super::CLUSTER;
use super::catalog::Catalog;
use super::placement_rules::replicas_min;
use super::raft_groups::RaftGroups;
use crate::runtime::Runtime;
use crate::runtime::liveness::STEADY_AFTER;

/// The smallest Raft group that survives a failure.
pub(crate) const FAULT_TOLERANT_MIN: usize = 3;

/// The cluster's nodes, classified for placement decisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeView {
    /// Joining or active nodes, reachable or not. They keep their replicas.
    pub(crate) members: SortedSet<NodeId>,
    /// Active, healthy nodes, which may receive new replicas.
    pub(crate) eligible: SortedSet<NodeId>,
    /// Nodes that have been dead long enough to be replaced.
    pub(crate) lost: SortedSet<NodeId>,
    /// Draining nodes, which keep their replicas until replacements exist.
    pub(crate) draining: SortedSet<NodeId>,
    /// See [`metadata::cluster::Cluster::size`].
    pub(crate) cluster_size: usize,
}

impl NodeView {
    /// Whether no node is unreachable, joining or draining.
    pub(crate) fn is_stable(&self) -> bool {
        self.eligible == self.members && self.draining.is_empty()
    }

    /// Whether the node's replicas need no replacement.
    pub(crate) fn keeps(&self, node: NodeId) -> bool {
        self.members.contains(&node) && !self.lost.contains(&node)
    }
}

pub(crate) fn node_view(rt: &Runtime, meta: &Catalog) -> NodeView {
    let liveness = &rt.liveness;
    let now = rt.now;
    let mut view = NodeView { cluster_size: meta.cluster().size(), ..NodeView::default() };
    for (id, node) in meta.cluster().nodes() {
        match node.state {
            NodeState::Draining => drop(view.draining.insert(id)),
            NodeState::Joining | NodeState::Active => drop(view.members.insert(id)),
        }
        if node.state == NodeState::Active && liveness.is_usable(id) {
            view.eligible.insert(id);
        }
        let since = liveness.unreachable_since(id);
        if since.is_some_and(|since| now.since(since) >= rt.config.replace_after) {
            view.lost.insert(id);
        }
    }
    view
}

/// Whether this node serves, and reaches the leader of the cluster Raft group or most nodes. Otherwise, a peer's
/// silence says nothing about that peer.
pub(crate) fn is_in_touch(rt: &Runtime, meta: &Catalog, raft: &RaftGroups) -> bool {
    let reaches_leader = raft.leader(CLUSTER).is_some_and(|leader| rt.liveness.is_up(leader));
    let reached = meta.cluster().nodes().filter(|(node, _)| rt.liveness.is_up(*node)).count();
    rt.is_serving() && (reaches_leader || 2 * reached > meta.cluster().nodes().count())
}

/// Whether `node` is active, and has been healthy for the balance delay. Only such a node gets work back, or more of it.
pub(crate) fn is_settled(rt: &Runtime, meta: &Catalog, node: NodeId) -> bool {
    let delay = rt.config.balance_delay().unwrap_or_default();
    let is_active = meta.cluster().node(node).is_some_and(|row| row.state == NodeState::Active);
    let has_just_started = rt.serving_since.is_none_or(|since| rt.now.since(since) < delay);
    // A node that was cut off has been healthy all along in its own view, and may lead a vnode as soon as it is back.
    let is_back_lately =
        node == rt.config.node && (has_just_started || rt.liveness.has_rejoined_within(rt.now, delay));
    is_active && !is_back_lately && rt.liveness.is_healthy_for(node, rt.now, delay)
}

/// Whether `node` has been healthy for some seconds, and so may get replicas for the sake of its zone. This node's own
/// age counts too: just after a restart, it does not even know that its disk is nearly full.
pub(crate) fn is_steady(rt: &Runtime, node: NodeId) -> bool {
    rt.liveness.is_steady(node, rt.now) && !(node == rt.config.node && has_just_started(rt))
}

fn has_just_started(rt: &Runtime) -> bool {
    rt.serving_since.is_none_or(|since| rt.now.since(since) < STEADY_AFTER)
}

/// Whether this node may only have missed the registration of `node`, and must not take that for a removal. A forced
/// recovery can lose a registration for good, so an absent node gets the benefit of the doubt only for seconds.
pub(crate) fn is_yet_unknown(rt: &Runtime, meta: &Catalog, node: NodeId) -> bool {
    let cluster = meta.cluster();
    let may_be_behind = || has_just_started(rt) || rt.liveness.has_rejoined_within(rt.now, STEADY_AFTER);
    cluster.node(node).is_none()
        && (rt.liveness.is_up(node) || may_be_behind())
        && !cluster.removed_nodes().any(|removed| removed == node)
}

/// The nodes as the planner needs them, with the loads that were last reported.
pub(crate) fn plan_cluster(rt: &Runtime, meta: &Catalog) -> plan::Cluster {
    let view = node_view(rt, meta);
    let standing = |node: NodeId| match node {
        _ if view.draining.contains(&node) => Standing::Leaving,
        _ if view.lost.contains(&node) => Standing::Lost,
        _ if !view.eligible.contains(&node) => Standing::Down,
        _ if rt.loads.held.contains(&node) => Standing::Held,
        _ if rt.liveness.is_slow(node) => Standing::Slow,
        _ if is_settled(rt, meta, node) && rt.config.balance_delay().is_some() => Standing::Settled,
        _ if is_steady(rt, node) => Standing::Steady,
        _ => Standing::Up,
    };
    plan::Cluster::new(meta.cluster().nodes().map(|(id, _)| {
        let load = rt.loads.of(id);
        // A node's own verdict can rest on one failed write, which is no reason to move all its ranges.
        let is_confirmed_full = is_full(rt, id) && load.disk.is_some_and(DiskUse::is_nearly_full);
        (id, plan::Node { load, standing: standing(id), is_full: is_confirmed_full })
    }))
}

/// Whether this node, or a connected one, has no disk space for records.
pub(crate) fn is_full(rt: &Runtime, node: NodeId) -> bool {
    if node == rt.config.node {
        return rt.space.lacks_log_space() || rt.space.was_raft_volume_full && rt.space.has_raft_log_failed;
    }
    rt.space.full_peers.contains(&node)
}

pub(crate) fn full_nodes(rt: &Runtime, meta: &Catalog) -> impl Iterator<Item = NodeId> {
    meta.cluster().nodes().map(|(node, _)| node).filter(|node| is_full(rt, *node))
}

/// The connected nodes that are neither joining nor draining.
pub(crate) fn reachable_active_nodes(rt: &Runtime, meta: &Catalog) -> impl Iterator<Item = NodeId> {
    let active = meta.cluster().nodes().filter(|(_, entry)| entry.state == NodeState::Active);
    active.map(|(node, _)| node).filter(|node| rt.liveness.is_up(*node))
}

/// Whether enough nodes for a write are reachable, but too few of them have space.
pub(crate) fn is_cluster_full(rt: &Runtime, meta: &Catalog) -> bool {
    let needed = replicas_min(meta, rt.config.settings().segment_replicas);
    reachable_active_nodes(rt, meta).count() >= needed
        && reachable_active_nodes(rt, meta).filter(|node| !is_full(rt, *node)).count() < needed
}

/// Replaces a symptom of a full cluster by its cause. All of these reasons leave the outcome unknown.
pub(crate) fn produce_failure_reason(rt: &Runtime, meta: &Catalog, reason: Reason) -> Reason {
    let is_symptom =
        matches!(reason, Reason::Storage | Reason::NoQuorum | Reason::Timeout | Reason::Unavailable);
    if is_symptom && is_cluster_full(rt, meta) { Reason::StorageFull } else { reason }
}

/// Connected peers that lead, belong to, or are assigned to any of `groups`.
pub(crate) fn raft_status_sources(
    rt: &Runtime,
    meta: &Catalog,
    raft: &RaftGroups,
    groups: &[VnodeId],
) -> SortedSet<NodeId> {
    let mut nodes = SortedSet::new();
    for group in groups {
        nodes.extend(raft.leader(*group));
        nodes.extend(meta.placement(*group).iter().copied());
        let members = raft.group(*group).into_iter().flat_map(|group| group.members().iter());
        nodes.extend(members.map(|(member, _)| member.node));
        // The cluster Raft group has no placement, so a non-member queries every peer.
        if *group == CLUSTER && raft.group(CLUSTER).is_none() {
            nodes.extend(raft.candidates(meta, CLUSTER));
        }
    }
    let local = rt.config.node;
    nodes.retain(|node| *node != local && rt.liveness.is_up(*node));
    nodes
}
