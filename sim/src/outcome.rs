//! Failure reporting and tracing, shared by all worlds that have a virtual clock.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::invariants::Violation;

/// A run that violated an invariant.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The name of the world, as passed to `--world`.
    pub world: &'static str,
    /// The name of the scenario, as passed to `--scenario`.
    pub scenario: Option<&'static str>,
    /// The seed that reproduces the run.
    pub seed: u64,
    /// Virtual time of the violation, in microseconds.
    pub micros: u64,
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { world, scenario, seed, micros, violation } = self;
        write!(f, "{violation} (after {} ms); replay: make sim WORLD={world} SEED={seed}", micros / 1000)?;
        scenario.map_or(Ok(()), |name| write!(f, " SCENARIO={name}"))
    }
}

impl std::error::Error for Failure {}

/// Calls `run` and converts a panic into a violation, so a failed assertion in the code under test fails only
/// this seed.
pub(crate) fn catch_panic<W>(
    world: &mut W,
    run: impl FnOnce(&mut W) -> Result<(), Violation>,
) -> Result<(), Violation> {
    let outcome = catch_unwind(AssertUnwindSafe(|| run(world)));
    outcome.unwrap_or_else(|_| Err(Violation::new("PANIC", "an assertion failed, see above")))
}

/// Prints a timestamped line to stderr in verbose mode.
pub(crate) fn log(is_verbose: bool, now: u64, line: impl FnOnce() -> String) {
    if is_verbose {
        #[expect(clippy::print_stderr, reason = "verbose output for replaying a seed")]
        {
            eprintln!("{now:>10} {}", line());
        }
    }
}

/// Mixes `value` and the current time into a trace digest.
pub(crate) fn mix_trace(trace: u64, value: u64, now: u64) -> u64 {
    (trace ^ value ^ now).wrapping_mul(0x2545_f491_4f6c_dd1d).rotate_left(29)
}

/// Hashes the variant, structure and numbers of an enum value for the trace hash.
///
/// Letters are left out, so renaming a type or field does not change any trace hash.
pub(crate) fn digest_values(value: &impl fmt::Debug) -> u64 {
    let mut text = format!("{:?}{value:?}", std::mem::discriminant(value));
    text.retain(|c| !c.is_ascii_alphabetic() && c != '_');
    u64::from(crc32fast::hash(text.as_bytes()))
}
