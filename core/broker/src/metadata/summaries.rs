//! Totals for the whole cluster, which no node's own metadata has.
//!
//! Vnodes with a full local state are counted exactly. The others count as `admin::census` last saw them, so
//! the totals suit soft limits and balancing, and must never justify deleting anything.

use std::collections::BTreeMap;

use metadata::vnode::Vnode;
use types::{Codec, Instant, NodeId, VnodeId};

use super::Metadata;

/// The totals of one vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Summary {
    pub(crate) topics: u32,
    pub(crate) leaf_ranges: u32,
    /// Each node's segment replicas, and the bytes of the sealed ones.
    pub(crate) nodes: Vec<(NodeId, u64, u64)>,
}

impl From<&Vnode> for Summary {
    fn from(state: &Vnode) -> Self {
        let [topics, leaf_ranges] =
            [state.topic_count(), state.leaf_count()].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        Self { topics, leaf_ranges, nodes: state.node_totals().collect() }
    }
}

/// The latest summary of each vnode, and when it arrived.
pub(super) type Summaries = BTreeMap<VnodeId, (Instant, Summary)>;

impl Metadata {
    pub(crate) fn record_summaries(&mut self, new: BTreeMap<VnodeId, Summary>) {
        if !new.is_empty() {
            let mut all = std::mem::take(&mut self.summaries);
            all.extend(new.into_iter().map(|(vnode, summary)| (vnode, (self.now, summary))));
            all.retain(|vnode, _| !self.is_removed(*vnode));
            self.summaries = all;
        }
    }

    /// The vnodes that this node knows only by their summaries, each with the time of the latest.
    pub(crate) fn summarized_vnodes(&self) -> impl Iterator<Item = (VnodeId, Option<Instant>)> {
        let vnodes = self.ring_vnodes().into_iter().filter(|vnode| self.is_partial(*vnode));
        vnodes.map(|vnode| (vnode, self.summaries.get(&vnode).map(|(at, _)| *at)))
    }

    fn remote_summary(&self, vnode: VnodeId) -> Option<&Summary> {
        self.summaries.get(&vnode).filter(|_| self.is_partial(vnode)).map(|(_, summary)| summary)
    }

    pub(crate) fn vnode_topic_count(&self, vnode: VnodeId) -> usize {
        let local = self.vnode_state(vnode).topic_count();
        self.remote_summary(vnode).map_or(local, |summary| local.max(summary.topics as usize))
    }

    /// Topics that are being copied to another vnode count twice.
    pub(crate) fn cluster_topic_count(&self) -> usize {
        self.all_vnodes().into_iter().map(|vnode| self.vnode_topic_count(vnode)).sum()
    }

    pub(crate) fn cluster_leaf_count(&self) -> usize {
        let count = |vnode| {
            let local = self.vnode_state(vnode).leaf_count();
            self.remote_summary(vnode).map_or(local, |summary| local.max(summary.leaf_ranges as usize))
        };
        self.all_vnodes().into_iter().map(count).sum()
    }

    /// Each node's segment replicas and sealed bytes in the included vnodes.
    pub(crate) fn node_totals(&self, include: impl Fn(VnodeId) -> bool) -> BTreeMap<NodeId, (u64, u64)> {
        let mut totals: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
        let mut add = |(node, replicas, bytes): (NodeId, u64, u64)| {
            let total = totals.entry(node).or_default();
            *total = (total.0.saturating_add(replicas), total.1.saturating_add(bytes));
        };
        for vnode in self.all_vnodes().into_iter().filter(|vnode| include(*vnode)) {
            match self.remote_summary(vnode) {
                Some(summary) => summary.nodes.iter().copied().for_each(&mut add),
                None => self.vnode_state(vnode).node_totals().for_each(&mut add),
            }
        }
        totals
    }
}
