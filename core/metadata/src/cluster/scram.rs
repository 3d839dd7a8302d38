//! SCRAM verifiers, which follow the PHC string in a user's [`PasswordHash`].
//!
//! ```text
//! $argon2id$...;SCRAM-SHA-256$4096:salt$stored:server;SCRAM-SHA-512$4096:salt$stored:server
//! $scram;SCRAM-SHA-512$4096:salt$stored:server;SCRAM-SHA-256$4096:salt$stored:server
//! ```
//!
//! In the first, our own tools have set a password, and the verifiers are *derived* from it. In the second, they are
//! *credentials*, which Kafka's API has set one by one, the latest last. A user never has both kinds.
//!
//! Whatever copies a hash, such as a backup, copies its verifiers too, and a new password replaces them all.

use bytes::Bytes;
use types::WallTime;
use types::codec::Codec;
use types::collections::SortedMap;

use super::{Cluster, CreateUser, PasswordHash, Permissions, Refusal, Reply, UserName};

/// Precedes each verifier. No PHC string contains it.
pub const SEPARATOR: char = ';';
/// Stands in for the PHC string of a user whose credentials were set before machine version 6, in an unknown order.
/// It matches no password.
pub const NO_PASSWORD: &str = "$none";
/// Stands in for the PHC string of a user whose password is that of the last credential. Needs machine version 6.
pub const LAST_CREDENTIAL: &str = "$scram";
/// With the subject's id, stands in for the PHC string of an account that single sign-on created.
pub const SIGN_ON_PREFIX: &str = "$sso$";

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

/// Whether a stored hash has a password that our own tools set. Its verifiers are then derived.
#[must_use]
pub fn has_own_password(hash: &str) -> bool {
    let phc = without_verifiers(hash);
    phc != NO_PASSWORD && phc != LAST_CREDENTIAL && !phc.starts_with(SIGN_ON_PREFIX)
}

/// The verifiers in a stored hash that Kafka's API has set, the latest last.
pub fn credentials(hash: &str) -> impl Iterator<Item = &str> {
    let are_derived = has_own_password(hash);
    hash.split(SEPARATOR).skip(1).filter(move |_| !are_derived)
}

/// The credential against which a password is checked when a client sends the password itself.
#[must_use]
pub fn credential_for_passwords(hash: &str) -> Option<&str> {
    credentials(hash).last().filter(|_| without_verifiers(hash) == LAST_CREDENTIAL)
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

/// The stored hash after Kafka's API has made `changes` to `old`, or why it may not make them.
pub fn changed_hash(old: &str, changes: &Changes) -> Result<PasswordHash, Refusal> {
    let mut phc = without_verifiers(old);
    let mut verifiers = Vec::from_iter(credentials(old));
    for (mechanism, new) in changes.verifiers.iter() {
        match new {
            Some(_) if phc.starts_with(SIGN_ON_PREFIX) => return Err(Refusal::SignOnAccount),
            None if mechanism.verifier(old).is_none() => return Err(Refusal::NoSuchUser),
            None if has_own_password(old) => return Err(Refusal::DerivedVerifier),
            Some(_) | None => verifiers.retain(|verifier| !verifier.starts_with(mechanism.name())),
        }
        if let Some(new) = new {
            verifiers.push(str::from_utf8(new).map_err(|_| Refusal::InvalidCommand)?);
            phc = LAST_CREDENTIAL;
        }
    }
    let mut hash = phc.to_owned();
    for verifier in verifiers {
        hash.push(SEPARATOR);
        hash.push_str(verifier);
    }
    PasswordHash::new(hash.as_bytes()).map_err(|_| Refusal::InvalidCommand)
}

impl Cluster {
    pub(super) fn set_credentials(
        &mut self,
        user: Bytes,
        changes: &Changes,
        at: WallTime,
    ) -> Result<Reply, Refusal> {
        let name = UserName::new(&user).map_err(|_| Refusal::InvalidUserName)?;
        if changes.verifiers.is_empty() {
            return Err(Refusal::InvalidCommand);
        }
        let Some(old) = self.users.get(name.as_str()).map(|row| row.hash.clone()) else {
            let hash = changed_hash(NO_PASSWORD, changes)?;
            let permissions = Permissions::default();
            return self.create_user(CreateUser { user, hash, permissions, role: None, at });
        };
        let hash = changed_hash(old.as_str(), changes)?;
        // Tools that declare a state write the same credential again and again.
        if hash == old {
            return Ok(Reply::UserChanged);
        }
        let is_deletion = changes.verifiers.values().any(Option::is_none);
        let ends_sessions = is_deletion || has_own_password(old.as_str());
        let is_addition =
            changes.verifiers.keys().all(|mechanism| mechanism.verifier(old.as_str()).is_none());
        let revision = if ends_sessions {
            self.users.revoke_sessions(&name)?
        } else {
            self.users.keep_sessions(&name)?
        };
        let row = self.existing(&name)?;
        // A second mechanism ends no password, and clients may still send the one that the first has ended.
        if ends_sessions || !is_addition {
            row.previous_hash = Some(old);
        }
        row.hash = hash;
        row.updated_at = at;
        Ok(if ends_sessions { Reply::PasswordChanged { user: name, revision } } else { Reply::UserChanged })
    }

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
