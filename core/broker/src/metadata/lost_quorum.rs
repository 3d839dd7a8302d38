//! Detects vnodes that cannot commit, so that their requests fail at once instead of filling the queues that
//! all topics share.
//!
//! A vnode in doubt is probed with a read barrier. If that times out, the vnode counts as having no quorum
//! until a probe succeeds or its members reconnect. A wrong verdict only causes retryable errors.

use raft::Group;
use types::{NodeId, TopicId, VnodeId};

use super::{CLUSTER, Metadata};
use crate::runtime::Runtime;
use crate::runtime::tags::Barrier;

impl Metadata {
    /// Whether `vnode` failed its last probe.
    pub(crate) fn lacks_quorum(&self, vnode: VnodeId) -> bool {
        self.without_quorum.contains(&vnode) && !self.group(vnode).is_some_and(Group::has_recent_leader)
    }

    pub(crate) fn topic_lacks_quorum(&self, topic: TopicId) -> bool {
        !self.without_quorum.is_empty() && self.owner_of(topic).is_some_and(|vnode| self.lacks_quorum(vnode))
    }

    /// Whether the topic's vnode could be the reason why a peer refuses work on it. Placement must not hold
    /// such a refusal against the peer, or the other topics would lose a replica.
    pub(crate) fn is_topic_in_doubt(&self, topic: TopicId) -> bool {
        self.owner_of(topic).is_some_and(|vnode| self.lacks_quorum(vnode) || !self.reaches_majority_of(vnode))
    }

    /// Whether every vnode is loaded and none is known to lack a quorum.
    pub(crate) fn are_all_vnodes_available(&self) -> bool {
        self.is_fully_loaded() && self.without_quorum.is_empty()
    }

    /// Whether every vnode is unloaded or lacks a quorum.
    pub(crate) fn has_no_usable_vnode(&self) -> bool {
        let is_unusable = |vnode: &VnodeId| !self.is_loaded(*vnode) || self.lacks_quorum(*vnode);
        self.cluster().topology().is_some_and(|ring| ring.placements.keys().all(is_unusable))
    }

    pub(super) fn reaches_majority_of(&self, vnode: VnodeId) -> bool {
        let members = self.placement(vnode);
        let reached = members.iter().filter(|node| **node == self.node || self.is_connected(**node));
        2 * reached.count() > members.len()
    }

    /// Probes the vnodes that are in doubt. Called on every tick.
    pub(super) fn probe_quorums(&mut self, rt: &mut Runtime) {
        let vnodes = self.ring_vnodes();
        self.without_quorum.retain(|vnode| vnodes.binary_search(vnode).is_ok());
        for vnode in vnodes {
            if self.without_quorum.contains(&vnode)
                || self.is_isolated_from(vnode)
                || self.has_lost_replica(vnode)
                || !self.reaches_majority_of(vnode)
            {
                self.probe_quorum(rt, vnode);
            }
        }
    }

    /// Starts a probe unless one is in progress. Also called when a request to `vnode` has timed out.
    pub(crate) fn probe_quorum(&mut self, rt: &mut Runtime, vnode: VnodeId) {
        if vnode != CLUSTER && !self.connected.is_empty() && self.is_loaded(vnode) {
            self.read_barriers.ensure(rt, Barrier::Quorum(vnode), vnode);
        }
    }

    pub(super) fn on_quorum_probe(&mut self, vnode: VnodeId, confirmed: bool) {
        if confirmed {
            self.without_quorum.remove(&vnode);
        } else {
            self.without_quorum.insert(vnode);
        }
    }

    /// Lets requests wait again for the vnodes in which `node`, which has just connected, allows an election.
    pub(super) fn reconsider_quorums(&mut self, rt: &mut Runtime, node: NodeId) {
        for vnode in self.ring_vnodes() {
            if self.placement(vnode).contains(&node) && self.reaches_majority_of(vnode) {
                self.without_quorum.remove(&vnode);
                self.read_barriers.remove(rt, Barrier::Quorum(vnode));
                // The member may have returned without its replica, which only other members would notice.
                if self.group(vnode).is_none() {
                    self.probe_quorum(rt, vnode);
                }
            }
        }
    }
}
