//! The formats of user import and export.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use wire::Reason;
use wire::response::{UserDetails, UserV2};

use crate::access::{Permission, Role, User};
use crate::wire_name;

const PROBLEMS_MAX: usize = 100;

/// A user without their password hash.
#[derive(Debug, Serialize, ToSchema)]
pub struct ExportedUser {
    #[serde(flatten)]
    pub user: User,
    /// Unix milliseconds.
    pub created_at: u64,
    /// The last change of password, permissions or role, in Unix milliseconds.
    pub updated_at: u64,
}

impl From<UserDetails> for ExportedUser {
    fn from(UserDetails { user, created_at, updated_at }: UserDetails) -> Self {
        Self { user: user.into(), created_at, updated_at }
    }
}

/// A user to import. Other keys, such as the times of an export, are ignored.
#[derive(Debug, Deserialize, ToSchema)]
pub struct ImportEntry {
    username: String,
    /// An Argon2 hash in PHC format, with at most 64 MiB of memory, 16 passes and 16 lanes.
    password_hash: String,
    #[serde(default)]
    #[schema(value_type = Vec<Permission>)]
    permissions: Vec<String>,
    #[schema(value_type = Option<Role>)]
    role: Option<String>,
}

impl ImportEntry {
    /// Returns the user and their hash. Entries are parsed one by one, so that a malformed one is only skipped.
    pub fn parse(entry: &Value) -> Result<(UserV2, String), Reason> {
        let entry = Self::deserialize(entry).map_err(|_| Reason::MalformedRequest)?;
        let user = UserV2 {
            username: wire_name(entry.username),
            role: entry.role.and_then(wire_name),
            permissions: entry.permissions.into_iter().map(wire_name).collect(),
        };
        Ok((user, entry.password_hash))
    }
}

/// The outcome of an import.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ImportReport {
    pub imported: usize,
    pub skipped: usize,
    /// Why each of the first 100 skipped entries was skipped. Entries are numbered from 1.
    pub problems: Vec<String>,
}

impl ImportReport {
    /// Counts the outcome of the next entry. Returns an error that is not the entry's fault, after which the
    /// import must stop.
    pub fn record(&mut self, outcome: Result<(), Reason>) -> Result<(), Reason> {
        let Err(reason) = outcome else {
            self.imported += 1;
            return Ok(());
        };
        let problem = match reason {
            Reason::UserExists => "the user exists",
            Reason::MalformedRequest => {
                "expected the strings username and password_hash, and a list of permissions"
            }
            Reason::InvalidUsername => "invalid username",
            Reason::InvalidPassword => "password_hash is not an Argon2 PHC string within the cost limits",
            Reason::InvalidPermissions => "unknown permission",
            Reason::InvalidRole => "unknown role",
            _ => return Err(reason),
        };
        self.skipped += 1;
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(format!("entry {}: {problem}", self.imported + self.skipped));
        }
        Ok(())
    }
}
