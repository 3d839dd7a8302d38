//! Which sealed copies go to nodes that hold much less than the others, a new one above all.
//!
//! Every move takes from a node that stays at or above the mean and gives to one that stays at or below it, so nothing
//! ever moves back, and doing it again and again comes to an end.

use std::collections::BTreeMap;

use types::NodeId;

/// A node is filled until it lacks less than this part of the mean.
const NEAR_SHARE: u64 = 10;

/// One copy that changes its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// Who holds it.
    pub from: NodeId,
    /// Who shall.
    pub to: NodeId,
}

impl Move {
    /// A set afterwards; whoever comes is last.
    #[must_use]
    pub fn applied(self, set: &[NodeId]) -> Vec<NodeId> {
        set.iter().copied().filter(|node| *node != self.from).chain([self.to]).collect()
    }
}

/// What nodes will hold once the moves so far are made, bytes.
#[derive(Debug)]
pub struct Balance {
    held: BTreeMap<NodeId, u64>,
    mean: u64,
    /// Whoever holds less is given more.
    enough: u64,
}

impl Balance {
    /// Of nodes that hold so much. Lacking `slack_bytes` or less of the mean is not worth a move.
    #[must_use]
    pub fn new(held: BTreeMap<NodeId, u64>, slack_bytes: u64) -> Self {
        let mean = held.values().sum::<u64>().checked_div(held.len() as u64).unwrap_or(0);
        Self { held, mean, enough: mean.saturating_sub(slack_bytes.max(mean / NEAR_SHARE)) }
    }

    /// Whether no node is to be given anything.
    #[must_use]
    pub fn is_even(&self) -> bool {
        self.held.values().all(|held| *held >= self.enough)
    }

    /// The move of one of a segment's copies that helps most and is `allowed`, if any helps; it counts as made.
    pub fn offer(&mut self, set: &[NodeId], bytes: u64, allowed: impl Fn(Move) -> bool) -> Option<Move> {
        let gives = |node: &&NodeId| self.held.get(node).is_some_and(|held| *held >= self.mean + bytes);
        let takes = |(node, held): &(&NodeId, &u64)| {
            **held < self.enough && **held + bytes <= self.mean && !set.contains(node)
        };
        let moves = set
            .iter()
            .filter(gives)
            .flat_map(|from| self.held.iter().filter(takes).map(|(to, _)| Move { from: *from, to: *to }));
        let best = moves
            .filter(|it| bytes > 0 && allowed(*it))
            .max_by_key(|it| self.held[&it.from] - self.held[&it.to])?;
        *self.held.get_mut(&best.from)? -= bytes;
        *self.held.get_mut(&best.to)? += bytes;
        Some(best)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn balance(nodes: u128, segments: &[(Vec<NodeId>, u64)]) -> Balance {
        let held =
            |node| segments.iter().filter(|(set, _)| set.contains(&node)).map(|(_, bytes)| bytes).sum();
        Balance::new((0..nodes).map(|n| (NodeId(n), held(NodeId(n)))).collect(), 400)
    }

    #[test]
    fn what_is_not_allowed_stays() {
        let set = vec![NodeId(0), NodeId(1)];
        let mut balance = balance(3, &vec![(set.clone(), 100); 50]);
        assert_eq!(balance.offer(&set, 100, |_| false), None);
        assert_eq!(
            balance.offer(&set, 100, |it| it.from == NodeId(0)),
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
                    if let Some(made) = balance.offer(set, *bytes, |_| true) {
                        prop_assert!(made.from < NodeId(3) && made.to >= NodeId(3) && !set.contains(&made.to));
                        *set = made.applied(set);
                    }
                }
            }
            prop_assert!(balance(nodes, &segments).is_even());
        }
    }
}
