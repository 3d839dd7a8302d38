//! Disk I/O counters. The disk threads update them and the metrics endpoint reads them.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus::core::Metric;
use prometheus::{Histogram, HistogramOpts, proto};
use storage::disk::{Error, ErrorKind};

use super::purpose::{Purpose, WrittenBytes};

/// Inclusive upper bounds in seconds, four per doubling from 8 µs to 16.8 s.
pub static DURATION_BOUNDS: LazyLock<[f64; 85]> =
    LazyLock::new(|| std::array::from_fn(|k| 8e-6 * 2_f64.powf(k as f64 / 4.0)));

/// An unregistered histogram over [`DURATION_BOUNDS`]. The metrics endpoint names and labels its snapshots.
#[derive(Debug)]
struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Self {
        let options = HistogramOpts::new("seconds", "Disk latency.").buckets(DURATION_BOUNDS.to_vec());
        Self(Histogram::with_opts(options).expect("the bounds increase"))
    }
}

/// The writes and fsyncs of one purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Writes {
    pub(crate) bytes: WrittenBytes,
    pub(crate) calls: u64,
    /// Includes failed fsyncs.
    pub(crate) syncs: u64,
}

#[derive(Debug, Default)]
struct WriteCounters {
    data_bytes: AtomicU64,
    padding_bytes: AtomicU64,
    zero_bytes: AtomicU64,
    calls: AtomicU64,
    syncs: AtomicU64,
}

impl WriteCounters {
    fn record_call(&self, bytes: WrittenBytes) {
        add(&self.data_bytes, bytes.data);
        add(&self.padding_bytes, bytes.padding);
        add(&self.zero_bytes, bytes.zeros);
        add(&self.calls, 1);
    }

    fn snapshot(&self) -> Writes {
        let bytes = WrittenBytes {
            data: get(&self.data_bytes),
            padding: get(&self.padding_bytes),
            zeros: get(&self.zero_bytes),
        };
        Writes { bytes, calls: get(&self.calls), syncs: get(&self.syncs) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    by_purpose: [WriteCounters; Purpose::ALL.len()],
    flushes: AtomicU64,
    flushed_jobs: AtomicU64,
    flushed_bytes: AtomicU64,
    write_calls: AtomicU64,
    syncs: Durations,
    durable_flushes: Durations,
    reads: AtomicU64,
    read_bytes: AtomicU64,
    failures: AtomicU64,
}

/// A snapshot of the counters, all of which are monotonic.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Includes the health probe. The other fields count only disk jobs.
    pub(crate) by_purpose: [Writes; Purpose::ALL.len()],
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
    pub sync_durations: proto::Histogram,
    /// Latency of successful flushes that wrote data, from the first write to the last fsync.
    pub flush_durations: proto::Histogram,
    pub reads: u64,
    pub read_bytes: u64,
    /// Jobs that failed because of the device or the operating system.
    pub failures: u64,
}

impl Snapshot {
    pub(crate) fn writes(&self, purpose: Purpose) -> Writes {
        self.by_purpose[purpose as usize]
    }
}

fn add(counter: &AtomicU64, amount: u64) {
    // The counters are independent, so relaxed ordering is enough.
    counter.fetch_add(amount, Ordering::Relaxed);
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Counters {
    /// `elapsed` is given only for a flush that made data durable.
    pub(super) fn record_flush(&self, jobs: usize, elapsed: Option<Duration>) {
        if let Some(elapsed) = elapsed {
            self.durable_flushes.0.observe(elapsed.as_secs_f64());
        }
        add(&self.flushes, 1);
        add(&self.flushed_jobs, u64::try_from(jobs).unwrap_or(u64::MAX));
    }

    pub(super) fn record_write(&self, purpose: Purpose, bytes: WrittenBytes) {
        self.by_purpose[purpose as usize].record_call(bytes);
        add(&self.write_calls, 1);
        add(&self.flushed_bytes, bytes.total());
    }

    /// Counts a successful test write and its fsync. It stays out of the totals, which show whether jobs are running.
    pub(super) fn record_probe(&self, bytes: u64) {
        let probe = &self.by_purpose[Purpose::Probe as usize];
        probe.record_call(WrittenBytes { data: bytes, ..WrittenBytes::default() });
        add(&probe.syncs, 1);
    }

    pub(super) fn written_bytes(&self) -> u64 {
        get(&self.flushed_bytes)
    }

    /// The bytes of frames written to the journal and to segments. A journaled frame counts twice.
    pub(super) fn frame_bytes(&self) -> u64 {
        let data_bytes = |purpose: Purpose| get(&self.by_purpose[purpose as usize].data_bytes);
        data_bytes(Purpose::Journal) + data_bytes(Purpose::Segment)
    }

    pub(super) fn record_sync(&self, purpose: Purpose, elapsed: Duration) {
        add(&self.by_purpose[purpose as usize].syncs, 1);
        self.syncs.0.observe(elapsed.as_secs_f64());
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
            // A healthy disk gives these answers: the store tries to open optional files and to create
            // directories.
            ErrorKind::NotFound | ErrorKind::Exists | ErrorKind::NotEmpty => {}
            // These only repeat an earlier result.
            ErrorKind::Poisoned | ErrorKind::NotOpen => {}
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let sync_durations = self.syncs.0.metric().get_histogram().clone();
        Snapshot {
            by_purpose: self.by_purpose.each_ref().map(WriteCounters::snapshot),
            flushes: get(&self.flushes),
            flushed_jobs: get(&self.flushed_jobs),
            written_bytes: self.written_bytes(),
            write_calls: get(&self.write_calls),
            syncs: sync_durations.get_sample_count(),
            sync_durations,
            flush_durations: self.durable_flushes.0.metric().get_histogram().clone(),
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
        for (micros, bucket) in
            [(0, 0), (8, 0), (9, 1), (16, 4), (1024, 28), (1025, 29), (16_777_215, 84), (1 << 40, 85)]
        {
            let counters = Counters::default();
            counters.record_sync(Purpose::Segment, Duration::from_micros(micros));
            let Snapshot { syncs, sync_durations, .. } = counters.snapshot();
            let found = sync_durations.get_bucket().partition_point(|bucket| bucket.cumulative_count() == 0);
            assert_eq!((syncs, found), (1, bucket), "{micros} us");
        }
    }
}
