//! Records that expire or are destroyed in whole clusters: a fast set on every build, and the checker checked.

use broker::planted::Bug;
use malachi_sim::cluster::{Options, Summary, records};

use crate::common::seeds;

/// What those from 3 on found is in docs/simulation.md.
#[test]
fn nothing_else_goes_and_nothing_goes_silently() {
    let mut total = Summary::default();
    for seed in
        [0, 1, 2, 3, 21, 25, 77, 97, 2013, 2047, 3028, 3034, 3215, 30_176, 30_240, 15_000_431, 40_000_146]
    {
        total.add(records::run_loss(seed, Options::default()).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(total.forfeited > 1000 && total.damaged > 10, "{total:?}");
}

#[test]
fn a_reader_that_is_moved_without_a_word_is_noticed() {
    let options = Options { bug: Some(Bug::PassUncounted), ..Options::default() };
    // In these seeds everything expires as soon as it is sealed.
    seeds::until_found(Bug::PassUncounted, 30, |seed| records::run_loss(5 * seed + 1, options).is_err());
}
