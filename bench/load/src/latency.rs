//! Latency histograms and their percentiles.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Upper bound of the histogram: one hour.
const LATENCY_NANOS_MAX: u64 = 3_600_000_000_000;
/// Samples that a connection buffers before it locks the shared histogram.
const RECORDER_CAPACITY: usize = 256;

/// A shared histogram of every latency, with three significant digits.
#[derive(Debug)]
pub struct Latencies(Mutex<Histogram<u64>>);

/// Latency statistics in nanoseconds. Percentiles use the nearest rank, rounded up to the histogram's
/// precision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub count: u64,
    pub min: u64,
    pub mean: u64,
    pub p50: u64,
    pub p90: u64,
    pub p95: u64,
    pub p99: u64,
    pub p999: u64,
    pub max: u64,
}

impl FromIterator<Duration> for Summary {
    fn from_iter<I: IntoIterator<Item = Duration>>(samples: I) -> Self {
        let latencies = Latencies::new();
        samples.into_iter().for_each(|latency| latencies.record(latency));
        latencies.summary()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p90, p99, p999, max] = [self.p50, self.p90, self.p99, self.p999, self.max].map(ms);
        write!(f, "p50 {p50:.3}  p90 {p90:.3}  p99 {p99:.3}  p99.9 {p999:.3}  max {max:.3} ms")
    }
}

/// Converts nanoseconds to milliseconds, rounded to microseconds. More digits would be false precision.
pub fn ms(nanos: u64) -> f64 {
    (nanos as f64 / 1e3).round() / 1e3
}

impl Default for Latencies {
    fn default() -> Self {
        Self::new()
    }
}

impl Latencies {
    pub fn new() -> Self {
        // Longer latencies are clamped to the upper bound.
        let histogram = Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3);
        Self(Mutex::new(histogram.expect("the histogram bounds are valid")))
    }

    /// Discards the warm-up samples.
    pub fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).reset();
    }

    /// Adds one sample under the lock. Busy threads should each use a [`Recorder`].
    pub fn record(&self, latency: Duration) {
        self.record_all([latency]);
    }

    fn record_all(&self, latencies: impl IntoIterator<Item = Duration>) {
        let mut histogram = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for latency in latencies {
            histogram.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
        }
    }

    pub fn summary(&self) -> Summary {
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
pub struct Recorder<'a> {
    latencies: &'a Latencies,
    buffer: Vec<Duration>,
}

impl<'a> Recorder<'a> {
    pub fn new(latencies: &'a Latencies) -> Self {
        Self { latencies, buffer: Vec::with_capacity(RECORDER_CAPACITY) }
    }

    pub fn add(&mut self, latency: Duration) {
        self.buffer.push(latency);
        if self.buffer.len() == RECORDER_CAPACITY {
            self.latencies.record_all(self.buffer.drain(..));
        }
    }
}

impl Drop for Recorder<'_> {
    fn drop(&mut self) {
        self.latencies.record_all(self.buffer.drain(..));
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
        assert_eq!(all, (1..=1000).map(Duration::from_nanos).collect());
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
}
