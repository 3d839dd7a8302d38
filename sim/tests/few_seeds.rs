//! A few seeds of each world, for the unoptimised build of `make test`. `make test-sim` runs many more.

use malachi_sim::harness::Options;
use malachi_sim::{WORLDS, World};

/// Simulated disks allocate heavily, so use the same allocator as the simulator binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Without optimisation, one seed of these worlds takes five seconds or more.
const TOO_SLOW: &[&str] = &[
    "records",
    "groups",
    "reads",
    "loss",
    "histories",
    "compaction",
    "kafka",
    "transactions",
    "namesakes",
    "operator",
    "queues",
    "tiering",
    "backups",
];
const SEEDS: u64 = 3;

#[test]
fn every_fast_world_passes_and_repeats_itself() {
    for world @ World(name, _) in WORLDS {
        if TOO_SLOW.contains(name) {
            continue;
        }
        let run = |seed| world.run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
        let reports: Vec<_> = (0..SEEDS).map(run).collect();
        assert_eq!(run(0), reports[0], "{name} is not deterministic");
    }
}
