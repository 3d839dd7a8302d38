//! Compares the metadata state of every Raft group across nodes.
//!
//! - INV-45: states at the same index are equal, on members and observers. A process's applied index never
//!   decreases.
//! - C-2, C-6, C-9, C-10: fence tokens, ring versions and incarnations never decrease along the log, and ring
//!   tokens never move.
//! - C-1: each fence token belongs to one node.
//! - C-13: a leader-only command comes from the leader of its entry's term.
//! - C-7: no voter is removed before its replacement is reachable ([`super::voters`]).
//! - Each term has at most one leader, and each Raft replica id belongs to one node.
//! - A node becomes ready only after each group has had a leader and the node has applied everything
//!   acknowledged before it booted.

use broker::test_hooks::TestHooks;
use broker::test_hooks::{CLUSTER_GROUP, LeaderDecision};
use metadata::cluster::Cluster;
use raft::{ReplicaId, Role};
use types::collections::SortedMap;
use types::{FenceToken, Incarnation, NodeId, RaftIndex, Term, VnodeId};

use super::node::Node;
use super::partial_views::PartialViews;
use super::world::World;
use crate::invariants::{Violation, control, ensure};

/// The parts of the cluster metadata that must never regress along the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MonotonicState {
    fence: FenceToken,
    holder: Option<NodeId>,
    ring_version: Option<u64>,
    tokens: SortedMap<VnodeId, u32>,
    incarnations: SortedMap<NodeId, Incarnation>,
}

/// What a node shows of a Raft group. The checks of a follower or observer repeat only when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupStatus {
    /// The applied index, and the number of topics if the state is partial.
    state: Option<(RaftIndex, Option<usize>)>,
    replica: Option<ReplicaId>,
    is_leader: bool,
}

impl GroupStatus {
    fn of(node: &broker::Node, group: VnodeId) -> Self {
        let state = if group == CLUSTER_GROUP {
            Some((node.cluster_metadata().applied(), None))
        } else {
            let state = node.vnode_metadata(group);
            state.map(|state| (state.applied(), state.is_partial().then(|| state.topic_count())))
        };
        let replica = node.raft_replica(group);
        let is_leader = replica.is_some_and(|replica| replica.role() == Role::Leader);
        Self { state, replica: replica.map(raft::Group::replica), is_leader }
    }
}

#[derive(Debug, Default)]
struct GroupHistory {
    state_hashes: SortedMap<RaftIndex, u64>,
    monotonic: SortedMap<RaftIndex, MonotonicState>,
    leaders: SortedMap<Term, (NodeId, u64)>,
    replicas: SortedMap<ReplicaId, NodeId>,
    acknowledged: RaftIndex,
    /// When the group was last seen with a ready leader.
    leader_seen_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct ConsistencyChecker {
    groups: SortedMap<VnodeId, GroupHistory>,
    fences: SortedMap<FenceToken, NodeId>,
    pub(super) views: PartialViews,
}

impl ConsistencyChecker {
    /// Returns each group's applied index at its last acknowledged change.
    pub(super) fn acknowledged(&self) -> SortedMap<VnodeId, RaftIndex> {
        self.groups.iter().map(|(group, history)| (*group, history.acknowledged)).collect()
    }

    pub(super) fn acknowledge(&mut self, group: VnodeId, index: RaftIndex) {
        let history = self.groups.entry(group).or_default();
        history.acknowledged = history.acknowledged.max(index);
    }

    /// Returns the highest term in which the group had a leader.
    pub(super) fn last_term(&self, group: VnodeId) -> Term {
        let history = self.groups.get(&group);
        history.and_then(|history| history.leaders.keys().next_back().copied()).unwrap_or_default()
    }
}

impl World {
    /// Returns the Raft groups in a node's view of the ring.
    pub(super) fn groups_of(&self, id: NodeId) -> Vec<VnodeId> {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        let topology = process.and_then(|process| process.node.cluster_metadata().topology());
        let mut groups = Vec::with_capacity(16);
        groups.push(CLUSTER_GROUP);
        if let Some(topology) = topology {
            groups.extend(
                topology.placements.keys().copied().chain(topology.joining_vnode().map(|(vnode, _)| vnode)),
            );
        }
        groups
    }

    /// Returns a node's applied index for a Raft group.
    pub(super) fn applied(&self, id: NodeId, group: VnodeId) -> Option<RaftIndex> {
        let node = &self.nodes.get(&id)?.process.as_ref()?.node;
        if group == CLUSTER_GROUP {
            return Some(node.cluster_metadata().applied());
        }
        node.vnode_metadata(group).map(metadata::vnode::Vnode::applied)
    }

