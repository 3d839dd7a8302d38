//! Shrinks a failing seed by disabling fault kinds and shortening the fault phase.
//!
//! A disabled fault still consumes the random draw that selects it, but later draws may differ. Each
//! candidate is therefore a separate run, and is accepted if it violates the same invariant.

use std::fmt;

use super::{Failure, Options, Outcome};

/// A class of faults that a run can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FaultKind {
    /// Links that deliver nothing.
    Partitions,
    /// Slow links.
    Delays,
    /// Power losses and kills, of one node or all.
    Crashes,
    /// Graceful shutdowns.
    Shutdowns,
    /// Process pauses.
    Pauses,
    /// Wall-clock steps.
    Clocks,
    /// Full or failing metadata volumes.
    Disks,
    /// Adding, draining, removing and wiping nodes.
    Operator,
    /// Data volume faults and damaged replicas.
    Damage,
    /// Coordinated sequences of faults.
    Targeted,
    /// Handling several events in one batch.
    Batching,
}

impl FaultKind {
    /// All kinds, in the order in which shrinking disables them.
    pub const ALL: [Self; 11] = [
        Self::Targeted,
        Self::Damage,
        Self::Operator,
        Self::Disks,
        Self::Clocks,
        Self::Shutdowns,
        Self::Delays,
        Self::Pauses,
        Self::Partitions,
        Self::Crashes,
        Self::Batching,
    ];

    fn bit(self) -> u16 {
        1 << self as u16
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", format!("{self:?}").to_lowercase())
    }
}

/// Restricts the duration and fault kinds of a run. The default restricts nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunScope {
    /// The latest start of the heal phase, in microseconds of virtual time.
    pub until: Option<u64>,
    excluded: u16,
}

impl RunScope {
    /// Disables one more fault kind.
    #[must_use]
    pub fn without(self, kind: FaultKind) -> Self {
        Self { excluded: self.excluded | kind.bit(), ..self }
    }

    pub(crate) fn excludes(self, kind: FaultKind) -> bool {
        self.excluded & kind.bit() != 0
    }
}

impl fmt::Display for RunScope {
    /// Formats the scope as command-line arguments.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(until) = self.until {
            write!(f, " --until {}", until / 1000)?;
        }
        let kinds: Vec<String> = FaultKind::ALL
            .into_iter()
            .filter(|kind| self.excludes(*kind))
            .map(|kind| kind.to_string())
            .collect();
        if kinds.is_empty() { Ok(()) } else { write!(f, " --without {}", kinds.join(",")) }
    }
}

const BISECTION_STEPS: u32 = 7;

/// Returns the smallest scope found that violates the same invariant, with its failure. Returns `None` if the
/// seed passes.
#[must_use]
pub fn shrink(
    seed: u64,
    options: Options,
    run: impl Fn(u64, Options) -> Outcome,
) -> Option<(RunScope, Failure)> {
    let original = run(seed, options).err()?;
    let invariant = original.violation.invariant;
    let fails = |scope: RunScope| {
        let failure = run(seed, Options { scope, ..options }).err();
        failure.filter(|failure| failure.violation.invariant == invariant)
    };
    let mut best = (options.scope, original);
    for kind in FaultKind::ALL {
        let scope = best.0.without(kind);
        if let Some(failure) = fails(scope) {
            best = (scope, failure);
        }
    }
    let mut low = 0;
    for _ in 0..BISECTION_STEPS {
        let high = best.0.until.unwrap_or(u64::MAX).min(best.1.micros);
        let scope = RunScope { until: Some((low + high) / 2), ..best.0 };
        match fails(scope) {
            Some(failure) => best = (scope, failure),
            None => low = (low + high) / 2,
        }
    }
    Some(best)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::Violation;

    #[test]
    fn only_what_the_same_violation_needs_remains() {
        let run = |_, Options { scope, .. }| {
            if scope.excludes(FaultKind::Crashes) || scope.until.is_some_and(|until| until < 3000) {
                return Ok(Default::default());
            }
            let invariant = if scope.excludes(FaultKind::Pauses) { "OTHER" } else { "SAME" };
            Err(Failure { micros: 12_800, violation: Violation::new(invariant, "") })
        };
        let (scope, failure) = shrink(0, Options::default(), run).expect("the seed fails");
        let kept: Vec<_> = FaultKind::ALL.into_iter().filter(|kind| !scope.excludes(*kind)).collect();
        assert_eq!(kept, [FaultKind::Pauses, FaultKind::Crashes]);
        assert_eq!((scope.until, failure.violation.invariant), (Some(3000), "SAME"));
    }
}
