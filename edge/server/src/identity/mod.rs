//! Client authentication: password hashing and policy, default users, session tokens and rate limits.
//!
//! The core owns the user table and the lockouts; `login` queries it.
//!
//! Invariants:
//! - Passwords are hashed in a dedicated, bounded pool, never on a core, disk or connection thread.
//! - Login timing does not reveal whether a user exists.
//! - Every table has a size limit.

mod decoy;
mod defaults;
mod development;
mod external;
mod generated;
mod login;
mod new_password;
mod password;
mod pool;
mod rate;
mod reinstate;
mod scram;
mod session;
mod sources;
mod trivial;
mod verified;

use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use defaults::{DefaultUsers, SeedUsers, defaults};
pub(crate) use development::{has_development_password, may_have_development_password};
pub(crate) use external::{ExternalLogin, Verified};
pub use external::{Proof, SignOn, SignOnAttempt};
pub(crate) use generated::GeneratedPassword;
pub use login::{LoginAttempt, LoginError, LoginLimit, log_in};
pub(crate) use login::{open_session, password_hashes, resume};
pub use new_password::{PasswordChange, hash_new_password};
pub use password::importable_hash;
pub(crate) use password::{PasswordPolicy, password_policy};
pub(crate) use pool::{HashPool, Overloaded};
pub use rate::{Rate, RateLimiter};
pub(crate) use reinstate::reinstate;
pub(crate) use scram::ScramLogin;
pub use session::TokenError;
pub(crate) use session::{SessionPolicy, Sessions, session_policy};

use crate::config::Identity;

/// How often the same `/api/v1` request is audited.
const REPEATED_AUDIT_RATE: Rate = Rate { limit: 1, window: std::time::Duration::from_secs(15 * 60) };

/// Authentication state shared by all connections.
#[derive(Debug)]
pub struct Auth {
    pub(crate) passwords: PasswordPolicy,
    pub(crate) pool: HashPool,
    /// Whether the development passwords log in.
    is_development: bool,
    decoys: decoy::Decoys,
    sources: sources::Sources,
    verified: verified::VerifiedPasswords,
    pub sessions: Sessions,
    pub external: ExternalLogin,
    /// Limits failed logins on the client port, per address.
    pub login_limiter: Option<Arc<RateLimiter<IpAddr>>>,
    /// Limits failed HTTP logins, per address.
    pub http_login_limiter: Option<Arc<RateLimiter<IpAddr>>>,
    /// Limits bad single sign-on codes, per address. A broken provider must not block passwords.
    pub sign_on_limiter: Option<Arc<RateLimiter<IpAddr>>>,
    /// Limits produce requests, per user.
    pub produce_limiter: Option<RateLimiter<Arc<str>>>,
    audit_limiter: RateLimiter<String>,
}

impl Auth {
    /// Starts the hashing threads, which share `hashing_bytes` of memory.
    ///
    /// # Errors
    /// Fails when a thread cannot be started.
    pub(crate) fn open(
        config: &Identity,
        produce_rate: Option<Rate>,
        hashing_bytes: usize,
    ) -> std::io::Result<Self> {
        Ok(Self {
            passwords: config.passwords,
            pool: HashPool::start(config.passwords, hashing_bytes)?,
            is_development: config.is_development,
            decoys: decoy::Decoys::default(),
            sources: sources::Sources::default(),
            verified: verified::VerifiedPasswords::new()?,
            external: config.external.clone(),
            sessions: Sessions::new(config.sessions.clone()),
            login_limiter: config.login_rate.map(RateLimiter::new).map(Arc::new),
            http_login_limiter: config.http_login_rate.map(RateLimiter::new).map(Arc::new),
            sign_on_limiter: config.http_login_rate.map(RateLimiter::new).map(Arc::new),
            produce_limiter: produce_rate.map(RateLimiter::new),
            audit_limiter: RateLimiter::new(REPEATED_AUDIT_RATE),
        })
    }

    /// Whether `request` was audited recently. If not, the caller must audit it now.
    pub fn is_recently_audited(&self, request: &str) -> bool {
        let now = tokio::time::Instant::now();
        let is_recent = self.audit_limiter.delay(request, now).is_some();
        if !is_recent {
            // If the table is full, the request is simply audited again next time.
            let _ = self.audit_limiter.acquire(request, now);
        }
        is_recent
    }

    /// Evicts idle rate-limit buckets and expired sessions. Called periodically.
    pub(crate) fn sweep(&self) {
        let now = tokio::time::Instant::now();
        for limiter in
            [&self.login_limiter, &self.http_login_limiter, &self.sign_on_limiter].into_iter().flatten()
        {
            limiter.sweep(now);
        }
        if let Some(limiter) = &self.produce_limiter {
            limiter.sweep(now);
        }
        self.audit_limiter.sweep(now);
        self.sessions.sweep(now);
        self.sources.sweep(now);
        self.verified.sweep(now);
    }
}

pub(crate) fn is_valid_username(name: &[u8]) -> bool {
    broker::api::session::UserName::new(name).is_ok()
}
