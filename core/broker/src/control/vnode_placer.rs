//! Decides which nodes host each vnode, on the lease holder.
//!
//! A vnode keeps its members while they belong to the cluster, gains members while it is under-replicated,
//! and loses those that are draining. It gives up a member in a zone that holds half of them or more, as soon as a node
//! in another zone is steady. Any other move is `vnode_balancer`'s, which never undoes that.
//!
//! One placement changes at a time, under the lease. `members` carries out each change without reducing the number of
//! voters.

use metadata::cluster::{ChangeRing, Command, RingAction};
use metadata::machine::Version;
use placement::rank::{Item, rank};
use placement::rebalance::{Change, Stabilization};
use placement::rules::Rules;
use placement::vnodes::{self, Placements, Reason, Step};
use placement::voters;
use types::collections::{SharedSort, SortedMap};
use types::settings::{self, Source};
use types::{FenceToken, Instant, NodeId, VnodeId};

use super::survey::Survey;
use super::vnode_balancer::{self, Balancer};
use super::{members, release_0_5};
use crate::api::action::LogEvent;
use crate::api::config::Rebalance;
use crate::api::settings::HAS_VNODE_REPLICAS;
use crate::context::Context;
use crate::metadata::nodes::{self, NodeView};
use crate::metadata::{CLUSTER, Catalog, placement_rules};
use crate::runtime::ClusterResult;
use crate::runtime::tags::control::ControlClusterProposal;

/// Used while this node leads the cluster Raft group.
#[derive(Debug, Default)]
pub(super) struct VnodePlacer {
    in_flight: Option<Step>,
    balancer: Balancer,
    old: release_0_5::Rebalancer,
    /// What the last search for an urgent step rested on, if it found none.
    sound: Option<Basis>,
    #[cfg(test)]
    searches: usize,
}

/// Everything on which [`next_repair`] and [`next_zone_move`] depend. Reading it takes time in proportion to the nodes
/// plus the vnodes, and a search in proportion to their product.
#[derive(Debug, PartialEq, Eq)]
struct Basis {
    placements: Placements,
    is_ring_changing: bool,
    view: NodeView,
    steady: Vec<NodeId>,
    possible: Vec<NodeId>,
    rules: Rules,
    replicas: usize,
    max_skew: Option<usize>,
    has_automatic_size: bool,
    is_finalized: bool,
}

impl Basis {
    fn read(ctx: &Context) -> Option<Self> {
        let topology = ctx.meta.cluster().topology()?;
        let view = nodes::node_view(&ctx.rt, &ctx.meta);
        let rules = placement_rules::vnode_rules(&ctx.meta);
        let settings = ctx.rt.config.settings();
        Some(Self {
            placements: topology.placements.clone(),
            is_ring_changing: topology.pending.is_some(),
            steady: members::steady_nodes(ctx, &view),
            view,
            possible: possible_members(&ctx.meta, &rules),
            rules,
            replicas: settings.vnode_replicas,
            max_skew: settings.vnode_max_skew,
            has_automatic_size: has_automatic_size(ctx),
            is_finalized: is_finalized(&ctx.meta),
        })
    }
}

impl VnodePlacer {
    pub(super) fn start_rebalance(&mut self, meta: &Catalog) {
        if is_finalized(meta) { self.balancer.start_rebalance() } else { self.old.start_rebalance() }
    }

    pub(super) fn balancer(&self) -> &Balancer {
        &self.balancer
    }

    /// Proposes the next change of a vnode's members, if this node holds the lease.
    pub(super) fn reconcile(
        &mut self,
        ctx: &mut Context,
        fence: Option<FenceToken>,
        survey: &mut Survey,
        is_split_due: bool,
    ) {
        if fence.is_none() && !ctx.raft.leads(CLUSTER) {
            // An operator must repeat a rebalance request at the new holder.
            *self = Self { in_flight: self.in_flight.take(), ..Self::default() };
        }
        let Some(fence) = fence.filter(|_| self.in_flight.is_none()) else { return };
        let urgent = self.next_urgent_step(ctx);
        let next = if is_finalized(&ctx.meta) {
            self.balancer.observe(ctx, survey);
            urgent.or_else(|| self.balancer.next_step(ctx, survey, is_split_due))
        } else {
            urgent.or_else(|| self.old.next_step(ctx))
        };
        let Some(step) = next else { return };
        let expected = ctx.meta.cluster().topology().map_or(0, |topology| topology.version);
        let action = RingAction::SetPlacement { vnode: step.vnode, nodes: step.members.clone() };
        self.in_flight = Some(step);
        let change = ChangeRing { expected, fence, action };
        ctx.propose_cluster(&Command::ChangeRing(change), ControlClusterProposal::PlaceVnode);
    }

