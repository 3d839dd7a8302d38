//! The partition count by which an idempotent producer routes its new requests.
//!
//! - The count changes only while no request that carries it is unresolved. So all of a key's records in its old
//!   partition are stored before the first one in its new partition.
//! - It never falls, so a broker that lags cannot send a key back to its old partition.

use std::time::Duration;

use types::Instant;

/// Routes are refreshed only while records flow. After a pause this long, the producer asks before it sends.
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct PartitionCount {
    /// 0 until the first request.
    in_use: u32,
    /// The highest count that a broker has reported.
    latest: u32,
    last_push: Instant,
    needs_confirming: bool,
}

impl PartitionCount {
    /// Takes a count from routes, which may be old.
    pub(super) fn observe(&mut self, count: u32) {
        self.latest = self.latest.max(count);
    }

    /// Takes a count that a broker has just reported.
    pub(super) fn confirm(&mut self, count: u32) {
        self.observe(count);
        self.needs_confirming = false;
    }

    pub(super) fn on_push(&mut self, may_have_grown_unseen: bool, now: Instant) {
        self.needs_confirming |= may_have_grown_unseen && now.since(self.last_push) >= PAUSE;
        self.last_push = now;
    }

    /// Whether a higher count waits for the requests in flight.
    pub(super) fn is_outdated(&self) -> bool {
        self.in_use < self.latest
    }

    /// The count for a new request, or `None` if a broker must be asked first.
    pub(super) fn for_request(&mut self, has_unresolved: bool) -> Option<u32> {
        if self.needs_confirming {
            return None;
        }
        if !has_unresolved || self.in_use == 0 {
            self.in_use = self.latest;
        }
        Some(self.in_use)
    }
}
