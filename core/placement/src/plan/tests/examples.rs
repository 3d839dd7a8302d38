//! What balancing must achieve, case by case.

use bytes::BytesMut;
use types::codec::Codec;

use super::*;

#[test]
fn ninth_node_gets_its_share_in_the_fewest_moves() {
    let mut world = World::new(8);
    world.create(1, 72);
    let before = world.topics[0].clone();
    world.join(1);
    world.round();
    let moved = before.iter().zip(&world.topics[0]).filter(|(old, new)| old.replicas[0] != new.replicas[0]);
    assert_eq!(moved.count(), 8);
    assert_eq!(world.figures(|node| node.leaders), [8; 9]);
    assert!(spread(&world.figures(|node| node.replicas)) <= 1);
    assert_eq!(world.round(), []);
}

/// Four hot ranges that node 0 leads, with followers drawn from `draw`.
fn hot_rows(mut draw: usize, served: u64) -> Vec<Row> {
    let pairs: Vec<[u128; 2]> = (1..6).flat_map(|low| (low + 1..6).map(move |high| [low, high])).collect();
    let mut rows = Vec::new();
    for number in 0..4 {
        let [first, second] = pairs[draw % pairs.len()];
        draw /= pairs.len();
        rows.push(row(&[0, first, second], 236 * KB + number * 500, served));
    }
    rows
}

#[test]
fn hot_ranges_on_one_leader_part_within_three_rounds() {
    let mut failures = Vec::new();
    for served in [0, 10 * KB, 120 * KB, 246 * KB, 300 * KB] {
        for draw in (0..10_000).step_by(73) {
            let hot = hot_rows(draw, served);
            let mut four_topics = World::new(6);
            four_topics.topics = hot.iter().map(|row| vec![row.clone()]).collect();
            let mut one_topic = World::new(6);
            one_topic.topics = vec![hot.clone()];
            let mut among_others = World::new(6);
            among_others.create(1, 24);
            let mut hot = hot.into_iter();
            for row in &mut among_others.topics[0] {
                row.load.appended = 4 * KB;
                if row.replicas[0] == NodeId(0) {
                    *row = hot.next().unwrap();
                }
            }
            for (shape, mut world) in [four_topics, one_topic, among_others].into_iter().enumerate() {
                for _ in 0..3 {
                    world.round();
                }
                let hot = world.topics.iter().flatten().filter(|row| row.load.appended > 100 * KB);
                let leaders: SortedSet<NodeId> = hot.map(|row| row.replicas[0]).collect();
                let loads = world.figures(|node| node.load);
                if leaders.len() < 4 || peak(&loads) > 125 {
                    failures.push(format!("{served} {draw} {shape}: {} leaders, {loads:?}", leaders.len()));
                }
                world.settle();
            }
        }
    }
    assert!(failures.is_empty(), "{} {:#?}", failures.len(), &failures[..failures.len().min(20)]);
}

#[test]
fn fifth_node_gets_its_share_of_a_thousand_small_topics() {
    for appended in [0, 20 * KB] {
        let mut world = World::new(4);
        world.create(1000, 1);
        assert!(spread(&world.figures(|node| node.leaders)) <= 1);
        for row in world.topics.iter_mut().flatten() {
            row.load.appended = appended;
        }
        world.join(1);
        let moves = world.settle();
        assert!(world.figures(|node| node.leaders)[4] >= 190, "{:?}", world.figures(|node| node.leaders));
        assert!(world.figures(|node| node.replicas)[4] >= 570, "{:?}", world.figures(|node| node.replicas));
        assert!(moves.len() <= 700, "{}", moves.len());
    }
}

#[test]
fn skewed_load_is_even_soon_after_three_nodes_become_six() {
    for letters in ["aaaaaa", "abcabc"] {
        for ranges in [12, 24, 48, 96] {
            let mut world = World::new(3);
            world.rules.domains = zones(letters);
            world.create(1, ranges);
            for (rank, row) in (0..).zip(&mut world.topics[0]) {
                let appended = 4000 * KB / (rank * 7 % ranges as u64 + 3);
                row.load = RangeLoad { appended, served: appended };
            }
            world.settle();
            world.join(3);
            world.round();
            world.round();
            let loads = world.figures(|node| node.load);
            assert!(peak(&loads) <= 115, "{letters} {ranges} {loads:?}");
            assert_eq!(spread(&world.figures(|node| node.leaders)), 0);
            assert_eq!(world.obstacles(), [""; 0]);
        }
    }
}

