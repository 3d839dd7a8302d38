//! Which nodes are out of disk space, so that any node can tell a producer that the cluster is full.
//! `replica` and `health` report it here.
//!
//! This only names the cause of a failed write and shortens its wait. Every write is still attempted, so
//! writes resume when space returns, and an outdated report blocks nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use types::NodeId;

/// How long a write waits on a full cluster, where no failover can help it.
const FULL_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The latest write to the log volume failed for lack of space.
    pub(crate) is_log_volume_full: bool,
    /// A job on the Raft volume ran out of space, and no I/O error has followed.
    pub(crate) was_raft_volume_full: bool,
    /// The Raft log has stopped accepting writes.
    pub(crate) has_raft_log_failed: bool,
    /// Connected peers whose latest heartbeat says that they are full.
    pub(crate) full_peers: BTreeSet<NodeId>,
    /// The verdict at the latest health tick, for checks that run for every range.
    pub(crate) was_cluster_full: bool,
    /// The driver's latest measurement.
    pub(crate) log_volume: Option<crate::api::event::VolumeSpace>,
    /// No node was above its threshold for eviction when `tier` last asked.
    pub(crate) has_room_for_recall: bool,
}

impl Space {
    /// The limit on a write's wait, if the cluster is full.
    pub(crate) fn full_wait_max(&self) -> Option<Duration> {
        self.was_cluster_full.then_some(FULL_WAIT_MAX)
    }
}
