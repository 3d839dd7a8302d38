//! Counts and logs the entries that full tables refuse.

use std::time::Duration;

use types::Instant;

/// Clients retry a refusal, so each table logs only this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The refusals of one table since startup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refusals {
    total: u64,
    suppressed: u64,
    logged_at: Option<Instant>,
}

impl Refusals {
    /// Counts a refusal. If it is due to be logged, returns how many have been suppressed since the last line.
    pub(super) fn count(&mut self, now: Instant) -> Option<u64> {
        self.total += 1;
        if self.logged_at.is_some_and(|at| now.since(at) < LOG_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }

    pub(super) fn total(self) -> u64 {
        self.total
    }
}
