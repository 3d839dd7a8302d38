//! Read-only name lookups, with which a driver annotates the ids in log events.

use types::{NodeId, TopicId};

use crate::node::Node;

impl Node {
    /// The topic's name in the local metadata. `None` if the topic was deleted or is not known here yet.
    #[must_use]
    pub fn lookup_topic_name(&self, id: TopicId) -> Option<&str> {
        self.ctx.meta.state_for(id).topic(id).map(|topic| topic.name.as_str())
    }

    /// The node's registered name. `None` if the node was removed or is not known here yet.
    #[must_use]
    pub fn lookup_node_name(&self, id: NodeId) -> Option<&str> {
        self.ctx.meta.cluster().node(id).map(|node| node.name.as_str())
    }
}
