//! Byte-rate quotas per user.
//!
//! A transfer of any size may start while its user is less than a second ahead of the rate. Its bytes then
//! delay the next one. Nothing is ever refused.

use std::time::Duration;

use types::Instant;
use types::collections::SortedMap;

const SECOND_NANOS: u64 = 1_000_000_000;
/// How far a user may be ahead of the rate.
const BURST_NANOS: u64 = SECOND_NANOS;

/// Bytes per second for each user on one node. 0 means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ByteRates {
    pub default: u64,
    /// Replaces the default for these users.
    pub by_user: SortedMap<Box<str>, u64>,
}

/// What each user has transferred recently.
#[derive(Debug)]
pub struct Quotas {
    rates: ByteRates,
    /// When the rate will have covered all of a user's transfers, in nanoseconds.
    paid_at: SortedMap<Box<str>, u64>,
    /// The number of users at which those without a debt are removed.
    sweep_at: usize,
}

impl Quotas {
    #[must_use]
    pub fn new(rates: ByteRates) -> Self {
        Self { rates, paid_at: SortedMap::new(), sweep_at: 0 }
    }

    /// The user's bytes per second, or `None` without a limit.
    #[must_use]
    pub fn rate(&self, user: &str) -> Option<u64> {
        Some(*self.rates.by_user.get(user).unwrap_or(&self.rates.default)).filter(|rate| *rate > 0)
    }

    /// How long the user's next transfer must wait.
    #[must_use]
    pub fn delay(&self, user: &str, now: Instant) -> Duration {
        let paid_at = self.paid_at.get(user).copied().unwrap_or(0);
        Duration::from_nanos(paid_at.saturating_sub(nanos(now)).saturating_sub(BURST_NANOS))
    }

    /// Counts a transfer.
    pub fn record(&mut self, user: &str, bytes: usize, now: Instant) {
        let Some(rate) = self.rate(user) else { return };
        let now = nanos(now);
        let cost = (bytes as u64).saturating_mul(SECOND_NANOS) / rate;
        if let Some(paid_at) = self.paid_at.get_mut(user) {
            *paid_at = now.max(*paid_at).saturating_add(cost);
            return;
        }
        if self.paid_at.len() >= self.sweep_at {
            self.paid_at.retain(|_, paid_at| *paid_at > now);
            self.sweep_at = 2 * self.paid_at.len();
        }
        self.paid_at.insert(user.into(), now.saturating_add(cost));
    }
}

fn nanos(at: Instant) -> u64 {
    at.0.saturating_mul(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_beyond_one_second_delay_their_own_user() {
        let by_user = [("fast".into(), 2000), ("free".into(), 0)].into();
        let mut quotas = Quotas::new(ByteRates { default: 1000, by_user });
        // The second round shows that idle time earns no more than the burst.
        for now in [Instant(0), Instant(60_000_000)] {
            for user in ["any", "fast", "free"].repeat(2) {
                quotas.record(user, 2000, now);
            }
            let delays = ["any", "fast", "free", "idle"].map(|user| quotas.delay(user, now).as_millis());
            assert_eq!(delays, [3000, 1000, 0, 0]);
            assert!(quotas.delay("any", now.plus(Duration::from_secs(3))).is_zero());
        }
    }
}
