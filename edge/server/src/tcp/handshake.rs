//! Drives a [`Handshake`] against its deadline, and verifies the credential.
//!
//! The connection is registered with the core only after it has sent a well-formed login.

use std::net::IpAddr;

use broker::Session;
use bytes::Bytes;
use connection::{Credential, Handshake, IN_FLIGHT_MAX, LoginStep};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use wire::clients::Protocol;
use wire::{ApiKey, Reason};

use super::conn_limits::ConnectionSlot;
use super::input::{Input, Received};
use super::socket::{self, Socket};
use super::{Shared, stopped};
use crate::audit::{self, Kind};
use crate::budget::ANONYMOUS;
use crate::core_client::CoreClient;
use crate::identity::{LoginAttempt, LoginError, LoginLimit, Proof, Verified, log_in, resume};
use crate::metrics::Activity;

/// A verified login and its session token.
type Login = (CoreClient, Verified, Bytes);

/// Returns `None` if the connection must close. A client that timed out or disconnected is sent nothing.
pub(super) async fn authenticate(
    socket: &mut Socket,
    input: &mut Input,
    client: IpAddr,
    slot: &ConnectionSlot,
    shared: &Shared,
    stop: &mut watch::Receiver<bool>,
) -> Option<(Handshake, Login)> {
    let mut handshake = Handshake::new(shared.settings());
    let deadline = Instant::now() + shared.limits.auth_timeout;
    let reason = loop {
        match handshake.step() {
            Ok(LoginStep::Read) => tokio::select! {
                read = timeout_at(deadline, input.read(socket, handshake.incoming())) => match read {
                    Ok(Ok(Received::Bytes { count, earliest })) => {
                        shared.metrics.input_bytes.inc_by(count as u64);
                        handshake.on_arrival(count, earliest);
                    }
                    _ => return None,
                },
                () = stopped(stop) => break Reason::ServerShutdown,
            },
            Ok(LoginStep::Greet(mut out)) => {
                shared.metrics.record_request(ApiKey::Hello);
                shared.metrics.record_reply(ApiKey::Hello, &broker::Reply::DONE, std::time::Duration::ZERO);
                if !socket::write(socket, &mut out, deadline - Instant::now()).await {
                    return None;
                }
            }
            Ok(LoginStep::Verify(credential)) => {
                slot.set_verifying(true);
                let clock = shared.clock;
                let started_at = clock.now();
                let login = open_session(credential, socket, client, shared).await;
                handshake.on_verified(started_at, clock.now());
                slot.set_verifying(false);
                match login {
                    Ok(login) => return Some((handshake, login)),
                    Err(reason) => break reason,
                }
            }
            Err(reason) => break reason,
        }
    };
    let limit = LoginLimit { limiter: shared.auth.login_limiter.as_ref() };
    let (correlation_id, refusal) = handshake.refusal(reason, limit.retry_delay(client, reason));
    tracing::info!(%client, reason = refusal.reason.as_str(), "authentication failed");
    let activity = Activity::open(&shared.metrics.clients, Protocol::Native, client, ANONYMOUS.into());
    activity.on_request();
    activity.on_refused(refusal.reason);
    socket::refuse(socket, correlation_id, refusal, shared.limits.send_timeout).await;
    None
}

async fn open_session(
    credential: Credential,
    socket: &Socket,
    client: IpAddr,
    shared: &Shared,
) -> Result<Login, Reason> {
    let auth = &shared.auth;
    let mut core_client =
        CoreClient::open(&shared.core, IN_FLIGHT_MAX).await.ok_or(Reason::ServerShutdown)?;
    let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
    // A resumed session would outlive its token, or work without its certificate.
    let is_resumable = !matches!(credential, Credential::Certificate | Credential::Jwt(_));
    let create_token = |session: &Session| {
        let token = auth.sessions.create(session.clone(), client, b"", Instant::now());
        token.map(Bytes::from).map_err(|_| Reason::InternalError)
    };
    let (token, session, expires_at) = match credential {
        Credential::Password { username, password } => {
            let attempt = LoginAttempt { username, password };
            let username = attempt.username.clone().unwrap_or_default();
            let session = log_in(auth, &mut core_client, client, limit, attempt).await;
            audit(
                client,
                &crate::telemetry::to_bounded_string(&username),
                "authenticate",
                session.as_ref().err().copied(),
            );
            shared.metrics.record_login(session.as_ref().map(drop).map_err(|error| error.reason));
            let session = session.map_err(|error| error.reason)?;
            (create_token(&session)?, session, None)
        }
        Credential::Certificate | Credential::Jwt(_) => {
            let proof = match credential {
                Credential::Jwt(jwt) => Proof::Jwt(jwt),
                _ => Proof::Certificate(socket.peer_certificate()),
            };
            let login = auth.external.log_in(&mut core_client, &proof).await;
            let user = login.as_ref().map_or("", |verified| &verified.session.user);
            audit(client, user, proof.audit_action(), login.as_ref().err().copied());
            shared.metrics.record_login(login.as_ref().map(drop).map_err(|error| error.reason));
            let Verified { session, expires_at } = login.map_err(|error| error.reason)?;
            (create_token(&session)?, session, expires_at)
        }
        Credential::Session(token) => {
            let session = resume(auth, &mut core_client, client, &token).await;
            let user = session.as_ref().map_or("", |session| &session.user);
            audit(client, user, "resume_session", session.as_ref().err().copied());
            // Stale tokens are normal after a restart, so they stay out of the failure metrics.
            let session = session.map_err(|error| error.reason)?;
            shared.metrics.record_login(Ok(()));
            (token, session, None)
        }
    };
    tracing::debug!(%client, user = &*session.user, "authenticated");
    auth.sessions.attach(&token, core_client.inbox.handle(), is_resumable);
    if let Some(deadline) = expires_at {
        auth.sessions.shorten(&token, deadline);
    }
    Ok((core_client, Verified { session, expires_at }, token))
}

/// Writes the audit record for a login attempt.
pub(super) fn audit(client: IpAddr, user: &str, action: &str, error: Option<LoginError>) {
    let kind = if error.is_none() { Kind::AuthSuccess } else { Kind::AuthFailure };
    audit::Event::new(kind, action).user(user).client(client).failure(error.map(|error| error.cause)).emit();
}
