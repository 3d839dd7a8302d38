//! The outputs of a node: actions for the driver, and log events.
//!
//! The node performs no I/O itself. The driver executes its actions in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use storage::disk::DiskJob;
use storage::raft_log;
use storage::store;
use types::{Instant, NodeId, Offset, RangeId, SegmentId, WallTime};
use wire::Reason;

use crate::api::event::{CallId, ConnectionId, RequestId, RpcId, Volume};
use crate::api::maintenance_config;
use crate::api::reply::{Fetched, Reply};
use crate::api::session::Session;

/// Actions that the driver must execute in order.
pub type Actions = Vec<Action>;

/// A side effect that the node asks its driver to perform.
#[derive(Clone, Debug)]
pub enum Action {
    /// Reply to a client. The driver drops the reply if the connection has closed.
    Reply { id: RequestId, reply: Reply },
    /// Push records to a stream. The next push follows only after [`Event::Pushed`](crate::Event::Pushed).
    Push {
        /// The request that opened the stream.
        stream: RequestId,
        /// At least one record.
        fetched: Fetched,
    },
    /// A stream has ended. Send the reason to the client and close its connection.
    StreamEnded {
        /// The request that opened the stream.
        stream: RequestId,
        reason: Reason,
    },
    /// Ask a Kafka connection for [`Event::InputFlushed`](crate::Event::InputFlushed). It has one such question at a time.
    FlushInput { connection: ConnectionId, before: types::Instant },
    /// Have a Kafka connection send its client to the partitions' leaders without the usual delay.
    Redirect { connection: ConnectionId },
    /// Replace a connection's session after its user changed their own password. Emitted before the reply and
    /// before [`SessionsRevoked`](Action::SessionsRevoked), so this connection stays open.
    SessionRenewed { connection: ConnectionId, session: Session },
    /// Close every connection of `user` whose session is older than `revision`. If the user was deleted, also close
    /// those whose certificate has that name, for which `Node::is_revoked` now holds.
    SessionsRevoked {
        user: Arc<str>,
        /// The lowest revision that remains valid.
        revision: u64,
    },
    /// The cluster has these quotas from now on. The driver enforces those on produces, time and connections.
    SetQuotas(types::quota::Quotas),
    /// The live limit on the client connections of one address. With `None`, the driver uses its own again.
    LimitConnections(Option<usize>),
    /// A user from [`Config::seed_users`](crate::Config::seed_users) was created.
    UserSeeded { user: Arc<str> },
    /// Send a one-way message to a peer. Dropped if the peer is not connected.
    Send { to: NodeId, message: peer::Message },
    /// Send an RPC to a peer. Results in exactly one [`PeerEvent::Response`](crate::PeerEvent::Response) or
    /// [`PeerEvent::RpcFailed`](crate::PeerEvent::RpcFailed), unless the connection goes
    /// [`Down`](crate::PeerEvent::Down) first.
    SendRequest {
        to: NodeId,
        /// Echoed in the resulting event.
        rpc: RpcId,
        message: peer::Message,
        timeout: Duration,
        /// If the request has not been handed to its connection by then, it must fail instead. The node cannot check
        /// that itself, because its thread may stop after it has last seen the time.
        send_by: Option<Instant>,
    },
    /// Respond to a peer's RPC.
    SendResponse { to: NodeId, call: CallId, message: peer::Message },
    /// For the next 5 s, both this node and the peer must notice quickly if the other falls silent, even if they send
    /// nothing. See `peer::Link::watch`.
    WatchPeer(NodeId),
    /// Maintain a connection to each of these peers at the given address.
    SetPeers(Vec<(NodeId, String)>),
    /// Run a disk job and deliver its completion as an event.
    Disk(Volume, DiskJob),
    /// Run a task off the core thread and deliver its output as [`Event::Computed`](crate::Event::Computed).
    Compute { task: super::task::Task, priority: super::task::Priority },
    /// Send a request to a directory or bucket. Results in exactly one [`Event::Object`](crate::Event::Object),
    /// within a bounded time.
    Object { id: u64, location: Arc<str>, request: archive::Request },
    /// Deliver [`Event::Timer`](crate::Event::Timer) at this instant. Replaces the previous timer.
    WakeAt(Instant),
    /// Recovery is complete and the node now serves clients.
    Ready,
    /// The node has given away all that it can, so the client ports may close and the process may exit.
    HandoffComplete,
    /// The node refuses client requests until it restarts. A [`LogEvent`] gives the reason.
    Suspended,
    /// Durably mark both data directories with this format before the next action, or stop the node.
    RaiseFormat(u16),
    /// The node hit a fatal error. The process must exit without further writes.
    Stop(StopReason),
    /// Log an event for the operator.
    Log(LogEvent),
}

