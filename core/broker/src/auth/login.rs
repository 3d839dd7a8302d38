//! The login flow and account lockouts.
//!
//! The server fetches the credentials from here, verifies the password and reports the result. It also
//! enforces the per-address rate limits.
//!
//! Invariants:
//! - A failed login gets its reply only after the failure is durably recorded.
//! - An attempt that is in progress when a lockout starts is refused even if its password is right. Guessing
//!   in parallel therefore reveals no more than guessing sequentially.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{self as cluster_state, Address, UserName};
use wire::Reason;

use crate::api::action::{Credentials, LogEvent, Reply};
use crate::api::event::{Login, RequestId};
use crate::auth::Session;
use crate::auth::users;
use crate::metadata::ProposalFailure;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::node::cluster_events::Error;

/// Interval between checks for expired lockouts.
const LOCKOUT_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

impl Node {
    /// Handles one step of a login.
    pub(crate) fn login(&mut self, id: RequestId, login: Login) {
        if !self.is_serving() {
            return self.ctx.reply(id, Reply::Failed(Reason::Unavailable));
        }
        match login {
            Login::Credentials { username, address } => {
                let credentials = match user_name(&username) {
                    Some(user) => self.ctx.credentials(&user, self.is_locked(&user, &address)),
                    // No user can have this name, so failures are not tracked.
                    None => Credentials { hash: None, revision: 0, locked: false },
                };
                self.ctx.reply(id, Reply::Credentials(credentials));
            }
            Login::Proven { username } => {
                let session = user_name(&username).and_then(|user| self.ctx.session_of(&user));
                self.ctx.reply(
                    id,
                    session.map_or(Reply::Failed(Reason::InvalidCredentials), Reply::Authenticated),
                );
            }
            Login::Failed { username, address } => self.login_failed(id, &username, address),
            Login::Succeeded { username, address, revision } => {
                if let Err(reason) = self.login_succeeded(id, &username, &address, revision) {
                    self.ctx.reply(id, Reply::Failed(reason));
                }
            }
        }
    }

    fn is_locked(&self, user: &str, address: &str) -> bool {
        let Some(address) = Address::new(address.as_bytes()) else { return false };
        self.ctx.meta.cluster().locked_until(user, &address).is_some_and(|until| until > self.ctx.wall)
    }

    fn login_failed(&mut self, id: RequestId, username: &Bytes, address: Arc<str>) {
        match user_name(username) {
            None => self.ctx.reply(id, Reply::Done),
            Some(user) if self.is_locked(&user, &address) => {
                self.ctx.reply(id, Reply::Failed(Reason::AccountLocked));
            }
            Some(user) => {
                if self.ctx.config.has_mutant(Mutant::CountLate) {
                    self.ctx.reply(id, Reply::Done);
                }
                self.ctx.record_failure(id, user, address);
            }
        }
    }

    /// Replies to a failed login once it is recorded, or found to have raced with a new lockout.
    pub(crate) fn on_login_failure_recorded(
        &mut self,
        id: RequestId,
        user: Arc<str>,
        address: Arc<str>,
        result: Result<cluster_state::Reply, Error>,
    ) {
        if let Ok(cluster_state::Reply::FailureRecorded {
            count,
            locked_until: Some(until),
            locked_now: true,
        }) = result
        {
            let duration_ms = self.ctx.config.lockout.lock_ms(count).unwrap_or_default();
            self.ctx.log(LogEvent::AccountLocked { user, address, failures: count, duration_ms, until });
        }
        if self.ctx.config.has_mutant(Mutant::CountLate) {
            return;
        }
        let reply = match result {
            Ok(cluster_state::Reply::FailureRecorded {
                locked_until: Some(_), locked_now: false, ..
            }) => Reply::Failed(Reason::AccountLocked),
            Ok(_) => Reply::Done,
            Err(error) => Reply::Failed(login_reason(error)),
        };
        self.ctx.reply(id, reply);
    }

    fn login_succeeded(
        &mut self,
        id: RequestId,
        username: &Bytes,
        address: &Arc<str>,
        revision: u64,
    ) -> Result<(), Reason> {
        let user = user_name(username).ok_or(Reason::InvalidCredentials)?;
        let session = self.ctx.session_of(&user).ok_or(Reason::InvalidCredentials)?;
        if self.is_locked(&user, address) {
            return Err(Reason::AccountLocked);
        }
        // The password changed while the server was verifying it.
        if session.revision != revision {
            return Err(Reason::InvalidCredentials);
        }
        let has_failures = Address::new(address.as_bytes())
            .is_some_and(|address| self.ctx.meta.cluster().lockout(&user, &address).is_some());
        if has_failures {
            self.ctx.record_success(id, session, address);
        } else {
            self.ctx.reply(id, Reply::Authenticated(session));
        }
        Ok(())
    }

    /// Completes a login after its failure count has been reset.
    pub(crate) fn on_login_success_recorded(
        &mut self,
        id: RequestId,
        session: Session,
        result: Result<cluster_state::Reply, Error>,
    ) {
        let reply = match result {
            Ok(_) => Reply::Authenticated(session),
            Err(error) => Reply::Failed(login_reason(error)),
        };
        self.ctx.reply(id, reply);
    }

    /// Periodically proposes the removal of expired lockouts.
    pub(crate) fn tick_lockouts(&mut self) {
        if self.lockout_sweep_at > self.ctx.now || !self.is_serving() {
            return;
        }
        self.lockout_sweep_at = self.ctx.now.plus(LOCKOUT_SWEEP_INTERVAL);
        if self.ctx.meta.cluster().has_expired_lockouts(self.ctx.wall) {
            self.ctx.expire_lockouts();
        }
    }
}

/// Returns `None` if the bytes are not a valid user name.
fn user_name(username: &[u8]) -> Option<Arc<str>> {
    UserName::new(username).ok().map(|name| name.shared())
}

fn login_reason(error: Error) -> Reason {
    match error {
        Error::Refused(refusal) => users::refusal_reason(refusal),
        Error::Lost(ProposalFailure::NotCommitted) => Reason::Unavailable,
        Error::Lost(ProposalFailure::Unknown) => Reason::Timeout,
    }
}