/// Rolls every range `rolls` times with a round in between, and keeps the last `kept` segments of each. Returns the
/// moves of each round.
fn fill_disks(world: &mut World, rolls: usize, kept: usize) -> Vec<Vec<Move>> {
    let mut history: Vec<Vec<Row>> = Vec::new();
    let mut rounds = Vec::new();
    for _ in 0..rolls {
        history.push(world.topics.concat());
        for (node, disk) in &mut world.disks {
            let held = history.iter().rev().take(kept).flatten().filter(|row| row.replicas.contains(node));
            let stored_bytes = held.map(|row| row.load.appended * 60).sum();
            disk.used_bytes = disk.used_bytes - disk.stored_bytes + stored_bytes;
            disk.stored_bytes = stored_bytes;
        }
        rounds.push(world.round());
    }
    rounds
}

fn empty_disks(capacities: &[u64]) -> SortedMap<NodeId, DiskUse> {
    let disks = capacities.iter().map(|capacity| DiskUse {
        used_bytes: 0,
        capacity_bytes: capacity << 20,
        stored_bytes: 0,
    });
    (0..).map(NodeId).zip(disks).collect()
}

fn busy_topic(nodes: usize, ranges: usize) -> World {
    let mut world = World::new(nodes);
    world.create(1, ranges);
    for row in &mut world.topics[0] {
        row.load.appended = 100 * KB;
    }
    world
}

#[test]
fn smaller_disk_gets_fewer_followers_as_far_as_the_load_allows() {
    let mut world = busy_topic(5, 60);
    world.disks = empty_disks(&[8800, 10_000, 10_000, 10_000, 10_000]);
    fill_disks(&mut world, 100, 20);
    let fractions = world.figures(|node| node.disk.unwrap().thousandths());
    assert!(peak(&fractions) <= 105, "{fractions:?}");

    // The rest is for the copying of sealed segments.
    let mut world = busy_topic(5, 60);
    world.disks = empty_disks(&[6000, 10_000, 10_000, 10_000, 10_000]);
    let rounds = fill_disks(&mut world, 100, 20);
    for planned in rounds.iter().flatten() {
        // The larger disks also even out their numbers among themselves.
        assert!(matches!(planned.reason, Reason::Disk | Reason::Followers), "{planned:?}");
        assert_eq!(planned.is_urgent, planned.reason != Reason::Disk);
    }
    assert!(rounds[50..].iter().all(Vec::is_empty));
    assert!(world.figures(|node| node.replicas)[0] <= 33);
}

#[test]
fn followers_of_one_hot_range_visit_all_nodes() {
    // In the second case, an operating system takes far more of each disk than the range ever will.
    for (capacity_mib, other_bytes) in [(10_000, 0), (10_000_000, 100 << 30)] {
        let mut world = busy_topic(9, 1);
        world.topics[0][0].load.served = 100 * KB;
        world.create(3, 9);
        world.disks = empty_disks(&[capacity_mib; 9]);
        for disk in world.disks.values_mut() {
            disk.used_bytes = other_bytes;
        }
        fill_disks(&mut world, 90, usize::MAX);
        let shares = world.figures(|node| node.disk.unwrap().stored_bytes);
        let stored: u64 = shares.iter().sum();
        let to_copy: u64 = shares.iter().map(|bytes| bytes.saturating_sub(stored / 9)).sum();
        assert!(to_copy * 4 < stored, "{shares:?}");
        assert_eq!(world.obstacles(), ["hot_range"]);
    }
}

