//! Judges manual assignments against the cluster's nodes and the topic's hard rules, which win. Also has what the
//! planners of automatic ones share.

use std::time::Duration;

use metadata::cluster::NodeState;
use metadata::vnode::{Assignment, AutoAssignment, Vnode};
use placement::plan;
use placement::rules::Rules;
use types::settings::{AUTO_LEADER_REBALANCE, Source, TopicConfig};
use types::{NodeId, RangeId, TopicId};
use wire::Reason;

use super::{Catalog, placement_rules};
use crate::api::maintenance_config::LogEvent;
use crate::runtime::Runtime;

/// The range's manual assignment.
pub(crate) fn of(meta: &Catalog, range: RangeId) -> Option<&Assignment> {
    meta.state_for(range.topic).assignment(range)
}

/// The nodes that the cluster has chosen for the range's new segments. A range never has both kinds of assignment.
pub(crate) fn automatic(meta: &Catalog, range: RangeId) -> Option<&AutoAssignment> {
    meta.state_for(range.topic).auto_assignment(range)
}

/// The assignment that segments follow. One that breaks a newer hard rule has no effect until it is rewritten.
pub(crate) fn in_force(meta: &Catalog, range: RangeId) -> Option<&Assignment> {
    of(meta, range)
        .filter(|assignment| placement_rules::segment_rules(meta, range.topic).accepts(&assignment.replicas))
}

/// The assignment, unless a policy overrides its factor.
pub(super) fn with_own_factor(meta: &Catalog, range: RangeId) -> Option<&Assignment> {
    of(meta, range).filter(|_| meta.config(range.topic).replicas.source != Source::Policy)
}

/// The partition's own replication factor, unless a policy overrides it. See [`Assignment::current_factor`].
pub(crate) fn factor(meta: &Catalog, range: RangeId) -> Option<usize> {
    with_own_factor(meta, range).map(|assignment| assignment.current_factor().into())
}

/// The replication factor that the range has once its reassignment has ended.
pub(crate) fn target_factor(meta: &Catalog, range: RangeId) -> usize {
    match with_own_factor(meta, range) {
        Some(assignment) => assignment.factor.into(),
        None => meta.config(range.topic).replicas.value,
    }
}

/// The replication factor of a new segment that cannot be on the assigned nodes alone.
pub(crate) fn stand_in_factor(meta: &Catalog, range: RangeId) -> usize {
    match with_own_factor(meta, range) {
        Some(assignment) => assignment.stand_in_factor().into(),
        None => meta.config(range.topic).replicas.value,
    }
}

/// The replicas of a new segment that no drain may lower: the factor, or the smaller cluster to which an operator has
/// agreed.
pub(crate) fn width_min(meta: &Catalog, range: RangeId) -> usize {
    placement_rules::replication_factor(meta, range).min(meta.cluster().size())
}

/// The draining nodes that the range cannot do without yet, and that stay followers of its new segments.
///
/// None of their drains can have been reported as finished, after which the node may be destroyed. A drain waits for
/// the automatic assignments that name its node, but not for the manual ones. It also waits for the segments on the
/// node, and for the vnodes of which that is a member.
pub(crate) fn needed_draining_nodes(meta: &Catalog, range: RangeId) -> Vec<NodeId> {
    let cluster = meta.cluster();
    let is = |node: NodeId, state| cluster.node(node).is_some_and(|row| row.state == state);
    let automatic = automatic(meta, range);
    let (listed, awaited) = if let Some(assignment) = automatic {
        (&assignment.replicas[..], &assignment.replicas[..])
    } else if let Some(assignment) = of(meta, range) {
        let newest = meta.state_for(range.topic).segments_of(range).next_back();
        (&assignment.replicas[..], newest.map_or(&[][..], |(_, segment)| &segment.replicas[..]))
    } else {
        return Vec::new();
    };
    let width_min = width_min(meta, range);
    if listed.iter().filter(|node| is(**node, NodeState::Active)).count() >= width_min {
        return Vec::new();
    }
    let mut nodes = listed.to_vec();
    // The planner adds no draining node, so a list that began or grew during the drain is too short.
    if automatic.is_some() && listed.len() < width_min {
        nodes.extend(cluster.nodes().map(|(node, _)| node).filter(|node| !listed.contains(node)));
    }
    let lacks_nodes = cluster.active_count() < width_min;
    let is_unfinished = |node: NodeId| awaited.contains(&node) || (lacks_nodes && cluster.is_placed(node));
    nodes.retain(|node| is(*node, NodeState::Draining) && is_unfinished(*node));
    nodes
}

