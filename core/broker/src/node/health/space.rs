//! Shares which nodes are out of disk space, so that any node can tell a producer that the cluster is full.
//!
//! This only names the cause of a failed write and shortens its wait. Every write is still attempted, so
//! writes resume when space returns, and an outdated report blocks nothing.

use std::time::Duration;

use metadata::cluster::NodeState;
use peer::Message;
use storage::store;
use types::NodeId;
use wire::Reason;

use crate::api::action::Action;
use crate::node::Node;

/// How long a write waits on a full cluster, where no failover can help it.
const FULL_WAIT_MAX: Duration = Duration::from_secs(2);

impl Node {
    /// The limit on a write's wait, if the cluster is full.
    pub(crate) fn full_wait_max(&self) -> Option<Duration> {
        self.health.was_cluster_full.then_some(FULL_WAIT_MAX)
    }

    /// Announces a full volume at once, ahead of the replies that report the failed write. Only the next tick
    /// retracts that, which bounds the messages when some writes still fit.
    pub(crate) fn track_store_reply(&mut self, id: store::RequestId, reply: &store::Reply) {
        self.ctx.disk_health.on_reply(self.ctx.now, id, reply);
        if !self.health.local.full && self.ctx.disk_health.is_full() {
            self.health.local.full = true;
            for (to, _) in self.health.connected() {
                self.ctx
                    .out
                    .push(Action::Send { to: *to, message: Message::Heartbeat(self.health.local.clone()) });
            }
        }
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        self.ctx.disk_health.is_full() || self.health.raft_volume_was_full && self.has_raft_log_failed()
    }

    /// Whether the latest write of this node, or of a connected one, failed for lack of space.
    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        if node == self.ctx.config.node {
            return self.is_out_of_space();
        }
        self.health.heartbeat(node).is_some_and(|heartbeat| heartbeat.full)
    }

    pub(crate) fn full_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.ctx.meta.cluster().nodes().map(|(node, _)| node).filter(|node| self.is_full(*node))
    }

    /// The connected nodes that are neither joining nor draining.
    pub(crate) fn reachable_active_nodes(&self) -> impl Iterator<Item = NodeId> {
        let active = self.ctx.meta.cluster().nodes().filter(|(_, entry)| entry.state == NodeState::Active);
        active.map(|(node, _)| node).filter(|node| self.ctx.liveness.is_up(*node))
    }

    /// Whether enough nodes for a write are reachable, but too few of them have space.
    pub(crate) fn is_cluster_full(&self) -> bool {
        let needed = self.ctx.replicas_min(self.ctx.config.segment_replicas);
        self.reachable_active_nodes().count() >= needed
            && self.reachable_active_nodes().filter(|node| !self.is_full(*node)).count() < needed
    }

    /// Replaces a symptom of a full cluster by its cause. All of these reasons leave the outcome unknown.
    pub(crate) fn produce_failure_reason(&self, reason: Reason) -> Reason {
        let is_symptom =
            matches!(reason, Reason::Storage | Reason::NoQuorum | Reason::Timeout | Reason::Unavailable);
        if is_symptom && self.is_cluster_full() { Reason::StorageFull } else { reason }
    }
}
