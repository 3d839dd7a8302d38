//! Checks placement against a naive reference implementation.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use proptest::prelude::*;
use types::VnodeId;
use types::collections::SortedSet;

use super::*;
use crate::rank::score;

fn item(i: u64) -> Item {
    Item::Vnode(VnodeId(i))
}

fn nodes(ids: &[u128]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

fn any_nodes() -> impl Strategy<Value = Vec<u128>> {
    prop::collection::vec(0..16_u128, 1..12)
}

/// Up to three racks, and nodes without one.
fn any_domains() -> impl Strategy<Value = Domains> {
    prop::collection::btree_map(0..16_u128, 0..3_u8, 0..16).prop_map(|racks| {
        Domains::new(racks.into_iter().map(|(id, rack)| (NodeId(id), Bytes::from(vec![rack]))))
    })
}

/// The highest-ranked node, by linear search.
fn best(item: Item, nodes: &[NodeId]) -> NodeId {
    let mut best = nodes[0];
    for &node in nodes {
        let node_score = score(item, node);
        let best_score = score(item, best);
        if node_score > best_score || (node_score == best_score && node > best) {
            best = node;
        }
    }
    best
}

/// In each round, considers the least used domains that still have nodes, picks the one whose top node ranks
/// highest, and takes its best remaining node.
fn reference_place(item: Item, nodes: &[NodeId], rf: usize, spread: Option<&Domains>) -> Vec<NodeId> {
    let domain = |node: NodeId| spread.map_or_else(|| (None, node.0), |spread| (spread.of(node), 0));
    let all: Vec<NodeId> = nodes.iter().copied().collect::<SortedSet<_>>().into_iter().collect();
    let mut remaining = all.clone();
    let mut chosen = Vec::new();
    while chosen.len() < rf && !remaining.is_empty() {
        let in_domain = |nodes: &[NodeId], target| {
            nodes.iter().copied().filter(|n| domain(*n) == target).collect::<Vec<_>>()
        };
        let count = |node: NodeId| in_domain(&chosen, domain(node)).len();
        let fewest = remaining.iter().map(|node| count(*node)).min().unwrap();
        let heads: Vec<NodeId> = remaining
            .iter()
            .filter(|node| count(**node) == fewest)
            .map(|node| best(item, &in_domain(&all, domain(*node))))
            .collect();
        let winner = domain(best(item, &heads));
        let next = best(item, &in_domain(&remaining, winner));
        chosen.push(next);
        remaining.retain(|node| *node != next);
    }
    chosen
}

#[test]
fn invalid_input_is_rejected() {
    let options = Options::default();
    assert_eq!(place(item(1), &[], 0, options), Err(Error::InvalidReplicationFactor));
    assert_eq!(place(item(1), &[], 1, options), Err(Error::NoBrokers));
    assert_eq!(place_all(&[item(1)], &[], 1, options, Some(1)), Err(Error::NoBrokers));
    assert_eq!(place_all(&[], &[], 1, options, Some(1)), Ok(vec![]));
}

#[test]
fn a_hard_minimum_refuses_and_a_soft_one_does_not() {
    let rack = |id, rack: &'static str| (NodeId(id), Bytes::from_static(rack.as_bytes()));
    let domains = Domains::new([rack(1, "a"), rack(2, "a")]);
    let place = |ids: &[u128], count, policy, spread| {
        let min_domains = Some(MinDomains { count, policy });
        place(item(1), &nodes(ids), 3, Options { spread, min_domains }).map(|chosen| chosen.len())
    };
    let insufficient = |covered, required| Err(Error::InsufficientDomains { covered, required });
    assert_eq!(place(&[1, 2], 2, Policy::Hard, Some(&domains)), insufficient(1, 2));
    assert_eq!(place(&[1, 2], 2, Policy::Soft, Some(&domains)), Ok(2));
    // Nodes without a value share one additional domain.
    assert_eq!(place(&[1, 2, 3, 4], 2, Policy::Hard, Some(&domains)), Ok(3));
    assert_eq!(place(&[1, 2, 3, 4], 3, Policy::Hard, Some(&domains)), insufficient(2, 3));
    // Without a spread each node is a domain of its own.
    assert_eq!(place(&[1, 2, 3], 3, Policy::Hard, None), Ok(3));
    assert_eq!(place(&[1, 2], 3, Policy::Hard, None), insufficient(2, 3));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn placement_matches_the_reference(
        mut ids in any_nodes(),
        vnode in any::<u64>(),
        rf in 1..6_usize,
        domains in prop::option::of(any_domains()),
    ) {
        let item = item(vnode);
        let options = Options { spread: domains.as_ref(), min_domains: None };
        let chosen = place(item, &nodes(&ids), rf, options).unwrap();
        prop_assert_eq!(&chosen, &reference_place(item, &nodes(&ids), rf, domains.as_ref()));
        let distinct: SortedSet<NodeId> = chosen.iter().copied().collect();
        let all: SortedSet<NodeId> = nodes(&ids).into_iter().collect();
        prop_assert_eq!(distinct.len(), chosen.len());
        prop_assert_eq!(chosen.len(), rf.min(all.len()));
        prop_assert!(distinct.is_subset(&all));
        if let Some(domains) = &domains {
            let available = domains.count(&nodes(&ids));
            prop_assert_eq!(domains.count(&chosen), available.min(chosen.len()), "the set covers as many domains as possible");
        }
        ids.reverse();
        prop_assert_eq!(place(item, &nodes(&ids), rf, options).unwrap(), chosen);
    }

    /// Without a spread, losing a node changes only that replica. With one, it may also change which domain
    /// has two.
    #[test]
    fn losing_a_node_moves_nothing_else(ids in any_nodes(), vnode in any::<u64>(), rf in 1..6_usize) {
        let item = item(vnode);
        let chosen = place(item, &nodes(&ids), rf, Options::default()).unwrap();
        for lost in &chosen {
            let rest: Vec<NodeId> = nodes(&ids).into_iter().filter(|node| node != lost).collect();
            let Ok(again) = place(item, &rest, rf, Options::default()) else { continue };
            let kept: Vec<NodeId> = chosen.iter().copied().filter(|node| node != lost).collect();
            prop_assert_eq!(&again[..kept.len()], &kept[..]);
        }
    }

    #[test]
    fn place_all_balances_load_without_shrinking_sets(
        ids in any_nodes(),
        count in 1..30_u64,
        rf in 1..5_usize,
        skew in 0..4_usize,
        domains in prop::option::of(any_domains()),
    ) {
        let items: Vec<Item> = (0..count).map(item).collect();
        let all: SortedSet<NodeId> = nodes(&ids).into_iter().collect();
        let options = Options { spread: domains.as_ref(), min_domains: None };
        let placed = place_all(&items, &nodes(&ids), rf, options, Some(skew)).unwrap();
        prop_assert_eq!(placed.iter().map(|(item, _)| *item).collect::<Vec<_>>(), items.clone());
        let load = |prefix: usize, node: NodeId| {
            placed[..prefix].iter().filter(|(_, chosen)| chosen.contains(&node)).count()
        };
        let cap = (items.len() * rf.min(all.len())).div_ceil(all.len()) + skew.max(1) - 1;
        for (i, (item, chosen)) in placed.iter().enumerate() {
            prop_assert_eq!(chosen.iter().collect::<SortedSet<_>>().len(), rf.min(all.len()));
            // Nodes below the cap are chosen normally. A capped node is used only after all of them.
            let below: Vec<NodeId> = all.iter().copied().filter(|node| load(i, *node) < cap).collect();
            let within_cap = below.len().min(rf);
            if within_cap > 0 {
                prop_assert_eq!(&chosen[..within_cap], &reference_place(*item, &below, rf, domains.as_ref())[..]);
            }
            for node in &chosen[within_cap..] {
                let skipped = all.iter().filter(|other| !chosen.contains(other));
                prop_assert!(skipped.into_iter().all(|other| load(i, *other) >= load(i, *node)));
            }
        }
        if rf == 1 {
            prop_assert!(all.iter().all(|node| load(items.len(), *node) <= cap));
        }
        // A cap that is never reached gives the same result as no cap.
        let plain = place_all(&items, &nodes(&ids), rf, options, None).unwrap();
        let wide = place_all(&items, &nodes(&ids), rf, options, Some(1000)).unwrap();
        prop_assert_eq!(wide, plain);
    }
}
