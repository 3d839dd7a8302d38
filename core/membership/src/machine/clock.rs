//! A clock that excludes process pauses, and the engine's timers.
//!
//! A process that resumes after a stop or a suspend finds every deadline expired, while the acks it was
//! waiting for are still in its socket buffer. Counting that time would declare all peers dead at once, so
//! the delay of a late wakeup is subtracted.

use std::time::Duration;

use types::Instant;
use types::collections::SortedMap;

use crate::engine::Timer;
use crate::event::Action;

/// A wakeup later than this indicates a pause.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(250);

/// Measures running time: real time minus detected pauses.
#[derive(Debug, Default)]
pub(super) struct Clock {
    paused: Duration,
    wake_at: Option<Instant>,
}

impl Clock {
    /// Converts the real time of an event to running time, first accounting for any new pause.
    pub(super) fn running_time(&mut self, real: Instant) -> Instant {
        if let Some(wake_at) = self.wake_at {
            let delay = real.since(wake_at);
            if delay > PAUSE_THRESHOLD {
                self.paused += delay;
                self.wake_at = Some(real);
            }
        }
        Instant(real.0.saturating_sub(u64::try_from(self.paused.as_micros()).unwrap_or(u64::MAX)))
    }

    /// Requests a wakeup at running time `due`.
    pub(super) fn schedule_wake(&mut self, due: Option<Instant>, out: &mut Vec<Action>) {
        let wake_at = due.map(|due| due.plus(self.paused));
        if self.wake_at != wake_at {
            self.wake_at = wake_at;
            out.extend(wake_at.map(Action::WakeAt));
        }
    }
}

/// The engine's pending timers. A new timer replaces any earlier one of the same kind.
#[derive(Debug, Default)]
pub(super) struct Timers {
    due: SortedMap<(Instant, u64), Timer>,
    sequence: u64,
}

impl Timers {
    pub(super) fn set(&mut self, at: Instant, timer: Timer) {
        let kind = std::mem::discriminant(&timer);
        self.due.retain(|_, other| std::mem::discriminant(other) != kind);
        self.sequence += 1;
        self.due.insert((at, self.sequence), timer);
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.due.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<Timer> {
        let (&(at, sequence), _) = self.due.first_key_value()?;
        if at > now { None } else { self.due.remove(&(at, sequence)) }
    }

    pub(super) fn count(&self) -> usize {
        self.due.len()
    }

    pub(super) fn clear(&mut self) {
        self.due.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paused_time_is_not_counted() {
        let mut clock = Clock::default();
        let mut out = Vec::new();
        assert_eq!(clock.running_time(Instant(1_000_000)), Instant(1_000_000));
        clock.schedule_wake(Some(Instant(1_500_000)), &mut out);
        // A small delay is not a pause.
        assert_eq!(clock.running_time(Instant(1_700_000)), Instant(1_700_000));
        // Ten seconds is a pause, and is subtracted only once.
        assert_eq!(clock.running_time(Instant(11_500_000)), Instant(1_500_000));
        assert_eq!(clock.running_time(Instant(11_500_001)), Instant(1_500_001));
        clock.schedule_wake(Some(Instant(2_000_000)), &mut out);
        let wakes: [u64; 2] = [1_500_000, 12_000_000];
        assert_eq!(out, wakes.map(|at| Action::WakeAt(Instant(at))));
    }

    #[test]
    fn timer_replaces_an_earlier_one_of_its_kind() {
        let mut timers = Timers::default();
        timers.set(Instant(5), foca::Timer::ProbeRandomMember(0));
        timers.set(Instant(7), foca::Timer::PeriodicGossip(0));
        timers.set(Instant(9), foca::Timer::ProbeRandomMember(1));
        assert_eq!((timers.count(), timers.next()), (2, Some(Instant(7))));
        assert_eq!(timers.take_due(Instant(6)), None);
        assert_eq!(timers.take_due(Instant(9)), Some(foca::Timer::PeriodicGossip(0)));
        assert_eq!(timers.take_due(Instant(9)), Some(foca::Timer::ProbeRandomMember(1)));
    }
}
