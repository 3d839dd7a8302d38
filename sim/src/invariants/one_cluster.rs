//! ONE CLUSTER: new nodes with the same node list bootstrap exactly one cluster, and no node ever belongs to
//! two.
//!
//! The control plane rule is "two concurrent formations cannot both succeed". The check uses Raft logs,
//! because a cluster id that was only generated and persisted has committed nothing. Nodes with different
//! lists may form two clusters, which cannot be distinguished from an intended setup, but each must have a single
//! founder.

use types::ControlPlaneId;
use types::collections::SortedMap;

use super::{Violation, ensure};

/// The cluster of each node that has a Raft log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterTracker {
    cluster_of: SortedMap<usize, ControlPlaneId>,
    founders: SortedMap<ControlPlaneId, usize>,
}

impl ClusterTracker {
    /// Records that a node has a Raft log for `cluster`. `is_founder` is whether it generated the id.
    pub(crate) fn record(
        &mut self,
        node: usize,
        cluster: ControlPlaneId,
        is_founder: bool,
    ) -> Result<(), Violation> {
        let before = self.cluster_of.insert(node, cluster);
        ensure(before.is_none_or(|before| before == cluster), "ONE CLUSTER", || {
            format!("node {node} has a log of {before:?} but now belongs to {cluster}")
        })?;
        let other = if is_founder { self.founders.insert(cluster, node) } else { None };
        ensure(other.is_none_or(|other| other == node), "ONE CLUSTER", || {
            format!("nodes {other:?} and {node} both bootstrapped {cluster}")
        })
    }

    /// Returns the number of distinct clusters.
    #[must_use]
    pub(crate) fn clusters(&self) -> usize {
        self.cluster_of.values().collect::<types::collections::SortedSet<_>>().len()
    }

    /// Checks that at most one cluster exists. Applies when all nodes have the same node list.
    pub(crate) fn check_single_cluster(&self) -> Result<(), Violation> {
        ensure(self.clusters() <= 1, "ONE CLUSTER", || {
            format!("one node list produced several clusters: {:?}", self.cluster_of)
        })
    }
}
