//! Retry delays. The caller does the sleeping, and the jitter comes from a seed, so this module is
//! deterministic.

use std::time::Duration;

use types::Instant;
use wire::{Reason, Retry};

use crate::Error;

/// Fixed delay before retrying a request that failed with `migrating` or `not_owner`.
pub const ROUTING_RETRY_DELAY: Duration = Duration::from_millis(200);
const DELAYS: types::Backoff =
    types::Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };

/// Exponential backoff with jitter.
///
/// The ceiling doubles on each attempt, and the delay is drawn from its upper half. This keeps clients that
/// lost the same broker from reconnecting simultaneously.
#[derive(Clone, Debug)]
pub struct Backoff {
    rng: types::Rng,
    retries: u32,
}

impl Backoff {
    /// Creates a backoff whose sequence of delays is determined by `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { rng: types::Rng::new(seed), retries: 0 }
    }

    /// Returns the next delay: 51 to 100 ms on the first attempt, growing to at most 5 s.
    pub fn next_delay(&mut self) -> Duration {
        self.retries = self.retries.saturating_add(1);
        DELAYS.jittered(self.retries - 1, &mut self.rng)
    }

    /// Returns to the initial delay. Call this after a success.
    pub fn reset(&mut self) {
        self.retries = 0;
    }

    /// Returns the delay before automatically retrying a request refused with `reason`, or `None` if the
    /// caller must decide. Only `migrating`, `not_owner`, `session_expired` and `overloaded` are retried:
    /// they are transient and unambiguous.
    pub fn retry_delay(&mut self, reason: Reason) -> Option<Duration> {
        match reason.retry() {
            Retry::Soon
                if matches!(reason, Reason::Migrating | Reason::NotOwner | Reason::SessionExpired) =>
            {
                Some(ROUTING_RETRY_DELAY)
            }
            Retry::BackOff if reason == Reason::Overloaded => Some(self.next_delay()),
            Retry::Soon | Retry::BackOff | Retry::AfterChange | Retry::Never => None,
        }
    }
}

/// Decides which failures of an outage to report: each cause when it appears, and then once a minute. The first
/// is often just a closed connection, and only a later one tells why the client cannot come back.
#[derive(Debug, Default)]
pub struct Causes {
    reported: Vec<(String, Instant)>,
}

impl Causes {
    pub(crate) const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
    const REPORTED_MAX: usize = 8;

    /// Records a failure, and returns whether to report it.
    pub fn is_news(&mut self, error: &Error, now: Instant) -> bool {
        self.reported.retain(|(_, at)| now.since(*at) < Self::REMINDER_INTERVAL);
        let cause = error.to_string();
        let is_news =
            self.reported.len() < Self::REPORTED_MAX && self.reported.iter().all(|it| it.0 != cause);
        self.reported.extend(is_news.then_some((cause, now)));
        is_news
    }

    /// Whether a failure was reported, and the outage has not ended.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        !self.reported.is_empty()
    }

    /// Ends the outage. Returns whether there was one.
    pub fn end(&mut self) -> bool {
        std::mem::take(self).is_outage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_reported_when_it_appears_and_once_a_minute() {
        let mut causes = Causes::default();
        let reported = (0..130).filter(|&second| {
            let error = if second < 3 { Error::Closed } else { Error::TimedOut };
            causes.is_news(&error, Instant(0).plus(Duration::from_secs(second)))
        });
        assert_eq!(Vec::from_iter(reported), [0, 3, 63, 123]);
        assert_eq!([causes.end(), causes.end()], [true, false]);
    }

    #[test]
    fn delays_grow_to_the_cap_with_jitter() {
        for seed in 0..50 {
            let mut backoff = Backoff::new(seed);
            for ceiling in [100, 200, 400, 800, 1600, 3200, 5000, 5000] {
                let delay = backoff.next_delay().as_millis();
                assert!(delay > ceiling / 2 && delay <= ceiling, "{delay} of {ceiling}");
            }
            backoff.reset();
            assert!(backoff.next_delay().as_millis() <= 100);
        }
    }

    #[test]
    fn delays_are_determined_by_the_seed() {
        let series = |seed| {
            let mut backoff = Backoff::new(seed);
            (0..8).map(|_| backoff.next_delay()).collect::<Vec<_>>()
        };
        assert_eq!(series(7), series(7));
        assert_ne!(series(7), series(8));
    }

    #[test]
    fn only_transient_errors_without_effect_are_retried() {
        let retried: Vec<&str> = Reason::ALL
            .iter()
            .filter(|reason| Backoff::new(1).retry_delay(**reason).is_some())
            .map(|reason| reason.as_str())
            .collect();
        assert_eq!(retried, ["migrating", "not_owner", "overloaded", "session_expired"]);
    }
}
