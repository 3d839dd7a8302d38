//! What the server does for a node's connections: it dials the seeds and the registered nodes, and probes their clocks.
//!
//! The network loses nothing. A dial succeeds at once if its target runs, and otherwise fails at once. So only a
//! restart ends an absence, and the restarted node dials the others itself.

use std::time::Duration;

use broker::PeerEvent;
use broker::cluster_clock::{ClusterClock, PROBE_INTERVAL};
use bytes::Bytes;
use peer::{Message, Redial};
use types::{Instant, NodeId, Rng, WallTime};

use super::cluster::{Cluster, SEED_NODES, SimEvent, index, node_at};
use crate::driver::peer_link::{self, End, LinkId};
use crate::driver::{self, DriverEvent};

/// The connections of one process.
#[derive(Default)]
pub(super) struct Network {
    /// By [`index`].
    peers: Vec<Peer>,
    /// How many peers the node had asked for when they were last dialed. None is ever removed.
    wanted_count: usize,
    redial: Redial,
    clock: ClusterClock,
}

#[derive(Default)]
struct Peer {
    is_target: bool,
    /// The process at the other end of the link, while this end is open.
    linked_to: Option<driver::ProcessId>,
    /// Counts the links that have closed. The dials that an earlier one caused are void.
    outage: u32,
    /// What is sent within one millisecond shares a packet.
    last_packet_ms: u64,
}

pub(super) enum NetworkEvent {
    ProbeClocks,
    Dial { peer: NodeId, outage: u32, retries: u32 },
    Tunnel { peer: NodeId, outage: u32, retries: u32 },
}

impl Cluster {
    pub(super) fn start_network(&mut self, id: NodeId) {
        for seed in (0..SEED_NODES).map(node_at).filter(|seed| *seed != id) {
            self.add_target(id, seed);
        }
        self.schedule_network_event(id, Duration::ZERO, NetworkEvent::ProbeClocks);
    }

    /// Returns whether the node has asked for more peers.
    pub(super) fn dial_new_peers(&mut self, id: NodeId) -> bool {
        let process = driver::process(self, id);
        let count = process.peers.len();
        if std::mem::replace(&mut process.state.network.wanted_count, count) == count {
            return false;
        }
        process.state.network.clock.set_peers(process.peers.iter().copied());
        for peer in Vec::from_iter(process.peers.iter().copied()) {
            self.add_target(id, peer);
        }
        true
    }

    fn add_target(&mut self, id: NodeId, peer: NodeId) {
        if !std::mem::replace(&mut self.peer(id, peer).is_target, true) {
            self.start_dialing(id, peer, Duration::ZERO);
        }
    }

    fn start_dialing(&mut self, id: NodeId, peer: NodeId, delay: Duration) {
        let outage = self.peer(id, peer).outage;
        self.schedule_network_event(id, delay, NetworkEvent::Dial { peer, outage, retries: 0 });
        let tunnel = NetworkEvent::Tunnel { peer, outage, retries: 1 };
        self.schedule_network_event(id, Redial::before_tunnel(id, peer), tunnel);
    }

    pub(super) fn on_network_event(&mut self, id: NodeId, event: NetworkEvent) {
        match event {
            NetworkEvent::ProbeClocks => self.probe_clocks(id),
            NetworkEvent::Dial { peer, outage, retries } => {
                if !self.dial(id, peer, outage) {
                    let mut rng = Rng::new(self.rng.u64());
                    let delay = self.state(id).network.redial.after_silence(Some(peer), retries, &mut rng);
                    let retries = retries + 1;
                    self.schedule_network_event(id, delay, NetworkEvent::Dial { peer, outage, retries });
                }
            }
            NetworkEvent::Tunnel { peer, outage, retries } => {
                if !self.dial(id, peer, outage) {
                    let mut rng = Rng::new(self.rng.u64());
                    let pause = self.state(id).network.redial.after_failed_tunnel(peer, retries, &mut rng);
                    let tunnel = NetworkEvent::Tunnel { peer, outage, retries: retries + 1 };
                    self.schedule_network_event(id, pause + Redial::before_tunnel(id, peer), tunnel);
                }
            }
        }
    }

