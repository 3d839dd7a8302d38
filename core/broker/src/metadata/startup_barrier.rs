//! The startup read barrier: waits until the local metadata includes everything committed before this process
//! started.
//!
//! State loaded from disk or from a peer may lack the latest acknowledged writes. A leader is current once it
//! has applied all entries of earlier terms. Any other node requests a read index once and waits until it has
//! applied that index. After that, only normal replication lag remains.

use std::collections::{BTreeMap, BTreeSet};

use peer::Message;
use peer::message::ReadIndexReply;
use raft::Group;
use types::{NodeId, RaftIndex, VnodeId};

use super::{CLUSTER, FIRST_VNODE, Metadata, MetadataEvent, forwarding};
use crate::api::action::{Action, Actions};
use crate::api::event::RpcId;
use crate::mutants::Mutant;

/// Progress of the startup barrier in each group.
#[derive(Debug, Default)]
pub(super) struct StartupBarrier {
    rpcs: BTreeMap<RpcId, (VnodeId, NodeId)>,
    read_indexes: BTreeMap<VnodeId, RaftIndex>,
    done: BTreeSet<VnodeId>,
}

impl StartupBarrier {
    fn is_in_flight(&self, group: VnodeId) -> bool {
        self.rpcs.values().any(|(target, _)| *target == group)
    }

    /// Drops requests sent to `node` so that they are retried.
    pub(super) fn on_peer_disconnected(&mut self, node: NodeId) {
        self.rpcs.retain(|_, (_, target)| *target != node);
    }
}

impl Metadata {
    /// Emits `ClusterRecovered` and then `Recovered`, once each. The vnodes must also cover the whole ring,
    /// because topics in an uncovered token range may be migrating and missing from the local state.
    pub(super) fn report_recovery(&mut self) {
        if self.ready == (true, true) {
            return;
        }
        for group in self.startup_groups() {
            let leads = self.host.group(group).is_some_and(Group::is_ready);
            let reached = self
                .startup_barrier
                .read_indexes
                .get(&group)
                .is_some_and(|index| self.applied_index(group) >= *index);
            let mutant =
                self.mutants.has(Mutant::SkipStartupBarrier) && self.applied_index(group) > RaftIndex::ZERO;
            if leads || reached || mutant {
                self.startup_barrier.done.insert(group);
            }
        }
        if !self.ready.0 && self.startup_barrier.done.contains(&CLUSTER) {
            self.ready.0 = true;
            self.cluster_changed = true;
            self.events.push(MetadataEvent::ClusterRecovered);
        }
        // The cluster metadata comes first because it lists the vnodes.
        let is_done = |group: VnodeId| self.startup_barrier.done.contains(&group);
        let complete = self.ready.0 && self.required_groups().into_iter().all(is_done);
        let skip_coverage_check = self.mutants.has(Mutant::ReadyUncovered);
        if complete && (skip_coverage_check || self.is_covered(is_done)) {
            self.ready.1 = true;
            self.events.push(MetadataEvent::Recovered);
        }
    }

    /// Whether the cluster metadata has passed the startup barrier.
    pub(crate) fn is_cluster_recovered(&self) -> bool {
        self.ready.0
    }

    /// Groups that must pass the barrier. Until a ring exists, the only vnode is the first one.
    fn required_groups(&self) -> Vec<VnodeId> {
        let ring = self.ring_vnodes();
        let first = ring.is_empty().then_some(FIRST_VNODE);
        std::iter::once(CLUSTER).chain(first).chain(ring).collect()
    }

    /// The required groups plus any joining vnode, which may already hold migrated topics.
    fn startup_groups(&self) -> Vec<VnodeId> {
        let joining =
            self.cluster().topology().and_then(|topology| topology.joining_vnode()).map(|(vnode, _)| vnode);
        self.required_groups().into_iter().chain(joining).collect()
    }

    /// Requests a read index for each group that still needs one.
    pub(super) fn send_startup_barrier_requests(&mut self, out: &mut Actions) {
        if self.ready == (true, true) {
            return;
        }
        for group in self.startup_groups() {
            let known = self.startup_barrier.read_indexes.contains_key(&group)
                || self.startup_barrier.is_in_flight(group);
            if known || self.startup_barrier.done.contains(&group) || self.leads(group) {
                continue;
            }
            let Some(to) = self.read_index_target(group) else {
                continue;
            };
            let rpc = self.allocate_rpc_id();
            self.startup_barrier.rpcs.insert(rpc, (group, to));
            let message = Message::ReadIndex { vnode: group };
            out.push(Action::SendRequest { to, rpc, message, timeout: forwarding::RPC_TIMEOUT });
        }
    }

    /// Handles the reply for a startup barrier or an ordinary read barrier. `None` means that the RPC failed
    /// and will be retried.
    pub(super) fn on_read_index_reply(&mut self, rpc_id: RpcId, reply: Option<&ReadIndexReply>) {
        let Some((group, target)) = self.startup_barrier.rpcs.remove(&rpc_id) else {
            return self.on_barrier_reply(rpc_id, reply);
        };
        match reply {
            Some(ReadIndexReply::Ready(index)) => {
                self.startup_barrier.read_indexes.insert(group, *index);
                self.forwarder.set_hint(group, Some(target));
            }
            Some(ReadIndexReply::NotLeader { hint }) => {
                self.forwarder.set_hint(group, hint.filter(|hint| *hint != target));
            }
            Some(ReadIndexReply::Overloaded) | None => {}
        }
    }
}
