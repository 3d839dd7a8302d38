//! Disk I/O counters. The disk threads update them and the metrics endpoint reads them.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use storage::disk::{Error, ErrorKind};

/// Number of buckets of [`Durations`].
pub const DURATION_BUCKETS: usize = 86;

/// Inclusive upper bounds in seconds, four per doubling from 8 µs to 16.8 s.
pub static DURATION_BOUNDS: LazyLock<[f64; DURATION_BUCKETS - 1]> =
    LazyLock::new(|| std::array::from_fn(|k| 8e-6 * 2_f64.powf(k as f64 / 4.0)));

/// A latency histogram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durations {
    /// The samples between each two [`DURATION_BOUNDS`]. The last bucket is unbounded.
    pub buckets: [u64; DURATION_BUCKETS],
    /// The sum of all samples.
    pub sum: Duration,
}

impl Default for Durations {
    fn default() -> Self {
        Self { buckets: [0; DURATION_BUCKETS], sum: Duration::ZERO }
    }
}

impl Durations {
    /// The number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

#[derive(Debug)]
struct Histogram {
    buckets: [AtomicU64; DURATION_BUCKETS],
    micros: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: std::array::from_fn(|_| AtomicU64::new(0)), micros: AtomicU64::new(0) }
    }
}

impl Histogram {
    fn observe(&self, elapsed: Duration) {
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let bucket = DURATION_BOUNDS.partition_point(|bound| *bound < elapsed.as_secs_f64());
        add(&self.micros, micros);
        add(&self.buckets[bucket], 1);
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
    /// Jobs that failed because of the device or the operating system.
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

    pub(super) fn record_failure(&self, error: &Error) {
        match error.kind {
            ErrorKind::Full | ErrorKind::Io | ErrorKind::ReadOnly | ErrorKind::Other => {
                add(&self.failures, 1)
            }
            // A healthy disk gives these answers: the store tries to open optional files and to create directories.
            ErrorKind::NotFound | ErrorKind::Exists | ErrorKind::NotEmpty => {}
            // These only repeat an earlier result.
            ErrorKind::Poisoned | ErrorKind::NotOpen => {}
        }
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
            [(0, 0), (8, 0), (9, 1), (16, 4), (1024, 28), (1025, 29), (16_777_215, 84), (1 << 40, 85)]
        {
            let before = counters.snapshot().sync_durations.buckets[bucket];
            counters.record_sync(Duration::from_micros(micros));
            assert_eq!(counters.snapshot().sync_durations.buckets[bucket], before + 1, "{micros} us");
        }
    }
}
