//! The user table: credentials, global permissions and roles.
//!
//! A revision identifies one password of one user. Revisions come from a global counter, so a recreated user
//! has a higher revision than any session of the deleted one.
//!
//! A login needs the current revision. An open connection may have an older one, if Kafka's API has only replaced
//! its own credentials since.

use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use types::codec::{self, Codec, Format, Reader, Writer};
use types::collections::SortedMap;
use types::{WallTime, limits};

use super::scram::{Mechanism, SEPARATOR, without_verifiers};
use super::text::text;
use super::{Cluster, CreateUser, Refusal, Reply};

const DELETED_USERS_MAX: usize = 4096;

text! {
    /// A user's name: 1 to 512 bytes of UTF-8 without control characters, compared byte for byte. `*` is not a
    /// name, because a grant to it would look like Kafka's wildcard.
    UserName,
    InvalidUserName(
        "a user name must have 1 to {} bytes of UTF-8 without control characters", limits::USER_NAME_BYTES_MAX
    ),
    |name| (1..=limits::USER_NAME_BYTES_MAX).contains(&name.len())
        && !name.chars().any(char::is_control)
        && name != "*"
}

impl UserName {
    /// Whether a new user may have this name. URL paths drop `.` and `..`.
    #[must_use]
    pub fn is_creatable(name: &[u8]) -> bool {
        Self::new(name).is_ok() && name != b"." && name != b".."
    }

    /// The name as a shared string, without copying.
    #[must_use]
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

/// A password hash as a PHC string, followed by any [SCRAM verifiers](super::scram). Redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash(Arc<str>);

/// The text is not an acceptable PHC string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a password hash must start with $ and have at most {} printable bytes",
    limits::PASSWORD_HASH_BYTES_MAX
)]
pub struct InvalidPasswordHash;

impl PasswordHash {
    /// Checks the prefix, length and character set. The password verifier parses the contents.
    pub fn new(hash: &[u8]) -> Result<Self, InvalidPasswordHash> {
        let mut parts = hash.splitn(1 + Mechanism::ALL.len(), |byte| char::from(*byte) == SEPARATOR);
        let well_formed =
            hash.first() == Some(&b'$') && parts.all(|it| it.len() <= limits::PASSWORD_HASH_BYTES_MAX);
        if !well_formed || !hash.iter().all(u8::is_ascii_graphic) {
            return Err(InvalidPasswordHash);
        }
        let hash = std::str::from_utf8(hash).map_err(|_| InvalidPasswordHash)?;
        Ok(Self(hash.into()))
    }

    /// The PHC string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The PHC string, without copying.
    #[must_use]
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

types::encode_as!(PasswordHash => blob, |hash| hash.0.as_bytes(), |bytes| Self::new(&bytes).ok());

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

/// A user's permissions on all topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// Allows every operation.
    pub admin: bool,
    /// Create topics and append records.
    pub produce: bool,
    /// Read records and commit positions.
    pub consume: bool,
}

types::encode_as!(Permissions => u8, |permissions| permissions.bits(), Self::from_bits);

impl Permissions {
    pub(super) fn bits(self) -> u8 {
        u8::from(self.admin) | u8::from(self.produce) << 1 | u8::from(self.consume) << 2
    }

    pub(super) fn from_bits(bits: u8) -> Option<Self> {
        let has = |bit: u8| bits & (1 << bit) != 0;
        (bits < 8).then(|| Self { admin: has(0), produce: has(1), consume: has(2) })
    }
}

/// A user's role on the operator endpoints. Each role includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum Role {
    /// Read-only access.
    Viewer = 1,
    /// Bind policies and run cluster operations.
    Operator = 2,
    /// Manage users, ACLs and roles.
    Admin = 3,
}

/// A role's tag, or 0 for none.
pub(super) struct OptionalRole;

impl Format<Option<Role>> for OptionalRole {
    const BYTES_MIN: usize = Role::BYTES_MIN;

