//! The cluster's node table: membership, addresses and attributes.
//!
//! Liveness is not replicated, and each Raft group tracks its own voters.
//!
//! ```text
//! (unknown) ── add ──▶ joining ──── first registration ───▶ active ◀── undrain ── draining ── remove ──▶
//! removed
//!                         │                                   └────── drain ──────▶ ▲
//!                         └──────────────────────── drain ──────────────────────────┘
//! ```
//!
//! Invariants:
//! - A removed id is never accepted again, so a process that starts on that data directory is refused.
//! - Names are unique among current nodes. Removing a node frees its name.
//! - A node's registrations are applied in incarnation order.
//! - Membership changes compare and swap on the table's revision, so concurrent changes cannot interleave.
//! - Once a node has become active, at least one node is always active.

use std::sync::Arc;

use bytes::Bytes;
use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, NodeId, limits};

use super::text::text;
use super::{Cluster, Command, FlagName, Refusal, Reply, policy};

text! {
    /// A node's name: 1 to 255 characters from `A-Z a-z 0-9 . _ - @ :`.
    NodeName,
    /// The text is not a valid node name.
    InvalidNodeName("a node name must have 1 to 255 characters from A-Z a-z 0-9 . _ - @ :"),
    |name| {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'@' | b':');
        (1..=limits::NODE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
    }
}

text! {
    /// A node's address, as `host:port`. The host is a name or an IP address and is resolved on every use.
    NodeAddress,
    /// The text is not a valid node address.
    InvalidNodeAddress("a node address must have the form host:port"),
    |address| {
        let Some((host, port)) = address.rsplit_once(':') else { return false };
        let allowed =
            |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b':' | b'[' | b']' | b'%');
        let is_port = port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port > 0);
        address.len() <= limits::NODE_ADDRESS_BYTES_MAX && !host.is_empty() && host.bytes().all(allowed) && is_port
    }
}

/// The node table's revision. Increases whenever a node is added, removed or changes state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct NodesRevision(pub u64);

/// A node's membership state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum NodeState {
    /// Added, but the node has not registered itself yet.
    Joining = 1,
    /// A full member.
    Active = 2,
    /// Receives no new replicas, and its existing ones are being moved elsewhere.
    Draining = 3,
}

/// A row of the node table.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Node {
    /// Human-readable and unique among current nodes.
    pub name: NodeName,
    /// The address for other nodes.
    pub peer: NodeAddress,
    /// The address for clients; `None` until the node registers one.
    pub client: Option<NodeAddress>,
    /// Placement attributes, such as the rack.
    #[codec(len = ..=limits::NODE_ATTRIBUTES_MAX)]
    pub attributes: SortedMap<Arc<str>, Arc<str>>,
    /// The feature flags that the node's build supports.
    #[codec(len = ..=limits::FLAGS_MAX)]
    pub flags: SortedSet<FlagName>,
    pub state: NodeState,
    /// The incarnation of the latest registration; 0 before the first.
    pub incarnation: Incarnation,
}

impl Node {
    fn is_valid(&self) -> bool {
        self.attributes.iter().all(|(key, value)| parse_attribute(key.as_bytes(), value.as_bytes()).is_some())
    }
}

/// Arguments of [`Command::AddNode`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AddNode {
    /// Generated with the node's data directory. Must never have been added before.
    pub node: NodeId,
    /// The unvalidated node name.
    pub name: Bytes,
    /// The unvalidated peer address.
    pub peer: Bytes,
    /// The revision that the proposer read.
    pub expected: NodesRevision,
    /// The Kafka broker id that the node asks for.
    pub broker_id: Option<u32>,
}

/// Arguments of [`Command::SetNode`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct SetNode {
    pub node: NodeId,
    /// Must be at least the recorded incarnation.
    pub incarnation: Incarnation,
    /// The unvalidated peer address.
    pub peer: Bytes,
    /// The unvalidated client address.
    pub client: Option<Bytes>,
    /// Key-value pairs. For a duplicate key, the last value wins.
    pub attributes: Vec<(Bytes, Bytes)>,
    /// The feature flags that the node's build supports.
    pub flags: Vec<Bytes>,
}

/// Arguments of the drain, undrain and remove commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ChangeNode {
    pub node: NodeId,
    /// The revision that the proposer read.
    pub expected: NodesRevision,
}

/// The node table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub(super) struct Nodes {
    pub(super) revision: NodesRevision,
    #[codec(len = ..=limits::NODES_MAX)]
    pub(super) by_id: SortedMap<NodeId, Node>,
    #[codec(len = ..=limits::NODES_REMOVED_MAX)]
    pub(super) removed: SortedSet<NodeId>,
    /// The size to which an operator has agreed to shrink the cluster.
    consented_size: Option<u32>,
    /// The most nodes that were ever active at once.
    peak_size: u32,
}

