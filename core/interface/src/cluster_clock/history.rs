//! The steps of the cluster time, which retention must not mistake for time that has passed.
//!
//! Invariant: [`History::age_ms`] never exceeds the true age of a timestamp, if every step since is recorded.

use types::WallTime;

use super::TOLERANCE_MS;

/// Beyond this many steps, the two oldest merge, which can only delay expiry.
const STEPS_MAX: usize = 64;
/// Beyond this many slow periods, the oldest merge, which can only move a seek to older records. Together with the
/// steps, they must fit the 4 KiB that the driver loads.
const SLOW_PERIODS_MAX: usize = 24;
/// A single node believes a downtime up to this long. Must exceed the interval at which the driver saves.
const DOWNTIME_BELIEVED_MS: u64 = 300_000;

/// A forward step of the cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The time just after the step. Later timestamps are unaffected.
    pub to: WallTime,
    /// How much too old an earlier timestamp can appear.
    pub by_ms: u64,
}

/// A stretch of time that ended with a forward step, so that its timestamps may be too early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowPeriod {
    /// Its first timestamp.
    pub since: WallTime,
    pub correction: Step,
}

/// Adds to each period's correction those that follow it without a step back, because they may be stages of one.
/// Takes the oldest period first, and returns it last.
pub(super) fn with_later_stages(
    periods: impl DoubleEndedIterator<Item = SlowPeriod>,
) -> impl Iterator<Item = SlowPeriod> {
    let mut summed: Vec<SlowPeriod> = Vec::new();
    for SlowPeriod { since, correction } in periods.rev() {
        let next_stage = summed.last().filter(|next| next.since <= correction.to);
        let later_ms = next_stage.map_or(0, |next| next.correction.by_ms);
        let to = WallTime(correction.to.0.saturating_add(later_ms));
        let by_ms = correction.by_ms.saturating_add(later_ms);
        summed.push(SlowPeriod { since, correction: Step { to, by_ms } });
    }
    summed.into_iter()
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
    /// Since when the time has run without a step, and so with the same error.
    pub steady_since: WallTime,
    /// Oldest first. Unlike `steps`, these leave out ordinary downtime: allowing for it would move every seek
    /// to a time before a restart, although no clock was wrong.
    pub slow_periods: Vec<SlowPeriod>,
}

impl History {
    /// The milliseconds that have certainly passed since `at`. Zero if `at` is in the future.
    pub fn age_ms(&self, at: WallTime, now: WallTime) -> u64 {
        let shift = |at: u64, step: &Step| at.saturating_add(step.by_ms).min(step.to.0).max(at);
        now.0.saturating_sub(self.steps.iter().fold(at.0, shift))
    }

    /// Compares the first time of this process with the last one of its predecessor.
    pub(super) fn resume(&mut self, now: WallTime, is_alone: bool) {
        if self.last == WallTime(0) {
            self.steady_since = now;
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
            self.end_slow_period(Step { to: now, by_ms: gap_ms });
        }
    }

    pub(super) fn step(&mut self, from: WallTime, to: WallTime) {
        self.shift_ages(from, to);
        if to > from {
            return self.end_slow_period(Step { to, by_ms: to.0 - from.0 });
        }
        // Steps into what is now the future corrected nothing.
        let undone = self.slow_periods.extract_if(.., |period| period.correction.to > to);
        self.steady_since = undone.map(|period| period.since).fold(to, WallTime::min);
    }

    fn end_slow_period(&mut self, correction: Step) {
        let since = std::mem::replace(&mut self.steady_since, correction.to);
        self.slow_periods.push(SlowPeriod { since, correction });
        if self.slow_periods.len() > SLOW_PERIODS_MAX {
            self.merge_oldest_slow_periods();
        }
    }

    /// Replaces three periods with two that each span them all. The largest error bounds the earliest date that
    /// a seek must consider, and the smallest error the latest.
    fn merge_oldest_slow_periods(&mut self) {
        let oldest = self.slow_periods.remove(0);
        let mut since = oldest.since;
        let mut to = oldest.correction.to;
        let mut smallest_ms = oldest.correction.by_ms;
        let mut largest_ms = oldest.correction.by_ms;
        for period in &self.slow_periods[..2] {
            since = since.min(period.since);
            to = to.max(period.correction.to);
            smallest_ms = smallest_ms.min(period.correction.by_ms);
            largest_ms = largest_ms.max(period.correction.by_ms);
        }
        self.slow_periods[0] = SlowPeriod { since, correction: Step { to, by_ms: largest_ms } };
        self.slow_periods[1] = SlowPeriod { since, correction: Step { to, by_ms: smallest_ms } };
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
