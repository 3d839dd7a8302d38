//! Records in whole clusters under seeds: a fast set on every build, the checker checked, and one seed in two processes.

use broker::planted::Bug;
use malachi_sim::cluster::least::least;
use malachi_sim::cluster::{Options, Summary, records};

use crate::common::seeds;

#[test]
fn twelve_seeds_lose_no_record() {
    let mut total = Summary::default();
    for seed in 5..17 {
        match records::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // So much happens in them that their silence means something.
    assert!(total.records_acknowledged > 5000 && total.records_read > 25_000, "{total:?}");
    assert!(total.records_unknown > 100 && total.audits > 400, "{total:?}");
    assert!(total.damaged > 1 && total.cuts > 15 && total.partitions > 15, "{total:?}");
}

/// What each of them found is in docs/simulation.md.
#[test]
fn seeds_that_found_bugs_of_the_product_stay_clean() {
    for seed in [
        0, 3, 4, 12, 34, 51, 71, 114, 175, 3128, 20005, 100_147, 120_039, 130_072, 140_049, 9_000_524,
        14_001_293, 21_002_234,
    ] {
        records::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn while_one_copy_lags_and_another_is_gone_nothing_acknowledged_is_lost() {
    for seed in 0..20 {
        let told = records::stories::one_lags_one_is_deleted(seed, Options::default());
        told.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn while_one_copy_lags_and_another_is_made_anew_nothing_acknowledged_is_lost() {
    for seed in 0..6 {
        let told = records::stories::one_lags_one_is_made_anew(seed, Options::default());
        told.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_copy_that_is_being_made_anew_is_no_answer() {
    let options = Options { bug: Some(Bug::CountRebuilding), ..Options::default() };
    let told = |seed| records::stories::one_lags_one_is_made_anew(seed, options).err();
    let fails = |seed| told(seed).is_some_and(|failure| failure.violation.invariant != "STORY");
    seeds::until_found(Bug::CountRebuilding, 6, fails);
}

#[test]
fn while_one_copy_lags_and_another_is_rotten_nothing_acknowledged_is_lost() {
    for seed in 0..6 {
        let told = records::stories::one_lags_one_is_rotten(seed, Options::default());
        told.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_copy_that_is_out_of_service_is_no_answer() {
    let options = Options { bug: Some(Bug::CountLatched), ..Options::default() };
    let told = |seed| records::stories::one_lags_one_is_rotten(seed, options).err();
    let fails = |seed| told(seed).is_some_and(|failure| failure.violation.invariant != "STORY");
    seeds::until_found(Bug::CountLatched, 6, fails);
}

#[test]
fn a_primary_that_was_cut_off_does_not_begin_again_what_ended() {
    // In these seeds the next segment is prepared, so that it is open and empty for a while.
    for seed in (1..24).step_by(4) {
        let told = records::stories::one_comes_back_to_what_ended_empty(seed, Options::default());
        told.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_copy_that_is_made_again_behind_its_end_loses_records() {
    let options = Options { bug: Some(Bug::CreateEnded), ..Options::default() };
    let told = |seed| records::stories::one_comes_back_to_what_ended_empty(seed, options).err();
    let fails = |seed| told(4 * seed + 1).is_some_and(|failure| failure.violation.invariant != "STORY");
    seeds::until_found(Bug::CreateEnded, 6, fails);
}

#[test]
fn a_copy_of_a_topic_that_its_node_has_not_heard_of_stays() {
    for seed in 0..6 {
        let told = records::stories::one_is_given_what_it_has_not_heard_of(seed, Options::default());
        told.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn tables_that_may_be_old_are_no_ground_to_remove_copies() {
    let options = Options { bug: Some(Bug::SweepCached), ..Options::default() };
    let told = |seed| records::stories::one_is_given_what_it_has_not_heard_of(seed, options).err();
    let fails = |seed| told(seed).is_some_and(|failure| failure.violation.invariant != "STORY");
    seeds::until_found(Bug::SweepCached, 6, fails);
}

#[test]
fn a_copy_that_cannot_be_made_where_it_was_is_made_elsewhere() {
    let story = records::stories::one_has_no_room_for_what_it_lost;
    for seed in 0..3 {
        story(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
    let told = story(0, Options { bug: Some(Bug::KeepFailing), ..Options::default() });
    assert!(told.is_err_and(|failure| failure.to_string().contains("stays with two copies")));
}

#[test]
fn every_planted_bug_of_replication_is_found() {
    // Several times what it took when the figures were written down.
    for (bug, seeds) in [
        (Bug::AckUnreplicated, 5..15),
        (Bug::CountPrimaryTwice, 5..15),
        (Bug::ResumeSegment, 5..15),
        (Bug::SealShortest, 0..15),
        (Bug::TrimBelowSeal, 0..15),
        (Bug::ReadPastCommitted, 0..60),
        (Bug::DeleteBeforeCommit, 0..60),
        (Bug::NeverSpread, 0..120),
        (Bug::ForgetProducers, 3..30),
        (Bug::AcceptForgotten, 3..30),
        (Bug::ForgetParents, 0..60),
        (Bug::EchoEarly, 0..60),
        (Bug::EchoSealed, 0..60),
        (Bug::Overtake, 0..60),
    ] {
        let options = Options { bug: Some(bug), ..Options::default() };
        seeds::until_found_in(bug, seeds, |seed| records::run(seed, options).is_err());
    }
}

#[test]
fn the_least_of_a_failing_seed_fails_the_same_way() {
    let options = Options { bug: Some(Bug::AckUnreplicated), ..Options::default() };
    let whole = records::run(5, options).expect_err("it was found");
    let (part, failure) = least(5, options, records::run).expect("it fails");
    assert_eq!(failure.violation.invariant, whole.violation.invariant);
    assert!(part.to_string().contains("--without plots"), "{part}");
    let again = records::run(5, Options { part, ..options }).expect_err("it is replayed by its part");
    assert_eq!(again.to_string(), failure.to_string());
}

#[test]
fn one_seed_gives_one_trace_in_two_processes() {
    seeds::one_trace_in_two_processes("records", 5, 2);
}