    /// Runs all checks on a node after it handled an event.
    pub(super) fn check_node(&mut self, id: NodeId) -> Result<(), Violation> {
        // A node may host a Raft group before it knows the ring.
        let mut groups = self.groups_of(id);
        groups.extend(self.consistency.groups.keys());
        groups.sort_unstable();
        groups.dedup();
        if let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) {
            // Most events change no Raft group. Only the checks of a leader also depend on the time.
            groups.retain(|group| {
                let status = GroupStatus::of(&process.node, *group);
                process.state.checked.insert(*group, status) != Some(status) || status.is_leader
            });
        }
        for group in groups {
            self.check_state_machine(id, group)?;
            self.check_raft_replica(id, group)?;
        }
        self.check_leader_only_commands(id)?;
        self.check_removals(id)?;
        let now = self.clock(id);
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return Ok(()) };
        if let Some(fence) = process.node.held_fence(now) {
            let holder = *self.consistency.fences.entry(fence).or_insert(id);
            ensure(holder == id, "C-1", || format!("{holder} and {id} hold the lease under {fence:?}"))?;
            let held_lease = |(other, node): (&NodeId, &Node)| {
                Some((*other, node.process.as_ref()?.node.held_fence(self.clock(*other))?))
            };
            control::sole_holder((id, fence), self.nodes.iter().filter_map(held_lease))?;
        }
        Ok(())
    }

    fn check_state_machine(&mut self, id: NodeId, group: VnodeId) -> Result<(), Violation> {
        let Some(applied) = self.applied(id, group) else { return Ok(()) };
        let is_partial = group != CLUSTER_GROUP && self.check_view(id, group)?;
        let process = self.process(id);
        let before = process.state.last_applied.insert(group, applied);
        if before == Some(applied) || applied == RaftIndex::ZERO {
            return Ok(());
        }
        ensure(before.is_none_or(|before| before < applied), "VIEW", || {
            format!("the applied index of {group} on node {id} went back from {before:?} to {applied}")
        })?;
        if is_partial {
            return Ok(());
        }
        self.check_migrations(id, group)?;
        if let Some(state) = self.process(id).node.vnode_metadata(group) {
            control::stale_term_rejected(state.topics().map(|(_, topic)| topic.name.as_str()))?;
        }
        let process = self.process(id);
        let hash = if group == CLUSTER_GROUP {
            process.node.cluster_metadata().state_hash()
        } else {
            process.node.vnode_metadata(group).map_or(0, metadata::vnode::Vnode::state_hash)
        };
        let monotonic = (group == CLUSTER_GROUP).then(|| monotonic_state(process.node.cluster_metadata()));
        if group == CLUSTER_GROUP {
            let process = self.nodes[&id].process.as_ref();
            process.map_or(Ok(()), |process| self.probes.check(process.node.cluster_metadata()))?;
        }
        self.clock.mix_trace(hash);
        self.summary.compared += 1;
        let history = self.consistency.groups.entry(group).or_default();
        if let Some(other) = history.state_hashes.insert(applied, hash) {
            return control::equal(id, applied, hash, other);
        }
        let Some(monotonic) = monotonic else { return self.check_segments(id, group) };
        if let Some((_, earlier)) = history.monotonic.range(..applied).next_back() {
            check_monotonic(earlier, &monotonic)?;
        }
        if let Some((_, later)) = history.monotonic.range(applied..).next() {
            check_monotonic(&monotonic, later)?;
        }
        history.monotonic.insert(applied, monotonic);
        let is_newest = history.monotonic.keys().next_back() == Some(&applied);
        if is_newest && self.options.is_tiered { self.audit_ownership(id) } else { Ok(()) }
    }

    /// Checks C-13 for the leader-only commands that a node has just applied.
    fn check_leader_only_commands(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else {
            return Ok(());
        };
        for LeaderDecision { group, index, term, node } in process.node.take_leader_decisions() {
            let history = self.consistency.groups.get(&group);
            let leader = history.and_then(|history| history.leaders.get(&term)).map(|(leader, _)| *leader);
            control::proposed_by_leader((group, index, term), node, leader)?;
            self.summary.leader_only_commands += 1;
        }
        Ok(())
    }

    fn check_raft_replica(&mut self, id: NodeId, group: VnodeId) -> Result<(), Violation> {
        let boot_id = self.nodes[&id].boot_id;
        let process = self.process(id);
        let Some(replica) = process.node.raft_replica(group) else {
            process.state.led_groups.remove(&group);
            return Ok(());
        };
        let number = replica.replica();
        let term = replica.term();
        let is_leader = replica.role() == Role::Leader;
        let is_ready = replica.is_ready();
        let became_leader = if is_leader {
            process.state.led_groups.insert(group)
        } else {
            process.state.led_groups.remove(&group);
            false
        };
        let now = self.clock.now;
        let history = self.consistency.groups.entry(group).or_default();
        let host = *history.replicas.entry(number).or_insert(id);
        ensure(host == id, "HOST", || format!("{host} and {id} are both {number:?} of {group}"))?;
        if is_ready {
            history.leader_seen_at = now;
            self.check_voters(id, group)?;
        } else if is_leader {
            self.sample_reachability(id, group);
        }
        let history = self.consistency.groups.entry(group).or_default();
        if became_leader {
            let other = history.leaders.insert(term, (id, boot_id));
            ensure(other.is_none_or(|other| other == (id, boot_id)), "ELECTION", || {
                format!("{id} leads {group} in {term:?}, and so did {other:?}")
            })?;
            self.summary.elections += 1;
            self.clock.log(|| format!("node {id} leads {group} in {term:?}"));
        }
        Ok(())
    }

    /// Checks that a node is up to date when it becomes ready.
    pub(super) fn on_ready(&mut self, id: NodeId) -> Result<(), Violation> {
        // Observe the entries applied in this step first.
        self.check_node(id)?;
        self.process(id).state.unloaded = self.groups_of(id);
        self.check_loaded_groups(id)
    }

    /// Checks that a node is up to date in each Raft group at the moment when it starts to act on it.
    pub(super) fn check_loaded_groups(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else {
            return Ok(());
        };
        let is_loaded = |group: &mut VnodeId| *group == CLUSTER_GROUP || process.node.has_loaded(*group);
        let loaded: Vec<VnodeId> = process.state.unloaded.extract_if(.., is_loaded).collect();
        if loaded.is_empty() {
            return Ok(());
        }
        self.check_token_ranges_assigned(id)?;
        for group in self.groups_of(id).into_iter().filter(|group| loaded.contains(group)) {
            let applied = self.applied(id, group).unwrap_or_default();
            let process = &self.nodes[&id].process;
            let Some(process) = process else { return Ok(()) };
            let acked = process.state.acked_at_start.get(&group).copied().unwrap_or_default();
            ensure(applied >= acked, "READY", || {
                format!(
                    "node {id} is ready with {group} at {applied}, but {acked} was acknowledged before \
                     it booted"
                )
            })?;
            // A vnode that is still joining the ring may have no leader yet.
            let topology = process.node.cluster_metadata().topology();
            if topology.and_then(|topology| topology.joining_vnode()).is_some_and(|(vnode, _)| vnode == group)
            {
                continue;
            }
            let is_leader = process.node.raft_replica(group).is_some_and(raft::Group::is_ready);
            let leader_seen_at =
                self.consistency.groups.get(&group).map_or(0, |history| history.leader_seen_at);
            ensure(is_leader || leader_seen_at >= process.state.started_at, "READY", || {
                format!("node {id} is ready, but {group} has had no leader since it booted")
            })?;
        }
        Ok(())
    }
}

