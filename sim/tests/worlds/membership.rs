//! Tests of the `membership` world: fixed seeds, mutant detection, determinism and failure detector accuracy.

use malachi_sim::membership::{self as world, Options, loss};
use membership::mutants::Mutant;

use crate::common::seeds;

#[test]
fn invariants_hold_for_300_seeds() {
    let mut total = world::Summary::default();
    for seed in 0..300 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.boots > 2500 && total.packets > 200_000 && total.attacks > 30_000, "{total:?}");
    assert!(total.changes > 50_000 && total.renewals > 300, "{total:?}");
    // Well below the one-minute limit of the heal phase.
    assert!(total.heal_micros < 40_000_000, "{total:?}");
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
        (Mutant::AcceptAnyKey, 20),
        (Mutant::AcceptReplays, 20),
        (Mutant::AcceptStaleIncarnation, 1000),
        (Mutant::ContactSeedsOnce, 50),
        (Mutant::NeverRejoin, 50),
        (Mutant::NeverContactDead, 200),
    ] {
        let taken = seeds_until_detected(mutant, limit);
        assert!(taken <= limit);
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("membership", 40, 20);
}

#[test]
fn failure_includes_replay_command() {
    let seed = seeds_until_detected(Mutant::AcceptAnyKey, 20) - 1;
    let options = Options { mutant: Some(Mutant::AcceptAnyKey), verbose: false };
    let message = || world::run(seed, options).expect_err("this seed detects the mutant").to_string();
    seeds::assert_replayable("membership", seed, message);
}

#[test]
fn no_false_positives_at_ten_percent_packet_loss() {
    for seed in 0..3 {
        let stats = loss::measure(seed, loss::Setup { seconds: 120, ..loss::Setup::standard() });
        assert_eq!(stats.false_deaths, 0, "{stats:?}");
        assert!(stats.suspicions > 50, "packet loss causes many suspicions: {stats:?}");
        assert!(stats.first_detection < 20.0 && stats.last_detection < 20.0, "{stats:?}");
        assert!(stats.joined < 30.0 && stats.bytes_per_second < 6000.0, "{stats:?}");
    }
}
