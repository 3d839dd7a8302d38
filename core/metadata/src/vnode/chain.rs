//! Converts between a partition's offsets, which Kafka clients see, and the offsets of its ranges.
//!
//! ```text
//! partition 0   ├─ range 0: 0..5 ─┼─ range 1: 5..7 ──┼─ range 3: 7.. ─▶
//! partition 1   ├─ range 0: 0..5 ─┼─ range 2: 5..9 ──┼─ range 3: 9.. ─▶
//!                               split              merge
//! ```
//!
//! Invariants:
//! - A link's base never changes, so a range is no link until all earlier ones in the chain are sealed.
//! - A new partition starts with the chain of the one that it was divided from.
//!
//! The partition caches the base of its newest range, and lookups walk back from there. Readers near the end
//! therefore do not pay for a long history.

use types::{KeySpan, Offset, Position, RangeId, RangeSeq, TopicId};

use super::tables::Tables;
use super::{Partition, Range, SpanPosition, Topic, Vnode};

/// The ranges that have covered one partition, in one state of the vnode.
#[derive(Clone, Copy, Debug)]
pub struct Chain<'a> {
    tables: &'a Tables,
    topic: &'a Topic,
    partition: Partition,
    leaf: (RangeId, &'a Range),
}

/// One range of a [`Chain`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub range: RangeId,
    /// The partition's offset of the range's offset 0.
    pub base: u64,
    /// The base of the next link. `None` for the tail, which may still grow.
    pub end: Option<u64>,
    /// Whether the range also has records of other partitions.
    pub is_shared: bool,
}

impl Link {
    #[must_use]
    pub fn partition_offset(&self, offset: Offset) -> u64 {
        self.base.saturating_add(offset.0)
    }

    /// The inverse of [`Self::partition_offset`], or 0 for an offset before the link.
    #[must_use]
    pub fn range_offset(&self, offset: u64) -> Offset {
        Offset(offset.saturating_sub(self.base))
    }
}

impl Vnode {
    /// Returns `None` for an unknown topic or partition.
    #[must_use]
    pub fn chain(&self, topic: TopicId, partition: u32) -> Option<Chain<'_>> {
        self.tables.chain(topic, partition)
    }
}

impl Tables {
    pub(super) fn chain(&self, id: TopicId, partition: u32) -> Option<Chain<'_>> {
        let topic = self.topics.get(id)?;
        let partition = topic.partition(partition)?;
        let leaf = self.ranges.leaf_at(id, Position(partition.span.start().try_into().ok()?))?;
        Some(Chain { tables: self, topic, partition, leaf })
    }
}

impl<'a> Chain<'a> {
    /// The partition's keys.
    #[must_use]
    pub fn span(self) -> KeySpan {
        self.partition.span
    }

    /// The newest range, which is no link yet while an ancestor has an active segment.
    #[must_use]
    pub fn leaf(self) -> RangeId {
        self.leaf.0
    }

    /// The last link. Its high watermark is the partition's.
    #[must_use]
    pub fn tail(self) -> Link {
        let mut newest_first = self.newest_first();
        let segments = &self.tables.segments;
        let (leaf, row) = newest_first.next().expect("a chain has its leaf");
        if row.parents.is_empty() {
            return leaf;
        }
        let Some(oldest_open) = segments.oldest_open_range(leaf.range.topic) else { return leaf };
        // Only the last ancestor that was written to can be open. After a forced recovery, the leaf may be too.
        let mut candidates = newest_first.take_while(|(link, _)| link.range >= oldest_open);
        match candidates.find(|(_, row)| row.next_segment_seq.0 > 0) {
            Some((link, _)) if segments.active(link.range).is_some() => Link { end: None, ..link },
            Some(_) | None => leaf,
        }
    }

    /// The links, from the oldest range that has a row through the tail.
    pub fn links(self) -> impl Iterator<Item = Link> + use<'a> {
        let tail = self.tail();
        let link = move |seq, base: u64| {
            let range = RangeId { seq, ..tail.range };
            let row = self.tables.ranges.get(range).filter(|row| row.span.covers(self.span()))?;
            let end = (range != tail.range).then(|| base.saturating_add(row.sealed_end.0));
            Some(Link { range, base, end, is_shared: row.span != self.span() })
        };
        std::iter::successors(link(self.partition.root, self.partition.base), move |last| {
            self.tables.ranges.children(last.range).iter().find_map(|child| link(*child, last.end?))
        })
    }

    /// Returns `None` for a range that is removed, not in the chain, or no link yet.
    #[must_use]
    pub fn link(self, range: RangeSeq) -> Option<Link> {
        self.last_where(|link| link.range.seq <= range).filter(|link| link.range.seq == range)
    }

    /// The link that has `offset`, which is the tail for any beyond the end. `None` if its range was removed.
    #[must_use]
    pub fn locate(self, offset: u64) -> Option<Link> {
        self.last_where(|link| link.base <= offset)
    }

    /// The position of a reader whose next offset is `offset`. It is valid for every offset: one that is too old
    /// to be remembered becomes the start of the topic.
    #[must_use]
    pub fn position_at(self, offset: u64) -> SpanPosition {
        let removed = || self.topic.removed_bases(self.partition).find(|(_, base)| *base <= offset);
        let found = self.locate(offset).map(|link| (link.range.seq, link.base)).or_else(removed);
        let (range, base) = found.unwrap_or((RangeSeq(0), offset));
        SpanPosition { range, span: self.span(), next: Offset(offset - base) }
    }

    /// The inverse of [`Self::position_at`], for sorted positions. `None` unless one of them covers the partition.
    #[must_use]
    pub fn offset_of(self, positions: &[SpanPosition]) -> Option<u64> {
        let index = positions.partition_point(|at| at.span.end() <= self.span().start());
        let at = positions.get(index).filter(|at| at.span.covers(self.span()))?;
        let kept = self.newest_first().map(|(link, _)| (link.range.seq, link.base));
        let mut next_base = 0;
        for (range, base) in kept.chain(self.topic.removed_bases(self.partition)) {
            if range <= at.range {
                // A removed range is not listed if it had no records.
                return Some(if range == at.range { base.saturating_add(at.next.0) } else { next_base });
            }
            next_base = base;
        }
        Some(0)
    }

    fn last_where(self, matches: impl Fn(&Link) -> bool) -> Option<Link> {
        let tail = self.tail();
        let older = self.newest_first().map(|(link, _)| link).filter(|link| link.range < tail.range);
        std::iter::once(tail).chain(older).find(matches)
    }

    /// The ranges that have a row. The bases of those after the tail are too low.
    fn newest_first(self) -> impl Iterator<Item = (Link, &'a Range)> + use<'a> {
        let Partition { span, base, retired, .. } = self.partition;
        let link = move |(range, row): (RangeId, &'a Range), base, end| {
            (Link { range, base, end, is_shared: row.span != span }, row)
        };
        std::iter::successors(
            Some(link(self.leaf, base.saturating_add(retired), None)),
            move |(child, row)| {
                let ids = row.parents.iter().map(|&seq| RangeId { seq, ..child.range });
                let mut parents = ids.filter_map(|id| Some((id, self.tables.ranges.get(id)?)));
                let parent = parents.find(|(_, row)| row.span.covers(span))?;
                Some(link(parent, child.base.saturating_sub(parent.1.sealed_end.0), Some(child.base)))
            },
        )
    }
}
