//! Totals for the whole cluster, which no node's own metadata has.
//!
//! Vnodes with a full local state are counted exactly. The others count as `admin::census` last saw them, so
//! the totals suit soft limits and balancing, and must never justify deleting anything.

use metadata::vnode::{Footprint, Vnode};
use types::collections::SortedMap;
use types::{Codec, Instant, NodeId, VnodeId};

use super::catalog::Catalog;

/// The totals of one vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Summary {
    pub(crate) topics: u32,
    pub(crate) leaf_ranges: u32,
    /// Unlike those counts, this includes the trash.
    pub(crate) footprint: Footprint,
    /// Each node's segment replicas, and the bytes of the sealed ones.
    pub(crate) nodes: Vec<(NodeId, u64, u64)>,
    pub(crate) is_reassigning: bool,
}

impl From<&Vnode> for Summary {
    fn from(state: &Vnode) -> Self {
        let [topics, leaf_ranges] =
            [state.topic_count(), state.leaf_count()].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        Self {
            topics,
            leaf_ranges,
            footprint: state.footprint(),
            nodes: state.node_totals().collect(),
            is_reassigning: state.reassignment_count() > 0,
        }
    }
}

/// The latest summary of each vnode, and when it arrived.
#[derive(Debug, Default)]
pub(crate) struct Summaries(SortedMap<VnodeId, (Instant, Summary)>);

impl Summaries {
    pub(crate) fn record(&mut self, meta: &Catalog, now: Instant, new: SortedMap<VnodeId, Summary>) {
        if !new.is_empty() {
            self.0.extend(new.into_iter().map(|(vnode, summary)| (vnode, (now, summary))));
            self.0.retain(|vnode, _| !meta.is_removed(*vnode));
        }
    }

    /// The vnodes that this node knows only by their summaries, each with the time of the latest.
    pub(crate) fn summarized_vnodes(
        &self,
        meta: &Catalog,
    ) -> impl Iterator<Item = (VnodeId, Option<Instant>)> {
        let vnodes = meta.ring_vnodes().into_iter().filter(|vnode| meta.is_partial(*vnode));
        vnodes.map(|vnode| (vnode, self.0.get(&vnode).map(|(at, _)| *at)))
    }

    fn remote_summary(&self, meta: &Catalog, vnode: VnodeId) -> Option<&Summary> {
        self.0.get(&vnode).filter(|_| meta.is_partial(vnode)).map(|(_, summary)| summary)
    }

    pub(crate) fn is_reassigning(&self, meta: &Catalog, vnode: VnodeId) -> bool {
        meta.vnode_state(vnode).reassignment_count() > 0
            || self.remote_summary(meta, vnode).is_some_and(|summary| summary.is_reassigning)
    }

    pub(crate) fn vnode_topic_count(&self, meta: &Catalog, vnode: VnodeId) -> usize {
        let local = meta.vnode_state(vnode).topic_count();
        self.remote_summary(meta, vnode).map_or(local, |summary| local.max(summary.topics as usize))
    }

    /// Topics that are being copied to another vnode count twice.
    pub(crate) fn cluster_topic_count(&self, meta: &Catalog) -> usize {
        meta.all_vnodes().into_iter().map(|vnode| self.vnode_topic_count(meta, vnode)).sum()
    }

    pub(crate) fn cluster_leaf_count(&self, meta: &Catalog) -> usize {
        let count = |vnode| {
            let local = meta.vnode_state(vnode).leaf_count();
            self.remote_summary(meta, vnode).map_or(local, |summary| local.max(summary.leaf_ranges as usize))
        };
        meta.all_vnodes().into_iter().map(count).sum()
    }

    pub(crate) fn vnode_footprint(&self, meta: &Catalog, vnode: VnodeId) -> Footprint {
        let local = meta.vnode_state(vnode).footprint();
        let remote = self.remote_summary(meta, vnode).map_or(local, |summary| summary.footprint);
        Footprint { topics: local.topics.max(remote.topics), ranges: local.ranges.max(remote.ranges) }
    }

    pub(crate) fn cluster_footprint(&self, meta: &Catalog) -> Footprint {
        let footprints = meta.all_vnodes().into_iter().map(|vnode| self.vnode_footprint(meta, vnode));
        footprints.fold(Footprint::default(), Footprint::plus)
    }

    /// Each node's segment replicas and sealed bytes in the included vnodes.
    pub(crate) fn node_totals(
        &self,
        meta: &Catalog,
        include: impl Fn(VnodeId) -> bool,
    ) -> SortedMap<NodeId, (u64, u64)> {
        let mut totals: SortedMap<NodeId, (u64, u64)> = SortedMap::new();
        let mut add = |(node, replicas, bytes): (NodeId, u64, u64)| {
            let total = totals.entry(node).or_default();
            *total = (total.0.saturating_add(replicas), total.1.saturating_add(bytes));
        };
        for vnode in meta.all_vnodes().into_iter().filter(|vnode| include(*vnode)) {
            match self.remote_summary(meta, vnode) {
                Some(summary) => summary.nodes.iter().copied().for_each(&mut add),
                None => meta.vnode_state(vnode).node_totals().for_each(&mut add),
            }
        }
        totals
    }
}
