use proptest::prelude::*;

use super::*;

const SEGMENT_BYTES: u64 = 100;

/// Nodes with segments of one size.
struct Layout {
    /// Each node's disk without our segments.
    disks: Vec<Option<DiskUse>>,
    sets: Vec<Vec<NodeId>>,
    slack_bytes: u64,
}

fn disk(used_bytes: u64, capacity_bytes: u64) -> Option<DiskUse> {
    Some(DiskUse { used_bytes, capacity_bytes, stored_bytes: 0 })
}

impl Layout {
    /// Puts `count` segments on each of the `sets`.
    fn new(disks: &[Option<DiskUse>], sets: &[&[u128]], count: usize) -> Self {
        let sets = sets.iter().cycle().take(count * sets.len());
        let sets = sets.map(|set| set.iter().copied().map(NodeId).collect()).collect();
        Self { disks: disks.to_vec(), sets, slack_bytes: 0 }
    }

    fn counts(&self) -> Vec<u64> {
        let count = |node| self.sets.iter().filter(|set| set.contains(&NodeId(node))).count() as u64;
        (0..self.disks.len() as u128).map(count).collect()
    }

    /// Returns the number of moves.
    fn pass(&mut self, allowed: &impl Fn(Move) -> bool) -> usize {
        let mut nodes = SortedMap::new();
        for (node, count) in self.counts().into_iter().enumerate() {
            let stored_bytes = count * SEGMENT_BYTES;
            let disk = self.disks[node].map(|it| DiskUse {
                used_bytes: it.used_bytes + stored_bytes,
                stored_bytes,
                ..it
            });
            nodes.insert(NodeId(node as u128), NodeSpace { stored_bytes, disk, is_held: false });
        }
        let mut balance = DiskBalance::new(&nodes, self.slack_bytes);
        let mut moves = 0;
        for set in &mut self.sets {
            if let Some(planned) = balance.offer(set, SEGMENT_BYTES, allowed) {
                assert!(set.contains(&planned.from) && !set.contains(&planned.to));
                *set = planned.apply_to(set);
                moves += 1;
            }
        }
        moves
    }

    fn settle(&mut self, allowed: impl Fn(Move) -> bool) -> Vec<u64> {
        assert!((0..50).any(|_| self.pass(&allowed) == 0), "moves stop");
        self.counts()
    }
}

#[test]
fn smaller_disk_gives_although_nobody_is_far_below_the_mean() {
    let mut disks = vec![disk(0, 100_000); 12];
    disks[0] = disk(0, 25_000);
    let sets: Vec<[u128; 1]> = (0..12).map(|node| [node]).collect();
    let sets: Vec<&[u128]> = sets.iter().map(|set| &set[..]).collect();
    let counts = Layout::new(&disks, &sets, 100).settle(|_| true);
    assert!((26..=30).contains(&counts[0]), "{counts:?}");
}

#[test]
fn new_node_gets_its_share_whatever_is_known_of_the_disks() {
    let mostly_other_data = disk(700_000, 1_000_000);
    for disks in [[None; 4], [mostly_other_data; 4], [mostly_other_data, None, mostly_other_data, None]] {
        let counts = Layout::new(&disks, &[&[0, 1, 2]], 100).settle(|_| true);
        assert!((68..=75).contains(&counts[3]), "{counts:?}");
    }
}

#[test]
fn disk_that_other_data_fills_gives_and_does_not_take() {
    let disks = [disk(85_000, 100_000), disk(0, 100_000), disk(0, 100_000), disk(86_000, 100_000)];
    let counts = Layout::new(&disks, &[&[0], &[1], &[2]], 100).settle(|_| true);
    assert!((20..=24).contains(&counts[0]) && counts[3] == 0, "{counts:?}");
}

#[test]
fn share_follows_the_space_that_other_data_leaves() {
    let counts = Layout::new(&[disk(50_000, 100_000), disk(0, 100_000)], &[&[0], &[1]], 150).settle(|_| true);
    assert!((100..=108).contains(&counts[0]), "{counts:?}");
}

#[test]
fn held_node_takes_nothing() {
    let full = NodeSpace { stored_bytes: 10_000, ..NodeSpace::default() };
    let held = NodeSpace { is_held: true, ..NodeSpace::default() };
    let nodes = [(NodeId(0), full), (NodeId(1), held)].into_iter().collect();
    assert_eq!(DiskBalance::new(&nodes, 0).offer(&[NodeId(0)], 100, |_| true), None);
}

/// Node 2 is alone in its zone, and raises the mean of the cluster above that of the other two.
#[test]
fn node_is_compared_with_those_that_could_take_its_place() {
    let mut layout = Layout::new(&[None; 3], &[&[0, 2]], 100);
    let counts = layout.settle(|planned| planned.from != NodeId(2));
    assert!((47..=50).contains(&counts[1]) && counts[2] == 100, "{counts:?}");
}

#[test]
fn slack_is_left_to_new_writes_unless_it_is_much_of_a_disk() {
    for (capacity_bytes, is_left) in [(1_000_000, true), (50_000, false)] {
        let mut layout = Layout::new(&[disk(0, capacity_bytes); 2], &[&[0]], 100);
        layout.slack_bytes = 10_000;
        assert_eq!(layout.settle(|_| true)[1] == 0, is_left);
    }
}

#[test]
fn absurd_reports_overflow_nothing() {
    let huge = NodeSpace { stored_bytes: u64::MAX, disk: disk(u64::MAX, 0), is_held: false };
    let empty = NodeSpace { stored_bytes: u64::MAX, disk: disk(0, u64::MAX), is_held: false };
    let nodes = [(NodeId(0), huge), (NodeId(1), empty), (NodeId(2), empty)].into_iter().collect();
    assert!(DiskBalance::new(&nodes, u64::MAX).offer(&[NodeId(0)], 1, |_| true).is_some());
}

proptest! {
    #[test]
    fn moves_stop(disks in prop::collection::vec((0..30_000_u64, 5_000..60_000_u64), 4..9)) {
        let disks: Vec<_> = disks.into_iter().map(|(used, capacity)| disk(used, capacity)).collect();
        Layout::new(&disks, &[&[0, 1], &[1, 2]], 40).settle(|_| true);
    }
}
