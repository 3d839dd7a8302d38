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
//! While nothing changes and all checks succeed, collecting runs at a [`Pace`]. The routine rechecks go on without it.
//!
//! The metadata can change between steps. The next pass finds anything missed, and a false positive only
//! causes a check: the repair job decides from the replicas' replies and the metadata at that time.

use metadata::vnode::Segment;
use placement::rank::{Item, score};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, VnodeId};

use super::balance::{Plan, SUMMARY_AGE_MAX};
use super::queue::{RepairQueue, Waiting};
use super::sealed_segment::{missing_draining_node, needs_replicas};
use super::{PASS_INTERVAL, REPAIR_QUEUE_MAX, targets, uses_whole_cluster};
use crate::context::Context;
use crate::metadata::{Catalog, assignments, nodes, placement_rules};
use crate::runtime::InternalEvent;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::RepairTimer;

#[derive(Debug, Default)]
pub(super) struct Survey {
    stage: Option<Stage>,
    pub(super) pace: Pace,
    /// The segments to check again, if this pass collects no others.
    only_rechecks: Option<Vec<SegmentId>>,
    has_refreshed: bool,
    /// When a plan last found no move, although the nodes differ. Unequal zones always do.
    fruitless_at: Option<Instant>,
    scan: Scan<(VnodeId, SegmentId)>,
    /// The last segment that the previous scan could queue.
    last_queued: Option<Candidate>,
    /// The nodes that were down when the last collection began, and whether each was lost.
    outages: SortedSet<(NodeId, bool)>,
}

/// A segment that needs a job. The least comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    need: Need,
    /// Mixes the ranges. Consecutive segments of one have the same holders, which would be the only sources.
    shuffle: u64,
    segment: SegmentId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// The segment lacks copies, and has this many.
    Copies(usize),
    /// It may lack some.
    Check,
    /// It has enough, but belongs elsewhere.
    Relocation,
    Recall,
}

impl Candidate {
    fn new(meta: &Catalog, segment: SegmentId, need: Need) -> Self {
        if !uses_whole_cluster(meta) {
            return Self { need: Need::Check, shuffle: 0, segment };
        }
        // Consecutive segments may share an object in the bucket.
        let shuffle = if need == Need::Recall { 0 } else { score(Item::Segment(segment), NodeId(0)) };
        Self { need, shuffle, segment }
    }
}

