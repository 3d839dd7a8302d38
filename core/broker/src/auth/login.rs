//! The login flow and account lockouts.
//!
//! The server fetches the credentials from here, verifies the password and reports the result. It also
//! enforces the per-address rate limits.
//!
//! Invariants:
//! - A failed login gets its reply only after the failure is durably recorded.
//! - An attempt that is in progress when a lockout starts is refused even if its password is right. Guessing
//!   in parallel therefore reveals no more than guessing sequentially.
//! - In a cluster, a login reads its user after a read barrier. If that fails, the local users serve only
//!   within `Config::permissions_age_max` of their last confirmation, and cannot show a credential to be wrong.

use std::sync::Arc;

use bytes::Bytes;
use metadata::cluster::{self, Address, Attempt, Command, UserName, UserRevision};
use types::Instant;
use wire::Reason;

use super::access::is_stopped_by_deletion;
use super::names::anonymous_session;
use super::{seed, sign_on};
use crate::api::action::LogEvent;
use crate::api::certificate::{AccountUse, CertificateLogin};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::reply::{Credentials, Reply};
use crate::api::request::Login;
use crate::api::session::{LockedUser, Session};
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::metadata::{Catalog, cluster_error_reason};
use crate::runtime::ClusterResult;
use crate::runtime::tags::auth::AuthProposal;
use crate::runtime::tags::{Barrier, Scope};

/// The steps that wait for a read barrier, with their arrival times.
#[derive(Debug)]
pub(crate) struct Logins(Deferred<(Login, Instant)>);

impl Logins {
    pub(super) fn new() -> Self {
        Self(Deferred::new(Barrier::Login))
    }

    /// Handles one step of a login.
    pub(crate) fn on_step(&mut self, ctx: &mut Context, id: RequestId, login: Login) {
        let is_first_step = !matches!(login, Login::Failed { .. } | Login::Succeeded { .. });
        if !is_first_step || !ctx.rt.is_serving() {
            return run_step(ctx, id, login, true);
        }
        let entry = (login, ctx.rt.now);
        if !self.0.defer(ctx, id, Freshness::Cluster, entry) {
            ctx.reply(id, Reply::Failed(Reason::Overloaded));
        }
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, scope: Scope, confirmed: bool) {
        for (id, (login, arrived_at), _) in self.0.on_barrier(ctx, scope, confirmed) {
            if confirmed {
                ctx.barriers.confirm_cluster_metadata(arrived_at);
            }
            if confirmed || ctx.barriers.cluster_metadata_age(ctx.rt.now) < ctx.rt.config.permissions_age_max
            {
                run_step(ctx, id, login, confirmed);
            } else {
                ctx.reply(id, Reply::Failed(Reason::StalePermissions));
            }
        }
    }

    /// When the oldest login in progress arrived that needs no message of its client. A request may wait behind it.
    pub(crate) fn oldest_implicit(&self) -> Option<Instant> {
        let is_implicit =
            |login: &Login| matches!(login, Login::Anonymous | Login::Proven { .. } | Login::Certificate(_));
        self.0
            .requests()
            .filter(|(_, (login, _))| is_implicit(login))
            .map(|(_, (_, arrived_at))| *arrived_at)
            .min()
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.0.forget(connection);
    }
}

fn run_step(ctx: &mut Context, id: RequestId, login: Login, is_fresh: bool) {
    match login {
        _ if !ctx.rt.is_serving() => ctx.reply(id, Reply::Failed(Reason::Unavailable)),
        Login::Credentials { username, address } => {
            let name = user_name(&username);
            let user = name.as_ref().and_then(|name| ctx.meta.cluster().user(name));
            let credentials = Credentials {
                hash: user.map(|user| user.hash.shared()),
                previous_hash: user.and_then(|user| Some(user.previous_hash.as_ref()?.shared())),
                revision: user.map_or(0, |user| user.revision.0),
                locked: name.is_some_and(|name| is_locked(ctx, &name, &address)),
                is_fresh,
            };
            ctx.reply(id, Reply::Credentials(credentials));
        }
        Login::SignedOn(subject) => sign_on::log_in(ctx, id, subject, is_fresh),
        Login::Reinstate { username } => match seed::reinstatement(ctx, &username) {
            Ok(command) if is_fresh => ctx.propose_cluster(&command, AuthProposal::Reinstate(id)),
            Ok(_) => ctx.reply(id, Reply::Failed(Reason::StalePermissions)),
            Err(reason) => ctx.reply(id, Reply::Failed(reason)),
        },
        Login::Unusable { hashes } => {
            ctx.unusable_hashes = hashes;
            ctx.reply(id, Reply::DONE);
        }
        Login::Proven { username } => {
            let session = session_of(&ctx.meta, &username);
            admit_proven(ctx, id, session, is_fresh);
        }
        Login::Certificate(login) => {
            let session = session_of_certificate(&ctx.meta, *login);
            admit_proven(ctx, id, session, is_fresh);
        }
        Login::Anonymous => {
            let session = anonymous_session(ctx);
            ctx.reply(id, Reply::Authenticated(session));
        }
        Login::Resumed { username, revision } => {
            let session =
                session_of(&ctx.meta, &username).ok().filter(|session| session.revision == revision);
            ctx.reply(id, session.map_or(Reply::Failed(Reason::InvalidCredentials), Reply::Authenticated));
        }
        Login::Failed { username, address } => record_failure(ctx, id, username, address),
        Login::Succeeded { username, address, revision } => {
            if let Err(reason) = record_success(ctx, id, username, &address, revision) {
                ctx.reply(id, Reply::Failed(reason));
            }
        }
    }
}

