//! Removes the rows of retired ranges that hold no records, oldest first.
//!
//! Invariants:
//! - A range keeps all its parents or none, so the two parents of a merge go together. The ranges without
//!   parents, the *roots*, therefore partition the keyspace, and a reader never enters a merged range early.
//! - Numbers are not reused. A missing range below `next_range_seq` was removed, and any other is not known yet.
//! - A position in a removed range stays valid. It lies just before the roots of its keys.

use types::collections::SortedSet;
use types::{KeySpan, Offset, RangeId, RangeSeq, SegmentId, TopicId, WallTime};

use super::tables::Tables;
use super::{Refusal, Reply, SpanPosition, Vnode};

/// The splits and merges whose parents one command removes. Changing it needs a new machine version.
const STEPS_MAX: usize = 256;

impl Tables {
    pub(super) fn remove_ranges(&mut self, topic: TopicId, below: RangeSeq) -> Result<Reply, Refusal> {
        let all = self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?.keyspace.full_span();
        let mut roots: SortedSet<RangeSeq> = self.roots_in(topic, all).map(|root| root.range).collect();
        let id = |seq| RangeId { topic, seq };
        let mut steps = 0;
        while steps < STEPS_MAX
            && let Some(root) = roots.pop_first()
        {
            let Some(parents) = self.removable_with(id(root), below).map(<[_]>::to_vec) else { continue };
            let children = self.ranges.children(id(root)).to_vec();
            let row = self.topics.get_mut(topic).expect("looked up above");
            let mut until = WallTime(0);
            for seq in parents {
                let parent = self.ranges.remove_retired(id(seq));
                row.on_range_removed(seq, &parent);
                until = until.max(parent.removed_until);
            }
            for seq in children {
                let child = self.ranges.get_mut(id(seq)).expect("a child outlasts its parents");
                child.parents.clear();
                // Append times must not decrease along a key's chain.
                child.removed_until = child.removed_until.max(until);
                row.set_root(seq, child.span);
                roots.insert(seq);
            }
            steps += 1;
        }
        if steps > 0 {
            self.topics.get_mut(topic).expect("looked up above").forget_old_ends();
        }
        Ok(Reply::RangesRemoved)
    }

    /// The range and its partner in a merge, if they can go and their children are numbered below `below`.
    fn removable_with(&self, id: RangeId, below: RangeSeq) -> Option<&[RangeSeq]> {
        let child = *self.ranges.children(id).first().filter(|child| **child < below)?;
        let parents = &self.ranges.get(RangeId { seq: child, ..id })?.parents[..];
        let is_empty_root = |&seq: &RangeSeq| {
            let id = RangeId { seq, ..id };
            self.ranges.parents(id).next().is_none() && self.segments.of_range(id).next().is_none()
        };
        parents.iter().all(is_empty_root).then_some(parents)
    }

    /// The start of each root that overlaps `keys`, narrowed to them and sorted by span.
    pub(super) fn roots_in(&self, topic: TopicId, keys: KeySpan) -> impl Iterator<Item = SpanPosition> {
        let root_at = move |start: u64| {
            let slot = KeySpan::new(start, start + 1).filter(|slot| keys.covers(*slot))?;
            let range = self.topics.get(topic)?.partitions_in(slot).next()?.root;
            let span = self.ranges.get(RangeId { topic, seq: range })?.span;
            Some(SpanPosition {
                range,
                span: if span.covers(keys) { keys } else { span },
                next: Offset::ZERO,
            })
        };
        std::iter::successors(root_at(keys.start()), move |last| root_at(last.span.end()))
    }

    pub(super) fn is_removed(&self, id: RangeId) -> bool {
        self.ranges.get(id).is_none()
            && self.topics.get(id.topic).is_some_and(|it| id.seq < it.next_range_seq)
    }

    /// The refusal for a range that has no row. A removed one is answered like any retired range.
    pub(super) fn missing_range(&self, id: RangeId) -> Refusal {
        if self.is_removed(id) { Refusal::Sealed } else { Refusal::NoSuchRange }
    }

    pub(super) fn is_valid_position(&self, topic: TopicId, at: &SpanPosition) -> bool {
        if let Some(range) = self.ranges.get(RangeId { topic, seq: at.range }) {
            return range.span.covers(at.span);
        }
        self.topics.get(topic).is_some_and(|row| at.span.end() <= row.covered_size())
            && self.roots_in(topic, at.span).all(|root| at.range < root.range)
    }
}

impl Vnode {
    /// Whether [`Command::RemoveRanges`](super::Command::RemoveRanges) would remove a row.
    #[must_use]
    pub fn has_removable_ranges(&self, topic: TopicId, below: RangeSeq) -> bool {
        let mut roots = self.full_span_of(topic).into_iter().flat_map(|all| self.roots_in(topic, all));
        roots.any(|root| self.tables.removable_with(RangeId { topic, seq: root.range }, below).is_some())
    }

    /// Whether the range's row was removed. False for a range that this state has not seen yet.
    #[must_use]
    pub fn is_range_removed(&self, id: RangeId) -> bool {
        self.tables.is_removed(id)
    }

    /// Where a reader of `keys` continues after the removed ranges, sorted by span.
    pub fn roots_in(&self, topic: TopicId, keys: KeySpan) -> impl Iterator<Item = SpanPosition> {
        self.tables.roots_in(topic, keys)
    }

    /// Whether the position lies within a known range, or in a removed one that is older than its keys' roots.
    #[must_use]
    pub fn is_valid_position(&self, topic: TopicId, position: &SpanPosition) -> bool {
        self.tables.is_valid_position(topic, position)
    }

    /// The `sealed_end` of a range that has a row or was removed recently.
    #[must_use]
    pub fn sealed_end_of(&self, id: RangeId) -> Option<Offset> {
        let removed = || self.stored(id.topic).filter(|_| self.is_range_removed(id))?.removed_end(id.seq);
        self.range(id).map(|range| range.sealed_end).or_else(removed)
    }

    /// Whether the segment's number is used up: it exists, was deleted, or its range was removed.
    #[must_use]
    pub fn was_allocated(&self, id: SegmentId) -> bool {
        self.range(id.range).is_some_and(|range| range.has_allocated(id.seq))
            || self.is_range_removed(id.range)
    }
}
