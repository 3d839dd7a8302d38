//! Password login and session resumption. To leak nothing about the password, a login checks the lockout
//! first, then the rate limit, then the password.
//!
//! The core stores users and lockouts, and this module verifies the hash. A failure is recorded before the
//! reply is sent, and before the next attempt from the same address starts.
//!
//! A user's previous password is no guess, and is refused without being counted. Otherwise one client that has
//! missed a change would lock out all the others at its address. In production, so is a development password.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use broker::api::kafka::scram::credentials;
use broker::{Credentials, Event, Login, Reply, Session};
use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, timeout_at};
use wire::Reason;

use super::development::is_development_password;
use super::password::PASSWORD_BYTES_MAX;
use super::scram::is_credential_of;
use super::sources::History;
use super::verified::Fingerprint;
use super::{Auth, RateLimiter, is_valid_username};
use crate::audit::{self, Kind};
use crate::core_client::CoreClient;
use crate::driver::CoreHandle;

/// How long a login waits for its hash to start. Clients give up after 10 s by default.
pub(super) const QUEUE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// No limit counts the previous password, so only this slows down a client that retries it.
pub(super) const PREVIOUS_PASSWORD_DELAY: Duration = Duration::from_secs(1);

static HASHES: AtomicU64 = AtomicU64::new(0);

/// The number of passwords hashed for logins since the process started.
pub(crate) fn password_hashes() -> u64 {
    HASHES.load(Ordering::Relaxed)
}

/// The username and password that a client sent. A null value never authenticates.
#[derive(Clone)]
pub struct LoginAttempt {
    pub username: Option<Bytes>,
    pub password: Option<Bytes>,
}

/// A refused login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginError {
    /// The error returned to the client.
    pub reason: Reason,
    /// The cause for the audit log, which may reveal more.
    pub cause: &'static str,
}

impl LoginError {
    /// Which names are valid is public, so a quick refusal reveals nothing.
    pub(super) const INVALID_NAME: Self =
        Self { reason: Reason::InvalidCredentials, cause: "user_not_found" };
    pub(super) const PREVIOUS_PASSWORD: Self =
        Self { reason: Reason::InvalidCredentials, cause: "previous_password" };
    pub(super) const DEVELOPMENT_PASSWORD: Self =
        Self { reason: Reason::InvalidCredentials, cause: "development_password" };

    pub fn invalid(cause: &'static str) -> Self {
        Self { reason: Reason::InvalidCredentials, cause }
    }
}

impl From<Reason> for LoginError {
    fn from(reason: Reason) -> Self {
        Self { reason, cause: reason.as_str() }
    }
}

/// The optional per-address limit on wrong passwords. Right ones are free, because all the clients behind
/// one address reconnect together when a broker fails.
#[derive(Clone, Copy, Debug)]
pub struct LoginLimit<'a> {
    pub limiter: Option<&'a Arc<RateLimiter<IpAddr>>>,
}

impl LoginLimit<'_> {
    /// How long to wait after `reason`, or `None` if a client should not retry by itself.
    pub fn retry_delay(self, client: IpAddr, reason: Reason) -> Option<Duration> {
        match reason {
            Reason::RateLimitExceeded => {
                Some(self.limiter?.delay(&client, Instant::now()).unwrap_or_default())
            }
            Reason::Overloaded | Reason::StalePermissions => Some(RETRY_DELAY),
            _ => None,
        }
    }

    pub(super) fn check(self, client: IpAddr) -> Result<(), Reason> {
        let allowed = self.limiter.map_or(Ok(()), |limiter| limiter.check(&client, Instant::now()));
        allowed.map_err(|_| Reason::RateLimitExceeded)
    }

    pub(super) fn record_failure(self, client: IpAddr) {
        if let Some(limiter) = self.limiter {
            // The login fails either way, so an empty bucket needs no handling.
            let _ = limiter.acquire(&client, Instant::now());
        }
    }
}

