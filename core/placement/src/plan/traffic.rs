//! Rule 3 for busy ranges: no node carries much more than another that could take its place.
//!
//! Nothing moves for the load between nodes that are within the *band* of 0.8 to 1.25 times the mean. A node outside it
//! is brought well inside, so that noise does not take it out again.
//!
//! A range rests after its move, so it makes all its steps at once. The nodes' whole load comes first, and then that
//! of their leaders.
//!
//! Topics are planned one after another, so the first of several hot ranges cannot know where the others will go. A
//! resting range therefore still gives up a follower whose node far exceeds another. Its clients do not notice that.

use std::slice;

use types::NodeId;
use types::collections::SortedMap;

use super::Reason;
use super::board::{Board, Change, Handover, Sweep, ranked};
use super::choice::{Role, led_by, replaced};
use super::effect::{Effect, Measure};

/// A range's best place depends on where the later ones have gone.
const PASSES_MAX: usize = 3;

/// Bounds the search where the rules forbid what the loads ask for. The busiest ranges have been tried by then.
const FAILURES_MAX: usize = 1024;

/// How many of a node's quietest ranges are tried for an exchange.
const PARTNERS_MAX: usize = 3;

pub(super) fn even_out(board: &mut Board<'_>) {
    let busy = board.movable.iter().copied().take_while(|index| board.ranges[*index].load.is_busy());
    let (resting, awake): (Vec<usize>, Vec<usize>) = busy.partition(|index| board.ranges[*index].is_resting);
    for _ in 0..PASSES_MAX {
        if awake.is_empty() || !Search::new(board).pass(board, &awake) {
            break;
        }
    }
    let rule =
        Sweep { role: Role::Follower, reason: Reason::Load, takers: &far_lighter, approves: &is_worthwhile };
    board.sweep(&resting, &rule);
}

fn far_lighter(board: &Board<'_>, giver: NodeId) -> Vec<NodeId> {
    let load = |node: NodeId| board.load(node).load;
    ranked(&board.takers, |node| board.topic.tolerance.far_exceeds(load(giver), load(node)), load)
}

fn is_worthwhile(board: &Board<'_>, handover: &Handover) -> bool {
    Effect::of(board, Measure::Load, slice::from_ref(&handover.change)).is_worthwhile(board, handover.taker)
}

struct Search {
    /// The ranges that each node led at the start, the quietest last.
    led: SortedMap<NodeId, Vec<usize>>,
    /// The nodes that were outside the band at the start. Sorted.
    outliers: Vec<NodeId>,
    failures: usize,
}

impl Search {
    fn new(board: &Board<'_>) -> Self {
        let mut led: SortedMap<NodeId, Vec<usize>> = SortedMap::new();
        for index in board.awake() {
            led.entry(board.replicas(index)[0]).or_default().push(index);
        }
        Self { led, outliers: outliers(board), failures: 0 }
    }

    /// Returns whether any range has moved.
    fn pass(mut self, board: &mut Board<'_>, order: &[usize]) -> bool {
        let mut has_moved = false;
        for &index in order {
            // Enough to replace every replica and to choose the leader.
            for _ in 0..board.replicas(index).len() + 2 {
                if board.moves_left() == 0 || self.failures >= FAILURES_MAX {
                    return has_moved;
                }
                if !self.step(board, index, Measure::Load) && !self.step(board, index, Measure::LeaderLoad) {
                    break;
                }
                has_moved = true;
            }
        }
        has_moved
    }

    /// Makes the range's best change in favour of the neediest node that can profit. Returns whether there was one.
    fn step(&mut self, board: &mut Board<'_>, index: usize, measure: Measure) -> bool {
        for taker in self.takers(board, index, measure) {
            let Some(changes) = self.best_changes(board, index, measure, taker) else {
                self.failures += 1;
                continue;
            };
            let own_reason = if measure == Measure::Load { Reason::Load } else { Reason::LeaderLoad };
            for change in changes {
                let reason = if change.index == index { own_reason } else { Reason::Exchange };
                board.apply(change, reason);
            }
            self.forget_exchanged(board, board.replicas(index)[0]);
            return true;
        }
        false
    }

    /// Keeps the search for a partner short.
    fn forget_exchanged(&mut self, board: &Board<'_>, leader: NodeId) {
        let Some(led) = self.led.get_mut(&leader) else { return };
        while led.last().is_some_and(|index| board.replicas(*index)[0] != leader) {
            led.pop();
        }
    }

