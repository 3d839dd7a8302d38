//! Cluster administration responses: node status, the ring, and the results of changes to them.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::{NodeId, VnodeId};

use super::raft_status::RaftGroupStatus;
use crate::Str;
use crate::request::{node, opt_node, put_opt_node};

/// Minimum encoded node: empty name and peer address, no client address, no attributes.
const NODE_BYTES_MIN: usize = 16 + 5 + 5 + 1 + 1 + 8 + 1 + 1 + 4 + 4;
/// Minimum encoded attribute: empty key and value.
const ATTRIBUTE_BYTES_MIN: usize = 4 + 4;
/// Minimum encoded vnode: no members, no leader, no Raft status.
const VNODE_BYTES_MIN: usize = 8 + 4 + 8 + 4 + 1 + 4 + 1 + 8 + 4;
/// Minimum encoded step: a merge.
const STEP_BYTES_MIN: usize = 1 + 8 + 8;

/// The responding node's view of the cluster, with one page of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The node that produced this response.
    pub responder: NodeId,
    /// Term of the cluster Raft group; 0 if the responder has no replica of it.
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    /// Identifies the node's data directory. Never reused.
    pub node: NodeId,
    /// Human-readable name, unique in the cluster; never null.
    pub name: Bytes,
    /// Peer address, as `host:port`; never null.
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

/// A node's membership state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// Listed in the metadata, but the node has not registered itself yet.
    Joining,
    /// A full member.
    Active,
    /// Receives no new replicas, and its existing ones are being moved elsewhere.
    Draining,
}

/// A node's liveness, according to another node's failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeHealth {
    /// Seen and not suspected.
    Alive,
    /// Failed to respond to some node, but not yet declared dead.
    Suspect,
    /// Declared dead and not connected.
    Dead,
    /// Not seen since the responder started.
    Unknown,
}

/// A ring change that adds or removes one vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingStep {
    /// A new vnode takes over part of another's token range.
    Split {
        /// The new vnode.
        vnode: VnodeId,
        /// The vnode whose token range is split.
        source: VnodeId,
        /// The new vnode's token.
        token: u32,
    },
    /// A vnode hands over its token range and is removed.
    Merge {
        /// The vnode to remove.
        vnode: VnodeId,
        /// The vnode that takes over the token range.
        into: VnodeId,
    },
}

/// One page of the ring's vnodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingPage {
    /// Increases with every ring change.
    pub version: u64,
    /// Sorted by token.
    pub vnodes: Vec<VnodeInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// A vnode (metadata shard) on the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeChanged {
    /// In a dry run, why the change would be refused. Otherwise null.
    pub refusal: Str,
    /// Number of vnodes with a Raft replica on the node, according to the responder.
    pub vnode_count: u32,
    /// The vnodes counted by `vnode_count`, sorted by id. May be truncated.
    pub vnodes: Vec<VnodeId>,
    /// Whether the node is a member of the cluster Raft group, according to the responder.
    pub in_cluster_group: bool,
    /// Number of segments with a replica on the node.
    pub segments: u64,
}

/// The plan for changing the vnode count.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    fn decode(reader: &mut Reader) -> Result<Self, Error> {
        match reader.u8()? {
            0 => Ok(Self::Alive),
            1 => Ok(Self::Suspect),
            2 => Ok(Self::Dead),
            3 => Ok(Self::Unknown),
            _ => Err(Error::Invalid("a node's health")),
        }
    }

    fn number(self) -> u8 {
        match self {
            Self::Alive => 0,
            Self::Suspect => 1,
            Self::Dead => 2,
            Self::Unknown => 3,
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

    fn decode(reader: &mut Reader) -> Result<Self, Error> {
        match reader.u8()? {
            0 => Ok(Self::Joining),
            1 => Ok(Self::Active),
            2 => Ok(Self::Draining),
            _ => Err(Error::Invalid("a node's state")),
        }
    }

    fn number(self) -> u8 {
        match self {
            Self::Joining => 0,
            Self::Active => 1,
            Self::Draining => 2,
        }
    }
}

pub(super) fn list<T>(
    reader: &mut Reader,
    item_bytes_min: usize,
    item: impl Fn(&mut Reader) -> Result<T, Error>,
) -> Result<Vec<T>, Error> {
    let count = reader.count(item_bytes_min)?;
    (0..count).map(|_| item(reader)).collect()
}

fn non_null(reader: &mut Reader) -> Result<Bytes, Error> {
    reader.opt_blob()?.ok_or(Error::Invalid("a null name"))
}

fn vnode(reader: &mut Reader) -> Result<VnodeId, Error> {
    Ok(VnodeId(reader.u64()?))
}

impl ClusterStatus {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            responder: node(r)?,
            term: r.u64()?,
            leader: opt_node(r)?,
            group: RaftGroupStatus::decode(r)?,
            ring_version: r.u64()?,
            vnodes: r.u32()?,
            pending: if r.bool()? { Some(RingStep::decode(r)?) } else { None },
            lease: opt_node(r)?,
            leaderless: r.u32()?,
            unlisted: list(r, 16, node)?,
            node_count: r.u32()?,
            nodes: list(r, NODE_BYTES_MIN, ClusterNode::decode)?,
            more: r.bool()?,
        })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u128(self.responder.0);
        out.put_u64(self.term);
        put_opt_node(out, self.leader);
        self.group.encode(out);
        out.put_u64(self.ring_version);
        out.put_u32(self.vnodes);
        out.put_bool(self.pending.is_some());
        if let Some(step) = self.pending {
            step.encode(out);
        }
        put_opt_node(out, self.lease);
        out.put_u32(self.leaderless);
        out.put_count(self.unlisted.len());
        self.unlisted.iter().for_each(|node| out.put_u128(node.0));
        out.put_u32(self.node_count);
        out.put_count(self.nodes.len());
        self.nodes.iter().for_each(|node| node.encode(out));
        out.put_bool(self.more);
    }
}

