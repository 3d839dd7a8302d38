//! The replicas of new ranges.

use types::NodeId;
use types::collections::SharedSort;

use super::choice::{Claims, Role, best_addition, replaced, without};
use super::cluster::{Cluster, Counts, Fitness};
use super::{RangeLoad, Topic};

/// How often each follower is chosen again, now that the later ones are known. One pass nearly always suffices.
const REVISIONS_MAX: usize = 4;

/// The replica lists for `count` new ranges of a topic whose other ranges are counted in `existing`.
///
/// There are at most `sets_max` lists, and range `i` gets list `i % len`. A node that is not healthy is used only to
/// reach the factor or to meet a hard rule. The result is empty if the hard rules cannot be met.
pub fn layout(
    cluster: &mut Cluster,
    topic: Topic<'_>,
    existing: &Counts,
    count: usize,
    sets_max: usize,
) -> Vec<Vec<NodeId>> {
    let claims = Claims::new(cluster, topic);
    let mut draft = Draft { cluster, topic, claims, counts: existing.clone(), sets: Vec::new() };
    if count <= sets_max {
        draft.choose_leaders(count);
    } else {
        draft.choose_repeating_leaders(sets_max);
    }
    draft.choose_followers();
    for _ in 0..REVISIONS_MAX {
        if !draft.revise_followers() {
            break;
        }
    }
    let mut sets = draft.sets;
    // A leader's zone can make a strict rule impossible to meet.
    let Some(accepted) = sets.iter().find(|set| topic.rules.accepts(set)).cloned() else { return Vec::new() };
    for set in &mut sets {
        if !topic.rules.accepts(set) {
            set.clone_from(&accepted);
        }
    }
    for set in sets.iter().cycle().take(count) {
        cluster.shift(&[], set, RangeLoad::default());
    }
    sets
}

struct Draft<'a> {
    cluster: &'a Cluster,
    topic: Topic<'a>,
    claims: Claims<'a>,
    /// Includes `sets`.
    counts: Counts,
    sets: Vec<Vec<NodeId>>,
}

impl Draft<'_> {
    /// The fittest allowed nodes, and of those the ones that meet the soft rule best.
    fn leaders(&self) -> Vec<NodeId> {
        let rules = self.topic.rules;
        let rank = |id: NodeId| (self.cluster.node(id).fitness(), rules.penalty(id));
        let staying = self.cluster.nodes().filter(|(_, node)| node.fitness() != Fitness::Leaving);
        let mut nodes: Vec<NodeId> = staying.map(|(id, _)| id).filter(|id| rules.allows(*id)).collect();
        let best = nodes.iter().map(|id| rank(*id)).min();
        nodes.retain(|id| Some(rank(*id)) == best);
        nodes
    }

    fn choose_leaders(&mut self, count: usize) {
        let leaders = self.leaders();
        for _ in 0..count {
            let next = leaders.iter().min_by_key(|id| self.claims.of(&self.counts, Role::Leader, **id));
            let Some(leader) = next else { return };
            self.start_set(*leader);
        }
    }

    /// Lists that repeat must be even among themselves, or each repetition would add to the difference.
    fn choose_repeating_leaders(&mut self, sets_max: usize) {
        let mut leaders = self.leaders();
        leaders.shared_sort_by_key(|id| self.claims.of(&self.counts, Role::Leader, *id));
        let whole_turns = sets_max - sets_max.checked_rem(leaders.len()).unwrap_or(0);
        let set_count = if whole_turns == 0 { sets_max } else { whole_turns };
        self.counts = Counts::default();
        for leader in leaders.iter().cycle().take(set_count) {
            self.start_set(*leader);
        }
    }

    fn start_set(&mut self, leader: NodeId) {
        self.counts.add(&[leader]);
        self.sets.push(vec![leader]);
    }

    fn choose_followers(&mut self) {
        let node_count = self.cluster.nodes().count();
        for index in 0..self.sets.len() {
            // Only the last turn decides who gets the remainder. Lots decide the others, so that the ranges of a
            // failed leader go to many nodes.
            let is_last_turn = self.sets.len() - index <= node_count;
            let claims = self.claims.redrawn(index);
            let mut set = self.sets[index].clone();
            while set.len() < self.topic.factor {
                let order = |id: NodeId| {
                    let claim = claims.of(&self.counts, Role::Follower, id);
                    if is_last_turn { claim } else { claim.within_topic() }
                };
                let Some(next) = best_addition(self.cluster, self.topic.rules, &set, |_| true, order) else {
                    break;
                };
                set.push(next);
            }
            self.store(index, set);
        }
    }

    /// Replaces each follower for which there is a clearly better one. Returns whether there was any.
    fn revise_followers(&mut self) -> bool {
        let mut has_changed = false;
        for index in 0..self.sets.len() {
            for position in 1..self.sets[index].len() {
                let set = &self.sets[index];
                let follower = set[position];
                let order =
                    |id: NodeId| (self.counts.replicas(id) + u64::from(id != follower), id != follower);
                let best =
                    best_addition(self.cluster, self.topic.rules, &without(set, follower), |_| true, order);
                if let Some(better) = best.filter(|best| *best != follower) {
                    let revised = replaced(set, follower, better);
                    self.store(index, revised);
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    fn store(&mut self, index: usize, set: Vec<NodeId>) {
        self.counts.remove(&self.sets[index]);
        self.counts.add(&set);
        self.sets[index] = set;
    }
}
