//! The inputs of a node: client requests, peer messages, disk completions and timers.
//!
//! The server decodes requests and checks their size limits before they get here. Names of topics, groups and
//! users are still raw client bytes, and `None` stands for a null on the wire.

use std::sync::Arc;

use bytes::Bytes;
use storage::disk::Completion;
use types::{Compression, Incarnation, NodeId, ProducerSequence, WallTime};

use crate::auth::{Permissions, Session};

/// Identifies a client connection. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Identifies a client request. Sorts by connection first, so one connection's requests are adjacent in a
/// map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    pub connection: ConnectionId,
    /// Assigned by the server and unique per connection, unlike the client's correlation id.
    pub number: u64,
}

/// One of the node's data directories. Each has its own disk queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Volume {
    /// Segment replicas.
    Log,
    /// The Raft log and its snapshots.
    Raft,
}

/// An input to [`Node::step`](crate::Node::step).
#[derive(Clone, Debug)]
pub enum Event {
    /// Starts recovery. Must be the first event and occur exactly once.
    Start,
    /// The current wall-clock time, used to timestamp the events that follow. May go backwards.
    WallClock(WallTime),
    /// How reliable that time is from now on. Until the first one, ages are taken at face value.
    Clock(crate::cluster_clock::ClockStatus),
    /// A client request. Gets exactly one [`Action::Reply`](crate::Action::Reply), unless the client is
    /// [`Disconnected`](Event::Disconnected) first.
    Request {
        /// Echoed in the reply.
        id: RequestId,
        session: Session,
        request: Request,
    },
    /// One step of a login. Gets one [`Action::Reply`](crate::Action::Reply).
    Login {
        /// Echoed in the reply.
        id: RequestId,
        login: Login,
    },
    /// A stream's previous push was written to the socket, so the next one may be sent.
    Pushed {
        /// The request that opened the stream.
        stream: RequestId,
    },
    /// A client connection closed. Its pending requests and streams are dropped without a reply.
    Disconnected(ConnectionId),
    /// A disk finished a job.
    Disk(Volume, Completion),
    /// The result of the driver's test writes changed: a text that names the directory and its fault, or
    /// `None` if it works again.
    VolumeTested(Volume, Option<String>),
    /// The size of a volume, which the node only passes on to operators.
    VolumeMeasured(Volume, VolumeSpace),
    /// Follows [`PeerEvent::Up`] if the peer runs an older build that sends no heartbeats.
    PeerWithoutHeartbeats(NodeId),
    /// A node of another cluster answered at this listed peer address. Repeats with every attempt to connect.
    ForeignCluster(String),
    /// Whether the connection of the next [`PeerEvent::Up`] runs through a third node. For diagnostics only.
    PeerRelayed(NodeId, bool),
    /// A message from a peer, or a change in its status.
    Peer(NodeId, PeerEvent),
    /// Starts a graceful shutdown by transferring leadership. Results in one
    /// [`Action::HandoffComplete`](crate::Action::HandoffComplete), immediately if no other node can take
    /// over.
    Shutdown,
    /// The timer set by [`Action::WakeAt`](crate::Action::WakeAt) fired. Spurious timer events are harmless.
    Timer,
}

/// An event concerning an authenticated peer.
#[derive(Clone, Debug)]
pub enum PeerEvent {
    /// A connection was established. RPCs sent over an earlier connection will get no response.
    Up,
    /// The connection closed, failing all outstanding RPCs.
    Down,
    /// A one-way message.
    Message(peer::Message),
    /// An incoming RPC. Gets one [`Action::SendResponse`](crate::Action::SendResponse).
    Request {
        /// Echoed in the response.
        call: CallId,
        message: peer::Message,
    },
    /// The response to an [`Action::SendRequest`](crate::Action::SendRequest).
    Response { rpc: RpcId, message: peer::Message },
    /// An RPC will get no response. The peer may or may not have executed it.
    RpcFailed { rpc: RpcId },
    /// A report from the failure detector, which is slower than `Down` but independent of connections.
    StatusChanged {
        /// The incarnation of the peer that the report refers to.
        incarnation: Incarnation,
        status: membership::Status,
    },
}

/// Identifies an incoming RPC. Assigned by the server and never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// Identifies an outgoing RPC. Never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RpcId(pub u64);

