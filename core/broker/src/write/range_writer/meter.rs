//! Measures a range's write rate and samples its keys, on the primary.
//!
//! An append costs a few additions. Keys are sampled a few times per second regardless of the write rate.

use std::collections::VecDeque;
use std::time::Duration;

use types::{Instant, Position, limits};

use crate::payload::SAMPLE_PREFIX_RECORDS;

/// Minimum time between key samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Exclusive upper bound on the random number of batches skipped before a sample.
const SKIP_BATCHES_BOUND: u32 = 8;

/// [`Meter::recent_rate`] covers the current window of this length and the one before it.
const WINDOW_MICROS: u64 = 10_000_000;

/// A write rate, per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rate {
    pub(crate) records: u64,
    /// Record bytes, excluding batch headers.
    pub(crate) bytes: u64,
}

/// One range's counters since the last report.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    records: u64,
    bytes: u64,
    /// Hash slots of the latest sampled records. `None` is a keyless record.
    samples: VecDeque<Option<Position>>,
    sample_at: Instant,
    /// Jitter. Without it, a producer in lockstep with the sampling would always show the same key.
    batches_to_skip: u32,
    rng_state: u32,
    /// The rate in the last report.
    pub(crate) rate: Rate,
    /// The number of the last append's window, and the records and bytes of that window and the one before.
    /// Unlike `rate`, these do not depend on auto split being on.
    window: u64,
    recent: [(u64, u64); 2],
}

impl Meter {
    pub(crate) fn record_append(&mut self, now: Instant, records: u32, bytes: usize) {
        self.records = self.records.saturating_add(u64::from(records));
        self.bytes = self.bytes.saturating_add(bytes as u64);
        let [current, previous] = self.recent_at(now);
        self.recent = [(current.0 + u64::from(records), current.1 + bytes as u64), previous];
        self.window = now.0 / WINDOW_MICROS;
    }

    /// Thousandths of a record and of a byte per second, over the last 10 to 20 s.
    pub(crate) fn recent_rate(&self, now: Instant) -> (u64, u64) {
        let [current, previous] = self.recent_at(now);
        let millis = (WINDOW_MICROS + now.0 % WINDOW_MICROS) / 1000;
        let rate = |count: u64| count.saturating_mul(1_000_000) / millis;
        (rate(current.0 + previous.0), rate(current.1 + previous.1))
    }

    fn recent_at(&self, now: Instant) -> [(u64, u64); 2] {
        match (now.0 / WINDOW_MICROS).saturating_sub(self.window) {
            0 => self.recent,
            1 => [(0, 0), self.recent[0]],
            _ => [(0, 0); 2],
        }
    }

    /// If a sample is due, returns the index of the record to sample from a batch of `records`.
    pub(crate) fn next_sample_index(&mut self, now: Instant, records: u32) -> Option<usize> {
        if now < self.sample_at || records == 0 {
            return None;
        }
        if self.batches_to_skip > 0 {
            self.batches_to_skip -= 1;
            return None;
        }
        self.sample_at = now.plus(SAMPLE_INTERVAL);
        // A fixed-seed LCG is enough, since it affects only which keys are sampled.
        self.rng_state = self.rng_state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.batches_to_skip = (self.rng_state >> 16) % SKIP_BATCHES_BOUND;
        Some(((self.rng_state >> 24) % records.min(SAMPLE_PREFIX_RECORDS)) as usize)
    }

    /// Stores a sampled key's hash slot, or `None` for a keyless record.
    pub(crate) fn record_sample(&mut self, key: Option<Position>) {
        if self.samples.len() >= limits::LOAD_KEYS_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(key);
    }

    /// Returns the average rate over `elapsed` and resets the counters.
    pub(crate) fn finish_interval(&mut self, elapsed: Duration) -> Rate {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX).max(1);
        let per_second = |count: u64| {
            let rate = u128::from(count) * 1_000_000 / u128::from(micros);
            u64::try_from(rate).unwrap_or(u64::MAX)
        };
        self.rate = Rate { records: per_second(self.records), bytes: per_second(self.bytes) };
        self.records = 0;
        self.bytes = 0;
        self.rate
    }

    /// The sampled hash slots in ascending order.
    pub(crate) fn keys(&self) -> Vec<Position> {
        let mut keys: Vec<Position> = self.samples.iter().copied().flatten().collect();
        keys.sort_unstable();
        keys
    }

    /// The share of keyless samples, in thousandths.
    pub(crate) fn keyless(&self) -> u16 {
        let keyless = self.samples.iter().filter(|key| key.is_none()).count();
        u16::try_from(keyless * 1000 / self.samples.len().max(1)).unwrap_or(1000)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_averaged_over_the_interval() {
        let mut meter = Meter::default();
        (0..10).for_each(|_| meter.record_append(Instant(0), 100, 5_000));
        assert_eq!(meter.finish_interval(Duration::from_secs(4)), Rate { records: 250, bytes: 12_500 });
        assert_eq!(
            meter.finish_interval(Duration::from_secs(4)),
            Rate::default(),
            "counters reset after each interval"
        );
        assert_eq!(
            meter.finish_interval(Duration::ZERO),
            Rate::default(),
            "a zero-length interval has rate 0"
        );
    }

    #[test]
    fn recent_rate_follows_a_steady_load_and_falls_to_zero() {
        let mut meter = Meter::default();
        let second = |n: u64| Instant(n * 1_000_000);
        (0..35).for_each(|n| meter.record_append(second(n), 40, 500));
        assert_eq!(meter.recent_rate(second(35)), (40_000, 500_000));
        assert_eq!(meter.recent_rate(second(40)), (20_000, 250_000));
        assert_eq!(meter.recent_rate(second(50)), (0, 0));
    }

    /// How many of two keys get sampled when one batch of each arrives every 50 ms.
    fn distinct_keys_in_lockstep() -> usize {
        let mut meter = Meter::default();
        for batch in 0..2000_u64 {
            if meter.next_sample_index(Instant(batch / 2 * 50_000), 1).is_some() {
                meter.record_sample(Some(Position((batch % 2) as u32)));
            }
        }
        let mut keys = meter.keys();
        keys.dedup();
        keys.len()
    }

    #[test]
    fn sampling_is_rate_limited_and_keeps_latest_keys() {
        let mut meter = Meter::default();
        let mut sampled = 0_u32;
        for at in 0..6_000_000 {
            if let Some(index) = meter.next_sample_index(Instant(at * 10), 1000) {
                assert!(index < 16);
                sampled += 1;
                meter.record_sample((!sampled.is_multiple_of(4)).then_some(Position(sampled)));
            }
        }
        assert_eq!(sampled, 60_000 / 50, "the sample rate is independent of the write rate");
        assert_eq!(distinct_keys_in_lockstep(), 2, "both alternating keys are sampled");
        assert_eq!(meter.samples.len(), limits::LOAD_KEYS_MAX);
        assert_eq!((meter.keyless(), meter.keys().len()), (250, 96));
        assert!(meter.keys().is_sorted() && meter.keys()[0] > Position(sampled - 128));
        assert_eq!(meter.next_sample_index(Instant(u64::MAX), 0), None);
    }
}
