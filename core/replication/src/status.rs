//! The replica status that sealing and repair base their decisions on.

use types::{Epoch, Offset};

/// A replica's self-reported extent, epoch and health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Exclusive durable end.
    pub end: Offset,
    /// Bytes of frames below `end`.
    pub bytes: u64,
    /// Highest epoch that the replica has durably accepted.
    pub epoch: Epoch,
    pub health: Health,
}

/// Whether a replica can be trusted and written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Has every record it acknowledged and accepts appends.
    Open,
    /// Has every record it acknowledged, but rejects appends after a failed write.
    Stopped,
    /// Permanently closed to appends.
    Sealed,
    /// Recreated after a loss. Its data is intact, but records it once acknowledged may be missing.
    Rebuilding,
    /// The stored data is corrupt.
    Damaged,
    /// The device rejects writes, or the replica was taken out of service.
    OutOfService,
}
