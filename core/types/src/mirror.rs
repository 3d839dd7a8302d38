//! How far a mirror is behind its source. A *mirror* is a topic that is being imported.
//!
//! The importer reports times on the clock of the mirror's cluster, and not ages. A report that is delayed or never
//! sent can therefore only make the mirror seem older than it is.

use std::ops::Range;

use crate::collections::SortedMap;
use crate::{Codec, WallTime};

/// Length of [`Stop::detail`].
pub const DETAIL_BYTES_MAX: usize = 1024;
/// A mirror above this age needs attention. The shipped alert has the same limit.
pub const BEHIND_AFTER_MS: u64 = 300_000;

/// A tagged field of Kafka's DescribeShareGroupOffsets, far above those that Kafka assigns. An importer sets it on a
/// group. Malachi then sets it on each topic, with the encoded [`FinishedRuns`]. Kafka ignores it.
pub const FINISHED_RUNS_TAG: i32 = 0x4d41;

/// The offsets that a share group has finished above its start, by partition. Each list is sorted and disjoint.
pub type FinishedRuns = SortedMap<u32, Vec<Range<u64>>>;

/// What importers have reported about one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Progress {
    /// The time of the first report. That of a compacted topic precedes its first record.
    pub began_at: Option<WallTime>,
    /// The mirror has all the records that its source had then.
    pub caught_up_at: Option<WallTime>,
    /// The mirror has the offsets that groups had committed by then.
    pub checkpoint_at: Option<WallTime>,
    pub stop: Option<Stop>,
}

/// A change of a [`Progress`]. `None` leaves a field as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Report {
    pub caught_up_at: Option<WallTime>,
    pub checkpoint_at: Option<WallTime>,
    pub stop: Option<Stop>,
}

/// Why a mirror no longer follows its source.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Stop {
    pub cause: StopCause,
    pub at: WallTime,
    /// Printable text that names the partition and the offset, if there is one.
    pub detail: String,
}

/// The kinds of [`Stop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum StopCause {
    /// The source has another record at a copied offset. Only this cause can never end.
    Diverged = 0,
    /// The source may have removed a tombstone before it was copied.
    Stale = 1,
    /// The source ends before the mirror.
    Truncated = 2,
    /// The source has deleted records before they were copied.
    Gap = 3,
    /// The source no longer lists the topic.
    Deleted = 4,
    /// The source has another topic of that name.
    Replaced = 5,
    /// The source has a malformed or oversized batch.
    InvalidBatch = 6,
    /// The mirror's own cluster has lost copied records.
    DataLoss = 7,
}

impl StopCause {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::Stale => "stale",
            Self::Truncated => "truncated",
            Self::Gap => "gap",
            Self::Deleted => "deleted",
            Self::Replaced => "replaced",
            Self::InvalidBatch => "invalid_batch",
            Self::DataLoss => "data_loss",
        }
    }
}

impl Progress {
    /// Takes a report that arrived at `now`. A stop ends when the mirror catches up after it.
    pub fn record(&mut self, report: Report, now: WallTime) {
        self.began_at = self.began_at.or(Some(now));
        // A second importer may not have noticed.
        if self.stop.as_ref().is_some_and(|stop| stop.cause == StopCause::Diverged) {
            return;
        }
        if let Some(at) = report.caught_up_at {
            self.caught_up_at = Some(at.min(now));
            self.stop = self.stop.take().filter(|stop| stop.at >= at);
        }
        if let Some(at) = report.checkpoint_at {
            self.checkpoint_at = Some(at.min(now));
        }
        if let Some(stop) = report.stop {
            self.stop = Some(Stop { at: stop.at.min(now), ..stop });
        }
    }

    /// The mirror has all records and committed offsets that are older. `None` before its first checkpoint.
    #[must_use]
    pub fn age_ms(&self, now: WallTime) -> Option<u64> {
        Some(now.0.saturating_sub(self.caught_up_at?.min(self.checkpoint_at?).0))
    }

    /// The mirror has all records that are older. `None` until it has caught up once.
    #[must_use]
    pub fn records_age_ms(&self, now: WallTime) -> Option<u64> {
        Some(now.0.saturating_sub(self.caught_up_at?.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caught_up(at: u64) -> Report {
        Report { caught_up_at: Some(WallTime(at)), ..Report::default() }
    }

    #[test]
    fn age_is_that_of_the_older_time_and_no_time_is_in_the_future() {
        let mut progress = Progress::default();
        progress.record(caught_up(99), WallTime(20));
        assert_eq!(progress.records_age_ms(WallTime(30)), Some(10));
        assert_eq!(progress.age_ms(WallTime(30)), None);
        progress.record(Report { checkpoint_at: Some(WallTime(5)), ..Report::default() }, WallTime(25));
        assert_eq!(progress.age_ms(WallTime(30)), Some(25));
        assert_eq!(progress.began_at, Some(WallTime(20)));
    }

    #[test]
    fn later_catch_up_ends_every_stop_but_a_divergence() {
        for cause in StopCause::ALL {
            let mut progress = Progress::default();
            let stop = Stop { cause, at: WallTime(10), detail: String::new() };
            progress.record(Report { stop: Some(stop), ..Report::default() }, WallTime(10));
            progress.record(caught_up(9), WallTime(20));
            assert!(progress.stop.is_some());
            progress.record(caught_up(11), WallTime(20));
            assert_eq!(progress.stop.is_some(), cause == StopCause::Diverged);
        }
    }
}