/// Authenticates `attempt`. Dropping the future does not keep a wrong password from being counted.
pub async fn log_in(
    auth: &Arc<Auth>,
    core_client: &mut CoreClient,
    client: IpAddr,
    limit: LoginLimit<'_>,
    attempt: LoginAttempt,
) -> Result<Session, LoginError> {
    // No lockout would stop a client that retries an invalid name, so it must use nothing that its address shares.
    let username = attempt.username.filter(|name| is_valid_username(name)).ok_or(LoginError::INVALID_NAME)?;
    let password = attempt.password.unwrap_or_default();
    if !auth.is_development && is_development_password(&password) {
        tokio::time::sleep(PREVIOUS_PASSWORD_DELAY).await;
        return Err(LoginError::DEVELOPMENT_PASSWORD);
    }
    let mut credentials = unlocked_credentials(core_client, username.clone(), client).await?;
    let deadline = Instant::now() + QUEUE_TIMEOUT;
    let turn = timeout_at(deadline, auth.sources.turn(client)).await.map_err(|_| Reason::Overloaded)?;
    if turn.priority().has_failed {
        // The attempts ahead of this one may have locked the account.
        credentials = unlocked_credentials(core_client, username.clone(), client).await?;
    }
    limit.check(client)?;
    let Credentials { hash, previous_hash, revision, is_fresh, .. } = credentials;
    let check = PasswordCheck {
        auth: auth.clone(),
        core: core_client.core.clone(),
        limiter: limit.limiter.cloned(),
        client,
        username: username.clone(),
        hash,
        previous_hash,
        password,
    };
    let result = if turn.may_skip_queue()
        && let Some(known) = check.look_up()
    {
        drop(turn);
        known.into_result()
    } else {
        check.spawn(turn, deadline).await.map_err(|_| Reason::ServerShutdown)?
    };
    if result == Err(LoginError::PREVIOUS_PASSWORD) {
        tokio::time::sleep(PREVIOUS_PASSWORD_DELAY).await;
    }
    match result {
        // The password may be new. The failure still counts, or an outage would allow unlimited guesses.
        Err(error) if error.reason == Reason::InvalidCredentials && !is_fresh => {
            return Err(LoginError { reason: Reason::StalePermissions, ..error });
        }
        result => result?,
    }
    let address = client.to_string().into();
    open_session(core_client, Login::Succeeded { username, address, revision }).await
}

/// Authenticates by the token of an earlier password login on the client port.
///
/// Neither the rate limit nor a lockout applies: a token cannot be guessed, and after a restart every client
/// presents a stale one.
pub(crate) async fn resume(
    auth: &Auth,
    core_client: &mut CoreClient,
    client: IpAddr,
    token: &[u8],
) -> Result<Session, LoginError> {
    let session = auth.sessions.resume(token, client, Instant::now());
    let Session { user, revision, .. } = session.map_err(|error| LoginError::invalid(error.as_str()))?;
    let username = Bytes::copy_from_slice(user.as_bytes());
    open_session(core_client, Login::Resumed { username, revision }).await
}

/// The part of a login that goes through the hashing pool.
struct PasswordCheck {
    auth: Arc<Auth>,
    core: CoreHandle,
    limiter: Option<Arc<RateLimiter<IpAddr>>>,
    client: IpAddr,
    username: Bytes,
    hash: Option<Arc<str>>,
    previous_hash: Option<Arc<str>>,
    password: Bytes,
}

/// Which of a user's passwords a client has sent.
#[derive(Clone, Copy, Debug)]
enum Match {
    Current,
    Previous,
}

impl Match {
    fn into_result(self) -> Result<(), LoginError> {
        match self {
            Self::Current => Ok(()),
            Self::Previous => Err(LoginError::PREVIOUS_PASSWORD),
        }
    }
}

