//! Scans the sealed segments of the vnodes that this node leads for repair and balancing work.
//!
//! The scan runs in small steps, because a cluster can have millions of segments and appends wait while the
//! core thread is busy.
//!
//! ```text
//! Planning ─▶ Collecting ─▶ repair queue
//!    ▲ ▼ once, if there are moves and the summaries are old
//! Refreshing
//! ```
//!
//! The metadata can change between steps. The next pass finds anything missed, and a false positive only
//! causes a check: the repair job decides from the replicas' replies and the metadata at that time.

use metadata::vnode::Segment;
use placement::rank::Item;
use types::collections::{SortedMap, SortedSet};
use types::{SegmentId, VnodeId};

use super::REPAIR_QUEUE_MAX;
use super::balance::{Plan, SUMMARY_AGE_MAX};
use super::queue::RepairQueue;
use super::sealed_segment::needs_replicas;
use crate::context::Context;
use crate::metadata::{assignments, nodes, placement_rules};
use crate::runtime::InternalEvent;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::RepairTimer;

#[derive(Debug, Default)]
pub(super) struct Survey {
    stage: Option<Stage>,
    has_refreshed: bool,
    scan: Scan<(VnodeId, SegmentId)>,
    /// The last segment that the previous scan could queue.
    last_queued: Option<SegmentId>,
}

#[derive(Debug)]
enum Stage {
    Refreshing,
    Planning(Plan),
    /// Segments to check. The flag marks those that the previous scan already reached, which sort last.
    Collecting(SortedSet<(bool, SegmentId)>),
}

/// A topic's placement rules, with the number of eligible nodes that they allow, and of those nodes' zones.
struct TopicRules {
    rules: placement::rules::Rules,
    allowed: usize,
    zones: usize,
}

impl Survey {
    /// Does nothing while the previous survey is unfinished.
    pub(super) fn start(&mut self, ctx: &mut Context, queue: &mut RepairQueue) {
        if self.stage.is_none() {
            queue.schedule_rechecks();
            queue.set_moves(SortedMap::new());
            (self.stage, self.has_refreshed) = (planning(ctx, queue), false);
            self.step(ctx, queue);
        }
    }

    pub(super) fn step(&mut self, ctx: &mut Context, queue: &mut RepairQueue) {
        let mut budget = ctx.rt.config.scan_batch_max;
        while let Some(mut stage) = self.stage.take() {
            if !self.visit(ctx, queue, &mut stage, &mut budget) {
                self.stage = Some(stage);
                return ctx.rt.after(STEP_PAUSE, RepairTimer::Survey);
            }
            match stage {
                Stage::Refreshing => self.stage = planning(ctx, queue),
                Stage::Planning(plan) => {
                    let moves = plan.into_moves();
                    if moves.is_none() && !self.has_refreshed {
                        (self.stage, self.has_refreshed) = (Some(Stage::Refreshing), true);
                        ctx.emit(InternalEvent::SummariesWanted);
                        return ctx.rt.after(SUMMARY_AGE_MAX / 2, RepairTimer::Survey);
                    }
                    queue.set_moves(moves.unwrap_or_default());
                    self.stage = collecting(queue);
                }
                Stage::Collecting(candidates) => {
                    self.last_queued = candidates.last().map(|(_, id)| *id);
                    queue.extend(ctx, candidates.into_iter().map(|(_, id)| id));
                }
            }
        }
    }

    /// Returns whether the stage has finished.
    fn visit(&mut self, ctx: &Context, queue: &RepairQueue, stage: &mut Stage, budget: &mut usize) -> bool {
        let meta = &ctx.meta;
        let view = nodes::node_view(&ctx.rt, &ctx.meta);
        let mut rules_by_topic = SortedMap::new();
        let mut needs_check = |id: SegmentId, entry: &Segment| {
            if entry.is_evicted() {
                return needs_replicas(ctx, id, entry);
            }
            let topic = id.range.topic;
            let set = &entry.replicas;
            let TopicRules { rules, allowed, zones } = rules_by_topic.entry(topic).or_insert_with(|| {
                let rules = placement_rules::segment_rules(meta, topic);
                let nodes: Vec<_> =
                    view.eligible.iter().copied().filter(|node| rules.allows(*node)).collect();
                let zones = rules.domains.as_ref().map_or(0, |domains| domains.count(&nodes));
                TopicRules { rules, allowed: nodes.len(), zones }
            });
            let factor = placement_rules::replication_factor(meta, id.range);
            let staying = set.iter().filter(|node| view.keeps(**node)).count();
            let is_under_replicated = staying < set.len() || staying < factor.min(*allowed);
            let is_misplaced = || {
                if let Some(assignment) = assignments::of(meta, id.range)
                    && rules.accepts(&assignment.replicas)
                {
                    let mut missing =
                        assignment.replicas.iter().filter(|node| !set.contains(node)).peekable();
                    let can_shrink = missing.peek().is_none() && !assignment.keeps_old_factor();
                    let can_move = can_shrink || missing.any(|node| view.eligible.contains(node));
                    return can_move && !assignment.is_met_by(entry);
                }
                let config = meta.config(topic);
                // A segment from a time without one of the zones looks healthy, and nothing else would revisit it.
                let lacks_zone =
                    rules.domains.as_ref().is_some_and(|domains| domains.count(set) < set.len().min(*zones));
                config.replicas.is_chosen() && set.len() > factor
                    || (config.has_constraints || lacks_zone)
                        && rules.improve(Item::Segment(id), set, &view.eligible).is_some()
            };
            !entry.is_active() && (is_under_replicated || !queue.is_healthy(id, set) || is_misplaced())
        };
        let include = |vnode| ctx.raft.is_ready_leader(vnode);
        let segments = |after| meta.segments_after(after, include);
        self.scan.step(budget, segments, |(vnode, id), entry| {
            match stage {
                Stage::Refreshing => return Visit::Finish,
                Stage::Planning(plan) if plan.is_complete() => return Visit::Finish,
                Stage::Planning(plan) => plan.offer(&ctx.meta, id, entry),
                // A migrating topic may appear in two vnodes.
                Stage::Collecting(candidates)
                    if needs_check(id, entry) && meta.owner_of(id.range.topic) == Some(vnode) =>
                {
                    candidates.insert((Some(id) <= self.last_queued, id));
                    if candidates.len() > REPAIR_QUEUE_MAX {
                        candidates.pop_last();
                    }
                }
                Stage::Collecting(_) => {}
            }
            Visit::Cost(1)
        })
    }
}

fn planning(ctx: &Context, queue: &RepairQueue) -> Option<Stage> {
    Plan::new(ctx).map(Stage::Planning).or_else(|| collecting(queue))
}

/// Skips collection while the repair queue is not empty.
fn collecting(queue: &RepairQueue) -> Option<Stage> {
    (!queue.has_waiting()).then(|| Stage::Collecting(SortedSet::new()))
}
