//! Tells the operator why a job has changed its segment's replica set.

use types::NodeId;

use super::{Condition, RepairJob};
use crate::api::repair_log::SegmentMoveReason;
use crate::context::Context;
use crate::metadata::{assignments, nodes};

impl RepairJob {
    /// The most pressing reason, if `set` serves several.
    pub(super) fn reason_for(&self, ctx: &Context, set: &[NodeId]) -> SegmentMoveReason {
        if self.replicas.is_empty() {
            return SegmentMoveReason::Recall;
        }
        let mut replaced = Vec::from_iter(self.replicas.iter().copied().filter(|node| !set.contains(node)));
        if replaced.is_empty() {
            // A successor may join before its predecessor can leave.
            replaced.clone_from(&self.replicas);
        }
        let view = nodes::node_view(&ctx.rt, &ctx.meta);
        let is_draining = |node: &NodeId| view.draining.contains(node);
        let is_lost = |node: &NodeId| !view.keeps(*node) && !is_draining(node);
        let faults = [Condition::Damaged, Condition::Broken, Condition::Failed];
        let is_damaged = |node: &NodeId| faults.iter().any(|fault| self.is(*node, *fault));
        if replaced.iter().any(is_lost) || self.given_up_replicas().next().is_some() {
            SegmentMoveReason::LostNode
        } else if replaced.iter().any(is_draining) {
            SegmentMoveReason::Drain
        } else if replaced.iter().any(is_damaged) {
            SegmentMoveReason::Damage
        } else if assignments::in_force(&ctx.meta, self.segment.range).is_some() {
            SegmentMoveReason::Assignment
        } else if self.planned_move.is_some_and(|it| set.contains(&it.to) && replaced.contains(&it.from)) {
            SegmentMoveReason::Disk
        } else if set.len() == self.replicas.len() {
            SegmentMoveReason::Rule
        } else {
            SegmentMoveReason::Factor
        }
    }
}
