//! Tests of the `groups` world: fixed seeds and determinism.

use malachi_sim::cluster::{Options, Summary, records};

use crate::common::seeds;

#[test]
fn every_group_receives_every_record() {
    let mut total = Summary::default();
    for seed in 0..6 {
        match records::run_groups(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // Require enough activity for a pass to be meaningful.
    assert!(total.delivered > 4000 && total.redelivered > 50 && total.commits > 400, "{total:?}");
    assert!(total.pushes > 200 && total.members_left > 20 && total.consumer_errors > 15, "{total:?}");
}

/// Each of these seeds once exposed a bug.
#[test]
fn regression_seeds_pass() {
    for seed in [
        6, 25, 105, 126, 145, 2012, 3172, 30_076, 51_006, 150_033, 150_049, 2_000_860, 3_001_120, 3_003_208,
        21_002_982, 33_010_109,
    ] {
        records::run_groups(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn trace_is_deterministic_across_processes() {
    seeds::assert_deterministic("groups", 3, 1);
}
