//! Drives the membership (failure detection) state machine over UDP or, with TLS, the peer connections.
//!
//! The task owns the socket, the timer and the incarnation file. It starts only after a peer has stayed
//! connected for `START_DELAY`, so a process that the cluster is about to reject never announces itself.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use membership::{Action, Address, Event, Key, Membership, Status};
use tokio::net::{UdpSocket, lookup_host};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, NodeId, limits};

use super::gossip_routes::{GossipRoutes, Route};
use super::{FatalSender, Identity};
use crate::boot::{FatalError, incarnation};
use crate::clock::Clock;
use crate::config::Config;
use crate::driver::PeerInput;
use crate::peer::{Command, Peers};

/// How long a peer must stay connected before gossip starts.
const START_DELAY: Duration = Duration::from_secs(1);
/// Time for the connections to send the departure. Otherwise, probes detect it a little later.
const LEAVE_DELAY: Duration = Duration::from_millis(50);
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent DNS lookups. A packet that needs another is dropped, which the protocol tolerates.
const DNS_LOOKUPS_MAX: usize = 64;

/// Binds `port` on `ip`, or on all interfaces, dual-stack if the host has IPv6. Requires a runtime.
pub(super) fn bind(ip: Option<IpAddr>, port: u16) -> std::io::Result<UdpSocket> {
    let preferred = SocketAddr::new(ip.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), port);
    let any4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    let socket = match std::net::UdpSocket::bind(preferred) {
        Err(error) if ip.is_none() && error.kind() != std::io::ErrorKind::AddrInUse => {
            std::net::UdpSocket::bind(any4)?
        }
        socket => socket?,
    };
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Builds the configuration of the membership state machine.
pub(super) fn settings(config: &Config, identity: &Identity) -> membership::Config {
    let control_plane = identity.control_plane.0;
    let address = Address::new(config.cluster.peer.as_bytes())
        .expect("the address was validated with the configuration");
    let key = match &config.peer.secret {
        Some(secret) => Key::from_secret(secret.expose(), control_plane),
        None => Key::without_secret(control_plane),
    };
    let incarnations = (identity.incarnations.first, identity.incarnations.ceiling);
    membership::Config::new(
        identity.node,
        Arc::clone(&config.cluster.name),
        address,
        incarnations,
        control_plane,
        key,
    )
}

/// The inputs of the gossip task.
pub(super) struct Gossip {
    pub(super) socket: UdpSocket,
    pub(super) routes: Arc<GossipRoutes>,
    /// Packets that arrived on peer connections.
    pub(super) packets: mpsc::Receiver<Bytes>,
    pub(super) peers: Peers,
    pub(super) config: membership::Config,
    pub(super) state_dir: PathBuf,
    pub(super) clock: Clock,
    pub(super) seeds: Vec<String>,
    pub(super) registered_nodes: watch::Receiver<Vec<(NodeId, String)>>,
    /// The time since which at least one peer has been connected.
    pub(super) connected_since: watch::Receiver<Option<Instant>>,
    pub(super) core: mpsc::Sender<PeerInput>,
    pub(super) fatal_tx: FatalSender,
    pub(super) stop: watch::Receiver<bool>,
}

impl Gossip {
    /// Runs until shutdown, until the core stops, or until a fatal error.
    pub(super) async fn run(mut self) {
        let mut stop = self.stop.clone();
        tokio::select! {
            () = wait_for_stable_peer(&mut self.connected_since) => {}
            () = stopped(&mut stop) => return,
        }
        let mut seed = [0; 8];
        // On failure the seed stays zero. That only makes the probe order predictable, so continue.
        let _ = getrandom::fill(&mut seed);
        let machine = Membership::new(self.config.clone(), u64::from_be_bytes(seed));
        let socket = Arc::new(self.socket);
        let gossip_loop = GossipLoop {
            machine,
            routes: self.routes,
            packets: self.packets,
            sender: Sender {
                socket: Arc::clone(&socket),
                dns_permits: Arc::new(Semaphore::new(DNS_LOOKUPS_MAX)),
            },
            state_dir: self.state_dir,
            clock: self.clock,
            seeds: self.seeds,
            known: SortedSet::new(),
            reported: SortedMap::new(),
            peers: self.peers,
            core: self.core,
            fatal_tx: self.fatal_tx,
            wake_at: None,
            is_running: true,
        };
        gossip_loop.run(&socket, self.registered_nodes, stop).await;
    }
}

