//! The rules of a group that keeps its keys in order. They compare the keys that the writers chose, never their hashes.
//!
//! - `QUEUE-ORDER`: when a lock is stored, and when a worker gets a record, all earlier records of its key are stored as
//!   finished, or have expired. That includes aborted and compacted ones. But a dead record that compaction has removed
//!   counts as finished, like one that has expired: its key can no longer be read, and it is never delivered again.
//!   A redelivered record follows the later ones, so it counts as finished if it has been so before.
//! - `QUEUE-LOCK`: nobody gets a record while an earlier holder's lock lasts, with its confirmed renewals. This is
//!   `QUEUE-HOLDER`, but no change of leader, split or lost session excuses it. Only a reset does, or a member's request
//!   to leave.
//! - `QUEUE-FREE-KEY`: once the faults have ended, a record stays undelivered only behind a dead one of its key.
//! - `QUEUE-KEY`: two records of one key are never locked at once, in the stored state or as their workers see it. That
//!   includes a record that has been removed under its lock.
//! - `QUEUE-JOB`: an application that renews in time runs no job after a later one of its key, or beside another. It
//!   counts a lock from when it has seen the record, since it cannot know how long its client has kept that.
//! - `QUEUE-HIDDEN`: a member gets no record while its application runs a job whose lock lasts. The worlds check this.

use std::ops::Range;

use super::{Case, Checked, State};
use crate::invariants::ensure;

/// When a lock was in the stored state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lock {
    pub(crate) from: u64,
    /// Exclusive. `u64::MAX` if it has not ended.
    pub(crate) until: u64,
}

impl Case<'_> {
    /// `earlier` has the same key, and a lower offset in the same partition unless one of the offsets is unknown.
    pub(crate) fn check_after(&self, earlier: &Self) -> Checked {
        self.check_order(earlier)?;
        self.check_job_order(earlier)?;
        self.check_stored_locks(earlier)?;
        self.check_key_holders(earlier)?;
        earlier.check_key_holders(self)
    }

    fn check_order(&self, earlier: &Self) -> Checked {
        if self.story.points.is_empty() || earlier.story.points.is_empty() {
            return Ok(());
        }
        let is_over_between = |from, to| {
            let may_be_removed = earlier.may_compact && earlier.removable_from <= to;
            let is_over =
                |state: State| state.is_over() || may_be_removed && matches!(state, State::Dead(..));
            let since = if earlier.story.may_reopen(0, to) { 0 } else { from };
            earlier.story.states_between(since, to).any(is_over)
        };
        for delivery in &self.story.deliveries {
            ensure(is_over_between(delivery.asked_at, delivery.received_at), "QUEUE-ORDER", || {
                format!("{delivery:?} overtakes an unfinished record")
            })?;
        }
        for lock in &self.story.locks {
            ensure(is_over_between(lock.from, lock.from), "QUEUE-ORDER", || {
                format!("{lock:?} overtakes an unfinished record")
            })?;
        }
        Ok(())
    }

    /// When applications ran the record, as far as they had reason to trust their locks.
    fn jobs(&self) -> impl Iterator<Item = Range<u64>> {
        let jobs = self.story.deliveries.iter().filter_map(|delivery| {
            let seen_at = delivery.seen_at?;
            Some(seen_at..self.held_with_credit(*delivery, seen_at - delivery.received_at))
        });
        jobs.filter(|job| !job.is_empty())
    }

    pub(super) fn check_repeated_jobs(&self) -> Checked {
        for (index, first) in self.jobs().enumerate() {
            for second in self.jobs().skip(index + 1) {
                let is_apart = first.end <= second.start || second.end <= first.start;
                ensure(is_apart, "QUEUE-JOB", || format!("it runs both during {first:?} and {second:?}"))?;
            }
        }
        Ok(())
    }

    fn check_job_order(&self, earlier: &Self) -> Checked {
        if self.story.points.is_empty() || earlier.story.points.is_empty() {
            return Ok(());
        }
        for first in earlier.jobs() {
            for second in self.jobs() {
                ensure(first.end <= second.start, "QUEUE-JOB", || {
                    format!("it runs during {second:?}, and an earlier record of its key during {first:?}")
                })?;
            }
        }
        Ok(())
    }

    fn check_stored_locks(&self, other: &Self) -> Checked {
        for first in &other.story.locks {
            for second in &self.story.locks {
                let is_apart = first.until <= second.from || second.until <= first.from;
                ensure(is_apart, "QUEUE-KEY", || format!("{first:?} and {second:?} have the same key"))?;
            }
        }
        Ok(())
    }

    fn check_key_holders(&self, other: &Self) -> Checked {
        for first in &other.story.deliveries {
            for second in &self.story.deliveries {
                ensure(!other.is_held_at(*first, self, *second), "QUEUE-KEY", || {
                    format!("{second:?} arrives while {first:?} holds its key")
                })?;
            }
        }
        Ok(())
    }
}

/// Takes the states of one key's records, oldest first. Returns the index of the one that waits only for a worker.
pub(crate) fn first_free(states: &[State]) -> Option<usize> {
    let head = states.iter().position(|state| !state.is_over())?;
    (!matches!(states[head], State::Dead(..))).then_some(head)
}
