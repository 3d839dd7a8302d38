//! What travels upward and sideways between owners: events for all of them, and completions for one.

use std::sync::Arc;

use bytes::Bytes;
use metadata::machine::Version;
use metadata::{cluster, vnode};
use peer::Message;
use peer::message::group::GroupKey;
use replication::source::Source;
use storage::store;
use types::{GroupName, NodeId, RangeId, RangeSeq, SegmentId, TopicId, VnodeId};

use super::awaited::Waiter;
use super::start_watches::{Lookup, Partition, Start};
use super::tags;
use crate::api::action::{SealCause, StopReason};
use crate::api::append::{Appended, Failure};
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::api::request::Request;
use crate::api::session::Session;
use crate::api::trace::Requester;

/// Something that happened. Every owner sees it, lowest first. The state may already be ahead of the event,
/// so handlers are idempotent.
#[derive(Debug)]
pub(crate) enum InternalEvent {
    // From `node`.
    /// The process has started, and recovery begins.
    Started,
    /// Recovery has finished, and the node accepts requests.
    Serving,
    /// The node started without a vnode or some of its topics, and serves them from now on.
    VnodeLoaded,
    /// The metadata upgraded to a version that this build does not support. Waiting requests must fail.
    Suspended,
    ShuttingDown,
    /// The node is shutting down, and has given away all that it can.
    HandedOver,
    /// The driver has reported how the local clock compares with the cluster's.
    ClockChecked,
    ClientDisconnected(ConnectionId),
    /// A peer's connection was opened or closed. The RPCs sent before that have already failed.
    PeerConnection {
        node: NodeId,
        is_up: bool,
    },
    /// A peer has said, for the first time on its connection, that it serves its replicas and has audited them.
    PeerRecovered,
    /// This node or a peer should hand over its primaries and Raft leaderships.
    NodeBecameSlow,
    /// This node or a peer should give up its ranges, before its disk is full.
    NodeBecameNearlyFull,

    // From `metadata`, in log order and on every node. The proposer's completion follows a vnode's event.
    /// A topic with this name was created, restored or undeleted.
    TopicCreated(Bytes),
    /// The topic's own settings, or its policy binding, have changed.
    TopicConfigured(TopicId),
    TopicSealed(TopicId),
    TopicDeleting(TopicId),
    /// To clients, the topic that had this name is gone.
    TopicTrashed(TopicId, Bytes),
    TopicDeleted {
        topic: TopicId,
        /// `None` if the local metadata had already lost the topic.
        name: Option<Bytes>,
        /// `None` if this node did not see the entry. Only a tombstone then allows deleting replicas.
        segments: Option<vnode::RemovedSegments>,
    },
    /// The topic appeared at another vnode. Changes made while it was in transit had no events.
    TopicMigrated(TopicId),
    /// A partial view hid the topic until now. Its earlier changes had no events.
    TopicLoaded(TopicId),
    /// This node no longer keeps the topic's metadata. The topic still exists.
    TopicEvicted(TopicId),
    /// One range was split, or two were merged. Never empty.
    RangesReplaced(Vec<RangeId>),
    /// A fixed topic has more ranges.
    PartitionsAdded(TopicId),
    /// Ranges of this topic may wait for the seal of their active segment to jump.
    JumpsDue(TopicId),
    SegmentRegistered(SegmentId),
    SegmentSealed(SegmentId),
    /// The range's ledger was opened, or has advanced.
    LedgerChanged(RangeId),
    /// Offsets of the topic were found lost or readable, or their loss was accepted.
    LossesChanged(TopicId),
    SegmentDeleted(SegmentId),
    /// Compaction has swapped these out, or discarded them before their swap.
    SegmentsReplaced(Vec<SegmentId>),
    /// A backup needs the segments of this topic to stay.
    CompactionPaused(TopicId),
    /// An operator has undrained the node, which need not have been draining.
    NodeUndrained(NodeId),
    /// Some partitions of the topic are assigned to other nodes than before.
    Reassigned(TopicId),
    /// The automatic assignments of these ranges may have changed.
    AutoAssigned {
        topic: TopicId,
        ranges: Vec<RangeSeq>,
    },
    GroupDeleted {
        topic: TopicId,
        group: GroupName,
    },
    RecordSkipped {
        topic: TopicId,
        group: GroupName,
    },
    /// Records of this share group have begun to wait for their dead letters.
    RecordsDied(GroupKey),
    /// A member has left an ordered share group that this node coordinates, at the request of `user`.
    OrderedMemberLeft {
        group: GroupName,
        member: Arc<str>,
        user: Arc<str>,
        topics: Vec<TopicId>,
    },
    /// A vnode took over or gave up a part of the ring.
    OwnershipChanged,
    /// A snapshot replaced a vnode's state. The entries that it covers had no events.
    SnapshotInstalled(VnodeId),
    /// The local cluster metadata includes all acknowledged writes.
    ClusterRecovered,
    /// The nodes, the ring, the flags or the machine version may have changed.
    ClusterChanged,
    /// A decision needs recent summaries of the vnodes that this node is no member of.
    SummariesWanted,
    /// This node became the leader of a Raft group and has applied all entries of earlier terms.
    BecameLeader,
    /// The local replica of a Raft group has a new role or term, or is gone.
    RoleChanged(VnodeId),
    /// The user's sessions older than `revision` are invalid.
    SessionsRevoked {
        user: Arc<str>,
        revision: cluster::UserRevision,
    },
    /// A user may have lost access to a topic or consumer group.
    AccessChanged,
    /// Ends each batch of events and completions from `metadata`.
    MetadataAdvanced,

