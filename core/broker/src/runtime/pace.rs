//! Slows a periodic scan down while nothing has changed, so that its cost does not grow with what exists.
//!
//! The scan keeps its timer, and asks at each *turn* whether a pass is due. Each turn pays for a fixed number of the
//! items that the last pass visited. A small collection is therefore scanned at every turn, and a large one less often.
//!
//! Invariants:
//! - The turn after a [`Pace::wake`] runs a pass.
//! - No wait exceeds [`WAIT_MAX`], unless the interval does. So a missed change, or one that only time brings about,
//!   is late by at most that.

use std::time::Duration;

use super::InternalEvent;
use crate::api::config::Config;

const WAIT_MAX: Duration = Duration::from_secs(60);
/// Erasure begins after half of its period, and needs a few scans. Each may wait for one part in this many.
const ERASURE_PARTS: u32 = 32;

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// The items of the last pass that no turn has paid for yet.
    unpaid: usize,
    waited: Duration,
    is_woken: bool,
}

/// What one turn allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    items: usize,
    interval: Duration,
    wait_max: Duration,
}

impl Turn {
    pub(crate) fn new(config: &Config, interval: Duration) -> Self {
        let wait_max = WAIT_MAX.min(config.settings().erase_rewrite / ERASURE_PARTS);
        Self { items: config.idle_scan_items, interval, wait_max }
    }
}

impl Pace {
    /// Whether to begin a pass now.
    #[must_use]
    pub(crate) fn is_due(&mut self, turn: Turn) -> bool {
        self.unpaid = self.unpaid.saturating_sub(turn.items);
        self.waited = self.waited.saturating_add(turn.interval);
        let can_wait = self.waited.saturating_add(turn.interval) <= turn.wait_max;
        if self.unpaid > 0 && can_wait && !self.is_woken {
            return false;
        }
        *self = Self::default();
        true
    }

    pub(crate) fn count(&mut self, visited: usize) {
        self.unpaid = self.unpaid.saturating_add(visited);
    }

    /// The next pass may find work. A running one does not count, because it may be past the change.
    pub(crate) fn wake(&mut self) {
        self.is_woken = true;
    }

    pub(crate) fn on_event(&mut self, event: &InternalEvent) {
        self.is_woken |= concerns_idle_ranges(event);
    }
}

/// Whether the event can bring this node ranges, or change the rules for many, without an event for each.
pub(crate) fn concerns_idle_ranges(event: &InternalEvent) -> bool {
    use InternalEvent as E;
    matches!(
        event,
        E::BecameLeader
            | E::ClusterChanged
            | E::OwnershipChanged
            | E::SnapshotInstalled(_)
            | E::TopicCreated(_)
            | E::TopicConfigured(_)
            | E::TopicMigrated(_)
            | E::Reassigned(_)
    )
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;

    fn turns_after(items: usize, config: &Config) -> usize {
        let mut pace = Pace::default();
        pace.count(items);
        (1..100).find(|_| pace.is_due(Turn::new(config, Duration::from_secs(5)))).unwrap()
    }

    #[test]
    fn wait_grows_with_the_items_up_to_a_minute_or_a_part_of_the_erasure_period() {
        let mut config = Config::new(NodeId(1), 7);
        assert_eq!([0, 1000, 1001, 5000, 1 << 30].map(|items| turns_after(items, &config)), [1, 1, 2, 5, 12]);
        config.set("erasure.rewrite.ms", 320_000);
        assert_eq!(turns_after(1 << 30, &config), 2);
    }

    #[test]
    fn change_during_a_pass_causes_one_more() {
        let turn = Turn::new(&Config::new(NodeId(1), 7), Duration::from_secs(5));
        let mut pace = Pace::default();
        pace.wake();
        pace.count(5000);
        assert!(pace.is_due(turn));
        pace.count(5000);
        assert!(!pace.is_due(turn));
    }
}
