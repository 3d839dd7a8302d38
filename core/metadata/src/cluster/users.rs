//! The user table: credentials, global permissions and roles.
//!
//! A revision identifies one password of one user. Revisions come from a global counter, so a recreated user
//! has a higher revision than any session of the deleted one.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use types::{WallTime, limits};

use super::{Cluster, CreateUser, Refusal, Reply};

/// A user's name: 1 to 128 bytes of `A-Z a-z 0-9 . _ @ : / + -`, compared byte for byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserName(Arc<str>);

/// The text is not a valid user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a user name must have 1 to {} characters from A-Z a-z 0-9 . _ @ : / + -",
    limits::USER_NAME_BYTES_MAX
)]
pub struct InvalidUserName;

impl UserName {
    /// Validates an untrusted name.
    pub fn new(name: &[u8]) -> Result<Self, InvalidUserName> {
        let well_formed = !name.is_empty() && name.len() <= limits::USER_NAME_BYTES_MAX;
        if !well_formed || !name.iter().all(types::name::is_allowed_byte) {
            return Err(InvalidUserName);
        }
        let name = std::str::from_utf8(name).map_err(|_| InvalidUserName)?;
        Ok(Self(name.into()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name as a shared string, without copying.
    #[must_use]
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

impl Borrow<str> for UserName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A password hash as a PHC string. Redacted in `Debug` output.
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
        let well_formed = hash.first() == Some(&b'$') && hash.len() <= limits::PASSWORD_HASH_BYTES_MAX;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Read-only access.
    Viewer,
    /// Bind policies and run cluster operations.
    Operator,
    /// Manage users, ACLs and roles.
    Admin,
}

impl Role {
    /// Encodes `None` as 0.
    pub(super) fn to_byte(role: Option<Self>) -> u8 {
        match role {
            None => 0,
            Some(Self::Viewer) => 1,
            Some(Self::Operator) => 2,
            Some(Self::Admin) => 3,
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Option<Self>> {
        match byte {
            0 => Some(None),
            1 => Some(Some(Self::Viewer)),
            2 => Some(Some(Self::Operator)),
            3 => Some(Some(Self::Admin)),
            _ => None,
        }
    }
}

/// Identifies one password of one user. Revisions increase and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserRevision(pub u64);

/// A row of the user table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub hash: PasswordHash,
    /// Changes with the password.
    pub revision: UserRevision,
    /// Permissions on all topics.
    pub permissions: Permissions,
    /// The operator role, if any.
    pub role: Option<Role>,
    /// The proposer's clock.
    pub created_at: WallTime,
    /// The proposer's clock at the last change.
    pub updated_at: WallTime,
}

/// The user table and the revision counter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Users {
    by_name: BTreeMap<UserName, User>,
    pub(super) next_revision: UserRevision,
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

    fn allocate_revision(&mut self) -> UserRevision {
        let revision = self.next_revision;
        // A snapshot can hold any counter value, so saturate instead of overflowing.
        self.next_revision = UserRevision(revision.0.saturating_add(1));
        revision
    }
}

impl Cluster {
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
        let user = User { hash, revision, permissions, role, created_at: at, updated_at: at };
        self.users.insert(name, user);
        Ok(Reply::UserCreated { revision })
    }

    /// Also runs for an unknown user, because grants and lockouts can exist without one.
    pub(super) fn delete_user(&mut self, user: &Bytes) -> Reply {
        let user = UserName::new(user).ok();
        if let Some(name) = &user {
            self.users.by_name.remove(name);
            self.grants.remove_user(name.as_str());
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
        self.existing(&name)?;
        let revision = self.users.allocate_revision();
        let user = self.existing(&name)?;
        (user.hash, user.revision, user.updated_at) = (hash, revision, at);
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
        role: Option<Role>,
        at: WallTime,
    ) -> Result<Reply, Refusal> {
        let name = UserName::new(user).map_err(|_| Refusal::NoSuchUser)?;
        let user = self.existing(&name)?;
        (user.role, user.updated_at) = (role, at);
        Ok(Reply::UserChanged)
    }

    fn existing(&mut self, name: &UserName) -> Result<&mut User, Refusal> {
        self.users.by_name.get_mut(name).ok_or(Refusal::NoSuchUser)
    }
}
