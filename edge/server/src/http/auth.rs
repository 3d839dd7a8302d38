//! Authenticates and authorizes HTTP requests.
//!
//! Administrators and users with a role are allowed, by session token or by HTTP Basic credentials. Only
//! failures count against the per-address rate limit.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use broker::{Event, Reply, Request, Session, UserRequest};
use bytes::Bytes;
use tokio::time::Instant;
use wire::Reason;

use super::{Shared, json};
use crate::audit::{AuditRecord, Kind};
use crate::core_client::CoreClient;
use crate::identity::{LoginAttempt, LoginLimit, TokenError, log_in};

/// Name of the cookie that carries a token.
const COOKIE: &str = "malachi_token";

/// Why a request was denied.
#[derive(Debug)]
pub(super) enum Refusal {
    /// The request has no credentials.
    Unauthenticated,
    /// Too many failures from this address. Holds the time until it may retry.
    RateLimited(Duration),
    /// The credentials are invalid or lack permission. Holds the reason code.
    Forbidden(&'static str),
    /// The core cannot check the credentials right now.
    Unavailable,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Self::Unauthenticated => {
                let challenge = [(header::WWW_AUTHENTICATE, r#"Bearer realm="Malachi Dashboard""#)];
                (challenge, error(StatusCode::UNAUTHORIZED, "authentication_required")).into_response()
            }
            Self::RateLimited(wait) => {
                let millis = u64::try_from(wait.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).max(1);
                let retry = [(header::RETRY_AFTER, millis.div_ceil(1000).to_string())];
                let body =
                    format!(r#"{{"s":"err","reason":"rate_limit_exceeded","retry_after_ms":{millis}}}"#);
                (retry, json(StatusCode::TOO_MANY_REQUESTS, body)).into_response()
            }
            Self::Forbidden(reason) => error(StatusCode::FORBIDDEN, reason),
            Self::Unavailable => error(StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        }
    }
}

fn error(status: StatusCode, reason: &str) -> Response {
    json(status, format!(r#"{{"s":"err","reason":"{reason}"}}"#))
}

/// The credential carried by a request.
enum Credential {
    Token(Bytes),
    Password(LoginAttempt),
}

/// Checks that the request may read metrics, and audits the result.
pub(super) async fn authorize(shared: &Shared, client: IpAddr, headers: &HeaderMap) -> Result<(), Refusal> {
    let result = check_access(shared, client, headers).await;
    audit(shared, client, &result);
    result.map(drop)
}

/// Writes the audit record. A request without credentials does not count as an attempt.
fn audit(shared: &Shared, client: IpAddr, result: &Result<Arc<str>, Refusal>) {
    let failure = match result {
        Ok(_) => None,
        Err(Refusal::Unauthenticated) => return,
        Err(Refusal::RateLimited(_)) => Some(Reason::RateLimitExceeded.as_str()),
        Err(Refusal::Forbidden(reason)) => Some(*reason),
        Err(Refusal::Unavailable) => Some(Reason::Unavailable.as_str()),
    };
    let kind = if failure.is_some() { Kind::DashboardAuthFailure } else { Kind::DashboardAccess };
    shared.metrics.record_audit_event(kind);
    let actor = result.as_deref().unwrap_or_default();
    let action = "http_GET_/metrics";
    AuditRecord { kind, actor, client: Some(client), action, failure, object: "", detail: "" }.write();
}

/// Returns the username if access is allowed.
async fn check_access(shared: &Shared, client: IpAddr, headers: &HeaderMap) -> Result<Arc<str>, Refusal> {
    let credential = extract_credential(headers).ok_or(Refusal::Unauthenticated)?;
    check_rate_limit(shared, client)?;
    let core = shared.core.upgrade().ok_or(Refusal::Unavailable)?;
    let mut core_client = CoreClient::open(&core, 1).await.ok_or(Refusal::Unavailable)?;
    let session = match credential {
        Credential::Token(token) => validate_token(shared, client, headers, &token)?,
        Credential::Password(attempt) => verify_password(shared, client, &mut core_client, attempt).await?,
    };
    let (user, request) = (Arc::clone(&session.user), Request::Users(UserRequest::CheckOperator));
    match core_client.request(|id| Event::Request { id, session, request }).await {
        Some(Reply::Done) => Ok(user),
        Some(Reply::Failed(Reason::PermissionDenied)) => Err(Refusal::Forbidden("insufficient_permissions")),
        Some(_) | None => Err(Refusal::Unavailable),
    }
}

fn check_rate_limit(shared: &Shared, client: IpAddr) -> Result<(), Refusal> {
    let Some(buckets) = &shared.auth.http_login_limiter else { return Ok(()) };
    buckets.check(&client, Instant::now()).map_err(|wait| {
        shared.metrics.record_http_login(Err(Reason::RateLimitExceeded));
        Refusal::RateLimited(wait)
    })
}

fn validate_token(
    shared: &Shared,
    client: IpAddr,
    headers: &HeaderMap,
    token: &[u8],
) -> Result<Session, Refusal> {
    let (agent, now) = (header_bytes(headers, &header::USER_AGENT), Instant::now());
    let validated = shared.auth.sessions.validate(token, client, agent, now);
    shared.metrics.record_http_login(validated.as_ref().map(drop).map_err(|_| Reason::PermissionDenied));
    validated.map_err(|error: TokenError| {
        if let Some(buckets) = &shared.auth.http_login_limiter {
            // The request is denied either way, so an empty bucket needs no handling.
            let _ = buckets.acquire(&client, now);
        }
        Refusal::Forbidden(error.as_str())
    })
}

async fn verify_password(
    shared: &Shared,
    client: IpAddr,
    core_client: &mut CoreClient,
    attempt: LoginAttempt,
) -> Result<Session, Refusal> {
    let limit = LoginLimit { limiter: shared.auth.http_login_limiter.as_ref() };
    let session = log_in(&shared.auth, core_client, client, limit, attempt).await;
    shared.metrics.record_http_login(session.as_ref().map(drop).map_err(|reason| *reason));
    session.map_err(|reason| {
        if reason == Reason::InvalidCredentials || reason == Reason::AccountLocked {
            Refusal::Forbidden(reason.as_str())
        } else {
            Refusal::Unavailable
        }
    })
}

/// Reads the credential from the cookie, or else from the `Authorization` header.
fn extract_credential(headers: &HeaderMap) -> Option<Credential> {
    if let Some(token) = cookie(headers) {
        return Some(Credential::Token(token));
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

fn cookie(headers: &HeaderMap) -> Option<Bytes> {
    let pairs = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = pairs.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE).map(|(_, token)| Bytes::copy_from_slice(token.as_bytes()))
}

fn header_bytes<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a [u8] {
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

    #[test]
    fn retry_after_is_rounded_up() {
        let response = Refusal::RateLimited(Duration::from_micros(1500)).into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[header::RETRY_AFTER], "1");
    }
}
