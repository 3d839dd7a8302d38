//! The active segments for whose failover a request on this node waits.
//!
//! A lost node may have been the primary of thousands of idle ranges. Only the nodes that hold requests know which
//! failovers are urgent, so they tell the nodes that run them.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Codec, Instant, SegmentId};

/// A report may be lost, or miss the next leader, so it is repeated while requests wait.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// Limit on the segments that a node reports at a time, and on those that it remembers of others' reports.
pub(crate) const AWAITED_MAX: usize = 65_536;

/// Who waits, the most urgent first. One consumer can wait for all ranges of a topic, although few have records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub(crate) enum Waiter {
    Producer = 0,
    Consumer = 1,
}

#[derive(Debug, Default)]
pub(crate) struct AwaitedFailovers {
    unreported: SortedMap<SegmentId, Waiter>,
    /// All that were added since `since`.
    recent: SortedMap<SegmentId, Waiter>,
    since: Instant,
}

impl AwaitedFailovers {
    /// Returns whether this calls for a report.
    pub(crate) fn add(&mut self, now: Instant, segment: SegmentId, waiter: Waiter) -> bool {
        if now.since(self.since) >= REPEAT_AFTER {
            self.recent.clear();
            self.since = now;
        }
        let is_known = self.recent.get(&segment).is_some_and(|known| *known <= waiter);
        if is_known || self.recent.len().max(self.unreported.len()) >= AWAITED_MAX {
            return false;
        }
        self.recent.insert(segment, waiter);
        self.unreported.insert(segment, waiter);
        true
    }

    pub(crate) fn take_unreported(&mut self) -> SortedMap<SegmentId, Waiter> {
        std::mem::take(&mut self.unreported)
    }
}
