//! Places the segments of a range that has an automatic assignment.
//!
//! The listed nodes are used as they are while they can be. Zones and soft rules choose only the stand-ins, and the
//! nodes to leave out of a list that is too long. Every reason to roll compares a segment with the one that would
//! follow it, so no roll calls for another.

use metadata::vnode::AutoAssignment;
use placement::load::DiskUse;
use placement::rank::rank;
use placement::rules::{Cost, Rules};
use types::collections::SharedSort;
use types::{NodeId, RangeId, SegmentId, TopicId, quorum};

use super::{able_primaries, acceptable_set, draining_followers, eligible_nodes, fallback_nodes, range_item};
use crate::api::event::VolumeSpace;
use crate::context::Context;
use crate::metadata::{assignments, nodes, placement_rules, redundancy};

/// From this many thousandths of a volume on, its measurement confirms that it is full.
const CONFIRMED_FULL: u64 = 990;

/// Whether `node` would refuse a segment's records.
///
/// After a failed write, a node calls itself full until another succeeds. That alone must not keep all writes away.
pub(in crate::write) fn lacks_space(ctx: &Context, node: NodeId) -> bool {
    if node == ctx.rt.config.node && ctx.rt.space.log_volume.is_some_and(VolumeSpace::is_full) {
        return true;
    }
    nodes::is_full(&ctx.rt, node)
        && ctx.rt.loads.of(node).disk.is_some_and(|disk| disk.thousandths() >= CONFIRMED_FULL)
}

fn is_nearly_full(ctx: &Context, node: NodeId) -> bool {
    ctx.rt.loads.of(node).disk.is_some_and(DiskUse::is_nearly_full)
}

/// An operator has just moved partitions away from such a node, and may be about to destroy it.
fn is_held(ctx: &Context, node: NodeId) -> bool {
    ctx.rt.loads.held.contains(&node)
}

/// The nodes that could open a segment of the topic. Full ones count only if there are no others.
pub(super) fn able_leaders(ctx: &Context, topic: TopicId) -> Vec<NodeId> {
    let mut able = able_primaries(ctx, topic);
    if !able.iter().all(|node| lacks_space(ctx, *node)) {
        able.retain(|node| !lacks_space(ctx, *node));
    }
    able
}

/// The assignment's leader, or else the first of its nodes that can lead, or else a stand-in.
pub(super) fn primary(ctx: &Context, range: RangeId, assignment: &AutoAssignment) -> NodeId {
    let able = able_leaders(ctx, range.topic);
    let listed = assignment.replicas.iter().copied().filter(|node| able.contains(node));
    if let Some(node) = listed.min_by_key(|node| assignment.rank(*node)) {
        return node;
    }
    let rules = placement_rules::segment_rules(&ctx.meta, range.topic);
    let stand_ins = rank(range_item(range), &able).into_iter();
    let best =
        stand_ins.min_by_key(|node| (is_nearly_full(ctx, *node), rules.penalty(*node), is_held(ctx, *node)));
    best.unwrap_or(ctx.rt.config.node)
}

/// The assignment's leader, if that is another node and could open the next segment.
pub(in crate::write) fn successor(
    ctx: &Context,
    range: RangeId,
    assignment: &AutoAssignment,
) -> Option<NodeId> {
    let leader = assignment.leader;
    (leader != ctx.rt.config.node && able_leaders(ctx, range.topic).contains(&leader)).then_some(leader)
}

/// A replica set that is being chosen.
struct Choice<'a> {
    ctx: &'a Context,
    assignment: &'a AutoAssignment,
    rules: &'a Rules,
    set: Vec<NodeId>,
}

impl Choice<'_> {
    /// Adds the best of `candidates` until the set has `width` nodes. Among equals, the earlier one wins.
    fn fill(&mut self, width: usize, candidates: &[NodeId]) {
        while self.set.len() < width {
            let unused = candidates.iter().copied().filter(|node| !self.set.contains(node));
            let Some(best) = unused.min_by_key(|node| self.drawbacks(*node)) else { return };
            self.set.push(best);
        }
    }

    fn drawbacks(&self, node: NodeId) -> Drawbacks {
        let is_stand_in = !self.assignment.replicas.contains(&node);
        Drawbacks {
            is_nearly_full: is_stand_in && is_nearly_full(self.ctx, node),
            cost: self.rules.cost(&[&self.set[..], &[node]].concat()),
            is_held: is_stand_in && is_held(self.ctx, node),
            is_slow: self.ctx.rt.liveness.is_slow(node),
            is_stand_in,
        }
    }
}

/// What speaks against adding a node to a set. Earlier fields matter more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_nearly_full: bool,
    cost: Cost,
    is_held: bool,
    is_slow: bool,
    is_stand_in: bool,
}

