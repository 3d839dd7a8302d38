//! Chooses the replica set for a new segment whose primary is this node.
//!
//! This module decides which nodes are eligible, and follows manual assignments. [`automatic`] follows the cluster's
//! own, and [`legacy`] places the ranges that have neither. `core/placement` ranks nodes and applies the topic's rules.

pub(crate) mod automatic;
pub(super) mod legacy;

use std::time::Duration;

use metadata::cluster::NodeState;
use metadata::vnode::Assignment;
use placement::rank::Item;
use placement::rules::Rules;
use types::collections::SharedSort;
use types::{NodeId, RangeId, SegmentId, SegmentSeq, TopicId, quorum};

use crate::context::Context;
use crate::metadata::nodes::is_full;
use crate::metadata::{Catalog, assignments, placement_rules, redundancy};

/// How long placement avoids a node after one of its replicas failed or lagged.
const AVOID_DURATION: Duration = Duration::from_secs(60);

/// How long placement avoids a node that said that it is not serving.
const NOT_SERVING_AVOID_DURATION: Duration = Duration::from_secs(1);

/// When a range without an automatic assignment returns to its preferred primary.
pub(super) struct ReturnRule {
    /// How long that node must have been preferred.
    pub(super) delay: Duration,
    /// Limit per placement check.
    pub(super) moves_max: usize,
    /// Whether the move would leave the range as safe as it is.
    pub(super) keeps_replicas: bool,
}

/// Temporarily prefers other nodes, if there are any, over one whose replica failed or lagged.
pub(crate) fn avoid(ctx: &mut Context, node: NodeId) {
    if ctx.meta.cluster().nodes().any(|(other, _)| other != node) {
        ctx.replicas.avoid(ctx.rt.now, node, AVOID_DURATION);
    }
}

/// Lets another node open the next segment, because `node` is connected but does not open it.
pub(super) fn avoid_not_serving(ctx: &mut Context, node: NodeId) {
    if ctx.replicas.avoided_until(ctx.rt.now, node).is_none() {
        ctx.replicas.avoid(ctx.rt.now, node, NOT_SERVING_AVOID_DURATION);
    }
}

/// The node that should open a range's next segment. Nodes with the same view of the cluster agree on it.
pub(crate) fn preferred_primary(ctx: &Context, id: RangeId) -> NodeId {
    if let Some(assignment) = assignments::automatic(&ctx.meta, id) {
        return automatic::primary(ctx, id, assignment);
    }
    assigned_primary(ctx, id).unwrap_or_else(|| legacy::primary(ctx, id))
}

/// The leader of the range's manual assignment, or the next of its nodes that could open a segment.
pub(super) fn assigned_primary(ctx: &Context, id: RangeId) -> Option<NodeId> {
    let assignment = assignments::in_force(&ctx.meta, id)?;
    let candidates = able_primaries(ctx, id.topic);
    assignment.nodes().filter(|node| candidates.contains(node)).min_by_key(|node| assignment.rank(*node))
}

fn range_item(range: RangeId) -> Item {
    Item::Segment(SegmentId { range, seq: SegmentSeq(0) })
}

/// The [`able_primaries`] that best meet the topic's soft constraint.
pub(crate) fn primary_candidates(ctx: &Context, topic: TopicId) -> Vec<NodeId> {
    let mut nodes = able_primaries(ctx, topic);
    if ctx.meta.config(topic).has_constraints {
        let rules = placement_rules::segment_rules(&ctx.meta, topic);
        let least = nodes.iter().map(|node| rules.penalty(*node)).min();
        nodes.retain(|node| Some(rules.penalty(*node)) == least);
    }
    nodes
}

