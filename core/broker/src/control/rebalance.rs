//! Metadata rebalancing: moves vnode members to their ideal placement, on request or automatically.
//!
//! The plan is a function of the metadata and node liveness and is recomputed before each move, so repeating
//! the request resumes an interrupted rebalance. `members` carries out each move without reducing the number
//! of voters.
//!
//! - One vnode moves at a time, under the lease.
//! - An automatic rebalance starts only after the same plan has come up several times in a row, so a flapping
//!   node causes no moves.
//! - A pending ring change finishes first.

use std::collections::{BTreeMap, BTreeSet};

use placement::place::{self, Options};
use placement::rank::Item;
use placement::rebalance::{self, Change, Stabilization};
use placement::rules::Rules;
use types::{FenceToken, Instant, NodeId, VnodeId};
use wire::Reason;
use wire::response::{Rebalancing, VnodeMove};

use crate::api::action::Reply;
use crate::api::config;
use crate::metadata::CLUSTER;
use crate::node::Node;

/// Size of a reply excluding its moves, allowing for the longest reason string.
const REPLY_OVERHEAD_BYTES: usize = 128;

/// Rebalance state, used while this node leads the cluster Raft group.
#[derive(Debug, Default)]
pub(super) struct Rebalance {
    /// Set by an operator's request, or when an automatic plan has been stable for long enough.
    is_active: bool,
    stabilization: Stabilization,
    /// When the next automatic plan is computed.
    tick_at: Option<Instant>,
}

impl Node {
    /// The moves from the current placement to the ideal one. Empty if no placement is possible.
    fn rebalance_plan(&self) -> Vec<(Change, Vec<NodeId>)> {
        let Some(topology) = self.ctx.meta.cluster().topology() else { return Vec::new() };
        let (rules, rf) = (self.ctx.vnode_rules(), self.ctx.config.vnode_replicas.max(1));
        let candidates = self.node_view().eligible;
        let eligible = best_nodes(&rules, &candidates, rf);
        let items: Vec<Item> = topology.ring.iter().map(|(vnode, _)| Item::Vnode(vnode)).collect();
        let options = Options { spread: rules.domains.as_ref(), min_domains: None };
        let skew = self.ctx.config.placement.max_skew;
        let Ok(placed) = place::place_all(&items, &eligible, rf, options, skew) else { return Vec::new() };
        let meet_rules = |(item, mut nodes): (Item, Vec<NodeId>)| {
            while rules.cost(&nodes).is_violation()
                && let Some(better) = rules.improve(item, &nodes, &candidates)
            {
                nodes = better;
            }
            nodes
        };
        let desired: Vec<(VnodeId, Vec<NodeId>)> =
            topology.ring.iter().map(|(vnode, _)| vnode).zip(placed.into_iter().map(meet_rules)).collect();
        let current: &BTreeMap<VnodeId, Vec<NodeId>> = &topology.placements;
        let plan = rebalance::plan(current, &desired, rf);
        let with_nodes = |change: Change| {
            let (_, nodes) = desired.iter().find(|(vnode, _)| *vnode == change.vnode)?;
            Some((change, nodes.clone()))
        };
        plan.into_iter().filter_map(with_nodes).collect()
    }

    /// Returns the plan and, unless this is a dry run, starts it.
    pub(crate) fn rebalance(&mut self, dry_run: bool) -> Result<Reply, Reason> {
        if self.ctx.meta.cluster().topology().is_none() {
            return Err(Reason::NoRing);
        }
        let refused = (!self.ctx.meta.leads(CLUSTER)).then_some(Reason::NotLeaseHolder);
        if let (Some(reason), false) = (refused, dry_run) {
            return Err(reason);
        }
        let plan = self.rebalance_plan();
        if !dry_run && !plan.is_empty() {
            self.control.rebalance.is_active = true;
            self.control.reconcile_at = Some(self.ctx.now);
        }
        let to_move = |(Change { vnode, add, remove }, _): &(Change, Vec<NodeId>)| VnodeMove {
            vnode: *vnode,
            add: add.clone(),
            remove: remove.clone(),
        };
        let mut budget = self.ctx.config.frame_bytes_max.saturating_sub(REPLY_OVERHEAD_BYTES);
        let fits = |vnode_move: &VnodeMove| {
            let left = budget.checked_sub(vnode_move.encoded_len());
            budget = left.unwrap_or_default();
            left.is_some()
        };
        Ok(Reply::Rebalancing(Rebalancing {
            move_count: u32::try_from(plan.len()).unwrap_or(u32::MAX),
            moves: plan.iter().map(to_move).take_while(fits).collect(),
            refusal: refused.map(|reason| bytes::Bytes::from_static(reason.as_str().as_bytes())),
        }))
    }

