//! The authentication handshake: the first frame must be a login and must arrive before a deadline.
//!
//! The connection is registered with the core only after it has sent a well-formed login.

use std::net::IpAddr;

use broker::Session;
use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use types::limits;
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Response, VectoredBuf, frame};

use super::in_flight::IN_FLIGHT_MAX;
use super::socket::{self, READ_BYTES_MIN, Socket};
use super::{Shared, stopped};
use crate::audit::{AuditRecord, Kind};
use crate::core_client::CoreClient;
use crate::identity::{LoginAttempt, LoginLimit, log_in};

/// A connection that has logged in.
pub(super) struct AuthenticatedConn {
    pub(super) socket: Socket,
    /// Bytes received after the login frame.
    pub(super) buffer: BytesMut,
    pub(super) core_client: CoreClient,
    pub(super) session: Session,
    /// The login response, not yet written.
    pub(super) out: VectoredBuf,
}

/// Why the handshake failed.
enum Rejected {
    /// Send this error with this correlation id.
    WithError(u32, Reason),
    /// The client timed out or disconnected, so nothing is sent.
    Silent,
}

/// Reads and checks the login frame. Returns `None` if the connection must close.
pub(super) async fn authenticate(
    mut socket: Socket,
    client: IpAddr,
    shared: &Shared,
    mut stop: watch::Receiver<bool>,
) -> Option<AuthenticatedConn> {
    let mut buffer = BytesMut::with_capacity(READ_BYTES_MIN);
    let login = async {
        let body = first_frame(&mut socket, &mut buffer, shared, &mut stop).await?;
        let (envelope, payload) =
            Envelope::split(body).ok_or(Rejected::WithError(0, Reason::AuthRequired))?;
        let refuse = |reason| Rejected::WithError(envelope.correlation_id, reason);
        let key = ApiKey::from_number(envelope.api_key).filter(|key| key.is_authentication());
        let key = key.ok_or(refuse(Reason::AuthRequired))?;
        let attempt = match wire::Request::decode(key, payload) {
            Ok(wire::Request::Auth { username, password }) => LoginAttempt { username, password },
            Ok(wire::Request::MtlsAuth) => {
                audit(shared, client, "", key, Err(Reason::MtlsAuthDisabled));
                return Err(refuse(Reason::MtlsAuthDisabled));
            }
            Ok(_) => {
                audit(shared, client, "", key, Err(Reason::OidcAuthDisabled));
                return Err(refuse(Reason::OidcAuthDisabled));
            }
            Err(_) => return Err(Rejected::WithError(0, Reason::AuthRequired)),
        };
        let (core_client, session, token) = open_session(attempt, client, shared).await.map_err(refuse)?;
        let mut out = VectoredBuf::new();
        Response::Ok(Payload::Token(token.into())).encode(envelope.correlation_id, &mut out);
        Ok((core_client, session, out))
    };
    match login.await {
        Ok((core_client, session, out)) => {
            Some(AuthenticatedConn { socket, buffer, core_client, session, out })
        }
        Err(Rejected::WithError(correlation_id, reason)) => {
            tracing::info!(%client, reason = reason.as_str(), "authentication failed");
            socket::refuse(&mut socket, correlation_id, reason, shared.limits.send_timeout).await;
            None
        }
        Err(Rejected::Silent) => None,
    }
}

async fn first_frame(
    socket: &mut Socket,
    buffer: &mut BytesMut,
    shared: &Shared,
    stop: &mut watch::Receiver<bool>,
) -> Result<bytes::Bytes, Rejected> {
    let deadline = Instant::now() + shared.limits.auth_timeout;
    let limit = shared.limits.frame_bytes_max.min(limits::FRAME_BYTES_UNAUTHENTICATED_MAX);
    loop {
        match frame::take(buffer, limit) {
            Ok(Some(body)) => return Ok(body),
            Ok(None) => {}
            Err(_) => return Err(Rejected::WithError(0, Reason::FrameTooLarge)),
        }
        buffer.reserve(READ_BYTES_MIN);
        let read = tokio::select! {
            read = timeout_at(deadline, socket.read_buf(buffer)) => read,
            () = stopped(stop) => return Err(Rejected::WithError(0, Reason::ServerShutdown)),
        };
        match read {
            Ok(Ok(read)) if read > 0 => shared.metrics.input_bytes.inc_by(read as u64),
            Ok(_) | Err(_) => return Err(Rejected::Silent),
        }
    }
}

async fn open_session(
    attempt: LoginAttempt,
    client: IpAddr,
    shared: &Shared,
) -> Result<(CoreClient, Session, String), Reason> {
    let auth = &shared.auth;
    let mut core_client =
        CoreClient::open(&shared.core, IN_FLIGHT_MAX).await.ok_or(Reason::ServerShutdown)?;
    let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
    let username = attempt.username.clone().unwrap_or_default();
    let session = log_in(auth, &mut core_client, client, limit, attempt).await;
    let outcome = session.as_ref().map(drop).map_err(|reason| *reason);
    audit(shared, client, &String::from_utf8_lossy(&username), ApiKey::Auth, outcome);
    shared.metrics.record_login(session.as_ref().map(drop).map_err(|reason| *reason));
    let session = session?;
    tracing::debug!(%client, user = &*session.user, "authenticated");
    let token = auth.sessions.create(session.clone(), client, b"", Instant::now());
    Ok((core_client, session, token.map_err(|_| Reason::InternalError)?))
}

/// Writes the audit record for a login attempt.
fn audit(shared: &Shared, client: IpAddr, user: &str, operation: ApiKey, outcome: Result<(), Reason>) {
    let kind = if outcome.is_ok() { Kind::AuthSuccess } else { Kind::AuthFailure };
    let failure = outcome.err().map(Reason::as_str);
    shared.metrics.record_audit_event(kind);
    let action = operation.name();
    AuditRecord { kind, actor: user, client: Some(client), action, failure, object: user, detail: "" }
        .write();
}
