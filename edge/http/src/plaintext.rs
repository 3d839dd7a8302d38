//! What a port with TLS answers to a client without it.
//!
//! It does not redirect. A client that followed would work, and send its password in clear text with every request.

use std::net::SocketAddr;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::StatusCode;

use super::Shared;
use super::error::ApiError;

/// Serves the `open` routes, which take no credentials, and refuses everything else.
pub(super) fn router(open: Router<Shared>, shared: &Shared) -> Router {
    super::allowed_hosts::guard(open.fallback(refuse).with_state(shared.clone()), &shared.config.http)
}

async fn refuse(ConnectInfo(peer): ConnectInfo<SocketAddr>) -> ApiError {
    tracing::info!(client = %peer.ip(), serves = "HTTP", "plaintext client on a TLS port");
    let message =
        "This port requires TLS: use https://. If a proxy ends TLS, set MALACHI_HTTP_TLS_PROXY=true.";
    ApiError::new(StatusCode::FORBIDDEN, "auth", "tls_required", message)
}
