//! Paces a stream consumer's retries, and reports the start and the end of each outage once.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wire::Reason;

use super::Shared;
use crate::backoff::Backoff;
use crate::{Error, Event, RetryState};

pub(super) struct Outage {
    timeout: Duration,
    backoff: Backoff,
    since: Option<Instant>,
    is_reported: bool,
}

impl Outage {
    pub(super) fn new(timeout: Duration, seed: u64) -> Self {
        Self { timeout, backoff: Backoff::new(seed), since: None, is_reported: false }
    }

    /// The delay before the next attempt, or `None` if the error is permanent or the timeout has passed.
    pub(super) fn retry_delay(&mut self, error: &Error) -> Option<Duration> {
        let has_time = self.since.get_or_insert_with(Instant::now).elapsed() < self.timeout;
        RetryState::default().retry_delay(error, Duration::MAX, &mut self.backoff).filter(|_| has_time)
    }

    /// Reports the outage and sleeps until the next attempt, or returns the error if there is none.
    pub(super) async fn wait(&mut self, error: Error, shared: &Shared) -> Result<(), Error> {
        let Some(delay) = self.retry_delay(&error) else { return Err(error) };
        // Logging in with the next token is routine.
        if error.reason() != Some(Reason::SessionExpired) && !std::mem::replace(&mut self.is_reported, true) {
            shared.inbox().report(Event::Reconnecting(error));
        }
        sleep(delay).await;
        Ok(())
    }

    /// Call whenever the broker has served the consumer.
    pub(super) fn end(&mut self, shared: &Shared) {
        self.since = None;
        self.backoff.reset();
        if std::mem::take(&mut self.is_reported) {
            shared.inbox().report(Event::Reconnected);
        }
    }
}
