//! The SASL exchange, and logging in again on an open connection (KIP-368). The driver verifies credentials.
//!
//! A failed login always closes the connection, so it never falls back to a certificate or the anonymous user.

use bytes::{BufMut, Bytes};
use interface::api::kafka::scram;
use interface::{ConnectionId, Session};
use kafka::messages::{ApiVersionsResponse, SaslAuthenticateResponse, SaslHandshakeResponse};
use kafka::{ApiKey, ErrorCode, Header, string};
use types::Instant;
use wire::Reason;

use super::requests::has_key;
use super::{Close, Connection, Step};
use crate::kafka::Host;
use crate::kafka::dispatch::Body;

/// What a client has offered.
pub enum Credential {
    /// The client uses no SASL: try its certificate, or else the anonymous user. Without either, refuse with
    /// `AuthRequired`.
    Implicit,
    Password {
        username: Bytes,
        password: Bytes,
    },
    Jwt(Bytes),
    /// The client's first or final message. See [`scram`](crate::kafka::scram).
    Scram(scram::Mechanism, Bytes),
}

/// The driver's answer to a [`Credential`], with the mechanism's message to the client.
pub enum Verdict {
    Challenge(Bytes),
    Accepted(Login, Bytes),
    Refused(Reason),
}

pub struct Login {
    pub session: Session,
    /// The same for every login of a connection. Its request numbers below 2^32 are the driver's.
    pub connection: ConnectionId,
    /// When the token expires.
    pub expires_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mechanism {
    Plain,
    Scram(scram::Mechanism),
    OauthBearer,
}

impl Mechanism {
    const ALL: [Self; 4] = [
        Self::Plain,
        Self::Scram(scram::Mechanism::Sha256),
        Self::Scram(scram::Mechanism::Sha512),
        Self::OauthBearer,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
            Self::OauthBearer => "OAUTHBEARER",
        }
    }
}

/// The SASL mechanisms that a port offers.
#[derive(Clone, Copy, Debug)]
pub struct Mechanisms([bool; Mechanism::ALL.len()]);

impl Mechanisms {
    pub const ALL: Self = Self([true; Mechanism::ALL.len()]);

    /// Selects them by name.
    #[must_use]
    pub fn matching(is_offered: impl Fn(&str) -> bool) -> Self {
        Self(Mechanism::ALL.map(|mechanism| is_offered(mechanism.name())))
    }

    #[must_use]
    pub fn names(self) -> Vec<&'static str> {
        self.iter().map(Mechanism::name).collect()
    }

    fn iter(self) -> impl Iterator<Item = Mechanism> {
        Mechanism::ALL
            .into_iter()
            .zip(self.0)
            .filter_map(|(mechanism, is_offered)| is_offered.then_some(mechanism))
    }
}

pub(super) enum Sasl {
    Unused,
    /// After version 0 of the handshake, messages have a length but no request header.
    Exchanging {
        mechanism: Mechanism,
        is_framed: bool,
    },
    /// The driver has the credential. Both fields are `None` for an implicit one.
    Verifying {
        mechanism: Option<Mechanism>,
        header: Option<Header>,
    },
    Complete(Mechanism),
}

impl Sasl {
    pub(super) fn is_verifying(&self) -> bool {
        matches!(self, Self::Verifying { .. })
    }
}

impl<H: Host> Connection<H> {
    pub(super) fn log_in_implicitly(&mut self) -> Step {
        self.sasl = Sasl::Verifying { mechanism: None, header: None };
        Step::Verify(Credential::Implicit)
    }

    pub(super) fn on_sasl_handshake(&mut self, header: &Header, name: &str) -> Result<(), Close> {
        // The timeout has taken this slow client for one without SASL. Unlike an error, a disconnect is retried.
        if matches!(self.sasl, Sasl::Unused) && self.opened_at.plus(self.settings.login_timeout) <= self.now {
            return Err(Close::LoginFailed(Reason::Timeout));
        }
        let offered = self.settings.mechanisms;
        let is_framed = header.version > 0;
        let chosen = match (offered.iter().find(|mechanism| mechanism.name() == name), &self.sasl) {
            (None, _) => Err((ErrorCode::UnsupportedSaslMechanism, "the SASL mechanism is not enabled")),
            (Some(mechanism), Sasl::Unused) if self.login.is_none() => Ok(mechanism),
            (Some(mechanism), &Sasl::Complete(first)) if is_framed && mechanism == first => Ok(first),
            _ => Err((ErrorCode::IllegalSaslState, "a second login must use the mechanism of the first")),
        };
        let response = SaslHandshakeResponse::default()
            .with_error_code(chosen.err().map_or(0, |(error, _)| error.code()))
            .with_mechanisms(offered.iter().map(|mechanism| string(mechanism.name())).collect());
        self.respond(header, Body::of(response), self.last_read_at);
        let mechanism = chosen.map_err(|(_, problem)| Close::BadRequest(problem.to_owned()))?;
        self.sasl = Sasl::Exchanging { mechanism, is_framed };
        Ok(())
    }

    pub(super) fn on_sasl_authenticate(&mut self, header: Header, message: Bytes) -> Result<Step, Close> {
        let Sasl::Exchanging { mechanism, .. } = self.sasl else {
            let problem = "SaslAuthenticate must follow SaslHandshake";
            self.send_sasl_error(&header, ErrorCode::IllegalSaslState, problem);
            return Err(Close::BadRequest(problem.to_owned()));
        };
        Ok(self.on_sasl_message(mechanism, Some(header), message))
    }