    /// The next vnode to move, with its new members. Call only while holding the lease.
    pub(super) fn next_rebalance_move(&mut self) -> Option<(VnodeId, Vec<NodeId>)> {
        self.tick_auto_rebalance();
        self.control.rebalance.is_active |= self.are_vnodes_misplaced();
        if !self.control.rebalance.is_active || self.ctx.meta.cluster().topology()?.pending.is_some() {
            return None;
        }
        let next = self.rebalance_plan().into_iter().next();
        self.control.rebalance.is_active = next.is_some();
        next.map(|(change, nodes)| (change.vnode, nodes))
    }

    /// Whether vnodes should move without an operator's request: they break a rule, or a node of a new cluster
    /// has none yet. Never while a node is unavailable.
    fn are_vnodes_misplaced(&self) -> bool {
        let (config, view) = (&self.ctx.config, self.node_view());
        let Some((initial_nodes, ring)) =
            config.placement.initial_nodes.zip(self.ctx.meta.cluster().topology())
        else {
            return false;
        };
        if view.eligible != view.members || !view.draining.is_empty() {
            return false;
        }
        let (rules, rf) = (self.ctx.vnode_rules(), config.vnode_replicas.max(1));
        let mut loads: BTreeMap<NodeId, usize> =
            best_nodes(&rules, &view.eligible, rf).into_iter().map(|node| (node, 0)).collect();
        for node in ring.placements.values().flatten() {
            loads.entry(*node).and_modify(|load| *load += 1);
        }
        let most = loads.values().copied().max().unwrap_or(0);
        let is_new = view.members.len() <= initial_nodes || self.ctx.meta.topic_count() == 0;
        let can_improve = |(vnode, nodes): (&VnodeId, &Vec<NodeId>)| {
            rules.cost(nodes).is_violation()
                && rules.improve(Item::Vnode(*vnode), nodes, &view.eligible).is_some()
        };
        let cap = |skew| place::load_cap(ring.placements.len(), rf, loads.len(), skew);
        (is_new && most > 1 && loads.values().any(|load| *load == 0))
            || config.placement.max_skew.is_some_and(|skew| most > cap(skew))
            || ring.placements.iter().any(can_improve)
    }

    fn tick_auto_rebalance(&mut self) {
        let Some(config::Rebalance { interval, stabilization }) = self.ctx.config.rebalance else { return };
        let now = self.ctx.now;
        let tick_at = *self.control.rebalance.tick_at.get_or_insert(now.plus(interval));
        if now < tick_at {
            return;
        }
        self.control.rebalance.tick_at = Some(now.plus(interval));
        let plan: Vec<Change> = self.rebalance_plan().into_iter().map(|(change, _)| change).collect();
        if self.control.rebalance.stabilization.tick(Some(&plan), stabilization) {
            self.control.rebalance.is_active = true;
        }
    }

    /// Clears the state once this node has neither the lease nor the leadership. An operator must repeat the
    /// request at the new holder.
    pub(super) fn reset_rebalance_if_deposed(&mut self, fence: Option<FenceToken>) {
        if fence.is_none() && !self.ctx.meta.leads(CLUSTER) {
            self.control.rebalance = Rebalance::default();
        }
    }
}

/// The `rf` nodes that best meet the constraints, and all that meet them equally well.
fn best_nodes(rules: &Rules, nodes: &BTreeSet<NodeId>, rf: usize) -> Vec<NodeId> {
    let mut best: Vec<NodeId> = nodes.iter().copied().collect();
    best.sort_by_key(|node| rules.cost(&[*node]));
    let worst = best.get(rf - 1).map(|node| rules.cost(&[*node]));
    best.retain(|node| worst.is_none_or(|worst| rules.cost(&[*node]) <= worst));
    best
}
