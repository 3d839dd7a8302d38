//! The two HTTP ports: the dashboard (probes, metrics, administration) and the console (web UI, `/api/v1`).
//!
//! The `http` thread owns the dashboard's sockets and answers the probes. Everything else runs on the
//! `http-api` thread, so neither a stuck core nor an expensive request delays `/health` and `/ready`.

mod allowed_hosts;
mod api;
mod auth;
mod budget;
mod caller;
mod console;
mod cookie;
mod dashboard;
mod error;
mod events;
mod extract;
mod listener;
mod metrics;
mod middleware;

use std::io;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use crate::config::Config;
use crate::driver::WeakCoreHandle;
use crate::identity::Auth;
use crate::metrics::Metrics;
use crate::readiness::Readiness;
use crate::tls::Tls;
pub use console::EmbeddedFiles;
pub(crate) use listener::HeadLimits;

/// State shared by the route handlers.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) ready: Readiness,
    pub(crate) auth: Arc<Auth>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) core: WeakCoreHandle,
    /// Set once the node has formed or found its cluster.
    pub(crate) cluster_id: Arc<std::sync::OnceLock<types::ControlPlaneId>>,
    /// `None` serves plain HTTP.
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) budgets: Arc<crate::budget::Budgets>,
    pub(crate) reports: Arc<api::listing::Reports>,
    /// Set when shutdown begins. Streams and long polls must then end, because the core waits for them.
    pub(crate) draining: watch::Receiver<bool>,
}

/// Serves both ports until `stop` is set. The returned future resolves when the last request has finished.
pub(crate) async fn start(
    listener: TcpListener,
    console_files: EmbeddedFiles,
    shared: Shared,
    stop: watch::Receiver<bool>,
) -> io::Result<impl Future<Output = ()>> {
    let listener = listener.into_std()?;
    // Not in an async context, where dropping a runtime after an error would panic.
    let spawn = move || -> io::Result<_> {
        let (probes, probes_guard) = spawn_runtime("http")?;
        let (workers, workers_guard) = spawn_runtime("http-api")?;
        let listener = {
            let _context = probes.enter();
            TcpListener::from_std(listener)?
        };
        let console = workers.spawn(console::serve(console_files, shared.clone(), stop.clone()));
        let router = dashboard::router(&shared, workers);
        let dashboard = probes.spawn(listener::serve(listener, router, shared, stop));
        Ok(async move {
            let _guards = (probes_guard, workers_guard);
            drop(tokio::join!(console, dashboard));
        })
    };
    tokio::task::spawn_blocking(spawn).await?
}

/// Runs a runtime on a new thread until the returned sender is dropped.
fn spawn_runtime(name: &str) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (guard, dropped) = oneshot::channel();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || runtime.block_on(dropped))?;
    Ok((handle, guard))
}

/// Waits until `signal` is set or its sender is dropped.
async fn stopped(mut signal: watch::Receiver<bool>) {
    drop(signal.wait_for(|stop| *stop).await);
}
