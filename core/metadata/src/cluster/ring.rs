//! The replicated ring topology: vnodes, their tokens and members, and the pending change.
//!
//! The lease holder begins a change here and later commits or aborts it. Planning and executing the change
//! happen elsewhere. Member lists are only routing hints; each vnode's Raft configuration is authoritative.
//!
//! Invariants:
//! - Every update names the version it read and increments it, so each version has one successor.
//! - Tokens never move. Vnode ids are never reused, even after an aborted split.
//! - While a change is pending, the old ring stays in effect and no other change can begin.

use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{FenceToken, NodeId, Ring, VnodeId, limits, ring};

use super::{Cluster, Refusal, Reply};

/// The ring, vnode placements and pending change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// Increases with every update.
    pub version: u64,
    /// Vnodes and their tokens.
    pub ring: Ring,
    /// The members of every vnode on the ring, preferred leader first.
    pub placements: SortedMap<VnodeId, Vec<NodeId>>,
    /// The ring change in progress.
    pub pending: Option<Intent>,
    /// The next vnode id to allocate.
    pub next_vnode: VnodeId,
}

/// A ring change that has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    /// The topology version that recorded this intent. Unique to the change.
    pub start_version: u64,
    pub change: RingChange,
}

/// A change that adds or removes one vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingChange {
    /// Add `vnode` at `token`, splitting an existing token range.
    Split {
        vnode: VnodeId,
        token: u32,
        /// The new vnode's members, preferred leader first.
        nodes: Vec<NodeId>,
    },
    /// Remove `vnode` and hand its token range to its successor.
    Merge { vnode: VnodeId },
}

impl Topology {
    /// The vnode that a pending split adds, and its members, preferred leader first.
    #[must_use]
    pub fn joining_vnode(&self) -> Option<(VnodeId, &[NodeId])> {
        match &self.pending.as_ref()?.change {
            RingChange::Split { vnode, nodes, .. } => Some((*vnode, nodes)),
            RingChange::Merge { .. } => None,
        }
    }

    /// The vnodes from which and to which the pending change moves topics.
    #[must_use]
    pub fn transfer(&self) -> Option<[VnodeId; 2]> {
        Some(match &self.pending.as_ref()?.change {
            RingChange::Split { vnode, token, .. } => [self.ring.route(*token)?, *vnode],
            RingChange::Merge { vnode } => [*vnode, self.ring.successor(*vnode)?],
        })
    }

    /// The ring after the pending change, or the current ring if none is pending.
    #[must_use]
    pub fn ring_after(&self) -> Ring {
        let mut ring = self.ring.clone();
        match self.pending.as_ref().map(|intent| &intent.change) {
            None => {}
            Some(RingChange::Split { vnode, token, .. }) => {
                ring.add(*vnode, *token).expect("the pending change was validated against this ring");
            }
            Some(RingChange::Merge { vnode }) => {
                ring.remove(*vnode).expect("the pending change was validated against this ring");
            }
        }
        ring
    }
}

/// Arguments of [`Command::ChangeRing`](super::Command::ChangeRing).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ChangeRing {
    /// The topology version that the proposer read.
    pub expected: u64,
    /// The proposer's lease token.
    pub fence: FenceToken,
    pub action: RingAction,
}

/// An update to the topology.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum RingAction {
    /// Begin adding a vnode at `token`, with `nodes` as members. The state machine allocates its id.
    BeginSplit { token: u32, nodes: Vec<NodeId> } = 1,
    /// Begin removing a vnode.
    BeginMerge { vnode: VnodeId } = 2,
    /// Complete the pending change and switch to the new ring.
    Commit = 3,
    /// Discard the pending change and keep the old ring.
    Abort = 4,
    /// Set a vnode's member list.
    SetPlacement { vnode: VnodeId, nodes: Vec<NodeId> } = 5,
}

impl Cluster {
    pub(super) fn seed_ring(&mut self, placements: Vec<Vec<NodeId>>) -> Result<Reply, Refusal> {
        if self.topology.is_some() {
            return Err(Refusal::AlreadySeeded);
        }
        if placements.len() > limits::VNODES_MAX {
            return Err(Refusal::TooManyVnodes);
        }
        let count = u32::try_from(placements.len()).map_err(|_| Refusal::TooManyVnodes)?;
        let ring = Ring::initial(count).ok_or(Refusal::LastVnode)?;
        for nodes in &placements {
            self.check_members(nodes)?;
        }
        let placements = (0..).map(VnodeId).zip(placements).collect();
        let next_vnode = VnodeId(u64::from(count));
        self.topology = Some(Topology { version: 0, ring, placements, pending: None, next_vnode });
        Ok(Reply::RingChanged { version: 0 })
    }

