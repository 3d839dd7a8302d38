//! The outputs of a node: actions for the driver, replies to clients and log events.
//!
//! The node performs no I/O itself. The driver executes its actions in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use storage::disk::Job;
use storage::raft_log;
use storage::store;
use types::{Compression, Instant, NodeId, Offset, ProducerId, RangeId, SegmentId, WallTime};
use wire::Reason;

use crate::auth::{Permissions, Role, Session};

use crate::api::event::{CallId, ConnectionId, RequestId, RpcId, Volume};
use crate::api::maintenance_config;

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
    /// Replace a connection's session after its user changed their own password. Emitted before the reply and
    /// before [`SessionsRevoked`](Action::SessionsRevoked), so this connection stays open.
    SessionRenewed { connection: ConnectionId, session: Session },
    /// Close every connection of `user` whose session is older than `revision`.
    SessionsRevoked {
        user: Arc<str>,
        /// The lowest revision that remains valid.
        revision: u64,
    },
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
    },
    /// Respond to a peer's RPC.
    SendResponse { to: NodeId, call: CallId, message: peer::Message },
    /// Maintain a connection to each of these peers at the given address.
    SetPeers(Vec<(NodeId, String)>),
    /// Run a disk job and deliver its completion as an event.
    Disk(Volume, Job),
    /// Deliver [`Event::Timer`](crate::Event::Timer) at this instant. Replaces the previous timer.
    WakeAt(Instant),
    /// Recovery is complete and the node now serves clients.
    Ready,
    /// The node has transferred all the leadership it can, so the process may exit.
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

/// The reply to a [`Request`](crate::Request).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The topic was durably created.
    Created,
    /// This many records are durable on a quorum.
    Stored(u32),
    /// A new idempotent producer's id and starting time.
    Producer {
        id: ProducerId,
        /// Later than every append time that this node knows of in the topic.
        now: WallTime,
    },
    /// The nodes that accept writes for a topic's ranges.
    Routes(wire::response::Routes),
    /// Records, possibly none.
    Fetched(Fetched),
    /// The ranges of a topic, for planning a scan.
    Layout(crate::Layout),
    /// The positions are stored durably.
    Committed,
    /// The member is no longer in the consumer group, if it ever was.
    LeftGroup,
    /// The stream is open. The client sees only the pushes, not this reply.
    Subscribed,
    /// The positions were committed and the credit returned. Not sent to the client.
    Acked,
    /// An admin request succeeded, or a failed login was recorded.
    Done,
    /// A page of topics, and whether more follow.
    Topics(Vec<TopicSummary>, bool),
    /// A topic, a page of its ranges, and whether more follow.
    Topic(TopicSummary, Vec<RangeInfo>, bool),
    /// The two ranges that a split produced.
    Split {
        /// Range number of the lower half.
        left: u64,
        /// Range number of the upper half.
        right: u64,
    },
    /// The number of the range that a merge produced.
    Merged {
        child: u64,
    },
    /// The encoded cursor that a seek found.
    Cursor(Bytes),
    /// A page of consumer group names, and whether more follow.
    Groups(Vec<Bytes>, bool),
    /// A consumer group's members and lag.
    Group(GroupInfo),
    /// A consumer group's lag in detail.
    GroupLag(Box<wire::response::GroupLag>),
    /// A consumer group's positions were reset, or would be in a dry run.
    GroupReset {
        /// Upper bound on the lag before the reset, in records.
        lag_before: u64,
        /// Upper bound on the lag after the reset, in records.
        lag_after: u64,
    },
    Credentials(Credentials),
    /// The login succeeded.
    Authenticated(Session),
    Users(Vec<UserInfo>),
    UsersAndRoles(Vec<UserInfo>),
    /// A page of users with their roles, and whether more follow.
    UserPage(Vec<UserInfo>, bool),
    UserDetails {
        /// Each user with the times of their creation and last change.
        users: Vec<(UserInfo, types::WallTime, types::WallTime)>,
        /// The first user of the next page.
        next: Option<Arc<str>>,
        /// See [`Config::acl_strict`](crate::Config::acl_strict).
        acl_strict: bool,
    },
    /// The number of addresses whose failed logins were cleared.
    Unlocked(u32),
    /// ACL grants as (operation, topic pattern).
    AclGrants(Vec<(&'static str, String)>),
    /// A topic's effective storage policy.
    Policy(Box<TopicPolicy>),
    /// All storage policies, sorted by name.
    Policies(Vec<ListedPolicy>),
    /// Cluster health and a page of nodes. Operator-facing replies like this one use the wire types directly.
    ClusterStatus(Box<wire::response::ClusterStatus>),
    /// What a node hosts, after a change of its membership state or a dry run.
    NodeChanged(wire::response::NodeChanged),
    /// A page of the ring's vnodes.
    Ring(wire::response::RingPage),
    /// The plan for changing the number of vnodes.
    Resharding(wire::response::Resharding),
    /// The plan for rebalancing vnode members.
    Rebalancing(wire::response::Rebalancing),
    /// The cluster's feature flags.
    Flags(wire::response::Flags),
    /// The result of enabling a feature flag.
    FlagEnabled(wire::response::FlagEnabled),
    /// The result of a backup or restore step.
    Backup(wire::backup::Response),
    /// The progress of a rolling upgrade.
    UpgradeStatus(Box<wire::response::UpgradeStatus>),
    /// A page of segments with their replicas.
    Segments(wire::response::SegmentPage),
    /// A diagnosis of why something is or is not making progress.
    Explained(Box<wire::response::Explanation>),
    /// The request was refused or failed. `Reason::effect` tells whether it may have taken effect.
    Failed(Reason),
}

/// The records of a fetch reply or stream push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The name of the topic.
    pub topic: Bytes,
    /// Total number of records in `slices`.
    pub count: u32,
    /// In delivery order.
    pub slices: Vec<RecordSlice>,
    /// The encoded [`types::cursor::Cursor`] to resume from.
    pub cursor: Bytes,
    /// See [`wire::response::Page::lost`].
    pub lost: u64,
    pub notices: wire::response::Notices,
    /// Counts `slices` against the user's share of the reply memory. Keep it until they are sent.
    pub memory: crate::budget::Charge,
}

