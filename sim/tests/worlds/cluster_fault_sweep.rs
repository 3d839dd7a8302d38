//! Tests of the `fault-sweep` world: a sample of fault points, and mutant detection.

use broker::mutants::Mutant;
use malachi_sim::cluster::records::fault_sweep::{self, SEEDS_PER_ROUND};
use malachi_sim::cluster::{Options, Summary};

use crate::common::seeds;

/// Coprime with the number of faults, so the sample includes each of them.
const STRIDE: u64 = 101;

#[test]
fn sampled_fault_points_lose_no_records() {
    let mut total = Summary::default();
    for seed in (0..SEEDS_PER_ROUND / STRIDE).map(|index| index * STRIDE) {
        total.add(fault_sweep::run(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(total.nodes > 150 && total.power_losses > 20 && total.partitions > 3, "{total:?}");
}

#[test]
fn every_scenario_fits_the_step_limit() {
    for scenario in 1..=8 {
        let result = fault_sweep::run(scenario * SEEDS_PER_ROUND / 4 - 1, Options::default());
        assert_eq!(result.unwrap_or_else(|failure| panic!("{failure}")), Summary::default());
    }
}

#[test]
fn resuming_a_segment_after_restart_is_detected() {
    let options = Options { mutant: Some(Mutant::ResumeSegment), ..Options::default() };
    seeds::until_detected(Mutant::ResumeSegment, 30, |seed| fault_sweep::run(seed, options).is_err());
}
