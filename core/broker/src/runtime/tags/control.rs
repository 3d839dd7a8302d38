//! What `control` waits for.

use types::FenceToken;

/// A step of a ring change, made under this fence token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ControlProposal(pub(crate) FenceToken);

#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlClusterProposal {
    /// Registers or updates this node, or creates the initial ring.
    Register,
    /// Acquires or renews the lease.
    Lease(placement::lease::Attempt),
    ReleaseLease,
    /// Sets the members of a vnode.
    PlaceVnode,
    /// Stores whether the ring may grow by itself.
    VnodeCount,
    Ring(FenceToken, RingStage),
}

/// Starts, completes or abandons a ring change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RingStage {
    Begin,
    Advance,
    Clear,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecoveryTimer {
    Step,
    /// No recovery has asked for this node's report lately.
    DropReport,
}
