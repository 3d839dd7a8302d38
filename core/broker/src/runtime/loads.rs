//! This node's copy of every node's load, as the leader of the cluster Raft group last sent it.
//!
//! It is a few seconds old, and empty until the first one arrives. It may steer a choice, but no rule of safety.

use placement::load::NodeLoad;
use types::NodeId;
use types::collections::{SortedMap, SortedSet};

#[derive(Debug, Default)]
pub(crate) struct Loads {
    pub(crate) nodes: SortedMap<NodeId, NodeLoad>,
    /// The nodes that an operator's reassignment has removed within the last hour. They may be about to be destroyed.
    pub(crate) held: SortedSet<NodeId>,
}

impl Loads {
    /// A node that has not been reported carries nothing.
    pub(crate) fn of(&self, node: NodeId) -> NodeLoad {
        self.nodes.get(&node).copied().unwrap_or_default()
    }
}
