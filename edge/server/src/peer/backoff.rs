//! Exponential backoff with jitter for dialing, so that nodes that restart together do not dial in lockstep.

use std::time::Duration;

/// Upper bound of the first delay.
const INITIAL_DELAY: Duration = Duration::from_millis(100);
/// Upper bound of the delay after transient failures.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Upper bound of the delay after a refusal that needs operator action.
const REFUSED_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Backoff {
    rng_state: u64,
    ceiling: Duration,
}

impl Backoff {
    /// Jitter comes from the seed.
    pub(super) fn new(seed: u64) -> Self {
        Self { rng_state: seed, ceiling: INITIAL_DELAY }
    }

    /// Returns a delay in the upper half of the current ceiling, then doubles the ceiling.
    pub(super) fn next_delay(&mut self) -> Duration {
        let ceiling = self.ceiling;
        self.ceiling = (ceiling * 2).min(DELAY_MAX);
        self.jittered(ceiling)
    }

    /// Returns the delay after a permanent refusal.
    pub(super) fn refused_delay(&mut self) -> Duration {
        self.jittered(REFUSED_DELAY)
    }

    /// Resets the delay after a successful connection.
    pub(super) fn reset(&mut self) {
        self.ceiling = INITIAL_DELAY;
    }

    fn jittered(&mut self, ceiling: Duration) -> Duration {
        let half = ceiling / 2;
        let micros = u64::try_from(half.as_micros()).unwrap_or(u64::MAX).max(1);
        half + Duration::from_micros(self.next_random() % micros)
    }

    /// SplitMix64, which works with any seed.
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.rng_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_cap_and_resets() {
        let mut backoff = Backoff::new(7);
        for ceiling in [100, 200, 400, 800, 1600, 3200, 5000, 5000] {
            let delay = backoff.next_delay().as_millis();
            assert!(delay >= ceiling / 2 && delay < ceiling, "{delay} of {ceiling}");
        }
        assert!(backoff.refused_delay() >= REFUSED_DELAY / 2);
        backoff.reset();
        assert!(backoff.next_delay() < INITIAL_DELAY);
        assert_ne!(Backoff::new(1).next_delay(), Backoff::new(2).next_delay());
    }
}
