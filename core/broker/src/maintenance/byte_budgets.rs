//! Size limits that span ranges: one per topic, and one for what each node stores.
//!
//! A budget keeps the most recently sealed segments that fit. A sweep first measures, then expires what is
//! older. Every vnode leader measures all vnodes, so they agree on a node's cutoff without coordinating. The
//! cutoff depends only on the segments that stay, so one leader's deletions never make another delete more.

use metadata::vnode::{Segment, Vnode};
use types::collections::SortedMap;
use types::{NodeId, Offset, RangeId, SegmentId, SegmentSeq, TopicId, WallTime};

use crate::metadata::retention_rules::Limits;

/// Orders segments by seal time. On a tie, ancestors and earlier segments come first.
type SealOrder = (WallTime, SegmentId);

#[derive(Debug, Default)]
struct Budget {
    limit: u64,
    kept: SortedMap<SealOrder, u64>,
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
    topics: SortedMap<TopicId, Budget>,
    nodes: SortedMap<NodeId, Budget>,
    search: Option<Search>,
    /// The range, end and seal time of the segment that was measured last.
    previous: Option<(RangeId, Offset, WallTime)>,
}

/// The search for the last evicted segment of one range.
#[derive(Clone, Copy, Debug)]
struct Search {
    limits: Limits,
    next: SegmentId,
    newest: Option<WallTime>,
    /// The segments numbered below this must go.
    evicted_end: SegmentSeq,
    /// Changes with each swap, which can move newer records below `evicted_end`.
    swaps: Option<(u32, Option<SegmentSeq>)>,
}

impl Budgets {
    pub(super) fn measure(&mut self, id: SegmentId, segment: &Segment, limits: Limits) {
        let Some((at, end)) = segment.sealed_at().zip(segment.end()) else { return };
        let previous = self.previous.filter(|(range, ..)| *range == id.range);
        // A swap between two steps of the scan shows the same records again, under new ids.
        if previous.is_some_and(|(_, end, _)| segment.start < end) {
            return;
        }
        self.previous = Some((id.range, end, at));
        // A folded row counts with its earliest time, so that its old segments displace no newer ones.
        let at = if segment.is_folded() { at.min(previous.map_or(segment.opened_at, |it| it.2)) } else { at };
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

    pub(super) fn exceeds_topic_limit(&self, id: SegmentId, sealed_at: WallTime) -> bool {
        self.topics.get(&id.range.topic).is_some_and(|budget| budget.evicts((sealed_at, id)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.nodes.is_empty()
    }

    /// The number below which a range's segments must go, or `None` if that takes another call, each of which
    /// visits `max` segments. A range has no holes, so an evicted segment takes its predecessors with it.
    pub(super) fn evicted_end(
        &mut self,
        vnode: &Vnode,
        range: RangeId,
        limits: Limits,
        max: usize,
    ) -> Option<SegmentSeq> {
        let next = SegmentId { range, seq: SegmentSeq(0) };
        if limits == Limits::default() {
            return Some(next.seq);
        }
        self.search.take_if(|search| (search.next.range, search.limits) != (range, limits));
        let swaps = vnode.range(range).map(|row| (row.compaction().revision, row.compaction().staged));
        self.search.take_if(|search| search.swaps != swaps);
        let search =
            self.search.get_or_insert(Search { limits, next, newest: None, evicted_end: next.seq, swaps });
        let is_evicted = |(id, segment): &(SegmentId, &Segment)| {
            let topic = self.topics.get(&id.range.topic).zip(limits.topic);
            let nodes = segment.replicas.iter().filter_map(|node| self.nodes.get(node).zip(limits.node));
            // A measurement is void if the policy has changed since.
            let mut budgets = nodes.chain(topic).filter(|(budget, limit)| budget.limit == *limit);
            // The cutoff may lie inside a folded row.
            let last = if segment.is_folded() { SegmentId { seq: id.seq.next(), ..*id } } else { *id };
            segment.sealed_at().is_some_and(|at| budgets.any(|(budget, _)| budget.evicts((at, last))))
        };
        // A segment that a slow clock dated early must not take newer-looking predecessors with it.
        let mut sealed = vnode.segments_of_from(search.next).filter(|(_, segment)| !segment.is_active());
        for entry @ (id, segment) in sealed.by_ref().take(max) {
            let follows_evicted = search.evicted_end == search.next.seq;
            search.next.seq = id.seq.next();
            search.newest = search.newest.max(segment.sealed_at());
            if is_evicted(&entry) && (follows_evicted || segment.sealed_at() == search.newest) {
                search.evicted_end = search.next.seq;
            }
        }
        sealed.next().is_none().then_some(search.evicted_end)
    }
}