#[test]
fn follower_on_a_shared_file_system_moves_once_it_is_half_a_segment_ahead() {
    for (ahead_bytes, move_count) in [(SEGMENT_BYTES / 3, 0), (SEGMENT_BYTES * 2 / 3, 1)] {
        let mut world = World::new(4);
        world.topics.push(vec![row(&[0, 1, 2], 100 * KB, 0)]);
        let disks = [ahead_bytes, ahead_bytes, ahead_bytes, 0];
        let disks = disks.map(|stored_bytes| DiskUse { stored_bytes, ..percent_used(40) });
        world.disks = (0..).map(NodeId).zip(disks).collect();
        assert_eq!(world.round().len(), move_count);
    }
}

#[test]
fn busy_follower_moves_for_the_numbers_only_to_a_much_emptier_disk() {
    for (stored_bytes, is_moved) in [(100 * SEGMENT_BYTES - 1, false), (0, true)] {
        let mut world = World::new(4);
        let lists = [[0, 1, 2], [1, 2, 0], [2, 0, 1]];
        world.topics.push(lists.map(|list| row(&list, RangeLoad::BUSY_MIN, 0)).to_vec());
        let disks = [100 * SEGMENT_BYTES, 100 * SEGMENT_BYTES, 100 * SEGMENT_BYTES, stored_bytes];
        let disks = disks.map(|stored_bytes| DiskUse { stored_bytes, ..percent_used(40) });
        world.disks = (0..).map(NodeId).zip(disks).collect();
        assert_eq!(world.round().iter().any(|planned| planned.reason == Reason::Followers), is_moved);
    }
}

#[test]
fn disks_that_others_fill_cause_no_endless_moves() {
    let mut world = busy_topic(5, 60);
    world.disks = (0..).map(NodeId).zip([87; 5].map(percent_used)).collect();
    assert_eq!(world.round(), []);
    world.join(1);
    world.disks.insert(NodeId(5), percent_used(87));
    world.settle();
    assert_eq!(world.figures(|node| node.leaders), [10; 6]);
    // Without the disks, the followers become even too.
    world.disks.clear();
    world.settle();
    world.disks = (0..).map(NodeId).zip([80, 10, 30, 50, 70, 20].map(percent_used)).collect();
    assert!(world.settle().iter().all(|planned| planned.reason == Reason::Disk));
}

#[test]
fn lone_node_of_a_zone_stores_more_and_that_is_balanced() {
    let mut world = World::new(3);
    world.factor = 2;
    world.rules.domains = zones("aab");
    world.create(1, 12);
    for row in &mut world.topics[0] {
        row.load.appended = 100 * KB;
    }
    assert_eq!(world.round(), []);
    assert_eq!(world.figures(|node| node.replicas), [6, 6, 12]);
    assert_eq!(world.obstacles(), [""; 0]);
}

#[test]
fn obstacles_are_named() {
    let named = |change: fn(&mut World)| {
        let mut world = World::new(4);
        world.topics.push(vec![row(&[0, 1], 100 * KB, 0); 8]);
        change(&mut world);
        world.round();
        world.obstacles()
    };
    assert_eq!(named(|_| ()), [""; 0]);
    assert_eq!(named(|world| world.may_move_leaders = false), ["leaders_fixed", "resting_range"]);
    assert_eq!(named(|world| world.standings[0] = Standing::Up), ["unsettled_node"]);
    assert_eq!(named(|world| world.topics[0] = vec![row(&[0], 0, 0); 8]), ["one_replica"]);
    let manual = |world: &mut World| world.topics[0] = vec![Row { is_manual: true, ..row(&[0, 1], 0, 0) }; 8];
    assert_eq!(named(manual), ["manual_assignment"]);
    let resting = |world: &mut World| {
        world.topics = vec![vec![Row { is_resting: true, ..row(&[0, 1], 100 * KB, 0) }]; 8];
    };
    assert_eq!(named(resting), ["resting_range"]);
}

#[test]
fn load_moves_nothing_within_the_band_around_the_mean() {
    let moves_with = |shared: u64| {
        let mut world = World::new(4);
        world.factor = 2;
        let rows = [([0, 1], 5000), ([1, 0], 5000), ([2, 3], 4250), ([3, 2], 4250), ([2, 0], shared)];
        world.topics.push(rows.map(|(nodes, appended)| row(&nodes, appended * KB, 0)).to_vec());
        world.settle().len()
    };
    assert_eq!(moves_with(1500), 0, "the highest load is 1.35 times the lowest");
    assert_ne!(moves_with(3500), 0);
}

