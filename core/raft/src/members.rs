//! Raft group membership and membership changes.
//!
//! Each member is a *replica* with an id that is never reused within the group. A node that leaves and
//! rejoins is a new replica, so messages for its old incarnation are ignored. A replica that loses its log is
//! replaced, never revived under its old id.
//!
//! Members join as non-voting learners and are promoted once they have caught up. Only one member changes at
//! a time, so the quorums of consecutive configurations always intersect.

use bytes::{BufMut, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::collections::SortedMap;
use types::{NodeId, limits};

/// Identifies a replica within its Raft group. Ids start at 1 and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub u64);

/// A Raft replica and the node that hosts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub replica: ReplicaId,
    pub node: NodeId,
}

/// Whether a member counts towards quorums.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemberRole {
    /// Counts towards election and commit quorums.
    Voter,
    /// Receives the log but counts towards no quorum.
    Learner,
}

/// A requested membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node joins as a learner.
    AddLearner(NodeId),
    /// A learner that has caught up becomes a voter.
    Promote(NodeId),
    /// A member leaves.
    Remove(NodeId),
}

/// Why a membership change is currently invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidChange {
    #[error("the node is already a member")]
    AlreadyMember,
    #[error("the node is not a member")]
    NoSuchMember,
    #[error("the member is already a voter")]
    AlreadyVoter,
    /// The learner is lagging or unresponsive.
    #[error("the learner has not caught up")]
    NotCaughtUp,
    /// The group would have no voters left.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The member to remove is the current leader.
    #[error("the leader cannot be removed; transfer leadership first")]
    IsLeader,
    /// The group has reached its member limit.
    #[error("too many members")]
    TooMany,
}

/// A group's members, ordered by replica id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    list: SortedMap<ReplicaId, (NodeId, MemberRole)>,
    /// The highest replica id ever allocated.
    last_id: u64,
}

/// A membership change as stored in the log. It refers to replica ids instead of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConfChange {
    Add(Member),
    Promote(ReplicaId),
    Remove(ReplicaId),
}

impl Members {
    /// The empty membership, for a joining member that has not yet learned the configuration.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// A new group's members, all voters. Every node assigns the same ids, regardless of the order of
    /// `nodes`.
    pub(crate) fn bootstrap(nodes: &[NodeId]) -> Self {
        let mut nodes = nodes.to_vec();
        nodes.sort_unstable();
        nodes.dedup();
        let numbered = nodes.into_iter().zip(1..);
        let list: SortedMap<_, _> =
            numbered.map(|(node, id)| (ReplicaId(id), (node, MemberRole::Voter))).collect();
        Self { last_id: list.len() as u64, list }
    }

    /// The only member of a recovered group. All other ids up to `last_id` count as removed.
    pub(crate) fn sole_voter(voter: Member, last_id: ReplicaId) -> Self {
        let list = [(voter.replica, (voter.node, MemberRole::Voter))].into();
        Self { list, last_id: last_id.max(voter.replica).0 }
    }

    /// Number of members, including learners.
    #[must_use]
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether the membership is still unknown.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// All members with their roles.
    pub fn iter(&self) -> impl Iterator<Item = (Member, MemberRole)> {
        self.list.iter().map(|(replica, (node, role))| (Member { replica: *replica, node: *node }, *role))
    }

    pub fn voters(&self) -> impl Iterator<Item = Member> {
        self.iter().filter(|(_, role)| *role == MemberRole::Voter).map(|(member, _)| member)
    }

    pub fn learners(&self) -> impl Iterator<Item = Member> {
        self.iter().filter(|(_, role)| *role == MemberRole::Learner).map(|(member, _)| member)
    }

    /// The replica that a node hosts, and its role.
    #[must_use]
    pub fn of_node(&self, node: NodeId) -> Option<(ReplicaId, MemberRole)> {
        self.iter().find(|(member, _)| member.node == node).map(|(member, role)| (member.replica, role))
    }

    /// The node that hosts a replica, and the replica's role.
    #[must_use]
    pub fn of_replica(&self, replica: ReplicaId) -> Option<(NodeId, MemberRole)> {
        self.list.get(&replica).copied()
    }

    /// Whether this id belongs to a current or former member.
    #[must_use]
    pub fn was_allocated(&self, replica: ReplicaId) -> bool {
        replica.0 <= self.last_id
    }