/// The eligible nodes that meet the topic's hard constraint, without this one if it cannot reach the leader that
/// registers the topic's segments.
fn able_primaries(ctx: &Context, topic: TopicId) -> Vec<NodeId> {
    let mut nodes = eligible_nodes(ctx);
    if ctx.meta.owner_of(topic).is_some_and(|vnode| ctx.follower.is_isolated_from(vnode)) {
        nodes.retain(|node| *node != ctx.rt.config.node);
    }
    if ctx.meta.config(topic).has_constraints {
        let rules = placement_rules::segment_rules(&ctx.meta, topic);
        nodes.retain(|node| rules.allows(*node));
    }
    prefer_fast(ctx, &mut nodes);
    nodes
}

/// Removes the slow nodes, unless there are no others.
fn prefer_fast(ctx: &Context, nodes: &mut Vec<NodeId>) {
    if !nodes.iter().all(|node| ctx.rt.liveness.is_slow(*node)) {
        nodes.retain(|node| !ctx.rt.liveness.is_slow(*node));
    }
}

/// Whether `primary` is slow, and another node would open the topic's next segments.
pub(crate) fn should_hand_over(ctx: &Context, topic: TopicId, primary: NodeId) -> bool {
    let is_slow = |node| ctx.rt.liveness.is_slow(node);
    is_slow(primary) && !primary_candidates(ctx, topic).into_iter().all(is_slow)
}

/// Whether `replicas` can commit without waiting for a slow node.
pub(crate) fn has_fast_quorum(ctx: &Context, replicas: &[NodeId]) -> bool {
    let is_fast = |node: &&NodeId| ctx.rt.liveness.is_up(**node) && !ctx.rt.liveness.is_slow(**node);
    replicas.iter().filter(is_fast).count() >= quorum::ack_count(replicas.len())
}

/// Whether a slow node delays this primary's segment, but would not delay the next one.
pub(crate) fn is_slowed(ctx: &Context, segment: SegmentId, replicas: &[NodeId]) -> bool {
    // A range with one replica waits for its node to restart, and is not scattered over the others.
    if replicas.len() == 1 && ctx.rt.is_shutting_down() {
        return false;
    }
    let is_better = |set: Vec<NodeId>| set.len() >= replicas.len() && has_fast_quorum(ctx, &set);
    replicas.iter().any(|node| ctx.rt.liveness.is_slow(*node))
        && (should_hand_over(ctx, segment.range.topic, ctx.rt.config.node)
            || !has_fast_quorum(ctx, replicas) && choose_replicas(ctx, segment).is_some_and(is_better))
}

fn usable_nodes(ctx: &Context) -> impl Iterator<Item = NodeId> {
    let active = ctx.meta.cluster().nodes().filter(|(_, node)| node.state == NodeState::Active);
    active.map(|(id, _)| id).filter(|id| ctx.rt.liveness.is_usable(*id))
}

/// The active, healthy nodes that are not being avoided.
pub(crate) fn eligible_nodes(ctx: &Context) -> Vec<NodeId> {
    usable_nodes(ctx).filter(|id| ctx.replicas.avoided_until(ctx.rt.now, *id).is_none()).collect()
}

/// Avoided but otherwise eligible nodes, ordered by when their exclusion expires.
fn fallback_nodes(ctx: &Context) -> Vec<NodeId> {
    let until = |id: &NodeId| ctx.replicas.avoided_until(ctx.rt.now, *id);
    let mut avoided: Vec<NodeId> = usable_nodes(ctx).filter(|id| until(id).is_some()).collect();
    avoided.shared_sort_by_key(until);
    avoided
}

/// The healthy ones among the range's [needed draining nodes](assignments::needed_draining_nodes), without this node.
pub(super) fn draining_followers(ctx: &Context, range: RangeId) -> Vec<NodeId> {
    let mut nodes = assignments::needed_draining_nodes(&ctx.meta, range);
    nodes.retain(|node| {
        *node != ctx.rt.config.node
            && ctx.rt.liveness.is_usable(*node)
            && ctx.replicas.avoided_until(ctx.rt.now, *node).is_none()
            && !automatic::lacks_space(ctx, *node)
    });
    nodes
}

