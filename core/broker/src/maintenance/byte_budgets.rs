//! Size limits that span ranges: one per topic, and one for what each node stores.
//!
//! A budget keeps the most recently sealed segments that fit. A sweep first measures, then expires what is
//! older. Every vnode leader measures all vnodes, so they agree on a node's cutoff without coordinating. The
//! cutoff depends only on the segments that stay, so one leader's deletions never make another delete more.

use std::collections::BTreeMap;

use metadata::vnode::Segment;
use types::{NodeId, SegmentId, TopicId, WallTime};

use crate::metadata::retention_rules::Limits;

/// Orders segments by seal time. On a tie, ancestors and earlier segments come first.
type SealOrder = (WallTime, SegmentId);

#[derive(Debug, Default)]
struct Budget {
    limit: u64,
    kept: BTreeMap<SealOrder, u64>,
    kept_bytes: u128,
    /// The newest segment that does not fit.
    cutoff: Option<SealOrder>,
}

impl Budget {
    fn add(&mut self, order: SealOrder, bytes: u64) {
        // A migrating topic may be measured in two vnodes.
        if self.evicts(order) || self.kept.insert(order, bytes).is_some() {
            return;
        }
        self.kept_bytes += u128::from(bytes);
        while self.kept_bytes > self.limit.into()
            && let Some((oldest, bytes)) = self.kept.pop_first()
        {
            self.kept_bytes -= u128::from(bytes);
            self.cutoff = Some(oldest);
        }
    }

    fn evicts(&self, order: SealOrder) -> bool {
        Some(order) <= self.cutoff
    }
}

/// The measurements of one sweep.
#[derive(Debug, Default)]
pub(super) struct Budgets {
    topics: BTreeMap<TopicId, Budget>,
    nodes: BTreeMap<NodeId, Budget>,
}

impl Budgets {
    pub(super) fn measure(&mut self, id: SegmentId, segment: &Segment, limits: Limits) {
        let Some(at) = segment.sealed_at() else { return };
        let new = |limit| Budget { limit, ..Budget::default() };
        if let Some(limit) = limits.topic {
            self.topics.entry(id.range.topic).or_insert(new(limit)).add((at, id), segment.sealed_bytes());
        }
        if let Some(limit) = limits.node {
            for node in &segment.replicas {
                self.nodes.entry(*node).or_insert(new(limit)).add((at, id), segment.sealed_bytes());
            }
        }
    }

    /// How many of a range's segments, given in order, must go. A range has no holes, so an evicted segment
    /// takes its predecessors with it.
    pub(super) fn count_evicted(&self, segments: &[(SegmentId, &Segment)], limits: Limits) -> usize {
        let is_evicted = |(id, segment): &(SegmentId, &Segment)| {
            let topic = self.topics.get(&id.range.topic).zip(limits.topic);
            let nodes = segment.replicas.iter().filter_map(|node| self.nodes.get(node).zip(limits.node));
            // A measurement is void if the policy has changed since.
            let mut budgets = nodes.chain(topic).filter(|(budget, limit)| budget.limit == *limit);
            segment.sealed_at().is_some_and(|at| budgets.any(|(budget, _)| budget.evicts((at, *id))))
        };
        // A segment that a slow clock dated early must not take newer-looking predecessors with it.
        let (mut newest, mut count) = (None, 0);
        for (index, entry) in segments.iter().enumerate() {
            newest = newest.max(entry.1.sealed_at());
            if is_evicted(entry) && (count == index || entry.1.sealed_at() == newest) {
                count = index + 1;
            }
        }
        count
    }
}