    /// Validates a requested change and converts it to its log form. Does not check leadership or replication
    /// lag.
    pub(crate) fn resolve(&self, change: Change) -> Result<ConfChange, InvalidChange> {
        let find = |node| self.of_node(node).ok_or(InvalidChange::NoSuchMember);
        let conf_change = match change {
            Change::AddLearner(node) if self.of_node(node).is_some() => {
                return Err(InvalidChange::AlreadyMember);
            }
            Change::AddLearner(_) if self.list.len() >= limits::RAFT_MEMBERS_MAX => {
                return Err(InvalidChange::TooMany);
            }
            Change::AddLearner(node) => {
                ConfChange::Add(Member { replica: ReplicaId(self.last_id + 1), node })
            }
            Change::Promote(node) => match find(node)? {
                (_, MemberRole::Voter) => return Err(InvalidChange::AlreadyVoter),
                (replica, MemberRole::Learner) => ConfChange::Promote(replica),
            },
            Change::Remove(node) => match find(node)? {
                (_, MemberRole::Voter) if self.voters().count() == 1 => return Err(InvalidChange::LastVoter),
                (replica, _) => ConfChange::Remove(replica),
            },
        };
        Ok(conf_change)
    }

    /// Applies a change from the log. Returns `false`, with no effect, if it is invalid. The result is the
    /// same on every member.
    pub(crate) fn apply(&mut self, conf_change: ConfChange) -> bool {
        match conf_change {
            ConfChange::Add(Member { replica, node }) => {
                let valid = replica.0 > self.last_id
                    && self.of_node(node).is_none()
                    && self.list.len() < limits::RAFT_MEMBERS_MAX;
                if valid {
                    self.last_id = replica.0;
                    self.list.insert(replica, (node, MemberRole::Learner));
                }
                valid
            }
            ConfChange::Promote(replica) => match self.list.get_mut(&replica) {
                Some((_, role @ MemberRole::Learner)) => {
                    *role = MemberRole::Voter;
                    true
                }
                Some((_, MemberRole::Voter)) | None => false,
            },
            ConfChange::Remove(replica) => {
                let others = self.voters().filter(|voter| voter.replica != replica).count();
                others > 0 && self.list.remove(&replica).is_some()
            }
        }
    }

    pub(crate) fn encode(&self, bytes: &mut BytesMut) {
        bytes.put_u64(self.last_id);
        bytes.put_count(self.list.len());
        for (replica, (node, role)) in &self.list {
            bytes.put_u64(replica.0);
            bytes.put_u128(node.0);
            bytes.put_bool(*role == MemberRole::Voter);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let mut members = Self { last_id: reader.u64()?, list: SortedMap::new() };
        let count = reader.count(8 + 16 + 1)?;
        if count > limits::RAFT_MEMBERS_MAX {
            return Err(Error::Invalid("a number of members"));
        }
        let mut prev_id = 0;
        for _ in 0..count {
            let replica = reader.u64()?;
            let node = NodeId(reader.u128()?);
            let role = if reader.bool()? { MemberRole::Voter } else { MemberRole::Learner };
            if replica <= prev_id || replica > members.last_id || members.of_node(node).is_some() {
                return Err(Error::Invalid("a member"));
            }
            prev_id = replica;
            members.list.insert(ReplicaId(replica), (node, role));
        }
        if members.last_id >= REPLICAS_MAX || members.voters().next().is_none() {
            return Err(Error::Invalid("a list of members"));
        }
        Ok(members)
    }
}

/// Exclusive upper bound on replica ids, so that incrementing cannot overflow.
const REPLICAS_MAX: u64 = 1 << 62;

const ADD: u8 = 1;
const PROMOTE: u8 = 2;
const REMOVE: u8 = 3;

impl ConfChange {
    pub(crate) fn encode(self, bytes: &mut BytesMut) {
        match self {
            Self::Add(Member { replica, node }) => {
                bytes.put_u8(ADD);
                bytes.put_u64(replica.0);
                bytes.put_u128(node.0);
            }
            Self::Promote(replica) => {
                bytes.put_u8(PROMOTE);
                bytes.put_u64(replica.0);
            }
            Self::Remove(replica) => {
                bytes.put_u8(REMOVE);
                bytes.put_u64(replica.0);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let kind = reader.u8()?;
        let replica = ReplicaId(reader.u64()?);
        if replica.0 == 0 || replica.0 >= REPLICAS_MAX {
            return Err(Error::Invalid("a replica id"));
        }
        match kind {
            ADD => Ok(Self::Add(Member { replica, node: NodeId(reader.u128()?) })),
            PROMOTE => Ok(Self::Promote(replica)),
            REMOVE => Ok(Self::Remove(replica)),
            _ => Err(Error::Invalid("a membership change")),
        }
    }
}
