//! Tests of the `records` world: fixed seeds, scenarios, mutant detection and determinism.

use broker::mutants::Mutant;
use malachi_sim::cluster::shrink::shrink;
use malachi_sim::cluster::{Options, Summary, records};

use crate::common::seeds;

#[test]
fn no_record_is_lost_in_12_seeds() {
    let mut total = Summary::default();
    for seed in 5..17 {
        match records::run(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.records_acknowledged > 5000 && total.records_read > 25_000, "{total:?}");
    assert!(total.records_unknown > 100 && total.audits > 400, "{total:?}");
    assert!(total.damaged > 1 && total.power_losses > 15 && total.partitions > 15, "{total:?}");
}

/// Each of these seeds once exposed a bug.
#[test]
fn regression_seeds_pass() {
    for seed in [
        0, 3, 4, 12, 34, 51, 71, 114, 175, 3128, 20005, 100_147, 120_039, 130_072, 140_049, 9_000_524,
        14_001_293, 21_002_234,
    ] {
        records::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// A leftover poll of the previous segment made a primary with a hung disk report a stale watermark.
#[test]
fn hung_primary_reports_no_false_end_after_a_segment_roll() {
    let mut options = Options::default();
    options.scope.until = Some(3_000_000);
    records::run(51_181_153, options).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn acked_records_survive_lagging_and_deleted_replicas() {
    for seed in 0..20 {
        let result = records::scenarios::lagging_and_deleted_replicas(seed, Options::default());
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn acked_records_survive_lagging_and_rebuilding_replicas() {
    for seed in 0..6 {
        let result = records::scenarios::lagging_and_rebuilding_replicas(seed, Options::default());
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn counting_a_rebuilding_replica_is_detected() {
    let options = Options { mutant: Some(Mutant::CountRebuilding), ..Options::default() };
    let failure_of = |seed| records::scenarios::lagging_and_rebuilding_replicas(seed, options).err();
    let fails = |seed| failure_of(seed).is_some_and(|failure| failure.violation.invariant != "SCENARIO");
    seeds::until_detected(Mutant::CountRebuilding, 6, fails);
}

#[test]
fn acked_records_survive_lagging_and_corrupt_replicas() {
    for seed in 0..6 {
        let result = records::scenarios::lagging_and_corrupt_replicas(seed, Options::default());
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn counting_a_quarantined_replica_is_detected() {
    let options = Options { mutant: Some(Mutant::CountQuarantined), ..Options::default() };
    let failure_of = |seed| records::scenarios::lagging_and_corrupt_replicas(seed, options).err();
    let fails = |seed| failure_of(seed).is_some_and(|failure| failure.violation.invariant != "SCENARIO");
    seeds::until_detected(Mutant::CountQuarantined, 6, fails);
}

#[test]
fn stale_primary_does_not_reopen_a_sealed_segment() {
    // In these seeds the next segment is prepared, so that it is open and empty for a while.
    for seed in (1..24).step_by(4) {
        let result = records::scenarios::stale_primary_of_empty_segment(seed, Options::default());
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn recreating_a_sealed_segment_is_detected() {
    let options = Options { mutant: Some(Mutant::RecreateSealed), ..Options::default() };
    let failure_of = |seed| records::scenarios::stale_primary_of_empty_segment(seed, options).err();
    let fails =
        |seed| failure_of(4 * seed + 1).is_some_and(|failure| failure.violation.invariant != "SCENARIO");
    seeds::until_detected(Mutant::RecreateSealed, 6, fails);
}

#[test]
fn replica_of_unknown_topic_is_kept() {
    for seed in 0..6 {
        let result = records::scenarios::replica_of_unknown_topic(seed, Options::default());
        result.unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn orphan_collection_on_stale_metadata_is_detected() {
    let options = Options { mutant: Some(Mutant::SweepCached), ..Options::default() };
    let failure_of = |seed| records::scenarios::replica_of_unknown_topic(seed, options).err();
    let fails = |seed| failure_of(seed).is_some_and(|failure| failure.violation.invariant != "SCENARIO");
    seeds::until_detected(Mutant::SweepCached, 6, fails);
}

#[test]
fn repair_moves_replica_off_a_full_volume() {
    let scenario = records::scenarios::repair_on_full_volume;
    for seed in 0..3 {
        scenario(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
    let result = scenario(0, Options { mutant: Some(Mutant::KeepFailing), ..Options::default() });
    let message = result.expect_err("this seed detects the mutant").to_string();
    assert!(message.contains("still has only two replicas"), "{message}");
    assert!(message.ends_with("make sim WORLD=scenario SEED=0 SCENARIO=repair-on-full-volume"), "{message}");
}

#[test]
fn replicas_follow_changing_constraints() {
    let mut total = Summary::default();
    for seed in 0..6 {
        let result = records::constraints::run(seed, Options::default());
        total.add(result.unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(total.records_acknowledged > 500 && total.power_losses > 5 && total.partitions > 5, "{total:?}");
}

#[test]
fn ignoring_constraints_is_detected() {
    for (mutant, symptom) in [(Mutant::RepairOnExcluded, "excluded for"), (Mutant::NeverSpread, "belongs on")]
    {
        let options = Options { mutant: Some(mutant), ..Options::default() };
        seeds::until_detected(mutant, 40, |seed| {
            records::constraints::run(seed, options).is_err_and(|it| it.violation.detail.contains(symptom))
        });
    }
}

#[test]
fn every_replication_mutant_is_detected() {
    // Each limit is several times the measured seed count.
    for (mutant, seeds) in [
        (Mutant::AckUnreplicated, 5..15),
        (Mutant::CountPrimaryTwice, 5..15),
        (Mutant::ResumeSegment, 5..15),
        (Mutant::SealShortest, 0..15),
        (Mutant::TrimBelowSeal, 0..15),
        (Mutant::ReadPastCommitted, 0..60),
        (Mutant::DeleteBeforeCommit, 0..60),
        (Mutant::NeverSpread, 0..120),
        (Mutant::ForgetProducers, 3..30),
        (Mutant::AcceptForgotten, 3..30),
        (Mutant::ForgetParents, 0..60),
        (Mutant::AckDuplicateEarly, 0..60),
        (Mutant::AckSealedDuplicate, 0..60),
        (Mutant::AppendOutOfOrder, 0..60),
        (Mutant::TrustConnected, 0..60),
        (Mutant::TrustLocalEnd, 0..60),
        (Mutant::NeverPatch, 20..100),
    ] {
        let options = Options { mutant: Some(mutant), ..Options::default() };
        seeds::until_detected_in(mutant, seeds, |seed| records::run(seed, options).is_err());
    }
}

#[test]
fn shrunk_run_violates_the_same_invariant() {
    let options = Options { mutant: Some(Mutant::AckUnreplicated), ..Options::default() };
    let original = records::run(5, options).expect_err("this seed detects the mutant");
    let (scope, failure) = shrink(5, options, records::run).expect("the seed fails");
    assert_eq!(failure.violation.invariant, original.violation.invariant);
    assert!(scope.to_string().contains("--without targeted"), "{scope}");
    let replayed =
        records::run(5, Options { scope, ..options }).expect_err("the shrunk scope reproduces the failure");
    assert_eq!(replayed.to_string(), failure.to_string());
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("records", 5, 2);
}
