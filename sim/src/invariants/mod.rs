//! The invariants, grouped by subject. Each file states its rules and holds the checks that compute
//! something. Where a world's oracle already knows the answer, it calls [`ensure`] with the rule's id.

pub(crate) mod abandoned;
pub(crate) mod balance;
pub(crate) mod compaction;
pub(crate) mod control;
pub(crate) mod deletion;
pub(crate) mod delivery;
pub(crate) mod kafka;
pub(crate) mod one_cluster;
pub(crate) mod queues;
pub(crate) mod recovery;
pub(crate) mod repair;
pub(crate) mod resources;
pub(crate) mod segments;
pub(crate) mod tiering;
pub(crate) mod transactions;
pub(crate) mod verdicts;
pub(crate) mod zones;

use std::fmt;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's id, such as `INV-3`.
    pub invariant: &'static str,
    /// What was observed.
    pub detail: String,
}

impl Violation {
    pub fn new(invariant: &'static str, detail: impl Into<String>) -> Self {
        Self { invariant, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} violated: {}", self.invariant, self.detail)
    }
}

/// Returns a violation of `invariant` unless `condition` is true.
pub fn ensure(
    condition: bool,
    invariant: &'static str,
    detail: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if condition { Ok(()) } else { Err(Violation::new(invariant, detail())) }
}
