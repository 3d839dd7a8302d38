//! Links a proposal to the work that resumes when its outcome is known.

use types::{FenceToken, Instant, RangeId, SegmentId, TopicId, TopicName, VnodeId};

use super::{ProposalFailure, RegisteredSegment};
use crate::api::event::RequestId;

/// What to do once a proposal to a vnode has an outcome.
#[derive(Debug)]
pub(super) enum Continuation {
    CreateTopic {
        id: RequestId,
        name: TopicName,
    },
    SealTopic {
        id: RequestId,
        topic: TopicId,
    },
    DeleteTopic {
        id: RequestId,
        topic: TopicId,
        name: TopicName,
    },
    BindPolicy {
        id: RequestId,
    },
    SplitRange {
        id: RequestId,
        range: RangeId,
    },
    MergeRanges {
        id: RequestId,
        ranges: [RangeId; 2],
    },
    /// Automatic split of a range whose write rate or size is too high.
    SplitByLoad {
        range: RangeId,
    },
    /// Automatic merge of two small, quiet ranges.
    MergeByLoad {
        ranges: [RangeId; 2],
    },
    Register {
        range: RangeId,
        registered: RegisteredSegment,
    },
    /// Registers the successor of a nearly full segment.
    Prepare,
    /// Raises the vnode's machine version. The control loop watches the state, and repeats it if necessary.
    Upgrade,
    Seal {
        range: RangeId,
    },
    Delete {
        segment: SegmentId,
    },
    /// Seals a segment that its primary could not seal cleanly.
    FailoverSeal {
        segment: SegmentId,
    },
    /// Changes a segment's replica set.
    SetReplicas {
        segment: SegmentId,
    },
    Expire {
        segment: SegmentId,
    },
    /// A batch of position commits. A request has a deadline if a topic migration has already redirected it.
    Commit {
        group: VnodeId,
        ids: Vec<(RequestId, Option<Instant>)>,
    },
    DeleteGroup {
        id: RequestId,
    },
    RingStep {
        fence: FenceToken,
    },
}

/// The outcome of a log entry or proposal, delivered in log order.
#[derive(Debug)]
pub(crate) enum Outcome<Reply, Continuation> {
    /// An entry was applied. `continuation` is set if this process proposed it.
    Applied { reply: Reply, continuation: Option<Continuation> },
    /// The proposal failed, or its result will never be known.
    Failed { continuation: Continuation, failure: ProposalFailure },
}
