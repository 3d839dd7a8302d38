//! Spreads the vnodes' leaders over the nodes. A vnode's first member is its preferred leader.
//!
//! A hash alone gives three vnodes three different leaders in only two of nine clusters. Only the order of the
//! members changes here, so no state is copied.

use std::collections::VecDeque;

use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};

type Placements = SortedMap<VnodeId, Vec<NodeId>>;
/// The vnodes that each member leads.
type Led = SortedMap<NodeId, Vec<VnodeId>>;

/// The next vnode to get another leader, with its members in their new order. `None` once the leaders are spread as
/// evenly as the memberships allow.
#[must_use]
pub fn next_move(placements: &Placements) -> Option<(VnodeId, Vec<NodeId>)> {
    let mut led = Led::new();
    for (vnode, members) in placements {
        for (index, member) in members.iter().enumerate() {
            let vnodes = led.entry(*member).or_default();
            if index == 0 {
                vnodes.push(*vnode);
            }
        }
    }
    let loads: SortedSet<usize> = led.values().map(Vec::len).collect();
    loads.iter().rev().find_map(|load| relieve(placements, &led, *load))
}

/// Finds the shortest chain of transfers from a node that leads at least `load` vnodes to one that leads at most
/// `load - 2`, and returns its last transfer. That evens the loads or shortens the chain, so the moves come to an end.
fn relieve(placements: &Placements, led: &Led, load: usize) -> Option<(VnodeId, Vec<NodeId>)> {
    let busy = led.iter().filter(|(_, vnodes)| vnodes.len() >= load);
    let mut queue: VecDeque<NodeId> = busy.map(|(node, _)| *node).collect();
    let mut seen: SortedSet<NodeId> = queue.iter().copied().collect();
    while let Some(leader) = queue.pop_front() {
        for vnode in &led[&leader] {
            let members = &placements[vnode];
            for (index, member) in members.iter().enumerate() {
                if led[member].len() + 2 <= load {
                    let mut reordered = members.clone();
                    reordered.swap(0, index);
                    return Some((*vnode, reordered));
                }
                if seen.insert(*member) {
                    queue.push_back(*member);
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each vnode's leader after all moves, and the number of moves.
    fn spread(vnodes: &[&[u128]]) -> (Vec<u128>, usize) {
        let mut placements = Placements::new();
        for (vnode, members) in (0..).zip(vnodes) {
            placements.insert(VnodeId(vnode), members.iter().copied().map(NodeId).collect());
        }
        let mut moves = 0;
        while let Some((vnode, members)) = next_move(&placements) {
            assert!(placements[&vnode].iter().all(|node| members.contains(node)));
            placements.insert(vnode, members);
            moves += 1;
            assert!(moves < 100, "the moves never end");
        }
        (placements.values().map(|members| members[0].0).collect(), moves)
    }

    #[test]
    fn each_node_gets_one_leader() {
        assert_eq!(spread(&[&[1, 2, 3], &[1, 2, 3], &[1, 2, 3]]), (vec![2, 3, 1], 2));
    }

    #[test]
    fn leader_makes_room_for_a_vnode_that_has_no_idle_member() {
        assert_eq!(spread(&[&[1, 2], &[1, 2], &[2, 3]]), (vec![2, 1, 3], 2));
    }

    #[test]
    fn busiest_node_that_cannot_be_relieved_holds_up_no_other() {
        assert_eq!(spread(&[&[1], &[1], &[1], &[2, 3], &[2, 3]]), (vec![1, 1, 1, 3, 2], 1));
    }

    #[test]
    fn difference_of_one_moves_nothing() {
        assert_eq!(spread(&[&[1, 2, 3]]), (vec![1], 0));
        assert_eq!(spread(&[&[1, 2], &[1, 2], &[2, 1]]), (vec![1, 1, 2], 0));
    }
}
