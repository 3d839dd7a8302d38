//! Tests of the `raft-log` world: fixed seeds, mutant detection and determinism.

use malachi_sim::raft_log::{Failure, Options, run};
use storage::raft_log::Mutants;

#[track_caller]
fn run_seeds(range: std::ops::Range<u64>, options: Options) {
    let (mut damaged, mut flips) = (0, 0);
    for seed in range {
        match run(seed, options) {
            Ok(summary) => {
                damaged += summary.damaged;
                flips += summary.flips;
            }
            Err(failure) => panic!("{failure}"),
        }
    }
    assert_eq!(flips > 0, options.bit_flips);
    assert_eq!(damaged > 0, options.bit_flips, "some bit flips must hit live data");
}

#[test]
fn invariants_hold_under_power_loss_and_disk_errors() {
    run_seeds(0..400, Options { bit_flips: false, ..Options::default() });
}

#[test]
fn invariants_hold_under_corruption() {
    run_seeds(0..400, Options::default());
}

#[test]
fn runs_are_deterministic() {
    for seed in 0..20 {
        assert_eq!(run(seed, Options::default()), run(seed, Options::default()));
    }
}

fn first_failure(mutants: Mutants, corruption: bool) -> Option<Failure> {
    let options = Options { mutants, bit_flips: corruption, ..Options::default() };
    (0..2000).find_map(|seed| run(seed, options).err())
}

#[test]
fn every_mutant_is_detected() {
    let none = Mutants::default();
    for (mutant, corruption) in [
        (Mutants { skip_sync: true, ..none }, false),
        (Mutants { skip_snapshot_dir_sync: true, ..none }, false),
        (Mutants { skip_zeroing: true, ..none }, false),
        (Mutants { truncate_at_first_bad: true, ..none }, true),
    ] {
        assert!(first_failure(mutant, corruption).is_some(), "{mutant:?} was not detected");
    }
}
