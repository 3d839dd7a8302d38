//! The ranges and topics that upkeep has yet to visit.

use types::collections::SortedMap;
use types::{RangeId, TopicId};

use crate::metadata::Catalog;
use crate::runtime::scan::{Scan, Visit};

/// Of ranges, and of topics. Beyond that, a scan of all ranges takes the place of the list.
const ENTRIES_MAX: usize = 65_536;

/// Why a range is visited. The later one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Changed,
    /// It is the upper half of a range that has just split.
    Split,
    /// It had an open segment when its primary was lost, or became slow.
    Failover,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub(super) ranges: SortedMap<RangeId, Cause>,
    pub(super) topics: SortedMap<TopicId, Sweep>,
    /// An entry did not fit.
    pub(super) has_overflowed: bool,
}

impl Backlog {
    pub(super) fn add_range(&mut self, range: RangeId, cause: Cause) {
        if self.ranges.len() >= ENTRIES_MAX {
            self.has_overflowed = true;
            return;
        }
        let known = self.ranges.entry(range).or_insert(cause);
        *known = cause.max(*known);
    }

    pub(super) fn add_topic(&mut self, topic: TopicId) {
        if self.topics.len() >= ENTRIES_MAX {
            self.has_overflowed = true;
            return;
        }
        self.topics.entry(topic).or_default().request();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.topics.is_empty() && !self.has_overflowed
    }

    pub(super) fn range_count(&self, meta: &Catalog) -> usize {
        let of_topics = self.topics.keys().map(|topic| meta.state_for(*topic).leaf_count_of(*topic));
        self.ranges.len() + of_topics.sum::<usize>()
    }
}

/// A scan that runs on request. One that is requested while it runs is finished and then repeated, so that a node that
/// flaps cannot keep it from the last ranges.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    scan: Scan<RangeId>,
    passes_left: u8,
}

impl Sweep {
    pub(super) fn request(&mut self) {
        self.passes_left = if self.scan.last().is_some() { 2 } else { 1 };
    }

    pub(super) fn is_due(&self) -> bool {
        self.passes_left > 0
    }

    /// Whether the next step begins a pass.
    pub(super) fn is_at_start(&self) -> bool {
        self.is_due() && self.scan.last().is_none()
    }

    pub(super) fn step<I: Iterator<Item = RangeId>>(
        &mut self,
        budget: &mut usize,
        ranges_after: impl FnOnce(Option<RangeId>) -> I,
        mut visit: impl FnMut(RangeId) -> Visit,
    ) {
        let items = |after| ranges_after(after).map(|range| (range, ()));
        if self.is_due() && self.scan.step(budget, items, |range, ()| visit(range)) {
            self.passes_left -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use types::RangeSeq;

    use super::*;

    fn range(seq: u64) -> RangeId {
        RangeId { topic: TopicId(1), seq: RangeSeq(seq) }
    }

    #[test]
    fn sweep_that_is_requested_while_it_runs_finishes_and_then_repeats() {
        let mut sweep = Sweep::default();
        let mut visited = Vec::new();
        for step in 0..6 {
            if step < 2 {
                sweep.request();
            }
            let ranges = |after| (0..3).map(range).filter(move |id| Some(*id) > after);
            sweep.step(&mut 2, ranges, |id| {
                visited.push(id.seq.0);
                Visit::Cost(1)
            });
        }
        assert_eq!(visited, [0, 1, 2, 0, 1, 2]);
    }

    #[test]
    fn backlog_remembers_a_failover_and_an_overflow() {
        let mut backlog = Backlog::default();
        backlog.add_range(range(0), Cause::Failover);
        for seq in 0..ENTRIES_MAX as u64 {
            backlog.add_range(range(seq), Cause::Changed);
        }
        assert_eq!(backlog.ranges[&range(0)], Cause::Failover);
        assert!(!backlog.has_overflowed);
        backlog.add_range(range(u64::MAX), Cause::Changed);
        assert!(backlog.has_overflowed);
        assert_eq!(backlog.ranges.len(), ENTRIES_MAX);
    }
}
