//! Decides which nodes host each vnode, on the lease holder.
//!
//! A vnode keeps its members while they belong to the cluster, gains members while it is under-replicated,
//! and loses those that are draining. It gives up a member in a zone that holds half of them or more, as soon as a node
//! in another zone is steady. Any other move requires a rebalance, on request or automatically, which never undoes that.
//!
//! The plan is a function of the metadata and node liveness and is recomputed before each move, so repeating
//! the request resumes an interrupted rebalance. `members` carries out each move without reducing the number
//! of voters.
//!
//! - One vnode moves at a time, under the lease.
//! - An automatic rebalance starts only after the same plan has come up several times in a row, so a flapping
//!   node causes no moves.
//! - A pending ring change finishes first.
//! - Leaders are spread last, and without a request, because that copies nothing.

use metadata::cluster::{ChangeRing, Command, RingAction};
use placement::place::{self, Options};
use placement::rank::{Item, rank};
use placement::rebalance::{self, Change, Stabilization};
use placement::rules::Rules;
use placement::voters;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{FenceToken, Instant, NodeId, VnodeId};

use super::members;
use crate::api::config;
use crate::context::Context;
use crate::metadata::nodes::{self, NodeView};
use crate::metadata::{CLUSTER, placement_rules};
use crate::runtime::tags::control::ControlClusterProposal;

/// Used while this node leads the cluster Raft group.
#[derive(Debug, Default)]
pub(super) struct VnodePlacer {
    in_flight: bool,
    /// Set by an operator's request, or when an automatic plan has been stable for long enough.
    is_rebalancing: bool,
    stabilization: Stabilization,
    /// When the next automatic plan is computed.
    next_plan: Option<Instant>,
}

impl VnodePlacer {
    pub(super) fn start_rebalance(&mut self) {
        self.is_rebalancing = true;
    }

    /// Proposes the next change of a vnode's members, if this node holds the lease.
    pub(super) fn reconcile(&mut self, ctx: &mut Context, fence: Option<FenceToken>) {
        if fence.is_none() && !ctx.raft.leads(CLUSTER) {
            // An operator must repeat a rebalance request at the new holder.
            *self = Self { in_flight: self.in_flight, ..Self::default() };
        }
        let Some(fence) = fence.filter(|_| !self.in_flight) else { return };
        // Repair takes priority over the zones, and they over rebalancing.
        let next =
            next_placement(ctx).or_else(|| next_zone_move(ctx)).or_else(|| self.next_rebalance_move(ctx));
        let Some((vnode, nodes)) = next.or_else(|| next_leader_move(ctx)) else { return };
        let expected = ctx.meta.cluster().topology().map_or(0, |topology| topology.version);
        let change = ChangeRing { expected, fence, action: RingAction::SetPlacement { vnode, nodes } };
        self.in_flight = true;
        ctx.propose_cluster(&Command::ChangeRing(change), ControlClusterProposal::PlaceVnode);
    }

    pub(super) fn on_result(&mut self) {
        self.in_flight = false;
    }

    /// The next vnode to move, with its new members. Call only while holding the lease.
    fn next_rebalance_move(&mut self, ctx: &Context) -> Option<(VnodeId, Vec<NodeId>)> {
        self.plan_auto_rebalance(ctx);
        self.is_rebalancing |= are_vnodes_misplaced(ctx);
        if !self.is_rebalancing || ctx.meta.cluster().topology()?.pending.is_some() {
            return None;
        }
        let next = rebalance_plan(ctx).into_iter().next();
        self.is_rebalancing = next.is_some();
        next.map(|(change, nodes)| (change.vnode, nodes))
    }

    fn plan_auto_rebalance(&mut self, ctx: &Context) {
        let Some(config::Rebalance { interval, stabilization }) = ctx.rt.config.rebalance else { return };
        let now = ctx.rt.now;
        let next_plan = *self.next_plan.get_or_insert(now.plus(interval));
        if now < next_plan {
            return;
        }
        self.next_plan = Some(now.plus(interval));
        let plan: Vec<Change> = rebalance_plan(ctx).into_iter().map(|(change, _)| change).collect();
        if self.stabilization.tick(Some(&plan), stabilization) {
            self.is_rebalancing = true;
        }
    }
}

