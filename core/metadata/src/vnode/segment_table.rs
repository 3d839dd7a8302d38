//! The segment table and its indexes.
//!
//! Each range's segments are one shared value, so copying or removing a topic does not visit them.

use std::collections::VecDeque;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::sync::Arc;

use bytes::BytesMut;
use imbl::{OrdMap, OrdSet};
use types::codec::{Reader, Writer};
use types::collections::SortedMap;
use types::{NodeId, Offset, RangeId, SegmentId, SegmentSeq, TopicId};

use super::range::id_bounds;
use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Holders, Removed, Segment};
use crate::machine::Version;
use crate::sections::Error;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Segments {
    /// Has an entry for exactly the ranges that have segments.
    by_range: OrdMap<RangeId, RangeSegments>,
    active: OrdSet<SegmentId>,
    /// The segments that lost offsets follow.
    before_gaps: OrdSet<SegmentId>,
    totals: TotalsByTopic,
    /// Has an entry for exactly the nodes in some replica set.
    by_node: SortedMap<NodeId, TotalsByTopic>,
    /// The XOR of the digests of the ranges' holders.
    pub(super) holders_digest: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RangeSegments {
    /// A tree node has room for many values, so rows are boxed to keep short ranges small.
    rows: OrdMap<SegmentSeq, Arc<Segment>>,
    /// Lookup by offset needs an index, because deleting empty segments leaves gaps in the numbering.
    by_start: OrdSet<(Offset, SegmentSeq)>,
    totals: Totals,
    holders: Arc<Holders>,
}

/// Running totals over segments, so that monitoring need not visit them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) count: usize,
    pub(super) active: usize,
    /// Proposed sizes are not validated, so their sum could overflow a `u64`.
    pub(super) sealed_bytes: u128,
    /// The rows that have a `remote`.
    pub(super) remote: usize,
    pub(super) remote_bytes: u128,
    /// The sealed bytes that have replicas.
    pub(super) local_bytes: u128,
}

impl Totals {
    fn of(segment: &Segment) -> Self {
        let sealed_bytes = segment.sealed_bytes().into();
        let is_remote = segment.remote.is_some();
        Self {
            count: 1,
            active: segment.is_active().into(),
            sealed_bytes,
            remote: is_remote.into(),
            remote_bytes: if is_remote { sealed_bytes } else { 0 },
            local_bytes: if segment.is_evicted() { 0 } else { sealed_bytes },
        }
    }

    fn add(&mut self, change: Self) {
        self.count += change.count;
        self.active += change.active;
        self.sealed_bytes += change.sealed_bytes;
        self.remote += change.remote;
        self.remote_bytes += change.remote_bytes;
        self.local_bytes += change.local_bytes;
    }

