//! Cluster discovery on a node's first startup.
//!
//! Feeds connection events to `broker::control::bootstrap`, which decides whether to join or bootstrap.

use broker::control::bootstrap::{Bootstrap, Discovery};
use peer::{Error, Refusal as PeerRefusal};
use tokio::sync::mpsc;

use crate::boot::FatalError;
use crate::peer::{CloseCause, PeerEvent};
use crate::telemetry::truncate;

/// Processes peer events until the node knows which cluster it belongs to.
pub(super) async fn run(
    mut bootstrap: Bootstrap,
    events: &mut mpsc::Receiver<PeerEvent>,
) -> Result<Discovery, FatalError> {
    while let Some(event) = events.recv().await {
        if let Some(error) = duplicate_node_error(&event) {
            return Err(error);
        }
        match event {
            PeerEvent::Up { node, peer } => {
                if peer.identity.control_plane.is_none() {
                    tracing::info!(
                        %node, node_name = truncate(&peer.identity.name),
                        "connected to a node that has no cluster yet"
                    );
                }
                if let Some(found) =
                    bootstrap.on_connected(node, peer.identity.name, peer.identity.control_plane)
                {
                    return Ok(found);
                }
            }
            PeerEvent::Down { node, .. } => bootstrap.on_disconnected(node),
            _ => {}
        }
    }
    Err(FatalError::General("the peer port closed".to_owned()))
}

/// Returns a fatal error if a peer rejected this process because another one has the same node id.
pub(super) fn duplicate_node_error(event: &PeerEvent) -> Option<FatalError> {
    let PeerEvent::Refused { address, cause } = event else { return None };
    let is_duplicate = *cause == CloseCause::Protocol(Error::RefusedByPeer(PeerRefusal::Duplicate));
    is_duplicate.then(|| {
        FatalError::UnsafeData(format!(
            "{address} is already connected to another process with this node id, so the data \
             directories were cloned; stop one process and restart it with empty directories"
        ))
    })
}
