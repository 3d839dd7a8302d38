//! A fault at every moment of short scenes: some of them on every build, and the checker checked.

use broker::planted::Bug;
use malachi_sim::cluster::records::moments::{self, SEEDS_OF_A_TAKE};
use malachi_sim::cluster::{Options, Summary};

use crate::common::seeds;

/// Prime to the number of faults, so that all of them come.
const STRIDE: u64 = 101;

#[test]
fn some_moments_of_every_scene_lose_no_record() {
    let mut total = Summary::default();
    for seed in (0..SEEDS_OF_A_TAKE / STRIDE).map(|at| at * STRIDE) {
        total.add(moments::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(total.nodes > 150 && total.cuts > 20 && total.partitions > 3, "{total:?}");
}

#[test]
fn every_scene_ends_before_its_last_moment() {
    for scene in 1..=8 {
        let told = moments::run(scene * SEEDS_OF_A_TAKE / 4 - 1, Options::default());
        assert_eq!(told.unwrap_or_else(|failure| panic!("{failure}")), Summary::default());
    }
}

#[test]
fn a_segment_that_is_resumed_after_a_restart_is_found() {
    let options = Options { bug: Some(Bug::ResumeSegment), ..Options::default() };
    seeds::until_found(Bug::ResumeSegment, 30, |seed| moments::run(seed, options).is_err());
}
