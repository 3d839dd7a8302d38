//! One topic's ranges while they are balanced, and the changes that every rule may make to them.

use std::cmp::Reverse;

use types::NodeId;
use types::collections::{SharedSort, SortedMap};

use super::choice::{Kind, Role, led_by, replaced};
use super::cluster::{Cluster, Counts, Fitness, Standing};
use super::{Move, Range, Reason, Topic};
use crate::load::NodeLoad;

/// New replicas for the range at `index`.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) index: usize,
    pub(super) replicas: Vec<NodeId>,
}

/// A change in which `taker` gets the role that `giver` had.
pub(super) struct Handover {
    pub(super) giver: NodeId,
    pub(super) taker: NodeId,
    pub(super) change: Change,
}

/// A rule that hands single leaders or followers from one node to another.
pub(super) struct Sweep<'a> {
    pub(super) role: Role,
    pub(super) reason: Reason,
    /// The nodes that should take from a giver, the most deserving first.
    pub(super) takers: &'a dyn Fn(&Board<'_>, NodeId) -> Vec<NodeId>,
    pub(super) approves: &'a dyn Fn(&Board<'_>, &Handover) -> bool,
}

pub(super) struct Board<'a> {
    cluster: &'a mut Cluster,
    pub(super) topic: Topic<'a>,
    pub(super) ranges: &'a [Range<'a>],
    /// Of the whole topic, of which `ranges` may be a part.
    pub(super) counts: &'a mut Counts,
    /// Of those among `ranges` that fill the disks.
    pub(super) filling: Counts,
    /// The settled, allowed nodes that have room. Sorted.
    pub(super) takers: Vec<NodeId>,
    /// Those of `takers` that meet the soft rule as well as any node does. Sorted.
    pub(super) leaders: Vec<NodeId>,
    least_penalty: usize,
    /// The indexes of the ranges that may move, the busiest first. Some may be resting.
    pub(super) movable: Vec<usize>,
    moves: SortedMap<usize, Move>,
    moves_max: usize,
}

