//! The rules of a record's time.
//!
//! - `QUEUE-EARLY`: no record is locked or delivered before its time, and one with an invalid time never is.
//! - `QUEUE-BACKOFF`: the next delivery of a record waits for the group's backoff.
//!
//! That a due record is delivered is part of `QUEUE-LIVENESS` and `QUEUE-FREE-KEY`.

use metadata::vnode::DeadCause;

use super::{Case, Checked};
use crate::invariants::ensure;

/// When a group may deliver a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    At(u64),
    /// It dies of its header.
    Never(DeadCause),
}

impl Case<'_> {
    pub(super) fn check_time(&self) -> Checked {
        let due = self.due;
        let is_due = |time| matches!(due, Due::At(at) if at <= time);
        for delivery in &self.story.deliveries {
            ensure(is_due(delivery.received_at), "QUEUE-EARLY", || format!("{delivery:?} precedes {due:?}"))?;
        }
        for lock in &self.story.locks {
            ensure(is_due(lock.from), "QUEUE-EARLY", || format!("{lock:?} precedes {due:?}"))?;
        }
        Ok(())
    }

    pub(super) fn check_backoff(&self) -> Checked {
        for [first, second] in self.story.deliveries.array_windows() {
            let is_retry =
                second.count > first.count && !self.story.is_reset_since(*first, second.received_at);
            let has_waited = first.asked_at + self.rules.backoff_min <= second.received_at;
            ensure(has_waited || !is_retry, "QUEUE-BACKOFF", || format!("{second:?} follows {first:?}"))?;
        }
        Ok(())
    }
}
