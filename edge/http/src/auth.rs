//! Authenticates HTTP requests by session token, JWT, Basic credentials or client certificate, and audits them.
//!
//! Only failures count against the per-address rate limit. The console polls, so `/api/v1` differs from the
//! dashboard in two ways:
//! - Cookies bypass the limit. Otherwise a page whose session has expired would block its own next login. A
//!   token has 256 random bits, so the limit is not what prevents guessing.
//! - A repeated request is audited once per interval. Every change also has an audit record of its own.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use broker::Session;
use bytes::Bytes;
use server::audit::{self, Kind};
use server::core_client::CoreClient;
use server::http_ports::Handles;
use server::identity::{LoginAttempt, LoginLimit, Proof, TokenError, log_in};
use server::metrics::Activity;
use server::tcp::conn_limits::ConnectionSlot;
use server::telemetry::{to_bounded_string, truncate};
use tokio::time::Instant;
use wire::Reason;
use wire::clients::Protocol;

use super::Shared;
use super::cookie::{self, Scope};
use super::error::ApiError;

/// Name of the cookie that carries a token.
pub(super) const COOKIE: &str = "malachi_token";

/// The sender of a request, before authentication.
pub(super) struct Visitor {
    pub(super) shared: Shared,
    pub(super) address: IpAddr,
    /// When the request's head had been read, on the core's clock.
    pub(super) read_at: types::Instant,
    credential: Option<Credential>,
    /// The connection's client certificate. It counts only for requests without another credential.
    certificate: Option<Proof>,
    /// Set once a JWT is verified.
    jwt_expires_at: OnceLock<Instant>,
    agent: Vec<u8>,
    connection: Option<Arc<ConnectionSlot>>,
    /// The method and path, for the audit log.
    action: String,
    method: Method,
    uri: Uri,
    is_api: bool,
    has_cookie: bool,
    pub(super) cookies: Scope,
}

/// The credential carried by a request.
enum Credential {
    Token(Bytes),
    Password(LoginAttempt),
}

impl FromRequestParts<Shared> for Visitor {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, shared: &Shared) -> Result<Self, Infallible> {
        let peer: &ConnectInfo<SocketAddr> = parts.extensions.get().expect("the listener adds the address");
        let is_api = parts.uri.path().starts_with("/api/");
        Ok(Self {
            shared: shared.clone(),
            address: peer.ip().to_canonical(),
            read_at: shared.core.clock().now(),
            credential: extract_credential(&parts.headers),
            certificate: parts.extensions.get().cloned(),
            jwt_expires_at: OnceLock::new(),
            connection: parts.extensions.get().cloned(),
            agent: header_bytes(&parts.headers, &header::USER_AGENT).to_vec(),
            action: format!("http_{}_{}", parts.method, truncate(parts.uri.path())),
            method: parts.method.clone(),
            uri: parts.uri.clone(),
            is_api,
            has_cookie: cookie::read(&parts.headers, COOKIE).is_some(),
            cookies: Scope::new(&shared.config.http, &parts.headers, is_api),
        })
    }
}

impl Visitor {
    /// Verifies the request's credential. A request without one does not count as an attempt.
    pub(super) async fn authenticate(&self) -> Result<Session, ApiError> {
        // Session tokens contain no dot.
        let is_jwt = |token: &Bytes| {
            token.contains(&b'.') && !self.has_cookie && self.shared.auth.external.is_jwt_enabled()
        };
        let result = match (&self.credential, &self.certificate) {
            (Some(Credential::Token(jwt)), _) if is_jwt(jwt) => {
                self.verify_proof(&Proof::Jwt(jwt.clone())).await
            }
            (Some(Credential::Token(token)), _) => self.verify_token(token),
            (Some(Credential::Password(attempt)), _) => self.verify_password(attempt.clone()).await,
            (None, Some(certificate)) => self.verify_proof(certificate).await,
            (None, None) => {
                let message = "Log in with POST /api/v1/login, and send the token as a bearer token.";
                return Err(ApiError::new(
                    StatusCode::UNAUTHORIZED,
                    "auth",
                    "authentication_required",
                    message,
                ));
            }
        };
        if let (Ok(_), Some(connection)) = (&result, &self.connection) {
            connection.set_authenticated_if_room();
        }
        if let Err(error) = &result {
            self.audit_access("", Some(error));
            self.count_request(Arc::default()).on_http_error(error.name);
        }
        result
    }

    /// Adds this request to the list of clients. `user` is empty if the login has failed.
    pub(super) fn count_request(&self, user: Arc<str>) -> Activity {
        let activity = Activity::open(&self.shared.metrics.clients, Protocol::Http, self.address, user);
        // The first product in the header, such as `curl/8.5.0`.
        let product = self.agent.split(|byte| *byte == b' ').next().unwrap_or_default();
        activity.set_software(&String::from_utf8_lossy(product));
        activity.on_request();
        activity
    }

