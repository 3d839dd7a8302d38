//! Groups in whole clusters under seeds: a fast set on every build, the checker checked, and one seed in two processes.

use broker::planted::Bug;
use malachi_sim::cluster::{Options, Summary, records};

use crate::common::seeds;

#[test]
fn six_seeds_give_every_group_everything() {
    let mut total = Summary::default();
    for seed in 0..6 {
        match records::run_groups(seed, Options::default()) {
            Ok(summary) => total.add(summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // So much happens in them that their silence means something.
    assert!(total.given > 4000 && total.given_again > 50 && total.commits > 400, "{total:?}");
    assert!(total.pushes > 200 && total.left > 20 && total.consumers_failed > 15, "{total:?}");
}

/// What each of them found is in docs/simulation.md.
#[test]
fn seeds_that_found_bugs_of_the_product_stay_clean() {
    for seed in [
        6, 25, 105, 126, 145, 2012, 3172, 30_076, 51_006, 150_033, 150_049, 2_000_860, 3_001_120, 3_003_208,
        21_002_982, 33_010_109,
    ] {
        records::run_groups(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_segment_that_is_begun_unlisted_is_noticed_before_it_takes_a_record() {
    let options = Options { bug: Some(Bug::OpenUnlisted), ..Options::default() };
    let failure = records::run_groups(33_010_109, options).expect_err("the bug is in");
    assert!(failure.violation.detail.ends_with("its primary counts 1"), "{failure}");
}

#[test]
fn one_seed_gives_one_trace_in_two_processes() {
    seeds::one_trace_in_two_processes("groups", 3, 1);
}