fn status_label(status: Status) -> &'static str {
    match status {
        Status::Alive => "alive",
        Status::Suspect => "suspect",
        Status::Down => "down",
    }
}

/// Waits for shutdown.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means shutdown.
    drop(stop.wait_for(|stop| *stop).await);
}

async fn wait_for_stable_peer(connected_since: &mut watch::Receiver<Option<Instant>>) {
    loop {
        let since = *connected_since.borrow_and_update();
        let delay = async {
            match since {
                Some(since) => sleep_until(since + START_DELAY).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = delay => return,
            changed = connected_since.changed() => if changed.is_err() { std::future::pending::<()>().await },
        }
    }
}

struct GossipLoop {
    machine: Membership,
    routes: Arc<GossipRoutes>,
    packets: mpsc::Receiver<Bytes>,
    sender: Sender,
    state_dir: PathBuf,
    clock: Clock,
    seeds: Vec<String>,
    /// The nodes most recently registered in the cluster metadata.
    known: SortedSet<NodeId>,
    /// The last status reported to the core for each node.
    reported: SortedMap<NodeId, (Incarnation, Status)>,
    /// Resolves node names: gossip can report a member before it has learned its name.
    peers: Peers,
    core: mpsc::Sender<PeerInput>,
    fatal_tx: FatalSender,
    wake_at: Option<Instant>,
    is_running: bool,
}

impl GossipLoop {
    async fn run(
        mut self,
        socket: &UdpSocket,
        mut registered_nodes: watch::Receiver<Vec<(NodeId, String)>>,
        mut stop: watch::Receiver<bool>,
    ) {
        let nodes = registered_nodes.borrow_and_update().clone();
        self.on_nodes_changed(nodes).await;
        self.step(Event::Start).await;
        let mut buffer = vec![0; limits::MEMBER_PACKET_BYTES_MAX + 1];
        while self.is_running {
            let wake = self.wake_at.unwrap_or_else(|| Instant::now() + Duration::from_secs(60));
            tokio::select! {
                received = socket.recv_from(&mut buffer) => match received {
                    Ok(_) if !self.routes.accepts_udp() => {}
                    Ok((count, _)) => self.step(Event::Packet(Bytes::copy_from_slice(&buffer[..count]))).await,
                    // Typically ICMP port unreachable. Probe timeouts detect the dead peer.
                    Err(error) => tracing::debug!(%error, "failed to receive membership packet"),
                },
                Some(packet) = self.packets.recv() => self.step(Event::Packet(packet)).await,
                () = sleep_until(wake) => {
                    self.wake_at = None;
                    self.step(Event::Timer).await;
                }
                changed = registered_nodes.changed() => {
                    if changed.is_err() {
                        // During a shutdown, the core may exit before `stop` is set.
                        return self.leave().await;
                    }
                    let nodes = registered_nodes.borrow_and_update().clone();
                    self.on_nodes_changed(nodes).await;
                }
                () = stopped(&mut stop) => return self.leave().await,
            }
        }
    }

    async fn leave(&mut self) {
        self.step(Event::Leave).await;
        if !self.routes.accepts_udp() {
            tokio::time::sleep(LEAVE_DELAY).await;
        }
    }

    /// Sets the gossip seeds to the registered and configured addresses, and forgets removed nodes.
    async fn on_nodes_changed(&mut self, nodes: Vec<(NodeId, String)>) {
        let known: SortedSet<NodeId> = nodes.iter().map(|(node, _)| *node).collect();
        let removed: Vec<NodeId> = self.known.difference(&known).copied().collect();
        self.known = known;
        let addresses = nodes.into_iter().map(|(_, address)| address).chain(self.seeds.iter().cloned());
        let addresses: SortedSet<String> = addresses.collect();
        let seeds = addresses.iter().filter_map(|address| Address::new(address.as_bytes()).ok()).collect();
        self.step(Event::SetSeeds(seeds)).await;
        for node in removed {
            self.step(Event::Forget(node)).await;
        }
    }

    async fn step(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.machine.step(self.clock.now(), event, &mut actions);
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            if let Some(event) = self.perform(action).await {
                let mut more = Vec::new();
                self.machine.step(self.clock.now(), event, &mut more);
                actions.extend(more);
            }
        }
    }

    /// Performs an action and returns its completion event, if it has one.
    async fn perform(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Send { to, bytes } => match self.routes.route(to.as_str()) {
                Some(Route::Udp) => self.sender.send(&to, bytes).await,
                // The protocol tolerates lost packets.
                Some(Route::Connection(node)) => {
                    drop(self.peers.send(node, vec![Command::Send(peer::Message::Gossip(bytes))]))
                }
                None => {}
            },
            Action::WakeAt(at) => self.wake_at = Some(self.clock.to_tokio(at)),
            Action::Changed(view) => {
                let node = view.node;
                let incarnation = view.incarnation;
                let status = view.status;
                if self.reported.insert(node, (incarnation, status)) == Some((incarnation, status)) {
                    return None;
                }
                let node_name = self.peers.resolve_name(node, Some(&view.name));
                tracing::info!(
                    %node, node_name, incarnation = incarnation.0, status = status_label(status),
                    "member status changed"
                );
                self.is_running &=
                    self.core.send(PeerInput::StatusChanged { node, incarnation, status }).await.is_ok();
            }
            Action::Forgotten(node) => {
                self.reported.remove(&node);
                let node_name = self.peers.resolve_name(node, None);
                tracing::info!(%node, node_name, "member removed from gossip");
            }
            Action::Reserve(ceiling) => return self.reserve(ceiling).await,
            Action::Renewed(incarnation) => {
                tracing::info!(
                    incarnation = incarnation.0,
                    "peers declared this node dead; rejoining with a higher incarnation"
                );
            }
            Action::Duplicate { node, kept, refused } => {
                tracing::warn!(
                    %node, node_name = self.peers.resolve_name(node, None), %kept, %refused,
                    "two processes claim the same node id"
                );
            }
            Action::Superseded { by, incarnation } => self.fail(format!(
                "another process with this node id is running at {by} (incarnation {}); stop one of them",
                incarnation.0
            )),
        }
        None
    }

    async fn reserve(&mut self, ceiling: Incarnation) -> Option<Event> {
        let dir = self.state_dir.clone();
        let result = tokio::task::spawn_blocking(move || incarnation::persist_ceiling(&dir, ceiling)).await;
        match result.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => Some(Event::Reserved(ceiling)),
            Err(error) => {
                let path = incarnation::path(&self.state_dir);
                self.fail(format!("{} cannot be written: {error}", path.display()));
                None
            }
        }
    }

    fn fail(&mut self, reason: String) {
        self.is_running = false;
        self.fatal_tx.send(FatalError::General(reason));
    }
}