/// Whether this node is draining or removed, and so may be shut down at any moment.
pub(crate) fn is_decommissioning(ctx: &Context) -> bool {
    let cluster = ctx.meta.cluster();
    let local = ctx.rt.config.node;
    cluster.is_node_removed(local)
        || cluster.node(local).is_some_and(|node| node.state == NodeState::Draining)
}

/// Whether this node should not open segments, because it is being decommissioned or only other nodes are
/// eligible.
pub(crate) fn declines_primary(ctx: &Context, range: RangeId) -> bool {
    let local = ctx.rt.config.node;
    // An assignment outranks a soft constraint.
    let eligible = match assignments::of(&ctx.meta, range) {
        Some(_) => able_primaries(ctx, range.topic),
        None if assignments::automatic(&ctx.meta, range).is_some() => {
            automatic::able_leaders(ctx, range.topic)
        }
        None => primary_candidates(ctx, range.topic),
    };
    is_decommissioning(ctx) || !eligible.is_empty() && !eligible.contains(&local)
}

/// Chooses a replica set with this node first, or `None` if the topic's hard rules cannot be met.
pub(crate) fn choose_replicas(ctx: &Context, segment: SegmentId) -> Option<Vec<NodeId>> {
    if let Some(assignment) = assignments::automatic(&ctx.meta, segment.range) {
        return automatic::choose_replicas(ctx, segment.range, assignment);
    }
    let local = ctx.rt.config.node;
    let topic = segment.range.topic;
    let rules = placement_rules::segment_rules(&ctx.meta, topic);
    let factor = placement_rules::replication_factor(&ctx.meta, segment.range);
    let is_follower = |node: &NodeId| *node != local && rules.allows(*node);
    let mut nodes = legacy::followers(ctx, segment, &rules, factor);
    let assignment = assignments::in_force(&ctx.meta, segment.range);
    if let Some(assignment) = assignment {
        nodes.shared_sort_by_key(|node| assignment.rank(*node));
    }
    // A slow follower is the last choice, but better than a missing one.
    nodes.shared_sort_by_key(|node| ctx.rt.liveness.is_slow(*node));
    nodes.insert(0, local);
    let unfilled = assignments::width_min(&ctx.meta, segment.range).saturating_sub(nodes.len());
    nodes.extend(draining_followers(ctx, segment.range).into_iter().filter(is_follower).take(unfilled));
    // A reassignment must not leave records with fewer replicas than before on nodes that nobody has chosen for that.
    let uses_stand_ins =
        assignment.is_some_and(|assignment| !starts_with_assigned(&nodes, assignment, factor));
    let factor = if uses_stand_ins { assignments::stand_in_factor(&ctx.meta, segment.range) } else { factor };
    // A node that failed recently is better than too few replicas.
    let missing = quorum::ack_count(factor).saturating_sub(nodes.len());
    nodes.extend(fallback_nodes(ctx).into_iter().filter(is_follower).take(missing));
    let in_sync_min = redundancy::in_sync_min_of_appends(&ctx.meta, segment.range);
    for node in possible_replicas(ctx, &rules) {
        if nodes.len() < in_sync_min && !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    // Spreading and soft constraints must not displace an assigned node.
    if let Some(first) = nodes.get(..factor).filter(|first| assignment.is_some() && rules.accepts(first)) {
        return Some(first.to_vec());
    }
    acceptable_set(&ctx.meta, &rules, &nodes, factor).filter(|_| rules.allows(local))
}

/// Whether `nodes` begins with `count` of the assigned ones.
fn starts_with_assigned(nodes: &[NodeId], assignment: &Assignment, count: usize) -> bool {
    nodes.get(..count).is_some_and(|first| first.iter().all(|node| assignment.replicas.contains(node)))
}

/// The nodes that could store a new segment now, those that failed recently last.
pub(crate) fn possible_replicas(ctx: &Context, rules: &Rules) -> Vec<NodeId> {
    let mut nodes = [eligible_nodes(ctx), fallback_nodes(ctx)].concat();
    nodes.retain(|node| rules.allows(*node) && !is_full(&ctx.rt, *node));
    nodes
}

fn acceptable_set(meta: &Catalog, rules: &Rules, ranked: &[NodeId], factor: usize) -> Option<Vec<NodeId>> {
    let set = rules.choose(ranked, factor);
    let excludes_too_many =
        !rules.excluded.is_empty() && set.len() < placement_rules::replicas_min(meta, factor);
    (rules.accepts(&set) && !excludes_too_many).then_some(set)
}

/// Whether the usable nodes cannot meet the topic's hard rules, so that no segment can be opened.
pub(crate) fn lacks_domains(ctx: &Context, topic: TopicId) -> bool {
    let rules = placement_rules::segment_rules(&ctx.meta, topic);
    let factor = ctx.meta.config(topic).replicas.value;
    let mut nodes = eligible_nodes(ctx);
    let missing = quorum::ack_count(factor).saturating_sub(nodes.len());
    nodes.extend(fallback_nodes(ctx).into_iter().take(missing));
    acceptable_set(&ctx.meta, &rules, &nodes, factor).is_none()
}

/// Whether the topic's hard rules can be met now, but not without `node`.
pub(crate) fn placement_needs(ctx: &Context, topic: TopicId, node: NodeId) -> bool {
    let rules = placement_rules::segment_rules(&ctx.meta, topic);
    let factor = ctx.meta.config(topic).replicas.value;
    let mut nodes = [eligible_nodes(ctx), fallback_nodes(ctx)].concat();
    let is_met = acceptable_set(&ctx.meta, &rules, &nodes, factor).is_some();
    nodes.retain(|other| *other != node);
    is_met && acceptable_set(&ctx.meta, &rules, &nodes, factor).is_none()
}

/// Whether a segment that this node has prepared with `replicas` should be discarded for a better one.
pub(super) fn is_outdated(ctx: &Context, segment: SegmentId, replicas: &[NodeId]) -> bool {
    match assignments::automatic(&ctx.meta, segment.range) {
        Some(assignment) => automatic::is_outdated(ctx, segment, replicas, assignment),
        None => is_misplaced(ctx, segment, replicas),
    }
}

/// Whether a manual assignment or the policy calls for another replica set than this one, whose primary is this node.
/// A range with an automatic assignment has [`automatic::should_roll`] instead.
pub(crate) fn is_misplaced(ctx: &Context, segment: SegmentId, replicas: &[NodeId]) -> bool {
    let assignment = assignments::in_force(&ctx.meta, segment.range);
    if assignment.is_none() && !ctx.meta.config(segment.range.topic).has_constraints {
        return legacy::can_span_more_zones(ctx, segment, replicas);
    }
    let rules = placement_rules::segment_rules(&ctx.meta, segment.range.topic);
    let factor = placement_rules::replication_factor(&ctx.meta, segment.range);
    let is_better = |set: Vec<NodeId>| match assignment {
        Some(assignment) => {
            let assigned =
                |set: &[NodeId]| set.iter().filter(|node| assignment.replicas.contains(node)).count();
            let gains_assigned = set.len() >= replicas.len() && assigned(&set) > assigned(replicas);
            let drops_surplus = replicas.len() > factor && starts_with_assigned(&set, assignment, factor);
            gains_assigned || drops_surplus
        }
        None => set.len() == replicas.len() && rules.cost(&set) < rules.cost(replicas),
    };
    !rules.accepts(replicas)
        || replicas.len() > assignments::stand_in_factor(&ctx.meta, segment.range)
        || choose_replicas(ctx, segment).is_some_and(is_better)
}
