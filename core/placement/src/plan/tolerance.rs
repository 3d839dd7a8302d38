//! Which differences between loads count.
//!
//! A load is measured from a limited number of requests, and is never the same twice. The planner sees every pair of
//! nodes and of ranges in every round, so it would find even a rare error soon, and move a range for it.
//!
//! A busy follower moves to even out the numbers only if its new disk is much emptier, and a quiet one only if the
//! numbers are uneven without the busy ranges too. Otherwise the rules for numbers and disks would undo each other.

use super::RangeLoad;
use crate::load::NodeLoad;

/// A load exceeds another if it is higher by a quarter, and by a fixed *slack* on top.
///
/// Requests of `s` bytes that arrive at random give a load `L` an error of `√(Ls/T)` over a delay `T`. With a slack of
/// `40s/T`, the tolerance is over four times the error of a difference, whatever `L` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    /// In bytes per second.
    pub slack: u64,
}

impl Default for Tolerance {
    /// No machine notices this much. It covers batches of 48 KiB with a delay of a minute.
    fn default() -> Self {
        Self { slack: 32 << 10 }
    }
}

impl Tolerance {
    pub(super) fn exceeds(self, high: u64, low: u64) -> bool {
        self.excess(high, low) > 0
    }

    /// In quarters, because rounding would make a harmless change look harmful.
    pub(super) fn excess(self, high: u64, low: u64) -> i128 {
        (4 * i128::from(high) - 5 * i128::from(low) - 4 * i128::from(self.slack)).max(0)
    }

    /// Whether `high` and `low` are further apart than 1.25 and 0.8 times any mean.
    pub(super) fn far_exceeds(self, high: u64, low: u64) -> bool {
        self.exceeds(high, low.saturating_add(low / 4))
    }

    /// Whether `high` is far enough from exceeding `low` that noise will not make it.
    pub(super) fn is_near(self, high: u64, low: u64) -> bool {
        self.beyond_near(high, low) == 0
    }

    /// By how much `high` is too high to be [near](Self::is_near) `low`.
    pub(super) fn beyond_near(self, high: u64, low: u64) -> i128 {
        i128::from(high.saturating_sub(low).saturating_sub((low / 6).max(self.slack / 2)))
    }

    /// Whether one range is really busier than another. Two with the same load would otherwise be exchanged after
    /// every rest, whichever way the noise points.
    pub(super) fn is_busier(self, range: RangeLoad, other: RangeLoad) -> bool {
        Self { slack: self.slack / 2 }.exceeds(range.of_leader(), other.of_leader())
    }

    /// Whether moves of this size could close a good part of the gap, if all the giver's ranges made one. The small
    /// neighbours of a hot range would otherwise flee from it, wherever it goes.
    pub(super) fn matters(self, moved: u64, giver: NodeLoad, gap: u64) -> bool {
        moved >= self.slack / 8 && moved.saturating_mul(giver.replicas.max(1)) >= gap / 8
    }
}
