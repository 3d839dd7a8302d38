//! The store world: a quick set of seeds, mutation tests and a determinism check.

use malachi_sim::store::{self, Options};
use storage::mutants::Mutant;

use crate::common::seeds;

#[test]
fn five_hundred_seeds_hold_all_invariants() {
    let mut cycles = 0;
    for seed in 0..500 {
        match store::run(seed, Options::default()) {
            Ok(summary) => cycles += summary.cycles,
            Err(failure) => panic!("{failure}"),
        }
    }
    assert!(cycles > 4000, "too few crashes: {cycles}");
}

/// Returns the number of seeds needed to detect `mutant`.
fn seeds_until_found(mutant: Mutant, max_seeds: u64) -> u64 {
    seeds::until_detected(mutant, max_seeds, |seed| {
        store::run(seed, Options { mutant: Some(mutant), verbose: false }).is_err()
    })
}

#[test]
fn mutants_are_detected() {
    // Each budget is a few times the measured number of seeds, so that a weaker checker fails this test but a
    // reshuffle of the seeds does not. `make mutants` runs the slowest mutant, and one is detected only by its
    // scenario.
    for (mutant, max_seeds) in [
        (Mutant::SkipSync, 20),
        (Mutant::SkipDirSync, 20),
        (Mutant::TrustIndex, 200),
        (Mutant::TruncateCorruption, 60),
        (Mutant::ForgetFence, 40),
        (Mutant::AppendPastFence, 20),
        (Mutant::KeepNonce, 40),
        (Mutant::KeepTornTail, 6000),
        (Mutant::AdoptUnsyncedNames, 1000),
        (Mutant::ForgetFailedRename, 20_000),
        (Mutant::TrustTimeIndex, 3000),
        (Mutant::SkipReplay, 100),
        (Mutant::ReuseJournalEarly, 15_000),
        (Mutant::IgnoreJournalWatermark, 4000),
    ] {
        let taken = seeds_until_found(mutant, max_seeds);
        assert!(taken <= max_seeds);
    }
}

#[test]
fn trace_is_identical_across_processes() {
    seeds::assert_deterministic("store", 40, 30);
}
