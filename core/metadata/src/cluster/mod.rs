//! The state machine of the cluster Raft group: users, ACLs, login lockouts, storage policies, nodes, the
//! ring, the lease, feature flags and cluster-wide settings.
//!
//! Each table has its own module and snapshot section. A command changes one table, except that deleting a
//! user also deletes its allow rules and lockouts. Password verification, authorization, topic policy bindings,
//! placement, liveness and the execution of ring changes are handled elsewhere.
//!
//! Invariants (the property tests check them after every step):
//! - The same log yields the same state, byte for byte. A refused command changes no table.
//! - User revisions only increase and are never reused, even if a user is recreated.
//! - A lockout depends on no local clock or configuration: the command carries the time and the rules.
//! - Every table is bounded. Unauthenticated clients can add lockouts, so that table evicts its oldest entry
//!   instead of refusing.
//! - C-2, C-6, C-10: fence tokens, ring versions and incarnations never decrease. Ring tokens never move.
//!   Removing a node and enabling a flag are permanent.
//! - C-1: a ring change requires the latest fence token and the current ring version.
//! - Derived indexes (lockout order, ACL patterns) match a full rescan and are not stored in snapshots.

mod acl;
mod administrators;
mod brokers;
mod command;
mod flags;
mod lease;
mod lockout;
mod nodes;
mod policy;
mod read;
mod recovery;
mod reply;
mod ring;
pub mod scram;
mod settings;
mod snapshot;
#[cfg(test)]
mod tests;
mod text;
mod tier;
mod users;
mod vnode_count;

use bytes::Bytes;
use types::RaftIndex;

pub use acl::{Matches, Rules};
pub use administrators::{AccessChange, StoredHash};
pub use brokers::KafkaAddresses;
pub use command::{Attempt, Command, CreateUser, Grant};
pub use flags::{EnableFlag, FlagName, InvalidFlagName, NodeCapabilities};
pub use lease::{AcquireLease, Lease, Renewal};
pub use lockout::{Address, Lockout, LockoutRules};
pub use nodes::{
    AddNode, ChangeNode, InvalidNodeAddress, InvalidNodeName, Node, NodeAddress, NodeName, NodeState,
    NodesRevision, SetNode,
};
pub use policy::{InvalidPolicyName, Policy, PolicyName};
pub use reply::{Refusal, Reply};
pub use ring::{ChangeRing, Intent, RingAction, RingChange, Topology};
pub use settings::{Declaration, DeclaredValue, Scope};
pub use snapshot::Error as SnapshotError;
pub use tier::{
    BackupTimes, InvalidLocationName, LastManifest, LastSweep, LocationName, PINNED_MAX, Tier, TierChange,
    TierState,
};
pub use users::{
    InvalidPasswordHash, InvalidUserName, PasswordHash, Permissions, Role, User, UserName, UserRevision,
};
pub use vnode_count::{RollbackCause, VnodeCount};

use crate::machine::{Envelope, Version};

/// The replicated state of the cluster Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    version: Version,
    /// Set once the Raft group upgrades to a version that this build does not support.
    unsupported_version: Option<Version>,
    applied: RaftIndex,
    users: users::Users,
    deleted_users: users::DeletedUsers,
    rules: Rules,
    lockouts: lockout::Lockouts,
    policies: policy::Policies,
    nodes: nodes::Nodes,
    brokers: brokers::Brokers,
    /// `None` until the ring is seeded.
    topology: Option<Topology>,
    vnode_count: VnodeCount,
    lease: Lease,
    flags: flags::Flags,
    settings: settings::Settings,
    tier: Tier,
}

impl Cluster {
    /// Creates an empty state at the Raft group's initial version.
    #[must_use]
    pub fn new(version: Version) -> Self {
        Self {
            version,
            unsupported_version: None,
            applied: RaftIndex::ZERO,
            users: users::Users::default(),
            deleted_users: users::DeletedUsers::default(),
            rules: Rules::default(),
            lockouts: lockout::Lockouts::default(),
            policies: policy::Policies::default(),
            nodes: nodes::Nodes::default(),
            brokers: brokers::Brokers::default(),
            topology: None,
            vnode_count: VnodeCount::Automatic,
            lease: Lease::default(),
            flags: flags::Flags::default(),
            settings: settings::Settings::default(),
            tier: Tier::default(),
        }
    }

    /// Applies the entry at `index` and returns the result.
    ///
    /// Never panics on bad input: an undecodable entry is refused. A refusal only advances the applied index.
    /// An index that was already applied is refused and changes nothing. Gaps are allowed, because the Raft
    /// log also holds entries that are not commands.
    ///
    /// An upgrade to an unsupported version halts the state machine before that entry. See
    /// [`Cluster::unsupported_version`].
    pub fn apply(&mut self, index: RaftIndex, entry: &Bytes) -> Reply {
        self.apply_up_to(Version::BUILD, index, entry)
    }

