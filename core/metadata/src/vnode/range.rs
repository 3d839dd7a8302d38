//! The range table, with indexes of each topic's leaves and each range's children. Splits and merges are in
//! `split_merge`.
//!
//! Invariants:
//! - A topic's leaves partition its keyspace.
//! - A range is a leaf if and only if it has no children. A leaf is active if and only if its topic is.
//! - The indexes match a full scan of the table and are not stored in snapshots.

use std::ops::Bound;
use std::sync::Arc;

use bytes::BytesMut;
use imbl::{OrdMap, OrdSet};
use types::codec::{Codec, Reader, Writer};
use types::collections::{SortedMap, SortedSet};
use types::{
    KeySet, KeySpan, Keyspace, NodeId, Offset, Position, RangeId, RangeSeq, SegmentSeq, TopicId, WallTime,
};

use super::Assignment;
use super::table::{Table, row_bytes};
use super::tables::Tables;
use crate::machine::{self, Version};
use crate::sections::Error;

/// A contiguous slice of a topic's keyspace with its own ordered log. The closest Kafka term is a partition.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Range {
    pub span: KeySpan,
    pub state: RangeState,
    /// The ranges that this one replaced, sorted by span: none for a root, one after a split, two after a
    /// merge. The range becomes a root when their rows are removed.
    pub parents: Vec<RangeSeq>,
    /// Number of the next segment; only grows.
    pub next_segment_seq: SegmentSeq,
    /// Exclusive end of the last sealed segment, with any lost or jumped offsets after it. Outlasts that segment.
    pub sealed_end: Offset,
    /// The records below this offset are deleted for all keys, even if a segment still holds them. It exceeds
    /// `sealed_end` only while a segment is active.
    pub start: Offset,
    /// The keys whose records have all expired, because a descendant that has these keys has lost a record.
    pub expired_keys: KeySet,
    /// The latest seal time of any deleted segment, also of a removed ancestor, or 0. No deleted record is newer.
    pub removed_until: WallTime,
    /// The number of consecutive automatic splits that led to this range. Automatic merges may undo only that
    /// many.
    pub load_splits: u8,
    /// `None` until compaction first touches the range.
    pub compaction: Option<Arc<super::Compaction>>,
    /// `None` unless the topic is or was fixed.
    pub producers: Option<super::ProducerSnapshot>,
    /// Present once an operator has chosen the nodes of this partition.
    pub assignment: Option<Arc<Assignment>>,
    /// The segment prepared to follow the active one. Always `None` if there is no active segment.
    pub prepared: Option<Box<Prepared>>,
}

/// A segment registered in advance. It has no start offset and accepts no writes until its predecessor is
/// sealed.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Prepared {
    /// The highest segment number allocated in the range.
    pub seq: SegmentSeq,
    /// The first replica is the predecessor's primary.
    #[codec(valid = super::segment::is_valid_replica_set)]
    pub replicas: Vec<NodeId>,
}

/// A range's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum RangeState {
    /// Accepts writes.
    Active = 1,
    /// A leaf that is read-only because its topic is sealed.
    Sealed = 2,
    /// Read-only because it was split or merged. It has children.
    Replaced = 3,
}

impl Range {
    pub(super) fn root(keyspace: Keyspace) -> Self {
        Self::new(keyspace.full_span(), Vec::new())
    }

    pub(super) fn new(span: KeySpan, parents: Vec<RangeSeq>) -> Self {
        Self {
            span,
            state: RangeState::Active,
            parents,
            next_segment_seq: SegmentSeq(0),
            sealed_end: Offset::ZERO,
            start: Offset::ZERO,
            expired_keys: KeySet::default(),
            removed_until: WallTime(0),
            load_splits: 0,
            compaction: None,
            producers: None,
            assignment: None,
            prepared: None,
        }
    }

    /// Whether the prepared segment, if any, has the last number, and the snapshot covers only sealed records.
    fn is_valid(&self) -> bool {
        self.prepared.as_ref().is_none_or(|next| next.seq.0.checked_add(1) == Some(self.next_segment_seq.0))
            && self.producers.as_ref().is_none_or(|snapshot| snapshot.fits(self.sealed_end))
    }

    /// Whether the range has never had a segment.
    #[must_use]
    pub fn was_never_written(&self) -> bool {
        self.next_segment_seq == SegmentSeq(0)
    }

    /// Whether the range has no children.
    #[must_use]
    pub fn is_leaf(&self) -> bool {
        match self.state {
            RangeState::Active | RangeState::Sealed => true,
            RangeState::Replaced => false,
        }
    }
}

