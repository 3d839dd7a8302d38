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
mod plaintext;

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use server::http_ports::{Finished, Handles, HttpPorts};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

pub use console::EmbeddedFiles;

/// The HTTP ports, for [`server::run()`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Ports {
    /// The web console. If it is empty and `MALACHI_CONSOLE_DIR` is unset, only the API is served.
    pub console: EmbeddedFiles,
}

impl HttpPorts for Ports {
    fn start(
        &self,
        dashboard: TcpListener,
        server: Handles,
        stop: watch::Receiver<bool>,
    ) -> BoxFuture<'static, io::Result<Finished>> {
        Box::pin(start(dashboard, self.console, server, stop))
    }
}

/// State shared by the route handlers.
#[derive(Clone, Debug)]
struct Shared {
    server: Arc<Handles>,
    reports: Arc<api::listing::Reports>,
    /// Set if there is a schema registry.
    decoder: Option<Arc<schema::Decoder>>,
}

impl Deref for Shared {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.server
    }
}

async fn start(
    listener: TcpListener,
    console_files: EmbeddedFiles,
    server: Handles,
    stop: watch::Receiver<bool>,
) -> io::Result<Finished> {
    let decoder = match server.config.http.schema_registry.clone() {
        Some(registry) => Some(Arc::new(schema::Decoder::start(registry, server::panics::isolated_thread)?)),
        None => None,
    };
    let shared = Shared { server: Arc::new(server), reports: Arc::default(), decoder };
    let listener = listener.into_std()?;
    // Not in an async context, where dropping a runtime after an error would panic.
    let spawn = move || -> io::Result<Finished> {
        let (probes, probes_guard) = spawn_runtime("http")?;
        let (workers, workers_guard) = spawn_runtime("http-api")?;
        let listener = {
            let _context = probes.enter();
            TcpListener::from_std(listener)?
        };
        let console = workers.spawn(console::serve(console_files, shared.clone(), stop.clone()));
        let routers = listener::Routers {
            all: dashboard::router(&shared, workers),
            without_tls: plaintext::router(dashboard::probes(), &shared),
        };
        let dashboard = probes.spawn(listener::serve(listener, routers, shared, stop));
        Ok(Box::pin(async move {
            let _guards = (probes_guard, workers_guard);
            drop(tokio::join!(console, dashboard));
        }))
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
