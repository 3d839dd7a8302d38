//! Thins out the retries that hooks report, for a log.

use super::clock::Clock;
use crate::ProducerEvent;
use crate::backoff::Causes;

/// Passes each cause of retries or delays when it appears and then once a minute, and the recovery.
pub struct RetryFilter {
    causes: Causes,
    throttle_logged_at: Option<types::Instant>,
    clock: Clock,
}

impl Default for RetryFilter {
    fn default() -> Self {
        Self { causes: Causes::default(), throttle_logged_at: None, clock: Clock::start() }
    }
}

impl RetryFilter {
    /// Records the event, and returns whether to log it.
    pub fn is_news(&mut self, event: &ProducerEvent) -> bool {
        match event {
            ProducerEvent::Retrying(error) => self.causes.is_news(error, self.clock.now()),
            ProducerEvent::Recovered => self.causes.end(),
            ProducerEvent::Throttled { .. } => {
                let now = self.clock.now();
                let is_due =
                    self.throttle_logged_at.is_none_or(|at| now.since(at) >= Causes::REMINDER_INTERVAL);
                if is_due {
                    self.throttle_logged_at = Some(now);
                }
                is_due
            }
        }
    }
}
