//! Copies of sealed segments that a vnode's leader orders, and that their target pulls from a source.
//!
//! These messages are sent only from machine version 6 on.

use types::codec::Codec;
use types::{Epoch, NodeId, Offset, SegmentId};

/// Tells the receiver to append the records of another replica to its own, for a short time.
///
/// The receiver neither creates, seals nor deletes a replica for it, and forgets the order once it has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Order {
    pub segment: SegmentId,
    pub source: NodeId,
    /// Where the receiver's replica is thought to end.
    #[codec(valid = Offset::is_bounded)]
    pub from: Offset,
    /// The segment's exclusive end.
    #[codec(valid = Offset::is_bounded)]
    pub end: Offset,
    /// The epoch of the appends.
    #[codec(valid = Epoch::is_bounded)]
    pub epoch: Epoch,
    /// An estimate in bytes, for which the receiver reserves memory.
    pub largest_batch: u32,
    /// The receiver answers after one read, because the sender has a replication throttle to keep.
    pub is_throttled: bool,
    pub priority: Priority,
}

/// Which copy a target serves first. The least is the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct Priority {
    /// The copy only evens out the disks.
    pub is_balancing: bool,
    /// How many complete replicas the segment has on reachable nodes.
    pub copies: u8,
}

/// How far an [`Order`] has come. None of its appends is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Progress {
    /// Where the next order should begin. `None` if the copy has failed or was refused.
    pub next: Option<Offset>,
    /// What was read from the source.
    pub bytes: u64,
}

impl Progress {
    fn is_valid(&self) -> bool {
        self.next.as_ref().is_none_or(Offset::is_bounded)
    }
}
