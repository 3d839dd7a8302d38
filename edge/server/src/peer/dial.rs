//! Outbound peer connections.
//!
//! Each target has a task that resolves the name on every attempt, tries each address and backs off after a
//! failure, as [`Redial`] decides. The task is idle while the node last seen at that address has a direct
//! connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peer::{Error, Link, Redial, Refusal};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::collections::SortedMap;
use types::{Backoff, Instant, Rng, limits};

use super::connection::{self, Transport};
use super::{CloseCause, Shared, Target, log_panic, relay, stopped};
use crate::tcp::socket;

/// The delay after a refusal that needs operator action.
const REFUSED_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(10), max: Duration::from_secs(10) };
/// Connect timeout per resolved address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(limits::PEER_HANDSHAKE_MS);
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum resolved addresses tried per attempt.
const ADDRESSES_MAX: usize = 16;
/// Minimum interval between errors about another cluster at one address.
const FOREIGN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Runs one dial task per target until `stop` is set, then waits for all of them.
pub(super) async fn supervise(
    shared: Arc<Shared>,
    mut targets: watch::Receiver<Vec<Target>>,
    mut stop: watch::Receiver<bool>,
) {
    let mut tasks = JoinSet::new();
    // Dropping a sender stops that task from dialing, but leaves its connection open.
    let mut dialers: SortedMap<Target, watch::Sender<bool>> = SortedMap::new();
    loop {
        let current = targets.borrow_and_update().clone();
        dialers.retain(|target, _| current.contains(target));
        for target in current {
            dialers.entry(target.clone()).or_insert_with(|| {
                let (cancel_tx, cancelled) = watch::channel(false);
                tasks.spawn(relay::dial_loop(
                    target.clone(),
                    Arc::clone(&shared),
                    cancelled.clone(),
                    stop.clone(),
                ));
                tasks.spawn(dial_loop(target, Arc::clone(&shared), cancelled, stop.clone()));
                cancel_tx
            });
        }
        tokio::select! {
            changed = targets.changed() => if changed.is_err() { break },
            Some(result) = tasks.join_next() => log_panic(result),
            () = stopped(&mut stop) => break,
        }
    }
    drop(dialers);
    while let Some(result) = tasks.join_next().await {
        log_panic(result);
    }
}

async fn dial_loop(
    target: Target,
    shared: Arc<Shared>,
    mut cancelled: watch::Receiver<bool>,
    mut stop: watch::Receiver<bool>,
) {
    let mut rng = Rng::new(seed());
    let mut retries = 0;
    let mut known_node = target.node;
    let mut log = FailureLog::default();
    let mut returns = shared.returns.subscribe();
    loop {
        let attempt = async {
            if let Some(node) = known_node.filter(|node| shared.table.is_direct(*node)) {
                // The peer has dialed. An attempt that failed at the same time may have marked it as absent.
                shared.redial().remove(node);
                retries = 0;
                shared.table.wait_not_direct(node).await;
            }
            returns.mark_unchanged();
            start_link(connect(&target.address).await?, &target, 0, &shared).await
        };
        let opened = tokio::select! {
            opened = attempt => opened,
            () = stopped(&mut cancelled) => break,
            () = stopped(&mut stop) => return,
        };
        let (was_connected, cause) = match opened {
            Err(error) => (false, error.into()),
            Ok((link, transport)) => {
                let stop = stop.clone();
                let local_node = shared.claim().node;
                let shared = Arc::clone(&shared);
                let closed = connection::run(link, transport, Some(local_node), None, shared, stop).await;
                known_node = target.node.or(closed.node).or(known_node);
                // The peer may complete the handshake and refuse afterwards.
                (closed.was_registered && !is_refused(&closed.cause), closed.cause)
            }
        };
        let is_silence = !was_connected && cause.refusal().is_none() && !cause.is_bad_path();
        if was_connected {
            log.last_cause = None;
            retries = 0;
        } else {
            report_failure(&target, known_node, &cause, &mut log, &shared);
            if !is_silence && known_node.is_some_and(|node| shared.on_answer(node)) {
                retries = 0;
            }
        }
        let delay = if is_silence {
            shared.redial().after_silence(known_node, retries, &mut rng)
        } else if !was_connected && is_permanent_refusal(&cause) {
            REFUSED_BACKOFF.jittered(0, &mut rng)
        } else {
            Redial::after_answer(retries, &mut rng)
        };
        retries = retries.saturating_add(1);
        let another_returned = async {
            drop(returns.changed().await);
            // Peers that return together cause one attempt.
            sleep(Redial::after_answer(0, &mut rng)).await;
        };
        tokio::select! {
            () = sleep(delay) => {}
            () = another_returned, if is_silence => {}
            () = stopped(&mut cancelled) => break,
            () = stopped(&mut stop) => return,
        }
    }
    if let Some(node) = known_node {
        shared.redial().remove(node);
    }
}

/// Rate-limits the log lines about one target.
#[derive(Debug, Default)]
struct FailureLog {
    last_cause: Option<CloseCause>,
    foreign_logged_at: Option<Instant>,
}