    fn encode_to(role: &Option<Role>, out: &mut impl Writer) {
        role.map_or(0, |role| role as u8).encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Option<Role>> {
        if reader.rest().starts_with(&[0]) { reader.u8().map(|_| None) } else { reader.read().map(Some) }
    }
}

/// Identifies one password of one user. Revisions increase and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct UserRevision(pub u64);

/// A row of the user table.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct User {
    pub hash: PasswordHash,
    /// Changes with the password.
    pub revision: UserRevision,
    /// Permissions on all topics.
    pub permissions: Permissions,
    /// The operator role, if any.
    #[codec(with = OptionalRole)]
    pub role: Option<Role>,
    /// The proposer's clock.
    pub created_at: WallTime,
    /// The proposer's clock at the last change.
    pub updated_at: WallTime,
    /// The hash before the last change. A client that still sends that password must not cause a lockout.
    pub previous_hash: Option<PasswordHash>,
}

impl User {
    /// Stands in for the row of a principal that has no account.
    #[must_use]
    pub fn without_rights() -> &'static Self {
        static ROW: LazyLock<User> = LazyLock::new(|| User {
            hash: PasswordHash("$".into()),
            revision: UserRevision::default(),
            permissions: Permissions::default(),
            role: None,
            created_at: WallTime(0),
            updated_at: WallTime(0),
            previous_hash: None,
        });
        &ROW
    }
}

/// The user table and the revision counter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Users {
    pub(super) next_revision: UserRevision,
    #[codec(len = ..=limits::USERS_MAX)]
    by_name: SortedMap<UserName, User>,
    /// For the users with valid sessions of earlier revisions, the first of those. Empty before machine version 6.
    #[codec(len = ..=limits::USERS_MAX, trailing)]
    pub(super) sessions_from: SortedMap<UserName, UserRevision>,
}

impl Users {
    pub(super) fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name)
    }

    /// Sorted bytewise by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&UserName, &User)> {
        self.by_name.iter()
    }

    /// The users from `start` on, sorted bytewise by name.
    pub(super) fn iter_from(&self, start: Bound<&str>) -> impl Iterator<Item = (&UserName, &User)> {
        self.by_name.range::<str, _>((start, Bound::Unbounded))
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn insert(&mut self, name: UserName, user: User) {
        self.by_name.insert(name, user);
    }

    /// Gives the user a new revision, and leaves the existing sessions valid.
    pub(super) fn keep_sessions(&mut self, name: &UserName) -> Result<UserRevision, Refusal> {
        let current = self.get(name.as_str()).ok_or(Refusal::NoSuchUser)?.revision;
        let first = self.sessions_from.get(name).copied().unwrap_or(current);
        let revision = self.revoke_sessions(name)?;
        self.sessions_from.insert(name.clone(), first);
        Ok(revision)
    }

    /// Gives the user a new revision, which no existing session has.
    pub(super) fn revoke_sessions(&mut self, name: &UserName) -> Result<UserRevision, Refusal> {
        let revision = self.next_revision;
        self.by_name.get_mut(name).ok_or(Refusal::NoSuchUser)?.revision = revision;
        self.sessions_from.remove(name);
        Ok(self.allocate_revision())
    }

    fn allocate_revision(&mut self) -> UserRevision {
        let revision = self.next_revision;
        // A snapshot can hold any counter value, so saturate instead of overflowing.
        self.next_revision = UserRevision(revision.0.saturating_add(1));
        revision
    }
}

/// Keeps a restart from creating a deleted default user again. A full table forgets the user that was created
/// last, because default users are among the first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct DeletedUsers {
    #[codec(len = ..=DELETED_USERS_MAX)]
    created_at: SortedMap<UserName, WallTime>,
}

impl DeletedUsers {
    fn insert(&mut self, name: UserName, created_at: WallTime) {
        self.created_at.insert(name, created_at);
        if self.created_at.len() > DELETED_USERS_MAX {
            let newest = self.created_at.iter().max_by_key(|(_, at)| **at).map(|(name, _)| name.clone());
            self.created_at.remove(&newest.expect("the table is full"));
        }
    }
}

