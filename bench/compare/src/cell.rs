//! The loads that every server is put under.

use std::fmt;
use std::time::Duration;

/// One load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cell {
    /// One connection, one small record at a time.
    Single,
    /// Many connections, one tiny record at a time on each.
    Many,
    /// Several connections, batches of many records, several under way on each.
    Batches,
    /// Several connections, batches of few large records, several under way on each.
    Large,
    /// The load of [`Cell::Batches`] over many logs.
    Spread,
    /// One connection appends at a fixed rate, and another follows it.
    Tail,
    /// One connection reads a log that was written before.
    CatchUp,
}

/// How appends arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) connections: u32,
    /// Batches without an acknowledgement on each connection, at the most.
    pub(crate) in_flight: usize,
    /// Records in a batch, at most [`BATCH_RECORDS_MAX`].
    pub(crate) batch_records: u32,
    /// Bytes of a record's value.
    pub(crate) record_bytes: usize,
    /// Logs that the batches are spread over.
    pub(crate) logs: u32,
}

/// Records in a batch: one bit for each in the books that are kept of it.
pub(crate) const BATCH_RECORDS_MAX: u32 = 128;
/// Records of the log that [`Cell::CatchUp`] reads.
pub(crate) const LOG_RECORDS: u64 = 100_000;
/// Between two batches of [`Cell::Tail`].
pub(crate) const TAIL_PERIOD: Duration = Duration::from_millis(10);
/// Bytes that a reader asks for at a time, at most a thousand records.
const PAGE_BYTES: usize = 1024 * 1024;
const PAGE_RECORDS_MAX: usize = 1000;

impl Cell {
    pub(crate) const ALL: [Self; 7] =
        [Self::Single, Self::Many, Self::Batches, Self::Large, Self::Spread, Self::Tail, Self::CatchUp];

    /// A short name, also that of the flag.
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

    /// What it is, as a heading says it.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Single => "1 connection, 1 × 1,024 B in flight",
            Self::Many => "64 connections, 1 × 100 B in flight on each",
            Self::Batches => "8 connections, batches of 100 × 1,024 B, 8 in flight on each",
            Self::Large => "8 connections, batches of 4 × 16,384 B, 8 in flight on each",
            Self::Spread => "the load of P3 over 1,000 logs (topics, streams, queues), each batch to one",
            Self::Tail => {
                "1 consumer follows 1 producer of 100 × 1,024 B every 10 ms (10.24 MB/s), end to end"
            }
            Self::CatchUp => "1 connection reads 100,000 × 1,024 B that were written before, again and again",
        }
    }

    /// How its appends arrive; those of a log that is read are written the fastest way.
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

    /// Whether it is reading that is measured.
    pub(crate) fn is_of_reading(self) -> bool {
        matches!(self, Self::Tail | Self::CatchUp)
    }
}

impl Shape {
    /// Records that a reader asks for at a time, or has under way.
    pub(crate) fn page_records(self) -> u32 {
        let records = (PAGE_BYTES / self.record_bytes.max(1)).clamp(1, PAGE_RECORDS_MAX);
        u32::try_from(records).expect("at most a thousand")
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_stay_within_their_books() {
        for cell in Cell::ALL {
            let shape = cell.shape();
            assert!((1..=BATCH_RECORDS_MAX).contains(&shape.batch_records), "{cell}");
            assert!(shape.record_bytes > crate::payload::MARK_BYTES, "{cell}");
            assert!(shape.in_flight > 0 && shape.connections > 0, "{cell}");
            let page = shape.page_records() as usize;
            assert!(page >= 2 && page * shape.record_bytes <= PAGE_BYTES, "{cell}: {page}");
        }
        let log = Cell::CatchUp.shape();
        let batches = u64::from(log.connections * log.batch_records);
        assert_eq!(LOG_RECORDS % batches, 0, "every connection writes the same whole batches");
    }
}
