//! Repairs existing replica sets: finds under-replicated or badly spread ones and chooses replacements.
//!
//! The caller decides which nodes count as alive. A live replica is kept regardless of its rank, because
//! moving it would copy data for no gain.

use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{NodeId, SegmentId};

use crate::domains::Domains;
use crate::rank::{Item, rank};

/// A disk is emptier than another if that is fuller by this many thousandths.
const EMPTIER_BY: u64 = 20;

/// What makes one node a better target for a new replica than another.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// Chosen only if no other node is left, even in a domain that has a replica.
    pub last_resort: SortedSet<NodeId>,
    /// Nodes that have just been given a copy.
    pub complete: SortedSet<NodeId>,
    /// The used fraction of each disk whose size is known.
    pub thousandths: SortedMap<NodeId, u64>,
}

impl Preferences {
    fn is_emptier(&self, node: NodeId, other: NodeId) -> bool {
        let fractions = self.thousandths.get(&node).zip(self.thousandths.get(&other));
        fractions.is_some_and(|(own, others)| others.saturating_sub(*own) >= EMPTIER_BY)
    }
}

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
    preferred_set(item, current, alive, rf, spread, &Preferences::default())
}

/// Like [`repaired_set`], but of the two highest-ranked nodes, the emptier one is added. The emptiest of all would get
/// every copy, and the repair of a lost node would run at its pace.
#[must_use]
pub fn preferred_set(
    item: Item,
    current: &[NodeId],
    alive: &SortedSet<NodeId>,
    rf: usize,
    spread: Option<&Domains>,
    preferences: &Preferences,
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
        let drawbacks = |node: &NodeId| {
            (preferences.last_resort.contains(node), domain_load(node), !preferences.complete.contains(node))
        };
        let least = candidates.iter().map(drawbacks).min();
        let mut best = candidates.iter().copied().filter(|node| Some(drawbacks(node)) == least);
        let Some(first) = best.next() else { break };
        let chosen = best.next().filter(|second| preferences.is_emptier(*second, first)).unwrap_or(first);
        candidates.retain(|node| *node != chosen);
        set.push(chosen);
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
