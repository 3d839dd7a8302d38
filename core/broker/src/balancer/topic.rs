//! Shows one topic to the planner, and turns its moves into changes of assignments.

use std::collections::VecDeque;

use metadata::vnode::{AutoAssignment, AutoChange, Range, Vnode};
use placement::plan::{self, Cluster, Counts, Move, Obstacle, Reason};
use types::collections::SortedMap;
use types::{NodeId, RangeId, RangeSeq, TopicId, VnodeId, limits};

use super::recent::Recent;
use super::tally::BusyRanges;
use crate::context::Context;
use crate::metadata::{Catalog, assignments, placement_rules};
use crate::runtime::scan::{Scan, Visit};

/// The ranges that one step reads or plans. The planner chooses better among many, so this is no setting.
const PART_RANGES_MAX: usize = 2 * limits::SCAN_STEP_ITEMS_MAX;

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
    /// The ranges that stay because a stand-in leads them.
    pub(super) displaced: u64,
    /// The other ranges that a stand-in leads, if only an election returns them.
    pub(super) unelected: u64,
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
    replicas: Vec<NodeId>,
    /// The node that leads it, unless that is the preferred one.
    stand_in: Option<NodeId>,
    freedom: Freedom,
    /// As it was read. `None` for a manual assignment.
    row: Option<AutoAssignment>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Freedom {
    Movable,
    Manual,
    Displaced,
    StillMoving,
}

/// The planning of one topic. A large one takes several steps: its ranges are read, and then planned part by part.
pub(super) struct Planning {
    pub(super) plan: TopicPlan,
    moves_max: usize,
    /// `None` once all ranges have been read.
    scan: Option<Scan<RangeId>>,
    /// The ranges that are yet to be planned, sorted.
    shown: VecDeque<Shown>,
    counts: Counts,
}

