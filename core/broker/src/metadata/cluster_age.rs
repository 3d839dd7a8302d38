//! Tracks when the local cluster metadata, with its users and grants, was last known to be current.
//!
//! This needs no messages of its own. The leader renews its lease through the cluster Raft group every few
//! seconds, and a node that has applied a renewal has every change that was acknowledged before it.

use std::time::Duration;

use types::{Instant, WallTime};

use super::Metadata;
use crate::runtime::Runtime;

#[derive(Debug, Default)]
pub(super) struct ClusterAge {
    /// The latest renewal that this node has seen.
    renewed_at: WallTime,
    confirmed_at: Instant,
}

impl Metadata {
    /// Called on every tick. A node that catches up applies old renewals, so each counts from its own time.
    /// A wrong clock can at most make it count from now.
    pub(super) fn observe_lease_renewal(&mut self, rt: &Runtime) {
        let renewed_at = self.cluster().lease().renewed_at;
        if !self.may_be_stale() {
            self.confirm_cluster_metadata(rt.now);
        } else if std::mem::replace(&mut self.cluster_age.renewed_at, renewed_at) != renewed_at {
            let age_micros = rt.wall.0.saturating_sub(renewed_at.0).saturating_mul(1000);
            self.confirm_cluster_metadata(Instant(rt.now.0.saturating_sub(age_micros)));
        }
    }

    /// Records that the local cluster metadata has every change that was acknowledged before `at`.
    pub(crate) fn confirm_cluster_metadata(&mut self, at: Instant) {
        self.cluster_age.confirmed_at = self.cluster_age.confirmed_at.max(at);
    }

    /// The time since the latest confirmation.
    pub(crate) fn cluster_metadata_age(&self, now: Instant) -> Duration {
        now.since(self.cluster_age.confirmed_at)
    }
}
