//! Shows one topic to the planner, and turns its moves into changes of assignments.

use metadata::vnode::{AutoAssignment, AutoChange, Vnode};
use placement::plan::{self, Cluster, Move, Obstacle, Reason};
use types::collections::SortedMap;
use types::{NodeId, RangeId, RangeSeq, TopicId, VnodeId};

use super::recent::Recent;
use super::tally::BusyRanges;
use crate::context::Context;
use crate::metadata::{Catalog, assignments, placement_rules};

/// What is the same for all topics of a step.
pub(super) struct Inputs<'a> {
    pub(super) ctx: &'a Context,
    pub(super) vnode: VnodeId,
    pub(super) busy: &'a BusyRanges,
    pub(super) resting: &'a Recent<RangeId>,
}

pub(super) struct TopicPlan {
    pub(super) moves: TopicMoves,
    /// Empty while there are moves.
    pub(super) obstacles: Vec<Obstacle>,
    pub(super) range_count: usize,
    /// The ranges that stay because a stand-in leads them.
    pub(super) displaced: u64,
    /// The ranges whose primary has yet to give way for an earlier move.
    pub(super) still_moving: u64,
}

pub(super) struct TopicMoves {
    pub(super) topic: TopicId,
    pub(super) changes: SortedMap<RangeSeq, PlannedChange>,
}

pub(super) struct PlannedChange {
    pub(super) change: AutoChange,
    pub(super) reason: Reason,
}

/// A range as the planner sees it.
struct Shown {
    id: RangeId,
    /// The node that leads it, or should, is first.
    replicas: Vec<NodeId>,
    freedom: Freedom,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Freedom {
    Movable,
    Manual,
    Displaced,
    StillMoving,
}

/// Plans up to `moves_max` moves, and books them in `cluster`.
pub(super) fn plan_topic(
    inputs: &Inputs<'_>,
    cluster: &mut Cluster,
    topic: TopicId,
    moves_max: usize,
) -> TopicPlan {
    let Inputs { ctx, vnode, busy, resting } = *inputs;
    let state = ctx.meta.vnode_state(vnode);
    let may_move_leaders = assignments::rebalance_delay(&ctx.rt, &ctx.meta).is_some();
    let shown =
        if may_change(&ctx.meta, vnode, topic) { show(state, topic, may_move_leaders) } else { Vec::new() };
    let count = |freedom: Freedom| shown.iter().filter(|range| range.freedom == freedom).count() as u64;
    let mut result = TopicPlan {
        moves: TopicMoves { topic, changes: SortedMap::new() },
        obstacles: Vec::new(),
        range_count: shown.len(),
        displaced: count(Freedom::Displaced),
        still_moving: count(Freedom::StillMoving),
    };
    if shown.is_empty() {
        return result;
    }
    let ranges = Vec::from_iter(shown.iter().map(|range| plan::Range {
        seq: range.id.seq,
        replicas: &range.replicas,
        load: busy.get(&range.id).copied().unwrap_or_default(),
        is_resting: resting.contains(range.id),
        is_manual: range.freedom != Freedom::Movable,
    }));
    let rules = placement_rules::segment_rules(&ctx.meta, topic);
    let factor = ctx.meta.config(topic).replicas.value;
    let described = assignments::plan_topic(&ctx.rt, &ctx.meta, topic, &rules, factor);
    for planned in plan::balance(cluster, described, &ranges, moves_max) {
        let seq = planned.range;
        if let Some(old) = state.auto_assignment(RangeId { topic, seq }) {
            result.moves.changes.insert(seq, to_change(old, planned, may_move_leaders));
        }
    }
    if result.moves.changes.is_empty() {
        let is_manual = |seq: RangeSeq| state.assignment(RangeId { topic, seq }).is_some();
        result.obstacles = plan::obstacles(cluster, described, &ranges);
        result
            .obstacles
            .retain(|obstacle| !matches!(obstacle, Obstacle::Manual { range } if !is_manual(*range)));
    }
    result
}

/// A topic that is being deleted, is in the trash or is migrating stays as it is.
fn may_change(meta: &Catalog, vnode: VnodeId, topic: TopicId) -> bool {
    let state = meta.vnode_state(vnode);
    meta.owner_of(topic) == Some(vnode)
        && state.migration_of(topic).is_none()
        && state.stored(topic).is_some_and(|row| !row.life.is_deleted())
}

/// Sorted. Empty while a range from release 0.5 has no assignment, because the topic's counts would be wrong.
fn show(state: &Vnode, topic: TopicId, may_move_leaders: bool) -> Vec<Shown> {
    let mut shown = Vec::new();
    for (id, range) in state.leaf_ranges_of(topic) {
        if let Some(manual) = &range.assignment {
            shown.push(Shown { id, replicas: manual.replicas.clone(), freedom: Freedom::Manual });
        } else if let Some(assigned) = state.auto_assignment(id) {
            shown.push(show_automatic(state, id, assigned, may_move_leaders));
        } else {
            return Vec::new();
        }
    }
    shown.sort_unstable_by_key(|range| range.id);
    shown
}

/// A stand-in for a follower does not keep a range from moving, or one node that flaps would stop most moves.
fn show_automatic(state: &Vnode, id: RangeId, assigned: &AutoAssignment, may_move_leaders: bool) -> Shown {
    let open = state.active_segment(id);
    let primary = open.and_then(|(_, segment)| segment.replicas.first().copied()).unwrap_or(assigned.leader);
    let is_giving_way =
        primary != assigned.leader && open.is_some_and(|(id, _)| id.seq < assigned.moves_below);
    let mut replicas = assigned.replicas.clone();
    let freedom = if is_giving_way {
        Freedom::StillMoving
    } else if primary == assigned.preferred_leader() && primary == assigned.leader {
        Freedom::Movable
    } else if !may_move_leaders && replicas.contains(&primary) {
        // With returns off, a stand-in leads until an election. Its followers may still change.
        move_to_front(&mut replicas, primary);
        Freedom::Movable
    } else {
        Freedom::Displaced
    };
    Shown { id, replicas, freedom }
}

fn to_change(old: &AutoAssignment, planned: Move, may_move_leaders: bool) -> PlannedChange {
    let Move { mut replicas, reason, is_urgent, .. } = planned;
    let leader = replicas[0];
    if !may_move_leaders {
        move_to_front(&mut replicas, old.preferred_leader());
    }
    PlannedChange { change: AutoChange { expected: Some(old.clone()), replicas, leader, is_urgent }, reason }
}

fn move_to_front(replicas: &mut [NodeId], node: NodeId) {
    if let Some(position) = replicas.iter().position(|other| *other == node) {
        replicas[..=position].rotate_right(1);
    }
}