/// A fatal error that stops the node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// A directory could not be read.
    #[error("cannot read the {volume:?} directory: {detail}")]
    Unreadable {
        volume: Volume,
        /// The underlying I/O error.
        detail: String,
    },
    /// The metadata log is corrupt and cannot be trusted.
    #[error("the metadata log is damaged: {detail}")]
    Damaged { detail: String },
    /// Segment replicas exist but the metadata is empty. It was lost, or the two directories do not belong
    /// together.
    #[error("found {replicas} segment replicas but no metadata for them")]
    Orphans { replicas: usize },
    /// The metadata predates some segment replicas on disk, so it may be missing other changes too.
    #[error(
        "the metadata is older than the data: {replicas} segment replicas are not registered in it: \
         {names:?}"
    )]
    StaleMetadata {
        replicas: usize,
        /// Names of the first few replicas.
        names: Vec<String>,
    },
    /// The cluster has enabled a feature flag that this build does not support.
    #[error("feature flag {flag} is enabled, but this build supports only {known:?}")]
    UnknownFlag {
        flag: String,
        /// The flags that this build supports.
        known: Vec<String>,
    },
    /// The cluster's last upgrade was never finalized, so this build does not serve its machine version.
    #[error("the cluster is at machine version {version}, but this release needs version {needed}")]
    NotFinalized { version: u16, needed: u16 },
    /// A peer has refused this node, whose Raft replicas could revive a group that was forced.
    #[error("this node was removed, and a cluster that was recovered admits no removed node")]
    Expelled,
    /// The driver could not perform [`Action::RaiseFormat`].
    #[error("cannot raise the on-disk format: {detail}")]
    FormatNotRaised { detail: String },
    /// A newer build wrote the data directory.
    #[error("the {volume:?} directory is in a newer format: {detail}")]
    NewerFormat { volume: Volume, detail: String },
}

/// Why a segment was sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealCause {
    /// The segment reached its size limit.
    Size,
    /// The segment was still active when its primary restarted.
    Restart,
    /// A storage or replication request failed.
    Failure,
    /// The segment reached its age limit.
    Age,
    /// The range was split or merged, its offsets jump, or the topic was sealed.
    Replaced,
    /// The range is moving to a different replica set.
    Moved,
    /// The primary was unreachable.
    PrimaryLost,
}

