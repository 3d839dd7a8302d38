//! Read-only name lookups, with which a driver annotates the ids in log events.

use types::{NodeId, TopicId, VnodeId};

use crate::admin::explain::join_names;
use crate::metadata::group_name;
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

    /// The Raft groups that this node leads.
    pub fn led_raft_groups(&self) -> impl Iterator<Item = VnodeId> {
        self.ctx.meta.led_groups()
    }

    /// Names the first few of `groups` and counts the rest.
    pub fn raft_group_names(groups: impl Iterator<Item = VnodeId>) -> String {
        join_names(&groups.map(group_name).collect::<Vec<_>>())
    }
}
