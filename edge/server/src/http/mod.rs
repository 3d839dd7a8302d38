//! The HTTP endpoint (`MALACHI_DASHBOARD_PORT`): health, readiness and metrics.
//!
//! Any other path or method gets a 404 with the standard JSON error body. The port serves plain HTTP and is
//! meant for an internal network or a reverse proxy.

mod auth;
mod listener;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::driver::WeakCoreHandle;
use crate::identity::Auth;
use crate::metrics::{self, Metrics};
pub(crate) use listener::HeadLimits;

/// Whether the node is serving produce and consume requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readiness(Arc<AtomicBool>);

impl Readiness {
    pub(crate) fn set(&self, ready: bool) {
        self.0.store(ready, Ordering::Release);
    }

    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// State shared by the route handlers.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) ready: Readiness,
    pub(crate) auth: Arc<Auth>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) core: WeakCoreHandle,
    /// Whether `/metrics` requires authentication.
    pub(crate) requires_login: bool,
    pub(crate) limits: HeadLimits,
}

/// Serves HTTP until `stop` is set.
pub(crate) async fn serve(listener: TcpListener, shared: Shared, stop: watch::Receiver<bool>) {
    let limits = shared.limits;
    let router = Router::new()
        .route("/health", any(|| async { json(StatusCode::OK, r#"{"status":"ok"}"#) }))
        .route("/ready", any(readiness))
        .route("/metrics", get(metrics_text).fallback(not_found))
        .fallback(not_found)
        .with_state(shared);
    listener::serve(listener, router, limits, stop).await;
}

async fn not_found() -> Response {
    json(StatusCode::NOT_FOUND, r#"{"s":"err","reason":"not_found"}"#)
}

async fn readiness(State(shared): State<Shared>) -> Response {
    if shared.ready.get() {
        json(StatusCode::OK, r#"{"status":"ready"}"#)
    } else {
        json(StatusCode::SERVICE_UNAVAILABLE, r#"{"status":"not_ready"}"#)
    }
}

async fn metrics_text(
    State(shared): State<Shared>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    if shared.requires_login
        && let Err(refusal) = auth::authorize(&shared, peer.ip().to_canonical(), &headers).await
    {
        return refusal.into_response();
    }
    let stats = shared.core.stats().await;
    let text = shared.metrics.render(stats, shared.auth.sessions.count());
    let headers = [(header::CONTENT_TYPE, metrics::CONTENT_TYPE), (header::CACHE_CONTROL, "no-cache")];
    (headers, text).into_response()
}

fn json(status: StatusCode, body: impl Into<String>) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (status, headers, body.into()).into_response()
}
