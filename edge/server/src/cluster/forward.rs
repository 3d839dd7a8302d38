//! Forwards peer connection events to the core, with backpressure.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use types::collections::SortedSet;
use types::{ControlPlaneId, NodeId};

use super::{FatalSender, GossipRoutes, discovery};
use crate::driver::PeerInput;
use crate::peer::{PeerEvent, is_foreign_cluster};

/// Maximum number of events sent to the core in one batch.
const BATCH_MAX: usize = 64;

/// Forwards events until the connections or the core shut down. Publishes in `connected_since` the time since
/// which at least one peer has been connected.
pub(super) async fn run(
    mut events: mpsc::Receiver<PeerEvent>,
    gossip: Arc<GossipRoutes>,
    control_plane: ControlPlaneId,
    core: mpsc::Sender<PeerInput>,
    connected_since: watch::Sender<Option<tokio::time::Instant>>,
    fatal_tx: FatalSender,
) {
    let mut admitted = AdmittedPeers { control_plane, nodes: SortedSet::new() };
    let mut received = Vec::new();
    while events.recv_many(&mut received, BATCH_MAX).await > 0 {
        let mut accepted = Vec::with_capacity(received.len());
        for event in received.drain(..) {
            if let Some(error) = discovery::duplicate_node_error(&event) {
                fatal_tx.send(error);
                continue;
            }
            accepted.extend(admitted.filter(event).and_then(|event| gossip.intercept(event)));
            let has_peers = !admitted.nodes.is_empty();
            connected_since.send_if_modified(|since| {
                let now = has_peers.then(|| since.unwrap_or_else(tokio::time::Instant::now));
                std::mem::replace(since, now) != now
            });
        }
        if !accepted.is_empty() && core.send(PeerInput::Events(accepted)).await.is_err() {
            return;
        }
    }
}

/// The peers that were reported to the core as connected.
struct AdmittedPeers {
    control_plane: ControlPlaneId,
    nodes: SortedSet<NodeId>,
}

impl AdmittedPeers {
    /// Returns the event if the core should see it. A connection opened during discovery may lead to another
    /// cluster; it closes soon, and its events are dropped.
    fn filter(&mut self, event: PeerEvent) -> Option<PeerEvent> {
        let is_accepted = match &event {
            PeerEvent::Up { node, peer } => {
                let own = Some(self.control_plane);
                let is_compatible =
                    peer.identity.control_plane.is_none() || peer.identity.control_plane == own;
                is_compatible && self.nodes.insert(*node)
            }
            PeerEvent::Down { node, .. } => self.nodes.remove(node),
            PeerEvent::Message { node, .. }
            | PeerEvent::Request { node, .. }
            | PeerEvent::Response { node, .. }
            | PeerEvent::Failed { node, .. } => self.nodes.contains(node),
            PeerEvent::Cancelled { .. } => true,
            PeerEvent::Refused { cause, .. } => is_foreign_cluster(cause) || cause.is_bad_path(),
        };
        is_accepted.then_some(event)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use peer::{Message, Peer, PeerIdentity};
    use types::Incarnation;

    use super::*;

    #[test]
    fn events_from_other_clusters_are_dropped() {
        let mut admitted = AdmittedPeers { control_plane: ControlPlaneId(1), nodes: SortedSet::new() };
        let up = |node, control_plane: Option<u128>| {
            let identity = PeerIdentity {
                control_plane: control_plane.map(ControlPlaneId),
                cluster_name: None,
                node: NodeId(node),
                incarnation: Incarnation(1),
                features: 0,
                name: "n".to_owned(),
                build: String::new(),
                address: String::new(),
            };
            PeerEvent::Up { node: NodeId(node), peer: Peer { identity, version: 1 } }
        };
        let message = |node| PeerEvent::Message { node: NodeId(node), message: Message::Raft(Vec::new()) };
        let down = |node| PeerEvent::Down { node: NodeId(node), reason: String::new() };
        for (event, is_accepted) in [
            (message(2), false),
            (down(2), false),
            (up(2, Some(1)), true),
            (up(3, None), true),
            (up(4, Some(9)), false),
            (message(2), true),
            (message(4), false),
            (down(4), false),
            (down(2), true),
            (message(2), false),
        ] {
            assert_eq!(admitted.filter(event.clone()).is_some(), is_accepted, "{event:?}");
        }
    }
}
