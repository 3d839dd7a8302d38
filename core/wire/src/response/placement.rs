//! Responses for metadata rebalancing and feature flags.

use bytes::Bytes;
use types::codec::Codec;
use types::{NodeId, VnodeId};

use crate::Str;

/// The plan for moving the Raft replicas of vnodes to their preferred nodes.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Rebalancing {
    /// Number of vnodes whose membership changes.
    pub move_count: u32,
    /// The moves, sorted by token. May be truncated.
    pub moves: Vec<VnodeMove>,
    /// In a dry run, why the request would be refused. Otherwise null.
    pub refusal: Str,
}

/// The membership change for one vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct VnodeMove {
    pub vnode: VnodeId,
    /// Members to add, most preferred first.
    pub add: Vec<NodeId>,
    /// Members to remove once the new ones are voters.
    pub remove: Vec<NodeId>,
}

/// The feature flags that are enabled or that the responding node supports.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Flags {
    /// Sorted by name.
    pub flags: Vec<Flag>,
}

/// A cluster feature flag.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Flag {
    /// Never null.
    pub name: Bytes,
    /// Whether the responding node's build supports the flag.
    pub known: bool,
    /// Whether the flag is enabled. Enabling is permanent.
    pub enabled: bool,
    /// Names of the nodes that are down or do not support the flag.
    pub unsupported_by: Vec<Bytes>,
}

/// The result of enabling a feature flag, or of a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct FlagEnabled {
    /// Why the request was refused; null on success.
    pub refusal: Str,
    /// Names of the nodes that are down or do not support the flag.
    pub unsupported_by: Vec<Bytes>,
}
