//! Who can manage users, and the check that keeps the last of them.

use std::sync::Arc;

use bytes::Bytes;
use types::acl::{Operation, Resource, Rule};
use types::collections::SortedSet;
use types::{Codec, WallTime};

use super::scram::{self, Changes};
use super::users::OptionalRole;
use super::{Cluster, Command, Permissions, Refusal, Role, Rules, User, UserName};

/// A change that could lock an administrator out. Each has the effect of the [`Command`] of its name.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum AccessChange {
    DeleteUser {
        user: Bytes,
    } = 0,
    SetPermissions {
        user: Bytes,
        permissions: Permissions,
        at: WallTime,
    } = 1,
    SetRole {
        user: Bytes,
        #[codec(with = OptionalRole)]
        role: Option<Role>,
        at: WallTime,
    } = 2,
    SetCredentials {
        user: Bytes,
        changes: Changes,
        at: WallTime,
    } = 3,
    AddRules(Vec<Rule>) = 4,
}

impl AccessChange {
    /// The command that makes the change even if it leaves no administrator.
    #[must_use]
    pub fn unchecked(self) -> Command {
        match self {
            Self::DeleteUser { user } => Command::DeleteUser { user },
            Self::SetPermissions { user, permissions, at } => {
                Command::SetPermissions { user, permissions, at }
            }
            Self::SetRole { user, role, at } => Command::SetRole { user, role, at },
            Self::SetCredentials { user, changes, at } => Command::SetCredentials { user, changes, at },
            Self::AddRules(rules) => Command::AddRules(rules),
        }
    }

    /// What the change makes of a user's row. `None` if it deletes the user.
    fn changed_row(&self, name: &UserName, row: &User) -> Option<User> {
        let name = name.as_str().as_bytes();
        let mut row = row.clone();
        match self {
            Self::DeleteUser { user } if user == name => return None,
            Self::SetPermissions { user, permissions, .. } if user == name => row.permissions = *permissions,
            Self::SetRole { user, role, .. } if user == name => row.role = *role,
            Self::SetCredentials { user, changes, .. } if user == name => {
                // The command itself reports why it cannot make the changes.
                if let Ok(hash) = scram::changed_hash(row.hash.as_str(), changes) {
                    row.hash = hash;
                }
            }
            _ => {}
        }
        Some(row)
    }
}

/// How surely a user can manage the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// Only until a deny rule stops the `admin` role, or while a certificate or an identity provider logs them in.
    Conditional,
    /// With the `admin` permission, which no rule limits, and a password or SCRAM credential.
    Assured,
}

/// A user's password hash.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredHash {
    pub user: Arc<str>,
    pub hash: Arc<str>,
    /// Whether the user may manage the others.
    pub is_administrator: bool,
}

impl std::fmt::Debug for StoredHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredHash").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Cluster {
    /// The hashes of all users, sorted by name.
    pub fn stored_hashes(&self) -> impl Iterator<Item = StoredHash> {
        self.users().map(|(name, row)| StoredHash {
            user: name.shared(),
            hash: row.hash.shared(),
            is_administrator: standing(name, row, &[&self.rules]).is_some(),
        })
    }

    /// Fails with `LastAdministrator` if no administrator would be left, or only conditional ones where one is assured
    /// now. A user with one of the `unusable` hashes is none. O(users).
    pub fn check_keeps_administrator(
        &self,
        change: &AccessChange,
        unusable: &SortedSet<Arc<str>>,
    ) -> Result<(), Refusal> {
        let is_usable = |row: &User| !unusable.contains(row.hash.as_str());
        let mut added = Rules::default();
        if let AccessChange::AddRules(rules) = change {
            added.add(rules.iter().cloned().collect())?;
        }
        let mut before = None;
        let mut after = None;
        for (name, row) in self.users() {
            let Some(now) = standing(name, row, &[&self.rules]) else { continue };
            if is_usable(row) {
                before = before.max(Some(now));
            }
            if let Some(changed) = change.changed_row(name, row).filter(is_usable) {
                after = after.max(standing(name, &changed, &[&self.rules, &added]));
            }
        }
        if after < before { Err(Refusal::LastAdministrator) } else { Ok(()) }
    }
}

/// `None` if the user is no administrator.
fn standing(name: &UserName, row: &User, tables: &[&Rules]) -> Option<Standing> {
    if row.permissions.admin {
        let hash = row.hash.as_str();
        let has_password = scram::has_own_password(hash) || scram::credentials(hash).next().is_some();
        return Some(if has_password { Standing::Assured } else { Standing::Conditional });
    }
    // Without an address, a deny rule for any host counts.
    let denies = |rules: &&Rules| {
        rules.matches(name.as_str(), None, Resource::Cluster).denied.contains(Operation::Alter)
    };
    (row.role == Some(Role::Admin) && !tables.iter().any(denies)).then_some(Standing::Conditional)
}
