//! Commands of the cluster state machine and their canonical encoding.
//!
//! Names, addresses and patterns are carried unvalidated, as the client sent them. `apply` refuses invalid
//! ones identically on every member. Values that the broker itself produces (hashes, lockout rules,
//! permissions) are validated when decoded.

pub(super) mod control;

use std::num::NonZeroU32;

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Reader, Writer};
use types::{FenceToken, NodeId, RaftIndex, WallTime};

use super::{
    AcquireLease, AddNode, ChangeNode, ChangeRing, EnableFlag, LockoutRules, Operation, PasswordHash,
    Permissions, Policy, Refusal, Role, SetNode, Setting,
};
use crate::machine::{Envelope, Version};

const CREATE_USER: u16 = 1;
const DELETE_USER: u16 = 2;
const CHANGE_PASSWORD: u16 = 3;
const SET_PERMISSIONS: u16 = 4;
const SET_ROLE: u16 = 5;
const GRANT: u16 = 16;
const REVOKE: u16 = 17;
const RECORD_FAILURE: u16 = 32;
const RECORD_SUCCESS: u16 = 33;
const UNLOCK: u16 = 34;
const EXPIRE_LOCKOUTS: u16 = 35;
const DEFINE_POLICY: u16 = 48;
const DELETE_POLICY: u16 = 49;
const RETIRE_POLICY: u16 = 50;
const PURGE_POLICY: u16 = 51;
const UPGRADE: u16 = 64;
const NOOP: u16 = 65;
const ADD_NODE: u16 = 80;
const SET_NODE: u16 = 81;
const DRAIN_NODE: u16 = 82;
const UNDRAIN_NODE: u16 = 83;
const REMOVE_NODE: u16 = 84;
const SEED_RING: u16 = 96;
const CHANGE_RING: u16 = 97;
const ACQUIRE_LEASE: u16 = 112;
const RELEASE_LEASE: u16 = 113;
const ENABLE_FLAG: u16 = 128;

/// A command in the cluster Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a user.
    CreateUser(CreateUser),
    /// Deletes a user with its grants and lockouts. Succeeds even if the user does not exist.
    DeleteUser { user: Bytes },
    /// Sets a user's password and assigns a new revision.
    ChangePassword {
        user: Bytes,
        hash: PasswordHash,
        /// The proposer's clock.
        at: WallTime,
    },
    /// Replaces a user's global permissions.
    SetPermissions {
        user: Bytes,
        permissions: Permissions,
        /// The proposer's clock.
        at: WallTime,
    },
    /// Sets a user's operator role.
    SetRole {
        user: Bytes,
        /// `None` clears the role.
        role: Option<Role>,
        /// The proposer's clock.
        at: WallTime,
    },
    /// Adds an ACL grant. Idempotent.
    Grant(Grant),
    /// Removes an ACL grant. Idempotent.
    Revoke(Grant),
    /// Counts a failed login.
    RecordFailure {
        attempt: Attempt,
        /// The proposer's configuration.
        rules: LockoutRules,
    },
    /// Clears the failure count for a user and client address after a successful login.
    RecordSuccess { user: Bytes, address: Bytes },
    /// Clears a user's lockouts at an administrator's request.
    Unlock {
        user: Bytes,
        /// `None` clears all addresses.
        address: Option<Bytes>,
    },
    /// Removes the lockout entries that have expired by `at`.
    ExpireLockouts {
        /// The proposer's clock.
        at: WallTime,
    },
    /// Creates or replaces a storage policy.
    DefinePolicy { name: Bytes, policy: Policy },
    /// Deletes a storage policy. Topics may still be bound to its name.
    DeletePolicy { name: Bytes },
    /// Hides a storage policy and closes it to new bindings. Defining it again undoes this.
    RetirePolicy { name: Bytes },
    /// Deletes a storage policy, provided that it has stayed retired since that log index.
    PurgePolicy { name: Bytes, retired_at: RaftIndex },
    /// Adds a node in the joining state. The node must then register itself with `SetNode`.
    AddNode(AddNode),
    /// Records a node's addresses, attributes and supported flags. Proposed by that node.
    SetNode(SetNode),
    /// Stops placing new replicas on a node. Idempotent.
    DrainNode(ChangeNode),
    /// Cancels a drain.
    UndrainNode(ChangeNode),
    /// Removes a node permanently.
    RemoveNode {
        change: ChangeNode,
        /// Remove the node even if it is not drained. For dead nodes.
        force: bool,
    },
    /// Creates the initial ring.
    SeedRing {
        /// One member list per vnode, preferred leader first.
        placements: Vec<Vec<NodeId>>,
    },
    /// Starts or finishes a ring change, or updates a vnode's placement.
    ChangeRing(ChangeRing),
    /// Acquires or renews the lease.
    AcquireLease(AcquireLease),
    /// Releases the lease if `candidate` holds it with `fence`. Otherwise a no-op.
    ReleaseLease { candidate: NodeId, fence: FenceToken },
    /// Enables a feature flag permanently. Idempotent.
    EnableFlag(EnableFlag),
    /// Changes nothing, and is refused below `version`, which must be at least 2. Tests the version gate.
    Noop { version: Version },
    /// Raises the effective version; a lower one changes nothing.
    Upgrade {
        /// A version that every member of the Raft group supports.
        to: Version,
    },
}

