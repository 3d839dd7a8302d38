//! Decides what the automatic assignment of one range needs, and collects the changes of one step.
//!
//! A visit makes one change at most: the first assignment, or else other nodes, or else another leader. The changed row
//! is visited again.

use std::sync::Arc;

use metadata::machine::Version;
use metadata::vnode::{AutoAssignment, AutoChange, Vnode};
use placement::load::DiskUse;
use placement::plan::{self, Counts, Reason, Standing};
use placement::rules::{Cost, Rules};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::settings::TopicConfig;
use types::{NodeId, RangeId, RangeSeq, TopicId, VnodeId};

use super::backlog::Cause;
use crate::context::Context;
use crate::metadata::{Catalog, assignments, nodes, placement_rules};
use crate::runtime::scan::Visit;
use crate::write::placement::preferred_primary;

/// The topics that one step changes. Each is one proposal.
const PROPOSALS_MAX: usize = 64;
/// What a range that needs the planner, or changes, takes from a step's budget. Any other takes 1.
const PLAN_COST: usize = 8;
/// Counting this many of a topic's ranges takes 1 from the budget.
const COUNTED_PER_COST: usize = 64;

/// A change that is about to be proposed.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) change: AutoChange,
    /// `None` for a range's first assignment, which moves nothing.
    pub(super) reason: Option<Reason>,
    pub(super) cause: Cause,
}

/// What the visits of one step have found.
pub(super) struct Findings {
    pub(super) planned: SortedMap<TopicId, SortedMap<RangeSeq, Planned>>,
    /// With those changes booked.
    pub(super) cluster: plan::Cluster,
    /// The vnodes with a range that cannot be placed as well as it could with all nodes healthy.
    pub(super) waiting: SortedSet<VnodeId>,
    /// These are migrating, and would refuse a change, or have a replica that this node does not know yet.
    pub(super) deferred: SortedSet<TopicId>,
}

pub(super) struct Batch<'a> {
    ctx: &'a Context,
    /// The nodes whose segments fail over.
    lost: &'a SortedSet<NodeId>,
    are_returns_on: bool,
    /// That of the last topic. Most topics share their settings.
    goal: Option<Arc<Goal>>,
    counts: SortedMap<TopicId, Counts>,
    /// What the current visit has cost so far.
    cost: usize,
    found: Findings,
}

/// A topic's rules, and the best that the active nodes could do for it.
struct Goal {
    config: Arc<TopicConfig>,
    rules: Rules,
    width: usize,
    cost: Cost,
}

impl Goal {
    fn of(meta: &Catalog, config: Arc<TopicConfig>) -> Self {
        let rules = placement_rules::rules_of(meta, &config);
        let mut active: Vec<NodeId> = placement_rules::active_nodes(meta).collect();
        active.shared_sort_by_key(|node| rules.penalty(*node));
        let best = rules.choose(&active, config.replicas.value);
        Self { width: best.len(), cost: rules.cost(&best), config, rules }
    }

    /// Whether no change of the nodes' health or space could improve the list.
    fn is_met_by(&self, cluster: &plan::Cluster, replicas: &[NodeId]) -> bool {
        replicas.len() == self.width
            && !replicas.iter().any(|node| must_give_up(&cluster.node(*node)))
            && self.rules.cost(replicas) <= self.cost
    }
}

/// Whether the node loses the ranges that another can take.
pub(super) fn must_give_up(node: &plan::Node) -> bool {
    matches!(node.standing, Standing::Lost | Standing::Leaving)
        || node.is_full
        || node.load.disk.is_some_and(DiskUse::is_nearly_full)
}

/// The topic's vnode, if this node leads it and it has automatic assignments.
pub(super) fn led_vnode(ctx: &Context, topic: TopicId) -> Option<VnodeId> {
    let vnode = ctx.meta.owner_of(topic).filter(|vnode| ctx.raft.is_ready_leader(*vnode))?;
    (ctx.meta.vnode_state(vnode).version() >= Version::RELEASE_0_6).then_some(vnode)
}

impl<'a> Batch<'a> {
    pub(super) fn new(ctx: &'a Context, lost: &'a SortedSet<NodeId>, cluster: plan::Cluster) -> Self {
        let found = Findings {
            planned: SortedMap::new(),
            cluster,
            waiting: SortedSet::new(),
            deferred: SortedSet::new(),
        };
        let are_returns_on = assignments::rebalance_delay(&ctx.rt, &ctx.meta).is_some();
        Self { ctx, lost, are_returns_on, goal: None, counts: SortedMap::new(), cost: 0, found }
    }

    pub(super) fn finish(self) -> Findings {
        self.found
    }

