//! The least time between two flushes, where an operator wants one: for a device whose syncs are counted or paid for.
//!
//! Owns whether what was gathered waits; what goes into a flush is `flush`'s. Without an interval nothing ever waits here.
//!
//! - An append that comes after a pause goes at once: the interval counts from the last flush, not from its arrival.
//! - Only appends to an active segment wait, on each of its copies. What fills a fenced copy, or what a seal, a fence or a
//!   removal waits for, goes at once and takes them along.
//! - What is due stays due until all of it is sent, however many flights that takes.

use std::time::Duration;

use types::Instant;

use super::Config;

/// How appends are gathered beyond the time that a sync takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    /// From the beginning of one flush to that of the next, at the least.
    pub period: Duration,
    /// So many records do not wait, and neither do [`Config::flush_bytes`] bytes.
    pub records_max: u64,
}

/// What was gathered since the last flush.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Before this it waits; `None` when it does not.
    until: Option<Instant>,
    records: u64,
    bytes: u64,
}

impl Pace {
    /// The instant before which what is gathered waits, if there is one. It may have passed.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// So much was appended.
    pub(super) fn gathered(&mut self, config: &Config, records: u64, bytes: u64) {
        self.records = self.records.saturating_add(records);
        self.bytes = self.bytes.saturating_add(bytes);
        let is_enough = |it: Interval| self.records >= it.records_max || self.bytes >= config.flush_bytes;
        if config.interval.is_some_and(is_enough) {
            self.hurry();
        }
    }

    /// What is gathered is due.
    pub(super) fn hurry(&mut self) {
        self.until = None;
    }

    /// Whether it may be sent.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        self.until.take_if(|until| *until <= now);
        self.until.is_none()
    }

    /// All of it was sent.
    pub(super) fn sent(&mut self, config: &Config, now: Instant) {
        *self = Self { until: config.interval.map(|it| now.plus(it.period)), ..Self::default() };
    }
}
