//! New ranges, and rule 1.

use super::*;

/// What rule 1 makes of one range.
fn repaired(world: &World, nodes: &[u128]) -> Option<(Vec<NodeId>, Reason)> {
    let repaired = repair(&mut world.cluster(), world.topic(0), &mut Counts::default(), &ids(nodes), None)?;
    Some((repaired.replicas, repaired.reason))
}

#[test]
fn new_topic_is_even_and_needs_no_move() {
    for letters in ["a", "aa", "aaa", "aaaa", "aaaaaaa", "abc", "aabbcc", "abcd", "aabb", "aaabbbccc"] {
        for ranges in [1, 2, 5, 7, 12, 50, 72] {
            let mut world = World::new(letters.len());
            world.rules.domains = zones(letters);
            world.create(1, ranges);
            assert!(spread(&world.figures(|node| node.leaders)) <= 1, "{letters} {ranges}");
            assert!(spread(&world.figures(|node| node.replicas)) <= 1, "{letters} {ranges}");
            assert!(world.topics[0].iter().all(|row| row.replicas.len() == letters.len().min(3)));
            assert!(world.repair().is_empty() && world.round().is_empty(), "{letters} {ranges}");
        }
    }
}

#[test]
fn repeating_lists_keep_the_leaders_even() {
    let mut world = World::new(7);
    let sets = layout(&mut world.cluster(), world.topic(0), &Counts::default(), 1000, 256);
    assert_eq!(sets.len(), 252);
    let stand_ins: SortedSet<NodeId> =
        sets.iter().filter(|set| set[0] == NodeId(0)).map(|set| set[1]).collect();
    assert_eq!(stand_ins.len(), 6, "a failed leader's ranges go to all others");
    world.create(1, 1000);
    assert!(spread(&world.figures(|node| node.leaders)) <= 1);
    assert_eq!(world.round(), []);
}

#[test]
fn remainder_goes_to_the_least_loaded_and_growth_fills_the_gaps() {
    let mut world = World::new(5);
    world.topics.push(vec![row(&[0, 1, 2], 500 * KB, 0)]);
    world.create(1, 7);
    let mut counts = world.counts(1);
    assert_eq!([0, 1, 2, 3, 4].map(|node| counts.leaders(NodeId(node))), [1, 1, 1, 2, 2]);
    for set in layout(&mut world.cluster(), world.topic(1), &counts.clone(), 3, 256) {
        counts.add(&set);
    }
    assert_eq!([0, 1, 2, 3, 4].map(|node| counts.leaders(NodeId(node))), [2; 5]);
}

#[test]
fn layout_uses_a_down_node_only_for_the_factor_or_a_hard_rule() {
    let mut world = World::new(5);
    world.standings = vec![Standing::Up, Standing::Up, Standing::Down, Standing::Leaving, Standing::Held];
    let first = |world: &World| layout(&mut world.cluster(), world.topic(0), &Counts::default(), 1, 1).pop();
    assert_eq!(first(&world).unwrap()[2], NodeId(4));
    world.factor = 5;
    assert_eq!(first(&world).unwrap()[2..], ids(&[4, 2]));
    world.factor = 2;
    world.rules.domains = zones("aabca");
    assert!(!first(&world).unwrap().contains(&NodeId(2)));
    world.rules.min_domains = 2;
    world.rules.strict_domains = true;
    assert_eq!(first(&world).unwrap()[1], NodeId(2));
    world.rules.excluded.insert(NodeId(2));
    assert_eq!(first(&world), None);
}

#[test]
fn drain_spreads_evenly() {
    let mut world = World::new(6);
    world.create(1, 60);
    world.standings[0] = Standing::Leaving;
    assert_eq!(world.repair(), [Reason::Drain; 30]);
    assert!(spread(&world.figures(|node| node.leaders)[1..]) <= 1);
    assert!(spread(&world.figures(|node| node.replicas)[1..]) <= 2);
    assert_eq!(world.figures(|node| node.replicas)[0], 0);
}

#[test]
fn drain_waits_for_a_successor_that_is_down_and_narrows_without_one() {
    let mut world = World::new(4);
    world.standings[0] = Standing::Leaving;
    world.standings[3] = Standing::Down;
    assert_eq!(repaired(&world, &[1, 0, 2]), None);
    assert_ne!(repaired(&world, &[0, 1, 2]).unwrap().0[0], NodeId(0));
    world.standings.pop();
    assert_eq!(repaired(&world, &[1, 0, 2]), Some((ids(&[1, 2]), Reason::Drain)));
}