    pub(super) fn visit(&mut self, range: RangeId, cause: Cause) -> Visit {
        let ctx = self.ctx;
        let Some(vnode) = led_vnode(ctx, range.topic) else { return Visit::Cost(1) };
        let state = ctx.meta.vnode_state(vnode);
        if !state.range(range).is_some_and(|row| row.is_leaf() && row.assignment.is_none()) {
            return Visit::Cost(1);
        }
        let in_use = match state.auto_assignment(range) {
            Some(row) => &row.replicas[..],
            None => state.segments_of(range).next_back().map_or(&[][..], |(_, newest)| &newest.replicas[..]),
        };
        if state.migration_of(range.topic).is_some()
            || in_use.iter().any(|node| nodes::is_yet_unknown(&ctx.rt, &ctx.meta, *node))
        {
            self.found.deferred.insert(range.topic);
            return Visit::Cost(1);
        }
        match self.found.planned.get(&range.topic) {
            Some(planned) if planned.contains_key(&range.seq) => return Visit::Cost(1),
            None if self.found.planned.len() >= PROPOSALS_MAX => return Visit::Again,
            _ => {}
        }
        self.cost = 1;
        let planned = match state.auto_assignment(range) {
            None => self.first_assignment(vnode, range),
            Some(row) if cause == Cause::Split && row.replicas.len() == 1 => {
                self.own_node(state, range, row).or_else(|| self.other_nodes(vnode, range, row))
            }
            Some(row) => {
                self.other_nodes(vnode, range, row).or_else(|| self.other_leader(state, range, row, cause))
            }
        };
        if let Some(planned) = planned {
            self.cost = self.cost.max(PLAN_COST);
            self.found
                .planned
                .entry(range.topic)
                .or_default()
                .insert(range.seq, Planned { cause, ..planned });
        }
        Visit::Cost(self.cost)
    }

    /// For a range from release 0.5, or one that was created without a layout. It stays where it is.
    fn first_assignment(&mut self, vnode: VnodeId, range: RangeId) -> Option<Planned> {
        let ctx = self.ctx;
        let goal = self.goal_of(range.topic);
        let state = ctx.meta.vnode_state(vnode);
        let present = present_nodes(ctx, state, range, &goal.rules);
        let topic =
            assignments::plan_topic(&ctx.rt, &ctx.meta, range.topic, &goal.rules, goal.config.replicas.value);
        let (cluster, counts) = self.prepare_to_plan(state, range.topic);
        let replicas = plan::extend(cluster, topic, counts, &present);
        let Some(&leader) = replicas.first() else {
            self.found.waiting.insert(vnode);
            return None;
        };
        // An open segment that is too narrow rolls. No other does.
        let is_urgent = replicas.len() > present.len() && state.active_segment(range).is_some();
        let change = AutoChange { expected: None, replicas, leader, is_urgent };
        Some(Planned { change, reason: None, cause: Cause::Changed })
    }

    /// Places half of a split range like a new one if its factor is one. The balancer never moves such a range, so the
    /// topic would stay on one node however often it split.
    fn own_node(&mut self, state: &Vnode, range: RangeId, row: &AutoAssignment) -> Option<Planned> {
        let goal = self.goal_of(range.topic);
        if goal.config.replicas.value != 1 {
            return None;
        }
        let topic = assignments::plan_topic(&self.ctx.rt, &self.ctx.meta, range.topic, &goal.rules, 1);
        let (cluster, counts) = self.prepare_to_plan(state, range.topic);
        counts.remove(&row.replicas);
        let replicas = plan::extend(cluster, topic, counts, &[]);
        let Some(&leader) = replicas.first() else {
            counts.add(&row.replicas);
            return None;
        };
        // Only now, so that the parent's node loses a tie.
        cluster.shift(&row.replicas, &[], plan::RangeLoad::default());
        if replicas == row.replicas {
            return None;
        }
        let change = AutoChange { expected: Some(row.clone()), replicas, leader, is_urgent: true };
        Some(Planned { change, reason: Some(Reason::Leaders), cause: Cause::Split })
    }

