//! Counts and latencies of a run.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;

/// The longest latency that is told from longer ones.
const LONGEST_NANOS: u64 = 3_600_000_000_000;
/// Latencies a connection gathers before it hands them over.
const GATHERED: usize = 256;

/// What one connection did, or all of them.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Requests that succeeded, or pushes that came.
    pub(super) operations: u64,
    /// Records in them.
    pub(super) records: u64,
    /// Bytes of their values.
    pub(super) bytes: u64,
    /// Connections that ended before the run did.
    pub(super) lost: u64,
    /// How long after the run the last answer came that is counted.
    pub(super) overtime: Duration,
    /// Failures by what was said.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Tally {
    pub(super) fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.records += other.records;
        self.bytes += other.bytes;
        self.lost += other.lost;
        self.overtime = self.overtime.max(other.overtime);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    pub(super) fn fail(&mut self, error: String) {
        *self.errors.entry(error).or_default() += 1;
    }

    pub(super) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// The latencies of all connections: every one counts, and three digits of it are kept.
#[derive(Debug)]
pub(super) struct Latencies(Mutex<Histogram<u64>>);

/// What a run says about latency, in nanoseconds: percentiles by nearest rank, rounded up in the third digit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) count: u64,
    pub(super) min: u64,
    pub(super) mean: u64,
    pub(super) p50: u64,
    pub(super) p90: u64,
    pub(super) p95: u64,
    pub(super) p99: u64,
    pub(super) p999: u64,
    pub(super) max: u64,
}

impl Latencies {
    pub(super) fn new() -> Self {
        // A microsecond more or less of an hour is nothing: what is longer counts as an hour.
        let histogram = Histogram::new_with_bounds(1, LONGEST_NANOS, 3);
        Self(Mutex::new(histogram.expect("one is less than half of an hour, and three digits are possible")))
    }

    /// Forgets everything, after a warm-up.
    pub(super) fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).reset();
    }

    fn take_in(&self, latencies: &mut Vec<u64>) {
        let mut histogram = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        latencies.drain(..).for_each(|latency| histogram.saturating_record(latency));
    }

    pub(super) fn summary(&self) -> Summary {
        let histogram = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if histogram.is_empty() {
            return Summary::default();
        }
        Summary {
            count: histogram.len(),
            min: histogram.min(),
            mean: histogram.mean() as u64,
            p50: histogram.value_at_quantile(0.5),
            p90: histogram.value_at_quantile(0.9),
            p95: histogram.value_at_quantile(0.95),
            p99: histogram.value_at_quantile(0.99),
            p999: histogram.value_at_quantile(0.999),
            max: histogram.max(),
        }
    }
}

/// One connection's way to the latencies of all.
#[derive(Debug)]
pub(super) struct Recorder<'a> {
    latencies: &'a Latencies,
    gathered: Vec<u64>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(latencies: &'a Latencies) -> Self {
        Self { latencies, gathered: Vec::with_capacity(GATHERED) }
    }

    pub(super) fn add(&mut self, latency: Duration) {
        self.gathered.push(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        if self.gathered.len() == GATHERED {
            self.latencies.take_in(&mut self.gathered);
        }
    }
}

impl Drop for Recorder<'_> {
    fn drop(&mut self) {
        self.latencies.take_in(&mut self.gathered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(nanos: impl IntoIterator<Item = u64>) -> Summary {
        let latencies = Latencies::new();
        let mut recorder = Recorder::new(&latencies);
        nanos.into_iter().for_each(|nanos| recorder.add(Duration::from_nanos(nanos)));
        drop(recorder);
        latencies.summary()
    }

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let all = summary(1..=1000);
        assert_eq!((all.p50, all.p90, all.p95, all.p99, all.p999), (500, 900, 950, 990, 999));
        assert_eq!((all.min, all.mean, all.max, all.count), (1, 500, 1000, 1000));
        let one = summary([7]);
        assert_eq!((one.p50, one.p99, one.p999), (7, 7, 7));
        assert_eq!(summary([]), Summary::default());
    }

    #[test]
    fn every_latency_counts_and_three_digits_of_it_are_kept() {
        // One of a thousand is slow, and one of a million stands still.
        let slow = |n: u64| if n % 1_000 == 999 { 80_000_000 } else { 120_000 + n % 100 };
        let all = summary((0..999_999).map(slow).chain([LONGEST_NANOS * 2]));
        assert_eq!((all.count, all.max >= LONGEST_NANOS), (1_000_000, true));
        let near = |value: u64, wanted: u64| value.abs_diff(wanted) <= wanted / 500;
        assert!(near(all.p50, 120_050) && near(all.p99, 120_100) && near(all.p999, 120_100), "{all:?}");
        let more = summary((0..10_000).map(|n| slow(n / 2 * 2 + 1)));
        assert!(near(more.p999, 80_000_000), "{more:?}");
    }

    #[test]
    fn failures_are_counted_by_what_was_said() {
        let (mut one, mut other) = (Tally::default(), Tally::default());
        one.fail("overloaded".to_owned());
        other.fail("overloaded".to_owned());
        other.fail("timeout".to_owned());
        one.add(other);
        assert_eq!((one.errors["overloaded"], one.error_count()), (2, 3));
    }
}
