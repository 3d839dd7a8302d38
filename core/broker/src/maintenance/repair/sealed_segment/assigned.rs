//! Moves a sealed segment to the nodes of its partition's assignment.
//!
//! The set first grows, by one node for each job, so that a slow or absent node delays no other. The old replicas
//! leave together, under the usual rule for removing a replica. They stay while the factor exceeds the number of
//! assigned nodes, as it does in the first step of a reassignment that lowers it.

use metadata::vnode::Assignment;
use types::NodeId;
use types::collections::{SharedSort, SortedSet};

use super::{Condition, RepairJob};
use crate::metadata::Catalog;

/// What one job makes of a replica set.
pub(super) struct Step {
    pub(super) set: Vec<NodeId>,
    /// Substitutes fill the set up to this size.
    pub(super) width: usize,
}

impl RepairJob {
    /// The next set on the way to `assignment`. `keep` are the replicas that could stay, and `alive` the nodes that
    /// could have one.
    pub(super) fn step_toward(
        &self,
        meta: &Catalog,
        assignment: &Assignment,
        keep: &[NodeId],
        alive: &SortedSet<NodeId>,
        factor: usize,
    ) -> Step {
        let assigned = &assignment.replicas;
        let mut added: Vec<NodeId> =
            assigned.iter().copied().filter(|node| !keep.contains(node) && alive.contains(node)).collect();
        let mut width = factor;
        // A replica that must leave may need all the new ones first. So does a recall, which starts with none.
        if keep.len() == self.replicas.len() && !keep.is_empty() && added.len() > 1 {
            added.shared_sort_by_key(|node| {
                (!self.is(*node, Condition::Complete), self.would_be_throttled(meta, *node))
            });
            added.truncate(1);
            width = factor.min(keep.len() + 1);
        }
        let is_ready = |node: &NodeId| {
            added.contains(node) || keep.contains(node) && self.is(*node, Condition::Complete)
        };
        let mut set = [keep, &added[..]].concat();
        if assigned.len() >= factor && assigned.iter().all(is_ready) {
            set.retain(|node| assigned.contains(node));
        }
        Step { set, width }
    }
}
