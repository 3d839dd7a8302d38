//! Initial placement of one item or a set of items.
//!
//! Picks the highest-ranked nodes, optionally spread across failure domains and capped per node. The
//! replication factor takes priority over balance, and balance over spread. `repair` handles existing replica
//! sets.

use types::NodeId;
use types::collections::{SharedSort, SortedMap};

use crate::domains::Domains;
use crate::rank::{Item, rank};

/// Optional placement constraints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options<'a> {
    /// Spread replicas across these failure domains.
    pub spread: Option<&'a Domains>,
    /// The minimum number of domains per replica set. Without `spread`, each node is its own domain.
    pub min_domains: Option<MinDomains>,
}

/// See [`Options::min_domains`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MinDomains {
    pub count: usize,
    pub policy: Policy,
}

/// What happens when a placement covers too few domains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// It is made anyway and reported as a violation.
    Soft,
    /// It is refused.
    Hard,
}

/// Why placement failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The replication factor is zero.
    #[error("invalid_replication_factor")]
    InvalidReplicationFactor,
    /// There are no candidate nodes.
    #[error("no_brokers")]
    NoBrokers,
    /// The replica set would cover too few failure domains.
    #[error("insufficient_domains: {covered} of {required}")]
    InsufficientDomains {
        /// The number of domains that the best set covers.
        covered: usize,
        required: usize,
    },
}

/// Chooses `min(rf, candidates)` distinct nodes for `item`, with the preferred leader first.
pub fn place(
    item: Item,
    candidates: &[NodeId],
    rf: usize,
    options: Options<'_>,
) -> Result<Vec<NodeId>, Error> {
    let ranked = ranked(item, candidates, rf)?;
    let mut chosen = spread_across_domains(&ranked, options.spread);
    chosen.truncate(rf);
    check_domains(&chosen, options)?;
    Ok(chosen)
}

/// Places `items` in order while keeping the load per node balanced.
///
/// With `max_skew` set, nodes that have reached [`load_cap`] are skipped. If too few others remain, the least
/// loaded capped nodes complete the set. That never happens with a replication factor of 1.
pub fn place_all(
    items: &[Item],
    candidates: &[NodeId],
    rf: usize,
    options: Options<'_>,
    max_skew: Option<usize>,
) -> Result<Vec<(Item, Vec<NodeId>)>, Error> {
    let Some(max_skew) = max_skew else {
        return items.iter().map(|item| Ok((*item, place(*item, candidates, rf, options)?))).collect();
    };
    let mut loads: SortedMap<NodeId, usize> = candidates.iter().map(|node| (*node, 0)).collect();
    let cap = load_cap(items.len(), rf, loads.len(), max_skew);
    let mut placed = Vec::with_capacity(items.len());
    for item in items {
        let ranked = ranked(*item, candidates, rf)?;
        let (below, mut full): (Vec<NodeId>, Vec<NodeId>) = ranked.into_iter().partition(|n| loads[n] < cap);
        let mut chosen = spread_across_domains(&below, options.spread);
        // The sort is stable, so rank breaks ties.
        full.shared_sort_by_key(|node| loads[node]);
        chosen.extend(full);
        chosen.truncate(rf);
        check_domains(&chosen, options)?;
        for node in &chosen {
            *loads.entry(*node).or_default() += 1;
        }
        placed.push((*item, chosen));
    }
    Ok(placed)
}

/// The per-node item limit: an even share, rounded up, plus `max_skew - 1`. A `max_skew` of 0 counts as 1.
#[must_use]
pub fn load_cap(items: usize, rf: usize, candidates: usize, max_skew: usize) -> usize {
    let replicas = items.saturating_mul(rf.min(candidates));
    replicas.div_ceil(candidates.max(1)).saturating_add(max_skew.max(1) - 1)
}

fn ranked(item: Item, candidates: &[NodeId], rf: usize) -> Result<Vec<NodeId>, Error> {
    if rf < 1 {
        return Err(Error::InvalidReplicationFactor);
    }
    if candidates.is_empty() {
        return Err(Error::NoBrokers);
    }
    Ok(rank(item, candidates))
}

fn spread_across_domains(ranked: &[NodeId], spread: Option<&Domains>) -> Vec<NodeId> {
    spread.map_or_else(|| ranked.to_vec(), |domains| domains.interleave(ranked))
}

fn check_domains(chosen: &[NodeId], options: Options<'_>) -> Result<(), Error> {
    let Some(MinDomains { count: required, policy: Policy::Hard }) = options.min_domains else {
        return Ok(());
    };
    let covered = options.spread.map_or(chosen.len(), |domains| domains.count(chosen));
    if covered >= required { Ok(()) } else { Err(Error::InsufficientDomains { covered, required }) }
}

#[cfg(test)]
mod tests;
