//! Chooses the voters of a Raft group so that it survives the loss of any one zone.
//!
//! A group is *spread* if no zone holds half or more of its voters. Its [`excess`] says how far it is from that.
//!
//! Invariants:
//! - A [`swap`] lowers the excess, so repeated swaps end, and none is undone.
//! - They end at the lowest excess that the candidates allow.
//! - A zone that the group could lose before a swap, it can lose after it.
//!
//! The caller orders the nodes by its own preferences, such as load, which decide only among equally spread sets.

use types::NodeId;
use types::collections::SortedMap;

use crate::balance::Move;
use crate::domains::{Domain, Domains};

/// The fewest voters that survive one failure.
pub const SMALL_GROUP: usize = 3;
/// The fewest voters that survive two failures. More would slow every commit.
pub const LARGE_GROUP: usize = 5;

/// The number of voters that would have to move to other zones for the group to be spread.
#[must_use]
pub fn excess(voters: &[NodeId], zones: &Domains) -> usize {
    let limit = zone_limit(voters.len());
    count_by_zone(voters, zones).values().map(|count| count.saturating_sub(limit)).sum()
}

/// Whether some `size` of these distinct nodes would be spread.
#[must_use]
pub fn can_spread(size: usize, nodes: &[NodeId], zones: &Domains) -> bool {
    let limit = zone_limit(size);
    count_by_zone(nodes, zones).values().map(|count| limit.min(*count)).sum::<usize>() >= size
}

/// Whether these distinct nodes can hold five voters, without giving up a spread that three would have.
#[must_use]
pub fn can_hold_five(nodes: &[NodeId], zones: &Domains) -> bool {
    nodes.len() >= LARGE_GROUP
        && (can_spread(LARGE_GROUP, nodes, zones) || !can_spread(SMALL_GROUP, nodes, zones))
}

/// The replacement of one voter that lowers the excess, or `None` if there is none.
///
/// Both lists start with the most preferred node. The last voter of the fullest zone leaves, for the first
/// candidate in the emptiest one. Candidates that are voters already are ignored.
#[must_use]
pub fn swap(voters: &[NodeId], candidates: &[NodeId], zones: &Domains) -> Option<Move> {
    let limit = zone_limit(voters.len());
    let counts = count_by_zone(voters, zones);
    let voters_in_zone_of = |node: &NodeId| counts.get(&zones.of(*node)).copied().unwrap_or(0);
    let from = voters.iter().copied().max_by_key(voters_in_zone_of)?;
    let outsiders = candidates.iter().copied().filter(|node| !voters.contains(node));
    let to = outsiders.min_by_key(voters_in_zone_of)?;
    (voters_in_zone_of(&from) > limit && voters_in_zone_of(&to) < limit).then_some(Move { from, to })
}

/// The best spread `size` of `members`, in their order. Among equally spread sets, earlier members stay.
///
/// Given the voters and the newcomer of a [`swap`], it keeps the newcomer. So a group's leader needs no memory of a
/// swap that it, or its predecessor, has begun.
#[must_use]
pub fn trim(members: &[NodeId], size: usize, zones: &Domains) -> Vec<NodeId> {
    let mut counts: SortedMap<Domain, usize> = SortedMap::new();
    let mut kept = Vec::new();
    let mut crowded = Vec::new();
    for node in members {
        let count = counts.entry(zones.of(*node)).or_default();
        *count += 1;
        if *count <= zone_limit(size) {
            kept.push(*node);
        } else {
            crowded.push(*node);
        }
    }
    kept.extend(crowded);
    kept.truncate(size);
    members.iter().copied().filter(|node| kept.contains(node)).collect()
}

/// The nodes that decide the size of a group. No list repeats a node.
#[derive(Clone, Copy, Debug)]
pub struct Nodes<'a> {
    /// The group's voters now.
    pub voters: &'a [NodeId],
    /// All nodes that could vote, including those that are down.
    pub members: &'a [NodeId],
    /// The members that are up.
    pub healthy: &'a [NodeId],
    /// The members that have been down for long enough to be replaced.
    pub lost: &'a [NodeId],
}

/// The size of a group that has members enough for five voters: five, or three if only three can be spread.
///
/// It grows on the evidence of healthy nodes, and shrinks on that of lost or removed ones. In between it keeps its
/// size, so neither a restart nor a new leader, which has yet to learn who is lost, changes it.
#[must_use]
pub fn group_size(nodes: Nodes<'_>, zones: &Domains) -> usize {
    let Nodes { voters, members, healthy, lost } = nodes;
    let remaining: Vec<NodeId> = members.iter().copied().filter(|node| !lost.contains(node)).collect();
    let is_available = |node: &NodeId| healthy.contains(node) || voters.contains(node);
    let available: Vec<NodeId> = remaining.iter().copied().filter(is_available).collect();
    if !can_spread(SMALL_GROUP, members, zones) || can_spread(LARGE_GROUP, &available, zones) {
        return LARGE_GROUP;
    }
    if voters.len() <= SMALL_GROUP {
        return SMALL_GROUP;
    }
    // Giving up the tolerance of a second failure must buy that of a zone at once.
    let healthy_voters: Vec<NodeId> = voters.iter().copied().filter(|node| healthy.contains(node)).collect();
    let gains_a_zone = can_spread(SMALL_GROUP, &healthy_voters, zones);
    let may_stay_large = voters.len() >= LARGE_GROUP && can_spread(LARGE_GROUP, &remaining, zones);
    if gains_a_zone && !may_stay_large { SMALL_GROUP } else { LARGE_GROUP }
}

/// The most voters of a group of `size` that are less than half of it.
pub(crate) fn zone_limit(size: usize) -> usize {
    size.saturating_sub(1) / 2
}

fn count_by_zone(nodes: &[NodeId], zones: &Domains) -> SortedMap<Domain, usize> {
    let mut counts = SortedMap::new();
    for node in nodes {
        *counts.entry(zones.of(*node)).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests;