/// The range table and its indexes. Ids sort by topic first, so listing a topic's ranges needs no index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges {
    by_id: OrdMap<RangeId, Range>,
    /// The leaves of each topic by the start of their span.
    leaves: OrdMap<TopicId, Arc<SortedMap<u64, RangeSeq>>>,
    leaf_count: usize,
    /// The replicas of prepared segments.
    prepared: OrdSet<(NodeId, RangeId)>,
    assignments: OrdMap<RangeId, Arc<Assignment>>,
    pub(super) reassignment_count: usize,
    /// The XOR of the digests of `assignments`.
    pub(super) assignments_digest: u64,
    /// Each replaced range's children, sorted by span.
    children: OrdMap<RangeId, Vec<RangeSeq>>,
}

pub(super) fn id_bounds(topic: TopicId) -> std::ops::RangeInclusive<RangeId> {
    RangeId { topic, seq: RangeSeq(0) }..=RangeId { topic, seq: RangeSeq(u64::MAX) }
}

fn prepared_replicas(id: RangeId, range: &Range) -> impl Iterator<Item = (NodeId, RangeId)> {
    range.prepared.iter().flat_map(|prepared| &prepared.replicas).map(move |node| (*node, id))
}

impl Table for Ranges {
    const SECTION: u16 = 17;
    const SINCE: Version = Version::FIRST;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (id, range) in from.of_topic(topic) {
            self.insert(id, range.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        let ids: Vec<RangeId> = self.of_topic(topic).map(|(id, _)| id).collect();
        for id in ids {
            self.set_prepared(id, None);
            self.set_assignment(id, None);
            self.by_id.remove(&id);
            self.children.remove(&id);
        }
        self.leaf_count -= self.leaves.remove(&topic).map_or(0, |leaves| leaves.len());
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.of_topic(topic).map(|(id, row)| row_bytes(&id, row)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.len(), self.iter());
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        tables.decode_ranges(reader)
    }
}

impl Ranges {
    pub(super) fn get(&self, id: RangeId) -> Option<&Range> {
        self.by_id.get(&id)
    }

    /// The caller must not change the span, parents, leaf status, assignment or prepared segment, which are indexed.
    pub(super) fn get_mut(&mut self, id: RangeId) -> Option<&mut Range> {
        self.by_id.get_mut(&id)
    }

    /// Adds a new range. Its parents and its lower sibling, if any, must already be present.
    pub(super) fn insert(&mut self, id: RangeId, range: Range) {
        if range.is_leaf() {
            let leaves = Arc::make_mut(self.leaves.entry(id.topic).or_default());
            self.leaf_count += usize::from(leaves.insert(range.span.start(), id.seq).is_none());
        }
        for seq in &range.parents {
            self.children.entry(RangeId { topic: id.topic, seq: *seq }).or_default().push(id.seq);
        }
        self.prepared.extend(prepared_replicas(id, &range));
        self.index_assignment(id, range.assignment.as_ref());
        self.by_id.insert(id, range);
    }

    pub(super) fn assignment(&self, id: RangeId) -> Option<&Assignment> {
        self.assignments.get(&id).map(|assignment| &**assignment)
    }

    pub(super) fn assignments_after(
        &self,
        after: Option<RangeId>,
    ) -> impl Iterator<Item = (RangeId, &Assignment)> {
        let rest =
            self.assignments.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        rest.map(|(id, assignment)| (*id, &**assignment))
    }

    /// The range must exist.
    pub(super) fn set_assignment(&mut self, id: RangeId, new: Option<Arc<Assignment>>) {
        self.index_assignment(id, new.as_ref());
        self.by_id[&id].assignment = new;
    }

    fn index_assignment(&mut self, id: RangeId, new: Option<&Arc<Assignment>>) {
        let digest = |assignment: &Arc<Assignment>| machine::digest(&(id, Arc::clone(assignment)).to_bytes());
        if let Some(old) = self.assignments.remove(&id) {
            self.reassignment_count -= usize::from(old.reassignment.is_some());
            self.assignments_digest ^= digest(&old);
        }
        if let Some(new) = new {
            self.reassignment_count += usize::from(new.reassignment.is_some());
            self.assignments_digest ^= digest(new);
            self.assignments.insert(id, Arc::clone(new));
        }
    }

    /// Replaces the prepared segment of an existing range, and returns the previous one.
    pub(super) fn set_prepared(&mut self, id: RangeId, next: Option<Box<Prepared>>) -> Option<Box<Prepared>> {
        let range = &mut self.by_id[&id];
        prepared_replicas(id, range).for_each(|key| _ = self.prepared.remove(&key));
        let previous = std::mem::replace(&mut range.prepared, next);
        self.prepared.extend(prepared_replicas(id, range));
        previous
    }

