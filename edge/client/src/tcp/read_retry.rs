//! Repeats a request that changes nothing while the cluster fails over, if the client knows another broker.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use wire::{ApiKey, Payload};

use super::Options;
use super::clock::Clock;
use crate::Error;
use crate::consumer::Outage;

/// Enough for an election, or to leave a broker that is cut off. An operator's query must not hang for long.
const TIMEOUT: Duration = Duration::from_secs(8);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// For this long after retries did not help, a refusal is final. Otherwise a walk over all topics would wait for
/// each one of a vnode that has no quorum.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct ReadRetry {
    gave_up_at: Mutex<Option<Instant>>,
}

impl ReadRetry {
    pub(super) async fn run<F: Future<Output = Result<Payload, Error>>>(
        &self,
        options: &Options,
        attempt: impl Fn() -> F,
    ) -> Result<Payload, Error> {
        let gave_up_at = || self.gave_up_at.lock().unwrap_or_else(PoisonError::into_inner);
        let clock = Clock::start();
        let mut outage = Outage::new(options.reconnect_timeout.min(TIMEOUT), options.seed);
        loop {
            let error = match attempt().await {
                Err(error) if !options.fallback_addresses.is_empty() => error,
                result => return result,
            };
            if !error.is_connection_lost() && gave_up_at().is_some_and(|at| at.elapsed() < PAUSE) {
                return Err(error);
            }
            let Some(delay) = outage.retry_delay(&error, clock.now()) else {
                if error.is_temporary() {
                    *gave_up_at() = Some(Instant::now());
                }
                return Err(error);
            };
            (options.on_retry)(&error);
            sleep(delay.min(DELAY_MAX)).await;
        }
    }
}

/// Scans and routes are left out, because consumers and producers pace their own retries.
pub(super) fn applies_to(key: ApiKey) -> bool {
    key.only_reads() && !matches!(key, ApiKey::FetchSpan | ApiKey::Routes)
}