/// Arguments of [`Command::CreateUser`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateUser {
    pub user: Bytes,
    pub hash: PasswordHash,
    /// Permissions on all topics; may be empty.
    pub permissions: Permissions,
    /// The operator role, if any.
    pub role: Option<Role>,
    /// The proposer's clock.
    pub at: WallTime,
}

/// An ACL grant. Neither the user nor a matching topic has to exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub user: Bytes,
    pub operation: Operation,
    pub pattern: Bytes,
}

/// A failed login attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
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
        Envelope::write_header(self.version(), self.kind(), &mut out);
        match self {
            Self::CreateUser(create) => {
                out.put_blob(&create.user);
                put_hash(&mut out, &create.hash);
                out.put_u8(create.permissions.bits());
                out.put_u8(Role::to_byte(create.role));
                out.put_u64(create.at.0);
            }
            Self::DeleteUser { user } => out.put_blob(user),
            Self::ChangePassword { user, hash, at } => {
                out.put_blob(user);
                put_hash(&mut out, hash);
                out.put_u64(at.0);
            }
            Self::SetPermissions { user, permissions, at } => {
                out.put_blob(user);
                out.put_u8(permissions.bits());
                out.put_u64(at.0);
            }
            Self::SetRole { user, role, at } => {
                out.put_blob(user);
                out.put_u8(Role::to_byte(*role));
                out.put_u64(at.0);
            }
            Self::Grant(grant) | Self::Revoke(grant) => {
                out.put_blob(&grant.user);
                out.put_u8(grant.operation.to_byte());
                out.put_blob(&grant.pattern);
            }
            Self::RecordFailure { attempt, rules } => {
                out.put_blob(&attempt.user);
                out.put_blob(&attempt.address);
                out.put_u64(attempt.at.0);
                put_rules(&mut out, *rules);
            }
            Self::RecordSuccess { user, address } => {
                out.put_blob(user);
                out.put_blob(address);
            }
            Self::Unlock { user, address } => {
                out.put_blob(user);
                out.put_opt_blob(address.as_deref());
            }
            Self::ExpireLockouts { at } => out.put_u64(at.0),
            Self::DefinePolicy { name, policy } => {
                out.put_blob(name);
                put_policy(&mut out, policy);
                if policy.is_extended() {
                    put_policy_extension(&mut out, policy);
                }
            }
            Self::PurgePolicy { name, retired_at } => {
                out.put_blob(name);
                out.put_u64(retired_at.0);
            }
            Self::DeletePolicy { name } | Self::RetirePolicy { name } => out.put_blob(name),
            Self::AddNode(add) => control::put_add_node(&mut out, add),
            Self::SetNode(set) => control::put_set_node(&mut out, set),
            Self::DrainNode(change) | Self::UndrainNode(change) => {
                control::put_change_node(&mut out, *change);
            }
            Self::RemoveNode { change, force } => {
                control::put_change_node(&mut out, *change);
                out.put_bool(*force);
            }
            Self::SeedRing { placements } => control::put_seed_ring(&mut out, placements),
            Self::ChangeRing(change) => control::put_change_ring(&mut out, change),
            Self::AcquireLease(acquire) => control::put_acquire_lease(&mut out, *acquire),
            Self::ReleaseLease { candidate, fence } => {
                out.put_u128(candidate.0);
                out.put_u64(fence.0);
            }
            Self::EnableFlag(enable) => control::put_enable_flag(&mut out, enable),
            Self::Upgrade { to } => out.put_u16(to.0),
            Self::Noop { .. } => {}
        }
        out.freeze()
    }

    fn kind(&self) -> u16 {
        match self {
            Self::CreateUser(_) => CREATE_USER,
            Self::DeleteUser { .. } => DELETE_USER,
            Self::ChangePassword { .. } => CHANGE_PASSWORD,
            Self::SetPermissions { .. } => SET_PERMISSIONS,
            Self::SetRole { .. } => SET_ROLE,
            Self::Grant(_) => GRANT,
            Self::Revoke(_) => REVOKE,
            Self::RecordFailure { .. } => RECORD_FAILURE,
            Self::RecordSuccess { .. } => RECORD_SUCCESS,
            Self::Unlock { .. } => UNLOCK,
            Self::ExpireLockouts { .. } => EXPIRE_LOCKOUTS,
            Self::DefinePolicy { .. } => DEFINE_POLICY,
            Self::DeletePolicy { .. } => DELETE_POLICY,
            Self::RetirePolicy { .. } => RETIRE_POLICY,
            Self::PurgePolicy { .. } => PURGE_POLICY,
            Self::AddNode(_) => ADD_NODE,
            Self::SetNode(_) => SET_NODE,
            Self::DrainNode(_) => DRAIN_NODE,
            Self::UndrainNode(_) => UNDRAIN_NODE,
            Self::RemoveNode { .. } => REMOVE_NODE,
            Self::SeedRing { .. } => SEED_RING,
            Self::ChangeRing(_) => CHANGE_RING,
            Self::AcquireLease(_) => ACQUIRE_LEASE,
            Self::ReleaseLease { .. } => RELEASE_LEASE,
            Self::EnableFlag(_) => ENABLE_FLAG,
            Self::Upgrade { .. } => UPGRADE,
            Self::Noop { .. } => NOOP,
        }
    }

    /// The machine version that introduced the command.
    #[must_use]
    pub fn version(&self) -> Version {
        match self {
            Self::DefinePolicy { policy, .. } if policy.is_extended() => Version(2),
            Self::RetirePolicy { .. } | Self::PurgePolicy { .. } => Version(2),
            Self::Grant(grant) | Self::Revoke(grant) if grant.operation == Operation::Group => Version(2),
            Self::Noop { version } => *version,
            _ => Version(1),
        }
    }

    /// Decodes the command in an envelope that passed the version gate.
    pub(super) fn decode(envelope: Envelope) -> Result<Self, Refusal> {
        let mut reader = Reader::new(envelope.body);
        let command = match (envelope.version.0, envelope.kind) {
            (1, CREATE_USER) => create_user(&mut reader),
            (1, DELETE_USER) => reader.blob().map(|user| Self::DeleteUser { user }),
            (1, CHANGE_PASSWORD) => change_password(&mut reader),
            (1, SET_PERMISSIONS) => set_permissions(&mut reader),
            (1, SET_ROLE) => set_role(&mut reader),
            (1 | 2, GRANT) => grant(&mut reader).map(Self::Grant),
            (1 | 2, REVOKE) => grant(&mut reader).map(Self::Revoke),
            (1, RECORD_FAILURE) => record_failure(&mut reader),
            (1, RECORD_SUCCESS) => record_success(&mut reader),
            (1, UNLOCK) => unlock(&mut reader),
            (1, EXPIRE_LOCKOUTS) => wall_time(&mut reader).map(|at| Self::ExpireLockouts { at }),
            (1, DEFINE_POLICY) => define_policy(&mut reader),
            (1, DELETE_POLICY) => reader.blob().map(|name| Self::DeletePolicy { name }),
            (2, DEFINE_POLICY) => define_extended_policy(&mut reader),
            (2, RETIRE_POLICY) => reader.blob().map(|name| Self::RetirePolicy { name }),
            (2, PURGE_POLICY) => purge_policy(&mut reader),
            (1, ADD_NODE) => control::add_node(&mut reader),
            (1, SET_NODE) => control::set_node(&mut reader),
            (1, DRAIN_NODE) => control::change_node(&mut reader).map(Self::DrainNode),
            (1, UNDRAIN_NODE) => control::change_node(&mut reader).map(Self::UndrainNode),
            (1, REMOVE_NODE) => control::remove_node(&mut reader),
            (1, SEED_RING) => control::seed_ring(&mut reader),
            (1, CHANGE_RING) => control::change_ring(&mut reader),
            (1, ACQUIRE_LEASE) => control::acquire_lease(&mut reader),
            (1, RELEASE_LEASE) => control::release_lease(&mut reader),
            (1, ENABLE_FLAG) => control::enable_flag(&mut reader),
            (1, UPGRADE) => reader.u16().map(|to| Self::Upgrade { to: Version(to) }),
            (2.., NOOP) => Ok(Self::Noop { version: envelope.version }),
            (_, _) => return Err(Refusal::UnknownCommand),
        };
        let command = command.map_err(|_| Refusal::InvalidCommand)?;
        reader.finish().map_err(|_| Refusal::InvalidCommand)?;
        // A newer argument under an older version would pass the gate, and older builds cannot decode it.
        if command.version() != envelope.version {
            return Err(Refusal::InvalidCommand);
        }
        Ok(command)
    }
}

