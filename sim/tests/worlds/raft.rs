//! Tests of the `raft` world: fixed seeds, mutant detection and determinism.

use malachi_sim::raft::{self as world, Options};
use raft::mutants::Mutant;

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
    assert!(total.boots > 2000 && total.elections > 1500, "{total:?}");
    assert!(total.acknowledged > 60_000 && total.reads > 25_000 && total.unknown > 4000, "{total:?}");
    assert!(total.changes > 500 && total.installed > 500, "{total:?}");
}

/// Runs seeds with the mutant enabled until one fails, and returns how many ran.
fn seeds_until_detected(mutant: Mutant, limit: u64) -> u64 {
    seeds::until_detected(mutant, limit, |seed| {
        world::run(seed, Options { mutant: Some(mutant), verbose: false }).is_err()
    })
}

#[test]
fn every_mutant_is_detected() {
    // Each limit is several times the measured seed count, so a weakened checker fails the test but a change
    // that only reshuffles seeds does not.
    for (mutant, limit) in [
        (Mutant::SendEarly, 20),
        (Mutant::ForgetVote, 60),
        (Mutant::CountUnpersisted, 200),
        (Mutant::ReadWithoutQuorum, 40),
        (Mutant::LeadEarly, 500),
        (Mutant::IgnoreIncarnation, 5000),
    ] {
        let taken = seeds_until_detected(mutant, limit);
        assert!(taken <= limit);
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("raft", 40, 30);
}

#[test]
fn failure_includes_replay_command() {
    let seed = seeds_until_detected(Mutant::SendEarly, 20) - 1;
    let options = Options { mutant: Some(Mutant::SendEarly), verbose: false };
    let message = || world::run(seed, options).expect_err("this seed detects the mutant").to_string();
    seeds::assert_replayable("raft", seed, message);
}
