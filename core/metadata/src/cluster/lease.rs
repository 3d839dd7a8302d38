//! The cluster lease, which selects the one node that may run cluster-wide control work.
//!
//! The state machine never compares clocks. To take over, a candidate names a renewal that it has seen
//! unchanged for the full lease duration on its monotonic clock. It succeeds if there has been no renewal
//! since. The holder must stop using the lease before any candidate could claim it.
//!
//! Invariants:
//! - The fence token never decreases, and increases exactly when a node other than the current holder
//!   acquires the lease.
//! - Renewal times strictly increase even if wall clocks step back, so `(fence, time)` identifies a renewal.

use types::codec::Codec;
use types::{FenceToken, NodeId, WallTime};

use super::{Cluster, Refusal, Reply};

/// Proposed times are capped here, so that the next renewal can always get a later one.
const RENEWED_AT_MAX: u64 = 1 << 62;

/// The replicated state of the lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Lease {
    /// `None` if the lease was released or never acquired.
    pub holder: Option<NodeId>,
    /// The latest holder's fence token; 0 before the first acquisition.
    pub fence: FenceToken,
    /// The holder's wall-clock time at the latest renewal, raised if needed to exceed the previous one. Used
    /// only for display and to distinguish renewals.
    pub renewed_at: WallTime,
    /// How long the lease is valid after a renewal.
    pub duration_ms: u64,
}

impl Lease {
    /// Identifies the latest renewal.
    #[must_use]
    pub fn renewal(&self) -> Renewal {
        Renewal { fence: self.fence, at: self.renewed_at }
    }

    /// Releases the lease if `node` holds it. Keeps the fence token.
    pub(super) fn release(&mut self, node: NodeId) {
        if self.holder == Some(node) {
            self.holder = None;
        }
    }

    fn is_valid(&self) -> bool {
        // Issued tokens start at 1, and the next holder needs a higher one.
        (self.holder.is_none() || self.fence > FenceToken::ZERO) && self.fence < FenceToken(u64::MAX)
    }
}

/// Uniquely identifies one renewal of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct Renewal {
    pub fence: FenceToken,
    /// The value of [`Lease::renewed_at`] after the renewal.
    pub at: WallTime,
}

/// Arguments of [`Command::AcquireLease`](super::Command::AcquireLease).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct AcquireLease {
    /// The node that acquires or renews the lease.
    pub candidate: NodeId,
    /// How long the lease is valid after this renewal.
    pub duration_ms: u64,
    /// The candidate's wall clock.
    pub at: WallTime,
    /// For a takeover: the renewal that the candidate has seen unchanged for the full lease duration.
    pub expired: Option<Renewal>,
}

impl Cluster {
    pub(super) fn acquire_lease(&mut self, acquire: AcquireLease) -> Result<Reply, Refusal> {
        let AcquireLease { candidate, duration_ms, at, expired } = acquire;
        self.nodes.check_exists(candidate)?;
        let is_holder = self.lease.holder == Some(candidate);
        let is_expired = expired == Some(self.lease.renewal());
        if let Some(holder) = self.lease.holder.filter(|_| !is_holder && !is_expired) {
            return Ok(Reply::LeaseHeld { holder });
        }
        let fence = if is_holder { self.lease.fence } else { self.lease.fence.next() };
        let renewed_at = at.0.min(RENEWED_AT_MAX).max(self.lease.renewed_at.0.saturating_add(1));
        self.lease = Lease { holder: Some(candidate), fence, renewed_at: WallTime(renewed_at), duration_ms };
        Ok(Reply::LeaseGranted(fence))
    }

    pub(super) fn release_lease(&mut self, candidate: NodeId, fence: FenceToken) -> Reply {
        if fence == self.lease.fence {
            self.lease.release(candidate);
        }
        Reply::LeaseReleased
    }

    /// Refuses any fence token except the latest one issued.
    pub(super) fn check_fence(&self, fence: FenceToken) -> Result<(), Refusal> {
        let is_current = fence == self.lease.fence && fence > FenceToken::ZERO;
        if is_current { Ok(()) } else { Err(Refusal::StaleFence) }
    }
}
