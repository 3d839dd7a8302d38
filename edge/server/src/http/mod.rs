//! The HTTP endpoint (`MALACHI_DASHBOARD_PORT`): health, readiness and metrics.
//!
//! Any other path or method gets a 404 with the standard JSON error body. The port serves plain HTTP and is
//! meant for an internal network or a reverse proxy.

mod auth;
mod listener;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use crate::driver::WeakCoreHandle;
use crate::identity::Auth;
use crate::metrics::{self, Metrics};
use crate::readiness::{Problem, Readiness};
pub(crate) use listener::HeadLimits;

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

/// Serves HTTP until `stop` is set, on its own thread so that probes are answered while the core is stuck.
/// The returned channel closes when the last request has finished.
pub(crate) async fn start(
    listener: TcpListener,
    shared: Shared,
    stop: watch::Receiver<bool>,
) -> std::io::Result<oneshot::Receiver<()>> {
    let listener = listener.into_std()?;
    // Not in an async context, where dropping the runtime after an error would panic.
    let spawn = move || -> std::io::Result<_> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let (close, closed) = oneshot::channel();
        std::thread::Builder::new().name("http".to_owned()).spawn(move || {
            runtime.block_on(serve(listener, shared, stop));
            drop(close);
        })?;
        Ok(closed)
    };
    tokio::task::spawn_blocking(spawn).await?
}

async fn serve(listener: TcpListener, shared: Shared, stop: watch::Receiver<bool>) {
    let limits = shared.limits;
    let router = Router::new()
        .route("/health", any(liveness))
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
    match shared.ready.problem(Instant::now()) {
        None => json(StatusCode::OK, r#"{"status":"ready"}"#),
        Some(problem) => unavailable("not_ready", problem),
    }
}

async fn liveness(State(shared): State<Shared>) -> Response {
    match shared.ready.liveness_problem(Instant::now()) {
        None => json(StatusCode::OK, r#"{"status":"ok"}"#),
        Some(problem) => unavailable("failed", problem),
    }
}

fn unavailable(status: &str, Problem { cause, detail }: Problem) -> Response {
    let detail = serde_json::Value::String(detail);
    let body = format!(r#"{{"status":"{status}","cause":"{cause}","detail":{detail}}}"#);
    json(StatusCode::SERVICE_UNAVAILABLE, body)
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