    /// Repair takes priority over the zones, and they over balancing.
    fn next_urgent_step(&mut self, ctx: &Context) -> Option<Step> {
        let basis = Basis::read(ctx)?;
        if self.sound.as_ref() == Some(&basis) {
            return None;
        }
        #[cfg(test)]
        {
            self.searches += 1;
        }
        let step = next_repair(ctx).or_else(|| next_zone_move(ctx));
        self.sound = step.is_none().then_some(basis);
        step
    }

    /// How often this lease holder has looked at every vnode for a step.
    #[cfg(test)]
    pub(super) fn searches(&self) -> usize {
        self.searches + self.balancer.searches
    }

    pub(super) fn on_result(&mut self, ctx: &mut Context, result: &ClusterResult) {
        let Some(step) = self.in_flight.take().filter(|_| result.is_ok()) else { return };
        if is_finalized(&ctx.meta) {
            self.balancer.on_placed(&step, ctx.rt.now);
        }
        let rows = step.members.iter().filter_map(|node| ctx.meta.cluster().node(*node));
        let members = Vec::from_iter(rows.map(|row| row.name.as_str())).join(",");
        ctx.log(LogEvent::VnodeMoved { vnode: step.vnode, members, reason: step.reason.as_str() });
    }
}

/// Looks at the plan at intervals, and says when it has stayed the same for long enough.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    stabilization: Stabilization,
    next_plan: Option<Instant>,
}

impl Pacing {
    pub(super) fn is_stable(
        &mut self,
        settings: Rebalance,
        now: Instant,
        plan: impl FnOnce() -> Vec<Change>,
    ) -> bool {
        let next_plan = *self.next_plan.get_or_insert(now.plus(settings.interval));
        if now < next_plan {
            return false;
        }
        self.next_plan = Some(now.plus(settings.interval));
        self.stabilization.tick(Some(&plan()), settings.stabilization)
    }
}

/// The changes of members that a rebalance would make.
pub(crate) fn rebalance_plan(ctx: &Context) -> Vec<Change> {
    if is_finalized(&ctx.meta) { vnode_balancer::rebalance_plan(ctx) } else { release_0_5::changes(ctx) }
}

/// Whether no node of release 0.5 can hold the lease any more, and undo what this one does.
pub(super) fn is_finalized(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6
}

/// Whether the cluster chooses between three members and five, because no operator has set their number.
pub(super) fn has_automatic_size(ctx: &Context) -> bool {
    let defaults = ctx.meta.defaults();
    is_finalized(&ctx.meta)
        && ctx.rt.config.settings().vnode_replicas == voters::SMALL_GROUP
        && defaults.get(settings::VNODE_REPLICAS).source == Source::Default
        && !defaults.environment.get(HAS_VNODE_REPLICAS).is_some_and(settings::is_true)
}

/// The active nodes that the rules allow, whether they are up or not.
pub(super) fn possible_members(meta: &Catalog, rules: &Rules) -> Vec<NodeId> {
    placement_rules::active_nodes(meta).filter(|node| rules.allows(*node)).collect()
}

/// The number of members that a vnode with `current` ones keeps. Only `vnode_balancer` raises it from three to five.
pub(super) fn vnode_size(ctx: &Context, current: &[NodeId], view: &NodeView) -> usize {
    if current.len() <= voters::SMALL_GROUP || !has_automatic_size(ctx) {
        return ctx.rt.config.settings().vnode_replicas.max(1);
    }
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let possible = possible_members(&ctx.meta, &rules);
    if possible.len() < voters::LARGE_GROUP {
        return voters::SMALL_GROUP;
    }
    let healthy: Vec<NodeId> = possible.iter().copied().filter(|node| view.eligible.contains(node)).collect();
    // No node counts as lost, because one that is down never lowers the number.
    let nodes = voters::Nodes { voters: current, members: &possible, healthy: &healthy, lost: &[] };
    voters::group_size(nodes, &rules.domains.unwrap_or_default())
}

