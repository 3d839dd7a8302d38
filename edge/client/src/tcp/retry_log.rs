//! Thins out the retries that hooks report, for a log.

use super::clock::Clock;
use crate::ProducerEvent;
use crate::backoff::Causes;

/// Passes each cause of retries when it appears and then once a minute, and the recovery.
pub struct RetryFilter {
    causes: Causes,
    clock: Clock,
}

impl Default for RetryFilter {
    fn default() -> Self {
        Self { causes: Causes::default(), clock: Clock::start() }
    }
}

impl RetryFilter {
    /// Records the event, and returns whether to log it.
    pub fn is_news(&mut self, event: &ProducerEvent) -> bool {
        match event {
            ProducerEvent::Retrying(error) => self.causes.is_news(error, self.clock.now()),
            ProducerEvent::Recovered => self.causes.end(),
        }
    }
}
