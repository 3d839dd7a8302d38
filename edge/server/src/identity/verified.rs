//! Remembers recently verified passwords, so that many clients of one user cost one hash.
//!
//! An entry is an HMAC of the stored hash and the password, under a key that never leaves the process. A
//! password change replaces the stored hash, so the old entry cannot match again. Wrong passwords are never
//! remembered and always cost a full hash.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tokio::time::Instant;

/// Maximum entries. Further passwords are hashed at each login.
const ENTRIES_MAX: usize = 16_384;
/// How long an entry is kept after its last use.
const RETENTION: Duration = Duration::from_secs(15 * 60);

/// Identifies one pair of stored hash and password.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint([u8; 32]);

pub(super) struct VerifiedPasswords {
    key: [u8; 32],
    used_at: Mutex<HashMap<Fingerprint, Instant>>,
}

impl VerifiedPasswords {
    pub(super) fn new() -> std::io::Result<Self> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| std::io::Error::other(error.to_string()))?;
        Ok(Self { key, used_at: Mutex::default() })
    }

    pub(super) fn fingerprint(&self, hash: &str, password: &[u8]) -> Fingerprint {
        let mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC accepts keys of any length");
        let mac = mac.chain_update(hash.len().to_be_bytes()).chain_update(hash).chain_update(password);
        Fingerprint(mac.finalize().into_bytes().into())
    }

    /// Whether the pair is known to match. If so, its retention starts again.
    pub(super) fn contains(&self, fingerprint: Fingerprint) -> bool {
        self.lock().get_mut(&fingerprint).map(|used_at| *used_at = Instant::now()).is_some()
    }

    pub(super) fn insert(&self, fingerprint: Fingerprint) {
        let mut used_at = self.lock();
        if used_at.len() < ENTRIES_MAX {
            used_at.insert(fingerprint, Instant::now());
        }
    }

    /// Forgets unused entries.
    pub(super) fn sweep(&self, now: Instant) {
        self.lock().retain(|_, used_at| *used_at + RETENTION > now);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Fingerprint, Instant>> {
        self.used_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for VerifiedPasswords {
    /// Omits the key and the entries.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VerifiedPasswords").finish_non_exhaustive()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_hash_and_password_match_until_they_expire() {
        let verified = VerifiedPasswords::new().unwrap();
        let contains =
            |hash, password: &str| verified.contains(verified.fingerprint(hash, password.as_bytes()));
        verified.insert(verified.fingerprint("hash", b"secret"));
        assert!(contains("hash", "secret"));
        assert!(!contains("hash", "other") && !contains("new", "secret") && !contains("", "hashsecret"));
        verified.sweep(Instant::now() + RETENTION);
        assert!(!contains("hash", "secret"));
    }
}