impl Nodes {
    /// O(nodes).
    pub(super) fn by_name(&self, name: &str) -> Option<(NodeId, &Node)> {
        self.by_id.iter().find(|(_, node)| node.name.as_str() == name).map(|(id, node)| (*id, node))
    }

    /// Refuses an unknown or removed id.
    pub(super) fn check_exists(&self, id: NodeId) -> Result<(), Refusal> {
        self.get(id).map(|_| ())
    }

    fn get(&self, id: NodeId) -> Result<&Node, Refusal> {
        self.by_id.get(&id).ok_or(self.missing_node_error(id))
    }

    fn missing_node_error(&self, id: NodeId) -> Refusal {
        if self.removed.contains(&id) { Refusal::NodeRemoved } else { Refusal::NoSuchNode }
    }

    fn check_revision(&self, expected: NodesRevision) -> Result<(), Refusal> {
        if expected == self.revision { Ok(()) } else { Err(Refusal::StaleRevision) }
    }

    /// Whether any node other than `id` is active.
    fn another_is_active(&self, id: NodeId) -> bool {
        self.by_id.iter().any(|(other, node)| *other != id && node.state == NodeState::Active)
    }

    fn count(&self, state: NodeState) -> usize {
        self.by_id.values().filter(|node| node.state == state).count()
    }

    fn bump_revision(&mut self) -> Reply {
        self.peak_size = self.peak_size.max(self.count(NodeState::Active) as u32);
        // Consent must not cover a later drain. It ends with the current ones, and follows a cluster that grows.
        self.consented_size = match self.consented_size {
            Some(size) if self.count(NodeState::Draining) > 0 => {
                Some(size.max(self.count(NodeState::Active) as u32))
            }
            _ => None,
        };
        self.revision = NodesRevision(self.revision.0.saturating_add(1));
        Reply::NodesChanged(self.revision)
    }

    fn is_valid(&self) -> bool {
        let mut names = SortedSet::new();
        self.by_id.iter().all(|(id, node)| names.insert(&node.name) && !self.removed.contains(id))
    }
}

impl Cluster {
    /// The number of nodes that caps a replication factor. A node that is down counts, and so does a draining one
    /// unless an operator has agreed to do without it.
    #[must_use]
    pub fn size(&self) -> usize {
        let registered =
            self.nodes.by_id.values().filter(|node| node.incarnation > Incarnation::ZERO).count();
        let consented = self.nodes.consented_size.map_or(registered, |size| size as usize);
        registered.min(consented).max(1)
    }

    /// The most nodes that were ever active at once. No drain or removal lowers it.
    #[must_use]
    pub fn peak_size(&self) -> usize {
        (self.nodes.peak_size as usize).max(1)
    }

    /// The number of nodes that are neither joining nor draining, whether they are up or not.
    #[must_use]
    pub fn active_count(&self) -> usize {
        self.nodes.count(NodeState::Active)
    }

    pub(super) fn add_node(&mut self, add: &AddNode) -> Result<Reply, Refusal> {
        let name = NodeName::new(&add.name).map_err(|_| Refusal::InvalidNode)?;
        let peer = NodeAddress::new(&add.peer).map_err(|_| Refusal::InvalidNode)?;
        self.nodes.check_revision(add.expected)?;
        if self.nodes.by_id.contains_key(&add.node) {
            return Err(Refusal::NodeExists);
        }
        if self.nodes.removed.contains(&add.node) {
            return Err(Refusal::NodeRemoved);
        }
        if self.nodes.by_name(name.as_str()).is_some() {
            return Err(Refusal::NodeNameTaken);
        }
        // Count current nodes too, so that the set of removed ids always has capacity for them.
        let ids = self.nodes.by_id.len() + self.nodes.removed.len();
        if self.nodes.by_id.len() >= limits::NODES_MAX || ids >= limits::NODES_REMOVED_MAX {
            return Err(Refusal::TooManyNodes);
        }
        let node = Node {
            name,
            peer,
            client: None,
            attributes: SortedMap::new(),
            flags: SortedSet::new(),
            state: NodeState::Joining,
            incarnation: Incarnation::ZERO,
        };
        self.brokers.add(add.node, add.broker_id)?;
        self.nodes.by_id.insert(add.node, node);
        Ok(self.nodes.bump_revision())
    }