fn next_placement(ctx: &Context) -> Option<(VnodeId, Vec<NodeId>)> {
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let topology = ctx.meta.cluster().topology()?;
    topology.placements.iter().find_map(|(vnode, current)| {
        let repaired = choose_vnode_members(ctx, *vnode, current, &view);
        if repaired == *current {
            return None;
        }
        // The first member is the preferred leader, and rendezvous order leaves few leaders to move.
        let desired = rank(Item::Vnode(*vnode), &repaired);
        (!desired.is_empty() && desired != *current).then_some((*vnode, desired))
    })
}

/// The next vnode that can move one member to a zone with fewer of them, with its new members.
fn next_zone_move(ctx: &Context) -> Option<(VnodeId, Vec<NodeId>)> {
    let topology = ctx.meta.cluster().topology().filter(|topology| topology.pending.is_none())?;
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let zones = rules.domains.as_ref()?;
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let steady = members::steady_nodes(ctx, &view);
    let mut loads: SortedMap<NodeId, usize> = SortedMap::new();
    for node in topology.placements.values().flatten() {
        *loads.entry(*node).or_default() += 1;
    }
    let by_preference = |mut nodes: Vec<NodeId>| {
        nodes.shared_sort_by_key(|node| {
            (!view.eligible.contains(node), rules.cost(&[*node]), loads.get(node).copied())
        });
        nodes
    };
    let candidates = by_preference(steady.into_iter().filter(|node| rules.allows(*node)).collect());
    topology.placements.iter().find_map(|(vnode, current)| {
        let swap = voters::swap(&by_preference(current.clone()), &candidates, zones)?;
        Some((*vnode, swap.apply_to(current)))
    })
}

/// A transfer makes the vnode's groups find their coordinator again, so it waits until the members are final.
fn next_leader_move(ctx: &Context) -> Option<(VnodeId, Vec<NodeId>)> {
    let topology = ctx.meta.cluster().topology()?;
    if topology.pending.is_some() || !nodes::node_view(&ctx.rt, &ctx.meta).is_stable() {
        return None;
    }
    placement::leaders::next_move(&topology.placements)
}

/// Chooses a vnode's members given its `current` ones, which may be empty. With `vnode.max.skew` set, new
/// members come from nodes below the load cap, provided that there are enough of them.
pub(super) fn choose_vnode_members(
    ctx: &Context,
    vnode: VnodeId,
    current: &[NodeId],
    view: &NodeView,
) -> Vec<NodeId> {
    let rf = ctx.rt.config.settings().vnode_replicas.max(1);
    let item = Item::Vnode(vnode);
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let repair = |view: &NodeView| members::repair_members(item, current, view, rf, rules.domains.as_ref());
    let eligible = view.eligible.iter().copied().filter(|node| rules.allows(*node)).collect();
    let allowed = NodeView { eligible, ..view.clone() };
    // A quorum matters more than a constraint. Rebalancing corrects the placement later.
    let view = if allowed.eligible.len() < rf { view } else { &allowed };
    let unconstrained = repair(view);
    let Some(max_skew) = ctx.rt.config.settings().vnode_max_skew else { return unconstrained };
    let Some(topology) = ctx.meta.cluster().topology() else { return unconstrained };
    let mut loads: SortedMap<NodeId, usize> = SortedMap::new();
    let others = topology.placements.iter().filter(|(other, _)| **other != vnode);
    others.flat_map(|(_, nodes)| nodes).for_each(|node| *loads.entry(*node).or_default() += 1);
    let vnodes = topology.placements.len().max(1);
    let cap = placement::place::load_cap(vnodes, rf, view.eligible.len(), max_skew);
    let has_capacity =
        |node: &NodeId| current.contains(node) || loads.get(node).is_none_or(|load| *load < cap);
    let eligible = view.eligible.iter().copied().filter(has_capacity).collect();
    let within_cap = repair(&NodeView { eligible, ..view.clone() });
    let is_worse = within_cap.len() < unconstrained.len()
        || zone_excess(&rules, &within_cap) > zone_excess(&rules, &unconstrained);
    if is_worse { unconstrained } else { within_cap }
}

fn zone_excess(rules: &Rules, members: &[NodeId]) -> usize {
    rules.domains.as_ref().map_or(0, |zones| voters::excess(members, zones))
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
pub(crate) fn rebalance_plan(ctx: &Context) -> Vec<(Change, Vec<NodeId>)> {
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
