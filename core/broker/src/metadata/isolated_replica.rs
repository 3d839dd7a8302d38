//! Handles partial partitions, where a local Raft replica cannot reach its leader but this node can reach
//! other peers.
//!
//! After a timeout, the node observes the group through a reachable peer as if it had no replica. It thus
//! still learns what the leader decides about its segments. The replica keeps running, and becomes the source
//! of the local state again once it has caught up.
//!
//! A follower on a slow node does the same, because its replica applies only the entries that it has fsynced.

use std::collections::BTreeMap;
use std::time::Duration;

use types::{Instant, VnodeId};

use super::{CLUSTER, Metadata, StateMachine};

/// Longer than an election among connected nodes takes.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(2);

/// When each group's leader became unreachable.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    since: BTreeMap<VnodeId, Instant>,
    /// The groups that are observed because the local disk is slow.
    bypassed: Vec<VnodeId>,
}

impl Metadata {
    /// Detaches isolated replicas and reattaches reconnected ones. Called on every tick.
    pub(super) fn check_isolation(&mut self) {
        let local = self.node;
        let mut cut_off = BTreeMap::new();
        for (group, replica) in self.host.groups() {
            let leader_reachable =
                replica.leader().is_some_and(|leader| leader == local || self.connected.contains(&leader));
            if !leader_reachable && !self.connected.is_empty() {
                let since = self.isolation.since.get(&group).copied().unwrap_or(self.now);
                cut_off.insert(group, since);
            }
        }
        let reconnected: Vec<VnodeId> =
            self.isolation.since.keys().filter(|group| !cut_off.contains_key(group)).copied().collect();
        self.isolation.since = cut_off;
        for group in reconnected {
            self.with_state_machine(group, StateMachine::reattach_replica, StateMachine::reattach_replica);
        }
        for group in self.isolated_groups().collect::<Vec<_>>() {
            self.with_state_machine(group, StateMachine::detach_replica, StateMachine::detach_replica);
        }
    }

    /// Detaches the followers while this node is slow, so that its clients do not wait for its disk. Called
    /// on every tick, before `check_isolation`, because a replica that catches up attaches itself.
    pub(super) fn bypass_slow_replicas(&mut self, is_slow: bool) {
        for group in std::mem::take(&mut self.isolation.bypassed) {
            self.with_state_machine(group, StateMachine::reattach_replica, StateMachine::reattach_replica);
        }
        if !is_slow {
            return;
        }
        let follows = |replica: &raft::Group| replica.leader().is_some_and(|it| self.connected.contains(&it));
        let followers = self.host.groups().filter(|(_, replica)| follows(replica));
        for group in followers.map(|(group, _)| group).collect::<Vec<_>>() {
            self.with_state_machine(group, StateMachine::detach_replica, StateMachine::detach_replica);
            self.isolation.bypassed.push(group);
        }
    }

    fn with_state_machine(
        &mut self,
        group: VnodeId,
        on_cluster: impl FnOnce(&mut StateMachine<super::Cluster>),
        on_vnode: impl FnOnce(&mut StateMachine<super::Vnode>),
    ) {
        if group == CLUSTER {
            on_cluster(&mut self.cluster);
        } else if let Some(shard) = self.shards.get_mut(&group) {
            on_vnode(&mut shard.state_machine);
        }
    }

    fn isolated_groups(&self) -> impl Iterator<Item = VnodeId> {
        let timed_out = |since: &Instant| self.now.since(*since) >= ISOLATION_TIMEOUT;
        self.isolation.since.iter().filter(move |(_, since)| timed_out(since)).map(|(group, _)| *group)
    }

    /// Whether the local replica of `vnode` has been cut off from its leader for `ISOLATION_TIMEOUT` while
    /// some peer is reachable. That peer may still be able to write metadata.
    pub(crate) fn is_isolated_from(&self, vnode: VnodeId) -> bool {
        self.isolation.since.get(&vnode).is_some_and(|since| self.now.since(*since) >= ISOLATION_TIMEOUT)
    }
}