/// Consecutive records from one stored batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordSlice {
    /// Wire-encoded records, compressed according to `compression`.
    pub records: Bytes,
    /// Only a slice that covers an entire batch can be compressed.
    pub compression: Compression,
    /// CRC-32 of `records`, computed when they were produced. Absent for partial or small batches.
    pub crc: Option<u32>,
    pub count: u32,
    pub append_time: WallTime,
    /// The range that stores the records.
    pub range: types::RangeSeq,
}

impl RecordSlice {
    /// The uncompressed records, for clients that cannot decompress. `None` if decompression fails despite a
    /// valid checksum.
    #[must_use]
    pub fn decompressed(&self) -> Option<Bytes> {
        crate::write::records::decompress(self.compression, &self.records).ok()
    }
}

/// A topic as shown by admin requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSummary {
    pub name: Bytes,
    /// A sealed topic accepts no more writes.
    pub sealed: bool,
    pub keyspace_bits: u8,
    /// Number of ranges, including those that were split or merged.
    pub ranges: u32,
    /// Number of writable ranges.
    pub active_ranges: u32,
    /// Number of segments across all ranges.
    pub segments: u32,
    /// Bytes of frames in sealed segments.
    pub bytes: u64,
    /// Number of consumer groups with committed positions.
    pub groups: u32,
}

/// The lifecycle state of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeState {
    /// The range accepts writes.
    Active,
    /// The topic was sealed.
    Sealed,
    /// The range was split or merged.
    Replaced,
}

/// A range as shown by admin requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeInfo {
    /// The range's number within its topic.
    pub range: u64,
    pub state: RangeState,
    /// Start of the range's key span, inclusive.
    pub key_start: u64,
    /// End of the range's key span, exclusive.
    pub key_end: u64,
    /// The ranges that were split or merged to create this one.
    pub parents: Vec<u64>,
    /// Number of segments.
    pub segments: u32,
    /// Records stored, as far as this node knows.
    pub records: u64,
    /// Bytes of frames in sealed segments.
    pub bytes: u64,
}

/// A consumer group on one topic, as shown by admin requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// Generation of the current assignment; 0 if the group has no members.
    pub generation: u64,
    /// Sorted by name.
    pub members: Vec<MemberInfo>,
    /// Number of records after the committed positions.
    pub lag: u64,
    /// False if `lag` is only an upper bound, because an ancestor range that is read for part of its keys
    /// counts in full.
    pub lag_exact: bool,
}