impl ClusterNode {
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let client = self.client.as_ref().map_or(0, |client| 4 + client.len());
        let attribute = |(key, value): &(Bytes, Bytes)| ATTRIBUTE_BYTES_MIN + key.len() + value.len();
        let attributes: usize = self.attributes.iter().map(attribute).sum();
        NODE_BYTES_MIN + self.name.len() + self.peer.len() + client + attributes
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            node: node(r)?,
            name: non_null(r)?,
            peer: non_null(r)?,
            client: r.opt_blob()?,
            state: NodeState::decode(r)?,
            incarnation: r.u64()?,
            connected: r.bool()?,
            health: NodeHealth::decode(r)?,
            vnodes: r.u32()?,
            attributes: list(r, ATTRIBUTE_BYTES_MIN, |r| Ok((r.blob()?, r.blob()?)))?,
        })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u128(self.node.0);
        out.put_opt_blob(Some(&self.name));
        out.put_opt_blob(Some(&self.peer));
        out.put_opt_blob(self.client.as_deref());
        out.put_u8(self.state.number());
        out.put_u64(self.incarnation);
        out.put_bool(self.connected);
        out.put_u8(self.health.number());
        out.put_u32(self.vnodes);
        out.put_count(self.attributes.len());
        for (key, value) in &self.attributes {
            out.put_blob(key);
            out.put_blob(value);
        }
    }
}

impl RingStep {
    /// Maximum encoded size.
    pub const BYTES_MAX: usize = STEP_BYTES_MIN + 4;

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        match r.u8()? {
            0 => Ok(Self::Split { vnode: vnode(r)?, source: vnode(r)?, token: r.u32()? }),
            1 => Ok(Self::Merge { vnode: vnode(r)?, into: vnode(r)? }),
            _ => Err(Error::Invalid("a ring change")),
        }
    }

    fn encode(self, out: &mut BytesMut) {
        match self {
            Self::Split { vnode, source, token } => {
                out.put_u8(0);
                out.put_u64(vnode.0);
                out.put_u64(source.0);
                out.put_u32(token);
            }
            Self::Merge { vnode, into } => {
                out.put_u8(1);
                out.put_u64(vnode.0);
                out.put_u64(into.0);
            }
        }
    }
}

impl RingPage {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let version = r.u64()?;
        let vnodes = list(r, VNODE_BYTES_MIN, VnodeInfo::decode)?;
        Ok(Self { version, vnodes, more: r.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.version);
        out.put_count(self.vnodes.len());
        self.vnodes.iter().for_each(|vnode| vnode.encode(out));
        out.put_bool(self.more);
    }
}

impl VnodeInfo {
    /// Upper bound on the encoded size, for any Raft group status.
    #[must_use]
    pub fn max_encoded_len(&self) -> usize {
        let nodes = self.members.len() + usize::from(self.leader.is_some());
        VNODE_BYTES_MIN + 16 * nodes + RaftGroupStatus::BYTES_MAX
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            vnode: vnode(r)?,
            token: r.u32()?,
            hash_slots: r.u64()?,
            members: list(r, 16, node)?,
            leader: opt_node(r)?,
            topics: r.u32()?,
            group: RaftGroupStatus::decode(r)?,
        })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.vnode.0);
        out.put_u32(self.token);
        out.put_u64(self.hash_slots);
        out.put_count(self.members.len());
        self.members.iter().for_each(|member| out.put_u128(member.0));
        put_opt_node(out, self.leader);
        out.put_u32(self.topics);
        self.group.encode(out);
    }
}

impl NodeChanged {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            refusal: r.opt_blob()?,
            vnode_count: r.u32()?,
            vnodes: list(r, 8, vnode)?,
            in_cluster_group: r.bool()?,
            segments: r.u64()?,
        })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_opt_blob(self.refusal.as_deref());
        out.put_u32(self.vnode_count);
        out.put_count(self.vnodes.len());
        self.vnodes.iter().for_each(|vnode| out.put_u64(vnode.0));
        out.put_bool(self.in_cluster_group);
        out.put_u64(self.segments);
    }
}

impl Resharding {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (from, to, step_count) = (r.u32()?, r.u32()?, r.u32()?);
        let steps = list(r, STEP_BYTES_MIN, RingStep::decode)?;
        Ok(Self { from, to, step_count, steps, refusal: r.opt_blob()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32(self.from);
        out.put_u32(self.to);
        out.put_u32(self.step_count);
        out.put_count(self.steps.len());
        self.steps.iter().for_each(|step| step.encode(out));
        out.put_opt_blob(self.refusal.as_deref());
    }
}
