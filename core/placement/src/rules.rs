//! Placement rules, evaluated for the cluster's current nodes. They apply to segments and vnodes alike.
//!
//! A replica set has a [`Cost`]. A move must lower it, so repeated moves end, and none is undone.

use types::NodeId;
use types::collections::{SortedMap, SortedSet};

use crate::balance::Move;
use crate::domains::{Domain, Domains};
use crate::rank::{Item, rank};

/// What a replica set should look like.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Nodes that fail the hard constraint. They never receive a replica.
    pub excluded: SortedSet<NodeId>,
    /// Nodes that fail the soft constraint, with the number of terms that each fails.
    pub penalties: SortedMap<NodeId, usize>,
    /// Without domains, each node is its own.
    pub domains: Option<Domains>,
    pub min_domains: usize,
    pub max_skew: Option<MaxSkew>,
    /// Whether a new replica set is refused if it breaks `min_domains` or `max_skew`.
    pub strict_domains: bool,
}

/// Limits the difference between the replica counts of any two domains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaxSkew {
    pub replicas: usize,
    /// The number of domains that could hold a replica. An unused one counts as having none.
    pub domains: usize,
}

/// How far a replica set is from the rules. Earlier fields matter more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost {
    /// Replicas on excluded nodes.
    pub excluded: usize,
    pub missing_domains: usize,
    /// The skew beyond the limit, summed over all pairs of domains.
    pub excess_skew: usize,
    pub penalty: usize,
    /// Replicas that add no domain. This alone breaks no rule.
    crowding: usize,
}

impl Cost {
    /// Whether any rule is broken, hard or soft.
    #[must_use]
    pub fn is_violation(self) -> bool {
        Self { crowding: 0, ..self } != Self::default()
    }
}

impl Rules {
    #[must_use]
    pub fn allows(&self, node: NodeId) -> bool {
        !self.excluded.contains(&node)
    }

    #[must_use]
    pub fn penalty(&self, node: NodeId) -> usize {
        self.penalties.get(&node).copied().unwrap_or(0)
    }

    /// Whether some replica set could break these rules.
    #[must_use]
    pub fn can_be_violated(&self) -> bool {
        !self.excluded.is_empty()
            || !self.penalties.is_empty()
            || self.min_domains > 1
            || self.max_skew.is_some()
    }

    #[must_use]
    pub fn cost(&self, set: &[NodeId]) -> Cost {
        let loads: Vec<usize> = self.domains.as_ref().map_or(vec![1; set.len()], |domains| {
            let mut loads: SortedMap<Domain, usize> = SortedMap::new();
            set.iter().for_each(|node| *loads.entry(domains.of(*node)).or_default() += 1);
            loads.into_values().collect()
        });
        let excess_skew = self.max_skew.as_ref().map_or(0, |max| {
            let excess_over = |low: usize| -> usize {
                loads.iter().map(|high| high.saturating_sub(low).saturating_sub(max.replicas)).sum()
            };
            let unused = max.domains.saturating_sub(loads.len());
            unused * excess_over(0) + loads.iter().copied().map(excess_over).sum::<usize>()
        });
        Cost {
            excluded: set.iter().filter(|node| !self.allows(**node)).count(),
            missing_domains: self.min_domains.saturating_sub(loads.len()),
            excess_skew,
            penalty: set.iter().map(|node| self.penalty(*node)).sum(),
            crowding: set.len() - loads.len(),
        }
    }

    /// Whether `set` meets the hard rules.
    #[must_use]
    pub fn accepts(&self, set: &[NodeId]) -> bool {
        let cost = self.cost(set);
        cost.excluded == 0 && !(self.strict_domains && cost.missing_domains + cost.excess_skew > 0)
    }

    /// Whether a move that is made for another reason leaves the set at least as well placed.
    #[must_use]
    pub fn permits(&self, set: &[NodeId], planned: Move) -> bool {
        self.allows(planned.to) && self.cost(&planned.apply_to(set)) <= self.cost(set)
    }

    /// Chooses up to `count` nodes, preferring earlier ones. The first allowed node is always chosen, and stays
    /// first.
    #[must_use]
    pub fn choose(&self, ranked: &[NodeId], count: usize) -> Vec<NodeId> {
        let allowed: Vec<NodeId> = ranked.iter().copied().filter(|node| self.allows(*node)).collect();
        let mut set = self.domains.as_ref().map_or(allowed.clone(), |domains| domains.interleave(&allowed));
        set.truncate(count);
        while let Some(better) = self.best_move(&set, set.get(1..).unwrap_or_default(), &allowed) {
            set = better.apply_to(&set);
        }
        set
    }

