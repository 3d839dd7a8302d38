//! The invariants of the metadata, and the states that the cluster must reach.
//!
//! The `cluster` world checks every step of every node. That would cost too much here, so leaders are sampled ten
//! times a second, and states are compared between the phases of a run.

use broker::Node;
use broker::test_hooks::{CLUSTER_GROUP, TestHooks};
use metadata::vnode::Vnode;
use raft::Role;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, Term, VnodeId};

use super::cluster::Cluster;
use crate::invariants::zones::Zones;
use crate::invariants::{Violation, control, ensure};

/// The leader of each term of each Raft group.
pub(super) type Terms = SortedMap<(VnodeId, Term), NodeId>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leader {
    pub(super) group: VnodeId,
    pub(super) term: Term,
    pub(super) node: NodeId,
}

impl Cluster {
    /// The members of each vnode, according to the node that has applied the most.
    pub(super) fn placements(&self) -> impl Iterator<Item = (&VnodeId, &Vec<NodeId>)> {
        let states = self.processes().map(|(_, process)| process.node.cluster_metadata());
        let topology = states.max_by_key(|state| state.applied()).and_then(|state| state.topology());
        topology.into_iter().flat_map(|topology| &topology.placements)
    }

    /// Each Raft group, with the running nodes that should be its members.
    pub(super) fn groups(&self) -> Vec<(VnodeId, Vec<(NodeId, &Node)>)> {
        let all = self.processes().map(|(id, process)| (id, &process.node));
        let mut groups =
            vec![(CLUSTER_GROUP, all.filter(|(_, node)| node.has_group(CLUSTER_GROUP)).collect())];
        for (vnode, members) in self.placements() {
            let running = members.iter().filter_map(|id| Some((*id, &self.process(*id)?.node)));
            groups.push((*vnode, running.collect()));
        }
        groups
    }

    pub(super) fn leaders(&self) -> SortedSet<Leader> {
        let mut leaders = SortedSet::new();
        for (group, members) in self.groups() {
            for (id, node) in members {
                if let Some(replica) = node.raft_replica(group).filter(|it| it.role() == Role::Leader) {
                    leaders.insert(Leader { group, term: replica.term(), node: id });
                }
            }
        }
        leaders
    }

    /// A term has one leader, and the lease one holder.
    pub(super) fn check_leaders(&mut self) -> Result<(), Violation> {
        for Leader { group, term, node } in self.leaders() {
            let first = *self.terms.entry((group, term)).or_insert(node);
            ensure(first == node, "ELECTION", || format!("{first} and {node} lead {group} in {term:?}"))?;
        }
        let now = Instant(self.clock.now);
        let mut holders = self.processes().filter_map(|(id, it)| Some((id, it.node.held_fence(now)?)));
        holders.next().map_or(Ok(()), |holder| control::sole_holder(holder, holders))
    }

    /// INV-45, for the members of each vnode and for every node's copy of the cluster's state.
    pub(super) fn compare_states(&self) -> Result<(), Violation> {
        let mut hashes = SortedMap::new();
        let mut compare = |id, group, applied, hash| {
            control::equal(id, applied, hash, *hashes.entry((group, applied)).or_insert(hash))
        };
        for (id, process) in self.processes() {
            let state = process.node.cluster_metadata();
            compare(id, CLUSTER_GROUP, state.applied(), state.state_hash())?;
        }
        for (vnode, members) in self.groups().into_iter().filter(|(group, _)| *group != CLUSTER_GROUP) {
            for (id, node) in members {
                if let Some(state) = node.vnode_metadata(vnode).filter(|state| !state.is_partial()) {
                    compare(id, vnode, state.applied(), state.state_hash())?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn find_unready_node(&self) -> Option<String> {
        self.processes().find(|(_, process)| !process.ready).map(|(id, _)| format!("node {id} is not ready"))
    }

    pub(super) fn find_missing_connection(&self) -> Option<String> {
        let peers = self.processes().count() - 1;
        let (id, _) = self.processes().find(|(_, process)| process.connections.len() != peers)?;
        Some(format!("node {id} is not connected to exactly the running nodes"))
    }

    /// Every group must have its members and its preferred leader, and be able to lose any zone (ZONES).
    pub(super) fn find_unsettled_group(&self, vnodes: usize) -> Option<String> {
        let count = self.placements().count();
        if count < vnodes {
            return Some(format!("the ring has {count} vnodes of {vnodes}"));
        }
        let placements: SortedMap<_, _> = self.placements().collect();
        for (group, members) in self.groups() {
            let mut replicas = members.iter().filter_map(|(id, node)| Some((*id, node.raft_replica(group)?)));
            let Some((leader, replica)) = replicas.find(|(_, replica)| replica.is_ready()) else {
                return Some(format!("{group} has no leader"));
            };
            let voters: Vec<NodeId> = replica.members().voters().map(|member| member.node).collect();
            let is_in_place = placements.get(&group).is_none_or(|wanted| {
                wanted[0] == leader
                    && wanted.len() == voters.len()
                    && wanted.iter().all(|it| voters.contains(it))
            });
            let are_running = voters.iter().all(|voter| self.process(*voter).is_some());
            if !is_in_place || !are_running || Zones::of(&voters).indispensable().is_some() {
                return Some(format!("{group} has the leader {leader} and the voters {voters:?}"));
            }
        }
        None
    }

    pub(super) fn find_imbalance(&self) -> Option<String> {
        let Some(explanation) = self.processes().find_map(|(_, it)| it.node.explain_balance()) else {
            return Some("the cluster has no leader".to_owned());
        };
        let is_final = matches!(&explanation.cause[..], b"balanced" | b"limited")
            || explanation.text.starts_with(b"the other nodes are balanced");
        (!is_final).then(|| format!("the balance is {explanation:?}"))
    }

    /// The segment replicas that the metadata lists on `node`, and the ranges that are assigned to it.
    pub(super) fn duties_of(&self, node: NodeId) -> u64 {
        let mut count = 0;
        for state in self.vnode_states() {
            let replicas = state.node_totals().filter(|(holder, ..)| *holder == node);
            count += replicas.map(|(_, replicas, _)| replicas).sum::<u64>();
            let assigned = state.assigned_counts().filter(|(holder, _)| *holder == node);
            count += assigned.map(|(_, counts)| counts.replicas).sum::<u64>();
        }
        count
    }

    /// The newest state of each vnode.
    fn vnode_states(&self) -> impl Iterator<Item = &Vnode> {
        self.groups().into_iter().filter_map(|(vnode, members)| {
            let states = members.into_iter().filter_map(|(_, node)| node.vnode_metadata(vnode));
            states.filter(|state| !state.is_partial()).max_by_key(|state| state.applied())
        })
    }
}
