//! Tests of the `loss` world: fixed seeds and mutant detection.

use broker::mutants::Mutant;
use malachi_sim::cluster::{Options, Summary, records};

use crate::common::seeds;

/// The seeds from 3 onwards once exposed bugs.
#[test]
fn data_loss_is_contained_and_reported() {
    let mut total = Summary::default();
    for seed in
        [0, 1, 2, 3, 21, 25, 77, 97, 2013, 2047, 3028, 3034, 3215, 30_176, 30_240, 15_000_431, 40_000_146]
    {
        total.add(records::run_loss(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(total.records_dropped > 1000 && total.damaged > 10, "{total:?}");
}

#[test]
fn unreported_skip_is_detected() {
    let options = Options { mutant: Some(Mutant::SkipUncounted), ..Options::default() };
    // In these seeds everything expires as soon as it is sealed.
    seeds::until_detected(Mutant::SkipUncounted, 30, |seed| {
        records::run_loss(5 * seed + 1, options).is_err()
    });
}

#[test]
fn clock_mutants_are_detected() {
    for mutant in [Mutant::TrustWallClock, Mutant::StayInFuture] {
        let options = Options { mutant: Some(mutant), ..Options::default() };
        // These seeds have large clock jumps.
        seeds::until_detected(mutant, 30, |seed| records::run_loss(10 * seed + 4, options).is_err());
    }
}
