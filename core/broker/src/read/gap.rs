//! Offsets that can never be read, and why.

use std::ops::Range;

use metadata::vnode::{LossState, Vnode};
use types::{Offset, RangeId};

use crate::write::Gaps;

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
    /// Whether the lost records are in a batch that no replica can decode, and whose upload no operator has given up.
    pub(crate) is_corrupt: bool,
    /// Set for a loss that a read has met, once the upgrade to release 0.7 is finalized.
    pub(crate) state: Option<LossState>,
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
            state: None,
        }
    }

    pub(super) fn lost(offsets: Range<Offset>) -> Self {
        Self {
            next: offsets.end,
            expired: 0,
            lost: offsets.end.since(offsets.start),
            reserved: 0,
            is_corrupt: false,
            state: None,
        }
    }

    /// Whether acknowledged records may have been lost here.
    pub(crate) fn is_loss(self) -> bool {
        self.lost > 0 || self.reserved > 0
    }

    /// Whether it is a loss that no operator has accepted. That stops every reader which cannot report it.
    pub(crate) fn is_open_loss(self) -> bool {
        self.is_loss() && self.state != Some(LossState::Accepted)
    }
}

/// The range's sealed end, if all offsets from `next` up to it are gone. `None` if there are no such
/// offsets or some are still stored.
pub(super) fn end_of_expired(vnode: &Vnode, range: RangeId, next: Offset) -> Option<Offset> {
    let end = vnode.range(range)?.sealed_end;
    // Do not wait for a record in the active segment, which may stay empty for a long time.
    (end > next && vnode.segment_at(range, next).is_none_or(|(_, entry)| entry.start >= end)).then_some(end)
}
