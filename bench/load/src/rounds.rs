//! Orders and summarizes repeated measurements.
//!
//! A shared machine's speed changes within seconds. Ratios are therefore taken within each round, and only
//! then summarized.

use std::fmt;
use std::io::Write as _;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde::{Deserialize, Serialize};

use crate::{Table, number};

/// A summary of several rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stat {
    /// For an even count, the mean of the two middle values.
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl Stat {
    /// Every field is NaN if there are no values.
    pub fn of(values: &[f64]) -> Self {
        values.iter().copied().collect()
    }
}

impl FromIterator<f64> for Stat {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        let mut sorted = Vec::from_iter(values);
        sorted.sort_by(f64::total_cmp);
        let at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
        let last = sorted.len().saturating_sub(1);
        Self { median: at(last / 2).midpoint(at(sorted.len() / 2)), min: at(0), max: at(last) }
    }
}

impl fmt::Display for Stat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} to {})", number(self.median), number(self.min), number(self.max))
    }
}

/// The order of one round. With a new seed for each round, drift favours no item.
pub fn shuffled<T>(items: impl IntoIterator<Item = T>, seed: u64) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.shuffle(&mut StdRng::seed_from_u64(seed));
    items
}

/// Each round's figures and their baselines, by label and baseline name. Displays as a [`Table`].
#[derive(Debug, Default)]
pub struct Ratios(Vec<(String, &'static str, Vec<[f64; 2]>)>);

impl Ratios {
    /// Adds one round to a row. Also prints it to stderr, because a run takes minutes.
    pub fn add(&mut self, label: &str, figure: f64, baseline_name: &'static str, baseline: f64) {
        drop(writeln!(std::io::stderr(), "{label}: {figure:.2}; {baseline_name}: {baseline:.2}"));
        match self.0.iter_mut().find(|row| row.0 == label && row.1 == baseline_name) {
            Some(row) => row.2.push([figure, baseline]),
            None => self.0.push((label.to_owned(), baseline_name, vec![[figure, baseline]])),
        }
    }
}

impl fmt::Display for Ratios {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table =
            Table::new(["measurement", ">median (min to max)", "baseline", ">baseline value", ">ratio"]);
        for (label, baseline_name, rounds) in &self.0 {
            let [figure, baseline] = [0, 1].map(|at| Stat::from_iter(rounds.iter().map(|round| round[at])));
            let ratio: Stat = rounds.iter().map(|[figure, baseline]| figure / baseline).collect();
            let ratio = if baseline.min == 0.0 { String::new() } else { number(ratio.median) };
            table.row([label as &dyn fmt::Display, &figure, baseline_name, &baseline, &ratio]);
        }
        table.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle_value() {
        assert_eq!(Stat::of(&[9.0, 1.0, 2.0]), Stat { median: 2.0, min: 1.0, max: 9.0 });
        assert_eq!(Stat::of(&[4.0, 1.0]).median, 2.5);
    }

    #[test]
    fn ratios_are_taken_within_each_round() {
        let ours = [2.0, 4.0, 10.0];
        let raw = [1.0, 8.0, 5.0];
        let mut ratios = Ratios::default();
        (0..3).for_each(|round| ratios.add("a", ours[round], "raw", raw[round]));
        ratios.add("a", 0.0, "idle", 0.0);
        let rows = "| a | 4.00 (2.00 to 10.0) | raw | 5.00 (1.00 to 8.00) | 2.00 |\n\
                    | a | 0 (0 to 0) | idle | 0 (0 to 0) |  |\n";
        assert!(ratios.to_string().ends_with(rows), "{ratios}");
    }

    #[test]
    fn the_seed_decides_the_order() {
        assert_eq!(shuffled(0..20, 7), shuffled(0..20, 7));
        assert_ne!(shuffled(0..20, 7), shuffled(0..20, 8));
    }
}
