//! The heal phase: every Raft group must reach its intended members, every node must catch up, and no request
//! may remain pending.

use broker::test_hooks::CLUSTER_GROUP;
use broker::test_hooks::TestHooks;
use metadata::cluster::NodeState;
use raft::MemberRole;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};

use super::client::Op;
use super::world::World;
use crate::invariants::{Violation, ensure};

/// Time limit for each wait, in microseconds.
const TIMEOUT: u64 = 180_000_000;
const STEP: u64 = 250_000;
const RETRY_INTERVAL: u64 = 1_500_000;

impl World {
    /// Ends all faults, and starts every node that is down.
    pub(super) fn stop_faults(&mut self) -> Result<(), Violation> {
        self.healing = true;
        self.clock.log(|| "heal phase begins".to_owned());
        self.heal_network();
        self.finish_upgrade();
        for id in self.ids() {
            // Let pauses run out. A process resumed early would see new events before its deferred ones.
            let needs_restart =
                self.nodes[&id].process.as_ref().is_some_and(|process| process.state.needs_restart);
            // Restart nodes that had disk faults, because a past disk error may surface later.
            let boot_id = self.nodes[&id].boot_id;
            if needs_restart || self.operator.faulty.get(&id) == Some(&boot_id) {
                self.stop_process(id, true);
            }
            self.clear_disk_faults(id);
            self.boot(id)?;
        }
        Ok(())
    }

    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.stop_faults()?;
        let started_at = self.clock.now;
        self.wait(|world| world.convergence_blocker())?;
        self.wait(Self::unfinished_deletion)?;
        self.check_nodes_accept_changes()?;
        self.enable_feature_flag()?;
        self.wait_for_healthy_status()?;
        self.run_dead_vnode()?;
        self.heal_records()?;
        if self.options.is_tiered {
            self.settle_tiering()?;
        }
        self.wait(|world| world.convergence_blocker())?;
        self.wait(|world| (!world.clients.is_idle()).then(|| world.clients.describe_pending()))?;
        self.summary.heal_micros_max = self.clock.now - started_at;
        // A silent member is reported until its session expires, even to a new coordinator.
        self.wait(|world| world.remaining_coordinator())?;
        // A forwarded produce outlives the node that forwarded it, until its segment's proposal ends.
        let deadline = self.clock.now + 10_000_000;
        while self.check_no_pending_requests().is_err() && self.clock.now < deadline {
            self.run_until(self.clock.now + STEP)?;
        }
        self.check_no_pending_requests()?;
        self.check_final_metadata()
    }

    /// Advances time until `blocker` returns `None`, for at most `TIMEOUT`.
    pub(super) fn wait(&mut self, blocker: impl Fn(&Self) -> Option<String>) -> Result<(), Violation> {
        let deadline = self.clock.now + TIMEOUT;
        while let Some(reason) = blocker(self) {
            ensure(self.clock.now < deadline, "LIVENESS", || format!("{reason}: {}", self.describe()))?;
            let until = self.clock.now + STEP;
            self.run_until(until)?;
        }
        Ok(())
    }

    /// Sends a request and waits until none is pending or `RETRY_INTERVAL` has passed.
    pub(super) fn request_and_wait(&mut self, id: NodeId, op: Op) -> Result<(), Violation> {
        self.request(id, op)?;
        let retry_at = self.clock.now + RETRY_INTERVAL;
        loop {
            self.run_until(self.clock.now + STEP / 5)?;
            if self.clients.is_idle() || self.clock.now >= retry_at {
                return Ok(());
            }
        }
    }

    /// Returns why the cluster has not converged, or `None` if it has.
    pub(super) fn convergence_blocker(&self) -> Option<String> {
        if let Some(id) = self
            .nodes
            .iter()
            .find(|(_, node)| {
                !node.process.as_ref().is_some_and(|process| {
                    process.ready && process.state.unloaded.is_empty() && !process.state.is_leaving
                })
            })
            .map(|(id, _)| *id)
        {
            return Some(format!("node {id} is not ready"));
        }
        let Some((leader, _)) = self.leader(CLUSTER_GROUP) else {
            return Some("the cluster Raft group has no leader".to_owned());
        };
        let state = self.nodes[&leader].process.as_ref()?.node.cluster_metadata();
        let registered: SortedMap<NodeId, NodeState> =
            state.nodes().map(|(id, node)| (id, node.state)).collect();
        let other = registered
            .iter()
            .find(|(id, state)| **state != NodeState::Active || !self.nodes.contains_key(id));
        if let Some((id, state)) = other {
            return Some(format!("node {id} is {state:?}, with [{}]", self.describe_replicas(*id)));
        }
        let unregistered = self.nodes.keys().find(|id| !registered.contains_key(id));
        if let Some(id) = unregistered {
            let has_replicas = self.has_segment_replicas(*id);
            let groups = self.groups();
            return Some(format!(
                "node {id} is not registered (has replicas: {has_replicas}): {}; groups {groups:?}",
                self.describe_replicas(*id)
            ));
        }
        let Some(topology) = state.topology() else { return Some("there is no ring".to_owned()) };
        if topology.pending.is_some() {
            return Some("a ring change is in progress".to_owned());
        }
        let blocker = self.group_blocker(CLUSTER_GROUP, None, cluster_group_size(state, |_| true));
        let check_vnode = |(vnode, placed): (&VnodeId, &Vec<NodeId>)| {
            let target = self.setup.vnode_replicas.min(registered.len());
            // The `balance` world checks an automatic size once the nodes have settled.
            let target = if self.has_automatic_vnode_size() { placed.len().max(target) } else { target };
            self.group_blocker(*vnode, Some(placed.iter().copied().collect()), target)
        };
        blocker.or_else(|| topology.placements.iter().find_map(check_vnode)).or_else(|| self.ring_blocker())
    }

    /// Returns why a Raft group has not converged, or `None` if it has.
    fn group_blocker(
        &self,
        group: VnodeId,
        placed: Option<SortedSet<NodeId>>,
        target: usize,
    ) -> Option<String> {
        let Some((leader, replica)) = self.leader(group) else {
            return Some(format!("{group} has no leader"));
        };
        let members: SortedSet<NodeId> = replica.members().iter().map(|(member, _)| member.node).collect();
        if let Some((learner, _)) = replica.members().iter().find(|(_, part)| *part == MemberRole::Learner) {
            return Some(format!("{learner:?} of {group} is still a learner"));
        }
        if members.len() != target || placed.as_ref().is_some_and(|placed| *placed != members) {
            return Some(format!("{group} has members {members:?}, expected {target} from {placed:?}"));
        }
        // A state machine with no applied entries may not exist yet.
        let applied = |id: NodeId| self.applied(id, group).unwrap_or_default();
        let leader_applied = applied(leader);
        for (id, node) in &self.nodes {
            let hosts = node.process.as_ref().is_some_and(|process| process.node.has_group(group));
            if hosts != members.contains(id) {
                return Some(format!("node {id} hosts {group}: {hosts}, but its members are {members:?}"));
            }
            let partial = self.is_view_current(*id, group);
            if hosts && partial.is_some() {
                return Some(format!("node {id} is a member of {group}, but its state is partial"));
            }
            if !partial.unwrap_or(applied(*id) == leader_applied) {
                return Some(format!(
                    "node {id} has applied index {} of {group}, its leader {leader_applied}",
                    applied(*id)
                ));
            }
        }
        None
    }

    /// Checks that every node can create a topic and a user, retrying under a new name until one is
    /// acknowledged.
    fn check_nodes_accept_changes(&mut self) -> Result<(), Violation> {
        for id in self.ids() {
            for creates_topic in [true, false] {
                let started_at = self.clock.now;
                let before = self.summary.acknowledged;
                while self.summary.acknowledged == before && self.nodes.contains_key(&id) {
                    ensure(self.clock.now < started_at + 40_000_000, "LIVENESS", || {
                        format!("node {id} accepts no changes: {}", self.describe())
                    })?;
                    let number = self.next_number();
                    let topic = Op::Create(format!("t{number}"));
                    self.request_and_wait(
                        id,
                        if creates_topic { topic } else { Op::CreateUser(format!("u{number}")) },
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Describes a node that still coordinates consumer group members, if any.
    fn remaining_coordinator(&self) -> Option<String> {
        let group_counts = |(id, node): (&NodeId, &super::node::Node)| {
            Some((*id, node.process.as_ref()?.node.gauges().groups))
        };
        let (id, groups) =
            self.nodes.iter().filter_map(group_counts).find(|(_, groups)| *groups != (0, 0))?;
        Some(format!("all members have left, but node {id} still coordinates {groups:?}"))
    }

    /// Checks that no node retains request state once all clients have their replies.
    fn check_no_pending_requests(&self) -> Result<(), Violation> {
        for (id, node) in &self.nodes {
            let Some(process) = &node.process else { continue };
            let gauges = process.node.gauges();
            let produces = gauges.produces_in_flight;
            let long_polls = gauges.pending_fetches;
            let streams = gauges.streams;
            ensure((produces, long_polls, streams) == ((0, 0), 0, 0), "INV-5", || {
                format!(
                    "all clients have replies, but node {id} has {produces:?} produces, {long_polls} \
                     long polls and {streams} streams"
                )
            })?;
        }
        Ok(())
    }

    fn check_final_metadata(&self) -> Result<(), Violation> {
        for (id, node) in &self.nodes {
            let Some(process) = &node.process else { continue };
            let cluster = process.node.cluster_metadata();
            let Some(topology) = cluster.topology() else { continue };
            let vnodes = topology.placements.keys();
            let vnodes =
                vnodes.filter_map(|vnode| Some((*vnode, self.complete_state(*id, *vnode)?))).collect();
            self.model.check(cluster, &vnodes)?;
            self.administrators.check(cluster, &vnodes)?;
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        let group = |id: NodeId, group: VnodeId| {
            let process = self.nodes[&id].process.as_ref()?;
            let replica = process.node.raft_replica(group);
            let status = replica.map(|replica| {
                let members: Vec<_> =
                    replica.members().iter().map(|(member, part)| (member.node, part)).collect();
                (replica.role(), replica.term(), replica.commit(), replica.applied(), members)
            });
            Some(format!(
                "{group} hosted {} applied {:?} {status:?}",
                process.node.has_group(group),
                self.applied(id, group)
            ))
        };
        let node = |id: NodeId| {
            let process = self.nodes[&id].process.as_ref();
            let peers = process.map(|process| process.connections.keys().collect::<Vec<_>>());
            let groups: Vec<_> =
                self.groups_of(id).into_iter().filter_map(|group_id| group(id, group_id)).collect();
            let ready = process.is_some_and(|process| process.ready);
            format!("node {id} ready {ready} peers {peers:?} {}", groups.join(", "))
        };
        let nodes: Vec<String> = self.nodes.keys().map(|id| node(*id)).collect();
        nodes.join("; ")
    }
}

/// The size of the cluster Raft group, which is three if the zones can spread three voters but not five. Only the
/// active nodes count, and for the five only those that are present.
pub(super) fn cluster_group_size(
    state: &metadata::cluster::Cluster,
    is_present: impl Fn(NodeId) -> bool,
) -> usize {
    let has_zones = state.nodes().any(|(_, node)| node.attributes.contains_key("zone"));
    let key = if has_zones { "zone" } else { "rack" };
    let mut present_by_zone: SortedMap<Option<&str>, usize> = SortedMap::new();
    let mut active = 0;
    for (id, node) in state.nodes().filter(|(_, node)| node.state == NodeState::Active) {
        let zone = node.attributes.get(key).map(|zone| &**zone);
        *present_by_zone.entry(zone).or_default() += usize::from(is_present(id));
        active += 1;
    }
    let seats: usize = present_by_zone.values().map(|count| (*count).min(2)).sum();
    let follows_zones =
        state.version() >= metadata::machine::Version::RELEASE_0_6 && present_by_zone.len() >= 3;
    if active < 5 || (follows_zones && seats < 5) { active.min(3) } else { 5 }
}