    // From `replica` and `write`.
    /// Readers at the end of the range can continue: its high watermark moved, or it was sealed for good.
    RangeAdvanced(RangeId),
    /// This primary cannot seal its segment cleanly. The result appears in the metadata.
    FailoverNeeded(SegmentId, SealCause),
    /// This primary refuses retries until the sealed segment has more complete replicas. Repeated while it does.
    RetriesRefused(SegmentId),
    /// The replica of the segment on the given node lags, has failed or is quarantined.
    ReplicaLags(SegmentId, NodeId),
    /// The vnodes have recorded which records this node lacked when it started.
    ReplicasAudited,
    /// A read of the local replica failed.
    ReadFailed(SegmentId),
    /// Verifying the local replica found corruption.
    VerificationFailed(SegmentId),
    /// Verifying the local replica found this many records and bytes, all intact.
    VerificationPassed(SegmentId, u64, u64),
    /// The local replica of a prepared segment will never be used, and must be removed.
    ReplicaUnused(SegmentId),
    /// The store has deleted a local replica.
    ReplicaDeleted,
    LogVolumeFull,

    // From `native` and `groups`.
    /// The connection has begun to fetch, so its commits are those of a consumer.
    FirstFetch(ConnectionId),
    /// Offsets of this Kafka group are due to expire, unless it has unread records in another topic.
    GroupBacklogWanted(GroupName),

    // From `kafka`.
    /// Kafka consumers have begun to fetch elastic topics, and may belong to no group.
    NewElasticReaders,

    // From `maintenance`.
    /// The topic is due to split by itself, unless a Kafka consumer would miss that.
    SplitWanted(TopicId),

    // From `kafka_groups`.
    /// This user's access to the group depends on where it has positions.
    GroupTopicsWanted(GroupName, Arc<str>),

    // From `admin`.
    /// Follows each `GroupTopicsWanted`.
    GroupTopicsFound(GroupName, Arc<str>, Arc<tags::kafka_groups::GroupTopics>),
    /// Follows each `GroupBacklogWanted`.
    GroupBacklogChecked {
        group: GroupName,
        is_caught_up: bool,
    },
    /// Follows each `SplitWanted`.
    SplitChecked {
        topic: TopicId,
        is_safe: bool,
    },
    /// Members of a Kafka group, which has no offsets there, have begun to read these partitions.
    GroupStartsFound(GroupName, Lookup, Vec<(Partition, Start)>),
    /// A request has closed the topic in the metadata. Its reply must wait until no primary can write to it.
    TopicClosed(RequestId, TopicId, tags::admin::Closure),
    /// A primary has told this vnode leader of a `RetriesRefused`.
    SealAwaited(SegmentId),
    /// Requests on some node wait for the failovers of these segments. Repeated while they do.
    FailoversAwaited(Vec<(SegmentId, Waiter)>),
    /// A request that adds topics or ranges waits for this node's turn.
    TurnWanted,
    /// The lease holder needs to know the members of the vnodes' Raft groups.
    VnodeSurveyWanted,
    /// The vnode's leader is about to give up all tokens but the `kept` ones.
    HandoverWanted {
        vnode: VnodeId,
        kept: vnode::Ownership,
    },
    /// The connection's user changed their own password, and keeps this session.
    SessionRenewed(ConnectionId, Session),
}

