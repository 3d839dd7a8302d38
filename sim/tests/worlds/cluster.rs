//! Tests of the `cluster` world: fixed seeds, mutant detection, scenarios and determinism.

use broker::mutants::Mutant;
use malachi_sim::cluster::{self as world, Options, scenarios};

use crate::common::seeds;

#[test]
fn invariants_hold_for_80_seeds() {
    let mut total = world::Summary::default();
    for seed in 0..80 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.boots > 500 && total.elections > 800 && total.power_losses > 250, "{total:?}");
    assert!(total.acknowledged > 8000 && total.unknown > 1000 && total.reads > 6000, "{total:?}");
    assert!(total.partitions > 300 && total.removed > 50 && total.wiped > 10, "{total:?}");
    assert!(total.compared > 40_000, "{total:?}");
    assert!(total.probes > 300 && total.graceful_shutdowns > 15 && total.upgrades == 8, "{total:?}");
}

/// These seeds upgrade, roll back and finalize under faults, with two machine versions in one cluster.
#[test]
fn mixed_versions_stay_consistent() {
    for seed in (503..600).step_by(9) {
        let summary = world::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(summary.upgrades, 1, "seed {seed}");
    }
}

/// Each of these seeds once exposed a bug.
#[test]
fn regression_seeds_pass() {
    for seed in [
        2, 3, 114, 231, 237, 404, 1351, 1617, 3005, 11_084, 31_088, 100_763, 2_004_319, 22_002_490,
        31_300_541,
    ] {
        world::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// Runs seeds with the mutant enabled until one fails, and returns how many ran.
fn seeds_until_detected(mutant: Mutant, limit: u64) -> u64 {
    seeds::until_detected(mutant, limit, |seed| {
        world::run(seed, Options { mutant: Some(mutant), ..Options::default() }).is_err()
    })
}

#[test]
fn every_mutant_is_detected() {
    // Each limit is several times the measured seed count, so a weakened checker fails the test but a change
    // that only reshuffles seeds does not.
    for (mutant, limit) in [
        (Mutant::ObservePastGap, 20),
        (Mutant::FollowerReadIndex, 200),
        (Mutant::SkipStartupBarrier, 60),
        (Mutant::ResendUnknown, 200),
        (Mutant::CountLearner, 20),
        (Mutant::MatchForeignProposal, 20),
        (Mutant::AnyFence, 20),
        (Mutant::TakeLease, 60),
        (Mutant::KeepAttributes, 20),
        (Mutant::ReadyUncovered, 40),
        (Mutant::RemoveUncopied, 20),
        (Mutant::AnyTerm, 10),
        (Mutant::ShrinkFirst, 20),
        (Mutant::AwaitAllVnodes, 60),
    ] {
        let taken = seeds_until_detected(mutant, limit);
        assert!(taken <= limit);
    }
}

#[test]
fn partial_partition_keeps_a_leader() {
    for seed in 0..4 {
        for third_leads in [true, false] {
            let stats = scenarios::partial_partition(seed, third_leads, Options::default());
            let (stats, _) = stats.unwrap_or_else(|failure| panic!("{failure}"));
            assert!(stats.available * 100 >= stats.duration * 95, "seed {seed}: {stats:?}");
            assert!(stats.terms <= 5 && stats.acknowledged > 50, "seed {seed}: {stats:?}");
        }
    }
}

#[test]
fn isolated_leader_serves_no_writes_or_reads() {
    for seed in 0..6 {
        scenarios::isolated_leader(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn nodes_wait_for_quorum_after_full_power_loss() {
    for seed in 0..6 {
        scenarios::full_power_loss(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn node_catches_up_after_hour_long_outage() {
    for seed in 0..3 {
        scenarios::hour_long_outage(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn reshard_completes_despite_repeated_crashes() {
    for seed in 0..6 {
        scenarios::interrupted_reshard(seed, Options::default())
            .unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn commits_survive_topic_migration() {
    for seed in 0..6 {
        let result = scenarios::commits_during_reshard(seed, Options::default());
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn lifting_migration_fence_early_is_detected() {
    let options = Options { mutant: Some(Mutant::UnfenceEarly), ..Options::default() };
    let failure_of = |seed| scenarios::commits_during_reshard(seed, options).err();
    let fails = |seed| failure_of(seed).is_some_and(|failure| failure.violation.invariant != "SCENARIO");
    seeds::until_detected(Mutant::UnfenceEarly, 6, fails);
}

#[test]
fn node_without_snapshots_neither_votes_nor_deletes_replicas() {
    for seed in 0..2 {
        for delete in [false, true] {
            let result = scenarios::snapshots_lost(seed, delete, Options::default());
            result.unwrap_or_else(|failure| panic!("{failure}"));
        }
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("cluster", 51, 12);
}

#[test]
fn failure_includes_replay_command() {
    let seed = seeds_until_detected(Mutant::CountLearner, 20) - 1;
    let options = Options { mutant: Some(Mutant::CountLearner), ..Options::default() };
    let message = || world::run(seed, options).expect_err("this seed detects the mutant").to_string();
    seeds::assert_replayable("cluster", seed, message);
}
