//! Offsets that can never be read, and why.

use std::collections::VecDeque;
use std::ops::Range;

use metadata::vnode::Vnode;
use types::{Offset, RangeId, SegmentId};

use super::Reader;
use crate::metadata::Catalog;
use crate::write::Gaps;

/// Maximum number of corrupt offset spans remembered.
const CORRUPT_SPANS_MAX: usize = 256;

/// Consecutive offsets without records, counted by cause. Records that are merely unreachable are no gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The first offset after the gap.
    pub(crate) next: Offset,
    /// Deleted by retention.
    pub(crate) expired: u64,
    /// Held records that no replica has intact.
    pub(crate) lost: u64,
    /// Reserved after a lost segment whose end is unknown. Few or none of them held records.
    pub(crate) reserved: u64,
    /// Whether the lost records are in a batch that no replica can decode, and that no operator has given up.
    pub(crate) is_corrupt: bool,
}

impl Gap {
    /// The gap at `offsets`, which are in no segment.
    pub(crate) fn absent(vnode: &Vnode, range: RangeId, offsets: Range<Offset>) -> Self {
        let all = Self::expired(vnode, range, offsets.clone());
        let gaps = Gaps::between(vnode, range, offsets);
        let expired = all.expired.saturating_sub(gaps.offsets());
        Self { expired, lost: gaps.records, reserved: gaps.reserved, ..all }
    }

    /// Offsets that the range has jumped count as nothing.
    pub(crate) fn expired(vnode: &Vnode, range: RangeId, offsets: Range<Offset>) -> Self {
        Self {
            next: offsets.end,
            expired: vnode.used(range, offsets),
            lost: 0,
            reserved: 0,
            is_corrupt: false,
        }
    }

    pub(super) fn lost(offsets: Range<Offset>) -> Self {
        Self {
            next: offsets.end,
            expired: 0,
            lost: offsets.end.since(offsets.start),
            reserved: 0,
            is_corrupt: false,
        }
    }

    /// Whether acknowledged records may have been lost here.
    pub(crate) fn is_loss(self) -> bool {
        self.lost > 0 || self.reserved > 0
    }
}

/// Offset spans that are corrupt in every replica, oldest first. Kept for diagnostics.
#[derive(Debug, Default)]
pub(super) struct CorruptSpans(VecDeque<(SegmentId, Offset, Offset)>);

impl CorruptSpans {
    pub(super) fn insert(&mut self, segment: SegmentId, from: Offset, to: Offset) {
        if self.0.contains(&(segment, from, to)) {
            return;
        }
        if self.0.len() >= CORRUPT_SPANS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((segment, from, to));
    }
}

impl Reader {
    pub(crate) fn record_corruption(&mut self, segment: SegmentId, from: Offset, to: Offset) {
        self.ranges.corrupt.insert(segment, from, to);
    }

    /// The known corrupt spans of `range`, as (segment, start, exclusive end).
    pub(crate) fn corrupt_spans(
        &self,
        meta: &Catalog,
        range: RangeId,
    ) -> impl Iterator<Item = (SegmentId, Offset, Offset)> {
        let spans = self.ranges.corrupt.0.iter().copied();
        spans.filter(move |(segment, ..)| segment.range == range && meta.contains_segment(*segment))
    }
}

/// The range's sealed end, if all offsets from `next` up to it are gone. `None` if there are no such
/// offsets or some are still stored.
pub(super) fn end_of_expired(vnode: &Vnode, range: RangeId, next: Offset) -> Option<Offset> {
    let end = vnode.range(range)?.sealed_end;
    // Do not wait for a record in the active segment, which may stay empty for a long time.
    (end > next && vnode.segment_at(range, next).is_none_or(|(_, entry)| entry.start >= end)).then_some(end)
}
