//! Rate-limited retry messages.

use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use client::{Error, ProducerEvent, RetryFilter};
use serde_json::json;

use super::{Failure, Invocation};
use crate::print;

/// Time between messages. It doubles up to `INTERVAL_MAX` while the retries continue.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Reports the first retry immediately, and later ones at growing intervals.
#[derive(Debug, Default)]
pub(crate) struct RetryLog {
    retries: u64,
    printed_at: Option<Instant>,
    interval: Duration,
    /// Whether a lost connection was reported, and its return was not.
    is_reconnecting: bool,
}

impl RetryLog {
    /// Returns a hook for a producer.
    pub(crate) fn hook() -> impl FnMut(&ProducerEvent) + Send + 'static {
        let mut log = Self::default();
        let mut filter = RetryFilter::default();
        move |event| match event {
            ProducerEvent::Retrying(error) => log.record(error),
            ProducerEvent::Recovered if log.is_reconnecting => {
                log = Self::default();
                print::note(&"note: reconnected");
            }
            ProducerEvent::Throttled { bytes_per_second } if filter.is_news(event) => {
                if Invocation::get().json {
                    print::note(&json!({ "throttled": { "quota_bytes_per_second": bytes_per_second } }));
                } else {
                    print::note(&format_args!("note: {event}"));
                }
            }
            ProducerEvent::Recovered | ProducerEvent::Throttled { .. } => {}
        }
    }

    /// Records the retry of a login, a read-only request or a reader's start, on any connection of this process.
    pub(crate) fn record_opening(error: &Error) {
        static LOG: LazyLock<Mutex<RetryLog>> = LazyLock::new(Mutex::default);
        LOG.lock().unwrap_or_else(PoisonError::into_inner).record(error);
    }

    /// Counts a retry after `error`, and prints it if a message is due.
    pub(crate) fn record(&mut self, error: &Error) {
        if !self.count(Instant::now()) {
            return;
        }
        let invocation = Invocation::get();
        let failure = Failure::from(error);
        if invocation.json {
            let mut fields = invocation.to_json(&failure);
            fields["retries"] = self.retries.into();
            return print::note(&json!({ "retry": fields }));
        }
        let operation = invocation.describe();
        let broker = failure.broker().unwrap_or_default();
        self.is_reconnecting |= error.is_connection_lost();
        let action = if error.is_connection_lost() { ", reconnecting" } else { "" };
        print::note(&format_args!("Retry {} of {operation} at {broker}{action}: {failure}", self.retries));
    }

    /// Counts a retry and returns whether to print it.
    fn count(&mut self, now: Instant) -> bool {
        // A retry after a long silence belongs to a new outage.
        if self.printed_at.is_some_and(|at| now - at > 2 * INTERVAL_MAX) {
            *self = Self::default();
        }
        self.retries += 1;
        let due = self.printed_at.is_none_or(|at| now - at >= self.interval);
        if due {
            self.printed_at = Some(now);
            self.interval = (2 * self.interval).clamp(INTERVAL_MIN, INTERVAL_MAX);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_slow_to_one_a_minute_and_restart_with_a_new_outage() {
        let mut log = RetryLog::default();
        let start = Instant::now();
        let seconds = (0..200).chain(1000..1010);
        let printed: Vec<_> = seconds.filter(|&at| log.count(start + Duration::from_secs(at))).collect();
        assert_eq!(printed, [0, 5, 15, 35, 75, 135, 195, 1000, 1005]);
        assert_eq!(log.retries, 10);
    }
}
