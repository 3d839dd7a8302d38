//! Tests of the `maintenance` world: fixed seeds, mutant detection and determinism.

use broker::mutants::Mutant;
use malachi_sim::maintenance::{self as world, Options};

use crate::common::seeds;

#[test]
fn invariants_hold_for_400_seeds() {
    let mut total = world::Summary::default();
    for seed in 0..400 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.expired > 2000 && total.orphans > 15 && total.skipped > 3000, "{total:?}");
    assert!(total.verified > 20_000 && total.corruptions_detected > 30 && total.read > 10_000, "{total:?}");
}

#[test]
fn every_mutant_is_detected() {
    // Each limit is several times the measured seed count.
    for (mutant, limit) in [
        (Mutant::RemoveFirst, 150),
        (Mutant::ExpireUnresolved, 50),
        (Mutant::SweepWithoutGrace, 300),
        (Mutant::KeepOrphans, 300),
    ] {
        let options = Options { mutant: Some(mutant), verbose: false };
        seeds::until_detected(mutant, limit, |seed| world::run(seed, options).is_err());
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("maintenance", 7, 20);
}
