#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use types::keyspace::KeyHash;
use types::{Ring, TopicName, limits};

use super::*;
use crate::domains::Domains;
use crate::reshard;

const SPREAD: Goals = Goals { grows_groups: false, spreads_members: true, spreads_leaders: true };

fn planner(node_count: u128) -> Planner {
    let up: SortedSet<NodeId> = (0..node_count).map(NodeId).collect();
    Planner { settled: up.clone(), up, goals: SPREAD, ..Planner::default() }
}

/// Node `n` is in the zone that the `n`th letter names.
fn zoned(layout: &[u8]) -> Planner {
    let zones = Domains::new((0..).map(NodeId).zip(layout.iter().map(|zone| vec![*zone].into())));
    Planner { rules: Rules { domains: Some(zones), ..Rules::default() }, ..planner(layout.len() as u128) }
}

fn on_first_three(vnode_count: u64) -> Placements {
    (0..vnode_count).map(|vnode| (VnodeId(vnode), [0, 1, 2].map(NodeId).to_vec())).collect()
}

fn leaderships(placements: &Placements) -> Loads {
    memberships(&placements.iter().map(|(vnode, members)| (*vnode, members[..1].to_vec())).collect())
}

fn gap(counts: &Loads, nodes: &SortedSet<NodeId>) -> usize {
    let counts = || nodes.iter().map(|node| load_of(counts, *node));
    counts().max().unwrap_or(0) - counts().min().unwrap_or(0)
}

/// Takes all steps, and checks the module's invariants for each.
fn run(planner: &Planner, placements: &mut Placements) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Some(step) = planner.next_step(placements) {
        let before = placements.insert(step.vnode, step.members.clone()).unwrap();
        let after = &step.members;
        let added: Vec<&NodeId> = after.iter().filter(|node| !before.contains(node)).collect();
        assert!(before.iter().all(|node| planner.up.contains(node)), "{step:?}");
        assert!(added.iter().all(|node| planner.settled.contains(node) && planner.rules.allows(**node)));
        assert!(after[0] == before[0] || planner.settled.contains(&after[0]));
        assert_eq!(after.iter().collect::<SortedSet<_>>().len(), after.len());
        let expected = match step.reason {
            Reason::FiveMembers => (2, 5),
            Reason::Leaders => (0, before.len()),
            _ => (1, before.len()),
        };
        assert_eq!((added.len(), after.len()), expected, "{before:?} {step:?}");
        let is_forced = before.iter().any(|node| !planner.rules.allows(*node));
        for node in after.iter().filter(|_| !is_forced) {
            let survives = |members: &[NodeId]| 2 * planner.count_in_zone_of(*node, members) < members.len();
            assert!(survives(after) || !survives(&before), "{before:?} {step:?}");
        }
        steps.push(step);
        assert!(steps.len() < 2000, "the steps never end");
    }
    steps
}

#[test]
fn new_cluster_becomes_even() {
    for (node_count, vnode_count, share) in [(10, 200, 60), (4, 4, 3)] {
        let planner = planner(node_count);
        let mut placements = on_first_three(vnode_count);
        run(&planner, &mut placements);
        assert!(memberships(&placements).values().all(|count| *count == share));
        assert_eq!(gap(&leaderships(&placements), &planner.up), 0);
    }
}

#[test]
fn groups_grow_to_five_only_where_the_zones_allow_it() {
    for (layout, size) in [("aaaa", 3), ("aaaaa", 5), ("abcab", 5), ("abcaaaa", 3), ("abcda", 5)] {
        let mut planner = zoned(layout.as_bytes());
        planner.goals.grows_groups = true;
        let mut placements = on_first_three(2);
        run(&planner, &mut placements);
        assert!(placements.values().all(|members| members.len() == size), "{layout}: {placements:?}");
    }
}

#[test]
fn dead_node_stops_only_its_own_vnodes() {
    let mut planner = planner(6);
    planner.up.remove(&NodeId(5));
    planner.settled.remove(&NodeId(5));
    let mut placements = on_first_three(4);
    let with_dead = [0, 1, 5].map(NodeId).to_vec();
    placements.insert(VnodeId(4), with_dead.clone());
    run(&planner, &mut placements);
    assert_eq!(placements[&VnodeId(4)], with_dead);
    assert_eq!(gap(&memberships(&placements), &planner.up), 1);
}