#[derive(Debug)]
enum Stage {
    Refreshing,
    Planning(Plan),
    /// Segments to check. The flag marks those that the previous scan already reached, which sort last.
    Collecting(SortedSet<(bool, Candidate)>),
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
            if queue.take_needs_survey() {
                self.pace.wake();
            }
            let rechecks = queue.schedule_rechecks(ctx);
            let is_due = self.pace.is_due(Turn::new(&ctx.rt.config, PASS_INTERVAL));
            self.only_rechecks = (!is_due).then_some(rechecks);
            // Moves that wait behind repairs keep their turn, or endless checks could keep them from ever starting.
            if !(uses_whole_cluster(&ctx.meta) && queue.has_waiting()) {
                queue.set_moves(&ctx.meta, SortedMap::new());
            }
            self.stage = self.planning(ctx, queue);
            self.has_refreshed = false;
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
                Stage::Refreshing => self.stage = self.planning(ctx, queue),
                Stage::Planning(plan) => {
                    if plan.is_fruitless() {
                        self.fruitless_at = Some(ctx.rt.now);
                    }
                    let moves = plan.into_moves();
                    if moves.is_none() && !self.has_refreshed {
                        (self.stage, self.has_refreshed) = (Some(Stage::Refreshing), true);
                        ctx.emit(InternalEvent::SummariesWanted);
                        return ctx.rt.after(SUMMARY_AGE_MAX / 2, RepairTimer::Survey);
                    }
                    let moves = moves.unwrap_or_default();
                    // In release 0.5, only a collected segment moves.
                    if !moves.is_empty() {
                        self.only_rechecks = None;
                    }
                    queue.set_moves(&ctx.meta, moves);
                    self.stage = self.collecting(ctx, queue);
                }
                Stage::Collecting(found) => {
                    self.enqueue(ctx, queue, found.into_iter().map(|(_, candidate)| candidate).collect());
                }
            }
        }
    }

    fn planning(&mut self, ctx: &mut Context, queue: &mut RepairQueue) -> Option<Stage> {
        let delay = ctx.rt.config.balance_delay().unwrap_or_default();
        let is_resting = self.fruitless_at.is_some_and(|at| ctx.rt.now.since(at) < delay);
        let plan = if is_resting { None } else { Plan::new(ctx, queue) };
        plan.map(Stage::Planning).or_else(|| self.collecting(ctx, queue))
    }

    /// Skips collection while the repair queue is not empty, unless a further outage has changed what is most urgent.
    fn collecting(&mut self, ctx: &mut Context, queue: &mut RepairQueue) -> Option<Stage> {
        if uses_whole_cluster(&ctx.meta) {
            let lost = nodes::node_view(&ctx.rt, &ctx.meta).lost;
            let all = ctx.meta.cluster().nodes().map(|(node, _)| node);
            let down = all.filter(|node| !ctx.rt.liveness.is_up(*node));
            let outages: SortedSet<_> = down.map(|node| (node, lost.contains(&node))).collect();
            if !outages.iter().all(|outage| self.outages.contains(outage)) {
                queue.clear_waiting();
                self.last_queued = None;
                self.only_rechecks = None;
            }
            self.outages = outages;
        }
        if queue.has_waiting() {
            self.pace.wake();
            return None;
        }
        let Some(rechecks) = self.only_rechecks.take() else {
            return Some(Stage::Collecting(SortedSet::new()));
        };
        queue.extend(ctx, rechecks.into_iter().map(|segment| Waiting { segment, is_routine: true }));
        None
    }

    fn enqueue(&mut self, ctx: &mut Context, queue: &mut RepairQueue, mut candidates: Vec<Candidate>) {
        self.last_queued = candidates.last().copied();
        if candidates.len() == REPAIR_QUEUE_MAX || candidates.iter().any(|found| found.need != Need::Check) {
            self.pace.wake();
        }
        if uses_whole_cluster(&ctx.meta) {
            candidates.shared_sort();
        }
        let waiting = |candidate: Candidate| Waiting {
            segment: candidate.segment,
            is_routine: candidate.need == Need::Check,
        };
        queue.extend(ctx, candidates.into_iter().map(waiting));
    }

    /// Returns whether the stage has finished.
    fn visit(&mut self, ctx: &Context, queue: &RepairQueue, stage: &mut Stage, budget: &mut usize) -> bool {
        let meta = &ctx.meta;
        let view = nodes::node_view(&ctx.rt, &ctx.meta);
        let mut rules_by_topic = SortedMap::new();
        let preferences = targets::preferences(ctx, &view.eligible);
        let mut need_of = |id: SegmentId, entry: &Segment| {
            if entry.is_evicted() {
                return needs_replicas(ctx, id, entry).then_some(Need::Recall);
            }
            if entry.is_active() {
                return None;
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
            let is_under_replicated = staying < set.len()
                || staying < factor.min(*allowed)
                || !view.draining.is_empty() && missing_draining_node(ctx, id.range, set).is_some();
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
                let can_improve = || {
                    let candidates = targets::for_rules(ctx, rules, set, &view.eligible, &preferences);
                    rules.improve(Item::Segment(id), set, &candidates).is_some()
                };
                config.replicas.is_chosen() && set.len() > factor
                    || (config.has_constraints || lacks_zone) && can_improve()
            };
            let reachable = || set.iter().filter(|node| ctx.rt.liveness.is_up(**node)).count();
            if is_under_replicated {
                let copies = reachable();
                return Some(if copies < factor { Need::Copies(copies) } else { Need::Relocation });
            }
            if queue.is_healthy(id, set) {
                return is_misplaced().then_some(Need::Relocation);
            }
            if queue.was_short(id) {
                return Some(Need::Copies(reachable().min(set.len().saturating_sub(1))));
            }
            Some(Need::Check)
        };
        let include = |vnode| ctx.raft.is_ready_leader(vnode);
        let segments = |after| meta.segments_after(after, include);
        self.scan.step(budget, segments, |(vnode, id), entry| {
            match stage {
                Stage::Refreshing => return Visit::Finish,
                Stage::Planning(plan) if plan.is_complete() => return Visit::Finish,
                Stage::Planning(plan) => return Visit::Cost(plan.offer(meta, queue, id, entry)),
                Stage::Collecting(candidates) => {
                    self.pace.count(1);
                    // A migrating topic may appear in two vnodes.
                    if let Some(need) = need_of(id, entry)
                        && meta.owner_of(id.range.topic) == Some(vnode)
                    {
                        let candidate = Candidate::new(meta, id, need);
                        candidates.insert((Some(candidate) <= self.last_queued, candidate));
                    }
                    if candidates.len() > REPAIR_QUEUE_MAX {
                        candidates.pop_last();
                    }
                }
            }
            Visit::Cost(1)
        })
    }
}
