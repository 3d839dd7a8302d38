//! Moves a sealed segment to the nodes of its partition's assignment.
//!
//! The set first grows, by one node for each job, so that a slow or absent node delays no other. The old replicas
//! leave together, under the usual rule for removing a replica.

use metadata::vnode::Assignment;
use types::NodeId;
use types::collections::SortedSet;

use super::{Condition, RepairJob};

impl RepairJob {
    /// The next set on the way to `assignment`. `keep` are the replicas that could stay, and `alive` the nodes that
    /// could have one. The caller adds substitutes if the result is smaller than `factor`.
    pub(super) fn step_toward(
        &self,
        assignment: &Assignment,
        keep: &[NodeId],
        alive: &SortedSet<NodeId>,
        factor: usize,
    ) -> Vec<NodeId> {
        let assigned = &assignment.replicas;
        let mut added: Vec<NodeId> =
            assigned.iter().copied().filter(|node| !keep.contains(node) && alive.contains(node)).collect();
        // A replica that must leave may need all the new ones first.
        if keep.len() == self.replicas.len() {
            added.truncate(factor.saturating_sub(keep.len()).max(1));
        }
        let is_ready = |node: &NodeId| {
            added.contains(node) || keep.contains(node) && self.is(*node, Condition::Complete)
        };
        let mut set = [keep, &added[..]].concat();
        if assigned.len() >= factor && assigned.iter().all(is_ready) {
            set.retain(|node| assigned.contains(node));
        }
        set
    }
}