    fn subtract(&mut self, change: Self) {
        self.count -= change.count;
        self.active -= change.active;
        self.sealed_bytes -= change.sealed_bytes;
        self.remote -= change.remote;
        self.remote_bytes -= change.remote_bytes;
        self.local_bytes -= change.local_bytes;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TotalsByTopic {
    sum: Totals,
    /// No entry is zero.
    topics: OrdMap<TopicId, Totals>,
}

impl TotalsByTopic {
    fn add(&mut self, topic: TopicId, change: Totals) {
        self.sum.add(change);
        self.topics.entry(topic).or_default().add(change);
    }

    fn subtract(&mut self, topic: TopicId, change: Totals) {
        self.sum.subtract(change);
        self.topics[&topic].subtract(change);
        if self.topics[&topic].count == 0 {
            self.topics.remove(&topic);
        }
    }

    fn remove(&mut self, topic: TopicId) {
        if let Some(&totals) = self.topics.get(&topic) {
            self.subtract(topic, totals);
        }
    }
}

impl RangeSegments {
    fn iter(
        &self,
        range: RangeId,
        from: Bound<SegmentSeq>,
    ) -> impl DoubleEndedIterator<Item = (SegmentId, &Segment)> {
        self.rows.range((from, Unbounded)).map(move |(seq, row)| (SegmentId { range, seq: *seq }, &**row))
    }

    fn last(&self, range: RangeId) -> Option<(SegmentId, &Segment)> {
        self.rows.get_max().map(|(seq, row)| (SegmentId { range, seq: *seq }, &**row))
    }

    /// Only the last segment can be active.
    fn active(&self, range: RangeId) -> Option<(SegmentId, &Segment)> {
        self.last(range).filter(|(_, segment)| segment.is_active())
    }

    fn remove(&mut self, seq: SegmentSeq) -> Option<Segment> {
        let segment = Arc::unwrap_or_clone(self.rows.remove(&seq)?);
        self.by_start.remove(&(segment.start, seq));
        self.totals.subtract(Totals::of(&segment));
        Some(segment)
    }
}

impl Segments {
    pub(super) fn get(&self, id: SegmentId) -> Option<&Segment> {
        self.by_range.get(&id.range)?.rows.get(&id.seq).map(Arc::as_ref)
    }

    /// Sorted by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.after(None)
    }

    /// The segments with an id greater than `after`, sorted by id.
    pub(super) fn after(&self, after: Option<SegmentId>) -> impl Iterator<Item = (SegmentId, &Segment)> {
        let rest = after.into_iter().flat_map(|id| self.of_range_from(id.range, Excluded(id.seq)));
        let later = self.by_range.range((after.map_or(Unbounded, |id| Excluded(id.range)), Unbounded));
        rest.chain(later.flat_map(|(range, segments)| segments.iter(*range, Unbounded)))
    }

    /// The topic's lowest range that has an active segment.
    pub(super) fn oldest_open_range(&self, topic: TopicId) -> Option<RangeId> {
        let first = SegmentId { range: RangeId { topic, seq: types::RangeSeq(0) }, seq: SegmentSeq(0) };
        self.active.range(first..).next().map(|id| id.range).filter(|range| range.topic == topic)
    }

    /// The active segments with an id greater than `after`, sorted by id.
    pub(super) fn active_after(
        &self,
        after: Option<SegmentId>,
    ) -> impl Iterator<Item = (SegmentId, &Segment)> {
        let ids = self.active.range((after.map_or(Unbounded, Excluded), Unbounded));
        ids.map(|id| (*id, self.get(*id).expect("an indexed segment exists")))
    }

    /// The lost offsets between segments, sorted.
    pub(super) fn gaps(&self) -> impl Iterator<Item = (RangeId, std::ops::Range<Offset>)> {
        self.before_gaps.iter().map(|id| self.gap_after(*id))
    }

    /// Like [`gaps`](Self::gaps), for one topic.
    pub(super) fn gaps_of(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, std::ops::Range<Offset>)> {
        self.before_gaps_of(topic).map(|id| self.gap_after(id))
    }

    fn before_gaps_of(&self, topic: TopicId) -> impl Iterator<Item = SegmentId> {
        let first = SegmentId { range: RangeId { topic, seq: types::RangeSeq(0) }, seq: SegmentSeq(0) };
        self.before_gaps.range(first..).copied().take_while(move |id| id.range.topic == topic)
    }

    fn gap_after(&self, id: SegmentId) -> (RangeId, std::ops::Range<Offset>) {
        let segment = self.get(id).expect("an indexed segment exists");
        let end = segment.end().expect("only a seal loses offsets");
        (id.range, end..end.plus(segment.lost()))
    }

    pub(super) fn len(&self) -> usize {
        self.totals.sum.count
    }

    /// Sorted by segment number, which is also offset order.
    pub(super) fn of_range(&self, range: RangeId) -> impl DoubleEndedIterator<Item = (SegmentId, &Segment)> {
        self.of_range_from(range, Unbounded)
    }

    pub(super) fn of_range_from(
        &self,
        range: RangeId,
        from: Bound<SegmentSeq>,
    ) -> impl DoubleEndedIterator<Item = (SegmentId, &Segment)> {
        self.by_range.get(&range).into_iter().flat_map(move |segments| segments.iter(range, from))
    }

    /// Every reply to a Kafka client needs this, and an iterator would allocate.
    pub(super) fn first(&self, range: RangeId) -> Option<&Segment> {
        self.by_range.get(&range)?.rows.get_min().map(|(_, row)| &**row)
    }

    pub(super) fn active(&self, range: RangeId) -> Option<(SegmentId, &Segment)> {
        self.by_range.get(&range)?.active(range)
    }

    /// The segment that contains `offset`, or the first non-empty one after it.
    pub(super) fn at_or_after(&self, range: RangeId, offset: Offset) -> Option<(SegmentId, &Segment)> {
        let segments = self.by_range.get(&range)?;
        let has_records = |(_, segment): &(SegmentId, &Segment)| {
            segment.end().is_none_or(|end| end > offset.max(segment.start))
        };
        // Most readers are in the last segment, which needs no search.
        if let Some(last) = segments.last(range).filter(|(_, last)| last.start <= offset) {
            return Some(last).filter(has_records);
        }
        // Only the last segment starting at or before `offset` can contain it. Earlier ones with the same
        // start are empty.
        let before = segments.by_start.get_prev(&(offset, SegmentSeq(u64::MAX)));
        segments.iter(range, before.map_or(Unbounded, |(_, seq)| Bound::Included(*seq))).find(has_records)
    }

    pub(super) fn totals(&self, topic: TopicId) -> Totals {
        self.totals.topics.get(&topic).copied().unwrap_or_default()
    }

    pub(super) fn node_totals(&self) -> impl Iterator<Item = (NodeId, Totals)> {
        self.by_node.iter().map(|(node, totals)| (*node, totals.sum))
    }

    pub(super) fn totals_on(&self, node: NodeId, topic: TopicId) -> Option<&Totals> {
        self.by_node.get(&node)?.topics.get(&topic)
    }

    pub(super) fn topics_on(&self, node: NodeId) -> impl Iterator<Item = TopicId> {
        self.by_node.get(&node).into_iter().flat_map(|totals| totals.topics.keys().copied())
    }

    pub(super) fn has_topic_on(&self, topic: TopicId, node: NodeId) -> bool {
        self.by_node.get(&node).is_some_and(|totals| totals.topics.contains_key(&topic))
    }

    pub(super) fn range_totals(&self, range: RangeId) -> Totals {
        self.by_range.get(&range).map(|segments| segments.totals).unwrap_or_default()
    }

    pub(super) fn holders(&self, range: RangeId) -> Option<&Holders> {
        self.by_range.get(&range).map(|segments| &*segments.holders)
    }

    pub(super) fn sum(&self) -> Totals {
        self.totals.sum
    }

    /// Adds or replaces a segment.
    pub(super) fn insert(&mut self, id: SegmentId, segment: Segment) {
        self.remove(id);
        self.totals.add(id.range.topic, Totals::of(&segment));
        for node in &segment.replicas {
            self.by_node.entry(*node).or_default().add(id.range.topic, Totals::of(&segment));
        }
        self.active.extend(segment.is_active().then_some(id));
        self.before_gaps.extend((segment.lost() > 0).then_some(id));
        let segments = self.by_range.entry(id.range).or_default();
        segments.totals.add(Totals::of(&segment));
        let before = segments.holders.digest();
        Arc::make_mut(&mut segments.holders).add(id.range, &segment);
        self.holders_digest ^= before ^ segments.holders.digest();
        segments.by_start.insert((segment.start, id.seq));
        segments.rows.insert(id.seq, Arc::new(segment));
    }

    pub(super) fn remove(&mut self, id: SegmentId) -> Option<Segment> {
        let segments = self.by_range.get_mut(&id.range)?;
        let segment = segments.remove(id.seq)?;
        let before = segments.holders.digest();
        Arc::make_mut(&mut segments.holders).subtract(id.range, &segment);
        self.holders_digest ^= before ^ segments.holders.digest();
        if segments.rows.is_empty() {
            self.by_range.remove(&id.range);
        }
        self.active.remove(&id);
        self.before_gaps.remove(&id);
        self.totals.subtract(id.range.topic, Totals::of(&segment));
        for node in &segment.replicas {
            let totals = self.by_node.entry(*node).or_default();
            totals.subtract(id.range.topic, Totals::of(&segment));
            if totals.topics.is_empty() {
                self.by_node.remove(node);
            }
        }
        Some(segment)
    }

    /// Returns the topic's segments, merged with the sorted list of `prepared` ones.
    pub(super) fn to_removed(&self, topic: TopicId, prepared: VecDeque<Removed>) -> RemovedSegments {
        let ranges = self.by_range.range(id_bounds(topic));
        let ranges: VecDeque<_> = ranges.map(|(range, segments)| (*range, segments.clone())).collect();
        RemovedSegments { ranges, others: prepared }
    }
}

impl Table for Segments {
    const SECTION: u16 = 18;
    const SINCE: Version = Version::FIRST;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.by_range.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        let Some(totals) = from.totals.topics.get(&topic) else { return };
        self.totals.add(topic, *totals);
        self.before_gaps.extend(from.before_gaps_of(topic));
        for (node, totals) in &from.by_node {
            if let Some(totals) = totals.topics.get(&topic) {
                self.by_node.entry(*node).or_default().add(topic, *totals);
            }
        }
        for (range, segments) in from.by_range.range(id_bounds(topic)) {
            self.active.extend(segments.active(*range).map(|(id, _)| id));
            self.by_range.insert(*range, segments.clone());
            self.holders_digest ^= segments.holders.digest();
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        for (range, segments) in &self.to_removed(topic, VecDeque::new()).ranges {
            self.by_range.remove(range);
            self.holders_digest ^= segments.holders.digest();
            if let Some((id, _)) = segments.active(*range) {
                self.active.remove(&id);
            }
        }
        for id in Vec::from_iter(self.before_gaps_of(topic)) {
            self.before_gaps.remove(&id);
        }
        self.totals.remove(topic);
        self.by_node.retain(|_, totals| {
            totals.remove(topic);
            !totals.topics.is_empty()
        });
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        let ranges = self.by_range.range(id_bounds(topic));
        let rows = ranges.flat_map(|(range, segments)| segments.iter(*range, Unbounded));
        rows.map(|(id, row)| row_bytes(&id, row)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.len(), self.iter());
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        tables.decode_segments(reader)
    }
}

/// The segments of a deleted topic, sorted by id. Clones share the rows, and the last one frees them as it
/// advances.
#[derive(Clone, Debug, Default)]
pub struct RemovedSegments {
    /// None is empty.
    ranges: VecDeque<(RangeId, RangeSegments)>,
    others: VecDeque<Removed>,
}

impl Iterator for RemovedSegments {
    type Item = Removed;

    fn next(&mut self) -> Option<Removed> {
        let Some((range, segments)) = self.ranges.front_mut() else { return self.others.pop_front() };
        let segment = SegmentId { range: *range, seq: segments.rows.get_min()?.0 };
        if self.others.front().is_some_and(|other| other.segment < segment) {
            return self.others.pop_front();
        }
        let replicas = segments.remove(segment.seq)?.replicas;
        if segments.rows.is_empty() {
            self.ranges.pop_front();
        }
        Some(Removed { segment, replicas })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.ranges.iter().fold(self.others.len(), |len, (_, segments)| len + segments.rows.len());
        (len, Some(len))
    }
}

impl ExactSizeIterator for RemovedSegments {}

impl From<Vec<Removed>> for RemovedSegments {
    fn from(sorted: Vec<Removed>) -> Self {
        Self { ranges: VecDeque::new(), others: sorted.into() }
    }
}

impl PartialEq for RemovedSegments {
    fn eq(&self, other: &Self) -> bool {
        Iterator::eq(self.clone(), other.clone())
    }
}

impl Eq for RemovedSegments {}
