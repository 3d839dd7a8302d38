//! SCRAM verifiers, which follow the PHC string in a user's [`PasswordHash`].
//!
//! ```text
//! $argon2id$...;SCRAM-SHA-256$4096:salt$stored:server;SCRAM-SHA-512$4096:salt$stored:server
//! ```
//!
//! So whatever copies a hash, such as a backup, copies them too, and a new password replaces them all.

use bytes::Bytes;
use types::WallTime;
use types::codec::Codec;
use types::collections::SortedMap;

use super::{Cluster, CreateUser, PasswordHash, Permissions, Refusal, Reply, UserName};

/// Precedes each verifier. No PHC string contains it.
pub const SEPARATOR: char = ';';
/// Stands in for the PHC string of a user who was created with only verifiers. It matches no password.
pub const NO_PASSWORD: &str = "$none";

/// Numbered as in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum Mechanism {
    Sha256 = 1,
    Sha512 = 2,
}

impl Mechanism {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// This mechanism's verifier in a stored hash.
    #[must_use]
    pub fn verifier(self, hash: &str) -> Option<&str> {
        hash.split(SEPARATOR).find(|part| part.starts_with(self.name()))
    }
}

/// The PHC string of a stored hash.
#[must_use]
pub fn without_verifiers(hash: &str) -> &str {
    hash.split_once(SEPARATOR).map_or(hash, |(phc, _)| phc)
}

/// A verifier for each mechanism that changes. `None` deletes one. Redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq, Codec)]
pub struct Changes {
    #[codec(len = ..=Mechanism::ALL.len())]
    pub verifiers: SortedMap<Mechanism, Option<Bytes>>,
}

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.verifiers.keys()).finish()
    }
}

impl Cluster {
    pub(super) fn set_verifiers(
        &mut self,
        user: Bytes,
        changes: &Changes,
        at: WallTime,
    ) -> Result<Reply, Refusal> {
        let name = UserName::new(&user).map_err(|_| Refusal::InvalidUserName)?;
        let old = self.users.get(name.as_str()).map_or(NO_PASSWORD, |row| row.hash.as_str());
        let mut hash = without_verifiers(old).as_bytes().to_vec();
        let mut revokes = false;
        for mechanism in Mechanism::ALL {
            let current = mechanism.verifier(old);
            let change = changes.verifiers.get(&mechanism);
            if let (None, Some(None)) = (current, change) {
                return Err(Refusal::NoSuchUser);
            }
            let current = current.map(str::as_bytes);
            let new = change.map_or(current, Option::as_deref);
            // Tools that declare a state write the same credential again and again.
            revokes |= current.is_some() && new != current;
            if let Some(verifier) = new {
                hash.push(SEPARATOR as u8);
                hash.extend_from_slice(verifier);
            }
        }
        let hash = PasswordHash::new(&hash).map_err(|_| Refusal::InvalidCommand)?;
        if revokes {
            self.change_password(&user, hash, at)
        } else if let Ok(row) = self.existing(&name) {
            (row.hash, row.updated_at) = (hash, at);
            Ok(Reply::UserChanged)
        } else {
            self.create_user(CreateUser { user, hash, permissions: Permissions::default(), role: None, at })
        }
    }
}