#[test]
fn hot_ranges_part_after_their_rest_although_every_node_replicates_them() {
    let mut world = World::new(4);
    world.factor = 4;
    world.create(1, 16);
    for row in world.topics[0].iter_mut().filter(|row| row.replicas[0] == NodeId(0)) {
        row.load.appended = 240 * KB;
        row.is_resting = true;
    }
    assert_eq!(world.round(), []);
    assert_eq!(world.obstacles(), ["resting_range"]);
    assert_eq!(world.settle().len(), 6);
    assert_eq!(world.figures(|node| node.leader_load), [240 * KB; 4]);
    assert_eq!(world.obstacles(), [""; 0]);
}

#[test]
fn both_ranges_of_an_exchange_rest() {
    let mut world = World::new(2);
    world.factor = 2;
    world.topics.push([vec![row(&[0, 1], 0, 200 * KB); 2], vec![row(&[1, 0], 0, 0); 2]].concat());
    assert_eq!(world.round().len(), 2);
    assert_eq!(world.topics[0].iter().filter(|row| row.is_resting).count(), 2);
}

#[test]
fn largest_topic_is_balanced_in_batches_with_the_busiest_first() {
    let mut world = World::new(8);
    world.create(1, 65_536);
    for (rank, row) in (0..).zip(&mut world.topics[0]) {
        row.load.appended = rank % 5000;
    }
    world.join(1);
    world.moves_max = 1000;
    let moves = world.round();
    assert_eq!(moves.len(), 1000);
    assert!(moves.is_sorted_by_key(|planned| std::cmp::Reverse(planned.range.0 % 5000)));
    world.moves_max = usize::MAX;
    world.round();
    assert!(spread(&world.figures(|node| node.leaders)) <= 1);
    assert!(peak(&world.figures(|node| node.load)) <= 110);
}

#[test]
fn topic_that_is_planned_in_parts_becomes_even_with_few_moves() {
    let mut world = World::new(8);
    world.create(1, 9000);
    for (rank, row) in (0..).zip(&mut world.topics[0]) {
        row.load.appended = rank * 7 % 3000;
    }
    world.part_size = 1800;
    world.join(1);
    let moves = world.settle();
    assert_eq!(world.figures(|node| node.leaders), [1000; 9]);
    assert_eq!(moves.iter().filter(|planned| planned.reason == Reason::Leaders).count(), 1000);
    assert!(peak(&world.figures(|node| node.load)) <= 110);
}

#[test]
fn absurd_figures_do_not_overflow() {
    let mut world = World::new(4);
    world.topics.push(vec![row(&[0, 1, 2], u64::MAX, u64::MAX); 5]);
    world.topics[0].push(row(&[], u64::MAX, 0));
    let disk = Some(DiskUse { used_bytes: u64::MAX / 2, capacity_bytes: u64::MAX, stored_bytes: u64::MAX });
    let load = NodeLoad {
        leaders: u64::MAX,
        replicas: u64::MAX,
        filling: 0,
        load: u64::MAX,
        leader_load: u64::MAX,
        disk,
    };
    let loads = [load, load, NodeLoad::default(), NodeLoad::default()];
    let nodes = loads.map(|load| Node { load, standing: Standing::Settled, is_full: false });
    let mut cluster = Cluster::new((0..).map(NodeId).zip(nodes));
    assert_ne!(obstacles(&cluster, world.topic(0), &world.counts(0), &world.ranges(0)), []);
    assert!(!balance(&mut cluster, world.topic(0), &mut world.counts(0), &world.ranges(0), 10).is_empty());
    assert_eq!(layout(&mut cluster, world.topic(0), &Counts::default(), 5, 5).len(), 5);
}

#[test]
fn encodings_match_golden_values() {
    let mut bytes = BytesMut::new();
    Reason::Disk.encode_to(&mut bytes);
    Obstacle::HotRange { range: RangeSeq(7) }.encode_to(&mut bytes);
    Obstacle::LeadersFixed.encode_to(&mut bytes);
    assert_eq!(bytes[..], [12, 2, 0, 0, 0, 0, 0, 0, 0, 7, 7]);
}
