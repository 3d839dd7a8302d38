//! Plans Raft membership changes that bring each vnode to its desired placement.
//!
//! Each step depends only on the group's current membership, so an interrupted change can simply be run
//! again. Ring tokens and the vnode count belong to `reshard`.
//!
//! Invariants:
//! - A member joins as a learner and is promoted once it has caught up.
//! - A caught-up voter is removed only when all desired members are caught-up voters, so the number of usable
//!   voters never falls below the smaller of the old and the desired count.
//! - The last caught-up replica is never removed.

use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};

/// A node's eligibility for placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub is_alive: bool,
    /// Whether it is an active member that is not draining.
    pub accepts_new: bool,
}

/// The nodes eligible for new replicas, in id order.
#[must_use]
pub fn candidates(nodes: &[Node]) -> Vec<NodeId> {
    let eligible = nodes.iter().filter(|node| node.is_alive && node.accepts_new);
    eligible.map(|node| node.id).collect::<SortedSet<_>>().into_iter().collect()
}

/// The membership change for one vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub vnode: VnodeId,
    /// Members to add, highest-ranked first.
    pub add: Vec<NodeId>,
    /// Members to remove, in their current order.
    pub remove: Vec<NodeId>,
}

/// The changes from `current` to `desired`, in the order of `desired`.
///
/// Skips vnodes that are unknown or already correct, and those that would shrink below `rf`. A smaller
/// desired set only means that a node is down, perhaps briefly, and a two-member group that loses a member
/// can never commit again.
#[must_use]
pub fn plan(
    current: &SortedMap<VnodeId, Vec<NodeId>>,
    desired: &[(VnodeId, Vec<NodeId>)],
    rf: usize,
) -> Vec<Change> {
    let difference = |left: &[NodeId], right: &[NodeId]| {
        left.iter().copied().filter(|node| !right.contains(node)).collect::<Vec<_>>()
    };
    let change = |(vnode, desired): &(VnodeId, Vec<NodeId>)| {
        let members = current.get(vnode).filter(|members| desired.len() >= members.len().min(rf))?;
        let add = difference(desired, members);
        let remove = difference(members, desired);
        (!add.is_empty() || !remove.is_empty()).then_some(Change { vnode: *vnode, add, remove })
    };
    desired.iter().filter_map(change).collect()
}

/// A Raft group's membership as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub voters: SortedSet<NodeId>,
    pub learners: SortedSet<NodeId>,
    /// Voters and learners that are reachable and up to date.
    pub caught_up: SortedSet<NodeId>,
}

/// The next membership step for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add the node as a learner.
    Add(NodeId),
    /// Promote the learner to a voter.
    Promote(NodeId),
    Remove(NodeId),
    /// Wait for this member to catch up.
    Wait(NodeId),
    /// The desired set is empty, and removing every member would lose the group's state.
    Blocked,
    /// The voters are exactly the desired members.
    Done,
}

/// The next step towards `desired`, which is ordered by preference. Unwanted learners are removed first,
/// because they have no vote and a group's size is limited.
#[must_use]
pub fn next_step(group: &Membership, desired: &[NodeId]) -> Step {
    if let Some(stray) = group.learners.iter().find(|node| !desired.contains(node)) {
        return Step::Remove(*stray);
    }
    let member = |node: &NodeId| group.voters.contains(node) || group.learners.contains(node);
    if let Some(missing) = desired.iter().find(|node| !member(node)) {
        return Step::Add(*missing);
    }
    let waiting: Vec<NodeId> = desired.iter().copied().filter(|node| !group.voters.contains(node)).collect();
    if let Some(ready) = waiting.iter().find(|node| group.caught_up.contains(node)) {
        return Step::Promote(*ready);
    }
    if let Some(learner) = waiting.first() {
        return Step::Wait(*learner);
    }
    // Remove lagging voters first, since they raise the quorum size without contributing. They may come back,
    // though, so do it only if the rest can form a quorum.
    let has_quorum_without = |removed: NodeId| {
        let rest = group.voters.iter().filter(|node| **node != removed);
        let caught_up = rest.clone().filter(|node| group.caught_up.contains(node)).count();
        caught_up * 2 > rest.count()
    };
    let leaving = group.voters.iter().filter(|node| !desired.contains(node));
    let lagging = desired.iter().find(|node| !group.caught_up.contains(node));
    match leaving.min_by_key(|node| (group.caught_up.contains(node), **node)) {
        None => Step::Done,
        Some(_) if desired.is_empty() => Step::Blocked,
        Some(node) if !group.caught_up.contains(node) && has_quorum_without(*node) => Step::Remove(*node),
        Some(node) => lagging.map_or(Step::Remove(*node), |node| Step::Wait(*node)),
    }
}

/// Debounces automatic rebalancing: a plan runs only after it has been the same for several ticks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stabilization {
    plan: Vec<Change>,
    streak: u32,
}

impl Stabilization {
    /// Records this tick's plan (`None` without the lease) and returns whether it has been the same for
    /// `needed` ticks. The count restarts after returning `true`. A `needed` of 0 counts as 1.
    pub fn tick(&mut self, plan: Option<&[Change]>, needed: u32) -> bool {
        let plan = plan.unwrap_or(&[]);
        if plan.is_empty() {
            *self = Self::default();
            return false;
        }
        if self.plan != plan {
            *self = Self { plan: plan.to_vec(), streak: 0 };
        }
        self.streak += 1;
        let is_stable = self.streak >= needed.max(1);
        if is_stable {
            *self = Self::default();
        }
        is_stable
    }
}

#[cfg(test)]
mod tests;