impl FailureLog {
    /// Another cluster is logged periodically, because both clusters look healthy otherwise. Any other cause
    /// is logged when it changes.
    fn should_log(&mut self, cause: &CloseCause, now: Instant) -> bool {
        let previous = self.last_cause.replace(cause.clone());
        if !is_foreign_cluster(cause) {
            return previous.as_ref() != Some(cause);
        }
        let is_due = self.foreign_logged_at.is_none_or(|at| now.since(at) >= FOREIGN_LOG_INTERVAL);
        if is_due {
            self.foreign_logged_at = Some(now);
        }
        is_due
    }
}

/// Reports a failed attempt, and logs it unless it is a repeat.
fn report_failure(
    target: &Target,
    node: Option<types::NodeId>,
    cause: &CloseCause,
    log: &mut FailureLog,
    shared: &Shared,
) {
    if log.should_log(cause, shared.clock.now()) {
        let node_name = node.and_then(|node| shared.resolve_name(node, None));
        let node = node.map(tracing::field::display);
        let reason = cause.to_string();
        if is_foreign_cluster(cause) {
            tracing::error!(
                address = target.address,
                reason,
                "a listed address belongs to another cluster; check MALACHI_SEED_NODES and the data \
                 directories of both nodes"
            );
        } else if cause.refusal().is_some_and(Refusal::is_transient) {
            tracing::info!(node, node_name, address = target.address, reason, "failed to connect to peer");
        } else {
            tracing::warn!(node, node_name, address = target.address, reason, "failed to connect to peer");
        }
    }
    shared.report_refusal(&target.address, cause);
}

/// Whether either side refused the connection because the cluster ids differ.
pub(crate) fn is_foreign_cluster(cause: &CloseCause) -> bool {
    matches!(
        cause,
        CloseCause::Protocol(Error::Refused { refusal, .. } | Error::RefusedByPeer(refusal))
            if *refusal == Refusal::ControlPlane
    )
}

/// Whether the peer refused the connection for any reason other than an orderly close.
fn is_refused(cause: &CloseCause) -> bool {
    matches!(cause, CloseCause::Protocol(Error::RefusedByPeer(refusal)) if *refusal != Refusal::Closing)
}

/// Whether the cause is a refusal that needs operator action.
fn is_permanent_refusal(cause: &CloseCause) -> bool {
    // An empty node at a member's address must be dialed before it creates a cluster of its own.
    *cause != CloseCause::Protocol(Error::RefusedByPeer(Refusal::UnexpectedNode))
        && cause.refusal().is_some_and(|refusal| !refusal.is_transient())
}

/// Runs the TLS handshake and creates a link whose hello has the additional bits in `features`.
pub(super) async fn start_link(
    stream: impl Transport + 'static,
    target: &Target,
    features: u64,
    shared: &Shared,
) -> io::Result<(Link, Box<dyn Transport>)> {
    let (transport, binding): (Box<dyn Transport>, _) = match &shared.tls {
        None => (Box::new(stream), Bytes::new()),
        Some(tls) => {
            let host = host(&target.address);
            let late = "the TLS handshake timed out: the peer is frozen, or the path drops large packets";
            let connected = timeout(HANDSHAKE_TIMEOUT, tls.connect(host, stream)).await;
            let (stream, binding) =
                connected.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, late))??;
            (Box::new(stream), binding)
        }
    };
    let mut setup = shared.setup(binding)?;
    setup.identity.features |= features;
    let mut link = Link::dial(setup, target.node, shared.clock.now());
    link.limit_queue(shared.queue_bytes_max);
    Ok((link, transport))
}

/// Resolves `address` and connects to the first result that accepts.
pub(super) async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = timeout(DNS_TIMEOUT, lookup_host(address)).await??;
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    for address in addresses.take(ADDRESSES_MAX) {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                socket::configure_for_peer(&stream);
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}

/// The host part of `host:port`, without IPv6 brackets.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

pub(super) fn seed() -> u64 {
    let mut seed = [0; 8];
    // On failure the seed stays zero. That only removes the jitter between nodes, so continue.
    let _ = getrandom::fill(&mut seed);
    u64::from_be_bytes(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_cluster_is_logged_once_a_minute_and_other_causes_on_change() {
        let foreign = CloseCause::Protocol(Error::RefusedByPeer(Refusal::ControlPlane));
        let down = CloseCause::Transport("connection refused".to_owned());
        let mut log = FailureLog::default();
        let start = crate::clock::Clock::new().now();
        for (seconds, cause, expected) in [
            (0, &foreign, true),
            (10, &foreign, false),
            (20, &down, true),
            (59, &foreign, false),
            (60, &foreign, true),
            (70, &down, true),
            (200, &down, false),
        ] {
            assert_eq!(
                log.should_log(cause, start.plus(Duration::from_secs(seconds))),
                expected,
                "{seconds}"
            );
        }
    }

    #[test]
    fn host_strips_port_and_brackets() {
        for (address, expected) in
            [("h.example:4043", "h.example"), ("10.0.0.1:1", "10.0.0.1"), ("[::1]:2", "::1")]
        {
            assert_eq!(host(address), expected);
        }
    }
}
