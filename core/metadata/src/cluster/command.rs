//! Commands of the cluster state machine and their canonical encoding.
//!
//! Names, addresses and patterns are carried unvalidated, as the client sent them. `apply` refuses invalid
//! ones identically on every member. Values that the broker itself produces (hashes, lockout rules,
//! permissions) are validated when decoded.

use bytes::{Bytes, BytesMut};
use types::acl::{GrantKind, Rule};
use types::codec::{Codec, Variants};
use types::{FenceToken, Incarnation, NodeId, RaftIndex, WallTime};

use super::users::OptionalRole;
use super::{
    AcquireLease, AddNode, ChangeNode, ChangeRing, Declaration, EnableFlag, KafkaAddresses, LockoutRules,
    PasswordHash, Permissions, Policy, Refusal, Role, SetNode,
};
use crate::machine::{Envelope, Version};

/// A command in the cluster Raft log. The discriminant is its number, which is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Variants)]
#[codec(kind = Kind)]
#[repr(u16)]
pub enum Command {
    /// Adds a user.
    CreateUser(CreateUser) = 1,
    /// Deletes a user with its allow rules and lockouts. Succeeds even if the user does not exist.
    DeleteUser { user: Bytes } = 2,
    /// Sets a user's password and assigns a new revision.
    ChangePassword {
        user: Bytes,
        hash: PasswordHash,
        /// The proposer's clock.
        at: WallTime,
    } = 3,
    /// Replaces a user's global permissions.
    SetPermissions {
        user: Bytes,
        permissions: Permissions,
        /// The proposer's clock.
        at: WallTime,
    } = 4,
    /// Sets a user's operator role.
    SetRole {
        user: Bytes,
        /// `None` clears the role.
        #[codec(with = OptionalRole)]
        role: Option<Role>,
        /// The proposer's clock.
        at: WallTime,
    } = 5,
    /// Like `SetRole`, but refused as `StaleRevision` if the user has since been recreated or given a password.
    SetRoleAt {
        user: Bytes,
        revision: u64,
        #[codec(with = OptionalRole)]
        role: Option<Role>,
        at: WallTime,
    } = 22,
    /// Sets or deletes a user's SCRAM credentials for Kafka's API, and creates a missing user without permissions.
    /// Setting one ends a password that our own tools set, with its verifiers and sessions. Deleting one also ends
    /// the sessions. Refused as `NoSuchUser` if one to delete is missing, as `DerivedVerifier` or as `SignOnAccount`.
    SetCredentials { user: Bytes, changes: super::scram::Changes, at: WallTime } = 23,
    /// Makes the change, unless it would lock out the last administrator.
    ChangeAccess(super::AccessChange) = 290,
    /// Adds an ACL grant. Idempotent.
    Grant(Grant) = 16,
    /// Removes an ACL grant. Idempotent.
    Revoke(Grant) = 17,
    /// Adds all of these ACL rules, or none. Idempotent.
    AddRules(Vec<Rule>) = 60,
    /// Removes exactly these ACL rules. Idempotent.
    RemoveRules(Vec<Rule>) = 61,
    /// Counts a failed login.
    RecordFailure {
        attempt: Attempt,
        /// The proposer's configuration.
        rules: LockoutRules,
    } = 32,
    /// Clears the failure count for a user and client address after a successful login.
    RecordSuccess { user: Bytes, address: Bytes } = 33,
    /// Clears a user's lockouts at an administrator's request.
    Unlock {
        user: Bytes,
        /// `None` clears all addresses.
        address: Option<Bytes>,
    } = 34,
    /// Removes the lockout entries that have expired by `at`.
    ExpireLockouts {
        /// The proposer's clock.
        at: WallTime,
    } = 35,
    /// Creates or replaces a storage policy.
    DefinePolicy { name: Bytes, policy: Policy } = 48,
    /// Deletes a storage policy. Topics may still be bound to its name.
    DeletePolicy { name: Bytes } = 49,
    /// Hides a storage policy and closes it to new bindings. Defining it again undoes this.
    RetirePolicy { name: Bytes } = 50,
    /// Deletes a storage policy, provided that it has stayed retired since that log index.
    PurgePolicy { name: Bytes, retired_at: RaftIndex } = 51,
    /// Adds a node in the joining state. The node must then register itself with `SetNode`.
    AddNode(AddNode) = 80,
    /// Records a node's addresses, attributes and supported flags. Proposed by that node.
    SetNode(SetNode) = 81,
    /// Stops placing new replicas on a node. Idempotent.
    DrainNode(ChangeNode) = 82,
    /// Drains a node, and lowers [`Cluster::size`](super::Cluster::size) to the active nodes that remain.
    ShrinkCluster(ChangeNode) = 91,
    /// Cancels a drain.
    UndrainNode(ChangeNode) = 83,
    /// Removes a node permanently.
    RemoveNode {
        change: ChangeNode,
        /// Remove the node even if it is not drained. For dead nodes.
        force: bool,
    } = 84,
    /// Replaces a node's Kafka addresses. Proposed by that node.
    SetKafkaAddresses { node: NodeId, incarnation: Incarnation, addresses: KafkaAddresses } = 85,
    /// Changes a user's SCRAM verifiers, and creates a missing user without permissions. Replacing or deleting
    /// one assigns a new revision. Refused as `NoSuchUser` if one to delete is missing. It leaves the user's
    /// password valid, so `SetCredentials` replaces it from machine version 6 on.
    SetVerifiers { user: Bytes, changes: super::scram::Changes, at: WallTime } = 86,
    /// Creates the initial ring.
    SeedRing {
        /// One member list per vnode, preferred leader first.
        placements: Vec<Vec<NodeId>>,
    } = 96,
    /// Starts or finishes a ring change, or updates a vnode's placement.
    ChangeRing(ChangeRing) = 97,
    /// Says whether the ring may grow by itself.
    SetVnodeCount(super::VnodeCount) = 98,
    /// Acquires or renews the lease.
    AcquireLease(AcquireLease) = 112,
    /// Releases the lease if `candidate` holds it with `fence`. Otherwise a no-op.
    ReleaseLease { candidate: NodeId, fence: FenceToken } = 113,
    /// Enables a feature flag permanently. Idempotent.
    EnableFlag(EnableFlag) = 128,
    /// Records the cluster-wide settings that a node was started with. Proposed by that node.
    DeclareSettings { node: NodeId, incarnation: Incarnation, settings: Declaration } = 144,
    /// Changes some live settings of the cluster, or some settings of a policy that exists.
    Configure { scope: super::Scope, changes: types::settings::Changes } = 145,
    /// Changes the state of tiered storage. Refused as `StaleRevision` unless the epoch and the state fit.
    ChangeTier { epoch: u64, change: super::TierChange } = 160,
    /// Changes nothing, and is refused below `version`. Tests the version gate.
    Noop {
        #[codec(absent = Version::FIRST)]
        version: Version,
    } = 65,
    /// Raises the effective version; a lower one changes nothing.
    Upgrade {
        /// A version that every member of the Raft group supports.
        to: Version,
    } = 64,
}