fn create_user(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    let hash = hash(reader)?;
    let permissions = permissions(reader)?;
    let role = role(reader)?;
    Ok(Command::CreateUser(CreateUser { user, hash, permissions, role, at: wall_time(reader)? }))
}

fn change_password(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    let hash = hash(reader)?;
    Ok(Command::ChangePassword { user, hash, at: wall_time(reader)? })
}

fn set_permissions(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    let permissions = permissions(reader)?;
    Ok(Command::SetPermissions { user, permissions, at: wall_time(reader)? })
}

fn set_role(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    let role = role(reader)?;
    Ok(Command::SetRole { user, role, at: wall_time(reader)? })
}

fn grant(reader: &mut Reader) -> Result<Grant, codec::Error> {
    let user = reader.blob()?;
    let operation = operation(reader)?;
    Ok(Grant { user, operation, pattern: reader.blob()? })
}

fn record_failure(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    let address = reader.blob()?;
    let attempt = Attempt { user, address, at: wall_time(reader)? };
    Ok(Command::RecordFailure { attempt, rules: rules(reader)? })
}

fn record_success(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    Ok(Command::RecordSuccess { user, address: reader.blob()? })
}

fn unlock(reader: &mut Reader) -> Result<Command, codec::Error> {
    let user = reader.blob()?;
    Ok(Command::Unlock { user, address: reader.opt_blob()? })
}

