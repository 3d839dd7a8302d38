//! Maintains the manual assignments in the vnodes that this node leads. It moves no data.
//!
//! - A node that is draining, removed or excluded by a hard rule gives its place to another.
//! - A leader that is lost or slow gives way to the next replica. The preferred one returns after a delay.
//! - A reassignment lowers the factor once the assigned nodes have every segment, and store the new records.
//! - A reassignment ends once every segment is on the assigned nodes, and repair has confirmed those replicas.
//!
//! A scan runs only after a change, or while the last one has left something to do.

use std::time::Duration;

use metadata::vnode::{Assignment, AssignmentChange, Command, Segment, Vnode};
use placement::rank::Item;
use placement::repair::repaired_set;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, VnodeId};

use super::queue::RepairQueue;
use crate::context::Context;
use crate::metadata::nodes::{self, NodeView};
use crate::metadata::{Catalog, assignments, placement_rules};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::maintenance::RepairTimer;

/// The interval between scans while a reassignment is in progress. Otherwise a repair pass starts one.
const REASSIGNING_INTERVAL: Duration = Duration::from_millis(500);
/// A node that has not learned of a reassignment yet may still open a segment on the old nodes.
const REASSIGNING_MIN: Duration = Duration::from_secs(2);
/// What one assignment takes from a step's budget. This also limits the proposals of a step.
const COST: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Assigner {
    scan: Scan<(VnodeId, RangeId)>,
    /// The ranges whose preferred leader could lead but does not.
    displaced: Ages,
    reassigning: Ages,
    /// Whether the next scan could find anything.
    is_requested: bool,
}

/// Since when every scan has found a range in some condition, and with the same replicas.
#[derive(Debug, Default)]
struct Ages {
    current: SortedMap<RangeId, Sighting>,
    previous: SortedMap<RangeId, Sighting>,
}

#[derive(Debug)]
struct Sighting {
    since: Instant,
    replicas: Vec<NodeId>,
}

impl Ages {
    /// Returns how long the condition has lasted.
    fn note(&mut self, now: Instant, range: RangeId, replicas: &[NodeId]) -> Duration {
        let known = self.previous.remove(&range).filter(|sighting| sighting.replicas == replicas);
        let since = known.map_or(now, |sighting| sighting.since);
        self.current.insert(range, Sighting { since, replicas: replicas.to_vec() });
        now.since(since)
    }

    fn end_scan(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}

impl Assigner {
    /// Lets the next repair pass start a scan.
    pub(super) fn request_scan(&mut self) {
        self.is_requested = true;
    }

    /// Starts or continues a scan. `lost` are the nodes whose segments fail over.
    pub(super) fn step(&mut self, ctx: &mut Context, queue: &RepairQueue, lost: &SortedSet<NodeId>) {
        if self.scan.last().is_none()
            && !std::mem::take(&mut self.is_requested)
            && led_reassignments(ctx) == 0
        {
            return;
        }
        let mut scan = std::mem::take(&mut self.scan);
        let mut budget = ctx.rt.config.scan_batch_max;
        let mut changes = SortedMap::<TopicId, SortedMap<RangeSeq, AssignmentChange>>::new();
        let meta = &ctx.meta;
        let view = nodes::node_view(&ctx.rt, meta);
        let rows =
            |after| meta.rows_after(after, |vnode| ctx.raft.is_ready_leader(vnode), Vnode::assignments_after);
        let is_finished = scan.step(&mut budget, rows, |(vnode, range), old: &Assignment| {
            // A migrating topic may appear in two vnodes.
            if meta.owner_of(range.topic) != Some(vnode) {
                return Visit::Cost(1);
            }
            let mut cost = COST;
            let mut new = old.with_replicas(rewrite(meta, &view, range, old));
            new.leader = self.choose_leader(ctx, lost, range, &new);
            if new.reassignment.is_some() {
                cost += meta.state_for(range.topic).range_totals(range).0;
            }
            if new.keeps_old_factor() {
                if is_copied(ctx, queue, range, &new) {
                    new.lower_factor();
                }
            } else if new.reassignment.is_some() {
                let age = self.reassigning.note(ctx.rt.now, range, &new.replicas);
                if age >= REASSIGNING_MIN && has_arrived(ctx, queue, range, &new) {
                    new.reassignment = None;
                }
            }
            if new != *old {
                let change = AssignmentChange { expected: Some(old.clone()), new };
                changes.entry(range.topic).or_default().insert(range.seq, change);
            }
            Visit::Cost(cost)
        });
        self.scan = scan;
        // A proposal may fail.
        self.is_requested |= !changes.is_empty();
        for (topic, changes) in changes {
            ctx.propose_as_leader(&Command::Assign { topic, changes }, Proposal::Ignore);
        }
        if !is_finished {
            return ctx.rt.after(STEP_PAUSE, RepairTimer::Assignments);
        }
        let are_returns_on = assignments::rebalance_delay(&ctx.rt, &ctx.meta).is_some();
        self.is_requested |= are_returns_on && !self.displaced.current.is_empty();
        self.displaced.end_scan();
        self.reassigning.end_scan();
        if led_reassignments(ctx) > 0 {
            ctx.rt.after(REASSIGNING_INTERVAL, RepairTimer::Assignments);
        }
    }

