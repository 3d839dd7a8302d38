//! Handles partial partitions, where a local Raft replica cannot reach its leader but this node can reach
//! other peers.
//!
//! After a timeout, the node observes the group through a reachable peer as if it had no replica. It thus
//! still learns what the leader decides about its segments. The replica keeps running, and becomes the source
//! of the local state again once it has caught up.
//!
//! A follower on a slow node does the same, because its replica applies only the entries that it has fsynced. So
//! does one that is leaving its vnode, because its entries end before it learns of its removal.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, VnodeId};

use super::catalog::Catalog;
use super::raft_groups::RaftGroups;
use super::state_machine::StateMachine;
use crate::runtime::Runtime;

/// Longer than an election among connected nodes takes.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(2);

/// When each group's leader became unreachable.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    since: SortedMap<VnodeId, Instant>,
    /// The groups that are observed because the local disk is slow, or this node is leaving them.
    bypassed: Vec<VnodeId>,
    checked_at: Instant,
}

impl Isolation {
    /// Detaches isolated replicas and reattaches reconnected ones. Called on every tick.
    pub(super) fn check_isolation(&mut self, rt: &Runtime, meta: &mut Catalog, raft: &RaftGroups) {
        self.checked_at = rt.now;
        let local = rt.config.node;
        let mut cut_off = SortedMap::new();
        for (group, replica) in raft.host.groups() {
            let leader_reachable =
                replica.leader().is_some_and(|leader| leader == local || raft.is_connected(leader));
            if !leader_reachable && !raft.connected_peers().is_empty() {
                let since = self.since.get(&group).copied().unwrap_or(rt.now);
                cut_off.insert(group, since);
            }
        }
        let reconnected: Vec<VnodeId> =
            self.since.keys().filter(|group| !cut_off.contains_key(group)).copied().collect();
        self.since = cut_off;
        for group in reconnected {
            meta.with_state_machine(group, StateMachine::reattach_replica, StateMachine::reattach_replica);
        }
        for group in self.isolated_groups().collect::<Vec<_>>() {
            meta.with_state_machine(group, StateMachine::detach_replica, StateMachine::detach_replica);
        }
    }

    /// Detaches the followers for which this node's clients must not wait. Called on every tick, before
    /// `check_isolation`, because a replica that catches up attaches itself.
    pub(super) fn bypass_replicas(&mut self, rt: &Runtime, meta: &mut Catalog, raft: &RaftGroups) {
        for group in std::mem::take(&mut self.bypassed) {
            meta.with_state_machine(group, StateMachine::reattach_replica, StateMachine::reattach_replica);
        }
        if !rt.is_serving() || rt.is_shutting_down() {
            return;
        }
        let local = rt.config.node;
        let is_slow = rt.liveness.is_slow(local);
        let placements = meta.cluster().topology().map(|topology| &topology.placements);
        let is_leaving = |group: VnodeId| {
            placements.and_then(|all| all.get(&group)).is_some_and(|members| !members.contains(&local))
        };
        let follows = |replica: &raft::Group| replica.leader().is_some_and(|it| raft.is_connected(it));
        let followers = raft.host.groups().filter(|(_, replica)| follows(replica));
        let bypassed = followers.map(|(group, _)| group).filter(|group| is_slow || is_leaving(*group));
        for group in bypassed.collect::<Vec<_>>() {
            meta.with_state_machine(group, StateMachine::detach_replica, StateMachine::detach_replica);
            self.bypassed.push(group);
        }
    }

    fn isolated_groups(&self) -> impl Iterator<Item = VnodeId> {
        let timed_out = |since: &Instant| self.checked_at.since(*since) >= ISOLATION_TIMEOUT;
        self.since.iter().filter(move |(_, since)| timed_out(since)).map(|(group, _)| *group)
    }

    /// Whether the local replica of `vnode` has been cut off from its leader for `ISOLATION_TIMEOUT` while
    /// some peer is reachable. That peer may still be able to write metadata.
    pub(super) fn is_isolated_from(&self, vnode: VnodeId) -> bool {
        self.since.get(&vnode).is_some_and(|since| self.checked_at.since(*since) >= ISOLATION_TIMEOUT)
    }
}