fn define_extended_policy(reader: &mut Reader) -> Result<Command, codec::Error> {
    let (name, base) = (reader.blob()?, policy(reader)?);
    let policy = Some(extend_policy(reader, base)?).filter(Policy::is_extended);
    Ok(Command::DefinePolicy { name, policy: policy.ok_or(codec::Error::Invalid("a policy extension"))? })
}

fn purge_policy(reader: &mut Reader) -> Result<Command, codec::Error> {
    Ok(Command::PurgePolicy { name: reader.blob()?, retired_at: RaftIndex(reader.u64()?) })
}

fn define_policy(reader: &mut Reader) -> Result<Command, codec::Error> {
    let name = reader.blob()?;
    Ok(Command::DefinePolicy { name, policy: policy(reader)? })
}

pub(super) fn wall_time(reader: &mut Reader) -> Result<WallTime, codec::Error> {
    reader.u64().map(WallTime)
}

pub(super) fn hash(reader: &mut Reader) -> Result<PasswordHash, codec::Error> {
    PasswordHash::new(&reader.blob()?).map_err(|_| codec::Error::Invalid("a password hash"))
}

pub(super) fn permissions(reader: &mut Reader) -> Result<Permissions, codec::Error> {
    Permissions::from_bits(reader.u8()?).ok_or(codec::Error::Invalid("a set of permissions"))
}

pub(super) fn role(reader: &mut Reader) -> Result<Option<Role>, codec::Error> {
    Role::from_byte(reader.u8()?).ok_or(codec::Error::Invalid("a role"))
}

pub(super) fn operation(reader: &mut Reader) -> Result<Operation, codec::Error> {
    Operation::from_byte(reader.u8()?).ok_or(codec::Error::Invalid("an operation"))
}