/// A state change that the driver logs for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    TopicCreated {
        topic: String,
        /// The topic's root range.
        range: RangeId,
    },
    /// A topic no longer accepts writes.
    TopicSealed {
        topic: String,
    },
    /// An elastic topic has become fixed.
    TopicFixed {
        topic: String,
        user: String,
        cause: &'static str,
    },
    /// A Kafka producer's records or offsets were refused, because the topic is elastic.
    ElasticTopicRefused {
        topic: String,
        user: String,
        reason: &'static str,
    },
    /// A topic no longer accepts writes, and will be removed once its segments are fenced.
    TopicDeleting {
        topic: String,
    },
    TopicTrashed {
        topic: String,
        id: types::TopicId,
    },
    TopicUndeleted {
        topic: String,
        id: types::TopicId,
    },
    /// A table has refused an entry of this user.
    TableFull {
        table: crate::budget::Table,
        user: String,
        suppressed: u64,
    },
    TrashPurged {
        topic: String,
        id: types::TopicId,
        /// `expired`, `requested`, or what this node is short of.
        cause: &'static str,
    },
    TopicDeleted {
        topic: String,
        /// Number of segments whose replicas will be deleted.
        segments: usize,
    },
    /// The lease holder has changed a vnode's members or its preferred leader.
    VnodeMoved {
        vnode: types::VnodeId,
        /// Their names, with the preferred leader first.
        members: String,
        reason: &'static str,
    },
    /// This node has begun to hand over a Raft group. Any other loss of leadership is unplanned.
    LeadershipTransfer {
        group: String,
        to: types::NodeId,
    },
    /// The ring grows by itself, to this many vnodes.
    RingGrowing {
        vnodes: usize,
    },
    ReshardRolledBack {
        cause: &'static str,
    },
    /// The two vnodes of a ring change disagree about a topic. Logged once per lease.
    ReshardStalled {
        topic: String,
        id: types::TopicId,
    },
    /// A range was split or merged.
    RangeReplaced {
        range: RangeId,
    },
    /// A segment now accepts writes.
    SegmentOpened {
        segment: SegmentId,
        /// Offset of the first record.
        base: Offset,
        /// Size of the replica set.
        replicas: usize,
        /// How long the oldest request waited for the parent ranges to be sealed.
        paused: Option<Duration>,
        /// Time since the previous segment hit its size or age limit, if this is a roll.
        rolled: Option<Duration>,
    },
    /// A consumer group's members or assigned ranges changed.
    GroupRebalanced {
        topic: String,
        group: Bytes,
        /// Generation of the new assignment.
        generation: u64,
        members: usize,
    },
    /// A member that is connected to this node makes no progress, or has lost its stream for `reason`.
    MemberInTrouble {
        topic: String,
        group: Bytes,
        member: Bytes,
        user: String,
        /// Empty if unknown.
        address: String,
        /// How long it has held records without finishing one.
        held_ms: u32,
        /// `None` while it keeps its ranges.
        reason: Option<wire::Reason>,
    },
    /// A single sign-on created its subject's account, or changed that account's role.
    UserProvisioned {
        user: Arc<str>,
        role: Option<crate::api::session::Role>,
        is_new: bool,
    },
    /// A user is locked out at one address after too many failed logins.
    AccountLocked {
        /// The attempted name, which need not belong to an existing user.
        user: Arc<str>,
        address: Arc<str>,
        /// Number of failures counted toward the lockout.
        failures: u32,
        duration_ms: u64,
        /// When the lockout expires.
        until: WallTime,
    },
    /// The cluster's value of a setting replaces the one that this node was started with.
    SettingOverridden(super::settings::OverriddenSetting),
    /// The value that this node was started with is no longer overridden.
    SettingAgreed {
        variable: &'static str,
    },
    /// The driver must log at this level from now on. `None` returns to the one that it was started with.
    LogLevelChanged(Option<String>),
    /// An abandoned Kafka group is losing its offsets on a topic.
    OffsetsExpired {
        topic: String,
        group: String,
        /// The records that it has not committed. An upper bound in the ranges whose primary has answered.
        lag: u64,
    },
    /// Users could not be seeded.
    SeedFailed {
        detail: String,
    },
    SegmentSealed {
        segment: SegmentId,
        /// End offset, exclusive.
        end: Offset,
        cause: SealCause,
    },
    /// Sealing failed and will be retried. Until then, writes to the range fail with `storage`.
    SegmentStuck {
        segment: SegmentId,
        detail: String,
    },
    /// A range no longer accepts writes because its replica is corrupt or the device failed.
    RangeStopped {
        range: RangeId,
        detail: String,
    },
    /// Any records in `end..resumes_at` are lost, because no replica has them intact.
    RecordsLost {
        segment: SegmentId,
        /// Exclusive end of the intact records.
        end: Offset,
        /// Base offset of the next segment.
        resumes_at: Offset,
    },
    /// A segment's local replica is missing. The segment is sealed empty, which is correct only if it never
    /// held a record.
    SegmentMissing {
        segment: SegmentId,
    },
    /// Records could not be read.
    ReadFailed {
        segment: SegmentId,
        /// The first offset requested.
        offset: Offset,
        detail: String,
    },
    /// An event from the segment store.
    Store(store::LogEvent),
    /// An event from the Raft log.
    RaftLog(raft_log::LogEvent),
    /// The log directory contains unrecognized entries, which are left untouched.
    UnknownFiles {
        count: usize,
        /// Names of the first few entries.
        names: Vec<String>,
    },
    /// Startup found replicas that are not in the metadata, left by a crash between committing a deletion and
    /// performing it.
    OrphansFound {
        replicas: usize,
        /// Names of the first few replicas.
        names: Vec<String>,
        /// Whether all of them will be deleted.
        removing: bool,
    },
    /// An event from a background maintenance task.
    Maintenance(maintenance_config::LogEvent),
    /// An event from failover or replica repair.
    Repair(super::repair_log::RepairLogEvent),
    Tier(super::tier::TierLog),
    /// Deleting an orphaned replica failed. The deletion is retried unless `copy.meta` is unreadable.
    ReplicaDeleteFailed {
        segment: SegmentId,
        detail: String,
    },
    /// A Raft group upgraded to a metadata version that this build does not support. The node stops serving
    /// until it is upgraded.
    UnsupportedVersion {
        /// Display name of the Raft group.
        group: String,
        /// The group's version.
        version: u16,
        /// The highest version that this build supports.
        build: u16,
    },
    /// The local Raft replica's storage is corrupt or missing. The replica stops participating and the leader
    /// replaces it.
    RaftReplicaLost {
        /// Display name of the Raft group.
        group: String,
    },
    /// The metadata log rejects writes until the node restarts.
    MetadataStopped {
        detail: String,
    },
    /// A node left or returned to service.
    Health(super::health_log::HealthLogEvent),
    KafkaGroup {
        group: types::GroupName,
        change: Box<super::kafka::groups::Change>,
    },
    ShareGroup {
        topic: String,
        group: types::GroupName,
        event: super::share_log::ShareEvent,
    },
    KafkaTransaction {
        id: types::GroupName,
        change: super::kafka::transactions::Change,
    },
    /// A transaction counts as aborted in a range, because neither a marker nor its coordinator has its outcome.
    TransactionLost {
        range: RangeId,
        producer: types::ProducerId,
        /// Its first record.
        offset: Offset,
    },
    /// The cluster's node registry conflicts with this node's identity. Logged once.
    RegistrationConflict(RegistrationConflict),
}

/// How the cluster's node registry conflicts with this node's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationConflict {
    /// This node was permanently removed from the cluster.
    Removed,
    /// Another node is registered under this node's name.
    NameTaken { by: NodeId },
    /// Another node has the Kafka broker id that this node asks for.
    BrokerIdTaken { by: NodeId },
    /// This node asks for another Kafka broker id than the one that it joined with.
    BrokerIdChanged { registered: i32 },
    /// This node is still registered under the name it had at its first start.
    Renamed { registered: String },
}