    pub(super) fn change_ring(&mut self, change: ChangeRing) -> Result<Reply, Refusal> {
        let current = self.topology.as_ref().ok_or(Refusal::NoTopology)?;
        self.check_fence(change.fence)?;
        if change.expected != current.version {
            return Err(Refusal::StaleRing);
        }
        let mut next = current.clone();
        next.version = current.version.checked_add(1).ok_or(Refusal::StaleRing)?;
        match change.action {
            RingAction::BeginSplit { token, nodes } => {
                self.check_members(&nodes)?;
                next.begin_split(token, nodes)?;
            }
            RingAction::BeginMerge { vnode } => next.begin_merge(vnode)?,
            RingAction::Commit => next.commit()?,
            RingAction::Abort => {
                next.pending.take().ok_or(Refusal::NothingPending)?;
            }
            RingAction::SetPlacement { vnode, nodes } => {
                self.check_members(&nodes)?;
                *next.placements.get_mut(&vnode).ok_or(Refusal::NoSuchVnode)? = nodes;
            }
        }
        let version = next.version;
        self.topology = Some(next);
        Ok(Reply::RingChanged { version })
    }

    /// Whether the node is a member of any current or joining vnode.
    #[must_use]
    pub fn is_placed(&self, node: NodeId) -> bool {
        let Some(topology) = &self.topology else { return false };
        let in_joining_vnode = topology.joining_vnode().is_some_and(|(_, nodes)| nodes.contains(&node));
        in_joining_vnode || topology.placements.values().any(|nodes| nodes.contains(&node))
    }

    fn check_members(&self, nodes: &[NodeId]) -> Result<(), Refusal> {
        if !is_valid_member_list(nodes) {
            return Err(Refusal::InvalidReplicaSet);
        }
        nodes.iter().try_for_each(|node| self.nodes.check_exists(*node))
    }
}

impl Topology {
    fn begin_split(&mut self, token: u32, nodes: Vec<NodeId>) -> Result<(), Refusal> {
        if self.pending.is_some() {
            return Err(Refusal::ChangePending);
        }
        if self.ring.len() >= limits::VNODES_MAX {
            return Err(Refusal::TooManyVnodes);
        }
        let vnode = self.next_vnode;
        self.ring.clone().add(vnode, token).map_err(|error| match error {
            ring::AddError::AlreadyPresent => Refusal::NoSuchVnode,
            ring::AddError::TokenTaken => Refusal::TokenTaken,
        })?;
        self.next_vnode = VnodeId(vnode.0.checked_add(1).ok_or(Refusal::TooManyVnodes)?);
        self.begin(RingChange::Split { vnode, token, nodes });
        Ok(())
    }

    fn begin_merge(&mut self, vnode: VnodeId) -> Result<(), Refusal> {
        if self.pending.is_some() {
            return Err(Refusal::ChangePending);
        }
        if self.ring.token(vnode).is_none() {
            return Err(Refusal::NoSuchVnode);
        }
        if self.ring.len() == 1 {
            return Err(Refusal::LastVnode);
        }
        self.begin(RingChange::Merge { vnode });
        Ok(())
    }

    fn begin(&mut self, change: RingChange) {
        self.pending = Some(Intent { start_version: self.version, change });
    }

    fn commit(&mut self) -> Result<(), Refusal> {
        let ring = self.ring_after();
        match self.pending.take().ok_or(Refusal::NothingPending)?.change {
            RingChange::Split { vnode, nodes, .. } => {
                self.placements.insert(vnode, nodes);
            }
            RingChange::Merge { vnode } => {
                self.placements.remove(&vnode);
            }
        }
        self.ring = ring;
        Ok(())
    }

    /// Validates a topology decoded from a snapshot.
    pub(super) fn is_consistent(&self) -> bool {
        let all_placed = self.placements.keys().copied().eq(self.ring.iter().map(|(vnode, _)| vnode));
        let ids_allocated = self.ring.iter().all(|(vnode, _)| vnode < self.next_vnode);
        let pending_valid = match &self.pending {
            None => true,
            Some(Intent { start_version, change }) => {
                let is_applicable = match change {
                    RingChange::Split { vnode, token, nodes } => {
                        *vnode < self.next_vnode
                            && self.ring.clone().add(*vnode, *token).is_ok()
                            && self.ring.len() < limits::VNODES_MAX
                            && is_valid_member_list(nodes)
                    }
                    RingChange::Merge { vnode } => self.ring.token(*vnode).is_some() && self.ring.len() > 1,
                };
                is_applicable && *start_version > 0 && *start_version <= self.version
            }
        };
        let size_valid = (1..=limits::VNODES_MAX).contains(&self.ring.len());
        all_placed
            && ids_allocated
            && pending_valid
            && size_valid
            && self.placements.values().all(|nodes| is_valid_member_list(nodes))
    }
}

/// Whether a Raft member list is non-empty, within the size limit and free of duplicates.
fn is_valid_member_list(nodes: &[NodeId]) -> bool {
    let distinct: SortedSet<&NodeId> = nodes.iter().collect();
    (1..=limits::RAFT_MEMBERS_MAX).contains(&nodes.len()) && distinct.len() == nodes.len()
}
