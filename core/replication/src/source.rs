//! Where a segment's records can be read.

use types::NodeId;

/// A holder of a segment's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The replica on this node.
    Node(NodeId),
    /// The upload in the cluster's object store. It can only be read and searched.
    Location,
}

impl Source {
    #[must_use]
    pub fn node(self) -> Option<NodeId> {
        match self {
            Self::Node(node) => Some(node),
            Self::Location => None,
        }
    }

    /// The node that has answered a request which the caller sends only to nodes.
    ///
    /// # Panics
    /// If this is the location.
    #[must_use]
    #[track_caller]
    pub fn expect_node(self) -> NodeId {
        self.node().expect("the request was sent to a node")
    }
}

impl From<NodeId> for Source {
    fn from(node: NodeId) -> Self {
        Self::Node(node)
    }
}
