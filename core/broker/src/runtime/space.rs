//! Which nodes are out of disk space, so that any node can tell a producer that the cluster is full.
//! `replica`, `health` and the driver's measurements report it here.
//!
//! This only names the cause of a failed write and shortens its wait. Every write is still attempted, so
//! writes resume when space returns, and an outdated report blocks nothing.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{NodeId, SegmentId};

use crate::api::event::VolumeSpace;

/// How long a write waits on a full cluster, where no failover can help it.
const FULL_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The latest write to the log volume failed for lack of space. That expires unless a measurement confirms it.
    pub(crate) is_log_volume_full: bool,
    /// A job on the Raft volume ran out of space, and no I/O error has followed.
    pub(crate) was_raft_volume_full: bool,
    /// The Raft log has stopped accepting writes.
    pub(crate) has_raft_log_failed: bool,
    /// Connected peers whose latest heartbeat says that they are full.
    pub(crate) full_peers: SortedSet<NodeId>,
    /// The verdict at the latest health tick, for checks that run for every range.
    pub(crate) was_cluster_full: bool,
    /// The driver's latest measurement.
    pub(crate) log_volume: Option<VolumeSpace>,
    pub(crate) recall: RecallBudget,
}

impl Space {
    /// Whether the log volume has no space for records. The measurement covers a node that no write reaches, or
    /// whose appends still fit into preallocated files. The failed write covers a quota, which is not measured.
    pub(crate) fn lacks_log_space(&self) -> bool {
        self.is_log_volume_full || self.log_volume.is_some_and(VolumeSpace::is_full)
    }

    /// The limit on a write's wait, if the cluster is full.
    pub(crate) fn full_wait_max(&self) -> Option<Duration> {
        self.was_cluster_full.then_some(FULL_WAIT_MAX)
    }
}

/// Keeps the recalls that this node leads within the room that `tier` last measured.
#[derive(Debug, Default)]
pub(crate) struct RecallBudget {
    /// What the fullest node could take before its threshold for eviction.
    pub(crate) room: u64,
    /// The sizes of the segments that are being rebuilt.
    pub(crate) running: SortedMap<SegmentId, u64>,
    /// The size of those that were rebuilt since the measurement began.
    pub(crate) finished: u64,
}

impl RecallBudget {
    /// Each of the `nodes` may lead a recall, so each stops after its share of the room.
    pub(crate) fn allows(&self, bytes: u64, nodes: usize) -> bool {
        let taken = self.running.values().copied().fold(self.finished, u64::saturating_add);
        taken.saturating_add(bytes) <= self.room && taken.saturating_mul(nodes as u64) <= self.room
    }

    pub(crate) fn on_repair_ended(&mut self, segment: SegmentId) {
        self.finished = self.finished.saturating_add(self.running.remove(&segment).unwrap_or(0));
    }
}