    fn other_nodes(&mut self, vnode: VnodeId, range: RangeId, row: &AutoAssignment) -> Option<Planned> {
        let ctx = self.ctx;
        let goal = self.goal_of(range.topic);
        if goal.is_met_by(&self.found.cluster, &row.replicas) {
            return None;
        }
        let topic =
            assignments::plan_topic(&ctx.rt, &ctx.meta, range.topic, &goal.rules, goal.config.replicas.value);
        let (cluster, counts) = self.prepare_to_plan(ctx.meta.vnode_state(vnode), range.topic);
        let stand_in = Some(row.leader).filter(|leader| *leader != row.preferred_leader());
        let repaired = plan::repair(cluster, topic, counts, &row.replicas, stand_in);
        let Some(plan::Repaired { replicas, reason }) = repaired else {
            self.found.waiting.insert(vnode);
            return None;
        };
        let leader = match stand_in {
            None => *replicas.first()?,
            // It goes on leading until the preferred leader, old or new, takes over by the rule for returns.
            Some(node) if replicas.contains(&node) => node,
            Some(_) => healthiest(ctx, &replicas)?,
        };
        let change = AutoChange { expected: Some(row.clone()), replicas, leader, is_urgent: true };
        Some(Planned { change, reason: Some(reason), cause: Cause::Changed })
    }

    fn other_leader(
        &self,
        state: &Vnode,
        range: RangeId,
        row: &AutoAssignment,
        cause: Cause,
    ) -> Option<Planned> {
        let ctx = self.ctx;
        let preferred = row.preferred_leader();
        let is_return = self.are_returns_on && nodes::is_settled(&ctx.rt, &ctx.meta, preferred);
        let leader = if is_return { preferred } else { self.acting_leader(state, range, row, cause)? };
        if leader == row.leader || !row.replicas.contains(&leader) {
            return None;
        }
        let replicas = row.replicas.clone();
        let change = AutoChange { expected: Some(row.clone()), replicas, leader, is_urgent: is_return };
        let reason = if leader == preferred { Reason::Return } else { Reason::StandIn };
        Some(Planned { change, reason: Some(reason), cause })
    }

    /// The node that leads the range, or is about to. `None` if that needs no record.
    fn acting_leader(
        &self,
        state: &Vnode,
        range: RangeId,
        row: &AutoAssignment,
        cause: Cause,
    ) -> Option<NodeId> {
        let open = state.active_segment(range);
        if let Some((id, segment)) = open
            && let Some(primary) = segment.replicas.first().filter(|node| !self.lost.contains(node))
        {
            // The primary of an older segment is about to give way.
            return (id.seq >= row.moves_below).then_some(*primary);
        }
        // While returns are on, a quiet range simply falls back to its leader as soon as that can lead again.
        let needs_record = open.is_some() || cause == Cause::Failover || !self.are_returns_on;
        let is_out = self.lost.contains(&row.leader) || self.ctx.rt.liveness.is_slow(row.leader);
        (needs_record && is_out).then(|| preferred_primary(self.ctx, range))
    }

    fn goal_of(&mut self, topic: TopicId) -> Arc<Goal> {
        let meta = &self.ctx.meta;
        let config = meta.config(topic);
        if let Some(goal) = self.goal.as_ref().filter(|goal| Arc::ptr_eq(&goal.config, &config)) {
            return Arc::clone(goal);
        }
        self.cost += PLAN_COST;
        Arc::clone(self.goal.insert(Arc::new(Goal::of(meta, config))))
    }

    /// Charges for a call of the planner, and returns what that books its change in.
    fn prepare_to_plan(&mut self, state: &Vnode, topic: TopicId) -> (&mut plan::Cluster, &mut Counts) {
        self.cost += PLAN_COST;
        if !self.counts.contains_key(&topic) {
            self.cost += state.leaf_count_of(topic) / COUNTED_PER_COST;
        }
        let counts = self.counts.entry(topic).or_insert_with(|| assignments::counts_of(state, topic));
        (&mut self.found.cluster, counts)
    }
}

/// The first of the replicas that is settled, or else the first that is up. The preferred leader may be neither.
fn healthiest(ctx: &Context, replicas: &[NodeId]) -> Option<NodeId> {
    replicas
        .iter()
        .copied()
        .min_by_key(|node| (!nodes::is_settled(&ctx.rt, &ctx.meta, *node), !ctx.rt.liveness.is_usable(*node)))
}

/// The nodes that a range without an assignment uses, with its leader first.
fn present_nodes(ctx: &Context, state: &Vnode, range: RangeId, rules: &Rules) -> Vec<NodeId> {
    let newest = state.segments_of(range).next_back().map(|(_, segment)| segment);
    let mut present = newest.map_or(Vec::new(), |segment| segment.replicas.clone());
    present.retain(|node| ctx.meta.cluster().node(*node).is_some());
    if state.active_segment(range).is_some() && !present.is_empty() {
        return present;
    }
    // Release 0.5 would open the next segment there. Its Metadata names the first node of a sealed segment instead, but
    // the upgrade's restarts have reordered those, so keeping them would leave some nodes without leaders.
    let next = preferred_primary(ctx, range);
    if present.is_empty() && rules.allows(next) {
        present.push(next);
    }
    present.shared_sort_by_key(|node| *node != next);
    present
}