impl Planning {
    pub(super) fn new(topic: TopicId, moves_max: usize) -> Self {
        let moves = TopicMoves { topic, changes: SortedMap::new() };
        Self {
            plan: TopicPlan { moves, obstacles: Vec::new(), displaced: 0, unelected: 0, still_moving: 0 },
            moves_max,
            scan: Some(Scan::default()),
            shown: VecDeque::new(),
            counts: Counts::default(),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.scan.is_none() && self.shown.is_empty()
    }

    /// Books the moves that it finds in `cluster`. Returns the number of ranges that it has dealt with.
    pub(super) fn step(&mut self, inputs: &Inputs<'_>, cluster: &mut Cluster) -> usize {
        if !may_change(&inputs.ctx.meta, inputs.vnode, self.plan.moves.topic) {
            self.give_up();
        }
        self.read(inputs);
        if self.scan.is_some() {
            return PART_RANGES_MAX;
        }
        // A small last part would offer few ranges for an exchange.
        let parts = self.shown.len().div_ceil(PART_RANGES_MAX);
        let size = self.shown.len().div_ceil(parts.max(1));
        let part = Vec::from_iter(self.shown.drain(..size));
        if !part.is_empty() {
            self.plan_part(inputs, cluster, &part);
        }
        size
    }

    fn give_up(&mut self) {
        self.scan = None;
        self.shown.clear();
    }

    fn read(&mut self, inputs: &Inputs<'_>) {
        let Some(scan) = &mut self.scan else { return };
        let Inputs { ctx, vnode, .. } = *inputs;
        let state = ctx.meta.vnode_state(vnode);
        let may_move_leaders = assignments::rebalance_delay(&ctx.rt, &ctx.meta).is_some();
        let topic = self.plan.moves.topic;
        let end_of_earlier_topics =
            topic.0.checked_sub(1).map(|id| RangeId { topic: TopicId(id), seq: RangeSeq(u64::MAX) });
        let ranges = |after: Option<RangeId>| {
            state.ranges_after(after.or(end_of_earlier_topics)).take_while(move |(id, _)| id.topic == topic)
        };
        let mut budget = PART_RANGES_MAX;
        let mut lacks_assignment = false;
        let is_finished = scan.step(&mut budget, ranges, |id, range| {
            if !range.is_leaf() {
                return Visit::Cost(1);
            }
            let Some(shown) = show(state, id, range, may_move_leaders) else {
                lacks_assignment = true;
                return Visit::Finish;
            };
            let is_led_by_stand_in = match &range.assignment {
                Some(manual) => manual.leader != manual.preferred_leader(),
                None => shown.freedom == Freedom::Movable && shown.stand_in.is_some(),
            };
            self.plan.unelected += u64::from(is_led_by_stand_in && !may_move_leaders);
            self.counts.add(&shown.replicas);
            self.shown.push_back(shown);
            Visit::Cost(1)
        });
        if lacks_assignment {
            // The topic's counts would be wrong.
            self.give_up();
        } else if is_finished {
            self.scan = None;
        }
    }

    fn plan_part(&mut self, inputs: &Inputs<'_>, cluster: &mut Cluster, part: &[Shown]) {
        let Inputs { ctx, busy, resting, .. } = *inputs;
        let count = |freedom: Freedom| part.iter().filter(|range| range.freedom == freedom).count() as u64;
        self.plan.displaced += count(Freedom::Displaced);
        self.plan.still_moving += count(Freedom::StillMoving);

        let ranges = Vec::from_iter(part.iter().map(|range| plan::Range {
            seq: range.id.seq,
            replicas: &range.replicas,
            stand_in: range.stand_in,
            load: busy.get(&range.id).copied().unwrap_or_default(),
            is_resting: resting.contains(range.id),
            is_manual: range.freedom != Freedom::Movable,
        }));
        let shown = |seq: RangeSeq| part.get(part.binary_search_by_key(&seq, |range| range.id.seq).ok()?);
        let row = |seq: RangeSeq| shown(seq)?.row.as_ref();
        let TopicMoves { topic, changes } = &mut self.plan.moves;
        let rules = placement_rules::segment_rules(&ctx.meta, *topic);
        let factor = ctx.meta.config(*topic).replicas.value;
        let described = assignments::plan_topic(&ctx.rt, &ctx.meta, *topic, &rules, factor);
        let moves_max = self.moves_max.saturating_sub(changes.len());
        for planned in plan::balance(cluster, described, &mut self.counts, &ranges, moves_max) {
            if let Some(Shown { row: Some(old), stand_in, .. }) = shown(planned.range) {
                changes.insert(planned.range, to_change(old, planned, *stand_in));
            }
        }

        let obstacles = &mut self.plan.obstacles;
        if !changes.is_empty() {
            return obstacles.clear();
        }
        for obstacle in plan::obstacles(cluster, described, &self.counts, &ranges) {
            let only_seems_manual = matches!(obstacle, Obstacle::Manual { range } if row(range).is_some());
            if !only_seems_manual && obstacles.iter().all(|known| known.name() != obstacle.name()) {
                obstacles.push(obstacle);
            }
        }
    }
}

/// A topic that is being deleted, is in the trash or is migrating stays as it is.
fn may_change(meta: &Catalog, vnode: VnodeId, topic: TopicId) -> bool {
    let state = meta.vnode_state(vnode);
    meta.owner_of(topic) == Some(vnode)
        && state.migration_of(topic).is_none()
        && state.stored(topic).is_some_and(|row| !row.life.is_deleted())
}

/// `None` for a range from release 0.5 that has no assignment yet.
fn show(state: &Vnode, id: RangeId, range: &Range, may_move_leaders: bool) -> Option<Shown> {
    match &range.assignment {
        Some(manual) => {
            let replicas = manual.replicas.clone();
            Some(Shown { id, replicas, stand_in: None, freedom: Freedom::Manual, row: None })
        }
        None => Some(show_automatic(state, id, state.auto_assignment(id)?, may_move_leaders)),
    }
}

/// A stand-in for a follower does not keep a range from moving, or one node that flaps would stop most moves.
fn show_automatic(state: &Vnode, id: RangeId, assigned: &AutoAssignment, may_move_leaders: bool) -> Shown {
    let open = state.active_segment(id);
    let primary = open.and_then(|(_, segment)| segment.replicas.first().copied()).unwrap_or(assigned.leader);
    let is_giving_way =
        primary != assigned.leader && open.is_some_and(|(id, _)| id.seq < assigned.moves_below);
    let replicas = assigned.replicas.clone();
    let freedom = if is_giving_way {
        Freedom::StillMoving
    } else if primary == assigned.preferred_leader() && primary == assigned.leader {
        Freedom::Movable
    } else if !may_move_leaders && replicas.contains(&primary) {
        // With returns off, a stand-in leads until an election. The other followers may still change.
        Freedom::Movable
    } else {
        Freedom::Displaced
    };
    let stand_in = Some(primary).filter(|node| *node != assigned.preferred_leader());
    Shown { id, replicas, stand_in, freedom, row: Some(assigned.clone()) }
}

fn to_change(old: &AutoAssignment, planned: Move, stand_in: Option<NodeId>) -> PlannedChange {
    let Move { replicas, reason, is_urgent, .. } = planned;
    let leader = stand_in.unwrap_or(replicas[0]);
    PlannedChange { change: AutoChange { expected: Some(old.clone()), replicas, leader, is_urgent }, reason }
}
