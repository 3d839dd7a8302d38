//! Benchmark results, as a table or as JSON.

use std::fmt;

use load::{Machine, Stat, Table, number};
use serde::Serialize;

use crate::cases::Case;

/// The results of one run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub machine: Machine,
    /// Whether this was a smoke test, whose results are not meaningful.
    pub quick: bool,
    /// Rounds of each measurement.
    pub rounds: usize,
    /// In measurement order.
    pub rows: Vec<Row>,
    /// The number of acknowledged batches, all of which were verified.
    pub verified_batches: u64,
    /// The total size of the verified frames.
    pub verified_bytes: u64,
}

/// One measurement.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub case: Case,
    pub name: String,
    pub unit: &'static str,
    /// The baseline, using plain system calls.
    pub raw: Option<Stat>,
    /// The storage engine's result.
    pub ours: Stat,
    /// `ours / raw`, round by round.
    pub ratio: Option<Stat>,
    pub goal: Option<Goal>,
    /// Whether the goal was met.
    pub met: Option<bool>,
    /// File and directory fsyncs per engine operation.
    pub syncs_per_op: Option<f64>,
}

/// A target for a row's median.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// A lower bound on `ours / raw`.
    RatioAtLeast(f64),
    /// A lower bound on `ours`.
    AtLeast(f64),
    /// An upper bound on `ours`.
    AtMost(f64),
}

impl Row {
    /// A row without a baseline.
    #[must_use]
    pub fn new(case: Case, name: impl Into<String>, unit: &'static str, ours: &[f64]) -> Self {
        let ours = Stat::of(ours);
        Self {
            case,
            name: name.into(),
            unit,
            raw: None,
            ours,
            ratio: None,
            goal: None,
            met: None,
            syncs_per_op: None,
        }
    }

    /// Adds the raw baseline, measured in the same rounds.
    #[must_use]
    pub fn with_baseline(mut self, ours: &[f64], raw: &[f64]) -> Self {
        self.raw = Some(Stat::of(raw));
        self.ratio = Some(Stat::of_ratios(ours, raw));
        self
    }

    /// Sets and evaluates the goal.
    #[must_use]
    pub fn goal(mut self, goal: Goal) -> Self {
        self.met = Some(match goal {
            Goal::RatioAtLeast(min) => self.ratio.is_some_and(|ratio| ratio.median >= min),
            Goal::AtLeast(min) => self.ours.median >= min,
            Goal::AtMost(max) => self.ours.median <= max,
        });
        self.goal = Some(goal);
        self
    }

    /// Records the number of fsyncs per operation.
    #[must_use]
    pub fn syncs(mut self, syncs: u64, operations: u64) -> Self {
        // Both values are small enough to be exact in an f64.
        #[allow(clippy::cast_precision_loss)]
        let per_op = syncs as f64 / operations.max(1) as f64;
        self.syncs_per_op = Some(per_op);
        self
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.machine)?;
        let quick = if self.quick { "; quick run, results are not meaningful" } else { "" };
        writeln!(f, "medians of {} rounds, alternating with the raw baseline{quick}\n", self.rounds)?;
        let headings = "case,name,unit,>raw,>ours,>min,>max,>ours/raw,>goal,result,>syncs/op";
        let mut table = Table::new(headings.split(','));
        self.rows.iter().for_each(|row| table.row(row.cells()));
        let mib = self.verified_bytes >> 20;
        writeln!(f, "{table:#}\nread back and compared: {} batches, {mib} MiB", self.verified_batches)
    }
}

impl Row {
    fn cells(&self) -> [String; 11] {
        let goal = match self.goal {
            Some(Goal::RatioAtLeast(min)) => format!(">= {} raw", number(min)),
            Some(Goal::AtLeast(min)) => format!(">= {}", number(min)),
            Some(Goal::AtMost(max)) => format!("<= {}", number(max)),
            None => String::new(),
        };
        let met = match self.met {
            Some(true) => "met",
            Some(false) => "MISSED",
            None => "",
        };
        [
            self.case.name().to_owned(),
            self.name.clone(),
            self.unit.to_owned(),
            self.raw.map_or_else(String::new, |raw| number(raw.median)),
            number(self.ours.median),
            number(self.ours.min),
            number(self.ours.max),
            self.ratio.map_or_else(String::new, |ratio| format!("{:.3}", ratio.median)),
            goal,
            met.to_owned(),
            self.syncs_per_op.map_or_else(String::new, |syncs| format!("{syncs:.3}")),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_checked_against_the_median() {
        let row = || Row::new(Case::Append, "x", "1/s", &[9.0, 10.0, 20.0]);
        assert_eq!(row().goal(Goal::AtLeast(10.0)).met, Some(true));
        assert_eq!(row().goal(Goal::AtLeast(10.1)).met, Some(false));
        assert_eq!(row().goal(Goal::AtMost(9.9)).met, Some(false));
        let slower = row().with_baseline(&[9.0, 10.0, 20.0], &[10.0, 12.5, 20.0]);
        assert_eq!(slower.clone().goal(Goal::RatioAtLeast(0.9)).met, Some(true));
        assert_eq!(slower.goal(Goal::RatioAtLeast(0.95)).met, Some(false));
    }
}
