//! Paces a stream consumer's retries, and reports the causes and the end of each outage.

use std::time::Duration;

use types::Instant;
use wire::Reason;

use super::Inbox;
use crate::backoff::{Backoff, Causes};
use crate::{Error, Event};

pub struct Outage {
    timeout: Duration,
    backoff: Backoff,
    since: Option<Instant>,
    causes: Causes,
}

impl Outage {
    pub fn new(timeout: Duration, seed: u64) -> Self {
        Self { timeout, backoff: Backoff::new(seed), since: None, causes: Causes::default() }
    }

    /// The delay before the next attempt, or `None` if the error is permanent or the timeout has passed.
    pub fn retry_delay(&mut self, error: &Error, now: Instant) -> Option<Duration> {
        let has_time = now.since(*self.since.get_or_insert(now)) < self.timeout;
        let routine = error.reason().and_then(|reason| self.backoff.retry_delay(reason));
        routine.or_else(|| error.is_temporary().then(|| self.backoff.next_delay())).filter(|_| has_time)
    }

    /// Reports the outage and returns the delay before the next attempt, or the error if there is none.
    pub(crate) fn on_failure(
        &mut self,
        error: Error,
        inbox: &mut Inbox,
        now: Instant,
    ) -> Result<Duration, Error> {
        let Some(delay) = self.retry_delay(&error, now) else { return Err(error) };
        // Logging in with the next token is routine.
        if error.reason() != Some(Reason::SessionExpired) && self.causes.is_news(&error, now) {
            inbox.report(Event::Reconnecting(error));
        }
        Ok(delay)
    }

    /// Call when the consumer stops trying for a while, which must not count toward the timeout.
    pub(crate) fn suspend(&mut self) {
        self.since = None;
    }

    /// Call whenever the broker has served the consumer.
    pub(crate) fn end(&mut self, inbox: &mut Inbox) {
        self.since = None;
        self.backoff.reset();
        if self.causes.end() {
            inbox.report(Event::Reconnected);
        }
    }
}
