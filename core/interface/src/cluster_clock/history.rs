//! The steps of the cluster time, which retention must not mistake for time that has passed.
//!
//! Invariant: [`History::age_ms`] never exceeds the true age of a timestamp, if every step since is recorded.

use peer::message::ClockPeriod;
use types::WallTime;

use super::{TOLERANCE_MS, periods};

/// Beyond this many steps, the two oldest merge, which can only delay expiry.
const STEPS_MAX: usize = 64;
/// A single node believes an unmeasured downtime up to this long. Must exceed the interval between saves.
const DOWNTIME_BELIEVED_MS: u64 = 300_000;

/// A forward step of the cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The time just after the step. Later timestamps are unaffected.
    pub to: WallTime,
    /// How much too old an earlier timestamp can appear.
    pub by_ms: u64,
}

/// What a node remembers about time. The driver keeps it across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Oldest first.
    pub steps: Vec<Step>,
    /// The most recent cluster time. Zero if there was none.
    pub last: WallTime,
    /// The highest time that the node has used or disputed.
    pub highest: WallTime,
    /// Since when the time has run without a step, and so with the same error. Zero before the first step,
    /// because the cluster may be older than this node.
    pub steady_since: WallTime,
    /// Oldest first. Unlike `steps`, these leave out ordinary downtime: allowing for it would move every seek
    /// to a time before a restart, although no clock was wrong.
    pub periods: Vec<ClockPeriod>,
}

impl History {
    /// The milliseconds that have certainly passed since `at`. Zero if `at` is in the future.
    pub fn age_ms(&self, at: WallTime, now: WallTime) -> u64 {
        let shift = |at: u64, step: &Step| at.saturating_add(step.by_ms).min(step.to.0).max(at);
        let stepped = self.steps.iter().fold(at.0, shift);
        // Only the periods tell of the steps that this node missed.
        let containing = self.periods.iter().filter(|it| (it.first..=periods::latest_date(it)).contains(&at));
        let corrected = containing
            .filter_map(|it| Some(at.0.saturating_add(periods::slow_by_ms(it)?).min(it.ended_at.0)));
        now.0.saturating_sub(corrected.fold(stepped, u64::max))
    }

    /// Compares the first time of this process with the last one of its predecessor.
    /// `expected` is what the predecessor's time would be by now, if the downtime was measured.
    pub(super) fn resume(&mut self, now: WallTime, expected: Option<WallTime>, is_alone: bool) {
        if self.last == WallTime(0) {
            return;
        }
        if let Some(expected) = expected {
            if expected.0.abs_diff(now.0) > TOLERANCE_MS {
                self.step(expected, now);
            }
            return;
        }
        let Some(gap_ms) = now.0.checked_sub(self.last.0) else { return self.step(self.last, now) };
        // One clock cannot tell downtime from a jump. A majority is believed, except about a stretch of time
        // that this node has seen before.
        let doubted_ms = if is_alone && gap_ms > DOWNTIME_BELIEVED_MS {
            gap_ms
        } else {
            gap_ms.min(self.highest.0.saturating_sub(self.last.0))
        };
        if doubted_ms > TOLERANCE_MS {
            self.shift_ages(WallTime(now.0 - doubted_ms), now);
        }
        // A predecessor that stopped behind a time that it had seen may have been slow. Any other restart
        // leaves `steady_since` alone, because the clock keeps its error.
        let was_behind = self.highest.0 > self.last.0.saturating_add(TOLERANCE_MS);
        if was_behind && now >= self.highest {
            return self.end_period(self.last, now);
        }
        for period in &mut self.periods {
            period.unmeasured_ms = period.unmeasured_ms.saturating_add(gap_ms);
        }
    }

    pub(super) fn step(&mut self, from: WallTime, to: WallTime) {
        self.shift_ages(from, to);
        self.end_period(from, to);
    }

    fn end_period(&mut self, from: WallTime, to: WallTime) {
        let first = std::mem::replace(&mut self.steady_since, to);
        periods::end(&mut self.periods, first, from, to);
    }

    fn shift_ages(&mut self, from: WallTime, to: WallTime) {
        if to > from {
            self.steps.push(Step { to, by_ms: to.0 - from.0 });
            if self.steps.len() > STEPS_MAX {
                let oldest = self.steps.remove(0);
                let next = self.steps[0];
                self.steps[0] =
                    Step { to: oldest.to.max(next.to), by_ms: oldest.by_ms.saturating_add(next.by_ms) };
            }
            return;
        }
        // Undo the steps into what is now the future, or they would keep new segments from ageing.
        let mut back_ms = from.0 - to.0;
        for step in self.steps.iter_mut().rev().take_while(|step| step.to > to) {
            let undone_ms = back_ms.min(step.by_ms);
            back_ms -= undone_ms;
            *step = Step { to, by_ms: step.by_ms - undone_ms };
        }
        self.steps.retain(|step| step.by_ms > 0);
    }
}
