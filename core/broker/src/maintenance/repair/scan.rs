//! Scans all sealed segments for repair and balancing work.
//!
//! The scan runs in small steps, because a cluster can have millions of segments and appends wait while the
//! core thread is busy.
//!
//! ```text
//! Measuring ─▶ Planning ─▶ Collecting ─▶ repair queue
//! └──── all vnodes ───┘    └ vnodes led by this node
//! ```
//!
//! The metadata can change between steps. The next pass finds anything missed, and a false positive only
//! causes a check: the repair job decides from the replicas' replies and the metadata at that time.

use std::collections::{BTreeMap, BTreeSet};

use metadata::vnode::Segment;
use placement::rank::Item;
use types::{Instant, NodeId, SegmentId, VnodeId};

use super::REPAIR_QUEUE_MAX;
use super::balance::{NodeLoads, Plan};
use crate::maintenance::retention::STEP_PAUSE;
use crate::node::Node;

/// A scan in progress.
#[derive(Debug)]
pub(super) struct Scan {
    stage: Stage,
    /// The last segment visited in this stage.
    after: Option<(VnodeId, SegmentId)>,
    due: Instant,
}

#[derive(Debug)]
enum Stage {
    Measuring(NodeLoads),
    Planning(Plan),
    /// Segments to check. The flag marks those that the previous scan already reached, which sort last.
    Collecting(BTreeSet<(bool, SegmentId)>),
}

impl Scan {
    /// When the next step runs.
    pub(super) fn due(&self) -> Instant {
        self.due
    }
}

impl Node {
    pub(super) fn start_repair_scan(&mut self) {
        self.repair.moves.clear();
        match self.empty_node_loads() {
            Some(loads) => self.enter_repair_scan_stage(Stage::Measuring(loads)),
            None => self.start_collecting_repairs(),
        }
    }

    fn enter_repair_scan_stage(&mut self, stage: Stage) {
        self.repair.scan = Some(Scan { stage, after: None, due: self.ctx.now });
    }

    /// Skips collection while the repair queue is not empty.
    fn start_collecting_repairs(&mut self) {
        if self.repair.queue.is_empty() {
            self.enter_repair_scan_stage(Stage::Collecting(BTreeSet::new()))
        } else {
            self.start_queued_repairs()
        }
    }

    /// Runs one step, if it is due.
    pub(super) fn step_repair_scan(&mut self) {
        let (now, mut budget) = (self.ctx.now, self.ctx.config.scan_batch_max);
        while let Some(mut scan) = self.repair.scan.take_if(|scan| scan.due <= now) {
            budget -= self.scan_segments_for_repair(&mut scan, budget);
            if budget == 0 {
                self.repair.scan = Some(Scan { due: now.plus(STEP_PAUSE), ..scan });
            } else {
                self.finish_repair_scan_stage(scan.stage);
            }
        }
    }

    /// Visits up to `limit` segments and returns how many. A smaller number means that the stage is finished.
    fn scan_segments_for_repair(&self, scan: &mut Scan, limit: usize) -> usize {
        let (core, repairs, view) = (&self.ctx, &self.repair, self.node_view());
        let mut rules_by_topic = BTreeMap::new();
        let mut needs_check = |id: SegmentId, entry: &Segment| {
            let (topic, set) = (id.range.topic, &entry.replicas);
            let (rules, rf) = rules_by_topic.entry(topic).or_insert_with(|| {
                let rules = core.segment_rules(topic);
                let allowed = view.eligible.iter().filter(|node| rules.allows(**node)).count();
                (rules, core.replication_factor(topic).min(allowed))
            });
            let stays = |node: &&NodeId| view.members.contains(node) && !view.lost.contains(node);
            let staying = set.iter().filter(stays).count();
            let is_under_replicated = staying < set.len() || staying < *rf;
            let policy = core.policy_of(topic);
            let is_misplaced = || {
                policy.placement.replicas.value().is_some_and(|count| set.len() > usize::from(*count))
                    || policy.has_constraints()
                        && rules.improve(Item::Segment(id), set, &view.eligible).is_some()
            };
            !entry.is_active() && (is_under_replicated || !repairs.healthy.contains(&id) || is_misplaced())
        };
        let led_only = matches!(scan.stage, Stage::Collecting(_));
        let include = |vnode| !led_only || core.meta.group(vnode).is_some_and(raft::Group::is_ready);
        let mut count = 0;
        for ((vnode, id), entry) in core.meta.segments_after(scan.after, include).take(limit) {
            match &mut scan.stage {
                Stage::Measuring(loads) => loads.add(entry),
                Stage::Planning(plan) if plan.is_complete() => break,
                Stage::Planning(plan) => plan.offer(core, id, entry),
                // A migrating topic may appear in two vnodes.
                Stage::Collecting(candidates)
                    if needs_check(id, entry) && core.meta.owner_of(id.range.topic) == Some(vnode) =>
                {
                    candidates.insert((Some(id) <= repairs.scan_cursor, id));
                    if candidates.len() > REPAIR_QUEUE_MAX {
                        candidates.pop_last();
                    }
                }
                Stage::Collecting(_) => {}
            }
            (scan.after, count) = (Some((vnode, id)), count + 1);
        }
        count
    }

    fn finish_repair_scan_stage(&mut self, stage: Stage) {
        match stage {
            Stage::Measuring(loads) => {
                self.enter_repair_scan_stage(Stage::Planning(loads.into_plan(&self.ctx)))
            }
            Stage::Planning(Plan { moves, .. }) => {
                for segment in moves.keys() {
                    self.repair.healthy.remove(segment);
                }
                self.repair.moves = moves;
                self.start_collecting_repairs();
            }
            Stage::Collecting(candidates) => {
                self.repair.scan_cursor = candidates.last().map(|(_, id)| *id);
                self.repair.queue.extend(candidates.into_iter().map(|(_, id)| id));
                self.start_queued_repairs();
            }
        }
    }
}
