//! Chooses the replica set for a new segment whose primary is this node.
//!
//! This module decides which nodes are eligible. `core/placement` ranks them and applies the topic's rules.

use std::collections::BTreeMap;
use std::time::Duration;

use metadata::cluster::NodeState;
use placement::rank::{Item, rank};
use placement::rules::Rules;
use types::{Instant, NodeId, SegmentId, TopicId, quorum};

use crate::node::Context;

/// How long placement avoids a node after one of its replicas failed or lagged.
const AVOID_DURATION: Duration = Duration::from_secs(60);

/// How long placement avoids a node that said that it is not serving.
const NOT_SERVING_AVOID_DURATION: Duration = Duration::from_secs(1);

/// Nodes that are temporarily excluded from placement.
#[derive(Debug, Default)]
pub(crate) struct AvoidedNodes {
    until: BTreeMap<NodeId, Instant>,
}

impl AvoidedNodes {
    fn contains(&self, node: NodeId, now: Instant) -> bool {
        self.until.get(&node).is_some_and(|until| now < *until)
    }
}

impl Context {
    /// Temporarily prefers other nodes over one whose replica failed or lagged.
    pub(crate) fn avoid(&mut self, node: NodeId) {
        self.avoid_for(node, AVOID_DURATION);
    }

    /// Lets another node open the next segment, because `node` is connected but still starting, or suspended.
    pub(crate) fn avoid_not_serving(&mut self, node: NodeId) {
        if !self.avoided_nodes.contains(node, self.now) {
            self.avoid_for(node, NOT_SERVING_AVOID_DURATION);
        }
    }

    /// The eligible nodes that best meet the topic's constraints, without this one if it cannot reach the
    /// leader that registers the topic's segments.
    pub(crate) fn primary_candidates(&self, topic: TopicId) -> Vec<NodeId> {
        let mut nodes = self.eligible_nodes();
        if self.meta.owner_of(topic).is_some_and(|vnode| self.meta.is_isolated_from(vnode)) {
            nodes.retain(|node| *node != self.config.node);
        }
        if self.policy_of(topic).has_constraints() {
            let rules = self.segment_rules(topic);
            nodes.retain(|node| rules.allows(*node));
            let least = nodes.iter().map(|node| rules.penalty(*node)).min();
            nodes.retain(|node| Some(rules.penalty(*node)) == least);
        }
        nodes
    }

    fn avoid_for(&mut self, node: NodeId, duration: Duration) {
        let now = self.now;
        self.avoided_nodes.until.retain(|_, until| now < *until);
        self.avoided_nodes.until.insert(node, now.plus(duration));
    }

    /// The active, healthy nodes that are not being avoided.
    pub(crate) fn eligible_nodes(&self) -> Vec<NodeId> {
        let nodes = self.meta.cluster().nodes().filter(|(_, node)| node.state == NodeState::Active);
        let eligible = nodes.map(|(id, _)| id).filter(|id| self.liveness.is_usable(*id));
        eligible.filter(|id| !self.avoided_nodes.contains(*id, self.now)).collect()
    }

    /// Avoided but otherwise eligible nodes, ordered by when their exclusion expires.
    fn fallback_nodes(&self) -> Vec<NodeId> {
        let is_active =
            |id: NodeId| self.meta.cluster().node(id).is_some_and(|node| node.state == NodeState::Active);
        let avoided = self
            .avoided_nodes
            .until
            .iter()
            .filter(|(id, until)| self.now < **until && self.liveness.is_usable(**id) && is_active(**id));
        let mut avoided: Vec<(Instant, NodeId)> = avoided.map(|(id, until)| (*until, *id)).collect();
        avoided.sort_unstable();
        avoided.into_iter().map(|(_, id)| id).collect()
    }

    /// Whether this node is draining or removed, and so may be shut down at any moment.
    pub(crate) fn is_decommissioning(&self) -> bool {
        let (cluster, local) = (self.meta.cluster(), self.config.node);
        cluster.is_node_removed(local)
            || cluster.node(local).is_some_and(|node| node.state == NodeState::Draining)
    }

    /// Whether this node should not open segments, because it is being decommissioned or only other nodes are
    /// eligible.
    pub(crate) fn declines_primary(&self, topic: TopicId) -> bool {
        let (local, eligible) = (self.config.node, self.primary_candidates(topic));
        self.is_decommissioning() || !eligible.is_empty() && !eligible.contains(&local)
    }

    /// Chooses a replica set with this node first, or `None` if the topic's hard rules cannot be met.
    pub(crate) fn choose_replicas(&self, segment: SegmentId) -> Option<Vec<NodeId>> {
        let (local, topic) = (self.config.node, segment.range.topic);
        let (rules, factor) = (self.segment_rules(topic), self.replication_factor(topic));
        let is_follower = |node: &NodeId| *node != local && rules.allows(*node);
        let mut nodes = rank(Item::Segment(segment), &self.eligible_nodes());
        nodes.retain(is_follower);
        nodes.insert(0, local);
        // A node that failed recently is better than too few replicas.
        let missing = quorum::ack_count(factor).saturating_sub(nodes.len());
        nodes.extend(self.fallback_nodes().into_iter().filter(is_follower).take(missing));
        self.acceptable_set(&rules, &nodes, factor).filter(|_| rules.allows(local))
    }

    fn acceptable_set(&self, rules: &Rules, ranked: &[NodeId], factor: usize) -> Option<Vec<NodeId>> {
        let set = rules.choose(ranked, factor);
        let excludes_too_many = !rules.excluded.is_empty() && set.len() < self.replicas_min(factor);
        (rules.accepts(&set) && !excludes_too_many).then_some(set)
    }

    /// Whether the eligible nodes cannot meet the topic's hard rules, so that no segment can be opened.
    pub(crate) fn lacks_domains(&self, topic: TopicId) -> bool {
        let (rules, factor) = (self.segment_rules(topic), self.replication_factor(topic));
        self.acceptable_set(&rules, &self.eligible_nodes(), factor).is_none()
    }

    /// Whether the topic's hard rules can be met now, but not without `node`.
    pub(crate) fn placement_needs(&self, topic: TopicId, node: NodeId) -> bool {
        let (rules, factor) = (self.segment_rules(topic), self.replication_factor(topic));
        let mut nodes = [self.eligible_nodes(), self.fallback_nodes()].concat();
        let is_met = self.acceptable_set(&rules, &nodes, factor).is_some();
        nodes.retain(|other| *other != node);
        is_met && self.acceptable_set(&rules, &nodes, factor).is_none()
    }

    /// Whether the topic's policy calls for another replica set than this one, whose primary is this node.
    pub(crate) fn is_misplaced(&self, segment: SegmentId, replicas: &[NodeId]) -> bool {
        let policy = self.policy_of(segment.range.topic);
        if !policy.has_constraints() {
            return false;
        }
        let rules = self.segment_rules(segment.range.topic);
        let is_better =
            |set: Vec<NodeId>| set.len() == replicas.len() && rules.cost(&set) < rules.cost(replicas);
        !rules.accepts(replicas)
            || replicas.len() > self.replication_factor(segment.range.topic)
            || self.choose_replicas(segment).is_some_and(is_better)
    }
}
