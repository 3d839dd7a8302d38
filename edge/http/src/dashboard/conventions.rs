//! What sets the dashboard port apart from `/api/v1`: CORS, redirects to the login form, and the older error
//! format that existing scripts depend on.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use wire::Reason;

use super::pages::redirect;
use crate::Shared;
use crate::cookie::Scope;
use crate::error::ApiError;

pub(super) async fn apply(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let origin = request.headers().get(header::ORIGIN).cloned();
    let cookies = Scope::new(&shared.config.http, request.headers(), false);
    let mut response = if request.method() == Method::OPTIONS {
        StatusCode::NO_CONTENT.into_response()
    } else {
        next.run(request).await
    };
    if let Some(error) = response.extensions_mut().remove::<ApiError>() {
        // A cross-origin fetch cannot follow a redirect to a page.
        let is_navigation = matches!(uri.path(), "/" | "/stream") && origin.is_none();
        response = if is_navigation && error.status == StatusCode::UNAUTHORIZED {
            // The browser would otherwise keep sending its dead token.
            (has_bad_credential(&error).then(|| cookies.session(None)), redirect("/login")).into_response()
        } else {
            restate(error, uri.path())
        };
    }
    if let (Some(allowed), "/metrics" | "/stream") = (&shared.config.http.cors_origins, uri.path()) {
        response.headers_mut().extend(cors_headers(allowed, origin));
    }
    response
}

fn has_bad_credential(error: &ApiError) -> bool {
    error.status == StatusCode::UNAUTHORIZED && error.name != "authentication_required"
}

/// Responds with the bare reason, no message, and this port's status code.
fn restate(mut error: ApiError, path: &str) -> Response {
    if matches!(error.status, StatusCode::PAYLOAD_TOO_LARGE | StatusCode::REQUEST_TIMEOUT) {
        error = ApiError::invalid("");
    }
    if has_bad_credential(&error) || (path == "/login" && error.status == StatusCode::BAD_REQUEST) {
        error.status = StatusCode::FORBIDDEN;
    } else if error.is(Reason::PersistFailed) {
        error.status = StatusCode::BAD_REQUEST;
    }
    let mut body = error.body();
    body.message.clear();
    if !error.is(Reason::UpgradePending) {
        body.reason = error.name.to_owned();
    }
    error.respond_with(body)
}

/// A preflight and its request get the same headers, and a refused origin gets only `Vary`. tower-http's
/// `CorsLayer` does neither.
fn cors_headers(allowed: &[String], origin: Option<HeaderValue>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let text = HeaderValue::from_static;
    let origin = if allowed.iter().any(|allowed| allowed == "*") {
        Some(text("*"))
    } else {
        headers.insert(header::VARY, text("origin"));
        origin.filter(|origin| allowed.iter().any(|allowed| allowed == origin))
    };
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, text("GET, OPTIONS"));
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, text("Authorization, Content-Type"));
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, text("86400"));
    }
    headers
}
