//! Rule 1, for one range: its width, hard rules, free space, zones and soft rules.
//!
//! None of this waits for the balance delay or needs fresh loads. A node that is merely down keeps its place, and
//! gets no new one.

use std::cmp::Reverse;

use types::NodeId;

use super::choice::{Claims, Role, best_addition, breach, led_by, replaced, without};
use super::cluster::{Cluster, Counts, Fitness, Node, Standing};
use super::{RangeLoad, Reason, Topic};
use crate::rules::Cost;

/// A range's replicas under rule 1. The change is urgent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The preferred leader is first.
    pub replicas: Vec<NodeId>,
    /// The first of the reasons, if there are several.
    pub reason: Reason,
}

/// Applies rule 1 to a range, or returns `None` if nothing can be improved now.
///
/// `counts` includes the range, and follows the change. For a range that breaks no rule, the cost does not grow with
/// the number of nodes. `stand_in` is the replica that leads in place of the first.
pub fn repair(
    cluster: &mut Cluster,
    topic: Topic<'_>,
    counts: &mut Counts,
    replicas: &[NodeId],
    stand_in: Option<NodeId>,
) -> Option<Repaired> {
    let leader = *replicas.first()?;
    let lasting_stand_in = stand_in.filter(|_| !topic.may_move_leaders);
    let mut draft =
        Draft { cluster, topic, counts, leader, lasting_stand_in, set: replicas.to_vec(), reason: None };
    draft.shrink();
    for node in draft.set.clone() {
        draft.relieve(node, replicas);
    }
    // Further nodes would look like copies of a range that has none in reach.
    if draft.set.iter().any(|node| is_up(&draft.cluster.node(*node))) {
        draft.grow(is_up);
    }
    while draft.spread() {}
    draft.elect();
    let repaired = Repaired { reason: draft.reason?, replicas: draft.set };
    counts.remove(replicas);
    counts.add(&repaired.replicas);
    cluster.shift(replicas, &repaired.replicas, RangeLoad::default());
    Some(repaired)
}

/// The first assignment of a range that is on the nodes `present`, leader first: those, and more up to the factor.
///
/// As in a [`layout`](super::layout()), a node that is down is added only if no other is left. The range is added to
/// `counts`. If `present` is empty, the result is a layout, and so may be empty too.
pub fn extend(
    cluster: &mut Cluster,
    topic: Topic<'_>,
    counts: &mut Counts,
    present: &[NodeId],
) -> Vec<NodeId> {
    let Some(&leader) = present.first() else {
        let set = super::layout(cluster, topic, counts, 1, 1).pop().unwrap_or_default();
        counts.add(&set);
        return set;
    };
    let mut draft =
        Draft { cluster, topic, counts, leader, lasting_stand_in: None, set: present.to_vec(), reason: None };
    draft.grow(|_| true);
    let set = draft.set;
    counts.add(&set);
    cluster.shift(&[], &set, RangeLoad::default());
    set
}

fn is_up(node: &Node) -> bool {
    node.fitness() < Fitness::Down
}

struct Draft<'a> {
    cluster: &'a Cluster,
    topic: Topic<'a>,
    counts: &'a Counts,
    /// The preferred leader before the change.
    leader: NodeId,
    /// A stand-in that leads until an election, because returns are off.
    lasting_stand_in: Option<NodeId>,
    set: Vec<NodeId>,
    /// `None` while `set` is unchanged.
    reason: Option<Reason>,
}