/// A decoded client request.
#[derive(Clone, Debug)]
pub enum Request {
    /// Creates a topic with a single range.
    CreateTopic {
        /// Null is an invalid name.
        topic: Option<Bytes>,
        /// 0 selects the default.
        keyspace_bits: u8,
    },
    /// Appends records.
    Produce(Produce),
    /// Allocates an id for an idempotent producer.
    NewProducer { topic: Option<Bytes> },
    /// Looks up the nodes that accept writes for a topic's ranges.
    Routes { topic: Option<Bytes> },
    /// Reads records.
    Fetch(Fetch),
    /// Commits a consumer group's positions.
    Commit(Commit),
    /// Removes a member from its consumer group.
    LeaveGroup(Membership),
    /// Opens a push stream. On success, [`Reply::Subscribed`](crate::Reply::Subscribed) precedes the pushes.
    Subscribe(Subscribe),
    /// Commits and returns credit on the connection's stream.
    StreamAck(StreamAck),
    /// Opens a multiplexed push stream, which shares its connection and uses smaller pushes.
    OpenStream(Subscribe),
    /// Commits and returns credit on a multiplexed stream.
    AckStream {
        /// Number of the request that opened the stream.
        stream: u64,
        /// Positions to commit, if any.
        cursor: Option<Bytes>,
        /// Credit to return, in records.
        count: u32,
    },
    /// Closes a multiplexed stream.
    CloseStream {
        /// Number of the request that opened the stream.
        stream: u64,
    },
    /// Describes, changes and removes topics and their ranges.
    Admin(AdminRequest),
    /// Manages users and ACLs. Needs the admin permission or role.
    Users(UserRequest),
    /// Manages nodes and the ring. Needs the admin permission or a role.
    Cluster(ClusterRequest),
    /// One step of a backup or a restore. Needs the admin permission.
    Backup(wire::backup::Request),
    /// Manages storage policies. Needs the admin permission or a role.
    Policies(PolicyRequest),
}

impl Request {
    /// Whether this request may be in flight together with other such requests on the same connection.
    #[must_use]
    pub fn can_pipeline(&self) -> bool {
        match self {
            // `Routes` is read-only and never waits, so it need not stall a pipeline of produce requests.
            Self::Produce(_) | Self::Routes { .. } | Self::StreamAck(_) | Self::AckStream { .. } => true,
            Self::CreateTopic { .. }
            | Self::NewProducer { .. }
            | Self::Fetch(_)
            | Self::Commit(_)
            | Self::LeaveGroup(_)
            | Self::Subscribe(_)
            | Self::OpenStream(_)
            | Self::CloseStream { .. }
            | Self::Admin(_)
            | Self::Users(_)
            | Self::Cluster(_)
            | Self::Backup(_)
            | Self::Policies(_) => false,
        }
    }
}

/// Records to append, already validated and checksummed by the server.
#[derive(Clone, Debug)]
pub struct Produce {
    pub topic: Option<Bytes>,
    /// Exactly `count` wire-encoded records, compressed according to `compression`.
    pub records: Bytes,
    pub compression: Compression,
    /// Number of records; may be 0.
    pub count: u32,
    /// CRC-32 (IEEE) over `records`, with no seed.
    pub crc: u32,
    /// Set by idempotent producers. Already checked to be valid for `count` records.
    pub sequence: Option<ProducerSequence>,
}

/// A request to read records.
#[derive(Clone, Debug)]
pub struct Fetch {
    pub topic: Option<Bytes>,
    /// The encoded cursor to resume from.
    pub cursor: Option<Bytes>,
    /// Consumer group whose committed positions are used if there is no cursor.
    pub group: Option<Bytes>,
    /// Name of the member within `group`.
    pub member: Option<Bytes>,
    /// Maximum number of records; 0 selects the default.
    pub max: u32,
    /// How long to wait for the first record.
    pub wait_ms: u32,
    pub format: FetchFormat,
    /// Set by the HTTP API only.
    pub scan: Option<crate::Scan>,
}

/// How records are encoded in a fetch response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FetchFormat {
    /// A flat list of records.
    #[default]
    Records,
    /// Uncompressed batches, each with its append time and checksum.
    Batches,
    /// Batches with append time and checksum, compressed as stored.
    Compressed,
}

/// A request to commit a consumer group's positions.
#[derive(Clone, Debug)]
pub struct Commit {
    pub topic: Option<Bytes>,
    pub group: Option<Bytes>,
    /// Positions to commit, if any.
    pub cursor: Option<Bytes>,
}

