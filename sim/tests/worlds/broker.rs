//! Tests of the `broker` world: fixed seeds, mutant detection and determinism.

use broker::mutants::Mutant;
use malachi_sim::broker::{self as world, Options};

use crate::common::seeds;

#[test]
fn invariants_hold_for_2000_seeds() {
    let mut total = world::Summary::default();
    for seed in 0..2000 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.boots > 3000 && total.acknowledged > 30_000, "{total:?}");
    assert!(total.delivered > 250_000 && total.commits > 40_000, "{total:?}");
    assert!(total.range_changes > 3000 && total.unblocked_produces > 5, "{total:?}");
    assert!(total.orphans > 50, "{total:?}");
    // Require crashes during each operation that must be crash safe.
    let crashes = total.crash_points;
    assert!(crashes.in_topic_creation > 100 && crashes.in_roll > 100, "{crashes:?}");
    assert!(crashes.in_split > 100 && crashes.in_handover > 20, "{crashes:?}");
}

/// In seed 5792, a replica creation hit a full volume and the cleanup left its marker file behind. Seed 1928
/// did the same, because removing the marker was a separate job that ran last.
#[test]
fn failed_replica_creation_is_not_reported_as_data_loss() {
    for seed in [5792, 1928] {
        world::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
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
        (Mutant::AckEarly, 20),
        (Mutant::ReadUncommitted, 60),
        (Mutant::ResumeSegment, 20),
        (Mutant::SealShort, 20),
        (Mutant::LoseCommit, 20),
        (Mutant::SkipAtBoundary, 20),
        (Mutant::ReplyTwice, 20),
        (Mutant::CompleteOldest, 6000),
        (Mutant::PersistEarly, 60),
        (Mutant::ForgetWake, 100),
        (Mutant::ErrorIsEnd, 150),
        (Mutant::IgnoreFailure, 5000),
        (Mutant::CountLate, 200),
        (Mutant::SplitEarly, 2000),
        (Mutant::ForgetWaiting, 150),
        (Mutant::MergeOneSide, 100),
        (Mutant::ReadSiblings, 100),
        (Mutant::MergedUnfiltered, 300),
        (Mutant::KeylessWrongSpan, 100),
        (Mutant::LeaveEarly, 100),
        (Mutant::IgnoreCredit, 250),
        (Mutant::CommitForOthers, 700),
        (Mutant::MissChildWake, 150),
        (Mutant::IgnoreFailedSubBatch, 100),
        (Mutant::LeaveOwnerless, 500),
        (Mutant::AssignFromScratch, 500),
        (Mutant::TimeGoesBack, 250),
        (Mutant::KeepOrphans, 300),
        (Mutant::RejoinAfterLeave, 2000),
        (Mutant::BlockAllRanges, 5000),
        (Mutant::PushAhead, 300),
        (Mutant::KeepStreams, 300),
    ] {
        let taken = seeds_until_detected(mutant, limit);
        assert!(taken <= limit);
    }
    // Only one seed in thousands detects this mutant, so start near a known one. `make mutants` runs the full
    // search.
    let mutant = Mutant::LeaveStreaming;
    seeds::until_detected_in(mutant, 5900..20_000, |seed| {
        world::run(seed, Options { mutant: Some(mutant), verbose: false }).is_err()
    });
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("broker", 40, 30);
}

#[test]
fn failure_includes_replay_command() {
    let seed = seeds_until_detected(Mutant::SealShort, 20) - 1;
    let options = Options { mutant: Some(Mutant::SealShort), verbose: false };
    let message = || world::run(seed, options).expect_err("this seed detects the mutant").to_string();
    seeds::assert_replayable("broker", seed, message);
}
