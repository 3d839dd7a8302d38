//! The failure report of the `broker` world.

use std::fmt;

use crate::invariants::Violation;

/// A run that violated an invariant.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// Number of boots completed before the violation.
    pub boots: u64,
    pub violation: Violation,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, boots, violation } = self;
        write!(f, "{violation} (in boot {boots}); replay: make sim WORLD=broker SEED={seed}")
    }
}

impl std::error::Error for Failure {}