impl Draft<'_> {
    fn change(&mut self, set: Vec<NodeId>, reason: Reason) {
        self.set = set;
        self.reason = self.reason.or(Some(reason));
    }

    /// Why the node may not stay, even if nothing replaces it.
    fn eviction(&self, node: NodeId) -> Option<Reason> {
        if self.cluster.node(node).standing == Standing::Leaving {
            return Some(Reason::Drain);
        }
        (!self.topic.rules.allows(node)).then_some(Reason::HardRule)
    }

    fn breach(&self, set: &[NodeId]) -> usize {
        breach(self.topic.rules, self.topic.rules.cost(set))
    }

    fn addition(&self, set: &[NodeId], role: Role, admits: impl Fn(&Node) -> bool) -> Option<NodeId> {
        let claims = Claims::new(self.cluster, self.topic);
        best_addition(self.cluster, self.topic.rules, set, admits, |id| claims.of(self.counts, role, id))
    }

    /// The set with the best admitted node in the place of `node`.
    fn succeeded(&self, node: NodeId, admits: impl Fn(&Node) -> bool) -> Option<Vec<NodeId>> {
        let role = if node == self.leader { Role::Leader } else { Role::Follower };
        let successor = self.addition(&without(&self.set, node), role, admits)?;
        Some(replaced(&self.set, node, successor))
    }

    fn shrink(&mut self) {
        while self.set.len() > self.topic.factor.max(1) {
            let worth = |node: &NodeId| {
                let fitness = self.cluster.node(*node).fitness();
                let may_stay = self.eviction(*node).is_none() && fitness != Fitness::Lost;
                let cost_without = self.topic.rules.cost(&without(&self.set, *node));
                (
                    may_stay,
                    Some(*node) == self.lasting_stand_in,
                    *node == self.leader,
                    cost_without,
                    Reverse((fitness, self.counts.replicas(*node))),
                )
            };
            let Some(least) = self.set.iter().copied().min_by_key(worth) else { return };
            self.change(without(&self.set, least), Reason::Factor);
        }
    }

    fn grow(&mut self, admits: fn(&Node) -> bool) {
        while self.set.len() < self.topic.factor {
            let Some(next) = self.addition(&self.set, Role::Follower, admits) else { return };
            self.change([&self.set[..], &[next]].concat(), Reason::Factor);
        }
    }

    /// Takes the range from `node` if that should not have it. `holders` is the list before any change.
    fn relieve(&mut self, node: NodeId, holders: &[NodeId]) {
        if let Some(reason) = self.eviction(node) {
            return self.evict(node, reason);
        }
        let state = self.cluster.node(node);
        let (successor, reason) = if state.standing == Standing::Lost {
            let has_other_copy = holders.iter().any(|holder| is_up(&self.cluster.node(*holder)));
            (self.succeeded(node, is_up).filter(|_| has_other_copy), Reason::LostNode)
        } else if is_up(&state) && state.is_nearly_full() && self.set.len() > 1 {
            (self.succeeded(node, |taker| self.can_take_more(taker)), Reason::FreeSpace)
        } else {
            return;
        };
        if let Some(set) = successor.filter(|set| self.breach(set) <= self.breach(&self.set)) {
            self.change(set, reason);
        }
    }

    fn evict(&mut self, node: NodeId, reason: Reason) {
        if let Some(set) = self.succeeded(node, is_up) {
            return self.change(set, reason);
        }
        // The list narrows only if the cluster does. A successor that is down is waited for.
        let rest = without(&self.set, node);
        let has_successor = self.succeeded(node, |_| true).is_some();
        let can_store = |id: NodeId| self.cluster.is_registered(id) && self.topic.rules.allows(id);
        let width = rest.iter().filter(|other| can_store(**other)).count();
        let is_needed = can_store(node) && width < self.topic.width_min;
        if !has_successor && !is_needed && rest.iter().any(|other| self.eviction(*other).is_none()) {
            self.change(rest, reason);
        }
    }

    /// Whether a node gets replicas that could also stay where they are.
    fn can_take_more(&self, node: &Node) -> bool {
        matches!(node.standing, Standing::Settled | Standing::Steady) && self.cluster.has_room(node)
    }

    /// Makes the one replacement that lowers the cost most. Returns whether there was any.
    fn spread(&mut self) -> bool {
        let rules = self.topic.rules;
        let cost = rules.cost(&self.set);
        if cost == Cost::default() || self.set.len() == 1 {
            return false;
        }
        let is_hard = breach(rules, cost) > 0;
        let may_go = |node: &NodeId| {
            let leads = *node == self.leader || Some(*node) == self.lasting_stand_in;
            let is_fixed = leads && !self.topic.may_move_leaders && !is_hard;
            is_up(&self.cluster.node(*node)) && !is_fixed
        };
        let mut options = Vec::new();
        for node in self.set.iter().copied().filter(may_go) {
            let Some(set) = self.succeeded(node, |taker| self.can_take_more(taker)) else { continue };
            options.push((rules.cost(&set), node == self.leader, Reverse(self.counts.replicas(node)), set));
        }
        let Some((.., set)) = options.into_iter().min().filter(|(lowest, ..)| *lowest < cost) else {
            return false;
        };
        self.change(set, if is_hard { Reason::HardRule } else { Reason::Spread });
        true
    }

    /// Chooses another leader if the old one has gone, or waits for a successor.
    fn elect(&mut self) {
        let eviction = self.eviction(self.leader);
        if self.set.contains(&self.leader) && eviction.is_none() {
            return;
        }
        let claims = Claims::new(self.cluster, self.topic);
        let rank = |node: &NodeId| {
            let fitness = self.cluster.node(*node).fitness();
            (fitness, self.topic.rules.penalty(*node), claims.of(self.counts, Role::Leader, *node))
        };
        let staying = self.set.iter().copied().filter(|node| self.eviction(*node).is_none());
        let Some(best) = staying.min_by_key(rank) else { return };
        if !self.set.contains(&self.leader) {
            self.set = led_by(&self.set, best);
        } else if let Some(reason) = eviction.filter(|_| is_up(&self.cluster.node(best))) {
            self.change(led_by(&self.set, best), reason);
        }
    }
}
