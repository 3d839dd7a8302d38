//! Rule 3 for busy ranges: no node carries much more than another that could take its place.
//!
//! A range rests after its move, so it makes all its steps at once. The nodes' whole load comes first, and then that
//! of their leaders.

use types::NodeId;
use types::collections::SortedMap;

use super::Reason;
use super::board::{Board, Change, ranked};
use super::choice::{led_by, replaced};
use super::effect::{Effect, Measure, exceeds, matters};

/// Bounds the search where the rules forbid what the loads ask for. The busiest ranges have been tried by then.
const FAILURES_MAX: usize = 4096;

/// How many of a node's quietest ranges are tried for an exchange.
const PARTNERS_MAX: usize = 8;

pub(super) fn even_out(board: &mut Board<'_>) {
    let busy: Vec<usize> = board.awake().take_while(|index| board.ranges[*index].load.is_busy()).collect();
    if busy.is_empty() {
        return;
    }
    let mut search = Search { led: SortedMap::new(), failures: 0 };
    for index in board.awake() {
        search.led.entry(board.replicas(index)[0]).or_default().push(index);
    }
    for index in busy {
        // Enough to replace every replica and to choose the leader.
        for _ in 0..board.replicas(index).len() + 2 {
            if board.moves_left() == 0 || search.failures >= FAILURES_MAX {
                return;
            }
            if !search.step(board, index, Measure::Load) && !search.step(board, index, Measure::LeaderLoad) {
                break;
            }
        }
    }
}

struct Search {
    /// The ranges that each node led at the start, the quietest last.
    led: SortedMap<NodeId, Vec<usize>>,
    failures: usize,
}

impl Search {
    /// Makes the range's best change in favour of the neediest node that can profit. Returns whether there was one.
    fn step(&mut self, board: &mut Board<'_>, index: usize, measure: Measure) -> bool {
        for taker in takers(board, index, measure) {
            let Some(changes) = self.best_changes(board, index, measure, taker) else {
                self.failures += 1;
                continue;
            };
            let own_reason = if measure == Measure::Load { Reason::Load } else { Reason::LeaderLoad };
            for change in changes {
                let reason = if change.index == index { own_reason } else { Reason::Exchange };
                if let Some(led) = self.led.get_mut(&board.replicas(change.index)[0])
                    && led.last() == Some(&change.index)
                    && reason == Reason::Exchange
                {
                    led.pop();
                }
                board.apply(change, reason);
            }
            return true;
        }
        false
    }

    fn best_changes(
        &self,
        board: &Board<'_>,
        index: usize,
        measure: Measure,
        taker: NodeId,
    ) -> Option<Vec<Change>> {
        let leader = board.replicas(index)[0];
        let mut options = Vec::new();
        for replicas in neighbours(board, index, taker) {
            let is_new_leader = replicas[0] != leader;
            let Some(changes) = self.keeping_leaders_even(board, Change { index, replicas }) else {
                continue;
            };
            let load = Effect::of(board, Measure::Load, &changes);
            let leader_load = Effect::of(board, Measure::LeaderLoad, &changes);
            let is_good = match measure {
                Measure::Load => load.is_worthwhile(board, taker),
                Measure::LeaderLoad => leader_load.is_worthwhile(board, taker) && load.is_harmless(board),
            };
            if is_good && changes.len() <= board.moves_left() {
                options.push(((load.unevenness(), leader_load.unevenness(), is_new_leader), changes));
            }
        }
        options.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, changes)| changes)
    }

    /// The change, and the exchange that rule 2 requires for it. `None` if it would undo rule 2.
    fn keeping_leaders_even(&self, board: &Board<'_>, change: Change) -> Option<Vec<Change>> {
        let old = board.replicas(change.index)[0];
        let new = change.replicas[0];
        if new == old {
            return Some(vec![change]);
        }
        let leads = |node: NodeId| board.counts.leaders(node);
        if !board.can_lead(old) {
            return board.leaders.iter().all(|other| leads(*other) >= leads(new)).then(|| vec![change]);
        }
        if leads(old) > leads(new) {
            return Some(vec![change]);
        }
        let quietest = self.led.get(&new)?.iter().rev().take(PARTNERS_MAX);
        let mut partners = quietest.filter(|partner| board.replicas(**partner)[0] == new);
        let exchange = partners.find_map(|partner| board.lead_at(*partner, old))?;
        Some(vec![change, exchange])
    }
}

/// The nodes that one of the range's replicas exceeds, the neediest first.
fn takers(board: &Board<'_>, index: usize, measure: Measure) -> Vec<NodeId> {
    let set = board.replicas(index);
    let (givers, nodes) = match measure {
        Measure::Load => (set, &board.takers),
        Measure::LeaderLoad if board.topic.may_move_leaders => (&set[..1], &board.leaders),
        Measure::LeaderLoad => return Vec::new(),
    };
    let settled = givers.iter().filter(|node| board.is_settled(**node));
    let givers: Vec<_> = settled.map(|node| board.load(*node)).collect();
    let moved_max = board.ranges[index].load.of_leader();
    let is_exceeded = |node: NodeId| {
        let low = measure.of(board.load(node));
        givers.iter().any(|giver| {
            exceeds(measure.of(*giver), low) && matters(moved_max, *giver, measure.of(*giver) - low)
        })
    };
    ranked(nodes, is_exceeded, |node| (measure.of(board.load(node)), board.load(node).leader_load))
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