fn rules(reader: &mut Reader) -> Result<LockoutRules, codec::Error> {
    let attempts_max = NonZeroU32::new(reader.u32()?).ok_or(codec::Error::Invalid("a number of attempts"))?;
    let duration_ms = reader.u64()?;
    let progressive = reader.bool()?;
    Ok(LockoutRules { attempts_max, duration_ms, progressive, retention_ms: reader.u64()? })
}

pub(super) fn policy(reader: &mut Reader) -> Result<Policy, codec::Error> {
    let age_ms_max = setting(reader, Reader::u64)?;
    let bytes_max = setting(reader, Reader::u64)?;
    let read_age_ms_max = setting(reader, Reader::u64)?;
    let unread_age_ms_max = setting(reader, Reader::u64)?;
    let spread_by = setting(reader, Reader::blob)?;
    let auto_split = setting(reader, Reader::bool)?;
    Ok(Policy {
        age_ms_max,
        bytes_max,
        read_age_ms_max,
        unread_age_ms_max,
        spread_by,
        auto_split,
        ..Policy::default()
    })
}

/// Reads the settings that machine version 2 added.
pub(super) fn extend_policy(reader: &mut Reader, base: Policy) -> Result<Policy, codec::Error> {
    let selector = |reader: &mut Reader| {
        let text = reader.blob()?;
        std::str::from_utf8(&text)
            .ok()
            .and_then(|text| text.parse().ok())
            .ok_or(codec::Error::Invalid("a selector"))
    };
    let topic_bytes_max = setting(reader, Reader::u64)?;
    let placement = Box::new(super::Constraints {
        replicas: setting(reader, Reader::u8)?,
        min_domains: setting(reader, Reader::u8)?,
        max_skew: setting(reader, Reader::u8)?,
        require: setting(reader, selector)?,
        prefer: setting(reader, selector)?,
        strict_domains: setting(reader, Reader::bool)?,
    });
    Ok(Policy { topic_bytes_max, placement, ..base })
}

fn setting<T>(
    reader: &mut Reader,
    value: impl FnOnce(&mut Reader) -> Result<T, codec::Error>,
) -> Result<Setting<T>, codec::Error> {
    match reader.u8()? {
        0 => Ok(Setting::Inherit),
        1 => Ok(Setting::Off),
        2 => value(reader).map(Setting::Value),
        _ => Err(codec::Error::Invalid("a setting")),
    }
}

pub(super) fn put_hash(out: &mut BytesMut, hash: &PasswordHash) {
    out.put_blob(hash.as_str().as_bytes());
}

fn put_rules(out: &mut BytesMut, rules: LockoutRules) {
    out.put_u32(rules.attempts_max.get());
    out.put_u64(rules.duration_ms);
    out.put_bool(rules.progressive);
    out.put_u64(rules.retention_ms);
}

pub(super) fn put_policy(out: &mut BytesMut, policy: &Policy) {
    put_setting(out, &policy.age_ms_max, |out, ms| out.put_u64(*ms));
    put_setting(out, &policy.bytes_max, |out, bytes| out.put_u64(*bytes));
    put_setting(out, &policy.read_age_ms_max, |out, ms| out.put_u64(*ms));
    put_setting(out, &policy.unread_age_ms_max, |out, ms| out.put_u64(*ms));
    put_setting(out, &policy.spread_by, |out, key| out.put_blob(key));
    put_setting(out, &policy.auto_split, |out, on| out.put_bool(*on));
}

pub(super) fn put_policy_extension(out: &mut BytesMut, Policy { topic_bytes_max, placement, .. }: &Policy) {
    put_setting(out, topic_bytes_max, |out, bytes| out.put_u64(*bytes));
    for count in [&placement.replicas, &placement.min_domains, &placement.max_skew] {
        put_setting(out, count, |out, count| out.put_u8(*count));
    }
    for selector in [&placement.require, &placement.prefer] {
        put_setting(out, selector, |out, selector| out.put_blob(selector.to_string().as_bytes()));
    }
    put_setting(out, &placement.strict_domains, |out, on| out.put_bool(*on));
}

fn put_setting<T>(out: &mut BytesMut, setting: &Setting<T>, value: impl FnOnce(&mut BytesMut, &T)) {
    match setting {
        Setting::Inherit => out.put_u8(0),
        Setting::Off => out.put_u8(1),
        Setting::Value(set) => {
            out.put_u8(2);
            value(out, set);
        }
    }
}
