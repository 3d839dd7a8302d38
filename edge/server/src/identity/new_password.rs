//! Checks and hashes a password that is set at run time, for both the client port and HTTP.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use wire::{Reason, Str};

use super::login::stored_hash;
use super::password::PASSWORD_BYTES_MAX;
use super::{Auth, LoginAttempt, LoginLimit, log_in};
use crate::core_client::CoreClient;

/// A user's request to change their own password. Its `Debug` output omits the passwords.
pub struct PasswordChange {
    current: Bytes,
    new: Bytes,
}

impl std::fmt::Debug for PasswordChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordChange")
    }
}

impl PasswordChange {
    /// Copies the passwords, so that the request's frame is freed. Null and overlong ones become empty, which
    /// is never valid.
    pub fn new(current: Str, new: Str) -> Self {
        let [current, new] = [current, new].map(|password| {
            let password = password.filter(|password| password.len() <= PASSWORD_BYTES_MAX);
            Bytes::copy_from_slice(&password.unwrap_or_default())
        });
        Self { current, new }
    }

    /// Returns the new hash. The current password is verified as a login, with the same lockout and errors, so
    /// a stolen session gives no extra guesses.
    pub async fn verify_and_hash(
        self,
        auth: &Arc<Auth>,
        mut core_client: CoreClient,
        user: &str,
        client: IpAddr,
        limit: LoginLimit<'_>,
    ) -> Result<Arc<str>, Reason> {
        let attempt = LoginAttempt { username: Some(user.to_owned().into()), password: Some(self.current) };
        log_in(auth, &mut core_client, client, limit, attempt).await.map_err(|error| error.reason)?;
        hash_new_password(auth, core_client, user.as_bytes(), self.new).await
    }
}

/// Fails with `InvalidPassword` if the policy refuses the password, and `Overloaded` if the pool is full.
pub async fn hash_new_password(
    auth: &Auth,
    mut core_client: CoreClient,
    user: &[u8],
    password: Bytes,
) -> Result<Arc<str>, Reason> {
    if !auth.passwords.allows(user, &password) {
        return Err(Reason::InvalidPassword);
    }
    let replaced = if auth.passwords.scram { stored_hash(&mut core_client, user).await? } else { None };
    let (sender, receiver) = oneshot::channel();
    auth.pool
        .hash(password, replaced, move |hash| drop(sender.send(hash)))
        .map_err(|_| Reason::Overloaded)?;
    receiver.await.ok().flatten().ok_or(Reason::InternalError)
}
