//! Chooses the node for a replica that must go somewhere.

use types::NodeId;
use types::collections::SortedMap;
use xxhash_rust::xxh64::xxh64;

use super::cluster::{Cluster, Counts, Fitness, Node};
use super::{Tolerance, Topic};
use crate::domains::Domain;
use crate::load::NodeLoad;
use crate::rules::{Cost, Rules};

/// What a replica weighs beside its traffic, in bytes per second.
const REPLICA_WEIGHT: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
}

/// Nodes of one kind are the same to the rules.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Kind {
    domain: Domain,
    penalty: usize,
}

impl Kind {
    pub(super) fn of(rules: &Rules, node: NodeId) -> Self {
        let domain = rules.domains.as_ref().and_then(|domains| domains.of(node));
        Self { domain, penalty: rules.penalty(node) }
    }
}

/// How far a set is from the hard rules on domains.
pub(super) fn breach(rules: &Rules, cost: Cost) -> usize {
    if rules.strict_domains { cost.missing_domains.saturating_add(cost.excess_skew) } else { 0 }
}

/// The admitted node that goes best with `set`: by the hard rules, its fitness, the other rules, and then `order`.
pub(super) fn best_addition<K: Ord>(
    cluster: &Cluster,
    rules: &Rules,
    set: &[NodeId],
    admits: impl Fn(&Node) -> bool,
    order: impl Fn(NodeId) -> K,
) -> Option<NodeId> {
    let mut costs: SortedMap<Kind, Cost> = SortedMap::new();
    let mut ranked = Vec::new();
    for (id, node) in cluster.nodes() {
        if set.contains(&id) || !rules.allows(id) || node.fitness() == Fitness::Leaving || !admits(node) {
            continue;
        }
        let cost = *costs.entry(Kind::of(rules, id)).or_insert_with(|| rules.cost(&[set, &[id]].concat()));
        ranked.push((breach(rules, cost), node.fitness(), cost, order(id), id));
    }
    ranked.into_iter().min().map(|(.., id)| id)
}

/// Whether a node carries so much more than another that it should get no range only to even out their numbers.
pub(super) fn outweighs(tolerance: Tolerance, node: NodeLoad, other: NodeLoad) -> bool {
    tolerance.exceeds(node.load, other.load) && tolerance.exceeds(weight(node), weight(other))
}

fn weight(node: NodeLoad) -> u64 {
    node.load.saturating_add(node.replicas.saturating_mul(REPLICA_WEIGHT))
}

/// A node's claim to one more range. The least is served first, and earlier fields matter more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    topic_leaders: u64,
    topic_replicas: u64,
    /// Zero unless it outweighs the lightest node. A small difference would otherwise attract every new topic.
    excess_weight: u64,
    ranges: u64,
    weight: u64,
    lot: u64,
}

impl Claim {
    /// Without the figures that are the same for all of a topic's ranges, and would give them the same neighbours.
    pub(super) fn within_topic(self) -> Self {
        Self { excess_weight: 0, ranges: 0, weight: 0, ..self }
    }
}

/// Computes the nodes' claims.
#[derive(Clone, Copy)]
pub(super) struct Claims<'a> {
    cluster: &'a Cluster,
    lightest: NodeLoad,
    tolerance: Tolerance,
    seed: u64,
}

impl<'a> Claims<'a> {
    pub(super) fn new(cluster: &'a Cluster, topic: Topic<'_>) -> Self {
        let Topic { rules, seed, tolerance, .. } = topic;
        let healthy =
            cluster.nodes().filter(|(id, node)| rules.allows(*id) && node.fitness() == Fitness::Healthy);
        let lightest = healthy.map(|(_, node)| node.load).min_by_key(|load| weight(*load));
        Self { cluster, lightest: lightest.unwrap_or_default(), tolerance, seed }
    }

    /// The same claims, with other lots for the ties.
    pub(super) fn redrawn(self, draw: usize) -> Self {
        Self { seed: self.seed.wrapping_add(draw as u64), ..self }
    }

    pub(super) fn of(self, counts: &Counts, role: Role, node: NodeId) -> Claim {
        let load = self.cluster.node(node).load;
        let claim = Claim {
            excess_weight: if outweighs(self.tolerance, load, self.lightest) { weight(load) } else { 0 },
            weight: weight(load),
            lot: xxh64(&node.0.to_be_bytes(), self.seed),
            ..Claim::default()
        };
        match role {
            Role::Leader => Claim { topic_leaders: counts.leaders(node), ranges: load.leaders, ..claim },
            Role::Follower => Claim { topic_replicas: counts.replicas(node), ranges: load.replicas, ..claim },
        }
    }
}

pub(super) fn without(set: &[NodeId], node: NodeId) -> Vec<NodeId> {
    set.iter().copied().filter(|other| *other != node).collect()
}

/// `to` takes the position of `from`.
pub(super) fn replaced(set: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    set.iter().map(|node| if *node == from { to } else { *node }).collect()
}

/// `leader` comes first, and the others keep their order.
pub(super) fn led_by(set: &[NodeId], leader: NodeId) -> Vec<NodeId> {
    [vec![leader], without(set, leader)].concat()
}
