//! Disconnects a node from its peers while one of its data directories is unusable.
//!
//! A node that stays connected keeps its primaries although it can store nothing. Withdrawal looks like a
//! network partition to both sides, so the usual elections, fencing and failover apply, and a false alarm
//! cannot lose data.

use std::time::Duration;

use tokio::sync::watch;

use crate::disk::health::VolumeHealth;
use crate::peer::Peers;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until `stop` changes or its sender is dropped.
pub(super) async fn run(volumes: [VolumeHealth; 2], peers: Peers, mut stop: watch::Receiver<bool>) {
    while tokio::time::timeout(POLL_INTERVAL, stop.changed()).await.is_err() {
        let problem = volumes.iter().find_map(VolumeHealth::problem);
        match (&problem, peers.is_withdrawn()) {
            (Some(reason), false) => tracing::warn!(reason, "withdrawing from the cluster"),
            (None, true) => tracing::info!("returning to the cluster"),
            (Some(_), true) | (None, false) => {}
        }
        // Repeating the call closes connections whose handshake was in progress the last time.
        peers.set_withdrawn(problem.is_some());
    }
}
