//! Compares the choice of voters with a search of all sets.

use proptest::prelude::*;

use super::*;

/// Node `n` is in the zone that the `n`th letter names. A `-` has none.
fn zones_of(layout: &str) -> Domains {
    let labelled = (0..).map(NodeId).zip(layout.bytes()).filter(|(_, zone)| *zone != b'-');
    Domains::new(labelled.map(|(node, zone)| (node, vec![zone].into())))
}

fn nodes_of(layout: &str) -> Vec<NodeId> {
    (0..).map(NodeId).take(layout.len()).collect()
}

fn subsets(nodes: &[NodeId], size: usize) -> Vec<Vec<NodeId>> {
    let subset =
        |bits: u32| nodes.iter().copied().filter(|node| (bits >> node.0) & 1 == 1).collect::<Vec<_>>();
    (0..1 << nodes.len()).map(subset).filter(|set| set.len() == size).collect()
}

/// Whether a majority of `voters` is outside the zone of `node`.
fn survives_zone_of(node: NodeId, voters: &[NodeId], zones: &Domains) -> bool {
    2 * voters.iter().filter(|voter| zones.of(**voter) != zones.of(node)).count() > voters.len()
}

fn is_spread(voters: &[NodeId], zones: &Domains) -> bool {
    voters.iter().all(|node| survives_zone_of(*node, voters, zones))
}

proptest! {
    #[test]
    fn swaps_spread_a_group_whenever_some_set_is_spread(layout in "[aaabbcd-]{7,9}", size in 1..8_usize) {
        let zones = zones_of(&layout);
        let nodes = nodes_of(&layout);
        let mut voters = nodes[..size].to_vec();
        while let Some(step) = swap(&voters, &nodes, &zones) {
            let next = step.apply_to(&voters);
            prop_assert!(excess(&next, &zones) < excess(&voters, &zones));
            let during = [&voters[..], &[step.to]].concat();
            prop_assert!(trim(&during, size, &zones).contains(&step.to), "the newcomer would be dropped again");
            for node in nodes.iter().filter(|node| survives_zone_of(**node, &voters, &zones)) {
                prop_assert!(survives_zone_of(*node, &during, &zones));
                prop_assert!(survives_zone_of(*node, &next, &zones));
            }
            voters = next;
        }
        let all = subsets(&nodes, size);
        let is_possible = all.iter().any(|set| is_spread(set, &zones));
        prop_assert_eq!(is_spread(&voters, &zones), is_possible);
        prop_assert_eq!(can_spread(size, &nodes, &zones), is_possible);
        let lowest = all.iter().map(|set| excess(set, &zones)).min();
        prop_assert_eq!(Some(excess(&voters, &zones)), lowest);
        prop_assert_eq!(Some(excess(&trim(&nodes, size, &zones), &zones)), lowest);
    }

    /// Starts from any voters, and takes the steps of a group's leader until there is none.
    #[test]
    fn group_of_healthy_nodes_settles_at_the_largest_spread_size(layout in "[aaaabbcd-]{5,9}", start in 1..6_usize) {
        let zones = zones_of(&layout);
        let nodes = nodes_of(&layout);
        let mut voters = nodes[..start].to_vec();
        for _ in 0..10 {
            let size = group_size(Nodes { voters: &voters, members: &nodes, healthy: &nodes, lost: &[] }, &zones);
            if voters.len() < size {
                let newcomer = nodes.iter().copied().find(|node| !voters.contains(node));
                voters.extend(newcomer);
            } else if voters.len() > size {
                voters = trim(&voters, size, &zones);
                prop_assert!(is_spread(&voters, &zones), "the group shrank for nothing");
            } else if let Some(step) = swap(&voters, &nodes, &zones) {
                voters = step.apply_to(&voters);
            }
        }
        let is_possible = |size: &usize| subsets(&nodes, *size).iter().any(|set| is_spread(set, &zones));
        let best = [LARGE_GROUP, SMALL_GROUP].into_iter().find(is_possible);
        prop_assert_eq!(voters.len(), best.unwrap_or(LARGE_GROUP));
        prop_assert_eq!(is_spread(&voters, &zones), best.is_some());
    }
}

#[test]
fn only_a_lost_node_lowers_the_size_and_only_a_healthy_one_raises_it() {
    let layout = "abcaba";
    let members = nodes_of(layout);
    let size = |voters: usize, down: &[NodeId], lost: &[NodeId]| {
        let healthy: Vec<NodeId> = members.iter().copied().filter(|node| !down.contains(node)).collect();
        group_size(
            Nodes { voters: &members[..voters], members: &members, healthy: &healthy, lost },
            &zones_of(layout),
        )
    };
    let second_of_b = [NodeId(4)];
    assert_eq!(size(5, &second_of_b, &[]), 5);
    assert_eq!(size(5, &second_of_b, &second_of_b), 3);
    assert_eq!(size(3, &second_of_b, &[]), 3);
    assert_eq!(size(3, &[], &[]), 5);
    let all_of_c = [NodeId(2)];
    assert_eq!(size(5, &all_of_c, &all_of_c), 5, "three voters in two zones would gain nothing");
}