    /// Ends an exchange that another request has interrupted. ApiVersions needs no login, so it gets an answer.
    pub(super) fn refuse_interruption(&mut self, frame: Bytes) -> Close {
        if has_key(&frame, ApiKey::ApiVersions)
            && self.tasks.is_empty()
            && let Ok(decoded) = kafka::decode(frame)
        {
            let response = ApiVersionsResponse::default().with_error_code(ErrorCode::IllegalSaslState.code());
            self.respond(&decoded.header, Body::of(response), self.last_read_at);
        }
        Close::BadRequest("another request interrupted the SASL exchange".to_owned())
    }

    pub(super) fn on_sasl_message(
        &mut self,
        mechanism: Mechanism,
        header: Option<Header>,
        message: Bytes,
    ) -> Step {
        self.sasl = Sasl::Verifying { mechanism: Some(mechanism), header };
        let credential = match mechanism {
            Mechanism::Plain => parse_plain(&message),
            Mechanism::OauthBearer => parse_bearer(&message),
            Mechanism::Scram(mechanism) => Some(Credential::Scram(mechanism, message)),
        };
        credential.map(Step::Verify).unwrap_or_else(|| {
            self.on_verdict(Verdict::Refused(Reason::MalformedRequest), self.now);
            Step::Progress
        })
    }

    /// Takes the result of the latest [`Step::Verify`].
    pub fn on_verdict(&mut self, verdict: Verdict, now: Instant) {
        self.arrivals.on_stalled(self.now, now);
        self.now = now;
        let Sasl::Verifying { mechanism, header } = std::mem::replace(&mut self.sasl, Sasl::Unused) else {
            panic!("no credential was being verified")
        };
        let (message, expires_at) = match verdict {
            Verdict::Refused(reason) => return self.refuse_login(mechanism.zip(header), reason),
            // Budgets, revocation and cached permissions all belong to the first user.
            Verdict::Accepted(login, _) if self.user().is_some_and(|user| *user != *login.session.user) => {
                return self.refuse_login(mechanism.zip(header), Reason::PermissionDenied);
            }
            Verdict::Accepted(mut login, message) => {
                login.session.address = self.client_host.parse().ok();
                self.sasl = mechanism.map_or(Sasl::Unused, Sasl::Complete);
                (message, self.login.insert(login).expires_at)
            }
            Verdict::Challenge(message) => {
                let mechanism = mechanism.expect("only SASL has challenges");
                self.sasl = Sasl::Exchanging { mechanism, is_framed: header.is_some() };
                (message, None)
            }
        };
        if let Some(header) = header {
            // 0 means that the session never expires.
            let lifetime_ms = expires_at.map_or(0, |at| at.max(now).since(now).as_millis().max(1) as i64);
            let response = SaslAuthenticateResponse::default()
                .with_error_message(None)
                .with_auth_bytes(message)
                .with_session_lifetime_ms(lifetime_ms);
            self.respond(&header, Body::of(response), self.last_read_at);
        } else if mechanism.is_some() {
            self.out.fields().put_u32(message.len() as u32);
            self.out.push_shared(message);
        }
    }

    fn refuse_login(&mut self, request: Option<(Mechanism, Header)>, reason: Reason) {
        self.close(if reason == Reason::AuthRequired {
            Close::LoginRequired
        } else {
            Close::LoginFailed(reason)
        });
        let Some((mechanism, header)) = request else { return };
        let problem = match (reason, mechanism) {
            (Reason::InvalidCredentials, Mechanism::Plain) => "invalid user name or password",
            (Reason::InvalidCredentials, Mechanism::OauthBearer) => "invalid token",
            (Reason::InvalidCredentials, Mechanism::Scram(_)) => {
                "invalid user name or password, or the user has no credential for this SCRAM mechanism"
            }
            (Reason::AccountLocked, _) => "the user is locked out at this address after failed logins",
            (Reason::MalformedRequest, _) => "malformed SASL message",
            (Reason::PermissionDenied, _) => "a connection cannot change its user",
            // The Java client gives up after an error, but retries after a disconnect.
            _ => return,
        };
        self.send_sasl_error(&header, ErrorCode::SaslAuthenticationFailed, problem);
    }

    fn send_sasl_error(&mut self, header: &Header, error: ErrorCode, problem: &str) {
        let response = SaslAuthenticateResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(string(format!("Authentication failed: {problem}"))));
        self.respond(header, Body::of(response), self.last_read_at);
    }
}

/// RFC 4616. A user cannot act as another.
fn parse_plain(message: &Bytes) -> Option<Credential> {
    let mut parts = message.splitn(3, |byte| *byte == 0).map(|part| message.slice_ref(part));
    let acts_as = parts.next()?;
    let username = parts.next()?;
    let password = parts.next()?;
    (acts_as.is_empty() || acts_as == username).then_some(Credential::Password { username, password })
}

/// RFC 7628. The token alone names the user, and extensions are ignored.
fn parse_bearer(message: &Bytes) -> Option<Credential> {
    let mut pairs = str::from_utf8(message).ok()?.strip_prefix("n,")?.split('\x01').skip(1);
    let (scheme, token) = pairs.find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| Credential::Jwt(message.slice_ref(token.trim().as_bytes())))
}
