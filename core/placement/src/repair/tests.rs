//! Tests of replica set repair and of violation detection.

use bytes::Bytes;
use proptest::prelude::*;
use types::{RangeId, RangeSeq, SegmentSeq, TopicId, VnodeId};

use super::*;

fn segment(seq: u64) -> SegmentId {
    SegmentId { range: RangeId { topic: TopicId(1), seq: RangeSeq(0) }, seq: SegmentSeq(seq) }
}

#[test]
fn under_replication_counts_only_live_replicas() {
    let [a, b, c] = [1, 2, 3].map(NodeId);
    let sets: [(SegmentId, &[NodeId]); 4] =
        [(segment(4), &[a, c]), (segment(1), &[a, a]), (segment(2), &[a, b]), (segment(3), &[])];
    let find = |alive: &[NodeId], rf| under_replicated(sets, &alive.iter().copied().collect(), rf);
    assert_eq!(find(&[a, b], 2), [1, 3, 4].map(segment));
    assert_eq!(find(&[a], 2), [segment(3)], "with one live node, one replica is enough");
    assert_eq!(find(&[], 2), []);
    let racks = Domains::new([(a, Bytes::from_static(b"x")), (b, Bytes::from_static(b"x"))]);
    assert_eq!(domain_violations(sets, &racks, 2), [1, 2, 3].map(segment));
    assert_eq!(domain_violations(sets, &racks, 1), [segment(3)]);
}

fn racks(assignments: &[(u128, &'static str)]) -> Domains {
    Domains::new(assignments.iter().map(|(id, rack)| (NodeId(*id), Bytes::from_static(rack.as_bytes()))))
}

#[test]
fn replica_moves_from_a_shared_domain_to_an_unused_one() {
    let domains = racks(&[(1, "a"), (2, "a"), (3, "a"), (4, "b"), (5, "c"), (6, "a")]);
    let improve = |current: &[u128], alive: &[u128]| {
        let current: Vec<NodeId> = current.iter().copied().map(NodeId).collect();
        let alive = alive.iter().copied().map(NodeId).collect();
        improve_spread(Item::Segment(segment(0)), &current, &alive, &domains)
    };
    let set =
        improve(&[1, 2, 4], &[1, 2, 3, 4, 5, 6]).expect("one of the two replicas in rack a moves to rack c");
    assert!(set.contains(&NodeId(4)) && set.last() == Some(&NodeId(5)) && set.len() == 3, "{set:?}");
    assert_eq!(improve(&[1, 4, 5], &[1, 2, 3, 4, 5, 6]), None, "each is in a domain of its own");
    assert_eq!(improve(&[1, 2, 4], &[1, 2, 3, 4, 6]), None, "there is no third domain");
    assert_eq!(improve(&[1], &[1, 4]), None);
    assert_eq!(improve(&[], &[1, 4]), None);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn spreading_converges_to_maximum_coverage(
        current in prop::collection::btree_set(0..10_u128, 0..6),
        alive in prop::collection::btree_set(0..10_u128, 0..10),
        racks in prop::collection::btree_map(0..10_u128, 0..4_u8, 0..10),
        number in 0..9_u64,
    ) {
        let item = Item::Segment(segment(number));
        let mut set: Vec<NodeId> = current.into_iter().map(NodeId).collect();
        let alive: SortedSet<NodeId> = alive.into_iter().map(NodeId).collect();
        let domains =
            Domains::new(racks.into_iter().map(|(id, rack)| (NodeId(id), Bytes::from(vec![rack]))));
        let all: Vec<NodeId> = alive.iter().chain(&set).copied().collect();
        let max_coverage = domains.count(&all).min(set.len());
        let count = set.len();
        while let Some(next) = improve_spread(item, &set, &alive, &domains) {
            prop_assert_eq!(domains.count(&next), domains.count(&set) + 1);
            prop_assert_eq!(next.iter().collect::<SortedSet<_>>().len(), count);
            prop_assert_eq!(next.iter().filter(|node| !set.contains(node)).count(), 1, "one replica moves at a time");
            set = next;
        }
        prop_assert_eq!(domains.count(&set), max_coverage);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn repair_keeps_live_replicas_and_is_idempotent(
        current in prop::collection::vec(0..10_u128, 0..6),
        alive in prop::collection::btree_set(0..10_u128, 0..10),
        rf in 1..6_usize,
        racks in prop::option::of(prop::collection::btree_map(0..10_u128, 0..3_u8, 0..10)),
        vnode in any::<u64>(),
    ) {
        let item = Item::Vnode(VnodeId(vnode));
        let current: Vec<NodeId> = current.into_iter().map(NodeId).collect();
        let alive: SortedSet<NodeId> = alive.into_iter().map(NodeId).collect();
        let domains = racks.map(|racks| {
            Domains::new(racks.into_iter().map(|(id, rack)| (NodeId(id), Bytes::from(vec![rack]))))
        });
        let set = repaired_set(item, &current, &alive, rf, domains.as_ref());
        prop_assert_eq!(&repaired_set(item, &set, &alive, rf, domains.as_ref()), &set, "a fixpoint");
        let mut kept: Vec<NodeId> = Vec::new();
        for node in current {
            if alive.contains(&node) && !kept.contains(&node) {
                kept.push(node);
            }
        }
        prop_assert_eq!(&set[..kept.len()], &kept[..]);
        prop_assert_eq!(set.len(), kept.len().max(rf.min(alive.len())));
        prop_assert!(set.iter().all(|node| alive.contains(node)));
        prop_assert_eq!(set.iter().collect::<SortedSet<_>>().len(), set.len());
        prop_assert_eq!(under_replicated([(segment(0), &set[..])], &alive, rf), []);
        // Each added node was the highest-ranked one in the least represented domains.
        for i in kept.len()..set.len() {
            let domain_load = |node: &NodeId| match &domains {
                None => 0,
                Some(domains) => set[..i].iter().filter(|m| domains.of(**m) == domains.of(*node)).count(),
            };
            for other in alive.iter().filter(|node| !set[..=i].contains(node)) {
                let chosen_load = domain_load(&set[i]);
                let other_load = domain_load(other);
                let better = crate::rank::score(item, set[i]) > crate::rank::score(item, *other);
                prop_assert!(chosen_load < other_load || (chosen_load == other_load && better));
            }
        }
    }
}

fn improve_spread(
    item: Item,
    set: &[NodeId],
    alive: &SortedSet<NodeId>,
    domains: &Domains,
) -> Option<Vec<NodeId>> {
    crate::rules::Rules { domains: Some(domains.clone()), ..Default::default() }.improve(item, set, alive)
}

#[test]
fn emptier_disks_get_more_copies_but_not_all_and_a_last_resort_gets_none() {
    let alive: SortedSet<NodeId> = (0..8).map(NodeId).collect();
    let mut preferences = Preferences::default();
    preferences.thousandths.extend(alive.iter().map(|node| (*node, 500)));
    preferences.thousandths.insert(NodeId(0), 0);
    preferences.last_resort.insert(NodeId(7));
    let mut counts = [0; 8];
    for number in 0..700 {
        let set = preferred_set(Item::Vnode(types::VnodeId(number)), &[], &alive, 1, None, &preferences);
        counts[set[0].0 as usize] += 1;
    }
    assert!((160..240).contains(&counts[0]) && counts[7] == 0, "{counts:?}");
    assert_eq!(preferred_set(Item::Cluster, &[], &alive, 8, None, &preferences).last(), Some(&NodeId(7)));
}
