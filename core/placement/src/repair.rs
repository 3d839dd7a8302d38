//! Repairs existing replica sets: finds under-replicated or badly spread ones and chooses replacements.
//!
//! The caller decides which nodes count as alive. A live replica is kept regardless of its rank, because
//! moving it would copy data for no gain.

use types::collections::{SharedSort, SortedSet};
use types::{NodeId, SegmentId};

use crate::domains::Domains;
use crate::rank::{Item, rank};

/// Keeps the live nodes of `current` in order, and adds nodes until there are `min(rf, alive)`. Each new node
/// is the highest-ranked one in the least represented domains. Surplus replicas are kept, and domain
/// constraints never prevent a repair.
#[must_use]
pub fn repaired_set(
    item: Item,
    current: &[NodeId],
    alive: &SortedSet<NodeId>,
    rf: usize,
    spread: Option<&Domains>,
) -> Vec<NodeId> {
    let mut set: Vec<NodeId> = Vec::new();
    for node in current {
        if alive.contains(node) && !set.contains(node) {
            set.push(*node);
        }
    }
    let mut candidates: Vec<NodeId> = alive.iter().copied().filter(|node| !set.contains(node)).collect();
    candidates = rank(item, &candidates);
    while set.len() < rf.min(alive.len()) {
        let domain_load = |node: &NodeId| {
            spread.map_or(0, |domains| {
                set.iter().filter(|member| domains.of(**member) == domains.of(*node)).count()
            })
        };
        // `min_by_key` returns the first minimum, which has the highest rank.
        let Some(at) = (0..candidates.len()).min_by_key(|at| domain_load(&candidates[*at])) else { break };
        set.push(candidates.remove(at));
    }
    set
}

/// The segments with fewer than `min(rf, alive)` distinct live replicas, in id order.
#[must_use]
pub fn under_replicated<'a>(
    segments: impl IntoIterator<Item = (SegmentId, &'a [NodeId])>,
    alive: &SortedSet<NodeId>,
    rf: usize,
) -> Vec<SegmentId> {
    let target = rf.min(alive.len());
    let live_count = |replicas: &[NodeId]| alive.iter().filter(|node| replicas.contains(node)).count();
    let below_target = segments.into_iter().filter(|(_, replicas)| live_count(replicas) < target);
    let mut found: Vec<SegmentId> = below_target.map(|(id, _)| id).collect();
    found.shared_sort();
    found
}

/// The segments whose replicas, alive or not, cover fewer than `min_domains` domains, in the order of their ids.
#[must_use]
pub fn domain_violations<'a>(
    segments: impl IntoIterator<Item = (SegmentId, &'a [NodeId])>,
    domains: &Domains,
    min_domains: usize,
) -> Vec<SegmentId> {
    let violating = segments.into_iter().filter(|(_, replicas)| domains.count(replicas) < min_domains);
    let mut found: Vec<SegmentId> = violating.map(|(id, _)| id).collect();
    found.shared_sort();
    found
}

#[cfg(test)]
mod tests;
