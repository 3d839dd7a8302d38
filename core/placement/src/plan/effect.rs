//! What a change does to the nodes' loads, and whether that is worth it or harmless.
//!
//! Two sums over the nodes judge a change, however many nodes it involves:
//!
//! - *Unevenness* is the sum of the squares of the loads. Moving `d` across a gap `g` changes it by `2d(d - g)`. It
//!   says which of several changes is best.
//! - *Excess* is the sum of the amounts by which one node's load exceeds another's. Each move for the load lowers it,
//!   and later rules do not raise it. That is why moves end.

use types::NodeId;

use super::board::{Board, Change};
use super::{RangeLoad, Tolerance};
use crate::load::NodeLoad;

/// Larger figures are not real, and their squares could overflow.
const FIGURE_MAX: u64 = 1 << 52;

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

    /// Whether a node with the figure `high` should give to one with `low`. A node works for its followers too, so its
    /// leaders alone must differ by more.
    pub(super) fn exceeds(self, tolerance: Tolerance, high: u64, low: u64) -> bool {
        match self {
            Self::Load => tolerance.exceeds(high, low),
            Self::LeaderLoad => tolerance.far_exceeds(high, low),
        }
    }

    /// Whether it helps a `giver` to lose `moved`. Only a hot range moves for the leaders' load.
    pub(super) fn matters(self, tolerance: Tolerance, moved: u64, giver: NodeLoad, gap: u64) -> bool {
        tolerance.matters(moved, giver, gap) && (self == Self::Load || moved > tolerance.slack)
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
        let tolerance = board.topic.tolerance;
        let is_relief = |loss: Shift| {
            let moved = loss.before - loss.after();
            self.measure.exceeds(tolerance, loss.before, gain.before)
                && self.measure.matters(tolerance, moved, board.load(loss.node), loss.before - gain.before)
        };
        // At most three quarters of the gap move, so the two nodes do not just trade places.
        let is_clear = self.losses().any(is_relief) && 3 * self.unevenness() + self.size() <= 0;
        is_clear && (self.measure != Measure::Load || self.excess(board) < 0)
    }

    /// Whether a later rule may make this change, because it gives rule 3 no reason to move anything.
    pub(super) fn is_harmless(&self, board: &Board<'_>) -> bool {
        let is_near = |gain: Shift, loss: Shift| board.topic.tolerance.is_near(gain.after(), loss.after());
        let stay_near = self.gains().all(|gain| self.losses().all(|loss| is_near(gain, loss)));
        (stay_near || self.unevenness() <= 0) && self.excess(board) <= 0
    }

    /// Whether the change takes no two nodes closer to where noise would make one exceed the other.
    pub(super) fn keeps_margin(&self, board: &Board<'_>) -> bool {
        self.change_over_pairs(board, |high, low| board.topic.tolerance.beyond_near(high, low)) <= 0
    }

    /// Whether the figures become no less even, as far as they can be measured. A change that noise forbids would
    /// only come later, when the noise allows it.
    pub(super) fn is_even(&self, tolerance: Tolerance) -> bool {
        let is_level =
            |gain: Shift, loss: Shift| gain.after().saturating_sub(loss.after()) <= tolerance.slack / 2;
        self.unevenness() <= 0 || self.gains().all(|gain| self.losses().all(|loss| is_level(gain, loss)))
    }

    /// Whether most of one node's load goes to a nearly idle one. The two just trade places, so a little noise in their
    /// other load should not decide.
    pub(super) fn trades_places(&self) -> bool {
        self.losses().all(|loss| loss.after() <= loss.before / 2) && 16 * self.unevenness() <= self.size()
    }

    /// The change of the excess.
    fn excess(&self, board: &Board<'_>) -> i128 {
        self.change_over_pairs(board, |high, low| board.topic.tolerance.excess(high, low))
    }

    /// The change of the sum of `distance` over all pairs of nodes. That takes the higher figure first.
    fn change_over_pairs(&self, board: &Board<'_>, distance: impl Fn(u64, u64) -> i128) -> i128 {
        let between = |one: u64, other: u64| distance(one.max(other), one.min(other));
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