/// Refuses the sets that a topic with `config` could not follow.
pub(crate) fn check(meta: &Catalog, config: &TopicConfig, sets: &[Vec<NodeId>]) -> Result<(), Reason> {
    let rules = placement_rules::rules_of(meta, config);
    let active: Vec<NodeId> = placement_rules::active_nodes(meta).collect();
    let is_valid = |set: &Vec<NodeId>| {
        Assignment::new(set.clone()).is_some()
            && set.iter().all(|node| active.contains(node))
            && rules.accepts(set)
            && (config.replicas.source != Source::Policy || config.replicas.value == set.len())
    };
    if sets.iter().all(is_valid) { Ok(()) } else { Err(Reason::InvalidAssignment) }
}

/// Whether an election may choose this node.
pub(crate) fn can_lead(rt: &Runtime, meta: &Catalog, node: NodeId) -> bool {
    let is_active = placement_rules::active_nodes(meta).any(|other| other == node);
    is_active && rt.liveness.is_usable(node) && !rt.liveness.is_slow(node)
}

/// Whether Kafka's clients may be sent to this node for a range that it has not opened.
pub(crate) fn can_take_clients(rt: &Runtime, meta: &Catalog, node: NodeId) -> bool {
    can_lead(rt, meta, node) && !rt.liveness.is_recovering(node, rt.now)
}

/// The leader that Kafka's Metadata names for the range, without the cost of describing it. `None` unless that follows
/// from an assignment.
pub(crate) fn acting_leader(rt: &Runtime, meta: &Catalog, range: RangeId) -> Option<NodeId> {
    if let Some(manual) = of(meta, range) {
        let mut nodes = std::iter::once(manual.leader).chain(manual.replicas.iter().copied());
        return nodes.find(|node| rt.liveness.is_up(*node));
    }
    let assignment = automatic(meta, range)?;
    let is_able = |node: &NodeId| can_take_clients(rt, meta, *node);
    let open = meta.state_for(range.topic).active_segment(range);
    let staying =
        open.filter(|(segment, _)| segment.seq >= assignment.moves_below || !is_able(&assignment.leader));
    let primary = staying.and_then(|(_, row)| row.replicas.first().copied());
    let primary = primary.filter(|node| rt.liveness.is_up(*node) && !rt.liveness.is_slow(*node));
    primary.or_else(|| {
        std::iter::once(assignment.leader).chain(assignment.replicas.iter().copied()).find(is_able)
    })
}

/// How long a preferred leader is available before it takes over. `None` if only elections move leaders.
pub(crate) fn rebalance_delay(rt: &Runtime, meta: &Catalog) -> Option<Duration> {
    rt.config.balance_delay().filter(|_| meta.defaults().is_on(AUTO_LEADER_REBALANCE))
}

/// Describes a topic to the planner.
pub(crate) fn plan_topic<'a>(
    rt: &Runtime,
    meta: &Catalog,
    topic: TopicId,
    rules: &'a Rules,
    factor: usize,
) -> plan::Topic<'a> {
    let may_move_leaders = meta.defaults().is_on(AUTO_LEADER_REBALANCE);
    let segment_bytes = meta.config(topic).segment_bytes.unwrap_or(u64::MAX).min(rt.config.segment_bytes);
    let width_min = factor.min(meta.cluster().size());
    let tolerance = rt.config.load_tolerance;
    plan::Topic { rules, factor, width_min, segment_bytes, seed: topic.0 as u64, may_move_leaders, tolerance }
}

/// How many of the topic's ranges each node has, by assignments of both kinds.
pub(crate) fn counts_of(state: &Vnode, topic: TopicId) -> plan::Counts {
    let automatic = state.auto_assignments_of(topic).map(|(_, row)| &row.replicas[..]);
    let manual =
        state.ranges_of(topic).filter_map(|(_, range)| Some(&range.assignment.as_deref()?.replicas[..]));
    plan::Counts::of(automatic.chain(manual))
}

/// Logs and counts a move, once it is stored in the range's automatic assignment. The logger limits the lines.
pub(crate) fn report_move(
    rt: &mut Runtime,
    meta: &Catalog,
    range: RangeId,
    old: Option<&AutoAssignment>,
    reason: plan::Reason,
) {
    let Some(row) = automatic(meta, range) else { return };
    rt.log_maintenance(LogEvent::RangeMoved {
        range,
        reason,
        old_replicas: old.map(|old| old.replicas.clone()).unwrap_or_default(),
        replicas: row.replicas.clone(),
        leader: row.leader,
    });
}
