//! Elections that do not wait for the next tick, because the connection to whoever led has just ended.
//!
//! Producers of a lost primary wait until the vnode has a leader again, and members stand one after the other, two ticks
//! apart. So for a moment time goes faster for the groups that have no leader. Nothing rests on how long their ticks
//! are: a member that stands too early is not listened to by those who hear a leader.

use std::time::Duration;

use types::Instant;

use super::Meta;

/// Between two ticks more: longer than a vote takes to be stored and heard of, on a fair disk.
const EVERY: Duration = Duration::from_millis(25);
/// How many there are: the turns of two members, twice. Fewer than a timeout, so votes on their way are waited for.
const TICKS: u8 = 7;

/// Ticks that are left, and when the next is.
#[derive(Debug, Default)]
pub(super) struct Hurry {
    left: u8,
    at: Instant,
}

impl Hurry {
    /// A connection has ended.
    pub(super) fn begin(&mut self, now: Instant) {
        if self.left == 0 {
            *self = Self { left: TICKS, at: now.plus(EVERY) };
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        (self.left > 0).then_some(self.at)
    }
}

impl Meta {
    /// Gives the tick that is due, if one is; `true` then.
    pub(super) fn hurry(&mut self) -> bool {
        if self.hurry.next_due().is_none_or(|at| at > self.now) {
            return false;
        }
        self.hurry = Hurry { left: self.hurry.left - 1, at: self.now.plus(EVERY) };
        let (own, up) = (self.node(), &self.up);
        self.host.hurry(|node| node != own && !up.contains(&node));
        true
    }
}