    /// Verifies a password and returns the token of a new session.
    pub(super) async fn log_in(&self, username: String, password: String) -> Result<String, ApiError> {
        let actor = to_bounded_string(username.as_bytes());
        let attempt = LoginAttempt { username: Some(username.into()), password: Some(password.into()) };
        let result = self.verify_password(attempt).await;
        let kind = if result.is_ok() { Kind::DashboardLoginSuccess } else { Kind::DashboardAuthFailure };
        self.audit(kind, &actor, "login", result.as_ref().err().map(|error| error.name));
        if let Err(error) = &result {
            self.count_request(Arc::default()).on_http_error(error.name);
        }
        Ok(self.open_session(result?)?)
    }

    /// Returns a new token for `session`, bound to this visitor.
    pub(super) fn open_session(&self, session: Session) -> Result<String, Reason> {
        let token = self.shared.auth.sessions.create(session, self.address, &self.agent, Instant::now());
        token.map_err(|_| Reason::InternalError)
    }

    /// Revokes the request's token, if it has one.
    pub(super) fn log_out(&self) {
        if let Some(token) = self.token() {
            self.shared.auth.sessions.remove(token, self.address);
        }
    }

    /// Whether the request carries `MALACHI_METRICS_TOKEN`. The token is too long to guess, so the failures of
    /// others at the same address do not block it.
    pub(super) fn is_scraper(&self) -> bool {
        let tokens = self.shared.config.http.metrics_token.as_ref().zip(self.token());
        tokens.is_some_and(|(expected, token)| expected.matches(token))
    }

    /// When the request's token expires, or `None` if it has no token. Fails if it is no longer valid.
    pub(super) fn expires_at(&self) -> Result<Option<Instant>, ApiError> {
        if let Some(&at) = self.jwt_expires_at.get() {
            return if Instant::now() < at { Ok(Some(at)) } else { Err(TokenError::Expired.into()) };
        }
        let Some(token) = self.token() else { return Ok(None) };
        let sessions = &self.shared.auth.sessions;
        sessions.validate(token, self.address, &self.agent, Instant::now())?;
        Ok(sessions.expires_at(token))
    }

