//! Chooses sealed replicas to move to underloaded nodes, typically new ones.
//!
//! [`Balance`] is the rule of release 0.5, which compares bytes. A finalized cluster uses `disk_balance`.
//!
//! After every move, the source is still at or above the mean and the destination at or below it. Nothing
//! therefore moves back, and repeated balancing converges.

use types::NodeId;
use types::collections::SortedMap;

/// A node receives replicas until it is within `mean / TOLERANCE_DIVISOR` of the mean.
const TOLERANCE_DIVISOR: u64 = 10;

/// The move of one replica between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub from: NodeId,
    pub to: NodeId,
}

impl Move {
    /// The replica set after the move, with the new node last.
    #[must_use]
    pub fn apply_to(self, set: &[NodeId]) -> Vec<NodeId> {
        set.iter().copied().filter(|node| *node != self.from).chain([self.to]).collect()
    }
}

/// The bytes that each node will store once the planned moves are done.
#[derive(Debug)]
pub struct Balance {
    loads: SortedMap<NodeId, u64>,
    mean: u64,
    /// Nodes below this load receive replicas.
    low_threshold: u64,
}

impl Balance {
    /// Starts from the given bytes per node. A shortfall of up to `slack_bytes` from the mean is tolerated.
    #[must_use]
    pub fn new(loads: SortedMap<NodeId, u64>, slack_bytes: u64) -> Self {
        let mean = loads.values().sum::<u64>().checked_div(loads.len() as u64).unwrap_or(0);
        Self { loads, mean, low_threshold: mean.saturating_sub(slack_bytes.max(mean / TOLERANCE_DIVISOR)) }
    }

    /// Whether no node needs more replicas.
    #[must_use]
    pub fn is_balanced(&self) -> bool {
        self.loads.values().all(|load| *load >= self.low_threshold)
    }

    /// Picks the most useful `allowed` move for a segment of `bytes` bytes, if any, and applies it to the
    /// loads.
    pub fn offer(&mut self, set: &[NodeId], bytes: u64, allowed: impl Fn(Move) -> bool) -> Option<Move> {
        let can_give = |node: &&NodeId| self.loads.get(node).is_some_and(|load| *load >= self.mean + bytes);
        let can_take = |(node, load): &(&NodeId, &u64)| {
            **load < self.low_threshold && **load + bytes <= self.mean && !set.contains(node)
        };
        let moves = set
            .iter()
            .filter(can_give)
            .flat_map(|from| self.loads.iter().filter(can_take).map(|(to, _)| Move { from: *from, to: *to }));
        let best = moves
            .filter(|candidate| bytes > 0 && allowed(*candidate))
            .max_by_key(|candidate| self.loads[&candidate.from] - self.loads[&candidate.to])?;
        *self.loads.get_mut(&best.from)? -= bytes;
        *self.loads.get_mut(&best.to)? += bytes;
        Some(best)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn balance(nodes: u128, segments: &[(Vec<NodeId>, u64)]) -> Balance {
        let load =
            |node| segments.iter().filter(|(set, _)| set.contains(&node)).map(|(_, bytes)| bytes).sum();
        Balance::new((0..nodes).map(|n| (NodeId(n), load(NodeId(n)))).collect(), 400)
    }

    #[test]
    fn disallowed_moves_are_not_planned() {
        let set = vec![NodeId(0), NodeId(1)];
        let mut balance = balance(3, &vec![(set.clone(), 100); 50]);
        assert_eq!(balance.offer(&set, 100, |_| false), None);
        assert_eq!(
            balance.offer(&set, 100, |candidate| candidate.from == NodeId(0)),
            Some(Move { from: NodeId(0), to: NodeId(2) })
        );
    }

    proptest! {
        #[test]
        fn new_nodes_are_filled_and_nothing_moves_twice(sizes in prop::collection::vec(1..100_u64, 0..300), nodes in 4..8_u128) {
            let mut segments: Vec<_> = sizes.into_iter().map(|bytes| ((0..3).map(NodeId).collect(), bytes)).collect();
            for _ in 0..3 {
                let mut balance = balance(nodes, &segments);
                for (set, bytes) in &mut segments {
                    if let Some(planned) = balance.offer(set, *bytes, |_| true) {
                        prop_assert!(planned.from < NodeId(3) && planned.to >= NodeId(3) && !set.contains(&planned.to));
                        *set = planned.apply_to(set);
                    }
                }
            }
            prop_assert!(balance(nodes, &segments).is_balanced());
        }
    }
}
