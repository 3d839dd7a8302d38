//! The rules of a redelivery, which makes a finished record available to one group again.
//!
//! `QUEUE-REDELIVERY`: a finished record comes back only in a group that was asked to take it again, and at most once
//! between two deaths. One that is reported as sent was unfinished at that time, so the other rules make it run again.
//! One that is reported as removed may be so.
//!
//! That a redelivery changes no topic follows from `ONCE` and INV-3, which refuse any record that no writer has sent.

use super::{Case, Checked, State, Story};
use crate::invariants::ensure;

/// A request of the operator.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Redelivery {
    pub(crate) sent_at: u64,
    /// `u64::MAX` without a definite answer.
    pub(crate) answered_at: u64,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Also of a repeat, which may be that of this very request.
    Unknown,
    Sent,
    Removed,
    Refused,
}

impl Story {
    /// Whether a redelivery may have taken effect between the two times.
    pub(super) fn may_reopen(&self, from: u64, to: u64) -> bool {
        let mut effective =
            self.redeliveries.iter().filter(|it| matches!(it.outcome, Outcome::Unknown | Outcome::Sent));
        effective.any(|it| it.sent_at <= to && from <= it.answered_at)
    }
}

impl Case<'_> {
    pub(super) fn check_redeliveries(&self) -> Checked {
        self.check_returns()?;
        for redelivery in &self.story.redeliveries {
            let may_be_gone = self.removable_from <= redelivery.answered_at;
            let mut states = self.story.states_between(redelivery.sent_at, redelivery.answered_at);
            let is_true = match redelivery.outcome {
                Outcome::Sent => may_be_gone || states.any(|state| state != State::Finished),
                Outcome::Removed => {
                    may_be_gone || states.any(|state| matches!(state, State::Expired | State::NoRow))
                }
                Outcome::Unknown | Outcome::Refused => true,
            };
            ensure(is_true, "QUEUE-REDELIVERY", || format!("no stored state bears out {redelivery:?}"))?;
        }
        Ok(())
    }

    fn check_returns(&self) -> Checked {
        let mut has_returned = false;
        for [before, after] in self.story.points.array_windows() {
            if before.epoch != after.epoch || matches!(after.state, State::Dead(..)) {
                has_returned = false;
            }
            let returns = before.epoch == after.epoch
                && before.state == State::Finished
                && matches!(after.state, State::Available(_));
            if returns {
                let is_asked_for = self.story.may_reopen(after.at, after.at);
                ensure(is_asked_for && !has_returned, "QUEUE-REDELIVERY", || {
                    format!("{after:?} follows {before:?}")
                })?;
                has_returned = true;
            }
        }
        Ok(())
    }
}