    /// The ranges whose prepared segment has a replica on `node`.
    pub(super) fn prepared_on(&self, node: NodeId) -> impl Iterator<Item = RangeId> {
        let from = self.prepared.range((node, RangeId { topic: TopicId(0), seq: RangeSeq(0) })..);
        from.map_while(move |(holder, range)| (*holder == node).then_some(*range))
    }

    /// Removes a replaced range. The caller must clear the `parents` of its children.
    pub(super) fn remove_retired(&mut self, id: RangeId) -> Range {
        self.children.remove(&id);
        self.by_id.remove(&id).expect("the caller looked it up")
    }

    /// Marks a leaf as replaced. The caller must add its children in the same command.
    pub(super) fn mark_replaced(&mut self, id: RangeId) {
        let range = self.by_id.get_mut(&id).expect("the caller looked it up");
        range.state = RangeState::Replaced;
        let leaves = self.leaves.get_mut(&id.topic).expect("a topic has leaves");
        Arc::make_mut(leaves).remove(&range.span.start());
        self.leaf_count -= 1;
    }

    /// Seals or reopens all leaves of a topic.
    pub(super) fn set_leaf_states(&mut self, topic: TopicId, state: RangeState) {
        for id in self.leaves(topic).map(|(id, _)| id).collect::<Vec<_>>() {
            self.by_id[&id].state = state;
        }
    }

    /// Sorted by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (RangeId, &Range)> {
        self.by_id.iter().map(|(id, range)| (*id, range))
    }

    /// The ranges with an id greater than `after`, sorted by id.
    pub(super) fn after(&self, after: Option<RangeId>) -> impl Iterator<Item = (RangeId, &Range)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id.range((from, Bound::Unbounded)).map(|(id, range)| (*id, range))
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Sorted by range number.
    pub(super) fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &Range)> {
        self.by_id.range(id_bounds(topic)).map(|(id, range)| (*id, range))
    }

    /// Sorted by span.
    pub(super) fn leaves(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &Range)> {
        let seqs = self.leaves.get(&topic).into_iter().flat_map(|leaves| leaves.values());
        seqs.map(move |seq| self.entry(RangeId { topic, seq: *seq }))
    }

    /// The topic's leaf, if it has exactly one.
    pub(super) fn only_leaf(&self, topic: TopicId) -> Option<RangeId> {
        let (_, seq) = self.leaves.get(&topic).filter(|leaves| leaves.len() == 1)?.first_key_value()?;
        Some(RangeId { topic, seq: *seq })
    }

    pub(super) fn leaf_count(&self, topic: TopicId) -> usize {
        self.leaves.get(&topic).map_or(0, |leaves| leaves.len())
    }

    pub(super) fn total_leaf_count(&self) -> usize {
        self.leaf_count
    }

    /// The leaf that covers a key position.
    pub(super) fn leaf_at(&self, topic: TopicId, position: Position) -> Option<(RangeId, &Range)> {
        let (_, seq) = self.leaves.get(&topic)?.range(..=u64::from(position.0)).next_back()?;
        Some(self.entry(RangeId { topic, seq: *seq })).filter(|(_, range)| range.span.contains(position))
    }

    pub(super) fn children(&self, id: RangeId) -> &[RangeSeq] {
        self.children.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The direct parents of a range; none for an unknown one.
    pub(super) fn parents(&self, id: RangeId) -> impl Iterator<Item = (RangeId, &Range)> {
        let seqs = self.by_id.get(&id).into_iter().flat_map(|range| &range.parents);
        seqs.map(move |seq| self.entry(RangeId { topic: id.topic, seq: *seq }))
    }

    /// Yields each ancestor once, in unspecified order. A range for which `should_expand` is false is
    /// yielded, but its parents are not visited through it.
    pub(super) fn ancestors(
        &self,
        id: RangeId,
        should_expand: impl Fn(&Range) -> bool,
    ) -> impl Iterator<Item = (RangeId, &Range)> {
        let mut seen = SortedSet::new();
        let mut stack: Vec<(RangeId, &Range)> = self.parents(id).collect();
        std::iter::from_fn(move || {
            loop {
                let (id, range) = stack.pop()?;
                if seen.insert(id) {
                    if should_expand(range) {
                        stack.extend(self.parents(id));
                    }
                    return Some((id, range));
                }
            }
        })
    }

    fn entry(&self, id: RangeId) -> (RangeId, &Range) {
        (id, self.by_id.get(&id).expect("an indexed range exists"))
    }
}
