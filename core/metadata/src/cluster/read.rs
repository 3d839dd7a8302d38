//! Queries on the cluster state. Reads never go through the Raft log.

use std::ops::Bound;

use types::{NodeId, RaftIndex, WallTime};

use super::{
    Address, Cluster, FlagName, Lease, Lockout, Node, NodesRevision, Policy, PolicyName, Topology, User,
    UserName,
};
use crate::machine::{self, Version};

impl Cluster {
    /// Index of the last entry applied; 0 before the first.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        self.applied
    }

    /// The effective version.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// The version that the Raft group upgraded to, if this build does not support it. No further entries are
    /// applied, because the result could diverge from the other members.
    #[must_use]
    pub fn unsupported_version(&self) -> Option<Version> {
        self.unsupported_version
    }

    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// All users, sorted bytewise by name.
    pub fn users(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.users.iter()
    }

    /// The users that sort after `name`, which need not exist.
    pub fn users_after(&self, name: &str) -> impl Iterator<Item = (&UserName, &User)> {
        self.users.iter_from(Bound::Excluded(name))
    }

    /// The user `name`, if there is one, and those that sort after it.
    pub fn users_from(&self, name: &str) -> impl Iterator<Item = (&UserName, &User)> {
        self.users.iter_from(Bound::Included(name))
    }

    /// Number of users; at most [`types::limits::USERS_MAX`].
    #[must_use]
    pub fn user_count(&self) -> usize {
        self.users.len()
    }

    /// When the lock on this user and address ends. The time may be in the past.
    #[must_use]
    pub fn locked_until(&self, user: &str, address: &Address) -> Option<WallTime> {
        self.lockout(user, address).and_then(|lockout| lockout.locked_until)
    }

    /// The lockout entry for this user and address. It may have expired.
    #[must_use]
    pub fn lockout(&self, user: &str, address: &Address) -> Option<&Lockout> {
        self.lockouts.get(user, address)
    }

    /// All lockout entries, sorted by user and address. They may have expired.
    pub fn all_lockouts(&self) -> impl Iterator<Item = (&UserName, &Address, &Lockout)> {
        self.lockouts.iter()
    }

    /// A user's lockout entries, sorted by address.
    pub fn lockouts_of(&self, user: &str) -> impl Iterator<Item = (&Address, &Lockout)> {
        self.lockouts.for_user(user)
    }

    /// Number of lockout entries; at most [`types::limits::LOCKOUTS_MAX`].
    #[must_use]
    pub fn lockout_count(&self) -> usize {
        self.lockouts.len()
    }

    /// Number of lockout entries that refuse logins at `at`. O(lockouts).
    #[must_use]
    pub fn locked_count(&self, at: WallTime) -> usize {
        self.lockouts.iter().filter(|(_, _, lockout)| lockout.locked_until > Some(at)).count()
    }

    /// Whether any lockout entry has expired by `at`. O(lockouts).
    #[must_use]
    pub fn has_expired_lockouts(&self, at: WallTime) -> bool {
        self.lockouts.iter().any(|(_, _, lockout)| lockout.expires_at <= at)
    }

    #[must_use]
    pub fn policy(&self, name: &str) -> Option<&Policy> {
        self.policies.get(name)
    }

    /// Whether any policy explicitly enables auto split. O(1).
    #[must_use]
    pub fn any_policy_auto_splits(&self) -> bool {
        self.policies.any_auto_split()
    }

    /// All policies, sorted bytewise by name.
    pub fn policies(&self) -> impl Iterator<Item = (&PolicyName, &Policy)> {
        self.policies.iter()
    }

    /// Returns `None` for an unknown or removed node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.by_id.get(&id)
    }

    /// Looks up a node by name. O(nodes).
    #[must_use]
    pub fn node_by_name(&self, name: &str) -> Option<(NodeId, &Node)> {
        self.nodes.by_name(name)
    }

    /// All current nodes, sorted by id.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.by_id.iter().map(|(id, node)| (*id, node))
    }

    /// The revision that a membership change must name as `expected`.
    #[must_use]
    pub fn nodes_revision(&self) -> NodesRevision {
        self.nodes.revision
    }

    /// Whether the node was permanently removed.
    #[must_use]
    pub fn is_node_removed(&self, id: NodeId) -> bool {
        self.nodes.removed.contains(&id)
    }

    /// The ring and any pending change; `None` until the ring is seeded.
    #[must_use]
    pub fn topology(&self) -> Option<&Topology> {
        self.topology.as_ref()
    }

    #[must_use]
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// The enabled feature flags, sorted bytewise.
    pub fn flags(&self) -> impl Iterator<Item = &FlagName> {
        self.flags.enabled.iter()
    }

    /// Whether a feature flag is enabled.
    #[must_use]
    pub fn is_enabled(&self, flag: &str) -> bool {
        self.flags.enabled.contains(flag)
    }

    /// Digest of the canonical encoding: equal on all members that have applied the same entries.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        machine::digest(&self.encode_snapshot())
    }
}