/// Identifies a consumer group member on a topic.
#[derive(Clone, Debug)]
pub struct Membership {
    pub topic: Option<Bytes>,
    pub group: Option<Bytes>,
    pub member: Option<Bytes>,
}

/// A request to open a push stream.
#[derive(Clone, Debug)]
pub struct Subscribe {
    /// The member name may be null.
    pub consumer: Membership,
    /// Maximum number of unacknowledged records; 0 selects the default.
    pub window: u32,
    /// Maximum number of records per push; 0 selects the default.
    pub max: u32,
    /// Whether the client has [`wire::features::READER_NOTICES`].
    pub notices: bool,
}

/// Commits positions and returns flow-control credit on a push stream.
#[derive(Clone, Debug)]
pub struct StreamAck {
    /// Must match the consumer that opened the stream.
    pub consumer: Membership,
    /// Positions to commit, if any.
    pub cursor: Option<Bytes>,
    /// Credit to return, in records.
    pub count: u32,
}

/// Administration of topics, ranges and consumer groups.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// Lists the topics that the session can access, sorted by name.
    ListTopics {
        /// Only names with this prefix; null matches all.
        prefix: Option<Bytes>,
        /// Only names after this one.
        after: Option<Bytes>,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Describes a topic and its ranges, sorted by range number.
    DescribeTopic {
        topic: Option<Bytes>,
        /// First range number, inclusive.
        from_range: u64,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Permanently closes a topic to writes.
    SealTopic { topic: Option<Bytes> },
    /// Deletes a topic and all its data.
    DeleteTopic { topic: Option<Bytes> },
    /// Splits a range at the midpoint of its key span.
    SplitRange {
        topic: Option<Bytes>,
        /// Number of the range.
        range: u64,
    },
    /// Merges two ranges that are the halves of one aligned key span.
    MergeRanges { topic: Option<Bytes>, a: u64, b: u64 },
    /// Describes a topic for a [`Scan`](crate::Scan).
    Layout { topic: Option<Bytes> },
    /// Finds the cursor for a timestamp.
    SeekTime {
        topic: Option<Bytes>,
        /// Earliest append time to include, in Unix milliseconds. 0 seeks to the start and `u64::MAX` to the
        /// end.
        at_ms: u64,
    },
    /// Lists the consumer groups that have committed positions, sorted by name.
    ListGroups {
        topic: Option<Bytes>,
        /// Only names after this one.
        after: Option<Bytes>,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Resets a consumer group's committed positions.
    ResetGroup(wire::request::ResetGroup),
    /// Creates a consumer group at a position.
    CreateGroup(wire::request::ResetGroup),
    /// Reports a consumer group's lag per range.
    GroupLag {
        topic: Option<Bytes>,
        group: Option<Bytes>,
        /// First range number, inclusive.
        from_range: u64,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Deletes a consumer group and its committed positions.
    DeleteGroup { topic: Option<Bytes>, group: Option<Bytes> },
    /// Reports a consumer group's members and total lag.
    DescribeGroup { topic: Option<Bytes>, group: Option<Bytes> },
}

/// One step of a login. The node never sees passwords: the server verifies them against the stored hash.
#[derive(Clone, Debug)]
pub enum Login {
    /// Looks up the user's password hash and returns [`Reply::Credentials`](crate::Reply::Credentials).
    Credentials {
        username: Bytes,
        /// The client's address as text.
        address: Arc<str>,
    },
    /// Reports a wrong password or unknown user. The reply follows once the failure is durably recorded.
    Failed {
        username: Bytes,
        /// The client's address as text.
        address: Arc<str>,
    },
    /// Reports a verified identity. Returns [`Reply::Authenticated`](crate::Reply::Authenticated), or an
    /// error if the user no longer exists.
    Succeeded {
        username: Bytes,
        /// The client's address as text.
        address: Arc<str>,
        /// The user's revision when the credentials were looked up.
        revision: u64,
    },
    /// Reports an identity that was proved without a password, and replies like `Succeeded`. Lockouts are
    /// neither checked nor cleared, because they protect only the password.
    Proven { username: Bytes },
}

/// User administration. The server has already hashed passwords into PHC strings.
#[derive(Clone, Debug)]
pub enum UserRequest {
    /// Returns [`Reply::Done`](crate::Reply::Done) if the session may administer users. The server checks
    /// this before it hashes a password or reports a request as malformed.
    CheckAdmin,
    Create {
        username: Bytes,
        /// PHC string.
        hash: Arc<str>,
        /// Permissions that apply to all topics.
        permissions: Permissions,
    },
    /// Deletes a user along with their ACL grants and lockouts.
    Delete {
        username: Bytes,
    },
    ChangePassword {
        username: Bytes,
        /// PHC string.
        hash: Arc<str>,
    },
    /// Sets the password of the session's user, whose current one the server has verified. Needs no permission.
    ChangeOwnPassword {
        /// PHC string.
        hash: Arc<str>,
    },
    /// Replaces the permissions that apply to all topics.
    SetPermissions {
        username: Bytes,
        permissions: Permissions,
    },
    /// Creates a user and their role in one step.
    Import {
        username: Bytes,
        /// PHC string, whose cost the server has checked.
        hash: Arc<str>,
        permissions: Permissions,
        role: Option<Bytes>,
    },
    /// Lists one page of users with their times, sorted by name.
    Describe {
        /// The first name, inclusive.
        from: Bytes,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Lists all users by name. The result must fit in one frame.
    List,
    /// Lists all users with their roles. The result must fit in one frame.
    ListRoles,
    /// Lists one page of users with their roles, sorted by name.
    ListPage {
        /// Only names after this one.
        after: Option<Bytes>,
        /// Page size; 0 selects the default.
        max: u32,
    },
    SetRole {
        username: Bytes,
        /// `None` clears the role.
        role: Option<Bytes>,
    },
    Grant(AclGrant),
    Revoke(AclGrant),
    /// Lists a user's ACL grants.
    ListGrants {
        username: Bytes,
    },
    /// Clears a user's lockout.
    Unlock {
        username: Bytes,
        /// `None` clears it for all addresses.
        address: Option<Arc<str>>,
    },
}

/// Administration of storage policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyRequest {
    /// Creates or replaces a policy.
    Define { name: Bytes, policy: metadata::cluster::Policy },
    Delete {
        name: Bytes,
        /// Delete the policy even if topics are bound to it. Those topics then retain all data, up to a
        /// dedicated fallback limit.
        force: bool,
    },
    /// Binds a topic to a policy.
    Bind {
        topic: Option<Bytes>,
        /// `None` unbinds the topic.
        name: Option<Bytes>,
    },
    /// Returns a topic's effective settings.
    Get { topic: Option<Bytes> },
    /// Lists all policies, sorted by name.
    List,
}

/// Cluster administration. With `dry_run`, a request reports its effect without changing anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterRequest {
    /// Reports cluster health and lists the nodes, sorted by id.
    Status {
        /// Only nodes after this one.
        after: Option<NodeId>,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Drains, undrains or removes a node.
    ChangeNode { node: NodeId, change: wire::request::NodeChange, dry_run: bool },
    /// Lists the ring's vnodes, sorted by token.
    Ring {
        /// First token, inclusive.
        from_token: u32,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Changes the number of vnodes.
    Reshard { to: u32, dry_run: bool },
    /// Moves vnode members to the nodes that placement would choose now.
    Rebalance { dry_run: bool },
    /// Lists the cluster's feature flags.
    ListFlags,
    /// Reports releases, versions and formats. With `stop`, also counts the segments that need that node.
    UpgradeStatus { stop: Option<NodeId> },
    /// Permanently raises the machine version to the highest one of any node's build.
    FinalizeUpgrade,
    /// Enables a feature flag. This cannot be undone.
    EnableFlag { flag: wire::Str, dry_run: bool },
    /// Lists a topic's segments and their replicas, sorted by range and segment number.
    Segments {
        topic: Option<Bytes>,
        /// First (range, segment) number, inclusive.
        from: (u64, u64),
        /// Page size; 0 selects the default.
        max: u32,
        /// How thoroughly to check the replicas.
        depth: wire::request::Depth,
    },
    /// Diagnoses why something is or is not making progress.
    Explain(wire::request::Subject),
}

/// Allows a user one operation on the matching topics or groups. The fields are not validated yet.
#[derive(Clone, Debug)]
pub struct AclGrant {
    pub username: Bytes,
    pub operation: Bytes,
    pub pattern: Bytes,
}

/// The size of the file system that holds a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    pub total_bytes: u64,
    /// Excludes the blocks that are reserved for root.
    pub free_bytes: u64,
}
