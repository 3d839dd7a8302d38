//! Tests of the `bootstrap` world: fixed seeds, mutant detection and determinism.

use broker::control::bootstrap::Mutant;
use malachi_sim::bootstrap::{self as world, Options};

use crate::common::seeds;

#[test]
fn invariants_hold_for_3000_seeds() {
    let mut total = world::Summary::default();
    for seed in 0..3000 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.boots > 12_000 && total.early_crashes > 3000 && total.resumed > 150, "{total:?}");
    assert!(total.late_members > 300 && total.heal_micros < 10_000_000, "{total:?}");
    assert!(total.mismatched_lists > 300 && total.clusters > 3000 && total.refused > 100, "{total:?}");
}

/// Runs seeds with the mutant enabled until one fails, and returns how many ran.
fn seeds_until_detected(mutant: Mutant, limit: u64) -> u64 {
    seeds::until_detected(mutant, limit, |seed| {
        world::run(seed, Options { mutant: Some(mutant), verbose: false }).is_err()
    })
}

#[test]
fn every_mutant_is_detected() {
    for (mutant, limit) in [
        (Mutant::AnyNodeFounds, 100),
        (Mutant::JoinOwnCluster, 200),
        (Mutant::RegenerateId, 200),
        (Mutant::IgnoreAbsentSeeds, 100),
    ] {
        let taken = seeds_until_detected(mutant, limit);
        assert!(taken <= limit);
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("bootstrap", 40, 20);
}

#[test]
fn failure_includes_replay_command() {
    let seed = seeds_until_detected(Mutant::AnyNodeFounds, 100) - 1;
    let options = Options { mutant: Some(Mutant::AnyNodeFounds), verbose: false };
    let message = || world::run(seed, options).expect_err("this seed detects the mutant").to_string();
    seeds::assert_replayable("bootstrap", seed, message);
}
