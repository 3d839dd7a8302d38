//! Log events of failover and repair.

pub use replication::repair::Failure;
use types::{NodeId, Offset, SegmentId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairLogEvent {
    /// A segment was sealed by failover.
    Sealed {
        segment: SegmentId,
        /// Exclusive end offset.
        end: Offset,
        /// Number of replicas that had every record at the time of the seal.
        complete: usize,
    },
    /// A segment cannot be sealed because too few replicas can confirm its end. The seal will be retried.
    Unavailable {
        segment: SegmentId,
        /// Number of replicas that gave a usable reply.
        counted: usize,
        /// Number of replies required.
        needed: usize,
        /// Similar events suppressed since the last one logged.
        suppressed: u64,
    },
    /// A seal relies on a replica that dropped a torn tail. If that tail had been acknowledged, the records
    /// from `end` on are lost, although `nodes` may have them.
    UnconfirmedEnd { segment: SegmentId, end: Offset, nodes: Vec<NodeId> },
    /// Late replicas have shown that the gap at `end` held no acknowledged record.
    LossWithdrawn { segment: SegmentId, end: Offset },
    /// The local replica discards its records beyond the sealed end.
    Truncating { segment: SegmentId, end: Offset, records: u64 },
    /// A replica of a sealed segment was repaired or created.
    Repaired { segment: SegmentId, node: NodeId },
    /// A replica could not be repaired. The repair will be retried.
    RepairFailed {
        segment: SegmentId,
        node: NodeId,
        failure: Failure,
        /// What the node replied, if that ended the repair.
        error: Option<String>,
        /// Events with the same node and failure suppressed since the last one logged.
        suppressed: u64,
    },
    /// The node disconnected, timed out or was not serving during a repair. The repair will be retried.
    RepairInterrupted {
        segment: SegmentId,
        node: NodeId,
        /// Events for the same node suppressed since the last one logged.
        suppressed: u64,
    },
    /// A segment's replica set changed.
    Moved { segment: SegmentId, replicas: Vec<NodeId>, reason: SegmentMoveReason },
    /// A replica must be replaced, but no node can take it.
    NoReplacement {
        segment: SegmentId,
        node: NodeId,
        /// Events for the same node suppressed since the last one logged.
        suppressed: u64,
    },
}

/// Why a sealed segment has other replicas. The names appear in logs and as labels of a counter, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentMoveReason {
    /// A node has been dead for too long, or was removed.
    LostNode,
    /// A replica is corrupt, or its node keeps failing.
    Damage,
    Drain,
    /// It returns from the bucket.
    Recall,
    /// It follows a manual assignment.
    Assignment,
    /// It had more or fewer replicas than the topic's factor.
    Factor,
    Disk,
    /// It gets more zones, or meets a placement rule better.
    Rule,
}

impl SegmentMoveReason {
    pub const ALL: [Self; 8] = [
        Self::LostNode,
        Self::Damage,
        Self::Drain,
        Self::Recall,
        Self::Assignment,
        Self::Factor,
        Self::Disk,
        Self::Rule,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::LostNode => "lost_node",
            Self::Damage => "damage",
            Self::Drain => "drain",
            Self::Recall => "recall",
            Self::Assignment => "assignment",
            Self::Factor => "factor",
            Self::Disk => "disk",
            Self::Rule => "rule",
        }
    }
}
