//! Loads that are steady, but measured from few requests.

use xxhash_rust::xxh64::xxh64;

use super::*;

/// The broker measures and plans four times in a delay, which here lasts five seconds.
const ROUNDS_PER_DELAY: usize = 4;
const DELAY_SECONDS: u64 = 5;
const REST_ROUNDS: usize = 10 * ROUNDS_PER_DELAY;
/// A batch's request to append and that to read it.
const REQUESTS_BYTES: u64 = 2048;
/// The chances that a range has in each round to get a batch.
const CHANCES: u64 = 32;

const CLUSTERS: [&str; 5] = ["abcaaab", "aaaaaa", "abcabc", "aaba", "abcabcabca"];
const QUIET: Source = Source { batches_per_delay: 0, batch_bytes: 0, is_regular: true };
const HOT: Source = Source { batches_per_delay: 24, batch_bytes: 25 * KB, is_regular: true };

#[derive(Clone, Copy)]
struct Source {
    batches_per_delay: u64,
    batch_bytes: u64,
    is_regular: bool,
}

impl Source {
    fn batches_in_round(self, seed: u64) -> u64 {
        let rounds = ROUNDS_PER_DELAY as u64;
        if self.is_regular {
            return self.batches_per_delay / rounds;
        }
        let draws = (0..CHANCES).map(|chance| xxh64(&chance.to_be_bytes(), seed) % (CHANCES * rounds));
        draws.filter(|draw| *draw < self.batches_per_delay).count() as u64
    }

    /// As the broker computes it: the average of a delay, but no more than the peak of the delay before.
    fn lasting_load(self, seed: u64, round: usize) -> RangeLoad {
        let batches = |age: usize| self.batches_in_round(seed + (round + 2 * ROUNDS_PER_DELAY - age) as u64);
        let sum: u64 = (0..ROUNDS_PER_DELAY).map(batches).sum();
        let peak = (ROUNDS_PER_DELAY + 1..=2 * ROUNDS_PER_DELAY).map(batches).max().unwrap();
        let count = sum.min(peak * ROUNDS_PER_DELAY as u64);
        let appended = count * self.batch_bytes / DELAY_SECONDS;
        RangeLoad { appended, served: appended + count * REQUESTS_BYTES / DELAY_SECONDS }
    }
}

/// Returns the moves of each round. `sources` has an entry for each range of each topic.
fn replay(world: &mut World, sources: &[Source], seed: u64, rounds: usize) -> Vec<Vec<Move>> {
    let mut rests_until = vec![0; sources.len()];
    let mut all = Vec::new();
    for round in 0..rounds {
        for (index, row) in world.topics.iter_mut().flatten().enumerate() {
            if row.is_resting && rests_until[index] < round {
                rests_until[index] = round + REST_ROUNDS;
            }
            row.is_resting = round < rests_until[index];
            row.load = sources[index].lasting_load(seed << 40 | (index as u64) << 20, round);
        }
        write_for_a_round(world);
        all.push(world.round());
    }
    all
}

/// Retention removes a part of what each node stores.
fn write_for_a_round(world: &mut World) {
    for row in world.topics.iter().flatten() {
        for node in &row.replicas {
            let Some(disk) = world.disks.get_mut(node) else { continue };
            disk.stored_bytes += row.load.appended * DELAY_SECONDS / ROUNDS_PER_DELAY as u64;
        }
    }
    for disk in world.disks.values_mut() {
        disk.stored_bytes -= disk.stored_bytes / 16;
        disk.used_bytes = disk.stored_bytes;
    }
}

/// The moves from the 20th to the 50th delay after three nodes have grown to one for each of the zones' `letters`.
/// One topic has 42 ranges like `small`. In another, one node leads four like `hot`.
fn late_moves(letters: &str, seed: u64, small: Source, hot: Source) -> Vec<Move> {
    let mut world = World::new(3);
    world.rules.domains = zones(letters);
    world.create(1, 42);
    world.create(1, 12);
    world.join(letters.len() - 3);
    world.repair();
    let mut sources = vec![small; 42];
    sources.extend(world.topics[1].iter().map(|row| if row.replicas[0] == NodeId(0) { hot } else { QUIET }));
    replay(&mut world, &sources, seed, 5 * REST_ROUNDS)[2 * REST_ROUNDS..].concat()
}

#[test]
fn moves_stop_under_a_steady_load_that_is_measured_with_noise() {
    for (seed, letters) in (0..).zip(CLUSTERS) {
        for (batches_per_delay, hot) in [(2, QUIET), (12, QUIET), (12, HOT)] {
            let small = Source { batches_per_delay, batch_bytes: 200, is_regular: false };
            assert_eq!(late_moves(letters, seed, small, hot), [], "{letters} {batches_per_delay}");
        }
    }
}

/// The hot ranges do not divide evenly, so some nodes end just inside the band. Noise takes one of them out now and
/// then, and it gets a little more. The rule for numbers must not take that away again.
#[test]
fn few_ranges_move_while_nodes_are_at_the_edge_of_the_band() {
    for (seed, letters) in (0..).zip(CLUSTERS) {
        let small = Source { batches_per_delay: 12, batch_bytes: 1500, is_regular: false };
        let moves = late_moves(letters, seed, small, HOT);
        assert!(moves.len() <= 10, "{letters} {moves:?}");
    }
}

/// Followers rotate over the disks for as long as records are written. That must give the rules for loads and numbers
/// nothing to do.
#[test]
fn followers_that_rotate_over_the_disks_cause_no_other_moves() {
    let mut rotations = 0;
    for seed in 0..20 {
        let mut world = World::new(5);
        let disk = DiskUse { used_bytes: 0, capacity_bytes: 100 << 20, stored_bytes: 0 };
        world.disks = (0..5).map(|node| (NodeId(node), disk)).collect();
        world.segment_bytes = 100 * KB;
        world.create(9, 2);
        let source = |index: u64| match xxh64(&index.to_be_bytes(), seed) % 8 {
            0 | 1 | 3 => QUIET,
            2 => Source { batches_per_delay: 8, batch_bytes: 25 * KB, is_regular: true },
            size => Source { batches_per_delay: 20, batch_bytes: 60 << size, is_regular: true },
        };
        let sources: Vec<Source> = (0..18).map(source).collect();
        let moves = replay(&mut world, &sources, seed, 10 * REST_ROUNDS)[3 * REST_ROUNDS..].concat();
        let (for_disks, others): (Vec<Move>, _) =
            moves.into_iter().partition(|late| late.reason == Reason::Disk);
        assert_eq!(others, [], "{seed}");
        rotations += for_disks.len();
    }
    assert!(rotations > 100, "{rotations}");
}
