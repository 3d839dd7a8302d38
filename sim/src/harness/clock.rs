//! The virtual clock, its event queue, and the trace of what happened when.

use std::collections::VecDeque;

use types::collections::SortedMap;

use super::{Options, Report};
use crate::disk::SimDisk;
use crate::invariants::{Violation, ensure};

/// Livelock limits, far above what a healthy run needs.
const EVENTS_MAX: u64 = 6_000_000;
const EVENTS_PER_INSTANT_MAX: u32 = 200_000;

pub(crate) struct Clock<E = ()> {
    /// Microseconds.
    pub(crate) now: u64,
    /// The events of each instant, oldest first. A large cluster has many events, but few instants.
    queue: SortedMap<u64, VecDeque<E>>,
    scheduled: u64,
    scheduled_max: u64,
    events_this_instant: u32,
    events_per_instant_max: u32,
    trace: u64,
    verbose: bool,
}

impl<E> Clock<E> {
    pub(crate) fn new(Options { verbose, .. }: Options) -> Self {
        Self {
            now: 1,
            queue: SortedMap::new(),
            scheduled: 0,
            scheduled_max: EVENTS_MAX,
            events_this_instant: 0,
            events_per_instant_max: EVENTS_PER_INSTANT_MAX,
            trace: 0,
            verbose,
        }
    }

    /// For a run whose events grow with its size, and which bounds its virtual time instead.
    pub(crate) fn without_total_limit(self) -> Self {
        Self { scheduled_max: u64::MAX, events_per_instant_max: 100 * EVENTS_PER_INSTANT_MAX, ..self }
    }

    pub(crate) fn schedule_in(&mut self, micros: u64, event: E) {
        self.schedule_at(self.now + micros, event);
    }

    pub(crate) fn schedule_at(&mut self, at: u64, event: E) {
        self.scheduled += 1;
        self.queue.entry(at).or_insert_with(|| VecDeque::with_capacity(1)).push_back(event);
    }

    /// Advances to the next event, if there is one.
    pub(crate) fn next_event(&mut self) -> Result<Option<E>, Violation> {
        let Some((&at, events)) = self.queue.iter_mut().next() else { return Ok(None) };
        let event = events.pop_front();
        if events.is_empty() {
            self.queue.pop_first();
        }
        self.events_this_instant = if at == self.now { self.events_this_instant + 1 } else { 0 };
        self.now = at;
        ensure(
            self.events_this_instant < self.events_per_instant_max && self.scheduled < self.scheduled_max,
            "LIVELOCK",
            || format!("{} events, {} of them at one instant", self.scheduled, self.events_this_instant),
        )?;
        Ok(event)
    }

    /// Advances to the next event if it is due by `end`, and otherwise to `end`.
    pub(crate) fn next_until(&mut self, end: u64) -> Result<Option<E>, Violation> {
        if self.queue.first_key_value().is_some_and(|(at, _)| *at <= end) {
            return self.next_event();
        }
        self.now = end;
        Ok(None)
    }

    #[expect(clippy::print_stderr, reason = "verbose output for replaying a seed")]
    pub(crate) fn log(&self, line: impl FnOnce() -> String) {
        if self.verbose {
            eprintln!("{:>10} {}", self.now, line());
        }
    }

    /// Mixes `value` and the current time into the trace digest.
    pub(crate) fn mix_trace(&mut self, value: u64) {
        self.trace = (self.trace ^ value ^ self.now).wrapping_mul(0x2545_f491_4f6c_dd1d).rotate_left(29);
    }

    pub(crate) fn report<'a>(
        &self,
        counters: Vec<(&'static str, u64)>,
        disks: impl IntoIterator<Item = &'a SimDisk>,
    ) -> Report {
        let trace =
            disks.into_iter().fold(self.trace, |trace, disk| trace.rotate_left(1) ^ disk.trace_hash());
        Report { counters, micros: self.now, trace }
    }
}
