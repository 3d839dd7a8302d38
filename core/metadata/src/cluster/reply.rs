//! Results of applying a command to the cluster state machine.

use types::{FenceToken, NodeId, WallTime};

use super::{NodesRevision, UserName, UserRevision};
use crate::machine::Version;

/// The result of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    UserCreated {
        revision: UserRevision,
    },
    /// No user, grant or lockout with that name remains.
    UserDeleted {
        /// `None` if the name is invalid.
        user: Option<UserName>,
        /// Sessions with a lower revision are invalid. A recreated user gets at least this revision.
        revision: UserRevision,
    },
    PasswordChanged {
        user: UserName,
        /// Sessions with a lower revision are invalid.
        revision: UserRevision,
    },
    /// The user was updated, and their sessions stay valid.
    UserChanged,
    Granted,
    Revoked,
    FailureRecorded {
        /// The current failure count.
        count: u32,
        /// When the user may try again from this address.
        locked_until: Option<WallTime>,
        /// Whether this failure triggered the lock.
        locked_now: bool,
    },
    /// A user's lockout entries were removed, for one address or all.
    LockoutsCleared {
        /// The number of entries removed.
        addresses: usize,
    },
    /// Expired lockout entries were removed.
    LockoutsExpired {
        /// The number of entries removed.
        entries: usize,
    },
    PolicyDefined,
    PolicyDeleted,
    /// The cluster's live settings have changed.
    SettingsChanged,
    /// The node command succeeded. Carries the table's current revision.
    NodesChanged(NodesRevision),
    /// The ring command succeeded.
    RingChanged {
        /// The new topology version.
        version: u64,
    },
    /// The candidate holds the lease.
    LeaseGranted(FenceToken),
    /// Another node holds the lease; nothing changed.
    LeaseHeld {
        holder: NodeId,
    },
    /// The candidate no longer holds the lease with that fence token.
    LeaseReleased,
    FlagEnabled,
    TierChanged {
        /// The epoch after the change.
        epoch: u64,
    },
    /// The effective version from the next entry on.
    Upgraded(Version),
    /// Nothing changed.
    Refused(Refusal),
}

/// Why a command was refused. A refused command changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Refusal {
    /// The command does not exist at the effective version, or the entry is too short.
    #[error("unknown_command")]
    UnknownCommand,
    /// A known command whose arguments do not decode.
    #[error("invalid_command")]
    InvalidCommand,
    /// The index was applied before.
    #[error("already_applied")]
    AlreadyApplied,
    /// The Raft group runs a version that this build does not support, so this member has stopped applying
    /// entries.
    #[error("later_version")]
    UnsupportedVersion,
    #[error("invalid_username")]
    InvalidUserName,
    /// A user with that name already exists.
    #[error("user_exists")]
    UserExists,
    #[error("user_not_found")]
    NoSuchUser,
    /// The SCRAM verifier comes from the user's password, so deleting it alone would leave that valid.
    #[error("derived_verifier")]
    DerivedVerifier,
    /// Single sign-on created the account, so it can have no credential.
    #[error("sign_on_account")]
    SignOnAccount,
    /// The change would lock out the last administrator.
    #[error("last_administrator")]
    LastAdministrator,
    /// The user limit has been reached.
    #[error("too_many_users")]
    TooManyUsers,
    /// A pattern that no topic name can match.
    #[error("invalid_acl")]
    InvalidPattern,
    /// The ACL table is full.
    #[error("too_many_grants")]
    TooManyGrants,
    #[error("invalid_address")]
    InvalidAddress,
    /// The policy's name or settings are invalid.
    #[error("invalid_policy")]
    InvalidPolicy,
    #[error("no_such_policy")]
    NoSuchPolicy,
    /// The policy limit has been reached.
    #[error("too_many_policies")]
    TooManyPolicies,
    /// The cluster cannot have these settings.
    #[error("invalid_settings")]
    InvalidSettings,
    /// The node's name, address or attributes are invalid.
    #[error("invalid_node")]
    InvalidNode,
    /// A node with that id already exists.
    #[error("node_exists")]
    NodeExists,
    /// Another node has that name.
    #[error("node_name_taken")]
    NodeNameTaken,
    /// Another node has that Kafka broker id.
    #[error("broker_id_taken")]
    BrokerIdTaken,
    /// The node was removed; its id is not used again.
    #[error("node_removed")]
    NodeRemoved,
    #[error("no_such_node")]
    NoSuchNode,
    /// The limit on current nodes, or on current plus removed nodes, has been reached.
    #[error("too_many_nodes")]
    TooManyNodes,
    /// The node table, the user or the state of tiered storage changed since it was read.
    #[error("stale_revision")]
    StaleRevision,
    /// A newer incarnation of the node has registered.
    #[error("stale_incarnation")]
    StaleIncarnation,
    /// No other active node could take over this node's data.
    #[error("last_node")]
    LastNode,
    /// The node is not draining, or is still a member of a vnode.
    #[error("not_drained")]
    NotDrained,
    #[error("already_seeded")]
    AlreadySeeded,
    /// There is no ring yet.
    #[error("no_topology")]
    NoTopology,
    /// The topology changed since it was read.
    #[error("stale_ring")]
    StaleRing,
    /// The fence token is not that of the latest lease.
    #[error("stale_fence")]
    StaleFence,
    /// Another ring change is in progress.
    #[error("change_pending")]
    ChangePending,
    /// No ring change is in progress.
    #[error("nothing_pending")]
    NothingPending,
    /// Another vnode has that token.
    #[error("token_taken")]
    TokenTaken,
    #[error("no_such_vnode")]
    NoSuchVnode,
    /// A ring must have at least one vnode.
    #[error("last_vnode")]
    LastVnode,
    /// The vnode limit has been reached.
    #[error("too_many_vnodes")]
    TooManyVnodes,
    /// The member list is empty, too long, or has duplicates.
    #[error("invalid_replica_set")]
    InvalidReplicaSet,
    /// A flag name is invalid, or the list of flags is too long.
    #[error("invalid_flag")]
    InvalidFlag,
    /// A node's build does not support the flag.
    #[error("flag_unsupported")]
    FlagUnsupported,
    /// The command omits a node, or a node's capabilities have changed since they were observed.
    #[error("capabilities_changed")]
    CapabilitiesChanged,
    /// The flag limit has been reached.
    #[error("too_many_flags")]
    TooManyFlags,
}