    pub(super) fn set_node(&mut self, set: &SetNode) -> Result<Reply, Refusal> {
        let peer = NodeAddress::new(&set.peer).map_err(|_| Refusal::InvalidNode)?;
        let client = set.client.as_ref().map(|client| NodeAddress::new(client)).transpose();
        let client = client.map_err(|_| Refusal::InvalidNode)?;
        let attributes = parse_attributes(&set.attributes).ok_or(Refusal::InvalidNode)?;
        let flags = super::flags::parse_names(&set.flags).ok_or(Refusal::InvalidFlag)?;
        let node = self.nodes.get(set.node)?;
        if set.incarnation < node.incarnation || set.incarnation == Incarnation::ZERO {
            return Err(Refusal::StaleIncarnation);
        }
        if !self.flags.enabled.is_subset(&flags) {
            return Err(Refusal::FlagUnsupported);
        }
        let is_joining = node.state == NodeState::Joining;
        let state = if is_joining { NodeState::Active } else { node.state };
        let name = node.name.clone();
        let incarnation = set.incarnation;
        let node = Node { name, peer, client, attributes, flags, state, incarnation };
        self.nodes.by_id.insert(set.node, node);
        Ok(if is_joining { self.nodes.bump_revision() } else { Reply::NodesChanged(self.nodes.revision) })
    }

    pub(super) fn drain_node(&mut self, change: ChangeNode) -> Result<Reply, Refusal> {
        let ChangeNode { node: id, expected } = change;
        let state = self.nodes.get(id)?.state;
        self.nodes.check_revision(expected)?;
        if state == NodeState::Draining {
            return Ok(Reply::NodesChanged(self.nodes.revision));
        }
        if !self.nodes.another_is_active(id) {
            return Err(Refusal::LastNode);
        }
        Ok(self.set_node_state(id, NodeState::Draining))
    }

    pub(super) fn shrink(&mut self, change: ChangeNode) -> Result<Reply, Refusal> {
        let reply = self.drain_node(change)?;
        self.nodes.consented_size = Some(self.active_count() as u32);
        Ok(reply)
    }

    pub(super) fn undrain_node(&mut self, change: ChangeNode) -> Result<Reply, Refusal> {
        let ChangeNode { node: id, expected } = change;
        let node = self.nodes.get(id)?;
        self.nodes.check_revision(expected)?;
        if node.state != NodeState::Draining {
            return Ok(Reply::NodesChanged(self.nodes.revision));
        }
        // A node that never registered returns to `Joining`.
        let has_registered = node.incarnation > Incarnation::ZERO;
        Ok(self.set_node_state(id, if has_registered { NodeState::Active } else { NodeState::Joining }))
    }

    /// Without `force`, the node must be draining and not a member of any vnode. Segment replicas are not
    /// visible here.
    pub(super) fn remove_node(&mut self, change: ChangeNode, force: bool) -> Result<Reply, Refusal> {
        let ChangeNode { node: id, expected } = change;
        let state = self.nodes.get(id)?.state;
        self.nodes.check_revision(expected)?;
        if !self.nodes.another_is_active(id) {
            return Err(Refusal::LastNode);
        }
        if !force && (state != NodeState::Draining || self.is_placed(id)) {
            return Err(Refusal::NotDrained);
        }
        self.nodes.by_id.remove(&id);
        self.nodes.removed.insert(id);
        self.settle_settings();
        self.release_broker_ids();
        // Do not release the node's lease. The node may not know that it was removed, and may use the lease
        // until it expires.
        Ok(self.nodes.bump_revision())
    }

    /// Dry-runs a membership command on a copy of the tables that it reads.
    pub fn check_node_change(&self, change: Command) -> Result<(), Refusal> {
        let nodes = self.nodes.clone();
        let topology = self.topology.clone();
        let lease = self.lease;
        let mut scratch = Self { nodes, topology, lease, ..Self::new(self.version) };
        scratch.execute(change).map(drop)
    }

    fn set_node_state(&mut self, id: NodeId, state: NodeState) -> Reply {
        self.nodes.by_id.get_mut(&id).expect("the caller checked that the node exists").state = state;
        self.nodes.bump_revision()
    }
}

/// Returns `None` if there are too many attributes or one is invalid.
pub(super) fn parse_attributes(pairs: &[(Bytes, Bytes)]) -> Option<SortedMap<Arc<str>, Arc<str>>> {
    if pairs.len() > limits::NODE_ATTRIBUTES_MAX {
        return None;
    }
    pairs.iter().map(|(key, value)| parse_attribute(key, value)).collect()
}

fn parse_attribute(key: &[u8], value: &[u8]) -> Option<(Arc<str>, Arc<str>)> {
    let value = std::str::from_utf8(value).ok()?;
    let is_valid = value.len() <= limits::NODE_ATTRIBUTE_BYTES_MAX && !value.chars().any(char::is_control);
    is_valid.then_some((policy::parse_name(key)?.into(), value.into()))
}