    fn choose_leader(
        &mut self,
        ctx: &Context,
        lost: &SortedSet<NodeId>,
        range: RangeId,
        assignment: &Assignment,
    ) -> NodeId {
        let current = assignment.leader;
        let can_lead = |node: &NodeId| assignments::can_lead(&ctx.rt, &ctx.meta, *node);
        // A connection that was lost just now may return before the segments fail over.
        if lost.contains(&current) || ctx.rt.liveness.is_up(current) && !can_lead(&current) {
            return assignment.replicas.iter().copied().find(can_lead).unwrap_or(current);
        }
        let preferred = assignment.preferred_leader();
        if preferred == current || !can_lead(&preferred) {
            return current;
        }
        let age = self.displaced.note(ctx.rt.now, range, &assignment.replicas);
        let is_due = assignments::rebalance_delay(&ctx.rt, &ctx.meta).is_some_and(|delay| age >= delay);
        // The scans miss a restart between two of them.
        if is_due && nodes::is_settled(&ctx.rt, &ctx.meta, preferred) { preferred } else { current }
    }
}

/// The number of reassignments in the vnodes that this node leads.
pub(crate) fn led_reassignments(ctx: &Context) -> usize {
    let led = ctx.meta.all_vnodes().into_iter().filter(|vnode| ctx.raft.is_ready_leader(*vnode));
    led.map(|vnode| ctx.meta.vnode_state(vnode).reassignment_count()).sum()
}

/// Whether the assigned nodes are healthy, are replicas of the active segment, and have all sealed ones in full.
fn is_copied(ctx: &Context, queue: &RepairQueue, range: RangeId, assignment: &Assignment) -> bool {
    let is_on_assigned = |(id, segment): (SegmentId, &Segment)| {
        let needs_check = segment.has_local_records() && !segment.is_active();
        assignment.is_covered_by(segment)
            && (!needs_check || queue.is_complete_on(id, &segment.replicas, &assignment.replicas))
    };
    assignment.replicas.iter().all(|node| ctx.rt.liveness.is_usable(*node))
        && ctx.meta.state_for(range.topic).segments_of(range).rev().all(is_on_assigned)
}

/// Whether the partition needs no node but the assigned ones.
fn has_arrived(ctx: &Context, queue: &RepairQueue, range: RangeId, assignment: &Assignment) -> bool {
    let is_in_place = |(id, segment): (SegmentId, &Segment)| {
        let needs_check = segment.has_local_records() && !segment.is_active();
        assignment.is_met_by(segment) && (!needs_check || queue.is_confirmed(id, &segment.replicas))
    };
    assignment.replicas.iter().all(|node| ctx.rt.liveness.is_up(*node))
        && ctx.meta.state_for(range.topic).segments_of(range).rev().all(is_in_place)
}

/// The nodes that the assignment should name. One that is only down stays, however long.
fn rewrite(meta: &Catalog, view: &NodeView, range: RangeId, assignment: &Assignment) -> Vec<NodeId> {
    let rules = placement_rules::segment_rules(meta, range.topic);
    let factor = assignments::target_factor(meta, range);
    let is_removed = |node: NodeId| meta.cluster().is_node_removed(node);
    let stays = |node: &NodeId| !is_removed(*node) && !view.draining.contains(node) && rules.allows(*node);
    let old = &assignment.replicas;
    let kept: Vec<NodeId> = old.iter().copied().filter(stays).collect();
    if kept == *old && kept.len() == factor && rules.accepts(old) {
        return kept;
    }
    // The operator may destroy the nodes that a reassignment removes as soon as it has ended.
    let mut candidates = view.eligible.clone();
    candidates.retain(|node| rules.allows(*node) && !assignment.removing().any(|other| other == *node));
    candidates.extend(kept.iter().copied());
    let item = Item::Segment(SegmentId { range, seq: SegmentSeq(0) });
    let filled = repaired_set(item, &kept, &candidates, factor, rules.domains.as_ref());
    let mut new = old.clone();
    for successor in filled.into_iter().skip(kept.len()) {
        // There may be too few successors, and then a node that has none should keep its zone in the list.
        let zones = rules.domains.as_ref();
        let is_elsewhere = |node: NodeId| zones.is_some_and(|zones| zones.of(node) != zones.of(successor));
        let leaving = new.iter_mut().filter(|node| !stays(node));
        match leaving.min_by_key(|node| is_elsewhere(**node) && !is_removed(**node)) {
            Some(place) => *place = successor,
            None => new.push(successor),
        }
    }
    new.retain(|node| !is_removed(*node));
    new.truncate(factor);
    while !rules.accepts(&new)
        && let Some(better) = rules.improve(item, &new, &candidates)
    {
        new = better;
    }
    if new.is_empty() { old.clone() } else { new }
}
