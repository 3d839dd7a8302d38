//! Tracks the deleted records that share a segment with retained ones, until compaction has rewritten it.

use types::codec::Codec;
use types::{Offset, WallTime};

use super::Range;

/// What the last erasing pass has removed from a range's segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Erased {
    /// The range's start when the pass began.
    pub start: Offset,
    /// The number of positions in its `expired_keys` then. That set only grows.
    pub positions: u64,
    pub at: WallTime,
}

impl Range {
    /// What a pass that begins at `at` removes.
    #[must_use]
    pub fn erasable(&self, at: WallTime) -> Erased {
        Erased {
            start: self.start.min(self.sealed_end),
            positions: self.expired_keys.count_in(self.span),
            at,
        }
    }

    /// Whether segments that stay for other keys may have records of expired ones.
    #[must_use]
    pub fn has_unerased_keys(&self) -> bool {
        self.start < self.sealed_end
            && self.expired_keys.count_in(self.span) > self.compaction().erased.positions
    }
}
