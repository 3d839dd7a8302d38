//! Accepts HTTP connections: a bounded number, with optional TLS and timeouts for slow clients.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use server::fd_limit::SHARES;
use server::tcp::conn_limits::{ConnectionLimiter, ConnectionSlot};
use server::tcp::proxy::Balancers;
use server::tcp::socket::{self, Socket};
use server::tcp::wrong_port::{Speech, TLS_PREFIX};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::budget::ConnectionBudget;
use super::{Shared, stopped};

/// Maximum concurrent connections. A further one replaces one that has not authenticated, or is closed.
const CONNECTIONS_MAX: usize = 1024;
/// Maximum connections per address. Further ones are closed, so that one client cannot block health checks.
const CONNECTIONS_PER_ADDRESS_MAX: usize = 128;
/// Time allowed from accept, or from the previous response, to the end of the request headers.
const HEAD_TIMEOUT: Duration = Duration::from_millis(5000);
/// A connection closes if its client accepts no data for this long.
const SEND_TIMEOUT_MS: u32 = 60_000;
/// Delay after a failed accept, typically caused by running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The routes of one port.
#[derive(Clone)]
pub(super) struct Routers {
    pub(super) all: Router,
    /// Those for a plaintext connection, if the port has TLS.
    pub(super) without_tls: Router,
}

/// Serves until `stop` is set, then waits for in-flight requests.
pub(super) async fn serve(
    listener: TcpListener,
    routers: Routers,
    shared: Shared,
    stop: watch::Receiver<bool>,
) {
    let balancers = Arc::new(Balancers::new(&shared.config.identity.http_balancers, SHARES.http));
    let limiter =
        ConnectionLimiter::new(Some(CONNECTIONS_PER_ADDRESS_MAX), Some(CONNECTIONS_MAX), SHARES.http);
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            accepted = limiter.accept(&listener) => match accepted {
                Ok((mut stream, mut peer, descriptor)) => {
                    let balancers = balancers.clone();
                    let limiter = limiter.clone();
                    let routers = routers.clone();
                    let shared = shared.clone();
                    let stop = stop.clone();
                    tasks.spawn(server::panics::isolated(async move {
                        let _descriptor = descriptor;
                        let client = balancers.client_address(&mut stream, peer.ip()).await;
                        let Some(client) = client else { return };
                        let Ok((slot, eviction)) = limiter.acquire_evictable(client, Instant::now()) else { return };
                        peer.set_ip(client);
                        tokio::select! {
                            () = connection(stream, peer, Arc::new(slot), routers, shared, stop) => {}
                            Ok(()) = eviction => tracing::info!(%client, "connection evicted before login"),
                        }
                    }));
                }
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            },
            Some(_) = tasks.join_next() => {}
            () = stopped(stop.clone()) => break,
        }
    }
    drop(listener);
    while tasks.join_next().await.is_some() {}
}

/// Makes the TLS handshake if the port has TLS and the client begins one.
async fn accept(stream: TcpStream, peer: SocketAddr, shared: &Shared) -> Option<Socket> {
    let Some(tls) = &shared.tls else { return Some(Socket::Plain(stream)) };
    let mut first = [0];
    tokio::time::timeout(HEAD_TIMEOUT, stream.peek(&mut first)).await.ok()?.ok()?;
    if !TLS_PREFIX.starts_with(&first) {
        return Some(Socket::Plain(stream));
    }
    match tls.accept(stream).await {
        Ok(stream) => Some(Socket::Tls(Box::new(stream))),
        Err(error) => {
            tracing::debug!(client = %peer.ip(), %error, "TLS handshake failed");
            None
        }
    }
}

async fn connection(
    stream: TcpStream,
    peer: SocketAddr,
    slot: Arc<ConnectionSlot>,
    routers: Routers,
    shared: Shared,
    stop: watch::Receiver<bool>,
) {
    socket::configure(&stream);
    // This fails only if the connection has already closed.
    let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT_MS);
    let Some(mut stream) = accept(stream, peer, &shared).await else { return };
    let lacks_tls = shared.tls.is_some() && matches!(stream, Socket::Plain(_));
    let router = if lacks_tls { routers.without_tls } else { routers.all };
    if !shared.ports.screen(&mut stream, Speech::Http, peer.ip()).await {
        return;
    }
    let certificate = stream.peer_certificate().map(|der| server::identity::Proof::Certificate(Some(der)));
    let router = TowerToHyperService::new(router);
    let budget = &ConnectionBudget::new(shared.budgets.of_user(server::budget::ANONYMOUS));
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        if let Some(certificate) = &certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        request.extensions_mut().insert(slot.clone());
        request.extensions_mut().insert(budget.clone());
        let response = router.call(request);
        let budget = budget.clone();
        async move { response.await.inspect(|_| budget.finish_request()) }
    });
    let limits = shared.config.http.head_limits;
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_headers(limits.headers_max)
        .max_buf_size(limits.bytes_max)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = budget.slow_reader(peer.ip()) => return,
        () = stopped(stop.clone()) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(client = %peer.ip(), %error, "HTTP connection failed");
    }
}
