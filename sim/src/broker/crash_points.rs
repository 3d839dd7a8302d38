//! Counts which operations each crash interrupted.
//!
//! Crash safety is only demonstrated at the points where crashes occurred, so tests require minimum counts.
//! This module checks no invariant.

use types::collections::SortedSet;
use types::{RangeId, TopicId};

use super::world::{SimEvent, World};

/// Operations started during this boot.
#[derive(Debug, Default)]
pub(super) struct StartedOps {
    pub(super) topics: SortedSet<TopicId>,
    /// Ranges that were split or merged.
    pub(super) replaced: SortedSet<RangeId>,
}

impl World {
    /// Rolls and hand-overs take one fsync, so a crash at a random time rarely meets one.
    pub(super) fn sometimes_crash_if(&mut self, one_in: u64, condition: impl Fn(&broker::Node) -> bool) {
        if self.clock.now.is_multiple_of(one_in)
            && self.machine.process.as_ref().is_some_and(|it| condition(&it.node))
        {
            self.clock.schedule_in(0, SimEvent::Crash(self.model.boot_id));
        }
    }

    /// Classifies the crash that is about to happen.
    pub(super) fn record_crash_point(&mut self) {
        let Some(process) = self.machine.process.as_ref().filter(|process| process.ready) else { return };
        let started_ops = std::mem::take(&mut self.started_ops);
        let gauges = process.node.gauges();
        let model = &self.model;
        let current = || model.names.iter().filter_map(|name| name.current).map(|index| &model.topics[index]);
        let is_creating = model.names.iter().any(|name| !name.creating.is_empty());
        let is_new_and_empty =
            current().any(|topic| started_ops.topics.contains(&topic.id) && topic.log.required_count() == 0);
        let mut split = false;
        let mut handover = false;
        for topic in current() {
            for (number, child) in topic.ranges.leaves() {
                let parents: Vec<RangeId> =
                    child.parents.iter().map(|parent| topic.range_id(*parent)).collect();
                let replaced_this_boot = parents.iter().any(|parent| started_ops.replaced.contains(parent));
                if replaced_this_boot && !model.segments.was_ever_opened(topic.range_id(number)) {
                    split = true;
                    handover |= parents.iter().any(|parent| model.segments.active(*parent).is_some());
                }
            }
        }
        self.summary.crashes_in_topic_creation += u64::from(is_creating || is_new_and_empty);
        self.summary.crashes_in_roll += u64::from(gauges.rolling_segments > 0);
        self.summary.crashes_in_split += u64::from(split);
        self.summary.crashes_in_handover += u64::from(handover);
    }
}
