//! The lookup for code that serves clients.
//!
//! A query on a [`Vnode`] finds the ranges of a trashed topic, and takes an unknown topic for an empty one. Either
//! would mislead a client. A [`Live`] exists only for a topic that clients may see, so the caller has to
//! decide what its absence means. It borrows the state, so a request resolves its topic again after each wait.

use std::ops::Deref;

use types::{GroupName, KeySpan, Offset, RangeId, RangeSeq, ResetEpoch, SegmentId, TopicId};

use super::{Chain, Range, Segment, SpanPosition, Topic, Vnode};

/// A topic that is stored and not in the trash, with its ranges, chains and positions.
#[derive(Clone, Copy, Debug)]
pub struct Live<'a> {
    vnode: &'a Vnode,
    id: TopicId,
    row: &'a Topic,
}

/// Why a topic was not found. Neither case is an end of the log, an empty topic or a lag of 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// The topic is trashed or purged, or was never created. Stale metadata can miss a creation or an undelete.
    Gone,
    /// The metadata at hand cannot tell whether the topic exists.
    NotLoaded,
}

impl Vnode {
    /// Finds a topic for a client. One vnode knows only its own deletions, so any other id is `NotLoaded`.
    pub fn resolve(&self, id: TopicId) -> Result<Live<'_>, Absent> {
        match self.stored(id) {
            Some(row) if row.is_trashed() => Err(Absent::Gone),
            Some(row) => Ok(Live { vnode: self, id, row }),
            None if self.has_deleted(id) => Err(Absent::Gone),
            None => Err(Absent::NotLoaded),
        }
    }
}

impl Deref for Live<'_> {
    type Target = Topic;

    fn deref(&self) -> &Topic {
        self.row
    }
}

impl<'a> Live<'a> {
    #[must_use]
    pub fn id(self) -> TopicId {
        self.id
    }

    #[must_use]
    pub fn row(self) -> &'a Topic {
        self.row
    }

    /// The state that has the topic, for the queries that clients share with maintenance.
    #[must_use]
    pub fn vnode(self) -> &'a Vnode {
        self.vnode
    }

    /// Kafka has no stage between a topic and its absence, so its clients do not see one that is being deleted.
    pub fn for_kafka(self) -> Result<Self, Absent> {
        if self.row.life.is_deleted() { Err(Absent::Gone) } else { Ok(self) }
    }

    /// The span of the entire keyspace.
    #[must_use]
    pub fn full_span(self) -> KeySpan {
        self.row.keyspace.full_span()
    }

    #[must_use]
    pub fn range_id(self, seq: RangeSeq) -> RangeId {
        RangeId { topic: self.id, seq }
    }

    /// `None` if the range is unknown or removed.
    #[must_use]
    pub fn range(self, seq: RangeSeq) -> Option<&'a Range> {
        self.vnode.range(self.range_id(seq))
    }

    /// All ranges, sorted by number.
    pub fn ranges(self) -> impl Iterator<Item = (RangeId, &'a Range)> {
        self.vnode.ranges_of(self.id)
    }

    /// The ranges without children, sorted by span.
    pub fn leaves(self) -> impl Iterator<Item = (RangeId, &'a Range)> {
        self.vnode.leaf_ranges_of(self.id)
    }

    #[must_use]
    pub fn leaf_count(self) -> usize {
        self.vnode.leaf_count_of(self.id)
    }

    /// See [`Vnode::children_of`].
    #[must_use]
    pub fn children_of(self, seq: RangeSeq) -> &'a [RangeSeq] {
        self.vnode.children_of(self.range_id(seq))
    }

    /// See [`Vnode::is_range_removed`].
    #[must_use]
    pub fn is_range_removed(self, seq: RangeSeq) -> bool {
        self.vnode.is_range_removed(self.range_id(seq))
    }

    /// See [`Vnode::roots_in`].
    pub fn roots_in(self, keys: KeySpan) -> impl Iterator<Item = SpanPosition> {
        self.vnode.roots_in(self.id, keys)
    }

    /// The range's first retained offset.
    #[must_use]
    pub fn start_of(self, seq: RangeSeq) -> Offset {
        self.vnode.start_of(self.range_id(seq))
    }

    /// See [`Vnode::start_of_keys`].
    #[must_use]
    pub fn start_of_keys(self, seq: RangeSeq, keys: KeySpan) -> Offset {
        self.vnode.start_of_keys(self.range_id(seq), keys)
    }

    /// The range's segments, sorted by offset.
    pub fn segments_of(self, seq: RangeSeq) -> impl DoubleEndedIterator<Item = (SegmentId, &'a Segment)> {
        self.vnode.segments_of(self.range_id(seq))
    }

    /// See [`Vnode::segment_at`].
    #[must_use]
    pub fn segment_at(self, seq: RangeSeq, offset: Offset) -> Option<(SegmentId, &'a Segment)> {
        self.vnode.segment_at(self.range_id(seq), offset)
    }

    #[must_use]
    pub fn has_active_segment(self, seq: RangeSeq) -> bool {
        self.vnode.active_segment(self.range_id(seq)).is_some()
    }

    /// `None` for an unknown partition.
    #[must_use]
    pub fn chain(self, partition: u32) -> Option<Chain<'a>> {
        self.vnode.chain(self.id, partition)
    }

    /// See [`Vnode::positions`].
    #[must_use]
    pub fn positions(self, group: &GroupName) -> &'a [SpanPosition] {
        self.vnode.positions(self.id, group)
    }

    /// See [`Vnode::has_kafka_commit`].
    #[must_use]
    pub fn has_kafka_commit(self, group: &GroupName) -> bool {
        self.vnode.has_kafka_commit(self.id, group)
    }

    /// See [`Vnode::reset_epoch`].
    #[must_use]
    pub fn reset_epoch(self) -> ResetEpoch {
        self.vnode.reset_epoch(self.id)
    }

    /// See [`Vnode::skips_since`].
    pub fn skips_since(
        self,
        group: &GroupName,
        epoch: ResetEpoch,
    ) -> impl Iterator<Item = (ResetEpoch, SpanPosition)> {
        self.vnode.skips_since(self.id, group, epoch)
    }
}