impl<'a> Board<'a> {
    pub(super) fn new(
        cluster: &'a mut Cluster,
        topic: Topic<'a>,
        counts: &'a mut Counts,
        ranges: &'a [Range<'a>],
        moves_max: usize,
    ) -> Self {
        let rules = topic.rules;
        let allowed =
            || cluster.nodes().filter(|(id, node)| rules.allows(*id) && node.fitness() < Fitness::Lost);
        let least_penalty = allowed().map(|(id, _)| rules.penalty(id)).min().unwrap_or(0);
        let takers =
            allowed().filter(|(_, node)| node.standing == Standing::Settled && cluster.has_room(node));
        let takers: Vec<NodeId> = takers.map(|(id, _)| id).collect();
        let leaders = takers.iter().copied().filter(|id| rules.penalty(*id) == least_penalty).collect();
        // While a stand-in leads, the range's figures say nothing about its assigned nodes.
        let is_movable = |range: &Range<'_>| {
            !range.is_manual
                && range.replicas.len() > 1
                && cluster.node(range.replicas[0]).standing == Standing::Settled
        };
        let mut movable: Vec<usize> = (0..ranges.len()).filter(|index| is_movable(&ranges[*index])).collect();
        movable.shared_sort_by_key(|index| Reverse(ranges[*index].load.of_leader()));
        let moves = SortedMap::new();
        let filling = ranges.iter().filter(|range| range.load.fills_disks());
        let filling = Counts::of(filling.map(|range| range.replicas));
        Self {
            cluster,
            topic,
            ranges,
            counts,
            filling,
            takers,
            leaders,
            least_penalty,
            movable,
            moves,
            moves_max,
        }
    }

    pub(super) fn into_moves(mut self) -> Vec<Move> {
        let mut moves = Vec::new();
        for index in &self.movable {
            let planned = self.moves.remove(index);
            moves.extend(planned.filter(|planned| planned.replicas != self.ranges[*index].replicas));
        }
        moves
    }

    pub(super) fn load(&self, node: NodeId) -> NodeLoad {
        self.cluster.node(node).load
    }

    pub(super) fn is_settled(&self, node: NodeId) -> bool {
        self.cluster.node(node).standing == Standing::Settled
    }

    /// The nodes that are `takers`, or will be once they have settled. A move that would be wrong then is not made
    /// while they are away, or a node that flaps would cause moves.
    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> {
        let staying = self.cluster.nodes().filter(|(_, node)| node.fitness() < Fitness::Lost);
        let with_room = staying.filter(|(_, node)| self.cluster.has_room(node));
        with_room.map(|(id, _)| id).filter(|id| self.topic.rules.allows(*id))
    }

    pub(super) fn can_lead(&self, node: NodeId) -> bool {
        self.leaders.binary_search(&node).is_ok()
    }

    /// Whether another node meets the soft rule better.
    pub(super) fn is_penalized(&self, node: NodeId) -> bool {
        self.topic.rules.penalty(node) > self.least_penalty
    }

    /// With the planned changes.
    pub(super) fn replicas(&self, index: usize) -> &[NodeId] {
        self.moves.get(&index).map_or(self.ranges[index].replicas, |planned| &planned.replicas[..])
    }

    /// The movable ranges that do not rest, the busiest first.
    pub(super) fn awake(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.movable.iter().copied().filter(|index| !self.ranges[*index].is_resting)
    }

    /// How many more ranges may move.
    pub(super) fn moves_left(&self) -> usize {
        self.moves_max.saturating_sub(self.moves.len())
    }

    /// Whether `taker` can join the range in the place of `giver`, with the set at least as well placed.
    pub(super) fn can_replace(&self, index: usize, giver: NodeId, taker: NodeId) -> bool {
        let rules = self.topic.rules;
        let set = self.replicas(index);
        if set.contains(&taker) || !self.is_settled(giver) || self.ranges[index].stand_in == Some(giver) {
            return false;
        }
        Kind::of(rules, giver) == Kind::of(rules, taker)
            || rules.cost(&replaced(set, giver, taker)) <= rules.cost(set)
    }

    /// The changes that make `taker` the leader. Unless it is a follower, a replica must make room: first the one that
    /// has the most.
    pub(super) fn ways_to_lead(&self, index: usize, taker: NodeId) -> Vec<Change> {
        let set = self.replicas(index);
        if set.contains(&taker) {
            return vec![Change { index, replicas: led_by(set, taker) }];
        }
        let range = self.ranges[index].load;
        let burden = |node: NodeId| {
            let is_leader = node == set[0];
            let total = self.load(node);
            let remaining = total.load.saturating_sub(if is_leader { range.served } else { 0 });
            let load = if range.is_busy() { remaining } else { 0 };
            Reverse((load, self.counts.replicas(node), total.replicas, is_leader))
        };
        let leavers = ranked(set, |node| self.can_replace(index, node, taker), burden);
        let change =
            |leaver: NodeId| Change { index, replicas: led_by(&replaced(set, leaver, taker), taker) };
        leavers.into_iter().map(change).collect()
    }

    /// A range that changes again keeps its first reason.
    pub(super) fn apply(&mut self, change: Change, reason: Reason) {
        let Change { index, replicas } = change;
        let range = self.ranges[index];
        let old = self.replicas(index).to_vec();
        self.cluster.shift(&old, &replicas, range.load);
        self.counts.remove(&old);
        self.counts.add(&replicas);
        if range.load.fills_disks() {
            self.filling.remove(&old);
            self.filling.add(&replicas);
        }
        let reason = self.moves.get(&index).map_or(reason, |earlier| earlier.reason);
        self.moves
            .insert(index, Move { range: range.seq, replicas, reason, is_urgent: reason != Reason::Disk });
    }

    /// Offers each of the ranges in `order` to the rule once. Returns whether any has moved.
    pub(super) fn sweep(&mut self, order: &[usize], rule: &Sweep<'_>) -> bool {
        // Valid until the next move. Most givers have no taker, so a range costs one look-up for each replica.
        let mut takers: SortedMap<NodeId, Vec<NodeId>> = SortedMap::new();
        let mut has_moved = false;
        for &index in order {
            let positions = match rule.role {
                Role::Leader => 0..1,
                Role::Follower => 1..self.replicas(index).len(),
            };
            for position in positions {
                if self.moves_left() == 0 {
                    return has_moved;
                }
                let giver = self.replicas(index)[position];
                let candidates = takers.entry(giver).or_insert_with(|| (rule.takers)(self, giver));
                if let Some(change) = self.hand_over(index, giver, candidates, rule) {
                    self.apply(change, rule.reason);
                    takers.clear();
                    has_moved = true;
                }
            }
        }
        has_moved
    }

    fn hand_over(&self, index: usize, giver: NodeId, takers: &[NodeId], rule: &Sweep<'_>) -> Option<Change> {
        let set = self.replicas(index);
        let mut refused: Vec<Kind> = Vec::new();
        for &taker in takers {
            let kind = Kind::of(self.topic.rules, taker);
            let is_member = set.contains(&taker);
            if is_member && rule.role == Role::Follower || !is_member && refused.contains(&kind) {
                continue;
            }
            let changes = match rule.role {
                Role::Leader => self.ways_to_lead(index, taker),
                Role::Follower if self.can_replace(index, giver, taker) => {
                    vec![Change { index, replicas: replaced(set, giver, taker) }]
                }
                Role::Follower => Vec::new(),
            };
            if changes.is_empty() {
                refused.push(kind);
            }
            let mut handovers = changes.into_iter().map(|change| Handover { giver, taker, change });
            if let Some(approved) = handovers.find(|handover| (rule.approves)(self, handover)) {
                return Some(approved.change);
            }
        }
        None
    }
}

/// The `nodes` that are `wanted`, sorted by `key`.
pub(super) fn ranked<K: Ord>(
    nodes: &[NodeId],
    wanted: impl Fn(NodeId) -> bool,
    key: impl Fn(NodeId) -> K,
) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = nodes.iter().copied().filter(|node| wanted(*node)).collect();
    nodes.shared_sort_by_key(|node| key(*node));
    nodes
}