fn session_of_certificate(meta: &Catalog, login: CertificateLogin) -> Result<Session, Reason> {
    let user = user_name(&login.name).ok_or(Reason::InvalidCredentials)?;
    let account = meta.cluster().user(&user).filter(|_| login.account != AccountUse::Ignored);
    let revision = account.map_or(Session::NO_ACCOUNT, |account| account.revision.0);
    let session = Session { certificate: Some(Arc::new(login.certificate)), ..Session::new(user, revision) };
    // A mapping rule must not carry the rules of anonymous clients to a port that the operator has not opened.
    let needs_account = login.account == AccountUse::Required || &*session.user == Session::ANONYMOUS;
    if is_stopped_by_deletion(meta, &session) {
        Err(Reason::UserNotFound)
    } else if account.is_none() && needs_account {
        Err(Reason::InvalidCredentials)
    } else {
        Ok(session)
    }
}

fn admit_proven(ctx: &mut Context, id: RequestId, session: Result<Session, Reason>, is_fresh: bool) {
    let refuse = |reason| Reply::Failed(if is_fresh { reason } else { Reason::StalePermissions });
    let session = session.and_then(|session| sign_on::only_local(&ctx.meta, session));
    ctx.reply(id, session.map_or_else(refuse, Reply::Authenticated));
}

fn record_failure(ctx: &mut Context, id: RequestId, username: Bytes, address: Arc<str>) {
    // No user can have an invalid name, so its failures are not tracked.
    let Ok(user) = metadata::cluster::UserName::new(&username).map(|name| name.shared()) else {
        return ctx.reply(id, Reply::DONE);
    };
    if is_locked(ctx, &user, &address) {
        return ctx.reply(id, Reply::Failed(Reason::AccountLocked));
    }
    let attempt = Attempt { user: username, address: address.to_string().into(), at: ctx.rt.wall };
    let command = Command::RecordFailure { attempt, rules: ctx.rt.config.lockout };
    ctx.propose_cluster(&command, AuthProposal::LoginFailed { id, user, address });
}

/// Replies to a failed login once it is recorded, or found to have raced with a new lockout.
pub(super) fn on_failure_recorded(
    ctx: &mut Context,
    id: RequestId,
    user: Arc<str>,
    address: Arc<str>,
    result: ClusterResult,
) {
    let reply = match result {
        Ok(cluster::Reply::FailureRecorded { count, locked_until: Some(until), locked_now: true }) => {
            let duration_ms = ctx.rt.config.lockout.lock_ms(count).unwrap_or_default();
            ctx.log(LogEvent::AccountLocked { user, address, failures: count, duration_ms, until });
            Reply::DONE
        }
        Ok(cluster::Reply::FailureRecorded { locked_until: Some(_), .. }) => {
            Reply::Failed(Reason::AccountLocked)
        }
        Ok(_) => Reply::DONE,
        Err(error) => Reply::Failed(cluster_error_reason(error)),
    };
    ctx.reply(id, reply);
}

fn record_success(
    ctx: &mut Context,
    id: RequestId,
    username: Bytes,
    address: &str,
    revision: u64,
) -> Result<(), Reason> {
    let session = session_of(&ctx.meta, &username)?;
    if is_locked(ctx, &session.user, address) {
        return Err(Reason::AccountLocked);
    }
    // The password changed while the server was verifying it.
    if session.revision != revision {
        // Kafka's API may have set the same one with a new salt, or another mechanism's, so the client must retry.
        let was_replaced =
            ctx.meta.cluster().user_of_session(&session.user, UserRevision(revision)).is_some();
        return Err(if was_replaced { Reason::StalePermissions } else { Reason::InvalidCredentials });
    }
    let has_failures = Address::new(address.as_bytes())
        .is_some_and(|address| ctx.meta.cluster().lockout(&session.user, &address).is_some());
    if has_failures {
        let command = Command::RecordSuccess { user: username, address: address.to_owned().into() };
        ctx.propose_cluster(&command, AuthProposal::LoggedIn { id, session });
    } else {
        ctx.reply(id, Reply::Authenticated(session));
    }
    Ok(())
}

/// A session at the user's current revision.
pub(super) fn session_of(meta: &Catalog, username: &[u8]) -> Result<Session, Reason> {
    let user = user_name(username).ok_or(Reason::InvalidCredentials)?;
    let revision = meta.cluster().user(&user).ok_or(Reason::InvalidCredentials)?.revision.0;
    Ok(Session::new(user, revision))
}

/// The lockouts in force, sorted by user and address.
pub(crate) fn locked_users(ctx: &Context) -> impl Iterator<Item = LockedUser<'_>> {
    ctx.meta.cluster().all_lockouts().filter_map(|(user, address, lockout)| {
        let until = lockout.locked_until.filter(|until| *until > ctx.rt.wall)?;
        Some(LockedUser { user: user.as_str(), address: address.as_str(), failures: lockout.count, until })
    })
}

fn is_locked(ctx: &Context, user: &str, address: &str) -> bool {
    let Some(address) = Address::new(address.as_bytes()) else { return false };
    ctx.meta.cluster().locked_until(user, &address).is_some_and(|until| until > ctx.rt.wall)
}

/// Returns `None` if the bytes are not a valid user name.
fn user_name(username: &[u8]) -> Option<Arc<str>> {
    UserName::new(username).ok().map(|name| name.shared())
}
