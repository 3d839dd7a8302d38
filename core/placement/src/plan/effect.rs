//! What a change does to the nodes' loads, and whether that is worth it or harmless.
//!
//! Two sums over the nodes judge a change, however many nodes it involves:
//!
//! - *Unevenness* is the sum of the squares of the loads. Moving `d` across a gap `g` changes it by `2d(d - g)`. It
//!   says which of several changes is best.
//! - *Excess* is the sum of the amounts by which one node's load [exceeds] another's. Each move for the load lowers it,
//!   and later rules do not raise it. That is why moves end.

use types::NodeId;

use super::RangeLoad;
use super::board::{Board, Change};
use crate::load::NodeLoad;

/// So many bytes per second are never worth a move.
const LOAD_SLACK: u64 = 4096;

/// Larger figures are not real, and their squares could overflow.
const FIGURE_MAX: u64 = 1 << 52;

/// Whether the load `high` is more than 1.25 times `low`, and the slack. If that holds for no two nodes, none is above
/// 1.25 times the mean or below 0.8 times.
pub(super) fn exceeds(high: u64, low: u64) -> bool {
    excess(high, low) > 0
}

/// In quarters, because rounding would make a harmless change look harmful.
fn excess(high: u64, low: u64) -> i128 {
    (4 * i128::from(high) - 5 * i128::from(low) - 4 * i128::from(LOAD_SLACK)).max(0)
}

/// Whether `high` and `low` are further apart than 1.25 and 0.8 times any mean.
pub(super) fn far_exceeds(high: u64, low: u64) -> bool {
    exceeds(high, low.saturating_add(low / 4))
}

/// Whether `high` is far enough from exceeding `low` that noise will not make it.
fn is_near(high: u64, low: u64) -> bool {
    high.saturating_sub(low) <= (low / 6).max(LOAD_SLACK / 2)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Measure {
    Load,
    /// Evens out what the nodes receive from producers, which `Load` cannot tell from replication.
    LeaderLoad,
}

impl Measure {
    pub(super) fn of(self, node: NodeLoad) -> u64 {
        let figure = match self {
            Self::Load => node.load,
            Self::LeaderLoad => node.leader_load,
        };
        figure.min(FIGURE_MAX)
    }

    /// The part of the replica at `position`.
    fn part(self, range: RangeLoad, position: usize) -> u64 {
        let figure = match self {
            _ if position == 0 => range.of_leader(),
            Self::Load => range.appended,
            Self::LeaderLoad => 0,
        };
        figure.min(FIGURE_MAX)
    }
}

/// One node's figure before and after a change.
#[derive(Clone, Copy, Debug)]
struct Shift {
    node: NodeId,
    before: u64,
    change: i128,
}

impl Shift {
    fn after(self) -> u64 {
        u64::try_from(i128::from(self.before) + self.change).unwrap_or(0)
    }
}

pub(super) struct Effect {
    measure: Measure,
    /// Only the nodes whose figure changes.
    shifts: Vec<Shift>,
}

impl Effect {
    pub(super) fn of(board: &Board<'_>, measure: Measure, changes: &[Change]) -> Self {
        let mut effect = Self { measure, shifts: Vec::new() };
        for change in changes {
            let load = board.ranges[change.index].load;
            for (position, node) in board.replicas(change.index).iter().enumerate() {
                effect.add(board, *node, -i128::from(measure.part(load, position)));
            }
            for (position, node) in change.replicas.iter().enumerate() {
                effect.add(board, *node, measure.part(load, position).into());
            }
        }
        effect.shifts.retain(|shift| shift.change != 0);
        effect
    }

    fn add(&mut self, board: &Board<'_>, node: NodeId, change: i128) {
        match self.shifts.iter_mut().find(|shift| shift.node == node) {
            Some(shift) => shift.change += change,
            None => self.shifts.push(Shift { node, before: self.measure.of(board.load(node)), change }),
        }
    }

    /// The change of the unevenness.
    pub(super) fn unevenness(&self) -> i128 {
        self.shifts.iter().map(|shift| shift.change * (2 * i128::from(shift.before) + shift.change)).sum()
    }

    /// `2d²` for a move of `d`.
    fn size(&self) -> i128 {
        self.shifts.iter().map(|shift| shift.change * shift.change).sum()
    }

    fn gains(&self) -> impl Iterator<Item = Shift> {
        self.shifts.iter().copied().filter(|shift| shift.change > 0)
    }

    fn losses(&self) -> impl Iterator<Item = Shift> {
        self.shifts.iter().copied().filter(|shift| shift.change < 0)
    }

    /// Whether `taker` gets load from a node that exceeds it, and the gap clearly narrows.
    pub(super) fn is_worthwhile(&self, board: &Board<'_>, taker: NodeId) -> bool {
        let Some(gain) = self.gains().find(|gain| gain.node == taker) else { return false };
        let is_relief = |loss: Shift| {
            exceeds(loss.before, gain.before)
                && matters(loss.before - loss.after(), board.load(loss.node), loss.before - gain.before)
        };
        // At most three quarters of the gap move, so the two nodes do not just trade places.
        let is_clear = self.losses().any(is_relief) && 3 * self.unevenness() + self.size() <= 0;
        is_clear && (self.measure != Measure::Load || self.excess(board) < 0)
    }

    /// Whether a later rule may make this change, because it gives rule 3 no reason to move anything.
    pub(super) fn is_harmless(&self, board: &Board<'_>) -> bool {
        let stay_near =
            self.gains().all(|gain| self.losses().all(|loss| is_near(gain.after(), loss.after())));
        (stay_near || self.unevenness() <= 0) && self.excess(board) <= 0
    }

    /// Whether most of one node's load goes to a nearly idle one. The two just trade places, so a little noise in their
    /// other load should not decide.
    pub(super) fn trades_places(&self) -> bool {
        self.losses().all(|loss| loss.after() <= loss.before / 2) && 16 * self.unevenness() <= self.size()
    }

    /// The change of the excess.
    fn excess(&self, board: &Board<'_>) -> i128 {
        let between = |one: u64, other: u64| excess(one.max(other), one.min(other));
        let mut change = 0;
        for (position, shift) in self.shifts.iter().enumerate() {
            for other in &self.shifts[..position] {
                change += between(shift.after(), other.after()) - between(shift.before, other.before);
            }
        }
        for peer in board.peers().filter(|peer| self.shifts.iter().all(|shift| shift.node != *peer)) {
            let figure = self.measure.of(board.load(peer));
            for shift in &self.shifts {
                change += between(shift.after(), figure) - between(shift.before, figure);
            }
        }
        change
    }
}

/// Whether moves of this size could close a good part of the gap, if all the giver's ranges made one. The small
/// neighbours of a hot range would otherwise flee from it, wherever it goes.
pub(super) fn matters(moved: u64, giver: NodeLoad, gap: u64) -> bool {
    moved.saturating_mul(giver.replicas.max(1)) >= gap / 8
}
