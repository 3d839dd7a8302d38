//! Cluster administration responses: node status, the ring, and the results of changes to them.

use bytes::Bytes;
use types::codec::Codec;
use types::{NodeId, VnodeId};

use super::raft_status::RaftGroupStatus;
use crate::Str;
use crate::formats::NonNull;

/// The responding node's view of the cluster, with one page of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ClusterStatus {
    /// The node that produced this response.
    pub responder: NodeId,
    /// Term of the cluster Raft group; 0 if the responder has no replica of it and no leader answered.
    pub term: u64,
    /// Leader of the cluster Raft group, if the responder knows one.
    pub leader: Option<NodeId>,
    /// Replication status of the cluster Raft group.
    pub group: RaftGroupStatus,
    /// Increases with every ring change.
    pub ring_version: u64,
    /// Number of vnodes; 0 before the ring is created.
    pub vnodes: u32,
    /// The ring change in progress.
    pub pending: Option<RingStep>,
    /// The last recorded holder of the lease for ring changes.
    pub lease: Option<NodeId>,
    /// Number of Raft groups with no known leader, including the cluster Raft group.
    pub leaderless: u32,
    /// Connected peers that are not registered in the cluster because they are new, removed, or have a
    /// duplicate name. May be truncated.
    pub unlisted: Vec<NodeId>,
    /// Total number of nodes.
    pub node_count: u32,
    /// One page of nodes, sorted by id.
    pub nodes: Vec<ClusterNode>,
    /// Whether another page follows.
    pub more: bool,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ClusterNode {
    /// Identifies the node's data directory. Never reused.
    pub node: NodeId,
    /// Human-readable name, unique in the cluster.
    #[codec(with = NonNull)]
    pub name: Bytes,
    /// Peer address, as `host:port`.
    #[codec(with = NonNull)]
    pub peer: Bytes,
    /// Client address; null until the node has registered one.
    pub client: Str,
    /// Membership state.
    pub state: NodeState,
    /// Increases with every restart; 0 until the node first registers.
    pub incarnation: u64,
    /// Whether the responder is connected to this node. True for the responder itself.
    pub connected: bool,
    /// Liveness, according to the responder.
    pub health: NodeHealth,
    /// Number of vnodes with a Raft replica on this node, according to the responder.
    pub vnodes: u32,
    /// Placement attributes such as the rack, as key-value pairs sorted by key.
    pub attributes: Vec<(Bytes, Bytes)>,
}

impl ClusterNode {
    /// A node with a Kafka listener ends its attributes with this one, which older clients can decode. The
    /// value is the broker id and each listener's address, separated by spaces.
    pub const KAFKA_ATTRIBUTE: &'static str = "=kafka";
    /// The zone by which the Raft groups' voters are spread, whichever attribute or setting it comes from.
    pub const ZONE_ATTRIBUTE: &'static str = "=zone";
}

/// What a node carries. The figures are a few seconds old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct NodeLoadInfo {
    /// The node that the figures describe.
    pub node: NodeId,
    /// Number of ranges of which it is the preferred leader.
    pub leaders: u64,
    /// The bytes per second that it appends and serves to clients, plus a cost for each request.
    pub load: u64,
    /// The used part of its log volume, in thousandths. `None` if the volume reports no size.
    pub disk_thousandths: Option<u16>,
}

impl NodeLoadInfo {
    /// The size of the longest encoding.
    pub const BYTES_MAX: usize = Self::BYTES_MIN + u16::BYTES_MIN;
}

/// A node's membership state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum NodeState {
    /// Listed in the metadata, but the node has not registered itself yet.
    Joining = 0,
    /// A full member.
    Active = 1,
    /// Receives no new replicas, and its existing ones are being moved elsewhere.
    Draining = 2,
}

/// A node's liveness, according to another node's failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum NodeHealth {
    /// Seen and not suspected.
    Alive = 0,
    /// Failed to respond to some node, but not yet declared dead.
    Suspect = 1,
    /// Declared dead and not connected.
    Dead = 2,
    /// Not seen since the responder started.
    Unknown = 3,
}

/// A ring change that adds or removes one vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum RingStep {
    /// A new vnode takes over part of another's token range.
    Split {
        /// The new vnode.
        vnode: VnodeId,
        /// The vnode whose token range is split.
        source: VnodeId,
        /// The new vnode's token.
        token: u32,
    } = 0,
    /// A vnode hands over its token range and is removed.
    Merge {
        /// The vnode to remove.
        vnode: VnodeId,
        /// The vnode that takes over the token range.
        into: VnodeId,
    } = 1,
}

/// One page of the ring's vnodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct RingPage {
    /// Increases with every ring change.
    pub version: u64,
    /// Sorted by token.
    pub vnodes: Vec<VnodeInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// A vnode (metadata shard) on the ring.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct VnodeInfo {
    /// Never reused.
    pub vnode: VnodeId,
    /// The inclusive end of the vnode's token range.
    pub token: u32,
    /// Size of the token range, out of 2^32.
    pub hash_slots: u64,
    /// Assigned members, preferred leader first.
    pub members: Vec<NodeId>,
    /// The current leader, if the responder knows one.
    pub leader: Option<NodeId>,
    /// Number of topics.
    pub topics: u32,
    /// Replication status of the vnode's Raft group.
    pub group: RaftGroupStatus,
}

/// The result of a node change or its dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct NodeChanged {
    /// In a dry run, why the change would be refused. Otherwise null.
    pub refusal: Str,
    /// Number of vnodes with a Raft replica on the node, according to the responder.
    pub vnode_count: u32,
    /// The vnodes counted by `vnode_count`, sorted by id. May be truncated.
    pub vnodes: Vec<VnodeId>,
    /// Whether the node is a member of the cluster Raft group, according to the responder.
    pub in_cluster_group: bool,
    /// Number of segments with a replica on the node. During a drain, also of the ranges that are still assigned to it.
    pub segments: u64,
    /// For a drain, what it waits for or why it is refused, and what to do. Otherwise null.
    pub obstacle: Str,
}

/// The plan for changing the vnode count.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Resharding {
    /// Current vnode count, excluding any change in progress.
    pub from: u32,
    /// Target vnode count.
    pub to: u32,
    /// Total number of steps.
    pub step_count: u32,
    /// The steps in execution order. May be truncated.
    pub steps: Vec<RingStep>,
    /// In a dry run, why the request would be refused. Otherwise null.
    pub refusal: Str,
}

impl NodeHealth {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Unknown => "unknown",
        }
    }
}

impl NodeState {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Draining => "draining",
        }
    }
}

impl RingStep {
    /// Maximum encoded size.
    pub const BYTES_MAX: usize = Self::BYTES_MIN + u32::BYTES_MIN;
}

impl VnodeInfo {
    /// Upper bound on the encoded size, for any Raft group status.
    #[must_use]
    pub fn max_encoded_len(&self) -> usize {
        let nodes = self.members.len() + usize::from(self.leader.is_some());
        Self::BYTES_MIN + NodeId::BYTES_MIN * nodes + RaftGroupStatus::BYTES_MAX
    }
}
