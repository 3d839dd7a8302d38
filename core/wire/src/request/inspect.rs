//! Field types for the diagnostic requests `list_segments` and `explain`.

use types::NodeId;
use types::codec::Codec;

use crate::Str;

/// How thoroughly `list_segments` inspects replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub enum Depth {
    /// Report only what the metadata records.
    Metadata = 0,
    /// Query each replica's node for its status.
    Replicas = 1,
    /// Have each node read and verify its whole replica.
    Verify = 2,
    /// List only each range's first and last segment, and query only the primary of an active one. Their offsets are
    /// raised by the range's later jumps, so that the bounds give both its next offset and the number that it retains.
    Bounds = 3,
}

/// The target of an `explain` request.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Subject {
    /// Whether a range accepts writes, and if not, why.
    Range { topic: Str, range: u64 } = 0,
    /// A node's health.
    Node { node: NodeId } = 1,
    /// Whether a consumer group is making progress, and if not, why.
    Group { topic: Str, group: Str } = 2,
    /// Whether the cluster is balanced, and if not, what it does about that. Since release 0.6.
    Balance = 3,
    /// A node's settings and metrics, as facts. Another node reports if it does not answer. Since release 0.6.
    NodeDump { node: NodeId } = 4,
}
