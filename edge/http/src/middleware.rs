//! The rules that both ports apply to every request and response.

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{map_request, map_response};
use axum::response::{IntoResponse, Response};
use server::config::http::Http;
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::csrf::CsrfLayer;
use wire::Reason;

use super::error::ApiError;

pub(super) const BODY_BYTES_MAX: usize = 1024 * 1024;

/// Rejects malformed targets, oversized bodies and cross-site writes, and turns a panic into a 500.
pub(super) fn guard(router: Router, own_origin: Option<&str>) -> Router {
    // `SameSite` is not enough: other ports and sibling domains count as the same site.
    let cross_site = |_| {
        let message = "A web page from another origin may not send this request.";
        ApiError::new(StatusCode::FORBIDDEN, "auth", "cross_site_request", message).into_response()
    };
    // A proxy may replace `Host`, with which the layer compares `Origin`.
    let csrf = own_origin.and_then(|origin| CsrfLayer::new().add_trusted_origin(origin).ok());
    router.layer((
        CatchPanicLayer::custom(|_| ApiError::from(Reason::InternalError).into_response()),
        map_request(check_target),
        csrf.unwrap_or_default().with_rejection_response(cross_site),
        map_request(super::api::undeclared::refuse_undeclared_input),
        DefaultBodyLimit::max(BODY_BYTES_MAX),
    ))
}

async fn check_target(request: Request) -> Result<Request, ApiError> {
    // An absolute URL is a request to a proxy.
    if request.uri().authority().is_some() {
        return Err(ApiError::not_found());
    }
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !request.uri().path().split('%').skip(1).all(is_escape) {
        return Err(ApiError::invalid("The path contains an invalid percent escape."));
    }
    Ok(request)
}

/// Adds the security headers, and forbids caching unless the route says otherwise.
pub(super) fn default_headers(router: Router, config: &Http, content_security: HeaderValue) -> Router {
    let fixed = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::X_XSS_PROTECTION, "1; mode=block"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    let mut defaults =
        HeaderMap::from_iter(fixed.map(|(name, value)| (name, HeaderValue::from_static(value))));
    defaults.insert(header::CONTENT_SECURITY_POLICY, content_security);
    defaults.extend(config.hsts.clone().map(|value| (header::STRICT_TRANSPORT_SECURITY, value)));
    let defaults = Arc::new(defaults);
    router.layer(map_response(move |mut response: Response| {
        for (name, value) in defaults.iter() {
            response.headers_mut().entry(name).or_insert_with(|| value.clone());
        }
        std::future::ready(response)
    }))
}