#[test]
fn drain_without_a_successor_narrows_only_as_far_as_agreed() {
    let mut world = World::new(3);
    world.standings[0] = Standing::Leaving;
    world.width_min = 3;
    assert_eq!(repaired(&world, &[1, 0, 2]), None);
    let (replicas, _) = repaired(&world, &[0, 1, 2]).unwrap();
    assert!(replicas.len() == 3 && replicas[0] != NodeId(0), "only the lead leaves: {replicas:?}");

    world.standings[2] = Standing::Leaving;
    world.width_min = 2;
    assert_eq!(repaired(&world, &[1, 0, 2]), Some((ids(&[1, 2]), Reason::Drain)));
    // A removed node is no copy.
    world.standings.pop();
    assert_eq!(repaired(&world, &[1, 0, 2]), Some((ids(&[1, 0]), Reason::Drain)));
}

#[test]
fn lost_node_needs_a_successor_and_another_copy() {
    let mut world = World::new(4);
    world.standings[1] = Standing::Down;
    assert_eq!(repaired(&world, &[0, 1, 2]), None);
    world.standings[1] = Standing::Lost;
    assert_eq!(repaired(&world, &[0, 1, 2]), Some((ids(&[0, 3, 2]), Reason::LostNode)));
    assert_eq!(repaired(&world, &[1]), None);
    world.standings[3] = Standing::Down;
    assert_eq!(repaired(&world, &[0, 1, 2]), None);
}

#[test]
fn list_follows_the_factor_and_keeps_its_leader() {
    let mut world = World::new(4);
    world.rules.domains = zones("aabc");
    let (grown, reason) = repaired(&world, &[1]).unwrap();
    assert_eq!((grown[0], world.rules.cost(&grown), reason), (NodeId(1), Default::default(), Reason::Factor));
    assert_eq!(repaired(&world, &[1, 0, 2, 3]), Some((ids(&[1, 2, 3]), Reason::Factor)));
    let extended = extend(&mut world.cluster(), world.topic(0), &mut Counts::default(), &ids(&[1, 0]));
    assert_eq!((&extended[..2], extended.len()), (&ids(&[1, 0])[..], 3));
}

#[test]
fn zones_improve_only_towards_a_steady_node() {
    let mut world = World::new(4);
    world.rules.domains = zones("aabc");
    for standing in [Standing::Up, Standing::Slow, Standing::Held, Standing::Down] {
        world.standings[3] = standing;
        assert_eq!(repaired(&world, &[0, 1, 2]), None);
    }
    world.standings[3] = Standing::Steady;
    assert_eq!(repaired(&world, &[0, 1, 2]), Some((ids(&[0, 3, 2]), Reason::Spread)));
}

#[test]
fn nearly_full_node_gives_ranges_up_and_does_not_get_them_back_at_once() {
    let mut world = World::new(4);
    world.rules.domains = zones("aabc");
    world.disks = (0..).map(NodeId).zip([40, 40, 40, 91].map(percent_used)).collect();
    assert_eq!(repaired(&world, &[0, 2, 3]), Some((ids(&[0, 2, 1]), Reason::FreeSpace)));
    world.disks.insert(NodeId(3), percent_used(88));
    assert_eq!((repaired(&world, &[0, 2, 1]), repaired(&world, &[0, 2, 3])), (None, None));
    world.disks = (0..).map(NodeId).zip([95; 4].map(percent_used)).collect();
    assert_eq!(repaired(&world, &[0, 2, 3]), None);
}

#[test]
fn one_replica_moves_only_for_a_drain_or_a_hard_rule() {
    let mut world = World::new(2);
    world.factor = 1;
    world.disks.insert(NodeId(0), percent_used(95));
    world.rules.penalties.insert(NodeId(0), 1);
    assert_eq!(repaired(&world, &[0]), None);
    world.rules.excluded.insert(NodeId(0));
    assert_eq!(repaired(&world, &[0]), Some((ids(&[1]), Reason::HardRule)));
    assert_eq!(repaired(&world, &[7]), Some((ids(&[1]), Reason::Drain)));
}
