//! Seed runners and assertions shared by the tests of all worlds.

#![allow(clippy::disallowed_types, reason = "these tests run the simulator as a subprocess")]

use std::ops::Range;
use std::process::Command;

/// Runs seeds from 0 until one fails, and returns how many ran. Panics if none of the first `limit` fails.
#[track_caller]
pub fn until_detected(mutant: impl std::fmt::Debug, limit: u64, fails: impl FnMut(u64) -> bool) -> u64 {
    until_detected_in(mutant, 0..limit, fails)
}

/// Runs `seeds` until one fails, and returns how many ran. Panics if none fails.
#[track_caller]
pub fn until_detected_in(
    mutant: impl std::fmt::Debug,
    mut seeds: Range<u64>,
    mut fails: impl FnMut(u64) -> bool,
) -> u64 {
    let (first, limit) = (seeds.start, seeds.end - seeds.start);
    // Worlds report a panic in the code under test as a failure, so there is no need to print each one.
    let found = seeds.find(|seed| fails(*seed));
    found.unwrap_or_else(|| panic!("{mutant:?} was not detected in {limit} seeds")) - first + 1
}

/// Asserts that two processes running the same seeds produce the same trace digest.
#[track_caller]
pub fn assert_deterministic(world: &str, from: u64, seeds: u64) {
    let run = || {
        let output = Command::new(env!("CARGO_BIN_EXE_malachi-sim"))
            .args(["--world", world, "--from", &from.to_string(), "--seeds", &seeds.to_string()])
            .output()
            .expect("the simulator runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        let text = String::from_utf8(output.stdout).expect("the output is UTF-8");
        let (_, trace) = text.split_once("trace ").expect("the output includes the trace digest");
        trace.chars().take(16).collect::<String>()
    };
    assert_eq!(run(), run());
}

/// Asserts that a failure message ends with its replay command and is reproducible.
#[track_caller]
pub fn assert_replayable(world: &str, seed: u64, message: impl Fn() -> String) {
    assert!(message().ends_with(&format!("replay: make sim WORLD={world} SEED={seed}")), "{}", message());
    assert_eq!(message(), message(), "the same seed fails the same way");
}
