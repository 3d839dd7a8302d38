//! Log events about the availability of nodes.

use types::VnodeId;

/// A node left or returned to service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthLogEvent {
    /// This node withdrew.
    Withdrew { reason: String },
    /// This node is in service again.
    Returned,
    /// This node did not run for this long.
    Paused { length: std::time::Duration },
    /// This node hands over its primaries and Raft leaderships.
    Slow { reason: String },
    /// This node accepts them again.
    NoLongerSlow,
    /// The named peer withdrew or fell silent.
    PeerExcluded { name: String, reason: String },
    /// The named peer is in service again.
    PeerReturned { name: String },
    /// This node started without some vnodes.
    StartedPartially { unloaded: usize },
    /// It now serves the topics of this vnode too.
    VnodeLoaded { vnode: VnodeId },
}
