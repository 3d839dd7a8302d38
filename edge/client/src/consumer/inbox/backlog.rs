//! For how long a member's application has held records, and giving up those that it has not received.
//!
//! The application makes progress when it asks for an event, commits more, or iterates over an event's records.
//! The inbox has no clock, so the member's task notes when it sees that.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use types::Instant;

use super::{Inbox, is_positional};
use crate::{Event, Records};

/// An application that takes this many steps through one event, each this long after the last, is slow.
const SLOW_STEPS: u32 = 3;
const SLOW_STEP: Duration = Duration::from_millis(500);
/// It no longer is once it needs less than this for a record.
const FAST_RECORD: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The consumer's activity count when the task last looked.
    activity: u64,
    /// When the task first saw records after that activity.
    held_since: Option<Instant>,
    /// Limits the records per event after a processing timeout, or the same batch would time out for ever.
    batch_max: Option<u32>,
    /// The last record of an unfinished event of that size, and when the task first saw it. Only finishing such an
    /// event quickly raises the limit: a commit or a status event says nothing about the time that a batch takes.
    full_batch: Option<(u64, Instant)>,
    /// The last record that had been returned when the application was seen to take a step, and that time.
    step: (u64, Instant),
    slow_steps: u32,
    /// Whether events have one record each, so that a hand-over need not wait for a whole batch. Only iteration
    /// shows this: an application that is slow per batch, and not per record, needs its batches.
    is_slow: bool,
    /// The member stays out of its group until the application has taken all events and asks for more.
    pub(super) is_paused: bool,
}

impl Pace {
    /// The most records that the next event may have.
    pub(super) fn event_records_max(&self) -> u32 {
        if self.is_slow { 1 } else { self.batch_max.unwrap_or(u32::MAX) }
    }

    fn on_step(&mut self, returned: u64, now: Instant) {
        let (before, at) = self.step;
        if returned != before {
            self.is_slow &=
                now.since(at) / u32::try_from(returned - before).unwrap_or(u32::MAX) >= FAST_RECORD;
            (self.step, self.slow_steps) = ((returned, now), 0);
        } else if now.since(at) >= SLOW_STEP {
            (self.step.1, self.slow_steps) = (now, self.slow_steps.saturating_add(1));
            self.is_slow |= self.slow_steps >= SLOW_STEPS;
        }
    }
}

impl Inbox {
    /// Whether the member must wait for a change of the inbox before it joins again.
    pub fn is_paused(&self) -> bool {
        self.pace.is_paused
    }

    pub(super) fn note_activity(&self) {
        self.config.activity.fetch_add(1, Ordering::Relaxed);
    }

    /// How long the application has had records, received or buffered, without making progress.
    pub(crate) fn held_for(&mut self, now: Instant) -> Duration {
        let pace = &mut self.pace;
        let activity = self.config.activity.load(Ordering::Relaxed);
        let timeout = Duration::from_millis(self.config.process.processing_timeout_ms.into());
        if std::mem::replace(&mut pace.activity, activity) != activity {
            let returned = self.commits.last_returned();
            let unfinished = self.commits.unfinished();
            pace.held_since = None;
            let finished = pace.full_batch.take_if(|(last, _)| *last <= returned - unfinished);
            if finished.is_some_and(|(_, since)| now.since(since) < timeout / 4) {
                pace.batch_max = pace.batch_max.and_then(|max| max.checked_mul(2));
            }
            if pace.batch_max.is_some_and(|max| unfinished >= u64::from(max)) {
                pace.full_batch.get_or_insert((returned, now));
            }
            if unfinished > 0 {
                pace.on_step(returned, now);
            }
        }
        if self.buffered == 0 && self.commits.unfinished() == 0 {
            return Duration::ZERO;
        }
        now.since(*pace.held_since.get_or_insert(now))
    }

    /// Whether the application is working through an event slowly.
    pub(crate) fn is_in_slow_batch(&self) -> bool {
        self.pace.is_slow && self.commits.unfinished() > 1
    }

    /// Keeps the member out of its group until the application reads again.
    pub(crate) fn pause(&mut self, has_timed_out: bool) {
        self.pace.is_paused = true;
        let batch = u32::try_from(self.commits.unfinished()).unwrap_or(u32::MAX);
        if has_timed_out && batch > 1 {
            self.pace.batch_max = Some(batch.div_ceil(10));
        }
        // An application that is waiting must come back, to show that it reads.
        self.wake();
    }

    /// Whether `ranges` lacks a range that the member has been reading.
    pub(crate) fn would_lose(&self, ranges: &[u64]) -> bool {
        self.assignment.iter().flat_map(|it| &it.ranges).any(|old| ranges.binary_search(old).is_err())
    }

    /// Drops the records and losses that the application has not received, and returns their credit. What it has
    /// received can still be committed.
    ///
    /// Returns the cursor after the last of those, unless it predates a reset or the current stream. The stream
    /// must continue there, or its next cursor would pass the dropped records.
    pub fn drop_buffered(&mut self) -> Option<Bytes> {
        for (event, _) in std::mem::take(&mut self.queue) {
            if let Event::Records(Records { page, end }) = &event {
                self.release(&end.origin, end.done - page.count);
            } else if !is_positional(&event) {
                self.queue.push_back((event, None));
            }
        }
        self.commits.latest()?.cursor()
    }
}
