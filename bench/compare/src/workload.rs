//! The workloads that run against every server.

use std::fmt;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// One connection, one small record at a time.
    Single,
    /// Many connections, one tiny record at a time on each.
    Many,
    /// Several connections, each pipelining batches of many records.
    Batches,
    /// Several connections, each pipelining batches of a few large records.
    Large,
    /// [`Workload::Batches`] spread over many logs.
    Spread,
    /// One connection appends at a fixed rate, and another follows it.
    Tail,
    /// One connection reads a log that was written before.
    CatchUp,
}

/// Producer parameters of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) connections: u32,
    /// Maximum unacknowledged batches per connection.
    pub(crate) in_flight: usize,
    /// Records in a batch, at most [`BATCH_RECORDS_MAX`].
    pub(crate) batch_records: u32,
    /// Bytes of a record's value.
    pub(crate) record_bytes: usize,
    /// Logs that the batches are spread over.
    pub(crate) logs: u32,
}

/// Maximum records per batch. Acknowledgements are tracked in a `u128` bitmap.
pub(crate) const BATCH_RECORDS_MAX: u32 = 128;
/// Number of records that [`Workload::CatchUp`] reads.
pub(crate) const LOG_RECORDS: u64 = 100_000;
/// Interval between batches in [`Workload::Tail`].
pub(crate) const TAIL_PERIOD: Duration = Duration::from_millis(10);
/// Target size of one fetch.
const PAGE_BYTES: usize = 1024 * 1024;
const PAGE_RECORDS_MAX: usize = 1000;

impl Workload {
    pub(crate) const ALL: [Self; 7] =
        [Self::Single, Self::Many, Self::Batches, Self::Large, Self::Spread, Self::Tail, Self::CatchUp];

    /// The identifier used in the report and by `--cell`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Single => "P1",
            Self::Many => "P2",
            Self::Batches => "P3",
            Self::Large => "P4",
            Self::Spread => "P5",
            Self::Tail => "C1",
            Self::CatchUp => "C2",
        }
    }

    /// The heading used in the report.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Single => "1 connection, 1 × 1,024 B in flight",
            Self::Many => "64 connections, 1 × 100 B in flight on each",
            Self::Batches => "8 connections, batches of 100 × 1,024 B, 8 in flight on each",
            Self::Large => "8 connections, batches of 4 × 16,384 B, 8 in flight on each",
            Self::Spread => "the load of P3 over 1,000 logs (topics, streams, queues), each batch to one",
            Self::Tail => {
                "1 consumer follows 1 producer of 100 × 1,024 B every 10 ms (10.24 MB/s), end to end"
            }
            Self::CatchUp => "1 connection repeatedly reads a backlog of 100,000 × 1,024 B",
        }
    }

    /// Producer parameters. The catch-up backlog is written with the fastest settings.
    pub(crate) fn shape(self) -> Shape {
        let (connections, in_flight, batch_records, record_bytes) = match self {
            Self::Single => (1, 1, 1, 1024),
            Self::Many => (64, 1, 1, 100),
            Self::Batches | Self::Spread | Self::CatchUp => (8, 8, 100, 1024),
            Self::Large => (8, 8, 4, 16 * 1024),
            Self::Tail => (1, usize::MAX, 100, 1024),
        };
        let logs = if self == Self::Spread { 1000 } else { 1 };
        Shape { connections, in_flight, batch_records, record_bytes, logs }
    }

    pub(crate) fn measures_reads(self) -> bool {
        matches!(self, Self::Tail | Self::CatchUp)
    }
}

impl Shape {
    /// Records per fetch, or the prefetch window of a push consumer.
    pub(crate) fn page_records(self) -> u32 {
        let records = (PAGE_BYTES / self.record_bytes.max(1)).clamp(1, PAGE_RECORDS_MAX);
        u32::try_from(records).expect("at most a thousand")
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_stay_within_limits() {
        for workload in Workload::ALL {
            let shape = workload.shape();
            assert!((1..=BATCH_RECORDS_MAX).contains(&shape.batch_records), "{workload}");
            assert!(shape.record_bytes > crate::payload::HEADER_BYTES, "{workload}");
            assert!(shape.in_flight > 0 && shape.connections > 0, "{workload}");
            let page = shape.page_records() as usize;
            assert!(page >= 2 && page * shape.record_bytes <= PAGE_BYTES, "{workload}: {page}");
        }
        let log = Workload::CatchUp.shape();
        let batches = u64::from(log.connections * log.batch_records);
        assert_eq!(LOG_RECORDS % batches, 0, "every connection writes the same number of full batches");
    }
}
