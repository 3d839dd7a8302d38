//! Connects two nodes through a third while the link between them is broken.
//!
//! The dialer opens an extra connection to the relay, authenticates, and names its target. The relay connects
//! to the target and copies bytes. TLS and the handshake then run end to end, so the core sees an ordinary
//! connection. Direct dialing continues, and a direct connection replaces the relayed one.
//!
//! - A relay serves only authenticated nodes of its own cluster.
//! - It connects only to the registered address of a node that it reaches directly, so tunnels never chain.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use peer::{Link, PeerIdentity, Redial};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::{NodeId, Rng, limits};

use super::connection::{self, Transport};
use super::{CloseCause, Shared, Target, dial, stopped};

/// Tunnels through one relay. They count against each target's limit on connections from one address.
pub(super) const TUNNELS_MAX: usize = limits::PEER_CONNECTIONS_PER_ADDRESS_MAX / 2;
/// Limits each phase of a tunnel, and its silence. A live connection pings much more often.
const TIMEOUT: Duration = Duration::from_millis(limits::PEER_HANDSHAKE_MS);

/// Tries the possible relays in turn whenever there is no connection to `target`.
pub(super) async fn dial_loop(
    target: Target,
    shared: Arc<Shared>,
    mut cancelled: watch::Receiver<bool>,
    mut stop: watch::Receiver<bool>,
) {
    let (Some(node), local) = (target.node, shared.claim().node) else { return };
    let mut rng = Rng::new(dial::seed());
    let mut returns = shared.returns.subscribe();
    let mut retries = 0;
    for turn in 0_usize.. {
        let attempt = async {
            let pause = shared.redial().after_failed_tunnel(node, retries, &mut rng);
            if timeout(pause, returns.changed()).await.is_ok() {
                retries = retries.min(Redial::TUNNEL_RETRIES_AFTER_RETURN);
            }
            retries = if shared.table.is_connected(node) { 0 } else { retries.saturating_add(1) };
            shared.table.wait_disconnected(node).await;
            sleep(Redial::before_tunnel(local, node)).await;
            let mut relays: Vec<Target> =
                shared.table.relays_to(node).into_iter().filter_map(|relay| shared.member(relay)).collect();
            let relay = relays.swap_remove(turn.checked_rem(relays.len())?);
            let opened = timeout(TIMEOUT, open(&relay, &target, node, &shared)).await.ok()?;
            opened.inspect_err(|cause| tracing::debug!(%node, %cause, "failed to open a tunnel")).ok()
        };
        let opened = tokio::select! {
            opened = attempt => opened,
            () = stopped(&mut cancelled) => return,
            () = stopped(&mut stop) => return,
        };
        if let Some((link, transport)) = opened {
            let closed =
                connection::run(link, transport, Some(local), None, Arc::clone(&shared), stop.clone()).await;
            if closed.was_registered {
                retries = 0;
            }
        }
    }
}

async fn open(
    relay: &Target,
    target: &Target,
    node: NodeId,
    shared: &Shared,
) -> Result<(Link, Box<dyn Transport>), CloseCause> {
    let stream = dial::connect(&relay.address).await?;
    let (mut link, mut tunnel) = dial::start_link(stream, relay, PeerIdentity::WANTS_TUNNEL, shared).await?;
    connection::authenticate(&mut link, &mut tunnel, shared).await?;
    tunnel.write_u128(node.0).await?;
    tunnel.flush().await?;
    Ok(dial::start_link(tunnel, target, PeerIdentity::RELAYED, shared).await?)
}

