//! Queries on a vnode's state. Reads never go through the Raft log.

use types::{
    GroupName, KeySpan, NodeId, Offset, Position, RaftIndex, RangeId, RangeSeq, SegmentId, TopicId,
    TopicName, WallTime,
};

use super::{Life, Range, RangeState, Segment, SpanPosition, Topic, Vnode};
use crate::machine::{self, Version};

impl Vnode {
    /// Index of the last entry applied; 0 before the first.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        self.applied
    }

    /// The version that the Raft group upgraded to, if this build does not support it. No further entries are
    /// applied until the node runs a newer build.
    #[must_use]
    pub fn unsupported_version(&self) -> Option<Version> {
        self.unsupported_version
    }

    /// The effective version.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    #[must_use]
    pub fn topic_by_name(&self, name: &TopicName) -> Option<(TopicId, &Topic)> {
        let id = self.tables.topics.id_of(name)?;
        self.tables.topics.get(id).map(|topic| (id, topic))
    }

    /// The topic's row, even if it is in the trash. For repair, retention, backup and recovery.
    #[must_use]
    pub fn stored(&self, id: TopicId) -> Option<&Topic> {
        self.tables.topics.get(id)
    }

    /// The topics that clients see, sorted bytewise by name.
    pub fn topics(&self) -> impl Iterator<Item = (TopicId, &Topic)> {
        self.topics_from("")
    }

    /// Like [`Vnode::topics`], with the internal ones and then the trash. For code that moves or recovers rows.
    pub fn all_topics(&self) -> impl Iterator<Item = (TopicId, &Topic)> {
        self.tables.topics.by_name().chain(self.trash_from(None))
    }

    /// The topics that are being deleted, or are sealed but still have an active segment. Uses an index.
    pub fn closing_topics(&self) -> impl Iterator<Item = TopicId> {
        self.tables.topics.closed().filter_map(|(id, life)| {
            let is_deleting = matches!(life, Life::Deleting { .. });
            (is_deleting || self.active_segments_of(id).next().is_some()).then_some(id)
        })
    }

    /// Changes when a topic is added or removed, with the number of leaf ranges, and with an assignment. O(1).
    #[must_use]
    pub fn topics_digest(&self) -> u128 {
        self.tables.topics.id_digest.wrapping_add(self.leaf_count() as u128)
            ^ u128::from(self.tables.ranges.assignments_digest ^ self.tables.automatic.digest)
    }

    /// All topic ids, in ascending order. Faster than [`Vnode::all_topics`].
    pub fn topic_ids(&self) -> impl Iterator<Item = TopicId> {
        self.tables.topics.iter().map(|(id, _)| id)
    }

    /// The topics whose name is at least `first`, sorted bytewise. Seeks instead of scanning.
    pub fn topics_from(&self, first: &str) -> impl Iterator<Item = (TopicId, &Topic)> + use<'_> {
        self.tables.topics.by_name_from(first).filter(|(_, topic)| !topic.name.is_internal())
    }

    /// Number of topics that clients see; at most [`types::limits::TOPICS_MAX`].
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.tables.topics.live_count().saturating_sub(self.tables.topics.internal_count())
    }

    #[must_use]
    pub fn range(&self, id: RangeId) -> Option<&Range> {
        self.tables.ranges.get(id)
    }

    /// Whether each position has the span of a current or former range. Brokers divide positions at range
    /// boundaries only, so anything finer is forged.
    #[must_use]
    pub fn are_at_range_boundaries(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        let topic = self.stored(topic);
        positions.iter().all(|position| topic.is_some_and(|topic| topic.has_span(position.span)))
    }

    /// The committed positions of all topics.
    #[must_use]
    pub fn position_usage(&self) -> super::PositionUsage {
        self.tables.positions.usage()
    }

    /// How much of [`types::limits::GROUPS_PER_TOPIC_MAX`] the topic has used. Large groups count as several.
    #[must_use]
    pub fn group_load(&self, topic: TopicId) -> usize {
        self.tables.positions.group_load(topic)
    }

    /// The encoded size of the topic's positions, with the metadata of Kafka's offsets.
    #[must_use]
    pub fn position_bytes_of(&self, topic: TopicId) -> usize {
        super::table::Table::bytes_of(&self.tables.positions, topic)
    }

    /// What the topic's groups use once each has a position in every current range.
    #[must_use]
    pub fn expected_position_usage(&self, topic: TopicId) -> super::PositionUsage {
        let groups = self.tables.positions.group_count(topic);
        super::PositionUsage {
            groups,
            positions: groups * self.tables.ranges.leaf_count(topic),
            offset_bytes: 0,
        }
    }

    /// All ranges of a topic, sorted by number. Empty for an unknown topic.
    pub fn ranges_of(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &Range)> {
        self.tables.ranges.of_topic(topic)
    }

    /// The ranges of all topics with an id greater than `after`, sorted by id. `None` starts at the first.
    pub fn ranges_after(&self, after: Option<RangeId>) -> impl Iterator<Item = (RangeId, &Range)> {
        self.tables.ranges.after(after)
    }

    /// Like [`ranges_after`](Self::ranges_after), but lists only the first range of a topic that is not wanted. A scan
    /// thus pays for each topic that it passes over, and can pause there.
    pub fn wanted_ranges_after(
        &self,
        after: Option<RangeId>,
        is_wanted: fn(&Self, TopicId) -> bool,
    ) -> impl Iterator<Item = (RangeId, &Range)> {
        let mut rest = self.ranges_after(after);
        let mut last_topic = after.map(|id| id.topic);
        let mut wanted_topic = None;
        std::iter::from_fn(move || {
            let mut next = rest.next()?;
            let topic = next.0.topic;
            if last_topic == Some(topic) && wanted_topic != Some(topic) {
                if is_wanted(self, topic) {
                    wanted_topic = Some(topic);
                } else {
                    rest = self.ranges_after(Some(RangeId { topic, seq: RangeSeq(u64::MAX) }));
                    next = rest.next()?;
                }
            }
            last_topic = Some(next.0.topic);
            Some(next)
        })
    }

    /// The writable ranges, sorted by span. Empty if the topic is sealed.
    pub fn active_ranges_of(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &Range)> {
        let is_writable = self.stored(topic).is_some_and(|topic| topic.life.accepts_appends());
        is_writable.then(|| self.leaf_ranges_of(topic)).into_iter().flatten()
    }

    /// The topic's only writable range. `None` if it has several or is sealed.
    #[must_use]
    pub fn only_active_range_of(&self, topic: TopicId) -> Option<RangeId> {
        self.stored(topic).filter(|topic| topic.life.accepts_appends())?;
        self.tables.ranges.only_leaf(topic)
    }

    /// The ranges without children, sorted by span. They partition the keyspace, even if the topic is sealed.
    pub fn leaf_ranges_of(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &Range)> {
        self.tables.ranges.leaves(topic)
    }

    /// The number of leaf ranges outside the trash.
    #[must_use]
    pub fn leaf_count(&self) -> usize {
        self.tables.ranges.total_leaf_count().saturating_sub(self.tables.topics.trashed_leaves)
    }

    /// The number of the topic's ranges that have no children.
    #[must_use]
    pub fn leaf_count_of(&self, topic: TopicId) -> usize {
        self.tables.ranges.leaf_count(topic)
    }

    /// A range's children, sorted by span: two after a split, one after a merge, none for a leaf.
    #[must_use]
    pub fn children_of(&self, id: RangeId) -> &[RangeSeq] {
        self.tables.ranges.children(id)
    }

    /// The active range that covers a key position. `None` if the topic is sealed.
    #[must_use]
    pub fn active_range_at(&self, topic: TopicId, position: Position) -> Option<(RangeId, &Range)> {
        self.tables.ranges.leaf_at(topic, position).filter(|(_, range)| range.state == RangeState::Active)
    }

    /// The ancestors whose active segments must be sealed before the range can open its first segment.
    /// Distinct and unordered.
    #[must_use]
    pub fn open_ancestors_of(&self, id: RangeId) -> Vec<RangeId> {
        self.tables.open_ancestors_of(id)
    }

    #[must_use]
    pub fn segment(&self, id: SegmentId) -> Option<&Segment> {
        self.tables.segments.get(id)
    }

    /// Whether the segment is registered or prepared, so that replicas of it may exist.
    #[must_use]
    pub fn references_segment(&self, id: SegmentId) -> bool {
        let is_prepared = || self.prepared_segment(id.range).is_some_and(|(prepared, _)| prepared == id);
        self.segment(id).is_some() || is_prepared()
    }

    /// The segment prepared to follow the range's active one, and its replicas.
    #[must_use]
    pub fn prepared_segment(&self, range: RangeId) -> Option<(SegmentId, &[NodeId])> {
        let prepared = self.range(range)?.prepared.as_deref()?;
        Some((SegmentId { range, seq: prepared.seq }, &prepared.replicas))
    }

    /// The registered segments of all topics, sorted by id.
    pub fn segments(&self) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.iter()
    }

    /// The segments with an id greater than `after`, sorted by id. `None` starts at the first.
    pub fn segments_after(&self, after: Option<SegmentId>) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.after(after)
    }

    /// All active segments, sorted by id. Uses an index and does not visit sealed ones.
    pub fn active_segments(&self) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.active_segments_after(None)
    }

    /// The active segments with an id greater than `after`, sorted by id.
    pub fn active_segments_after(
        &self,
        after: Option<SegmentId>,
    ) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.active_after(after)
    }

    /// The active segments of one topic, also those of its retired ranges, sorted by id.
    pub fn active_segments_of(&self, topic: TopicId) -> impl Iterator<Item = (SegmentId, &Segment)> {
        let range = RangeId { topic, seq: RangeSeq(0) };
        let later = self.active_segments_after(Some(SegmentId { range, seq: types::SegmentSeq(u64::MAX) }));
        self.active_segment(range).into_iter().chain(later.take_while(move |(id, _)| id.range.topic == topic))
    }

    /// The number of registered segments in all topics.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.tables.segments.len()
    }

    /// The number of a range's segments, and the bytes in the sealed ones. Visits none of them.
    #[must_use]
    pub fn range_totals(&self, range: RangeId) -> (usize, u64) {
        let totals = self.tables.segments.range_totals(range);
        (totals.count, u64::try_from(totals.sealed_bytes).unwrap_or(u64::MAX))
    }

    /// Like [`range_totals`](Self::range_totals), for a whole topic.
    #[must_use]
    pub fn topic_totals(&self, topic: TopicId) -> (usize, u64) {
        let totals = self.tables.segments.totals(topic);
        (totals.count, u64::try_from(totals.sealed_bytes).unwrap_or(u64::MAX))
    }

    /// Whether any range of the topic has a sealed segment. Visits none of them.
    #[must_use]
    pub fn has_sealed_segments(&self, topic: TopicId) -> bool {
        let totals = self.tables.segments.totals(topic);
        totals.count > totals.active
    }

    /// Each node that holds replicas of registered segments, with their number and sealed bytes.
    pub fn node_totals(&self) -> impl Iterator<Item = (NodeId, u64, u64)> {
        self.tables.segments.node_totals().map(|(node, totals)| {
            (node, totals.count as u64, u64::try_from(totals.sealed_bytes).unwrap_or(u64::MAX))
        })
    }

    /// The segments of one range from `first` on, sorted by offset.
    pub fn segments_of_from(
        &self,
        first: SegmentId,
    ) -> impl DoubleEndedIterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.of_range_from(first.range, std::ops::Bound::Included(first.seq))
    }

    /// The replica set of every registered or prepared segment, in unspecified order.
    pub fn replica_sets(&self) -> impl Iterator<Item = (SegmentId, &[NodeId])> {
        let listed = self.segments().map(|(id, listed)| (id, listed.replicas.as_slice()));
        let prepared = self.tables.ranges.iter().filter_map(|(range, row)| {
            let prepared = row.prepared.as_deref()?;
            Some((SegmentId { range, seq: prepared.seq }, prepared.replicas.as_slice()))
        });
        listed.chain(prepared)
    }

    /// The ids of all segments, in order.
    pub fn segment_ids(&self) -> impl Iterator<Item = SegmentId> {
        self.segments().map(|(id, _)| id)
    }

    /// The segments of a range, sorted by offset.
    pub fn segments_of(&self, range: RangeId) -> impl DoubleEndedIterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.of_range(range)
    }

    /// The range's active segment.
    #[must_use]
    pub fn active_segment(&self, range: RangeId) -> Option<(SegmentId, &Segment)> {
        self.tables.segments.active(range)
    }

    /// The segment that contains `offset`, or the next one if those records were deleted. `None` if `offset`
    /// is past the last registered segment.
    #[must_use]
    pub fn segment_at(&self, range: RangeId, offset: Offset) -> Option<(SegmentId, &Segment)> {
        self.tables.segments.at_or_after(range, offset)
    }

    /// A consumer group's committed positions, sorted and disjoint. Empty if it never committed.
    #[must_use]
    pub fn positions(&self, topic: TopicId, group: &GroupName) -> &[SpanPosition] {
        self.tables.positions.get(topic, group).map_or(&[], |committed| &committed.positions)
    }

    /// When a consumer group last committed on a topic, by the proposers' clocks. `None` if it never did.
    #[must_use]
    pub fn committed_at(&self, topic: TopicId, group: &GroupName) -> Option<WallTime> {
        self.tables.positions.get(topic, group).map(|committed| committed.committed_at)
    }

    /// The consumer groups with committed positions on a topic, sorted bytewise.
    pub fn groups_of(&self, topic: TopicId) -> impl Iterator<Item = &GroupName> {
        self.tables.positions.groups(topic)
    }

    /// The consumer groups with committed positions that sort after `after`, by topic id and then name.
    pub fn groups_after(
        &self,
        after: Option<&(TopicId, GroupName)>,
    ) -> impl Iterator<Item = (TopicId, &GroupName)> {
        self.tables.positions.groups_after(after).filter(|(topic, _)| self.resolve(*topic).is_ok())
    }

    /// The span of a topic's entire keyspace; `None` for an unknown or trashed topic.
    #[must_use]
    pub fn full_span_of(&self, topic: TopicId) -> Option<KeySpan> {
        self.resolve(topic).ok().map(|topic| topic.keyspace.full_span())
    }

    /// Digest of the canonical encoding, for comparing members at the same applied index.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        machine::digest(&self.encode_snapshot())
    }
}