    fn best_changes(
        &self,
        board: &Board<'_>,
        index: usize,
        measure: Measure,
        taker: NodeId,
    ) -> Option<Vec<Change>> {
        let leader = board.replicas(index)[0];
        let lists = neighbours(board, index, taker).into_iter();
        let mut options = Vec::new();
        for changes in lists.flat_map(|replicas| self.keeping_leaders_even(board, Change { index, replicas }))
        {
            let load = Effect::of(board, Measure::Load, &changes);
            let leader_load = Effect::of(board, Measure::LeaderLoad, &changes);
            let is_good = match measure {
                Measure::Load => load.is_worthwhile(board, taker),
                Measure::LeaderLoad => leader_load.is_worthwhile(board, taker) && load.is_harmless(board),
            };
            if is_good && changes.len() <= board.moves_left() {
                let is_new_leader = changes[0].replicas[0] != leader;
                options.push(((load.unevenness(), leader_load.unevenness(), is_new_leader), changes));
            }
        }
        options.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, changes)| changes)
    }

    /// The ways to make the change without undoing rule 2: alone, or followed by an exchange.
    fn keeping_leaders_even(&self, board: &Board<'_>, change: Change) -> Vec<Vec<Change>> {
        let old = board.replicas(change.index)[0];
        let new = change.replicas[0];
        let leads = |node: NodeId| board.counts.leaders(node);
        if new == old || board.can_lead(old) && leads(old) > leads(new) {
            return vec![vec![change]];
        }
        if !board.can_lead(old) {
            let has_fewest =
                board.peers().all(|other| board.is_penalized(other) || leads(other) >= leads(new));
            return if has_fewest { vec![vec![change]] } else { Vec::new() };
        }
        let exchanges = self.exchanges(board, change.index, new).into_iter();
        exchanges.map(|exchange| vec![change.clone(), exchange]).collect()
    }

    /// Changes that give one of the quietest leaders of `giver` to the leader of the range at `busy`.
    fn exchanges(&self, board: &Board<'_>, busy: usize, giver: NodeId) -> Vec<Change> {
        let taker = board.replicas(busy)[0];
        let is_quieter = |index: &usize| {
            board.topic.tolerance.is_busier(board.ranges[busy].load, board.ranges[*index].load)
        };
        let led = self.led.get(&giver).into_iter().flatten().rev().copied();
        let partners =
            led.filter(|index| board.replicas(*index)[0] == giver).take(PARTNERS_MAX).filter(is_quieter);
        partners.flat_map(|index| board.ways_to_lead(index, taker)).collect()
    }

    /// The nodes that one of the range's replicas exceeds, the neediest first.
    fn takers(&self, board: &Board<'_>, index: usize, measure: Measure) -> Vec<NodeId> {
        let set = board.replicas(index);
        let (givers, nodes) = match measure {
            Measure::Load => (set, &board.takers),
            Measure::LeaderLoad if board.topic.may_move_leaders => (&set[..1], &board.leaders),
            Measure::LeaderLoad => return Vec::new(),
        };
        let settled = givers.iter().filter(|node| board.is_settled(**node));
        let is_outlier =
            |node: NodeId| measure == Measure::LeaderLoad || self.outliers.binary_search(&node).is_ok();
        let givers: Vec<_> = settled.map(|node| (board.load(*node), is_outlier(*node))).collect();
        let tolerance = board.topic.tolerance;
        let moved_max = board.ranges[index].load.of_leader();
        let is_exceeded = |node: NodeId| {
            let low = measure.of(board.load(node));
            givers.iter().any(|&(giver, is_giver_outlier)| {
                let high = measure.of(giver);
                (is_giver_outlier || is_outlier(node))
                    && measure.exceeds(tolerance, high, low)
                    && measure.matters(tolerance, moved_max, giver, high - low)
            })
        };
        ranked(nodes, is_exceeded, |node| (measure.of(board.load(node)), board.load(node).leader_load))
    }
}

/// The nodes outside the band. Sorted.
fn outliers(board: &Board<'_>) -> Vec<NodeId> {
    let load = |node: NodeId| u128::from(board.load(node).load);
    let count = board.peers().count() as u128;
    let total: u128 = board.peers().map(load).sum();
    let is_inside = |node: NodeId| 5 * count * load(node) >= 4 * total && 4 * count * load(node) <= 5 * total;
    board.peers().filter(|node| !is_inside(*node)).collect()
}

/// The lists that include `taker`, differ from the range's in at most one node, and have any permitted leader.
fn neighbours(board: &Board<'_>, index: usize, taker: NodeId) -> Vec<Vec<NodeId>> {
    let current = board.replicas(index);
    let replaceable = current.iter().filter(|node| board.can_replace(index, **node, taker));
    let mut sets: Vec<Vec<NodeId>> = replaceable.map(|node| replaced(current, *node, taker)).collect();
    if current.contains(&taker) {
        sets.push(current.to_vec());
    }
    let may_lead =
        |node: &&NodeId| **node == current[0] || board.topic.may_move_leaders && board.can_lead(**node);
    let mut lists = Vec::new();
    for set in &sets {
        lists.extend(set.iter().filter(may_lead).map(|leader| led_by(set, *leader)));
    }
    lists
}