/// Arguments of [`Command::CreateUser`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct CreateUser {
    pub user: Bytes,
    pub hash: PasswordHash,
    /// Permissions on all topics; may be empty.
    pub permissions: Permissions,
    /// The operator role, if any.
    #[codec(with = OptionalRole)]
    pub role: Option<Role>,
    /// The proposer's clock.
    pub at: WallTime,
}

/// An ACL grant. Neither the user nor a matching topic has to exist.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Grant {
    pub user: Bytes,
    pub operation: GrantKind,
    pub pattern: Bytes,
}

/// A failed login attempt.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Attempt {
    /// The name that the client sent, which need not belong to a user.
    pub user: Bytes,
    /// The client's address.
    pub address: Bytes,
    /// The proposer's clock.
    pub at: WallTime,
}

impl Command {
    /// Encodes the command as a Raft log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        Envelope::write_header(self.version(), self.kind().number(), &mut out);
        self.encode_fields(&mut out);
        out.freeze()
    }

    /// The machine version that introduced the command.
    #[must_use]
    pub fn version(&self) -> Version {
        match self {
            Self::Noop { version } => *version,
            Self::ChangeAccess(_) => Version::RELEASE_0_7,
            Self::Configure { changes, .. } if types::settings::changes_need_release_0_7(changes) => {
                Version::RELEASE_0_7
            }
            Self::SetCredentials { .. } | Self::SetVnodeCount(_) => Version::RELEASE_0_6,
            Self::Configure { changes, .. } if types::settings::changes_need_release_0_6(changes) => {
                Version::RELEASE_0_6
            }
            Self::Configure { changes, .. } if types::settings::changes_need_share_groups(changes) => {
                Version::SHARE_GROUPS
            }
            _ => Version::FIRST,
        }
    }

    /// Whether an encoded command can take a permission from an open session. A grant can, by reserving a group, and
    /// so can a setting, or a command that this build does not know.
    #[must_use]
    pub fn may_revoke(entry: &Bytes) -> bool {
        let kind = Envelope::decode(entry).ok().and_then(|envelope| Kind::from_number(envelope.kind));
        kind.is_none_or(|kind| {
            matches!(
                kind,
                Kind::DeleteUser
                    | Kind::ChangePassword
                    | Kind::SetVerifiers
                    | Kind::SetCredentials
                    | Kind::SetPermissions
                    | Kind::SetRole
                    | Kind::SetRoleAt
                    | Kind::ChangeAccess
                    | Kind::Grant
                    | Kind::Revoke
                    | Kind::AddRules
                    | Kind::RemoveRules
                    | Kind::DeclareSettings
                    | Kind::Configure
            )
        })
    }

    /// Decodes the command in an envelope that passed the version gate.
    ///
    /// # Errors
    /// If the command is unknown, malformed or under another version than its own.
    pub fn decode(Envelope { version, kind, body }: Envelope) -> Result<Self, Refusal> {
        let kind = Kind::from_number(kind).filter(|_| version >= Version::FIRST);
        match Self::decode_fields(kind.ok_or(Refusal::UnknownCommand)?, body) {
            Ok(Self::Noop { .. }) => Ok(Self::Noop { version }),
            // A newer argument under an older version would pass the gate, and older builds cannot decode it.
            Ok(command) if command.version() == version => Ok(command),
            _ => Err(Refusal::InvalidCommand),
        }
    }
}