#[test]
fn rules_are_met_without_any_goal() {
    let mut planner = Planner { goals: Goals::default(), ..planner(5) };
    planner.rules.excluded.insert(NodeId(0));
    let steps = run(&planner, &mut on_first_three(4));
    assert_eq!(steps.iter().map(|step| step.reason).collect::<Vec<_>>(), [Reason::Rule; 4]);
}

#[test]
fn new_vnode_goes_to_the_idle_nodes_of_each_zone() {
    let members = zoned(b"abcaab").new_members(&on_first_three(1), 3);
    assert_eq!(members, [3, 5, 2].map(NodeId));
}

/// With one vnode for each node, a node's share of the groups is that of one vnode.
#[test]
fn no_vnode_of_nine_has_much_more_than_its_share_of_the_coordinators() {
    for initial in 1..=9 {
        let mut ring = Ring::initial(initial).unwrap();
        for step in reshard::plan(&ring, VnodeId(initial.into()), 9).unwrap() {
            step.apply(&mut ring);
        }
        let mut counts: SortedMap<VnodeId, u32> = SortedMap::new();
        for topic in (0..limits::COORDINATOR_TOPICS).map(TopicName::coordinator) {
            *counts.entry(ring.route(KeyHash::Xxh32.of(topic.as_str().as_bytes())).unwrap()).or_default() +=
                1;
        }
        let most = counts.values().max().unwrap();
        assert!(2 * 9 * most <= 5 * limits::COORDINATOR_TOPICS, "from {initial}: {counts:?}");
    }
}

/// Up to 24 vnodes, each on three of nine nodes.
fn any_placements() -> impl Strategy<Value = Placements> {
    let members = prop::sample::subsequence((0..9).map(NodeId).collect::<Vec<_>>(), 3).prop_shuffle();
    prop::collection::vec(members, 1..25).prop_map(|all| (0..).map(VnodeId).zip(all).collect())
}

fn any_nodes(count_max: usize) -> impl Strategy<Value = SortedSet<NodeId>> {
    prop::collection::vec((0..12_u128).prop_map(NodeId), 0..=count_max).prop_map(SortedSet::from_iter)
}

proptest! {
    #[test]
    fn equal_nodes_become_even_with_the_fewest_moves(mut placements in any_placements(), node_count in 9..14_usize) {
        let planner = planner(node_count as u128);
        let loads = memberships(&placements);
        let total = 3 * placements.len();
        let surplus: usize = loads.values().map(|load| load.saturating_sub(total.div_ceil(node_count))).sum();
        let lack = |node: &NodeId| (total / node_count).saturating_sub(load_of(&loads, *node));
        let fewest = surplus.max(planner.up.iter().map(lack).sum());
        let steps = run(&planner, &mut placements);
        prop_assert_eq!(steps.iter().filter(|step| step.reason == Reason::Members).count(), fewest);
        prop_assert!(gap(&memberships(&placements), &planner.up) <= 1);
        prop_assert!(gap(&leaderships(&placements), &planner.up) <= 1);
    }

    #[test]
    fn nodes_of_a_zone_become_even(
        mut placements in any_placements(),
        layout in prop::collection::vec(0..4_u8, 12),
        grows_groups: bool,
    ) {
        let mut planner = zoned(&layout);
        planner.goals.grows_groups = grows_groups;
        run(&planner, &mut placements);
        for zone in 0..4 {
            let nodes = planner.up.iter().copied().filter(|node| layout[node.0 as usize] == zone).collect();
            prop_assert!(gap(&memberships(&placements), &nodes) <= 1);
        }
    }

    #[test]
    fn steps_are_safe_and_end_whatever_the_nodes(
        mut placements in any_placements(),
        layout in prop::collection::vec(0..4_u8, 12),
        down in any_nodes(2),
        unsettled in any_nodes(3),
        excluded in any_nodes(2),
        unwanted in any_nodes(3),
        grows_groups: bool,
    ) {
        let mut planner = zoned(&layout);
        planner.goals.grows_groups = grows_groups;
        planner.up.retain(|node| !down.contains(node));
        planner.settled = planner.up.difference(&unsettled).copied().collect();
        planner.rules.excluded = excluded;
        planner.rules.penalties = unwanted.into_iter().map(|node| (node, 1)).collect();
        let mut previewed = placements.clone();
        let step_count = run(&planner, &mut placements).len();
        prop_assert_eq!(planner.apply_all(&mut previewed), step_count);
        prop_assert_eq!(previewed, placements);
    }
}
