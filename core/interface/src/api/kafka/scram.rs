//! The administration of SCRAM credentials. Logins find them in [`Credentials`](crate::Credentials).

use bytes::Bytes;
pub use metadata::cluster::scram::{
    Changes, LAST_CREDENTIAL, Mechanism, NO_PASSWORD, SEPARATOR, credential_for_passwords, credentials,
    has_own_password, without_verifiers,
};
use types::collections::{SortedMap, SortedSet};

use super::{Access, Metadata, Needs};
use crate::api::session::{Operation, Resource, Role};

#[derive(Clone, Debug)]
pub enum Request {
    /// Describes these users, or all if none is named.
    Describe(SortedSet<String>),
    /// Yields [`Reply::DONE`](crate::Reply::DONE), or fails with:
    /// - `UserNotFound` if a credential to delete is missing;
    /// - `Unsupported` if a verifier to delete is derived from the user's password;
    /// - `UserExists` if single sign-on created the account;
    /// - `UpgradePending` if the user has a password, which only a finalized cluster can end.
    Alter { user: Bytes, changes: Changes },
}

/// The mechanisms and iteration counts of the users who have a credential that Kafka's API has set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply(pub SortedMap<String, Vec<(Mechanism, i32)>>);

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        let access = match self {
            Self::Describe(_) => Access::OnOrRole(Operation::Describe, Resource::Cluster, Role::Admin),
            Self::Alter { .. } => Access::On(Operation::Alter, Resource::Cluster),
        };
        Needs { access, fresh: Metadata::Cluster, ..Needs::default() }
    }
}
