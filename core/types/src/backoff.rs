//! Exponential backoff. The caller counts the attempts and does the waiting.

use std::time::Duration;

use crate::Rng;

/// A retry delay that starts at `initial` and doubles up to `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub initial: Duration,
    pub max: Duration,
}

impl Backoff {
    /// The delay before the next retry, given how many `retries` came before it.
    #[must_use]
    pub fn delay(self, retries: u32) -> Duration {
        self.initial.saturating_mul(2u32.saturating_pow(retries)).min(self.max)
    }

    /// A random time between half of [`delay`](Self::delay) and all of it, so that callers that failed
    /// together do not retry together.
    pub fn jittered(self, retries: u32, rng: &mut Rng) -> Duration {
        let ceiling = self.delay(retries);
        let half_ms = u64::try_from(ceiling.as_millis() / 2).unwrap_or(u64::MAX);
        ceiling - Duration::from_millis(rng.u64() % half_ms.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_cap_and_jitter_stays_in_its_upper_half() {
        let backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };
        let mut rng = Rng::new(0);
        for (retries, ceiling) in [(0, 100), (1, 200), (5, 3200), (6, 5000), (u32::MAX, 5000)] {
            assert_eq!(backoff.delay(retries).as_millis(), ceiling);
            let delays: Vec<_> = (0..200).map(|_| backoff.jittered(retries, &mut rng).as_millis()).collect();
            assert!(delays.iter().all(|delay| (ceiling / 2 + 1..=ceiling).contains(delay)));
            assert!(delays.iter().any(|delay| *delay != delays[0]));
        }
    }
}
