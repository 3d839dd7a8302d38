//! The two redirects of single sign-on. Only browsers follow them, so the OpenAPI document omits them.
//!
//! A cookie holds the login's secret and the page to return to. A failed login returns there too, with its cause
//! in the fragment.

use axum::Router;
use axum::http::HeaderMap;
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use oauth2::url::Url;
use serde::Deserialize;
use server::audit::{Event, Kind};
use server::config::public_url::PublicUrl;
use server::identity::{LoginError, LoginLimit, SignOn, SignOnAttempt};
use wire::Reason;

use crate::auth::Visitor;
use crate::error::ApiError;
use crate::extract::Query;
use crate::{Shared, cookie};

pub(super) const START: &str = "/api/v1/sso/login";
const CALLBACK: &str = "/api/v1/sso/callback";
const COOKIE: &str = "malachi_sso";
const ACTION: &str = "sso_login";
/// Keeps the response headers within the 4 KiB that nginx allows by default.
const PAGE_BYTES_MAX: usize = 1024;

pub(super) fn routes() -> Router<Shared> {
    Router::new().route(START, get(start)).route(CALLBACK, get(finish))
}

/// Fails with 404 if single sign-on is off.
pub(super) fn settings(shared: &Shared) -> Result<(&SignOn, &PublicUrl), ApiError> {
    let sign_on = shared.auth.external.sign_on.as_deref();
    sign_on.zip(shared.config.http.public_url.as_ref()).ok_or_else(ApiError::not_found)
}

#[derive(Deserialize)]
struct Start {
    /// The console's page to return to, without the path prefix.
    page: Option<String>,
}

async fn start(visitor: Visitor, Query(query): Query<Start>) -> Result<Response, ApiError> {
    let (sign_on, url) = settings(&visitor.shared)?;
    let page = query.page.filter(|page| page.len() <= PAGE_BYTES_MAX).unwrap_or_default();
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|_| Reason::InternalError)?;
    let secret = format!("{}.{}", URL_SAFE_NO_PAD.encode(random), URL_SAFE_NO_PAD.encode(page));
    let attempt = SignOnAttempt { secret: &secret, callback_url: url.of(CALLBACK) };
    // `Lax`, because the browser comes back from the provider's site.
    let cookie = visitor.cookies.set(COOKIE, &secret, "SameSite=Lax; Max-Age=600");
    Ok(match sign_on.authorization_url(&attempt).await {
        Ok(provider) => (cookie, Redirect::to(&provider)).into_response(),
        Err(error) => refuse(&visitor, &return_url(url, &secret), "", error, None),
    })
}

#[derive(Deserialize)]
struct Callback {
    state: Option<String>,
    code: Option<String>,
    error: Option<String>,
}

async fn finish(
    visitor: Visitor,
    headers: HeaderMap,
    Query(query): Query<Callback>,
) -> Result<Response, ApiError> {
    let shared = &visitor.shared;
    let (sign_on, url) = settings(shared)?;
    let secret = cookie::read(&headers, COOKIE).unwrap_or_default();
    let attempt = SignOnAttempt { secret, callback_url: url.of(CALLBACK) };
    let page = return_url(url, secret);
    // Anybody can compute the state of an empty secret.
    if secret.is_empty() || !attempt.has_state(&query.state.unwrap_or_default()) {
        return Ok(refuse(&visitor, &page, "", LoginError::invalid("invalid_state"), None));
    }
    let mut user = String::new();
    let login = async {
        let code = query.code.ok_or(LoginError::invalid("provider_refused"))?;
        let limit = LoginLimit { limiter: shared.auth.sign_on_limiter.as_ref() };
        let subject = sign_on.identify(&attempt, code, visitor.address, limit).await?;
        user = server::telemetry::to_bounded_string(subject.username.as_bytes());
        let mut core = shared.connect().await?;
        Ok::<_, LoginError>(visitor.open_session(SignOn::log_in(&mut core, subject).await?)?)
    };
    let result = login.await;
    let response = match result {
        Ok(token) => {
            shared.metrics.record_http_login(Ok(()));
            Event::new(Kind::DashboardLoginSuccess, ACTION).user(&user).client(visitor.address).emit();
            (visitor.cookies.session(Some(&token)), Redirect::to(&page)).into_response()
        }
        Err(error) => refuse(&visitor, &page, &user, error, query.error),
    };
    Ok((AppendHeaders(visitor.cookies.set(COOKIE, "", "SameSite=Lax; Max-Age=0")), response).into_response())
}

fn refuse(visitor: &Visitor, page: &str, user: &str, error: LoginError, detail: Option<String>) -> Response {
    visitor.shared.metrics.record_http_login(Err(error.reason));
    let event = Event::new(Kind::DashboardAuthFailure, ACTION).user(user).client(visitor.address);
    event.failure(Some(error.cause)).with("provider_error", detail).emit();
    Redirect::to(&format!("{page}#sso_error={}", error.cause)).into_response()
}

/// The page that the cookie names, or the overview if that page is outside the console.
fn return_url(url: &PublicUrl, secret: &str) -> String {
    let page = secret.split_once('.').and_then(|(_, page)| {
        let page = String::from_utf8(URL_SAFE_NO_PAD.decode(page).ok()?).ok()?;
        Url::parse(&url.of(&page)).ok().filter(|page| page.fragment().is_none())
    });
    let home = url.of("/");
    page.map(String::from).filter(|page| page.starts_with(&home)).unwrap_or(home)
}
