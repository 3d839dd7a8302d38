//! Carries gossip inside the peer connections when they use TLS, so that no peer traffic bypasses it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use peer::Message;
use tokio::sync::mpsc;
use types::NodeId;
use types::collections::SortedMap;

use crate::peer::PeerEvent;

/// Received packets that may wait. Like a UDP socket, a full queue drops them.
const PACKETS_MAX: usize = 256;

/// How a packet reaches an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Connection(NodeId),
    Udp,
}

pub(super) struct GossipRoutes {
    has_tls: bool,
    /// The advertised address of each connected peer.
    peers: Mutex<SortedMap<NodeId, String>>,
    packets: mpsc::Sender<Bytes>,
}

impl GossipRoutes {
    /// Also returns the packets that arrive on connections.
    pub(super) fn new(has_tls: bool) -> (Self, mpsc::Receiver<Bytes>) {
        let (packets, received) = mpsc::channel(PACKETS_MAX);
        (Self { has_tls, peers: Mutex::default(), packets }, received)
    }

    /// Tracks connections and takes out gossip. Returns every other event.
    pub(super) fn intercept(&self, event: PeerEvent) -> Option<PeerEvent> {
        match &event {
            PeerEvent::Message { message: Message::Gossip(packet), .. } => {
                drop(self.packets.try_send(packet.clone()));
                return None;
            }
            PeerEvent::Up { node, peer } => drop(self.lock().insert(*node, peer.identity.address.clone())),
            PeerEvent::Down { node, .. } => drop(self.lock().remove(node)),
            _ => {}
        }
        Some(event)
    }

    /// Returns `None` if a packet for `to` must be dropped.
    pub(super) fn route(&self, to: &str) -> Option<Route> {
        if !self.has_tls {
            return Some(Route::Udp);
        }
        self.lock().iter().find(|(_, address)| *address == to).map(|(node, _)| Route::Connection(*node))
    }

    pub(super) fn accepts_udp(&self) -> bool {
        !self.has_tls
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<NodeId, String>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_tls_gossips_only_over_connections() {
        let (routes, _packets) = GossipRoutes::new(true);
        let node = NodeId(1);
        let identity = peer::PeerIdentity {
            control_plane: None,
            cluster_name: None,
            node,
            incarnation: types::Incarnation(1),
            features: 0,
            name: "n".to_owned(),
            build: String::new(),
            address: "n:1".to_owned(),
        };
        routes.intercept(PeerEvent::Up { node, peer: peer::Peer { identity, version: 2 } });
        assert_eq!((routes.route("n:1"), routes.accepts_udp()), (Some(Route::Connection(node)), false));
        routes.intercept(PeerEvent::Down { node, reason: String::new() });
        assert_eq!(routes.route("n:1"), None);
    }
}
