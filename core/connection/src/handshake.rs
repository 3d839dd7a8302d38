//! The login: the first frame must offer a credential, and only an early `hello` may precede it.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use interface::{RequestId, Session};
use types::{Instant, limits};
use wire::request::Envelope;
use wire::response::LoginRefusal;
use wire::{ApiKey, Payload, Reason, Request, Response, Str, VectoredBuf, features, frame};

use crate::arrivals::Arrivals;
use crate::{Connection, Host, READ_BYTES_MIN, Settings, hello};

/// A connection that has not logged in.
pub struct Handshake {
    settings: Settings,
    buffer: BytesMut,
    arrivals: Arrivals,
    was_greeted: bool,
    /// For the response to the login. 0 until a frame is worth answering by its id.
    correlation_id: u32,
}

/// What the driver does next.
pub enum LoginStep {
    /// Append more bytes to [`Handshake::incoming`].
    Read,
    /// Write this response to an early `hello`.
    Greet(VectoredBuf),
    /// Verify this, then [`accept`](Handshake::accept) the login or send a [`refusal`](Handshake::refusal).
    Verify(Credential),
}

pub enum Credential {
    Password {
        username: Str,
        password: Str,
    },
    /// The token of an earlier login.
    Session(Bytes),
    /// The client certificate of the TLS connection.
    Certificate,
    Jwt(Bytes),
}

impl Handshake {
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            buffer: BytesMut::new(),
            arrivals: Arrivals::default(),
            was_greeted: false,
            correlation_id: 0,
        }
    }

    pub fn incoming(&mut self) -> &mut BytesMut {
        self.buffer.reserve(READ_BYTES_MIN);
        &mut self.buffer
    }

    /// See [`Connection::on_arrival`]. Requests can be pipelined behind the login.
    pub fn on_arrival(&mut self, bytes: usize, earliest: Instant) {
        self.arrivals.on_bytes(bytes, earliest);
    }

    /// The driver has spent the time from `since` until `now` on the credential.
    pub fn on_verified(&mut self, since: Instant, now: Instant) {
        self.arrivals.on_stalled(since, now);
    }

    /// Pass an error to [`refusal`](Self::refusal).
    pub fn step(&mut self) -> Result<LoginStep, Reason> {
        let limit = self.settings.frame_bytes_max.min(limits::FRAME_BYTES_UNAUTHENTICATED_MAX);
        let Some(body) = frame::take(&mut self.buffer, limit).map_err(|_| Reason::FrameTooLarge)? else {
            return Ok(LoginStep::Read);
        };
        if !self.was_greeted
            && let Some(correlation_id) = hello_with(features::EARLY_HELLO, body.clone())
        {
            self.was_greeted = true;
            let mut out = VectoredBuf::new();
            Response::Ok(Payload::Hello(hello::early(self.settings))).encode(correlation_id, &mut out);
            return Ok(LoginStep::Greet(out));
        }
        let (envelope, payload) = Envelope::split(body).ok_or(Reason::AuthRequired)?;
        let key = ApiKey::from_number(envelope.api_key).filter(|key| key.is_authentication());
        let login =
            key.map(|key| Request::decode(key, payload)).transpose().map_err(|_| Reason::AuthRequired)?;
        self.correlation_id = envelope.correlation_id;
        Ok(LoginStep::Verify(match login {
            Some(Request::Auth { username, password }) => Credential::Password { username, password },
            Some(Request::ResumeSession { token }) => Credential::Session(token.unwrap_or_default()),
            Some(Request::MtlsAuth) => Credential::Certificate,
            Some(Request::TokenAuth { jwt }) => Credential::Jwt(jwt.unwrap_or_default()),
            _ => return Err(Reason::AuthRequired),
        }))
    }

    /// Answers the login with the session's `token`. `first` is the id for the connection's first request.
    pub fn accept<H: Host>(
        self,
        token: Bytes,
        session: Session,
        first: RequestId,
        host: H,
        now: Instant,
    ) -> Connection<H> {
        let mut connection = Connection::new(self.settings, self.buffer, session, first, host, now);
        connection.arrivals = self.arrivals;
        Response::Ok(Payload::Token(token)).encode(self.correlation_id, connection.outgoing().0);
        connection
    }

    /// The last response of a failed login, and its correlation id.
    #[must_use]
    pub fn refusal(mut self, reason: Reason, retry_after: Option<Duration>) -> (u32, LoginRefusal) {
        // Only a client whose `hello` behind the login asks for the delay can parse it.
        let next = frame::take(&mut self.buffer, limits::FRAME_BYTES_UNAUTHENTICATED_MAX).ok().flatten();
        let has_feature = |feature| next.clone().and_then(|body| hello_with(feature, body)).is_some();
        let wants_delay = has_feature(features::LOGIN_RETRY);
        let reason = match reason {
            // An older client would not retry an error that it does not know.
            Reason::StalePermissions if !has_feature(features::STALE_PERMISSIONS) => Reason::Unavailable,
            reason => reason,
        };
        (self.correlation_id, LoginRefusal { reason, retry_after: retry_after.filter(|_| wants_delay) })
    }
}

/// Returns the correlation id of `body` if it is a `hello` that advertises `feature`.
fn hello_with(feature: u64, body: Bytes) -> Option<u32> {
    let (envelope, payload) =
        Envelope::split(body).filter(|(envelope, _)| envelope.api_key == ApiKey::Hello.number())?;
    let hello = Request::decode(ApiKey::Hello, payload).ok()?;
    matches!(hello, Request::Hello { features, .. } if features & feature != 0)
        .then_some(envelope.correlation_id)
}
