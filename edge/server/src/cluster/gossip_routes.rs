//! Carries gossip inside the peer connections when they use TLS, so that no peer traffic bypasses it.
//!
//! A build without [`PeerIdentity::CARRIES_GOSSIP`] would declare this node dead. UDP therefore stays in use
//! for as long as such a peer is connected, that is, during a rolling upgrade.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use peer::{Message, PeerIdentity};
use tokio::sync::mpsc;
use types::NodeId;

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
    /// The advertised address of each connected peer, and its route.
    peers: Mutex<BTreeMap<NodeId, (String, Route)>>,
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
            PeerEvent::Up { node, peer } => {
                let carries_gossip = peer.identity.features & PeerIdentity::CARRIES_GOSSIP != 0;
                let route = if carries_gossip { Route::Connection(*node) } else { Route::Udp };
                self.lock().insert(*node, (peer.identity.address.clone(), route));
            }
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
        self.lock().values().find(|(address, _)| address == to).map(|(_, route)| *route)
    }

    pub(super) fn accepts_udp(&self) -> bool {
        !self.has_tls || self.lock().values().any(|(_, route)| *route == Route::Udp)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (String, Route)>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_tls_uses_udp_only_while_an_older_peer_is_connected() {
        let (routes, _packets) = GossipRoutes::new(true);
        let connect = |node, address: &str, features| {
            let identity = PeerIdentity {
                control_plane: None,
                node,
                incarnation: types::Incarnation(1),
                features,
                name: "n".to_owned(),
                build: String::new(),
                address: address.to_owned(),
            };
            routes.intercept(PeerEvent::Up { node, peer: peer::Peer { identity, version: 2 } });
        };
        connect(NodeId(1), "new:1", PeerIdentity::CARRIES_GOSSIP);
        connect(NodeId(2), "old:1", 0);
        assert_eq!(routes.route("new:1"), Some(Route::Connection(NodeId(1))));
        assert_eq!((routes.route("old:1"), routes.accepts_udp()), (Some(Route::Udp), true));
        routes.intercept(PeerEvent::Down { node: NodeId(2), reason: String::new() });
        assert_eq!((routes.route("old:1"), routes.accepts_udp()), (None, false));
    }
}