    /// Completes when the request's token expires, or never if it has none.
    pub(super) async fn expired(&self) {
        let of_session = || self.shared.auth.sessions.expires_at(self.token()?);
        match self.jwt_expires_at.get().copied().or_else(of_session) {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    fn token(&self) -> Option<&[u8]> {
        match self.credential.as_ref()? {
            Credential::Token(token) => Some(token),
            Credential::Password(_) => None,
        }
    }

    fn verify_token(&self, token: &[u8]) -> Result<Session, ApiError> {
        let Handles { auth, metrics, .. } = &*self.shared;
        let now = Instant::now();
        let result = auth.sessions.validate(token, self.address, &self.agent, now);
        metrics.record_http_login(result.as_ref().map(drop).map_err(|_| Reason::PermissionDenied));
        Ok(result?)
    }

    async fn verify_password(&self, attempt: LoginAttempt) -> Result<Session, ApiError> {
        let auth = &self.shared.auth;
        let limit = LoginLimit { limiter: auth.http_login_limiter.as_ref() };
        let mut core = self.shared.connect().await?;
        self.connection.iter().for_each(|slot| slot.set_verifying(true));
        let result = log_in(auth, &mut core, self.address, limit, attempt).await;
        self.connection.iter().for_each(|slot| slot.set_verifying(false));
        self.finish_login(limit, result.map_err(|error| error.reason))
    }

    async fn verify_proof(&self, proof: &Proof) -> Result<Session, ApiError> {
        let auth = &self.shared.auth;
        let limit = LoginLimit { limiter: None };
        let result = auth.external.log_in(&mut self.shared.connect().await?, proof).await;
        if let Err(error) = &result
            && !auth.is_recently_audited(&format!("{} {}", self.address, error.cause))
        {
            self.audit(Kind::AuthFailure, "", proof.audit_action(), Some(error.cause));
        }
        let verified = self.finish_login(limit, result.map_err(|error| error.reason))?;
        if let Some(at) = verified.expires_at {
            self.jwt_expires_at.get_or_init(|| at);
        }
        Ok(verified.session)
    }

    /// Counts a login, and adds the retry delay to a refusal.
    fn finish_login<T>(&self, limit: LoginLimit<'_>, result: Result<T, Reason>) -> Result<T, ApiError> {
        self.shared.metrics.record_http_login(result.as_ref().map(drop).map_err(|reason| *reason));
        result.map_err(|reason| match limit.retry_delay(self.address, reason) {
            Some(delay) => ApiError::from(reason).retry_after(delay),
            None => reason.into(),
        })
    }

    /// Audits an allowed or denied request. `actor` is empty if authentication failed.
    pub(super) fn audit_access(&self, actor: &str, error: Option<&ApiError>) {
        let failure = error.map(|error| error.name);
        let is_denial = error.is_some_and(|error| error.is(Reason::PermissionDenied));
        // Every wrong password and every denial is audited.
        if self.is_api && !is_denial && (failure.is_none() || self.token().is_some()) {
            // Without the path, an anonymous client cannot fill the table.
            let action = if actor.is_empty() { "" } else { &self.action };
            let key = format!("{actor} {} {action} {failure:?}", self.address);
            if self.shared.auth.is_recently_audited(&key) {
                return;
            }
        }
        let kind = if failure.is_some() { Kind::DashboardAuthFailure } else { Kind::DashboardAccess };
        audit::Event::new(kind, &self.action)
            .user(actor)
            .client(self.address)
            .failure(failure)
            .with("method", self.method.as_str())
            .with("path", self.uri.path())
            .with("retry_after_ms", error.and_then(|error| error.retry_after_ms))
            .emit();
    }

    fn audit(&self, kind: Kind, actor: &str, action: &str, failure: Option<&str>) {
        audit::Event::new(kind, action).user(actor).client(self.address).failure(failure).emit();
    }
}

impl Shared {
    /// Registers a client that has one request in flight at a time.
    pub(super) async fn connect(&self) -> Result<CoreClient, Reason> {
        let core = self.core.upgrade().ok_or(Reason::ServerShutdown)?;
        CoreClient::open(&core, 1).await.ok_or(Reason::ServerShutdown)
    }
}

impl From<TokenError> for ApiError {
    fn from(error: TokenError) -> Self {
        let cause = match error {
            TokenError::Unknown => "The session has ended, or it belongs to another node.",
            TokenError::Expired => "The session has expired.",
            TokenError::BindingMismatch => "The session belongs to another address or browser.",
        };
        Self::new(StatusCode::UNAUTHORIZED, "auth", error.as_str(), format!("{cause} Log in again."))
    }
}

/// Reads the credential from the cookie, or else from the `Authorization` header.
fn extract_credential(headers: &HeaderMap) -> Option<Credential> {
    if let Some(token) = cookie::read(headers, COOKIE) {
        return Some(Credential::Token(Bytes::copy_from_slice(token.as_bytes())));
    }
    let authorization = header_bytes(headers, &header::AUTHORIZATION);
    let (scheme, value) = authorization.split_at_checked(authorization.iter().position(|b| *b == b' ')?)?;
    let value = value.trim_ascii();
    if scheme.eq_ignore_ascii_case(b"bearer") {
        return Some(Credential::Token(Bytes::copy_from_slice(value)));
    }
    if scheme.eq_ignore_ascii_case(b"basic") {
        return STANDARD.decode(value).ok().and_then(parse_basic).map(Credential::Password);
    }
    None
}

/// Splits `name:password` at the first colon.
fn parse_basic(pair: Vec<u8>) -> Option<LoginAttempt> {
    let pair = Bytes::from(pair);
    let colon = pair.iter().position(|b| *b == b':')?;
    Some(LoginAttempt { username: Some(pair.slice(..colon)), password: Some(pair.slice(colon + 1..)) })
}

pub(super) fn header_bytes<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a [u8] {
    headers.get(name).map(axum::http::HeaderValue::as_bytes).unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn headers(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect()
    }

    fn token(pairs: &[(HeaderName, &str)]) -> Option<Bytes> {
        match extract_credential(&headers(pairs))? {
            Credential::Token(token) => Some(token),
            Credential::Password(_) => None,
        }
    }

    #[test]
    fn cookie_takes_precedence_over_authorization_header() {
        let cookie = (header::COOKIE, "a=b; malachi_token=one; c=d");
        let bearer = (header::AUTHORIZATION, "bearer two");
        assert_eq!(token(&[cookie.clone(), bearer.clone()]).unwrap(), "one");
        assert_eq!(token(&[bearer]).unwrap(), "two");
        assert!(token(&[(header::COOKIE, "other_malachi_token=x")]).is_none());
        assert!(token(&[(header::AUTHORIZATION, "two")]).is_none());
    }

    #[test]
    fn name_and_password_are_split_at_the_first_colon() {
        let basic = headers(&[(header::AUTHORIZATION, "Basic YWRtaW46YTpi")]);
        let Some(Credential::Password(attempt)) = extract_credential(&basic) else {
            panic!("expected Basic credentials")
        };
        assert_eq!((attempt.username.unwrap(), attempt.password.unwrap()), ("admin".into(), "a:b".into()));
        for bad in ["Basic !!!", "Basic YWRtaW4=", "Digest x"] {
            assert!(extract_credential(&headers(&[(header::AUTHORIZATION, bad)])).is_none(), "{bad}");
        }
    }
}
