//! Limits concurrent disk work to what the disks finish well within its timeouts.
//!
//! A timeout cannot tell a hung disk from a long queue, and the recovery that it triggers lengthens the queue.
//! A burst therefore waits with its owner, where no timeout runs. No fixed limit suits all disks, so this one
//! works like TCP's slow start: it doubles with each round of fast operations.

use std::time::Duration;

const LIMIT_MIN: usize = 8;
const LIMIT_INITIAL: usize = 32;
const LIMIT_MAX: usize = 256;
const GROW_BELOW: Duration = Duration::from_millis(500);
/// Well below the five seconds that a replica has for a write.
const SHRINK_ABOVE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct ConcurrencyLimit(usize);

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self(LIMIT_INITIAL)
    }
}

impl ConcurrencyLimit {
    /// How many operations may start in addition to the `running` ones.
    pub(crate) fn free(&self, running: usize) -> usize {
        self.0.saturating_sub(running)
    }

    /// Without a backlog, a fast operation says nothing about how the disks would take a larger burst.
    pub(crate) fn on_finished(&mut self, elapsed: Duration, has_backlog: bool) {
        // A disk with a high latency is never fast, but must get over one slow round too.
        let grow_below = if self.0 < LIMIT_INITIAL { SHRINK_ABOVE } else { GROW_BELOW };
        let limit = self.0 + usize::from(elapsed < grow_below) - usize::from(elapsed > SHRINK_ABOVE);
        self.0 = limit.clamp(LIMIT_MIN, if has_backlog { LIMIT_MAX } else { LIMIT_INITIAL });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_latency_while_there_is_a_backlog() {
        let mut limit = ConcurrencyLimit::default();
        let mut round = |millis, has_backlog| {
            (0..limit.free(0)).for_each(|_| limit.on_finished(Duration::from_millis(millis), has_backlog));
            limit.free(0)
        };
        assert_eq!([1, 1000, 1, 1, 1].map(|millis| round(millis, true)), [64, 64, 128, 256, 256]);
        assert_eq!([1, 3000, 1000].map(|millis| round(millis, false)), [32, 8, 16]);
    }
}
