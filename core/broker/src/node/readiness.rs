//! Read-only facts from which a driver decides whether the node is ready for clients.

use metadata::cluster::NodeState;
use peer::Message;
use raft::Group;
use types::NodeId;

use super::{Node, Phase};
use crate::metadata::CLUSTER;

/// Whether the cluster metadata lists this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    /// The node is an active or draining member.
    Member,
    /// The node has not loaded the cluster metadata, or has not finished joining.
    Pending,
    /// The node cannot join, because node `by` is registered under its name.
    NameTaken { by: NodeId },
    /// The node was permanently removed.
    Removed,
}

impl Node {
    /// The RPC that asks the cluster Raft group's leader to confirm its quorum.
    pub const QUORUM_PROBE: Message = Message::ReadIndex { vnode: CLUSTER };

    /// This node's registration, according to its local metadata.
    #[must_use]
    pub fn registration(&self) -> Registration {
        let (config, state) = (&self.ctx.config, self.ctx.meta.cluster());
        if state.is_node_removed(config.node) {
            return Registration::Removed;
        }
        match state.node(config.node).map(|entry| entry.state) {
            Some(NodeState::Active | NodeState::Draining) => Registration::Member,
            None if self.ctx.meta.is_cluster_recovered() => state
                .node_by_name(&config.identity.name)
                .map_or(Registration::Pending, |(by, _)| Registration::NameTaken { by }),
            Some(NodeState::Joining) | None => Registration::Pending,
        }
    }

    /// Whether the local replica of the cluster Raft group leads or hears from a leader. That implies a
    /// recent quorum, because a leader without one steps down. Always `false` on a node without a replica.
    #[must_use]
    pub fn has_cluster_leader(&self) -> bool {
        self.ctx.meta.group(CLUSTER).is_some_and(Group::has_recent_leader)
    }

    /// The connected peers, with the likeliest leader of the cluster Raft group first.
    #[must_use]
    pub fn cluster_leader_candidates(&self) -> Vec<NodeId> {
        self.ctx.meta.candidates(CLUSTER)
    }

    /// Whether the node can coordinate consumer groups, which needs only the metadata. A restarted node may
    /// regain a vnode's leadership long before it has recovered its replicas.
    pub(crate) fn can_coordinate(&self) -> bool {
        matches!(self.phase, Phase::Serving | Phase::Recovering { metadata: true, .. })
    }

    /// Whether the Raft log has stopped accepting writes after a disk error.
    #[must_use]
    pub fn has_raft_log_failed(&self) -> bool {
        self.ctx.meta.has_log_failed()
    }
}
