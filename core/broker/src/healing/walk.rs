//! The part of a pass that looks at every sealed segment, a few of them with each step.
//!
//! Owns how far that is. A cluster has millions of them, and appends wait while the core looks.
//!
//! ```text
//! Weighing ─▶ Planning ─▶ Looking ─▶ what was found is mended
//! └─ all vnodes (`balance`) ─┘ └ those led here
//! ```
//!
//! The tables change between two steps. What is missed so is found by the next pass; what is found is only a reason to ask
//! the copies, and `mend` decides from their answers and from the tables as they are then.

use std::collections::BTreeSet;

use metadata::vnode::Segment;
use types::{Instant, NodeId, SegmentId, VnodeId};

use super::MENDS_WAITING_MAX;
use super::balance::{Plan, Weights};
use crate::node::Node;
use crate::retention::BETWEEN_STEPS;

/// A pass under way.
#[derive(Debug)]
pub(super) struct Walk {
    stage: Stage,
    /// The last segment that the stage has looked at.
    after: Option<(VnodeId, SegmentId)>,
    due: Instant,
}

#[derive(Debug)]
enum Stage {
    Weighing(Weights),
    Planning(Plan),
    /// Segments whose copies are to be asked, and whether the last pass had room for them: those come last.
    Looking(BTreeSet<(bool, SegmentId)>),
}

impl Walk {
    /// When it goes on.
    pub(super) fn due(&self) -> Instant {
        self.due
    }
}

impl Node {
    pub(super) fn begin_walk(&mut self) {
        self.healing.moves.clear();
        match self.weights() {
            Some(weights) => self.walk_for(Stage::Weighing(weights)),
            None => self.walk_to_mend(),
        }
    }

    fn walk_for(&mut self, stage: Stage) {
        self.healing.walk = Some(Walk { stage, after: None, due: self.core.now });
    }

    /// Nothing is looked for while some still wait.
    fn walk_to_mend(&mut self) {
        if self.healing.to_mend.is_empty() {
            self.walk_for(Stage::Looking(BTreeSet::new()))
        } else {
            self.mend_more()
        }
    }

    /// Takes a step, if one is due.
    pub(super) fn walk_on(&mut self) {
        let (now, mut left) = (self.core.now, self.core.config.walk_max);
        while let Some(mut walk) = self.healing.walk.take_if(|walk| walk.due <= now) {
            left -= self.look_at(&mut walk, left);
            if left == 0 {
                self.healing.walk = Some(Walk { due: now.plus(BETWEEN_STEPS), ..walk });
            } else {
                self.walked(walk.stage);
            }
        }
    }

    /// Looks at the next segments and says at how many: fewer than `most` when the stage is through.
    fn look_at(&self, walk: &mut Walk, most: usize) -> usize {
        let (core, healing, living) = (&self.core, &self.healing, self.living());
        let rf = core.config.segment_replicas.max(1).min(living.able.len());
        let needs = |id: SegmentId, listed: &Segment| {
            let stays = |node: &&NodeId| living.belonging.contains(node) && !living.lost.contains(node);
            let staying = listed.replicas.iter().filter(stays).count();
            let is_short = staying < listed.replicas.len() || staying < rf;
            !listed.is_active() && (is_short || !healing.settled.contains(&id))
        };
        let is_own = matches!(walk.stage, Stage::Looking(_));
        let wanted = |vnode| !is_own || core.meta.group(vnode).is_some_and(raft::Group::is_ready);
        let mut count = 0;
        for ((vnode, id), listed) in core.meta.segments_after(walk.after, wanted).take(most) {
            match &mut walk.stage {
                Stage::Weighing(weights) => weights.add(listed),
                Stage::Planning(plan) if plan.is_complete() => break,
                Stage::Planning(plan) => plan.offer(core, id, listed),
                // While a topic moves it may be in two.
                Stage::Looking(found)
                    if needs(id, listed) && core.meta.home(id.range.topic) == Some(vnode) =>
                {
                    found.insert((Some(id) <= healing.reached, id));
                    if found.len() > MENDS_WAITING_MAX {
                        found.pop_last();
                    }
                }
                Stage::Looking(_) => {}
            }
            (walk.after, count) = (Some((vnode, id)), count + 1);
        }
        count
    }

    fn walked(&mut self, stage: Stage) {
        match stage {
            Stage::Weighing(weights) => self.walk_for(Stage::Planning(weights.into_plan(&self.core))),
            Stage::Planning(Plan { moves, .. }) => {
                for segment in moves.keys() {
                    self.healing.settled.remove(segment);
                }
                self.healing.moves = moves;
                self.walk_to_mend();
            }
            Stage::Looking(found) => {
                self.healing.reached = found.last().map(|(_, id)| *id);
                self.healing.to_mend.extend(found.into_iter().map(|(_, id)| id));
                self.mend_more();
            }
        }
    }
}