/// Chooses a replica set with this node first, or `None` if the topic's hard rules cannot be met.
pub(crate) fn choose_replicas(
    ctx: &Context,
    range: RangeId,
    assignment: &AutoAssignment,
) -> Option<Vec<NodeId>> {
    let local = ctx.rt.config.node;
    let rules = placement_rules::segment_rules(&ctx.meta, range.topic);
    if !rules.allows(local) {
        return None;
    }
    let factor = placement_rules::replication_factor(&ctx.meta, range);
    let is_follower = |node: &NodeId| *node != local && rules.allows(*node);
    // The hash spreads a lost node's ranges over all the others.
    let mut eligible = rank(range_item(range), &eligible_nodes(ctx));
    eligible.retain(is_follower);
    eligible.shared_sort_by_key(|node| assignment.rank(*node));
    let (full, roomy): (Vec<_>, Vec<_>) = eligible.into_iter().partition(|node| lacks_space(ctx, *node));

    let mut set = vec![local];
    set.extend(
        assignment.replicas.iter().filter(|node| roomy.contains(node) && !ctx.rt.liveness.is_slow(**node)),
    );
    if set.len() > factor {
        set = rules.choose(&set, factor);
    }
    let mut choice = Choice { ctx, assignment, rules: &rules, set };
    choice.fill(factor, &roomy);
    let mut draining = draining_followers(ctx, range);
    draining.retain(is_follower);
    choice.fill(assignments::width_min(&ctx.meta, range), &draining);

    // A node that failed recently, or is said to be full, is better than too few replicas.
    let majority = quorum::ack_count(factor);
    let needed = majority.max(redundancy::in_sync_min_of_appends(&ctx.meta, range)).min(factor);
    let mut avoided = fallback_nodes(ctx);
    avoided.retain(is_follower);
    let avoided_with_space: Vec<_> =
        avoided.iter().copied().filter(|node| !nodes::is_full(&ctx.rt, *node)).collect();
    choice.fill(needed, &avoided_with_space);
    choice.fill(needed, &full);
    choice.fill(majority, &avoided);

    let mut ranked = choice.set;
    if ranked.len() == factor && rules.accepts(&ranked) {
        return Some(ranked);
    }
    // Hard rules win over a list that is older than they are.
    for node in roomy {
        if !ranked.contains(&node) {
            ranked.push(node);
        }
    }
    acceptable_set(&ctx.meta, &rules, &ranked, factor)
}

/// A segment that this node has open.
pub(in crate::write) struct Placed<'a> {
    pub(in crate::write) segment: SegmentId,
    pub(in crate::write) replicas: &'a [NodeId],
    /// The nodes that were listed when it opened, and that it could not use.
    pub(in crate::write) left_out: &'a [NodeId],
}

/// Whether the segment should roll now, because the next one would have better followers.
pub(in crate::write) fn should_roll(ctx: &Context, placed: &Placed<'_>, assignment: &AutoAssignment) -> bool {
    let Placed { segment, replicas, left_out } = *placed;
    let range = segment.range;
    let factor = placement_rules::replication_factor(&ctx.meta, range);
    if replicas.len() > factor {
        return true;
    }
    let is_listed = |node: &NodeId| assignment.replicas.contains(node);
    let is_as_listed =
        replicas.len() == factor && replicas.iter().all(|node| is_listed(node) && !lacks_space(ctx, *node));
    if is_as_listed && !ctx.meta.config(range.topic).has_constraints {
        return false;
    }
    let rules = placement_rules::segment_rules(&ctx.meta, range.topic);
    if !rules.accepts(replicas) {
        return true;
    }
    if is_as_listed {
        return false;
    }
    let Some(next) = choose_replicas(ctx, range, assignment).filter(|next| next.len() >= replicas.len())
    else {
        return false;
    };
    let added: Vec<NodeId> = next.iter().copied().filter(|node| !replicas.contains(node)).collect();
    let drops_full_node = replicas.iter().any(|node| lacks_space(ctx, *node) && !next.contains(node));
    let follows_urgent_change = segment.seq < assignment.moves_below && added.iter().any(is_listed);
    let was_missed = |node: &NodeId| match is_listed(node) {
        true => left_out.contains(node),
        false => next.len() > replicas.len() && draining_followers(ctx, range).contains(node),
    };
    let takes_node_back = added.iter().any(|node| was_missed(node) && is_back(ctx, *node));
    // The segment may have opened while a zone was away.
    let is_placed_better = next.len() == replicas.len()
        && rules.cost(&next) < rules.cost(replicas)
        && added.iter().all(|node| ctx.rt.liveness.is_steady(*node, ctx.rt.now));
    drops_full_node || follows_urgent_change || takes_node_back || is_placed_better
}

/// Whether a follower may take its place back. Without a balance delay, one that flaps would be settled each time.
fn is_back(ctx: &Context, node: NodeId) -> bool {
    match ctx.rt.config.balance_delay() {
        // A draining node is never settled, but may be needed.
        Some(delay) => ctx.rt.liveness.is_healthy_for(node, ctx.rt.now, delay),
        None => ctx.rt.liveness.is_steady(node, ctx.rt.now),
    }
}

/// Whether a segment that was prepared with `replicas` would be placed otherwise now.
pub(super) fn is_outdated(
    ctx: &Context,
    segment: SegmentId,
    replicas: &[NodeId],
    assignment: &AutoAssignment,
) -> bool {
    let changes_leader =
        segment.seq < assignment.moves_below && successor(ctx, segment.range, assignment).is_some();
    let is_same = |next: Vec<NodeId>| next.iter().all(|node| replicas.contains(node));
    changes_leader || !choose_replicas(ctx, segment.range, assignment).is_some_and(is_same)
}