/// An item of the queue that `node` drains.
#[derive(Debug)]
pub(crate) enum Completion {
    Event(InternalEvent),
    Lifecycle(Lifecycle),
    Replica {
        source: Source,
        tag: tags::Io,
        response: ReplicaResponse,
    },
    Append(Requester, Result<Appended, Failure>),
    /// An RPC from this node to itself, and its response.
    LocalRequest(CallId, Box<Message>),
    LocalResponse(RpcId, Box<Message>),
    /// A client request that a job makes of this node.
    JobRequest(RequestId, Box<Session>, Box<Request>),
    Call(Box<(tags::Call, CallResult)>),
    Proposal(tags::Proposal, VnodeResult),
    ClusterProposal(tags::ClusterProposal, ClusterResult),
    Read(tags::read::ReadTag, tags::read::ReadOutcome),
    /// What a lower owner has done for a job.
    Job(tags::JobTag, Box<dyn std::any::Any + Send + Sync>),
    /// A consumer group's position commit.
    Commit(RequestId, Result<(), ProposalError<vnode::Refusal>>),
    /// `confirmed` is false if the read barrier timed out.
    Barrier {
        tag: tags::Barrier,
        confirmed: bool,
    },
}

/// A report from which `node` decides its phase.
#[derive(Debug)]
pub(crate) enum Lifecycle {
    /// The segment store has recovered this many replicas.
    StoreStarted(usize),
    /// Nothing has ever been committed. The node must decide whether to bootstrap a cluster.
    BootstrapNeeded,
    /// The local state of the vnodes includes all acknowledged writes.
    MetadataRecovered,
    /// `is_untouched` if no topic has moved since the start, so that this process has written to none of the
    /// vnode's replicas.
    VnodeRecovered {
        vnode: VnodeId,
        is_untouched: bool,
    },
    UnsupportedVersion {
        group: VnodeId,
        version: Version,
    },
    Stop(StopReason),
}

/// The outcome of a request to a local or remote replica.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaResponse {
    Store(store::Reply),
    /// The request had no effect: it was never sent, or the node declined to serve it.
    Unreachable,
    /// The request was sent, but its outcome is unknown.
    NoReply,
}

/// The node that answered a call to a leader, and its response.
pub(crate) type CallResult = Result<(NodeId, Message), CallError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    /// Not executed: too many calls of this kind are in progress.
    Overloaded,
    /// Not executed: no leader accepted the request in time.
    NoLeader,
    /// The request may have been executed, or may still be.
    Unknown,
}

/// `Ok` never holds `Reply::Refused`.
pub(crate) type VnodeResult = Result<vnode::Reply, ProposalError<vnode::Refusal>>;
pub(crate) type ClusterResult = Result<cluster::Reply, ProposalError<cluster::Refusal>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalError<Refusal> {
    /// The state machine refused the command, which changed nothing.
    Refused(Refusal),
    Lost(ProposalFailure),
}

/// Why a proposal has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalFailure {
    /// The proposal was not committed and never will be.
    NotCommitted,
    /// The proposal may have been committed, or may still be.
    Unknown,
}

impl From<InternalEvent> for Completion {
    fn from(event: InternalEvent) -> Self {
        Self::Event(event)
    }
}

impl From<Lifecycle> for Completion {
    fn from(report: Lifecycle) -> Self {
        Self::Lifecycle(report)
    }
}
