//! Derives the state of a new one-node cluster from a survivor's state. No Raft command reaches this.

use types::{NodeId, RaftIndex, Ring, VnodeId};

use super::{Cluster, Lease, NodeState, Topology};
use crate::machine::Version;

impl Cluster {
    /// Keeps users, ACLs, policies and flags. Removes the other nodes and `unlisted` ones as if by force, and
    /// places an initial ring with the old number of vnodes on `survivor`.
    #[must_use]
    pub fn recovered(
        &self,
        survivor: NodeId,
        unlisted: impl Iterator<Item = NodeId>,
        version: Version,
        applied: RaftIndex,
    ) -> Self {
        let mut nodes = self.nodes.clone();
        nodes.removed.extend(nodes.by_id.keys().copied().chain(unlisted));
        nodes.removed.remove(&survivor);
        // Without a row, the survivor registers again when it starts.
        nodes.by_id.retain(|id, node| *id == survivor && node.state == NodeState::Active);
        let count = self.topology.as_ref().map_or(1, |topology| topology.ring.len());
        let topology = u32::try_from(count).ok().and_then(Ring::initial).map(|ring| Topology {
            version: 0,
            placements: ring.iter().map(|(vnode, _)| (vnode, vec![survivor])).collect(),
            ring,
            pending: None,
            next_vnode: VnodeId(count as u64),
        });
        Self { version, applied, nodes, topology, lease: Lease::default(), ..self.clone() }
    }

    /// Whether any node was ever removed.
    #[must_use]
    pub fn has_removed_nodes(&self) -> bool {
        !self.nodes.removed.is_empty()
    }
}
