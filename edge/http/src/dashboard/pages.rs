//! The routes for browsers, which lead through a login form to the console.

use axum::extract::State;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};

use crate::Shared;
use crate::auth::{Visitor, header_bytes};
use crate::error::ApiError;

/// Redirects to the console under the same host name, where the cookie is valid too.
pub(super) async fn home(
    State(shared): State<Shared>,
    visitor: Visitor,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    super::admit_reader(visitor).await?;
    let host = Authority::try_from(header_bytes(&headers, &header::HOST));
    Ok(match shared.config.http.console_url(host.as_ref().map_or("localhost", Authority::host)) {
        Some(url) => redirect(&url),
        None => page("<!doctype html><title>Malachi</title><p>The web console is disabled on this node."),
    })
}

pub(super) async fn login_form() -> Response {
    page(include_str!("login.html"))
}

pub(super) async fn log_out(visitor: Visitor) -> impl IntoResponse {
    visitor.log_out();
    (visitor.cookies.session(None), redirect("/login"))
}

pub(super) async fn logo() -> impl IntoResponse {
    let headers = [
        (header::CONTENT_TYPE, "image/svg+xml; charset=utf-8"),
        (header::CACHE_CONTROL, "public, max-age=86400"),
    ];
    (headers, include_str!("logo.svg"))
}

pub(super) fn redirect(location: &str) -> Response {
    (StatusCode::FOUND, [(header::LOCATION, location)]).into_response()
}

fn page(html: &'static str) -> Response {
    ([(header::CACHE_CONTROL, "no-store, no-cache, must-revalidate")], Html(html)).into_response()
}