    /// Returns whether the outage is over.
    fn dial(&mut self, id: NodeId, peer: NodeId, outage: u32) -> bool {
        let known = self.peer(id, peer);
        if known.outage != outage || known.linked_to.is_some() {
            return true;
        }
        if self.process(peer).is_none() {
            self.state(id).work.failed_dials += 1;
            return false;
        }
        self.connections += 1;
        self.open_link(LinkId { node: peer, peer: id, number: self.connections }, false);
        self.open_link(LinkId { node: id, peer, number: self.connections }, true);
        true
    }

    fn open_link(&mut self, link: LinkId, is_dialer: bool) {
        peer_link::close_to(self, link.node, link.peer);
        self.state(link.node).network.redial.remove(link.peer);
        self.peer(link.node, link.peer).linked_to = self.process_id(link.peer);
        peer_link::open(self, End::new(link, is_dialer, [u8::from(is_dialer); 32], Instant(self.clock.now)));
    }

    pub(super) fn on_link_closed(&mut self, link: LinkId) {
        let running = self.process_id(link.peer);
        let peer = self.peer(link.node, link.peer);
        assert_ne!(peer.linked_to.take(), running, "{link:?} has closed, although both nodes are running");
        peer.outage += 1;
        if peer.is_target {
            let delay = Redial::after_answer(0, &mut self.rng);
            self.start_dialing(link.node, link.peer, delay);
        }
    }

    pub(super) fn send_frames(&mut self, sender: LinkId, frames: Bytes) {
        let now_ms = self.now_ms();
        if std::mem::replace(&mut self.peer(sender.node, sender.peer).last_packet_ms, now_ms) != now_ms {
            self.count_packet(sender.node, sender.peer);
        }
        let receiver = LinkId { node: sender.peer, peer: sender.node, number: sender.number };
        let delay = self.micros_to_next_millisecond();
        self.clock.schedule_in(delay, DriverEvent::Deliver(receiver, frames).into());
    }

    pub(super) fn count_packet(&mut self, from: NodeId, to: NodeId) {
        *entry(&mut self.state(from).work.packets, to) += 1;
    }

    fn probe_clocks(&mut self, id: NodeId) {
        let now = Instant(self.clock.now);
        let wall = WallTime(driver::WALL_MS + self.now_ms());
        let process = driver::process(self, id);
        let clock = &mut process.state.network.clock;
        clock.read(now, wall);
        for peer in clock.peers_to_probe(now, process.connections.keys().copied()) {
            self.send_clock_message(id, peer, &Message::ClockProbe(now));
        }
        self.schedule_network_event(id, PROBE_INTERVAL, NetworkEvent::ProbeClocks);
    }

    /// The server answers the probes of its peers' clocks by itself. Returns any other event.
    pub(super) fn handle_clock_messages(
        &mut self,
        id: NodeId,
        peer: NodeId,
        event: PeerEvent,
    ) -> Option<PeerEvent> {
        let now = Instant(self.clock.now);
        match event {
            PeerEvent::Message(Message::ClockProbe(probed_at)) => {
                let sample = self.state(id).network.clock.sample(now, probed_at);
                self.send_clock_message(id, peer, &Message::ClockSample(sample));
                None
            }
            PeerEvent::Message(Message::ClockSample(sample)) => {
                self.state(id).network.clock.on_sample(now, peer, sample);
                None
            }
            event => Some(event),
        }
    }

    fn send_clock_message(&mut self, from: NodeId, to: NodeId, message: &Message) {
        self.count_message(from, message);
        peer_link::send_message(self, from, to, message);
    }

    fn peer(&mut self, id: NodeId, peer: NodeId) -> &mut Peer {
        entry(&mut self.state(id).network.peers, peer)
    }

    fn schedule_network_event(&mut self, id: NodeId, delay: Duration, event: NetworkEvent) {
        let process = self.process_id(id).expect("the node is running");
        self.clock.schedule_in(delay.as_micros() as u64, SimEvent::Network(process, event));
    }
}

/// A node's place in a list that grows with the cluster.
fn entry<T: Default>(list: &mut Vec<T>, id: NodeId) -> &mut T {
    if list.len() <= index(id) {
        list.resize_with(index(id) + 1, T::default);
    }
    &mut list[index(id)]
}
