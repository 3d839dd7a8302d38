//! Recognizes the four development passwords. They are public, so in production they log nobody in, however their
//! hashes got there.

use broker::api::kafka::scram::{credentials, has_own_password};
use broker::api::session::StoredHash;

use super::defaults::STANDARD_USERS;
use super::password::{PasswordPolicy, is_light};
use super::scram::is_credential_of;
use super::{Auth, Overloaded};

fn passwords() -> [&'static [u8]; 4] {
    STANDARD_USERS.map(|(_, _, password, _)| password.as_bytes())
}

/// HMAC pads its key with zeros, so a SCRAM credential also matches its password with zeros appended.
pub(super) fn is_development_password(password: &[u8]) -> bool {
    let len = password.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    passwords().contains(&&password[..len])
}

/// Whether a SCRAM verifier, in its stored form, was made from one. CPU-intensive.
pub(super) fn is_development_verifier(verifier: &str) -> bool {
    passwords().iter().any(|password| is_credential_of(verifier, password))
}

/// Whether the user is worth testing. A hash of production's cost is too slow to test for every user, and production
/// makes none of a development password.
pub(crate) fn may_have_development_password(stored: &StoredHash) -> bool {
    is_light(&stored.hash) || stored.is_administrator || standard_password(&stored.user).is_some()
}

/// CPU-intensive.
pub(crate) fn has_development_password(policy: PasswordPolicy, stored: &StoredHash) -> bool {
    let StoredHash { user, hash, .. } = stored;
    if !may_have_development_password(stored) {
        return false;
    }
    if !has_own_password(hash) {
        return credentials(hash).last().is_some_and(is_development_verifier);
    }
    match standard_password(user) {
        // Every start tests these users, so it spends only one slow hash on each.
        Some(password) if !is_light(hash) => policy.verify(Some(hash), password.as_bytes()),
        _ => passwords().iter().any(|password| policy.verify(Some(hash), password)),
    }
}

fn standard_password(user: &str) -> Option<&'static str> {
    STANDARD_USERS.into_iter().find(|(name, ..)| *name == user).map(|(_, _, password, _)| password)
}

impl Auth {
    /// Runs [`has_development_password`] in the hashing pool. That is no login, so it counts toward no limit.
    pub(crate) async fn has_development_password(&self, stored: StoredHash) -> Result<bool, Overloaded> {
        let policy = self.passwords;
        self.pool.run_behind_logins(move || has_development_password(policy, &stored)).await
    }
}
