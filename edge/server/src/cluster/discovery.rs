//! Cluster discovery on a node's first startup.
//!
//! Feeds connection events to `broker::control::bootstrap`, which decides whether to join or bootstrap.

use std::time::Duration;

use broker::control::bootstrap::{Bootstrap, Discovery};
use peer::{Error, Refusal as PeerRefusal};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::boot::FatalError;
use crate::peer::{CloseCause, PeerEvent};
use crate::telemetry::truncate;

/// Delay before a node first logs what it is waiting for. Running seeds usually answer sooner.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(1);
/// Interval between the later log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Processes peer events until the node knows which cluster it belongs to.
///
/// Cluster names are compared only here. Members go by the cluster id, so that a rolling rename keeps the quorum.
pub(super) async fn run(
    mut bootstrap: Bootstrap,
    cluster_name: Option<&str>,
    events: &mut mpsc::Receiver<PeerEvent>,
) -> Result<Discovery, FatalError> {
    let mut log_at = Instant::now() + FIRST_LOG_DELAY;
    loop {
        let Ok(event) = timeout_at(log_at, events.recv()).await else {
            log_waiting(&bootstrap);
            log_at = Instant::now() + LOG_INTERVAL;
            continue;
        };
        let event = event.ok_or_else(|| FatalError::General("the peer port closed".to_owned()))?;
        if let Some(error) = duplicate_node_error(&event) {
            return Err(error);
        }
        match event {
            PeerEvent::Up { node, peer } => {
                let names = cluster_name.zip(peer.identity.cluster_name.as_deref());
                if let Some((own, other)) = names.filter(|(own, other)| own != other) {
                    let detail = format!(
                        "MALACHI_CLUSTER_NAME (or MALACHI_LOG_CLUSTER) is {own:?} here, but {other:?} on node \
                         {}; use one name on all nodes, or correct MALACHI_SEED_NODES",
                        peer.identity.name
                    );
                    if peer.identity.control_plane.is_some() {
                        return Err(FatalError::UnsafeData(detail));
                    }
                    // Either node may be the misconfigured one, so the peer only counts as absent.
                    tracing::error!(detail, "ignoring a node with another cluster name");
                    continue;
                }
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
}

fn log_waiting(bootstrap: &Bootstrap) {
    let absent = bootstrap.absent_seeds().collect::<Vec<_>>().join(",");
    if absent.is_empty() {
        tracing::info!("waiting for the first seed to create the cluster; see its log");
    } else {
        tracing::info!(
            absent,
            "waiting for seed nodes that may already have a cluster; start them, or see \
             MALACHI_BOOTSTRAP_WITH_MAJORITY"
        );
    }
}

/// Returns a fatal error if a peer rejected this process because another one has the same node id.
pub(super) fn duplicate_node_error(event: &PeerEvent) -> Option<FatalError> {
    let PeerEvent::Refused { address, cause } = event else { return None };
    let is_duplicate = *cause == CloseCause::Protocol(Error::RefusedByPeer(PeerRefusal::Duplicate));
    is_duplicate.then(|| {
        FatalError::UnsafeData(format!(
            "{address} is already connected to another process with this node id, so the data \
             directories were cloned; keep the original running, and give the clone new directories"
        ))
    })
}
