//! The authentication handshake: a login must arrive before a deadline. Only an early `hello` may precede it.
//!
//! The connection is registered with the core only after it has sent a well-formed login.

use std::net::IpAddr;

use broker::Session;
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use types::limits;
use wire::request::Envelope;
use wire::response::{Hello, LoginRefusal};
use wire::{ApiKey, Payload, Reason, Response, VectoredBuf, features, frame};

use super::in_flight::IN_FLIGHT_MAX;
use super::socket::{self, READ_BYTES_MIN, Socket};
use super::{Shared, stopped};
use crate::audit::{self, Kind};
use crate::core_client::CoreClient;
use crate::identity::{LoginAttempt, LoginError, LoginLimit, Proof, Verified, log_in, resume};

/// A connection that has logged in.
pub(super) struct AuthenticatedConn {
    pub(super) socket: Socket,
    /// Bytes received after the login frame.
    pub(super) buffer: BytesMut,
    pub(super) core_client: CoreClient,
    pub(super) session: Session,
    /// When the JWT of the login expires.
    pub(super) expires_at: Option<Instant>,
    /// The login response, not yet written.
    pub(super) out: VectoredBuf,
}

/// What the first frame offers.
enum Credential {
    Password(LoginAttempt),
    Session(Bytes),
    External(Proof),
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
        let deadline = Instant::now() + shared.limits.auth_timeout;
        let mut body = read_frame(&mut socket, &mut buffer, shared, deadline, &mut stop).await?;
        if let Some(correlation_id) = hello_with(features::EARLY_HELLO, body.clone()) {
            shared.metrics.record_request(ApiKey::Hello);
            shared.metrics.record_reply(ApiKey::Hello, &broker::Reply::Done, std::time::Duration::ZERO);
            let mut out = VectoredBuf::new();
            Response::Ok(Payload::Hello(early_hello(shared))).encode(correlation_id, &mut out);
            let write = async { socket.write_all_buf(&mut out).await.and(socket.flush().await) };
            timeout_at(deadline, write).await.ok().and_then(Result::ok).ok_or(Rejected::Silent)?;
            body = read_frame(&mut socket, &mut buffer, shared, deadline, &mut stop).await?;
        }
        let (envelope, payload) =
            Envelope::split(body).ok_or(Rejected::WithError(0, Reason::AuthRequired))?;
        let refuse = |reason| Rejected::WithError(envelope.correlation_id, reason);
        let key = ApiKey::from_number(envelope.api_key).filter(|key| key.is_authentication());
        let key = key.ok_or(refuse(Reason::AuthRequired))?;
        let attempt = match wire::Request::decode(key, payload) {
            Ok(wire::Request::Auth { username, password }) => {
                Credential::Password(LoginAttempt { username, password })
            }
            Ok(wire::Request::ResumeSession { token }) => Credential::Session(token.unwrap_or_default()),
            Ok(wire::Request::MtlsAuth) => {
                Credential::External(Proof::Certificate(socket.peer_certificate()))
            }
            Ok(wire::Request::TokenAuth { jwt }) => Credential::External(Proof::Jwt(jwt.unwrap_or_default())),
            Ok(_) | Err(_) => return Err(Rejected::WithError(0, Reason::AuthRequired)),
        };
        let (core_client, verified, token) =
            open_session(attempt, client, shared).await.map_err(|reason| {
                // The original protocol does not reveal the limit to `token_auth`.
                let is_hidden = (key, reason) == (ApiKey::TokenAuth, Reason::RateLimitExceeded)
                    && !wants_retry_delay(buffer.clone());
                refuse(if is_hidden { Reason::InvalidCredentials } else { reason })
            })?;
        let mut out = VectoredBuf::new();
        Response::Ok(Payload::Token(token)).encode(envelope.correlation_id, &mut out);
        Ok((core_client, verified, out))
    };
    match login.await {
        Ok((core_client, Verified { session, expires_at }, out)) => {
            Some(AuthenticatedConn { socket, buffer, core_client, session, expires_at, out })
        }
        Err(Rejected::WithError(correlation_id, reason)) => {
            tracing::info!(%client, reason = reason.as_str(), "authentication failed");
            let limit = LoginLimit { limiter: shared.auth.login_limiter.as_ref() };
            let retry_after = limit.retry_delay(client, reason).filter(|_| wants_retry_delay(buffer));
            let refusal = LoginRefusal { reason, retry_after };
            socket::refuse(&mut socket, correlation_id, refusal, shared.limits.send_timeout).await;
            None
        }
        Err(Rejected::Silent) => None,
    }
}

/// Whether the bytes behind the login are a `hello` that asks for the delay. Other clients cannot parse it.
fn wants_retry_delay(mut buffer: BytesMut) -> bool {
    let body = frame::take(&mut buffer, limits::FRAME_BYTES_UNAUTHENTICATED_MAX).ok().flatten();
    body.and_then(|body| hello_with(features::LOGIN_RETRY, body)).is_some()
}

/// Returns the correlation id of `body` if it is a `hello` that advertises `feature`.
fn hello_with(feature: u64, body: Bytes) -> Option<u32> {
    let (envelope, payload) =
        Envelope::split(body).filter(|(envelope, _)| envelope.api_key == ApiKey::Hello.number())?;
    let hello = wire::Request::decode(ApiKey::Hello, payload).ok()?;
    matches!(hello, wire::Request::Hello { features, .. } if features & feature != 0)
        .then_some(envelope.correlation_id)
}

/// Anybody may ask for this, so it omits the version, the limits and the other brokers.
fn early_hello(shared: &Shared) -> Hello {
    let mode = if shared.is_development { features::DEVELOPMENT } else { 0 };
    Hello {
        server: Bytes::from_static(b"malachi"),
        features: features::EARLY_HELLO | features::CLUSTER_ID | mode,
        frame_bytes_max: 0,
        fetch_records_max: 0,
        fetch_wait_ms_max: 0,
        stream_window_max: 0,
        cluster_id: Some(shared.cluster_id),
        brokers: Vec::new(),
    }
}

async fn read_frame(
    socket: &mut Socket,
    buffer: &mut BytesMut,
    shared: &Shared,
    deadline: Instant,
    stop: &mut watch::Receiver<bool>,
) -> Result<Bytes, Rejected> {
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
    credential: Credential,
    client: IpAddr,
    shared: &Shared,
) -> Result<(CoreClient, Verified, Bytes), Reason> {
    let auth = &shared.auth;
    let mut core_client =
        CoreClient::open(&shared.core, IN_FLIGHT_MAX).await.ok_or(Reason::ServerShutdown)?;
    let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
    // A resumed session would outlive its token, or work without its certificate.
    let is_resumable = !matches!(credential, Credential::External(_));
    let create_token = |session: &Session| {
        let token = auth.sessions.create(session.clone(), client, b"", Instant::now());
        token.map(Bytes::from).map_err(|_| Reason::InternalError)
    };
    let (token, session, expires_at) = match credential {
        Credential::Password(attempt) => {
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
        Credential::External(proof) => {
            let login = auth.external.log_in(&mut core_client, client, limit, &proof).await;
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
fn audit(client: IpAddr, user: &str, action: &str, error: Option<LoginError>) {
    let kind = if error.is_none() { Kind::AuthSuccess } else { Kind::AuthFailure };
    audit::Event::new(kind, action).user(user).client(client).failure(error.map(|error| error.cause)).emit();
}