fn monotonic_state(state: &Cluster) -> MonotonicState {
    let topology = state.topology();
    MonotonicState {
        fence: state.lease().fence,
        holder: state.lease().holder,
        ring_version: topology.map(|topology| topology.version),
        tokens: topology.map_or_else(SortedMap::new, |topology| topology.ring.iter().collect()),
        incarnations: state.nodes().map(|(id, node)| (id, node.incarnation)).collect(),
    }
}

/// Checks that nothing regressed between two states in log order.
fn check_monotonic(before: &MonotonicState, after: &MonotonicState) -> Result<(), Violation> {
    ensure(before.fence <= after.fence, "C-2", || format!("{before:?} and then {after:?}"))?;
    let holder_changed = before.fence == after.fence
        && before.holder.is_some_and(|holder| after.holder.is_some_and(|other| other != holder));
    ensure(!holder_changed, "C-2", || {
        format!("the lease changed holder without a new fence token: {before:?} and then {after:?}")
    })?;
    ensure(before.ring_version <= after.ring_version, "C-6", || format!("{before:?} and then {after:?}"))?;
    for (vnode, token) in &before.tokens {
        let moved = after.tokens.get(vnode).is_some_and(|other| other != token);
        ensure(!moved, "C-6", || format!("the token of {vnode} moves: {before:?} and then {after:?}"))?;
    }
    for (node, incarnation) in &before.incarnations {
        let decreased = after.incarnations.get(node).is_some_and(|other| other < incarnation);
        ensure(!decreased, "C-9", || {
            format!("the incarnation of node {node} decreased: {before:?} and then {after:?}")
        })?;
    }
    Ok(())
}
