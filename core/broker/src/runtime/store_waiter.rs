//! Tags each local or remote store request with the operation to resume when its reply arrives.

use types::{NodeId, Offset, RangeId, SegmentId};

use crate::admin::explain::ReplicaSlot;
use crate::api::event::{CallId, RequestId};

/// The operation that is waiting for a store reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StoreWaiter {
    /// The local appends of offsets `from..end`. Replies can be reordered, because an overloaded store
    /// rejects an append before earlier ones complete.
    Append { segment: SegmentId, from: Offset, end: Offset },
    /// Creation of the local replica of a new segment.
    Create(SegmentId),
    /// The sealer's fence of the local replica.
    Fence(SegmentId),
    /// The sealer's inspection of a replica that was already sealed.
    Inspect(SegmentId),
    /// The sealer's seal of the local replica.
    Seal(SegmentId),
    /// Verification of a segment's only replica, which is out of service.
    VerifyLoss(SegmentId),
    /// Inspection of a prepared segment's replica before it is removed.
    InspectUnused(SegmentId),
    /// A request from this primary to a follower. The reply is ignored once the segment is sealed.
    Replicate { segment: SegmentId, follower: usize, round: u32, bulk: bool },
    /// A local read for a lagging follower.
    CatchUpRead { segment: SegmentId, follower: usize, round: u32 },
    /// Removal of an unreferenced replica.
    Delete(SegmentId),
    /// Verification of a sealed replica.
    Scrub(SegmentId),
    /// A timestamp lookup.
    Seek { id: RequestId, segment: SegmentId },
    /// A read for a backup.
    Backup { id: RequestId, read: crate::admin::backup::Read },
    /// A write to a replica that a restore is staging.
    Restore { id: RequestId, segment: SegmentId },
    /// A consumer lag measurement.
    Lag { number: u64, segment: SegmentId, from: Offset },
    /// A read shared by all readers at this position.
    Read { segment: SegmentId, from: Offset },
    /// A peer's request. `bytes` counts against the in-flight limit, and `bulk` selects low priority.
    Peer { node: NodeId, call: CallId, segment: SegmentId, bulk: bool, bytes: usize },
    /// A failover or repair step.
    Repair { step: u64, bulk: bool },
    /// A replica check for an admin request.
    Diagnose { number: u64, spot: ReplicaSlot },
    /// A read of earlier segments to recover a range's idempotent producer state.
    ProducerRecovery { range: RangeId, attempt: u64 },
}

impl StoreWaiter {
    /// Whether remote requests are sent at low priority.
    pub(crate) fn is_bulk(self) -> bool {
        match self {
            Self::Repair { bulk, .. } | Self::Replicate { bulk, .. } => bulk,
            _ => false,
        }
    }

    /// Whether the request may target a remote replica. Local replies to it take the same path as remote
    /// ones.
    pub(crate) fn may_be_remote(self) -> bool {
        match self {
            Self::Seek { .. }
            | Self::Backup { .. }
            | Self::Restore { .. }
            | Self::Lag { .. }
            | Self::Read { .. }
            | Self::Repair { .. }
            | Self::Diagnose { .. }
            | Self::ProducerRecovery { .. }
            | Self::Replicate { .. } => true,
            Self::Append { .. }
            | Self::CatchUpRead { .. }
            | Self::Create(_)
            | Self::Fence(_)
            | Self::Inspect(_)
            | Self::Seal(_)
            | Self::VerifyLoss(_)
            | Self::InspectUnused(_)
            | Self::Delete(_)
            | Self::Scrub(_)
            | Self::Peer { .. } => false,
        }
    }

    /// Combines the waiters of two consecutive appends, or returns `None` if they cannot share a request.
    pub(crate) fn merge(self, next: Self) -> Option<Self> {
        match (self, next) {
            (
                Self::Append { segment, from, end },
                Self::Append { segment: next_segment, from: next_from, end: next_end },
            ) => (segment == next_segment && next_from == end).then_some(Self::Append {
                segment,
                from,
                end: next_end,
            }),
            (
                Self::Replicate { segment, follower, round, bulk },
                Self::Replicate {
                    segment: next_segment,
                    follower: next_follower,
                    round: next_round,
                    bulk: next_bulk,
                },
            ) => ((segment, follower, round, bulk) == (next_segment, next_follower, next_round, next_bulk))
                .then_some(self),
            _ => None,
        }
    }
}
