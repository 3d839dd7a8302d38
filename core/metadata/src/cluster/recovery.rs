//! Derives the state of a recovered cluster from a survivor's state. No Raft command reaches this.

use types::collections::SortedSet;
use types::{FenceToken, NodeId, RaftIndex, Ring, VnodeId};

use super::{Cluster, Lease, NodeState, Topology};
use crate::machine::Version;

/// More lease acquisitions than the lost entries can hold.
const FENCE_JUMP: u64 = 1 << 20;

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
        let mut state = Self { version, applied, nodes, topology, lease: Lease::default(), ..self.clone() };
        state.tier = self.tier.recovered();
        state.settle_settings();
        state.skip_lost_broker_ids();
        state.release_broker_ids();
        state
    }

    /// This state at `applied`, with the `lost` nodes removed as if by force and the lease released.
    #[must_use]
    pub fn forced(&self, lost: &SortedSet<NodeId>, applied: RaftIndex) -> Self {
        let mut nodes = self.nodes.clone();
        nodes.by_id.retain(|id, _| !lost.contains(id));
        nodes.removed.extend(lost);
        nodes.revision.0 = nodes.revision.0.saturating_add(1);
        // A vnode refuses tokens below the highest that it has seen.
        let fence = FenceToken(self.lease.fence.0.saturating_add(FENCE_JUMP));
        let mut state =
            Self { applied, nodes, lease: Lease { holder: None, fence, ..self.lease }, ..self.clone() };
        state.tier = self.tier.recovered();
        state.settle_settings();
        state.skip_lost_broker_ids();
        state.release_broker_ids();
        state
    }

    /// The ids of all nodes that were ever removed.
    pub fn removed_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.removed.iter().copied()
    }

    /// Whether any node was ever removed.
    #[must_use]
    pub fn has_removed_nodes(&self) -> bool {
        !self.nodes.removed.is_empty()
    }
}
