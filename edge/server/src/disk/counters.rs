//! Disk I/O counters. The disk threads update them and the metrics endpoint reads them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets of [`Durations`].
pub const DURATION_BUCKETS: usize = 25;

/// A latency histogram with power-of-two buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// Bucket `n` counts samples below `2^n` µs that no lower bucket counts. The last bucket is unbounded.
    pub buckets: [u64; DURATION_BUCKETS],
    /// The sum of all samples.
    pub sum: Duration,
}

impl Durations {
    /// The number of samples.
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
    fn observe(&self, elapsed: Duration) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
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

/// A snapshot of the counters, all of which are monotonic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Group commits: batches of jobs written and fsynced together.
    pub flushes: u64,
    /// Jobs included in flushes.
    pub flushed_jobs: u64,
    /// Bytes written, zeroing included.
    pub written_bytes: u64,
    /// Write system calls.
    pub write_calls: u64,
    /// File and directory fsyncs, including failed ones.
    pub syncs: u64,
    /// Fsync latency.
    pub sync_durations: Durations,
    /// Latency of successful flushes that wrote data, from the first write to the last fsync.
    pub flush_durations: Durations,
    pub reads: u64,
    pub read_bytes: u64,
    /// Jobs that failed.
    pub failures: u64,
}

fn add(counter: &AtomicU64, amount: u64) {
    // The counters are independent, so relaxed ordering is enough.
    counter.fetch_add(amount, Ordering::Relaxed);
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Counters {
    pub(super) fn record_flush(&self, jobs: usize) {
        add(&self.flushes, 1);
        add(&self.flushed_jobs, u64::try_from(jobs).unwrap_or(u64::MAX));
    }

    pub(super) fn record_write(&self, bytes: usize) {
        add(&self.write_calls, 1);
        add(&self.flushed_bytes, u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    pub(super) fn record_sync(&self, elapsed: Duration) {
        self.syncs.observe(elapsed);
    }

    pub(super) fn record_durable_flush(&self, elapsed: Duration) {
        self.durable_flushes.observe(elapsed);
    }

    pub(super) fn record_read(&self, bytes: usize) {
        add(&self.reads, 1);
        add(&self.read_bytes, u64::try_from(bytes).unwrap_or(u64::MAX));
    }

    pub(super) fn record_failure(&self) {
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
    fn sync_duration_lands_in_the_right_bucket() {
        let counters = Counters::default();
        for (micros, bucket) in
            [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3), (1023, 10), (1024, 11), (1 << 40, 24)]
        {
            let before = counters.snapshot().sync_durations.buckets[bucket];
            counters.record_sync(Duration::from_micros(micros));
            assert_eq!(counters.snapshot().sync_durations.buckets[bucket], before + 1, "{micros} us");
        }
    }
}