    /// Refuses all further entries, because the group is known to run at an unsupported `version`.
    pub fn halt(&mut self, version: Version) {
        self.unsupported_version = Some(version);
    }

    /// Like [`apply`](Self::apply), for a build whose highest version is `supported`.
    pub fn apply_up_to(&mut self, supported: Version, index: RaftIndex, entry: &Bytes) -> Reply {
        if self.unsupported_version.is_some() {
            return Reply::Refused(Refusal::UnsupportedVersion);
        }
        if index <= self.applied {
            return Reply::Refused(Refusal::AlreadyApplied);
        }
        let command = self.decode(entry);
        if let Ok(Command::Upgrade { to }) = command
            && to > supported
        {
            self.halt(to);
            return Reply::Refused(Refusal::UnsupportedVersion);
        }
        self.applied = index;
        command.and_then(|command| self.execute(command)).unwrap_or_else(Reply::Refused)
    }

    fn decode(&self, entry: &Bytes) -> Result<Command, Refusal> {
        let envelope = Envelope::decode(entry).map_err(|_| Refusal::UnknownCommand)?;
        if envelope.version > self.version {
            return Err(Refusal::UnknownCommand);
        }
        Command::decode(envelope)
    }

    fn execute(&mut self, command: Command) -> Result<Reply, Refusal> {
        match command {
            Command::CreateUser(create) => self.create_user(create),
            Command::DeleteUser { user } => Ok(self.delete_user(&user)),
            Command::ChangePassword { user, hash, at } => self.change_password(&user, hash, at),
            Command::SetPermissions { user, permissions, at } => self.set_permissions(&user, permissions, at),
            Command::SetVerifiers { user, changes, at } => self.set_verifiers(user, &changes, at),
            Command::SetCredentials { user, changes, at } => self.set_credentials(user, &changes, at),
            Command::SetRole { user, role, at } => self.set_role(&user, None, role, at),
            Command::SetRoleAt { user, revision, role, at } => self.set_role(&user, Some(revision), role, at),
            Command::ChangeAccess(change) => {
                self.check_keeps_administrator(&change, &types::collections::SortedSet::new())?;
                self.execute(change.unchecked())
            }
            Command::Grant(grant) => self.rules.add(grant.rules()?.into_iter().collect()),
            Command::Revoke(grant) => Ok(self.rules.remove(&grant.rules()?)),
            Command::AddRules(rules) => self.rules.add(rules.into_iter().collect()),
            Command::RemoveRules(rules) => Ok(self.rules.remove(&rules)),
            Command::RecordFailure { attempt, rules } => self.record_failure(&attempt, rules),
            Command::RecordSuccess { user, address } => self.record_success(&user, &address),
            Command::Unlock { user, address } => self.unlock(&user, address.as_ref()),
            Command::ExpireLockouts { at } => Ok(self.expire_lockouts(at)),
            Command::DefinePolicy { name, policy } => self.define_policy(&name, policy),
            Command::RetirePolicy { name } => self.retire_policy(&name),
            Command::PurgePolicy { name, retired_at } => self.purge_policy(&name, retired_at),
            Command::DeletePolicy { name } => self.delete_policy(&name),
            Command::AddNode(add) => self.add_node(&add),
            Command::SetNode(set) => self.set_node(&set),
            Command::SetKafkaAddresses { node, incarnation, addresses } => {
                self.set_kafka_addresses(node, incarnation, addresses)
            }
            Command::DrainNode(change) => self.drain_node(change),
            Command::ShrinkCluster(change) => self.shrink(change),
            Command::UndrainNode(change) => self.undrain_node(change),
            Command::RemoveNode { change, force } => self.remove_node(change, force),
            Command::SeedRing { placements } => self.seed_ring(placements),
            Command::ChangeRing(change) => self.change_ring(change),
            Command::SetVnodeCount(count) => Ok(self.set_vnode_count(count)),
            Command::AcquireLease(acquire) => self.acquire_lease(acquire),
            Command::ReleaseLease { candidate, fence } => Ok(self.release_lease(candidate, fence)),
            Command::EnableFlag(enable) => self.enable_flag(&enable),
            Command::DeclareSettings { node, incarnation, settings } => {
                self.declare_settings(node, incarnation, settings)
            }
            Command::Configure { scope, changes } => self.configure(&scope, changes),
            Command::ChangeTier { epoch, change } => self.change_tier(epoch, change),
            Command::Noop { .. } => Ok(Reply::Upgraded(self.version)),
            Command::Upgrade { to } => {
                self.version = self.version.max(to);
                Ok(Reply::Upgraded(self.version))
            }
        }
    }
}

impl Default for Cluster {
    /// The state before the first log entry.
    fn default() -> Self {
        Self::new(Version::FIRST)
    }
}
