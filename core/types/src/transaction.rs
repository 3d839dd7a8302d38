//! Kafka transactions as one range sees them. All offsets are the range's.

use crate::codec::Codec;
use crate::{Offset, ProducerEpoch, ProducerId, WallTime};

/// A transaction that has records in a range, and no marker yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct OpenTransaction {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Tells the producer's transactions apart, which its epoch need not.
    pub number: u64,
    #[codec(valid = Offset::is_bounded)]
    pub first: Offset,
    /// The append time of the first batch.
    pub since: WallTime,
}

/// The producer's batches in `first..marker` are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Aborted {
    pub producer: ProducerId,
    pub first: Offset,
    pub marker: Offset,
}

impl ProducerId {
    /// Set exactly in the Kafka producer ids that belong to a transactional id.
    pub const TRANSACTIONAL: u64 = 1 << 62;

    /// Whether a Kafka batch with this id needs its coordinator's confirmation.
    #[must_use]
    pub fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }
}
