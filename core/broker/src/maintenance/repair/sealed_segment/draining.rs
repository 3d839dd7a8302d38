//! Gives a draining node the segments that it has missed, while its drain waits for a successor.
//!
//! That can take any time, and no other node could bring those segments to their factor. The copy is only added: a
//! replica on a draining node never allows another to be removed.

use types::{NodeId, RangeId};

use super::{Condition, Limits, Progress, RepairJob};
use crate::context::Context;
use crate::maintenance::repair::uses_whole_cluster;
use crate::metadata::{assignments, nodes, placement_rules};

/// A draining node that a sealed segment on `replicas` needs, and that can take a copy now.
pub(in crate::maintenance::repair) fn missing_draining_node(
    ctx: &Context,
    range: RangeId,
    replicas: &[NodeId],
) -> Option<NodeId> {
    if !uses_whole_cluster(&ctx.meta) || replicas.len() >= assignments::width_min(&ctx.meta, range) {
        return None;
    }
    assignments::needed_draining_nodes(&ctx.meta, range).into_iter().find(|node| {
        !replicas.contains(node)
            && ctx.rt.liveness.is_usable(*node)
            && !nodes::is_full(&ctx.rt, *node)
            && placement_rules::segment_rules(&ctx.meta, range.topic).allows(*node)
    })
}

impl RepairJob {
    /// `None` if there is no such node, or its copy has failed.
    pub(super) fn add_draining_node(&mut self, ctx: &mut Context, limits: &mut Limits) -> Option<Progress> {
        let node = missing_draining_node(ctx, self.segment.range, &self.replicas)?;
        if self.is(node, Condition::Complete) {
            let set = [&self.replicas[..], &[node]].concat();
            return Some(self.propose(ctx, set));
        }
        if self.complete_in_set() == 0 || !self.tried.insert(node) {
            return None;
        }
        self.targets.push_back(node);
        Some(self.repair_next_replica(ctx, limits))
    }
}
