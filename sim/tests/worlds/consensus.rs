//! Tests of the `consensus` world: fixed seeds, mutant detection and determinism.

use consensus::mutants::Mutant;
use malachi_sim::consensus::{self as world, Options, idle::IdleCluster};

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
    assert!(total.boots > 2000 && total.groups > 1500 && total.elections > 5000, "{total:?}");
    assert!(total.acknowledged > 40_000 && total.reads > 12_000 && total.unknown > 2000, "{total:?}");
    assert!(total.changes > 2000 && total.installed > 500 && total.left > 300, "{total:?}");
    assert!(total.flips > 50 && total.lost > 15 && total.wiped > 30, "{total:?}");
    assert!(total.quorum_at_risk * 20 < total.groups, "most groups must be required to recover: {total:?}");
}

/// Regression: after one file removal failed, no removal was attempted until the next boot.
#[test]
fn log_files_are_reclaimed_after_a_failed_removal() {
    world::run(40_000_108, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Regression in the checker: the leader of three was wiped while removing another member, leaving two voters
/// of which one was lost. No Raft group survives that, but the checker reported a violation.
#[test]
fn wipe_during_membership_change_may_lose_quorum() {
    world::run(700_089, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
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
        (Mutant::PersistEarly, 150),
        (Mutant::ClearBeforeRegister, 3000),
        (Mutant::KeepOldState, 60),
        (Mutant::ForgetAnyReplica, 60),
    ] {
        let taken = seeds_until_detected(mutant, limit);
        assert!(taken <= limit);
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("consensus", 40, 30);
}

#[test]
fn failure_includes_replay_command() {
    let seed = seeds_until_detected(Mutant::ForgetAnyReplica, 60) - 1;
    let options = Options { mutant: Some(Mutant::ForgetAnyReplica), verbose: false };
    let message = || world::run(seed, options).expect_err("this seed detects the mutant").to_string();
    seeds::assert_replayable("consensus", seed, message);
}

/// Bounds messages and bytes, which unlike CPU time do not depend on the machine.
#[test]
fn idle_group_traffic_is_bounded() {
    const GROUPS: u64 = 60;
    let mut idle = IdleCluster::new(GROUPS);
    idle.run_ticks(40);
    let (envelopes, bytes) = (idle.envelopes, idle.bytes);
    idle.run_ticks(100);
    // Each leader sends two followers a heartbeat every other tick and gets replies. Each tick batches all
    // groups.
    assert!(idle.envelopes - envelopes <= 3 * 4 * 100, "{} messages", idle.envelopes - envelopes);
    assert!(idle.bytes - bytes <= GROUPS * 4 * 50 * 12, "{} bytes", idle.bytes - bytes);
    assert!(idle.envelopes > envelopes, "a leader is sending heartbeats");
}
