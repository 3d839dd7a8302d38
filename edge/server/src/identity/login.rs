//! Password login. To leak nothing about the password, it checks the lockout first, then the rate limit, then
//! the password.
//!
//! The core stores users and lockouts, and this module verifies the hash. A failure is recorded before the
//! reply is sent, so concurrent attempts are all counted.

use std::net::IpAddr;
use std::sync::Arc;

use broker::{Credentials, Event, Login, Reply, Session};
use bytes::Bytes;
use tokio::time::Instant;
use wire::Reason;

use super::{Auth, Overloaded, RateLimiter, is_valid_username};
use crate::core_client::CoreClient;

/// The username and password that a client sent. A null value never authenticates.
#[derive(Clone)]
pub(crate) struct LoginAttempt {
    pub(crate) username: Option<Bytes>,
    pub(crate) password: Option<Bytes>,
}

/// The optional per-address limit on failed logins. Successful ones are free, because all the clients behind
/// one address reconnect together when a broker fails.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoginLimit<'a> {
    pub(crate) limiter: Option<&'a RateLimiter<IpAddr>>,
}

impl LoginLimit<'_> {
    fn check(self, client: IpAddr) -> Result<(), Reason> {
        let allowed = self.limiter.map_or(Ok(()), |limiter| limiter.check(&client, Instant::now()));
        allowed.map_err(|_| Reason::RateLimitExceeded)
    }

    fn record_failure(self, client: IpAddr) {
        if let Some(limiter) = self.limiter {
            // The login fails either way, so an empty bucket needs no handling.
            let _ = limiter.acquire(&client, Instant::now());
        }
    }
}

/// Authenticates `attempt`. Returns the session, or the reason to send to the client.
pub(crate) async fn log_in(
    auth: &Auth,
    core_client: &mut CoreClient,
    client: IpAddr,
    limit: LoginLimit<'_>,
    attempt: LoginAttempt,
) -> Result<Session, Reason> {
    let LoginAttempt { username, password } = attempt;
    let address: Arc<str> = client.to_string().into();
    // An invalid username is not sent to the core, but still costs a hash to keep the timing uniform.
    let username = username.filter(|name| is_valid_username(name));
    let credentials = match &username {
        Some(username) => fetch_credentials(core_client, username.clone(), address.clone()).await?,
        None => Credentials { hash: None, revision: 0, locked: false },
    };
    if credentials.locked {
        return Err(Reason::AccountLocked);
    }
    limit.check(client)?;
    let is_valid = match auth.pool.verify(credentials.hash, password).await {
        Ok(is_valid) => is_valid,
        Err(Overloaded) => return Err(Reason::Overloaded),
    };
    let Some(username) = username else {
        limit.record_failure(client);
        return Err(Reason::InvalidCredentials);
    };
    if is_valid {
        let revision = credentials.revision;
        let login = Login::Succeeded { username, address, revision };
        let Reply::Authenticated(session) = request(core_client, login).await? else {
            return Err(Reason::InternalError);
        };
        return Ok(session);
    }
    limit.record_failure(client);
    match request(core_client, Login::Failed { username, address }).await {
        Ok(_) => {}
        // The account was locked while the password was being verified.
        Err(Reason::AccountLocked) => return Err(Reason::AccountLocked),
        Err(reason) => tracing::warn!(%client, reason = reason.as_str(), "could not record failed login"),
    }
    Err(Reason::InvalidCredentials)
}

async fn fetch_credentials(
    core_client: &mut CoreClient,
    username: Bytes,
    address: Arc<str>,
) -> Result<Credentials, Reason> {
    let reply = request(core_client, Login::Credentials { username, address }).await?;
    let Reply::Credentials(credentials) = reply else { return Err(Reason::InternalError) };
    Ok(credentials)
}

/// Sends one login step to the core and maps a refusal to `Err`.
async fn request(core_client: &mut CoreClient, login: Login) -> Result<Reply, Reason> {
    match core_client.request(|id| Event::Login { id, login }).await {
        Some(Reply::Failed(reason)) => Err(reason),
        Some(reply) => Ok(reply),
        None => Err(Reason::Timeout),
    }
}
