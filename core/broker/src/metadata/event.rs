//! Events that the metadata layer delivers to the rest of the node.

use metadata::machine::Version;
use metadata::vnode::{Command, Refusal, Removed};
use types::{FenceToken, NodeId, Offset, RangeId, SegmentId, TopicId, TopicName, VnodeId};

use super::MetadataError;
use crate::api::action::StopReason;
use crate::api::event::RequestId;
use crate::node::cluster_events;

/// A newly registered active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RegisteredSegment {
    pub(crate) segment: SegmentId,
    pub(crate) base: Offset,
}

/// A metadata change or proposal result. Events are delivered in log order.
#[derive(Debug)]
pub(crate) enum MetadataEvent {
    /// Nothing has ever been committed. The node must decide whether to bootstrap a cluster.
    BootstrapNeeded,
    /// The local state of every vnode includes all acknowledged writes. Proposals are accepted from now on.
    Recovered,
    /// The node started without this vnode or some of its topics, and may now serve them.
    VnodeLoaded {
        vnode: types::VnodeId,
        /// No topic has moved since the start, so this process has written to none of the vnode's replicas.
        is_untouched: bool,
    },
    /// The local cluster metadata includes all acknowledged writes.
    ClusterRecovered,
    /// This node became leader of a group and has applied all entries of earlier terms.
    BecameLeader,
    /// An event from the cluster Raft group.
    Cluster(cluster_events::ClusterEvent),
    /// A group upgraded to a version that this build does not support.
    UnsupportedVersion {
        group: VnodeId,
        version: Version,
    },
    /// The local Raft replica's data is corrupt or missing. The group continues and replaces the replica.
    ReplicaLost {
        group: String,
    },
    /// The Raft log accepts no more writes until the process restarts.
    Failed {
        detail: String,
    },
    /// The Raft log is unusable and the node must stop.
    Stop(StopReason),
    /// A vnode applied a command that no local proposal was waiting for. `removed` lists the segments it
    /// deleted.
    ExternalChange {
        command: Box<Command>,
        removed: Vec<Removed>,
    },
    /// A snapshot replaced a vnode's state. No events were emitted for the entries that it covers.
    SnapshotInstalled(VnodeId),
    /// A topic appeared at a different vnode. No events were emitted for changes made while it was in
    /// transit.
    TopicMigrated(TopicId),
    /// A topic was deleted without this node seeing the entry, for example during a migration.
    TopicVanished(TopicId),
    /// Result of one step of a ring change. `Err(None)` means that the outcome is unknown.
    RingStepDone {
        fence: FenceToken,
        result: Result<(), Option<Refusal>>,
    },
    /// A member of a group led by this node has lost its data.
    MemberLost {
        group: VnodeId,
        node: NodeId,
    },
    TopicCreated {
        id: RequestId,
        name: TopicName,
        result: Result<RangeId, MetadataError>,
    },
    TopicSealed {
        id: RequestId,
        topic: TopicId,
        result: Result<(), MetadataError>,
    },
    TopicDeleted {
        id: RequestId,
        topic: TopicId,
        name: TopicName,
        result: Result<Vec<Removed>, MetadataError>,
    },
    RangeSplit {
        id: RequestId,
        range: RangeId,
        result: Result<(RangeId, RangeId), MetadataError>,
    },
    RangesMerged {
        id: RequestId,
        ranges: [RangeId; 2],
        result: Result<RangeId, MetadataError>,
    },
    /// Result of an automatic split.
    SplitByLoad {
        range: RangeId,
        result: Result<(RangeId, RangeId), MetadataError>,
    },
    /// Result of an automatic merge.
    MergedByLoad {
        ranges: [RangeId; 2],
        result: Result<RangeId, MetadataError>,
    },
    SegmentRegistered {
        range: RangeId,
        result: Result<RegisteredSegment, MetadataError>,
    },
    SegmentSealed {
        range: RangeId,
        result: Result<(), MetadataError>,
    },
    SegmentDeleted {
        segment: SegmentId,
    },
    /// Result of sealing a segment that its primary could not seal cleanly.
    FailoverSealed {
        segment: SegmentId,
        result: Result<(), MetadataError>,
    },
    /// Result of changing a segment's replica set.
    ReplicasSet {
        segment: SegmentId,
        result: Result<(), MetadataError>,
    },
    /// Result of deleting a segment for retention: the nodes that held its replicas.
    SegmentExpired {
        segment: SegmentId,
        result: Result<Vec<NodeId>, MetadataError>,
    },
    /// A read barrier finished. `confirmed` is `false` if it timed out.
    ReadBarrierDone {
        purpose: super::BarrierPurpose,
        confirmed: bool,
    },
    Committed {
        id: RequestId,
        result: Result<(), MetadataError>,
    },
    PolicyBound {
        id: RequestId,
        result: Result<(), MetadataError>,
    },
    /// Result of deleting a consumer group.
    GroupDeleted {
        id: RequestId,
        result: Result<(), MetadataError>,
    },
}

impl super::Metadata {
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }
}
