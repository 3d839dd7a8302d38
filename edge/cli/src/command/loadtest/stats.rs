//! Counts and latencies of a run.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;

/// Upper bound of the histogram: one hour.
const LATENCY_NANOS_MAX: u64 = 3_600_000_000_000;
/// Samples that a connection buffers before it locks the shared histogram.
const RECORDER_CAPACITY: usize = 256;

/// Counters for one connection, or summed over all.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Successful requests or received pushes.
    pub(super) operations: u64,
    /// Records produced or consumed.
    pub(super) records: u64,
    /// Total size of the record values.
    pub(super) bytes: u64,
    /// Connections that failed during the run.
    pub(super) lost_connections: u64,
    /// Time from the deadline to the last counted response.
    pub(super) overtime: Duration,
    /// Error counts by message.
    pub(super) errors: BTreeMap<String, u64>,
}

impl Tally {
    pub(super) fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.records += other.records;
        self.bytes += other.bytes;
        self.lost_connections += other.lost_connections;
        self.overtime = self.overtime.max(other.overtime);
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
    }

    pub(super) fn record_error(&mut self, error: String) {
        *self.errors.entry(error).or_default() += 1;
    }

    pub(super) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// A shared histogram of every latency, with three significant digits.
#[derive(Debug)]
pub(super) struct Latencies(Mutex<Histogram<u64>>);

/// Latency statistics in nanoseconds. Percentiles use the nearest rank, rounded up to the histogram's
/// precision.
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
        // Longer latencies are clamped to the upper bound.
        let histogram = Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3);
        Self(Mutex::new(histogram.expect("the histogram bounds are valid")))
    }

    /// Discards the warm-up samples.
    pub(super) fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).reset();
    }

    fn record_all(&self, latencies: &mut Vec<u64>) {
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

/// A per-connection buffer in front of the shared histogram.
#[derive(Debug)]
pub(super) struct Recorder<'a> {
    latencies: &'a Latencies,
    buffer: Vec<u64>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(latencies: &'a Latencies) -> Self {
        Self { latencies, buffer: Vec::with_capacity(RECORDER_CAPACITY) }
    }

    pub(super) fn add(&mut self, latency: Duration) {
        self.buffer.push(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        if self.buffer.len() == RECORDER_CAPACITY {
            self.latencies.record_all(&mut self.buffer);
        }
    }
}

impl Drop for Recorder<'_> {
    fn drop(&mut self) {
        self.latencies.record_all(&mut self.buffer);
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
    fn histogram_keeps_every_sample_to_three_digits() {
        // One sample in a thousand is slow, and one in a million exceeds the upper bound.
        let slow = |n: u64| if n % 1_000 == 999 { 80_000_000 } else { 120_000 + n % 100 };
        let all = summary((0..999_999).map(slow).chain([LATENCY_NANOS_MAX * 2]));
        assert_eq!((all.count, all.max >= LATENCY_NANOS_MAX), (1_000_000, true));
        let near = |value: u64, expected: u64| value.abs_diff(expected) <= expected / 500;
        assert!(near(all.p50, 120_050) && near(all.p99, 120_100) && near(all.p999, 120_100), "{all:?}");
        let more = summary((0..10_000).map(|n| slow(n / 2 * 2 + 1)));
        assert!(near(more.p999, 80_000_000), "{more:?}");
    }

    #[test]
    fn errors_are_counted_by_message() {
        let (mut one, mut other) = (Tally::default(), Tally::default());
        one.record_error("overloaded".to_owned());
        other.record_error("overloaded".to_owned());
        other.record_error("timeout".to_owned());
        one.add(other);
        assert_eq!((one.errors["overloaded"], one.error_count()), (2, 3));
    }
}