/// Serves an authenticated request for a tunnel until either end closes it.
pub(super) async fn serve(
    dialer: &PeerIdentity,
    link: &mut Link,
    transport: &mut Box<dyn Transport>,
    shared: &Shared,
) -> io::Result<()> {
    if dialer.control_plane.is_none() || dialer.control_plane != shared.claim().control_plane {
        return Err(io::Error::other("the dialer has not joined this cluster"));
    }
    let _permit = shared.tunnels.try_acquire().map_err(|_| io::Error::other("too many tunnels"))?;
    timeout(TIMEOUT, connection::flush(link, transport)).await??;
    let node = NodeId(timeout(TIMEOUT, transport.read_u128()).await??);
    let target = shared.member(node).filter(|_| shared.table.is_direct(node));
    let target = target.ok_or_else(|| io::Error::other("the target is not a directly connected member"))?;
    let mut stream = dial::connect(&target.address).await?;
    let (from_target, to_target) = stream.split();
    let (from_dialer, to_dialer) = tokio::io::split(transport);
    tokio::try_join!(copy(from_dialer, to_target), copy(from_target, to_dialer)).map(drop)
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; limits::PEER_CHUNK_BYTES];
    loop {
        let count = timeout(TIMEOUT, from.read(&mut buffer)).await??;
        if count == 0 {
            return timeout(TIMEOUT, to.shutdown()).await?;
        }
        timeout(TIMEOUT, to.write_all(&buffer[..count])).await??;
        timeout(TIMEOUT, to.flush()).await??;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::tests::{Node, bulk_chunk, secret, send, settings, test_ca};
    use super::super::{Command, PeerEvent, Settings};
    use super::*;

    fn target(id: u128, port: u16) -> Target {
        Target { address: format!("localhost:{port}"), node: Some(NodeId(id)) }
    }

    async fn wait_for(condition: impl Fn() -> bool) {
        let wait = async {
            while !condition() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), wait).await.unwrap();
    }

    #[tokio::test]
    async fn relay_carries_a_tls_connection_until_the_direct_link_works() {
        let (_dir, tls) = test_ca();
        let start = |id| {
            let mut settings = Settings { tls: Some(tls.clone()), ..settings(id) };
            settings.claim.features = PeerIdentity::RELAYS;
            Node::start(settings)
        };
        let a = start(1).await;
        let mut b = start(2).await;
        let relay = start(3).await;
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        relay.peers.dial(vec![target(2, b.address.port())]);
        a.peers.dial(vec![target(2, silent.local_addr().unwrap().port()), target(3, relay.address.port())]);
        wait_for(|| a.peers.relayed_count() == 1 && b.peers.relayed_count() == 1).await;
        send(&a.peers, NodeId(2), Command::Send(bulk_chunk(300_000))).unwrap();
        let expected = PeerEvent::Message { node: NodeId(1), message: bulk_chunk(300_000) };
        while b.next().await != expected {}
        // A direct connection wins, even if the higher id dials it.
        b.peers.dial(vec![target(1, a.address.port())]);
        wait_for(|| a.peers.shared.table.is_direct(NodeId(2)) && b.peers.relayed_count() == 0).await;
        wait_for(|| relay.peers.shared.tunnels.available_permits() == TUNNELS_MAX).await;
    }

    #[tokio::test]
    async fn relay_refuses_strangers_unregistered_targets_and_excess_tunnels() {
        let b = Node::start(settings(2)).await;
        let relay = Node::start(settings(3)).await;
        let to = target(2, b.address.port());
        let via = target(3, relay.address.port());
        let reaches = async |settings| {
            let dialer = Node::start(settings).await;
            let shared = &dialer.peers.shared;
            let Ok((mut link, mut tunnel)) = open(&via, &to, NodeId(2), shared).await else { return false };
            connection::authenticate(&mut link, &mut tunnel, shared).await.is_ok()
        };
        b.peers.dial(vec![via.clone()]);
        wait_for(|| relay.peers.shared.table.is_direct(NodeId(2))).await;
        assert!(!reaches(settings(1)).await, "the target is connected, but not registered");
        relay.peers.dial(vec![to.clone()]);
        assert!(!reaches(Settings { trust: secret("a secret of another cluster"), ..settings(1) }).await);
        let mut blank = settings(1);
        blank.claim.control_plane = None;
        assert!(!reaches(blank).await);
        let all = relay.peers.shared.tunnels.acquire_many(TUNNELS_MAX.try_into().unwrap()).await;
        assert!(!reaches(settings(1)).await);
        drop(all);
        assert!(reaches(settings(1)).await);
    }
}
