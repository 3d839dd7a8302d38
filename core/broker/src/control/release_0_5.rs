//! Rebalances the vnodes as release 0.5 does, until the cluster is finalized. The next release deletes this module.
//!
//! Members move on request, or once the same plan has come up several times in a row. The plan is computed again
//! before each move, so repeating the request resumes an interrupted rebalance. Leaders are spread last.

use placement::place::{self, Options};
use placement::rank::{Item, rank};
use placement::rebalance::{self, Change};
use placement::rules::Rules;
use placement::vnodes::{Reason, Step};
use placement::voters;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{NodeId, VnodeId};

use super::vnode_placer::{Pacing, zone_excess};
use crate::context::Context;
use crate::metadata::{nodes, placement_rules};

#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    /// Set by an operator's request, or when an automatic plan has been stable for long enough.
    is_rebalancing: bool,
    pacing: Pacing,
}

impl Rebalancer {
    pub(super) fn start_rebalance(&mut self) {
        self.is_rebalancing = true;
    }

    pub(super) fn next_step(&mut self, ctx: &Context) -> Option<Step> {
        if let Some((vnode, members)) = self.next_rebalance_move(ctx) {
            return Some(Step { vnode, members, reason: Reason::Members });
        }
        let (vnode, members) = next_leader_move(ctx)?;
        Some(Step { vnode, members, reason: Reason::Leaders })
    }

    fn next_rebalance_move(&mut self, ctx: &Context) -> Option<(VnodeId, Vec<NodeId>)> {
        let config = &ctx.rt.config;
        if config.auto_rebalance == Some(true) {
            let settings = config.rebalance.unwrap_or_default();
            self.is_rebalancing |= self.pacing.is_stable(settings, ctx.rt.now, || changes(ctx));
        }
        self.is_rebalancing |= are_vnodes_misplaced(ctx);
        if !self.is_rebalancing || ctx.meta.cluster().topology()?.pending.is_some() {
            return None;
        }
        let next = rebalance_plan(ctx).into_iter().next();
        self.is_rebalancing = next.is_some();
        next.map(|(change, nodes)| (change.vnode, nodes))
    }
}

pub(super) fn changes(ctx: &Context) -> Vec<Change> {
    rebalance_plan(ctx).into_iter().map(|(change, _)| change).collect()
}

/// A transfer makes the vnode's groups find their coordinator again, so it waits until the members are final.
fn next_leader_move(ctx: &Context) -> Option<(VnodeId, Vec<NodeId>)> {
    let topology = ctx.meta.cluster().topology()?;
    if topology.pending.is_some() || !nodes::node_view(&ctx.rt, &ctx.meta).is_stable() {
        return None;
    }
    placement::leaders::next_move(&topology.placements)
}

/// Spreads `members` as far as the allowed `candidates` permit. Zones matter more than load and soft constraints.
fn spread_over_zones(
    rules: &Rules,
    item: Item,
    mut members: Vec<NodeId>,
    candidates: &SortedSet<NodeId>,
) -> Vec<NodeId> {
    let Some(zones) = &rules.domains else { return members };
    let allowed: Vec<NodeId> = candidates.iter().copied().filter(|node| rules.allows(*node)).collect();
    let mut ranked = rank(item, &allowed);
    ranked.shared_sort_by_key(|node| rules.penalty(*node));
    while let Some(swap) = voters::swap(&members, &ranked, zones) {
        members = swap.apply_to(&members);
    }
    members
}

/// The moves from the current placement to the ideal one. Empty if no placement is possible.
fn rebalance_plan(ctx: &Context) -> Vec<(Change, Vec<NodeId>)> {
    let Some(topology) = ctx.meta.cluster().topology() else { return Vec::new() };
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let rf = ctx.rt.config.settings().vnode_replicas.max(1);
    let candidates = nodes::node_view(&ctx.rt, &ctx.meta).eligible;
    let eligible = best_nodes(&rules, &candidates, rf);
    let items: Vec<Item> = topology.ring.iter().map(|(vnode, _)| Item::Vnode(vnode)).collect();
    let options = Options { spread: rules.domains.as_ref(), min_domains: None };
    let skew = ctx.rt.config.settings().vnode_max_skew;
    let Ok(placed) = place::place_all(&items, &eligible, rf, options, skew) else { return Vec::new() };
    let meet_rules = |(item, mut nodes): (Item, Vec<NodeId>)| {
        while rules.cost(&nodes).is_violation()
            && let Some(better) = rules.improve(item, &nodes, &candidates)
        {
            nodes = better;
        }
        spread_over_zones(&rules, item, nodes, &candidates)
    };
    let mut desired: Vec<(VnodeId, Vec<NodeId>)> =
        topology.ring.iter().map(|(vnode, _)| vnode).zip(placed.into_iter().map(meet_rules)).collect();
    let current: &SortedMap<VnodeId, Vec<NodeId>> = &topology.placements;
    // While a zone is down, its members are no candidates. Only a hard rule may take their votes away.
    desired.retain(|(vnode, nodes)| {
        current.get(vnode).is_none_or(|members| {
            zone_excess(&rules, nodes) <= zone_excess(&rules, members) || rules.cost(members).excluded > 0
        })
    });
    let plan = rebalance::plan(current, &desired, rf);
    let with_nodes = |change: Change| {
        let (_, nodes) = desired.iter().find(|(vnode, _)| *vnode == change.vnode)?;
        Some((change, nodes.clone()))
    };
    plan.into_iter().filter_map(with_nodes).collect()
}

/// Whether vnodes should move without an operator's request: they break a rule, or a node of a new cluster
/// has none yet. Never while a node is unavailable.
fn are_vnodes_misplaced(ctx: &Context) -> bool {
    let config = &ctx.rt.config;
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let Some((initial_nodes, ring)) = config.initial_nodes.zip(ctx.meta.cluster().topology()) else {
        return false;
    };
    if !view.is_stable() {
        return false;
    }
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let rf = config.settings().vnode_replicas.max(1);
    let mut loads: SortedMap<NodeId, usize> =
        best_nodes(&rules, &view.eligible, rf).into_iter().map(|node| (node, 0)).collect();
    for node in ring.placements.values().flatten() {
        loads.entry(*node).and_modify(|load| *load += 1);
    }
    let most = loads.values().copied().max().unwrap_or(0);
    let is_new = view.members.len() <= initial_nodes || ctx.summaries.cluster_topic_count(&ctx.meta) == 0;
    let can_improve = |(vnode, nodes): (&VnodeId, &Vec<NodeId>)| {
        rules.cost(nodes).is_violation()
            && rules.improve(Item::Vnode(*vnode), nodes, &view.eligible).is_some()
    };
    let cap = |skew| place::load_cap(ring.placements.len(), rf, loads.len(), skew);
    (is_new && most > 1 && loads.values().any(|load| *load == 0))
        || config.settings().vnode_max_skew.is_some_and(|skew| most > cap(skew))
        || ring.placements.iter().any(can_improve)
}

/// The `rf` nodes that best meet the constraints, and all that meet them equally well.
fn best_nodes(rules: &Rules, nodes: &SortedSet<NodeId>, rf: usize) -> Vec<NodeId> {
    let mut best: Vec<NodeId> = nodes.iter().copied().collect();
    best.shared_sort_by_key(|node| rules.cost(&[*node]));
    let worst = best.get(rf - 1).map(|node| rules.cost(&[*node]));
    best.retain(|node| worst.is_none_or(|worst| rules.cost(&[*node]) <= worst));
    best
}
