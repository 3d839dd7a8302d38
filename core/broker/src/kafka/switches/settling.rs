//! Gives a connection of which the node knows nothing yet the time to announce its first batch.
//!
//! The wait is counted in timers and not in milliseconds. The driver reads its sockets between them, so it suffices
//! on a starved machine too. A client without SASL is logged in by its first request, which then waits for that login.

use std::time::Duration;

use types::Instant;

pub(super) const TURN: Duration = Duration::from_millis(2);
/// Enough to accept a connection and start its login, or to finish a login and check a topic.
const TURNS: u8 = 5;

#[derive(Debug)]
pub(super) struct Settling {
    first_turns_left: u8,
    /// The end of the first turns. A login that begins later has no earlier batch behind it.
    logins_until: Instant,
    turns_left_after_logins: u8,
}

impl Settling {
    pub(super) fn new(now: Instant) -> Self {
        Self { first_turns_left: TURNS, logins_until: now, turns_left_after_logins: 0 }
    }

    /// `oldest_login` is the arrival of the oldest one without SASL that is in progress.
    pub(super) fn take_turn(&mut self, now: Instant, oldest_login: Option<Instant>) {
        if self.first_turns_left > 0 {
            self.first_turns_left -= 1;
            self.logins_until = now;
        }
        if oldest_login.is_some_and(|arrived_at| arrived_at <= self.logins_until) {
            self.turns_left_after_logins = TURNS;
        } else {
            self.turns_left_after_logins = self.turns_left_after_logins.saturating_sub(1);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.first_turns_left == 0 && self.turns_left_after_logins == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of turns, if a login is in progress during those of `login`.
    fn length(login: std::ops::Range<u64>) -> u64 {
        let mut settling = Settling::new(Instant(0));
        let mut turn = 0;
        while !settling.is_over() {
            turn += 1;
            settling.take_turn(Instant(turn), login.contains(&turn).then_some(Instant(login.start)));
        }
        turn
    }

    #[test]
    fn wait_outlasts_only_the_logins_that_begin_in_its_first_turns() {
        assert_eq!(length(0..0), 5);
        assert_eq!(length(4..101), 105);
        assert_eq!(length(6..101), 5);
    }
}
