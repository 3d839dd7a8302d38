//! First starts under seeds: a fast set on every build, the checker checked, one seed in two processes.

use broker::forming::Bug;
use malachi_sim::forming::{self as world, Options};

use crate::common::seeds;

#[test]
fn three_thousand_seeds_come_out_as_one_cluster() {
    let mut total = world::Summary::default();
    for seed in 0..3000 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // So much happens in them that their silence means something.
    assert!(total.lives > 12_000 && total.cut_early > 3000 && total.resumed > 150, "{total:?}");
    assert!(total.healing < 10_000_000, "{total:?}");
    assert!(total.differing > 300 && total.clusters > 3000 && total.refused > 100, "{total:?}");
}

/// Runs seeds with a bug put in until one fails; gives how many it took.
fn seeds_until_found(bug: Bug, most: u64) -> u64 {
    seeds::until_found(bug, most, |seed| {
        world::run(seed, Options { bug: Some(bug), verbose: false }).is_err()
    })
}

#[test]
fn every_planted_bug_is_found() {
    for (bug, most) in [(Bug::FormAnyway, 100), (Bug::ForgetDrawn, 200), (Bug::DrawAgain, 200)] {
        let taken = seeds_until_found(bug, most);
        assert!(taken <= most);
    }
}

#[test]
fn one_seed_gives_one_trace_in_two_processes() {
    seeds::one_trace_in_two_processes("forming", 40, 20);
}

#[test]
fn a_failure_says_how_to_replay_it() {
    let seed = seeds_until_found(Bug::FormAnyway, 100) - 1;
    let options = Options { bug: Some(Bug::FormAnyway), verbose: false };
    let told = || world::run(seed, options).expect_err("it was found").to_string();
    seeds::says_how_to_replay("forming", seed, told);
}