/// A consumer group member as shown by admin requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    pub name: Bytes,
    /// Number of assigned ranges.
    pub ranges: u32,
    /// Time since the member's last activity.
    pub idle_ms: u64,
}

/// The stored credentials that the server verifies a password against.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// PHC string; `None` when there is no such user.
    pub hash: Option<Arc<str>>,
    /// Pass this back in `Login::Succeeded`.
    pub revision: u64,
    /// Whether the user is currently locked out at this address.
    pub locked: bool,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { revision, locked, .. } = self;
        f.debug_struct("Credentials")
            .field("revision", revision)
            .field("locked", locked)
            .finish_non_exhaustive()
    }
}

/// A user as shown by admin requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserInfo {
    pub name: Arc<str>,
    /// Permissions that apply to all topics.
    pub permissions: Permissions,
    /// Role for operator endpoints such as metrics.
    pub role: Option<Role>,
}

/// A topic's effective storage settings and the source of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPolicy {
    /// Name of the policy that the topic is bound to.
    pub name: Option<String>,
    /// Whether the named policy exists.
    pub is_defined: bool,
    /// Sealed segments older than this are deleted.
    pub age_ms_max: EffectiveSetting<u64>,
    /// A range's oldest sealed segments are deleted while the range exceeds this size.
    pub bytes_max: EffectiveSetting<u64>,
    /// Retention age for sealed segments that every consumer group has consumed.
    pub read_age_ms_max: EffectiveSetting<u64>,
    /// Retention age for sealed segments that some consumer group has not consumed.
    pub unread_age_ms_max: EffectiveSetting<u64>,
    /// Node attribute, such as a rack, that a segment's replicas are spread across.
    pub spread_by: EffectiveSetting<Bytes>,
    /// Whether ranges are split and merged automatically based on load.
    pub auto_split: EffectiveSetting<bool>,
    /// The oldest sealed segments are deleted while the whole topic exceeds this size.
    pub topic_bytes_max: EffectiveSetting<u64>,
    /// This and the following settings are described at [`metadata::cluster::Constraints`].
    pub replicas: EffectiveSetting<usize>,
    pub require: EffectiveSetting<String>,
    pub prefer: EffectiveSetting<String>,
    pub min_domains: EffectiveSetting<usize>,
    pub max_skew: EffectiveSetting<usize>,
    pub strict_domains: EffectiveSetting<bool>,
    /// What an operator should know, such as a constraint that no node satisfies.
    pub warnings: Vec<String>,
}

/// A policy's definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedPolicy {
    pub name: String,
    pub policy: metadata::cluster::Policy,
    /// The placement rules that the cluster's nodes cannot meet.
    pub warnings: Vec<String>,
}

/// The value of a setting after applying policy and defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSetting<T> {
    /// `None` if the setting is disabled.
    pub value: Option<T>,
    pub source: SettingSource,
}

/// Where a topic's effective setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// The topic's policy.
    Policy,
    /// The cluster default.
    Default,
    /// The topic is bound to a policy that does not exist.
    Undefined,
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
    /// The range was split or merged, or the topic was sealed.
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
    TopicSealed { topic: String },
    TopicDeleted {
        topic: String,
        /// Number of segments whose replicas will be deleted.
        segments: usize,
    },
    /// A range was split or merged.
    RangeReplaced { range: RangeId },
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
    /// Users could not be seeded.
    SeedFailed { detail: String },
    SegmentSealed {
        segment: SegmentId,
        /// End offset, exclusive.
        end: Offset,
        cause: SealCause,
    },
    /// Sealing failed and will be retried. Until then, writes to the range fail with `storage`.
    SegmentStuck { segment: SegmentId, detail: String },
    /// A range no longer accepts writes because its replica is corrupt or the device failed.
    RangeStopped { range: RangeId, detail: String },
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
    SegmentMissing { segment: SegmentId },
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
    Repair(crate::maintenance::repair::RepairLogEvent),
    /// Deleting an orphaned replica failed. The deletion is retried unless `copy.meta` is unreadable.
    ReplicaDeleteFailed { segment: SegmentId, detail: String },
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
    MetadataStopped { detail: String },
    /// A node left or returned to service.
    Health(crate::HealthLogEvent),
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
    /// This node is still registered under the name it had at its first start.
    Renamed { registered: String },
}