/// Sends packets to IP addresses or host names.
struct Sender {
    socket: Arc<UdpSocket>,
    dns_permits: Arc<Semaphore>,
}

impl Sender {
    async fn send(&self, to: &Address, bytes: Bytes) {
        if let Ok(address) = to.as_str().parse::<SocketAddr>() {
            return send(&self.socket, address, &bytes).await;
        }
        // Resolve in a separate task so that slow DNS cannot stall gossip.
        let Ok(permit) = Arc::clone(&self.dns_permits).try_acquire_owned() else { return };
        let socket = Arc::clone(&self.socket);
        let name = to.as_str().to_owned();
        tokio::spawn(async move {
            if let Ok(Ok(mut addresses)) = timeout(DNS_TIMEOUT, lookup_host(name)).await
                && let Some(address) = addresses.find(|to| can_reach(&socket, to))
            {
                send(&socket, address, &bytes).await;
            }
            drop(permit);
        });
    }
}

/// Whether `socket` can send to the address family of `to`. Only the IPv6 wildcard is dual-stack.
fn can_reach(socket: &UdpSocket, to: &SocketAddr) -> bool {
    socket
        .local_addr()
        .is_ok_and(|local| local.is_ipv4() == to.is_ipv4() || local.ip() == Ipv6Addr::UNSPECIFIED)
}

async fn send(socket: &UdpSocket, to: SocketAddr, bytes: &[u8]) {
    let is_ipv6 = socket.local_addr().is_ok_and(|local| local.is_ipv6());
    let to = match to {
        SocketAddr::V4(v4) if is_ipv6 => SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port())),
        to @ (SocketAddr::V4(_) | SocketAddr::V6(_)) => to,
    };
    if let Err(error) = socket.send_to(bytes, to).await {
        tracing::debug!(%error, %to, "failed to send membership packet");
    }
}