fn next_repair(ctx: &Context) -> Option<Step> {
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let topology = ctx.meta.cluster().topology()?;
    topology.placements.iter().find_map(|(vnode, current)| {
        let mut members = choose_vnode_members(ctx, *vnode, current, &view);
        if members == *current {
            return None;
        }
        // The first member is the preferred leader. Rendezvous order leaves a new cluster few leaders to move, but
        // would undo their spread later.
        if current.len() < voters::SMALL_GROUP || !is_finalized(&ctx.meta) {
            members = rank(Item::Vnode(*vnode), &members);
        }
        let is_drain = current.iter().any(|node| view.draining.contains(node));
        let reason = if is_drain { Reason::Drain } else { Reason::Repair };
        (!members.is_empty() && members != *current).then_some(Step { vnode: *vnode, members, reason })
    })
}

/// The next vnode that can move one member to a zone with fewer of them, with its new members.
fn next_zone_move(ctx: &Context) -> Option<Step> {
    let topology = ctx.meta.cluster().topology().filter(|topology| topology.pending.is_none())?;
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let zones = rules.domains.as_ref()?;
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let steady = members::steady_nodes(ctx, &view);
    let loads = vnodes::memberships(&topology.placements);
    let by_preference = |mut nodes: Vec<NodeId>| {
        nodes.shared_sort_by_key(|node| {
            (!view.eligible.contains(node), rules.cost(&[*node]), loads.get(node).copied())
        });
        nodes
    };
    let candidates = by_preference(steady.into_iter().filter(|node| rules.allows(*node)).collect());
    topology.placements.iter().find_map(|(vnode, current)| {
        let swap = voters::swap(&by_preference(current.clone()), &candidates, zones)?;
        Some(Step { vnode: *vnode, members: swap.apply_to(current), reason: Reason::Zones })
    })
}

/// Chooses a vnode's members given its `current` ones, which may be empty. New members come from nodes below
/// the load cap, provided that there are enough of them.
pub(super) fn choose_vnode_members(
    ctx: &Context,
    vnode: VnodeId,
    current: &[NodeId],
    view: &NodeView,
) -> Vec<NodeId> {
    let rf = vnode_size(ctx, current, view);
    let mut current = current.to_vec();
    if current.len() > rf && is_finalized(&ctx.meta) {
        // A surplus is taken from the end.
        current.shared_sort_by_key(|node| !view.eligible.contains(node));
    }
    let current = &current[..];
    let item = Item::Vnode(vnode);
    let rules = placement_rules::vnode_rules(&ctx.meta);
    let repair = |view: &NodeView| members::repair_members(item, current, view, rf, rules.domains.as_ref());
    let eligible = view.eligible.iter().copied().filter(|node| rules.allows(*node)).collect();
    let allowed = NodeView { eligible, ..view.clone() };
    // A quorum matters more than a constraint. Rebalancing corrects the placement later.
    let view = if allowed.eligible.len() < rf { view } else { &allowed };
    let unconstrained = repair(view);
    let max_skew = if is_finalized(&ctx.meta) { Some(1) } else { ctx.rt.config.settings().vnode_max_skew };
    let Some(max_skew) = max_skew.filter(|_| unconstrained != current) else { return unconstrained };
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
    // A member that must leave stays while it has no successor, so the cap must not withhold the only one.
    let staying = |members: &[NodeId]| members.iter().filter(|node| view.keeps(**node)).count();
    let is_worse = within_cap.len() < unconstrained.len()
        || staying(&within_cap) < staying(&unconstrained)
        || zone_excess(&rules, &within_cap) > zone_excess(&rules, &unconstrained);
    if is_worse { unconstrained } else { within_cap }
}

pub(super) fn zone_excess(rules: &Rules, members: &[NodeId]) -> usize {
    rules.domains.as_ref().map_or(0, |zones| voters::excess(members, zones))
}
