//! An optional minimum interval between flushes, for devices whose fsyncs are rate-limited or billed. The operator
//! configures it, or [`volume_limits`](super::volume_limits) asks for it.
//!
//! This module decides only when a flush is due; `flush` decides what it contains. Without an interval, a
//! flush is always due.
//!
//! - An append after a pause is flushed immediately, because the interval starts at the last flush.
//! - Only appends to an active segment are delayed, on each of its replicas. Backfill of a fenced replica,
//!   and data that a seal, fence or delete is waiting for, trigger an immediate flush that includes the
//!   delayed appends.
//! - A flush stays due until everything has been submitted, however many flush groups that takes.

use std::time::Duration;

use types::Instant;

use super::Config;

/// Extends the batching window beyond the duration of an fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// Minimum time between the starts of two flushes.
    pub period: Duration,
    /// Flush early once this many records, or [`Config::flush_bytes`] bytes, are buffered.
    pub records_max: u64,
}

/// Tracks appends since the last flush, and when the next is due.
#[derive(Debug, Default)]
pub(super) struct FlushPacer {
    /// When the next flush is due. `None` means immediately.
    deadline: Option<Instant>,
    records: u64,
    bytes: u64,
}

impl FlushPacer {
    /// When the next flush is due, if it is being delayed. May be in the past.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Counts an append, and ends the delay if a limit is reached.
    pub(super) fn on_appended(&mut self, config: &Config, records: u64, bytes: u64) {
        self.records = self.records.saturating_add(records);
        self.bytes = self.bytes.saturating_add(bytes);
        let limit_reached =
            |interval: Interval| self.records >= interval.records_max || self.bytes >= config.flush_bytes;
        if config.interval.is_some_and(limit_reached) {
            self.expedite();
        }
    }

    /// Makes the next flush due immediately.
    pub(super) fn expedite(&mut self) {
        self.deadline = None;
    }

    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        self.deadline.take_if(|deadline| *deadline <= now);
        self.deadline.is_none()
    }

    /// Starts a new interval after all buffered appends have been submitted.
    pub(super) fn on_flushed(&mut self, now: Instant, period: Option<Duration>) {
        *self = Self { deadline: period.map(|period| now.plus(period)), ..Self::default() };
    }
}