impl Cluster {
    /// Whether a user of this name was deleted, and not created since.
    #[must_use]
    pub fn is_user_deleted(&self, name: &str) -> bool {
        self.deleted_users.created_at.contains_key(name)
    }

    /// The user, if a session that began at `revision` is still valid.
    #[must_use]
    pub fn user_of_session(&self, name: &str, revision: UserRevision) -> Option<&User> {
        let user = self.users.get(name)?;
        let first = self.users.sessions_from.get(name).copied().unwrap_or(user.revision);
        (first..=user.revision).contains(&revision).then_some(user)
    }

    pub(super) fn create_user(&mut self, create: CreateUser) -> Result<Reply, Refusal> {
        let name = UserName::new(&create.user).map_err(|_| Refusal::InvalidUserName)?;
        if self.users.get(name.as_str()).is_some() {
            return Err(Refusal::UserExists);
        }
        if self.users.len() >= limits::USERS_MAX {
            return Err(Refusal::TooManyUsers);
        }
        let revision = self.users.allocate_revision();
        let CreateUser { hash, permissions, role, at, .. } = create;
        let user =
            User { hash, revision, permissions, role, created_at: at, updated_at: at, previous_hash: None };
        self.deleted_users.created_at.remove(&name);
        self.users.insert(name, user);
        Ok(Reply::UserCreated { revision })
    }

    /// Also runs for an unknown user, because grants and lockouts can exist without one.
    pub(super) fn delete_user(&mut self, user: &Bytes) -> Reply {
        let user = UserName::new(user).ok();
        if let Some(name) = &user {
            if let Some(row) = self.users.by_name.remove(name) {
                self.deleted_users.insert(name.clone(), row.created_at);
            }
            self.users.sessions_from.remove(name);
            self.rules.remove_user(name.as_str());
            self.lockouts.clear(name, None);
        }
        Reply::UserDeleted { user, revision: self.users.next_revision }
    }

    pub(super) fn change_password(
        &mut self,
        user: &Bytes,
        hash: PasswordHash,
        at: WallTime,
    ) -> Result<Reply, Refusal> {
        let name = UserName::new(user).map_err(|_| Refusal::NoSuchUser)?;
        let revision = self.users.revoke_sessions(&name)?;
        let user = self.existing(&name)?;
        // Verifiers keep their salt, so they show whether the same password is set again.
        let verifier = Mechanism::Sha512.verifier(hash.as_str());
        let is_repeated = verifier.is_some() && verifier == Mechanism::Sha512.verifier(user.hash.as_str());
        if !is_repeated && without_verifiers(user.hash.as_str()) != without_verifiers(hash.as_str()) {
            user.previous_hash = Some(user.hash.clone());
        }
        user.hash = hash;
        user.updated_at = at;
        Ok(Reply::PasswordChanged { user: name, revision })
    }

    pub(super) fn set_permissions(
        &mut self,
        user: &Bytes,
        permissions: Permissions,
        at: WallTime,
    ) -> Result<Reply, Refusal> {
        let name = UserName::new(user).map_err(|_| Refusal::NoSuchUser)?;
        let user = self.existing(&name)?;
        (user.permissions, user.updated_at) = (permissions, at);
        Ok(Reply::UserChanged)
    }

    pub(super) fn set_role(
        &mut self,
        user: &Bytes,
        revision: Option<u64>,
        role: Option<Role>,
        at: WallTime,
    ) -> Result<Reply, Refusal> {
        let name = UserName::new(user).map_err(|_| Refusal::NoSuchUser)?;
        let user = self.existing(&name)?;
        if revision.is_some_and(|revision| revision != user.revision.0) {
            return Err(Refusal::StaleRevision);
        }
        (user.role, user.updated_at) = (role, at);
        Ok(Reply::UserChanged)
    }

    pub(super) fn existing(&mut self, name: &UserName) -> Result<&mut User, Refusal> {
        self.users.by_name.get_mut(name).ok_or(Refusal::NoSuchUser)
    }
}
