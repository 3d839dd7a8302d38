//! What the disk did, for metrics: counted by its threads, read by anybody.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets of [`Durations`].
pub const DURATION_BUCKETS: usize = 25;

/// How long each of many took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// Bucket `n` counts what took less than `2^n` microseconds and no bucket before it counts; the last one counts the rest.
    pub buckets: [u64; DURATION_BUCKETS],
    /// All of them together.
    pub sum: Duration,
}

impl Durations {
    /// How many there were.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

#[derive(Debug, Default)]
struct Histogram {
    buckets: [AtomicU64; DURATION_BUCKETS],
    micros: AtomicU64,
}

impl Histogram {
    fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bits = usize::try_from(u64::BITS - micros.leading_zeros()).unwrap_or(usize::MAX);
        add(&self.micros, micros);
        add(&self.buckets[bits.min(DURATION_BUCKETS - 1)], 1);
    }

    fn snapshot(&self) -> Durations {
        Durations { buckets: self.buckets.each_ref().map(get), sum: Duration::from_micros(get(&self.micros)) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    flushes: AtomicU64,
    flushed_jobs: AtomicU64,
    flushed_bytes: AtomicU64,
    write_calls: AtomicU64,
    syncs: Histogram,
    durable_flushes: Histogram,
    reads: AtomicU64,
    read_bytes: AtomicU64,
    failures: AtomicU64,
}

/// The counters at one moment; each only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Times that waiting jobs were written and synced together.
    pub flushes: u64,
    /// Jobs among them.
    pub flushed_jobs: u64,
    /// Bytes written, zeroing included.
    pub written_bytes: u64,
    /// System calls that wrote them.
    pub write_calls: u64,
    /// Syncs of files and directories, failed ones included.
    pub syncs: u64,
    /// How long each of them took.
    pub sync_durations: Durations,
    /// The same of flushes that wrote something and synced it without a failure, from the first write to the last sync.
    pub flush_durations: Durations,
    /// Reads.
    pub reads: u64,
    /// Bytes they gave.
    pub read_bytes: u64,
    /// Jobs that failed.
    pub failures: u64,
}

fn add(counter: &AtomicU64, amount: u64) {
    // Each counter stands alone, so no ordering between them is needed.
    counter.fetch_add(amount, Ordering::Relaxed);
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Counters {
    pub(super) fn flushed(&self, jobs: usize) {
        add(&self.flushes, 1);
        add(&self.flushed_jobs, u64::try_from(jobs).unwrap_or(u64::MAX));
    }

    pub(super) fn wrote(&self, bytes: usize) {
        add(&self.write_calls, 1);
        add(&self.flushed_bytes, u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    pub(super) fn synced(&self, took: Duration) {
        self.syncs.observe(took);
    }

    pub(super) fn made_durable(&self, took: Duration) {
        self.durable_flushes.observe(took);
    }

    pub(super) fn read(&self, bytes: usize) {
        add(&self.reads, 1);
        add(&self.read_bytes, u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    pub(super) fn failed(&self) {
        add(&self.failures, 1);
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let sync_durations = self.syncs.snapshot();
        Snapshot {
            flushes: get(&self.flushes),
            flushed_jobs: get(&self.flushed_jobs),
            written_bytes: get(&self.flushed_bytes),
            write_calls: get(&self.write_calls),
            syncs: sync_durations.count(),
            sync_durations,
            flush_durations: self.durable_flushes.snapshot(),
            reads: get(&self.reads),
            read_bytes: get(&self.read_bytes),
            failures: get(&self.failures),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_lands_in_the_bucket_that_bounds_it() {
        let counters = Counters::default();
        for (micros, bucket) in
            [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3), (1023, 10), (1024, 11), (1 << 40, 24)]
        {
            let before = counters.snapshot().sync_durations.buckets[bucket];
            counters.synced(Duration::from_micros(micros));
            assert_eq!(counters.snapshot().sync_durations.buckets[bucket], before + 1, "{micros} us");
        }
    }
}
