//! Field types for cluster administration requests.

use types::codec::Codec;

/// A change to a node's cluster membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub enum NodeChange {
    /// Stop placing replicas on the node and move its existing ones elsewhere.
    Drain = 0,
    /// Cancel a drain.
    Undrain = 1,
    /// Permanently remove a node that holds no replicas.
    Remove = 2,
    /// Permanently remove a dead node, even if it holds replicas.
    ForceRemove = 3,
    /// Drain the node, and accept that segments keep only as many replicas as active nodes remain.
    Shrink = 4,
}
