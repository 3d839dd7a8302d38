//! Retry delays. The caller does the sleeping, and the jitter comes from a seed, so this module is
//! deterministic.

use std::time::Duration;

use wire::{Reason, Retry};

/// Fixed delay before retrying a request that failed with `migrating` or `not_owner`.
pub const ROUTING_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Upper bound of the first delay.
const INITIAL_DELAY_MS: u64 = 100;
const MAX_DELAY_MS: u64 = 5000;

/// Exponential backoff with jitter.
///
/// The ceiling doubles on each attempt, and the delay is drawn from its upper half. This keeps clients that
/// lost the same broker from reconnecting simultaneously.
#[derive(Clone, Debug)]
pub struct Backoff {
    state: u64,
    ceiling_ms: u64,
}

impl Backoff {
    /// Creates a backoff whose sequence of delays is determined by `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { state: seed, ceiling_ms: INITIAL_DELAY_MS }
    }

    /// Returns the next delay: 51 to 100 ms on the first attempt, growing to at most 5 s.
    pub fn next_delay(&mut self) -> Duration {
        let ceiling = self.ceiling_ms;
        self.ceiling_ms = (ceiling * 2).min(MAX_DELAY_MS);
        let half = ceiling / 2;
        Duration::from_millis(half + 1 + self.next_random() % half)
    }

    /// Returns to the initial delay. Call this after a success.
    pub fn reset(&mut self) {
        self.ceiling_ms = INITIAL_DELAY_MS;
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

    /// SplitMix64, which accepts any seed including zero.
    fn next_random(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
