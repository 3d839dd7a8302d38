//! When the records of a group with `malachi.delivery.delay.ms` or `malachi.delivery.time.header` are due.
//!
//! Nothing of this is stored. The look-ahead reads each record's append time and header, and so does a new leader's.
//! Append times rise, so under a fixed delay alone it stops after the first records that are not due, however many
//! follow.
//!
//! Invariants:
//! - A doubt about a clock only delays a record.
//! - The times in a look-ahead follow from its queue's [`Timing`]. When that changes, they are read again.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::{DeadCause, Run, RunState, SharePartition};
use peer::message::ClockPeriod;
use types::collections::SortedMap;
use types::{Instant, TopicId, WallTime};

use super::calls::Keys;
use crate::api::kafka::share_config::{Delay, ShareConfig};
use crate::cluster_clock::ClockStatus;
use crate::context::Context;
use crate::payload::RecordTime;

/// Bounds the wait in a topic that keeps its records for ever. A later time is a mistake, such as microseconds.
const KEPT_MS_MAX: u64 = 100 * 365 * 86_400_000;
/// The marks of [`Arrivals`] within one delay.
const MARKS_MAX: u32 = 64;

/// All that the times of a group's records depend on, besides the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::share_groups) struct Timing {
    pub(super) delay: Delay,
    /// Without order, the look-ahead ignores the keys.
    pub(super) is_ordered: bool,
    /// The topic's age limit.
    kept_ms: u64,
    /// The steps of the cluster time.
    periods: Vec<ClockPeriod>,
    was_confirmed: bool,
}

/// This node's view of the cluster time.
#[derive(Clone, Copy)]
pub(in crate::share_groups) struct Clock<'a> {
    now: Instant,
    wall: WallTime,
    /// `None` if the driver does not check its clock.
    status: Option<&'a ClockStatus>,
}

/// When the records of one read are due.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// By offset. It leaves out those that are due already.
    pub(super) times: SortedMap<u64, WallTime>,
    /// The records that can never be delivered. They must be stored as dead before the read is admitted.
    pub(super) dead: Vec<Run>,
    /// Until then, the fixed delay holds back the records that follow the read.
    pub(super) rest_due: WallTime,
}

/// How a partition's end has moved during the last fixed delay, by the leader's monotonic clock.
///
/// This counts the waiting records that are not read yet, and bounds the wait of those that a wrong clock has dated in
/// the future.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// Oldest first. Only the first is older than the delay.
    marks: VecDeque<Mark>,
    end: u64,
}

#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Instant,
    end: u64,
}

impl Timing {
    /// `None` if the group has no delay.
    pub(in crate::share_groups) fn of(ctx: &Context, topic: TopicId, config: &ShareConfig) -> Option<Self> {
        let clock = Clock::of(ctx);
        Some(Self {
            delay: config.delay.clone()?,
            is_ordered: config.is_ordered,
            kept_ms: ctx.meta.config(topic).unread_age_limit().map_or(KEPT_MS_MAX, |ms| ms.min(KEPT_MS_MAX)),
            periods: clock.status.map(|status| status.history.periods.clone()).unwrap_or_default(),
            was_confirmed: clock.status.is_none_or(|status| status.was_confirmed),
        })
    }

    pub(super) fn fixed_delay(&self) -> Duration {
        Duration::from_millis(self.delay.after_append_ms)
    }

    /// `keys` must have their times.
    pub(super) fn schedule(
        &self,
        keys: &Keys,
        stored: SharePartition<'_>,
        arrivals: &Arrivals,
        clock: Clock<'_>,
    ) -> Schedule {
        let mut schedule = Schedule::default();
        for (record, time) in keys.records.iter().zip(&keys.times) {
            let offset = record.offset;
            if !stored.is_deliverable(offset) {
                continue;
            }
            let delay_end = self.delay_end(time.appended_at, arrivals.age_of(offset, clock.now), clock);
            match self.due_time(*time, delay_end, clock) {
                Ok(due) => {
                    schedule.rest_due = delay_end;
                    if due > clock.reached() {
                        schedule.times.insert(offset, due);
                    }
                }
                Err(cause) => {
                    let state = RunState::Dead { deliveries: 0, cause };
                    schedule.dead.push(Run { start: offset, end: offset + 1, state });
                }
            }
        }
        schedule
    }

    /// Zero without a fixed delay. The record has existed for at least `age`.
    fn delay_end(&self, appended_at: WallTime, age: Duration, clock: Clock<'_>) -> WallTime {
        if self.delay.after_append_ms == 0 {
            return WallTime(0);
        }
        let seen_at = clock.wall.0.saturating_sub(age.as_millis() as u64);
        WallTime(
            clock.latest_moment_of(appended_at).0.min(seen_at).saturating_add(self.delay.after_append_ms),
        )
    }

    fn due_time(
        &self,
        time: RecordTime,
        delay_end: WallTime,
        clock: Clock<'_>,
    ) -> Result<WallTime, DeadCause> {
        let requested = time.requested.ok_or(DeadCause::MalformedTime)?;
        let appended_at = time.appended_at.max(clock.latest_moment_of(time.appended_at));
        // Retention deletes whole segments, so a record may have lasted until its time after all.
        if requested.0 > appended_at.0.saturating_add(self.kept_ms) && requested > clock.wall {
            return Err(DeadCause::TimeTooLate);
        }
        // A fixed delay that is too long kills nothing: the config can be corrected, and a header cannot.
        Ok(requested.max(delay_end))
    }
}

impl<'a> Clock<'a> {
    pub(in crate::share_groups) fn of(ctx: &'a Context) -> Self {
        Self { now: ctx.rt.now, wall: ctx.rt.wall, status: ctx.rt.clock.as_ref() }
    }

    /// The time that the cluster has certainly reached. Zero until a majority has confirmed one.
    pub(in crate::share_groups) fn reached(self) -> WallTime {
        match self.status {
            None => self.wall,
            Some(status) if status.was_confirmed => {
                WallTime(self.wall.0.saturating_sub(status.margins.lead_ms))
            }
            Some(_) => WallTime(0),
        }
    }

    /// When a node may have dated something `at`, which has happened by now. Its clock may have been slow.
    fn latest_moment_of(self, at: WallTime) -> WallTime {
        let Some(status) = self.status else { return at };
        let corrected = self.wall.0.saturating_sub(status.history.age_ms(at, self.wall));
        WallTime(corrected.saturating_add(status.margins.lag_ms))
    }
}

impl Arrivals {
    /// The records below `end` exist.
    pub(super) fn note(&mut self, end: u64, now: Instant, delay: Duration) {
        self.end = self.end.max(end);
        if self.marks.back().is_none_or(|last| now.since(last.at) >= delay / MARKS_MAX) {
            self.marks.push_back(Mark { at: now, end: self.end });
        }
        while self.marks.get(1).is_some_and(|second| now.since(second.at) >= delay) {
            self.marks.pop_front();
        }
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The records from this offset on have appeared within the last `delay`.
    pub(super) fn first_within(&self, delay: Duration, now: Instant) -> u64 {
        self.marks.iter().find(|mark| now.since(mark.at) < delay).map_or(self.end, |mark| mark.end)
    }

    /// How long the record has existed at least.
    fn age_of(&self, offset: u64, now: Instant) -> Duration {
        let index = self.marks.partition_point(|mark| mark.end <= offset);
        self.marks.get(index).map_or(Duration::ZERO, |mark| now.since(mark.at))
    }
}