impl PasswordCheck {
    /// Runs in a task of its own, because a client can tell from the delay that its guess was wrong, and
    /// disconnect. The turn bounds these tasks to one per address.
    fn spawn(
        self,
        mut turn: OwnedMutexGuard<History>,
        deadline: Instant,
    ) -> oneshot::Receiver<Result<(), LoginError>> {
        let check = Arc::new(self);
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let job = check.clone();
            let checked = check.auth.pool.run(turn.priority(), deadline, move || job.verify()).await.ok();
            turn.record(checked.map(|found| found.is_some()));
            let result = match checked {
                Some(Some(found)) => found.into_result(),
                Some(None) => Err(check.record_failure().await),
                None => Err(Reason::Overloaded.into()),
            };
            // The caller audits the result, unless it has gone.
            if let Err(Err(error)) = sender.send(result) {
                let user = crate::telemetry::to_bounded_string(&check.username);
                let event = audit::Event::new(Kind::AuthFailure, "authenticate");
                event.user(&user).client(check.client).failure(Some(error.cause)).emit();
            }
        });
        receiver
    }

    /// Covers the current hash for both kinds, because the previous password may have been set again.
    fn fingerprint(&self, kind: Match) -> Fingerprint {
        let hash = self.hash.as_deref().unwrap_or_default();
        self.auth.verified.fingerprint(&format!("{kind:?} {hash}"), &self.password)
    }

    /// What an earlier check has found, if it is remembered.
    fn look_up(&self) -> Option<Match> {
        [Match::Current, Match::Previous]
            .into_iter()
            .find(|kind| self.auth.verified.contains(self.fingerprint(*kind)))
    }

    /// CPU-intensive. A wrong password takes two hashes even if the user has no previous one, or does not exist.
    fn verify(&self) -> Option<Match> {
        // A client at another address may have sent the same password while this one was queued.
        if let Some(known) = self.look_up() {
            return Some(known);
        }
        HASHES.fetch_add(1, Ordering::Relaxed);
        let Auth { passwords, verified, .. } = &*self.auth;
        // Only one previous hash is stored, and a tool that sets the new password twice replaces it.
        let once_valid = verified.fingerprint(&format!("User {:?}", self.username), &self.password);
        let kind = if passwords.verify(self.hash.as_deref(), &self.password) {
            Match::Current
        } else if verified.contains(once_valid)
            || passwords.verify(self.previous_hash.as_deref(), &self.password)
            || self.is_earlier_credential()
        {
            Match::Previous
        } else {
            return None;
        };
        verified.insert(once_valid);
        verified.insert(self.fingerprint(kind));
        Some(kind)
    }

    /// Kafka's API changes one mechanism at a time, so the previous password may be in either of them.
    fn is_earlier_credential(&self) -> bool {
        let hashes = self.hash.iter().chain(&self.previous_hash);
        let mut earlier = hashes.flat_map(|hash| credentials(hash));
        self.password.len() <= PASSWORD_BYTES_MAX
            && earlier.any(|credential| is_credential_of(credential, &self.password))
    }

    async fn record_failure(&self) -> LoginError {
        let limit = LoginLimit { limiter: self.limiter.as_ref() };
        match record_failure(&self.core, limit, self.client, self.username.clone()).await {
            Ok(()) => {
                LoginError::invalid(if self.hash.is_some() { "invalid_password" } else { "user_not_found" })
            }
            Err(locked) => locked.into(),
        }
    }
}

/// Counts a wrong password. Fails with `AccountLocked` if the account was locked while it was being verified.
async fn record_failure(
    core: &CoreHandle,
    limit: LoginLimit<'_>,
    client: IpAddr,
    username: Bytes,
) -> Result<(), Reason> {
    limit.record_failure(client);
    if let Some(mut core_client) = CoreClient::open(core, 1).await {
        match request(&mut core_client, Login::Failed { username, address: client.to_string().into() }).await
        {
            Ok(_) => {}
            Err(Reason::AccountLocked) => return Err(Reason::AccountLocked),
            Err(reason) => tracing::warn!(%client, reason = reason.as_str(), "could not record failed login"),
        }
    }
    Ok(())
}

/// Fails with `AccountLocked` if the user is locked out at `client`.
pub(super) async fn unlocked_credentials(
    core_client: &mut CoreClient,
    username: Bytes,
    client: IpAddr,
) -> Result<Credentials, Reason> {
    let reply =
        request(core_client, Login::Credentials { username, address: client.to_string().into() }).await?;
    let Reply::Credentials(credentials) = reply else { return Err(Reason::InternalError) };
    if credentials.locked { Err(Reason::AccountLocked) } else { Ok(credentials) }
}

pub(super) async fn stored_hash(
    core_client: &mut CoreClient,
    user: &[u8],
) -> Result<Option<Arc<str>>, Reason> {
    let login = Login::Credentials { username: Bytes::copy_from_slice(user), address: "".into() };
    let Reply::Credentials(credentials) = request(core_client, login).await? else {
        return Err(Reason::InternalError);
    };
    Ok(credentials.hash)
}

/// Sends the last step of a login.
pub(crate) async fn open_session(core_client: &mut CoreClient, login: Login) -> Result<Session, LoginError> {
    match request(core_client, login).await? {
        Reply::Authenticated(session) => Ok(session),
        _ => Err(Reason::InternalError.into()),
    }
}

/// Sends one login step to the core and maps a refusal to `Err`.
pub(super) async fn request(core_client: &mut CoreClient, login: Login) -> Result<Reply, Reason> {
    match core_client.request(|id| Event::Login { id, login }).await {
        Some(Reply::Failed(reason)) => Err(reason),
        Some(reply) => Ok(reply),
        None => Err(Reason::Timeout),
    }
}
