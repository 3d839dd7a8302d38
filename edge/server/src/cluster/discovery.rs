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

/// Processes peer events until the node knows which cluster it belongs to. A node without seeds creates a
/// cluster after `create_after`, unless a member of an existing one has dialed it.
///
/// Cluster names are compared only here. Members go by the cluster id, so that a rolling rename keeps the quorum.
pub(super) async fn run(
    mut bootstrap: Bootstrap,
    create_after: Option<Duration>,
    cluster_name: Option<&str>,
    events: &mut mpsc::Receiver<PeerEvent>,
) -> Result<Discovery, FatalError> {
    let mut log_at = Instant::now() + FIRST_LOG_DELAY;
    let mut create_at = create_after.map(|wait| Instant::now() + wait);
    let mut dialed_by: Option<String> = None;
    if create_at.is_some() {
        tracing::info!(
            "listening for an existing cluster before creating one; see MALACHI_BOOTSTRAP_WAIT_MS"
        );
    }
    loop {
        let Ok(event) = timeout_at(create_at.unwrap_or(log_at), events.recv()).await else {
            match &dialed_by {
                _ if create_at.is_some() => return Ok(Discovery::Create),
                Some(address) => tracing::error!(
                    address,
                    "an existing cluster expects one of its nodes at this address, so this empty node creates \
                     none; mount that node's directories, or list a member in MALACHI_SEED_NODES to replace it"
                ),
                None => log_waiting(&bootstrap),
            }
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
            PeerEvent::Refused {
                address,
                cause: CloseCause::Protocol(Error::Refused { refusal: PeerRefusal::UnexpectedNode, .. }),
            } if create_at.is_some() => (create_at, dialed_by) = (None, Some(address)),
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