    /// The set after the one move to a candidate that lowers its cost most, or `None` if no move does.
    #[must_use]
    pub fn improve(&self, item: Item, set: &[NodeId], candidates: &SortedSet<NodeId>) -> Option<Vec<NodeId>> {
        if self.cost(set) == Cost::default() {
            return None;
        }
        let candidates: Vec<NodeId> = candidates.iter().copied().collect();
        self.best_move(set, &rank(item, set), &rank(item, &candidates)).map(|best| best.apply_to(set))
    }

    /// The set without its least useful replica, or `None` if it has no more than `count`.
    #[must_use]
    pub fn shrink(&self, item: Item, set: &[NodeId], count: usize) -> Option<Vec<NodeId>> {
        let without = |node: NodeId| set.iter().copied().filter(|other| *other != node).collect::<Vec<_>>();
        let removable = (set.len() > count.max(1)).then(|| rank(item, set))?;
        removable.into_iter().rev().map(without).min_by_key(|rest| self.cost(rest))
    }

    /// Ties go to the last of `movable` and the first of `ranked`.
    fn best_move(&self, set: &[NodeId], movable: &[NodeId], ranked: &[NodeId]) -> Option<Move> {
        let current = Some(self.cost(set)).filter(|cost| *cost != Cost::default())?;
        // Nodes with the same domain and penalty are interchangeable, so one of each kind is enough.
        let mut kinds = SortedSet::new();
        let kind = |node: NodeId| (self.domains.as_ref().map(|domains| domains.of(node)), self.penalty(node));
        ranked
            .iter()
            .filter(|to| self.allows(**to) && !set.contains(to) && kinds.insert(kind(**to)))
            .flat_map(|to| movable.iter().rev().map(|from| Move { from: *from, to: *to }))
            .map(|candidate| (self.cost(&candidate.apply_to(set)), candidate))
            .min_by_key(|(cost, _)| *cost)
            .and_then(|(cost, best)| (cost < current).then_some(best))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Compares with a search of all sets. Each node is (domain, excluded, penalty).
        #[test]
        fn moves_meet_the_hard_rules_whenever_some_set_does(
            nodes in prop::collection::vec((0..3_u8, prop::bool::weighted(0.3), 0..3_usize), 5..8),
            (count, min_domains, skew) in (1..6_usize, 0..4_usize, prop::option::of(1..3_usize)),
        ) {
            let nodes: SortedMap<NodeId, _> = (0..).map(NodeId).zip(nodes).collect();
            let usable: SortedSet<u8> = nodes.values().filter(|node| !node.1).map(|node| node.0).collect();
            let rules = Rules {
                excluded: nodes.iter().filter(|(_, node)| node.1).map(|(id, _)| *id).collect(),
                penalties: nodes.iter().map(|(id, node)| (*id, node.2)).collect(),
                domains: Some(Domains::new(nodes.iter().map(|(id, node)| (*id, vec![node.0].into())))),
                min_domains,
                max_skew: skew.map(|replicas| MaxSkew { replicas, domains: usable.len() }),
                strict_domains: true,
            };
            let is_valid = |set: &[NodeId]| {
                let loads = || usable.iter().map(|domain| set.iter().filter(|id| nodes[id].0 == *domain).count());
                set.iter().collect::<SortedSet<_>>().len() == count
                    && set.iter().all(|id| !nodes[id].1)
                    && loads().filter(|load| *load > 0).count() >= min_domains
                    && skew.is_none_or(|skew| loads().max() <= loads().min().map(|min| min + skew))
            };
            let ids: Vec<NodeId> = nodes.keys().copied().collect();
            let subset = |bits: u128| ids.iter().copied().filter(|id| bits >> id.0 & 1 == 1).collect::<Vec<_>>();
            let is_possible = (0..1 << ids.len()).any(|bits| is_valid(&subset(bits)));
            let mut set = ids[..count].to_vec();
            while let Some(better) = rules.improve(Item::Cluster, &set, &ids.iter().copied().collect()) {
                set = better;
            }
            prop_assert_eq!((set.len(), is_valid(&set), rules.accepts(&set)), (count, is_possible, is_possible));
            prop_assert_eq!(is_valid(&rules.choose(&ids, count)), is_possible);
        }
    }

    #[test]
    fn soft_constraint_yields_only_when_nodes_run_out() {
        let rules = Rules { penalties: [(NodeId(2), 2), (NodeId(3), 1)].into(), ..Rules::default() };
        let nodes = [1, 2, 3, 4].map(NodeId);
        assert_eq!(rules.choose(&nodes, 2), [1, 4].map(NodeId));
        assert_eq!(rules.choose(&nodes, 3), [1, 3, 4].map(NodeId));
        assert_eq!(rules.shrink(Item::Cluster, &nodes, 3), Some([1, 3, 4].map(NodeId).to_vec()));
        assert_eq!(rules.shrink(Item::Cluster, &nodes, 4), None);
    }
}
