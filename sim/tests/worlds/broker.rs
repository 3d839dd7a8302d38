//! The node under seeds: a fast set on every build, the checker checked, and one seed in two processes.

use broker::planted::Bug;
use malachi_sim::broker::{self as world, Options};

use crate::common::seeds;

#[test]
fn two_thousand_seeds_keep_every_promise() {
    let mut total = world::Summary::default();
    for seed in 0..2000 {
        match world::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // So much happens in them that their silence means something.
    assert!(total.lives > 3000 && total.acknowledged > 30_000, "{total:?}");
    assert!(total.delivered > 250_000 && total.commits > 40_000, "{total:?}");
    assert!(total.changes > 3000 && total.unrelated > 5, "{total:?}");
    assert!(total.orphans > 50, "{total:?}");
    // And processes ended in the middle of what is promised to survive it.
    let cuts = total.cuts;
    assert!(cuts.in_birth > 100 && cuts.in_roll > 100, "{cuts:?}");
    assert!(cuts.in_split > 100 && cuts.in_handover > 20, "{cuts:?}");
}

/// Seed 5792: a creation found the volume full, and was cleared away but for its mark. Seed 1928: the same, because the
/// removal of the mark was a job of its own, which ran last.
#[test]
fn a_copy_that_never_was_is_not_told_as_lost() {
    for seed in [5792, 1928] {
        world::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// Runs seeds with a bug put in until one fails; gives how many it took.
fn seeds_until_found(bug: Bug, most: u64) -> u64 {
    seeds::until_found(bug, most, |seed| {
        world::run(seed, Options { bug: Some(bug), verbose: false }).is_err()
    })
}

#[test]
fn every_planted_bug_is_found() {
    // Several times what it took when the figures were written down, so that a change which makes the checker
    // blind is seen, and one that merely reshuffles the seeds is not.
    for (bug, most) in [
        (Bug::AckEarly, 20),
        (Bug::ReadUncommitted, 60),
        (Bug::ResumeSegment, 20),
        (Bug::SealShort, 20),
        (Bug::LoseCommit, 20),
        (Bug::SkipAtBoundary, 20),
        (Bug::AnswerTwice, 20),
        (Bug::AnswerOldest, 6000),
        (Bug::PersistEarly, 60),
        (Bug::ForgetWake, 100),
        (Bug::ErrorIsEnd, 150),
        (Bug::IgnoreFailure, 5000),
        (Bug::CountLate, 200),
        (Bug::SplitEarly, 2000),
        (Bug::ForgetWaiting, 150),
        (Bug::MergeOneSide, 100),
        (Bug::ReadSiblings, 100),
        (Bug::MergedUnfiltered, 300),
        (Bug::KeylessElsewhere, 100),
        (Bug::LeaveEarly, 100),
        (Bug::IgnoreCredit, 250),
        (Bug::CommitForOthers, 700),
        (Bug::DeafToChildren, 150),
        (Bug::ForgetFailedPart, 100),
        (Bug::LeaveOwnerless, 500),
        (Bug::TimeGoesBack, 250),
        (Bug::KeepOrphans, 300),
        (Bug::ComeBack, 2000),
        (Bug::HoldAll, 5000),
        (Bug::PushAhead, 300),
        (Bug::KeepStreams, 300),
    ] {
        let taken = seeds_until_found(bug, most);
        assert!(taken <= most);
    }
    // One seed in thousands shows this one: `make bugs` goes all the way, this begins near where it was found.
    let bug = Bug::LeaveStreaming;
    seeds::until_found_in(bug, 5900..20_000, |seed| {
        world::run(seed, Options { bug: Some(bug), verbose: false }).is_err()
    });
}

#[test]
fn one_seed_gives_one_trace_in_two_processes() {
    seeds::one_trace_in_two_processes("broker", 40, 30);
}

#[test]
fn a_failure_says_how_to_replay_it() {
    let seed = seeds_until_found(Bug::SealShort, 20) - 1;
    let options = Options { bug: Some(Bug::SealShort), verbose: false };
    let told = || world::run(seed, options).expect_err("it was found").to_string();
    seeds::says_how_to_replay("broker", seed, told);
}
