//! Counts which operations each crash interrupted.
//!
//! Crash safety is only demonstrated at the points where crashes occurred, so tests require minimum counts.
//! This module checks no invariant.

use std::collections::BTreeSet;

use types::{RangeId, TopicId};

use super::world::World;

/// Crash counts by interrupted operation. One crash may count in several fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CrashPoints {
    /// A topic was being created, or was new and had no acknowledged records.
    pub in_topic_creation: u64,
    /// A segment was being sealed for reaching its size or age limit.
    pub in_roll: u64,
    /// A split or merge was committed, but one of its children had no segment yet.
    pub in_split: u64,
    /// The subset of `in_split` in which the parent's segment was still active.
    pub in_handover: u64,
}

impl CrashPoints {
    pub(super) fn add(&mut self, other: Self) {
        self.in_topic_creation += other.in_topic_creation;
        self.in_roll += other.in_roll;
        self.in_split += other.in_split;
        self.in_handover += other.in_handover;
    }
}

/// Operations started during this boot.
#[derive(Debug, Default)]
pub(super) struct StartedOps {
    pub(super) topics: BTreeSet<TopicId>,
    /// Ranges that were split or merged.
    pub(super) replaced: BTreeSet<RangeId>,
}

impl World {
    /// Classifies the crash that is about to happen.
    pub(super) fn record_crash_point(&mut self) {
        let Some(process) = self.process.as_ref().filter(|process| process.ready) else { return };
        let started_ops = std::mem::take(&mut self.started_ops);
        let gauges = process.node.gauges();
        let model = &self.model;
        let current = || model.names.iter().filter_map(|name| name.current).map(|index| &model.topics[index]);
        let is_creating = model.names.iter().any(|name| !name.creating.is_empty());
        let is_new_and_empty =
            current().any(|topic| started_ops.topics.contains(&topic.id) && topic.log.required_count() == 0);
        let (mut split, mut handover) = (false, false);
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
        self.summary.crash_points.add(CrashPoints {
            in_topic_creation: (is_creating || is_new_and_empty).into(),
            in_roll: (gauges.rolling_segments > 0).into(),
            in_split: split.into(),
            in_handover: handover.into(),
        });
    }
}
