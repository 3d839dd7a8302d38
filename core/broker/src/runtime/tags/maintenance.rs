//! What `maintenance` waits for. A `job` number tells a late reply from one to the segment's current job.

use replication::status::ReplicaStatus;
use types::{Offset, RangeId, SegmentId, TopicId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MaintenanceTimer {
    RetentionSweep,
    RetentionStep,
    RangeRemoval,
    Trash,
    ScrubPass,
    /// The scrubber's rate limit allows the next read.
    ScrubRead,
    OrphanScan,
    RetryRemovals,
    /// Queues the next replicas of deleted topics for removal.
    DeletedTopics,
    Repair(RepairTimer),
    LoadReport,
    AutoSplitScan,
    CompactionScan,
    /// The compaction rate limit allows the next step of the pass with this number.
    CompactionStep(u64),
    Close(TopicId),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum MaintenanceIo {
    Scrub(SegmentId),
    /// Removes an unreferenced local replica.
    Remove(SegmentId),
    Quarantine(SegmentId),
    Repair(RepairIo),
    /// With the number of the pass.
    Compaction(u64),
}

impl MaintenanceIo {
    /// Whether the request yields to foreground traffic. Only failover is urgent.
    pub(crate) fn is_bulk(self) -> bool {
        !matches!(self, Self::Repair(RepairIo::Failover { .. }))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RepairTimer {
    /// A failover stops waiting for the slowest replicas.
    Stragglers(SegmentId),
    RetrySeal(SegmentId),
    /// Goes on with the failovers that one step had no time for.
    FailoverBacklog,
    /// Checks for segments whose primary is disconnected.
    LostPrimaries,
    LostPrimariesStep,
    /// The repair rate limit allows the next read, or there may be memory for one.
    Read,
    Pass,
    LocalRanges,
    Prune,
    Isr(IsrTimer),
    Survey,
    Assignments,
    /// A step of the upkeep of automatic assignments.
    Upkeep,
    /// Something that the upkeep of assignments depends on may have changed.
    UpkeepReview,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IsrTimer {
    /// Compares this node's replicas with the metadata.
    Audit,
    /// Scans the open segments for nodes that are or were away.
    Suspects,
    /// Scans the lags for nodes that have caught up.
    Rejoin,
    Propose,
    Retry,
}

impl From<IsrTimer> for super::Timer {
    fn from(tag: IsrTimer) -> Self {
        RepairTimer::Isr(tag).into()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RepairIo {
    /// Deletes a replica that has left the replica set.
    Drop(SegmentId),
    Patch(SegmentId),
    /// Fences a replica that missed a lossy seal.
    Witness(SegmentId),
    /// Inspects a replica to learn whether this node has caught up.
    Rejoin(SegmentId, types::NodeId),
    Failover {
        segment: SegmentId,
        job: u64,
        round: u32,
        step: FailoverStep,
    },
    Job(SegmentId, RepairStep),
    /// A step of the ordered copy with this number, on its target.
    Pull(u64, BackfillStep),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CopyRpc {
    /// The segment's repair job has ordered a copy.
    Order(SegmentId),
    /// A target has told its source of a read.
    Charge,
}

impl From<RepairTimer> for super::Timer {
    fn from(tag: RepairTimer) -> Self {
        MaintenanceTimer::Repair(tag).into()
    }
}

impl From<RepairIo> for super::Io {
    fn from(tag: RepairIo) -> Self {
        MaintenanceIo::Repair(tag).into()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum FailoverStep {
    /// Fences or creates a replica.
    Fence,
    /// Reads at the end of a fenced, corrupt replica, to learn whether that is its true end.
    EndCheck(ReplicaStatus),
    /// A step of the backfill with this number.
    Backfill(u64, BackfillStep),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RepairStep {
    /// Inspects a replica at the start of a job.
    Probe,
    /// Fences a replica before the job proposes a set without it.
    Claim,
    /// Verifies a remaining replica before another is removed.
    Verify,
    /// One action of repairing a replica.
    Action,
    Backfill(BackfillStep),
    /// A step of copying a segment that has lost batches.
    GapCopy,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum BackfillStep {
    Read,
    Append { end: Offset },
    Inspect,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum MaintenanceProposal {
    Expire(SegmentId),
    /// With the number of the pass.
    Compaction(u64),
    FailoverSeal(SegmentId),
    /// About the gap at this offset.
    Testimony(SegmentId, types::Offset),
    DeleteTopic(TopicId),
    Purge(TopicId),
    Lags(TopicId),
    SetReplicas(SegmentId),
    /// Changes of the topic's automatic assignments.
    Upkeep(TopicId),
    /// Without a topic, deletes an empty segment that keeps a retired range.
    RemoveRanges(Option<types::TopicId>),
    Split(RangeId),
    Merge([RangeId; 2]),
}

/// Asks a primary whether it knows that this topic is closed, after this many undeletes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CloseRpc(pub(crate) TopicId, pub(crate) u64);
