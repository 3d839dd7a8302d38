//! Chooses the replica set for a new segment whose primary is this node.
//!
//! This module decides which nodes are eligible and which failure domain each is in. `core/placement` ranks
//! them.
//!
//! | | Segment replicas | Raft members |
//! |---|---|---|
//! | Attribute | Topic policy, else `spread_by` | `spread_by` |
//! | A node's value | Its own attribute | `topology`, else its own attribute |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{Node, NodeState, Setting};
use metadata::vnode::Vnode;
use placement::domains::Domains;
use placement::place::{self, MinDomains, Policy};
use placement::rank::{Item, rank};
use types::{Instant, NodeId, SegmentId, TopicId, VnodeId, quorum};

use crate::api::config::Placement;
use crate::metadata::CLUSTER;
use crate::node::Context;

/// How long placement avoids a node after one of its replicas failed or lagged.
const AVOID_DURATION: Duration = Duration::from_secs(60);

/// How long placement avoids a node that said that it is not serving.
const NOT_SERVING_AVOID_DURATION: Duration = Duration::from_secs(1);

/// Counts of placements that span too few failure domains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DomainViolations {
    /// Segments in the vnodes that this node leads.
    pub segments: usize,
    /// Raft groups of the vnodes that this node leads.
    pub vnodes: usize,
}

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

    /// The eligible nodes, without this one if it cannot reach the leader that registers the topic's segments.
    pub(crate) fn primary_candidates(&self, topic: TopicId) -> Vec<NodeId> {
        let mut nodes = self.eligible_nodes();
        if self.meta.owner_of(topic).is_some_and(|vnode| self.meta.is_isolated_from(vnode)) {
            nodes.retain(|node| *node != self.config.node);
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

    /// Chooses a replica set with this node first. Fails only if a hard failure domain requirement cannot be
    /// met.
    pub(crate) fn choose_replicas(&self, segment: SegmentId) -> Result<Vec<NodeId>, place::Error> {
        let local = self.config.node;
        let mut nodes = rank(Item::Segment(segment), &self.eligible_nodes());
        nodes.retain(|node| *node != local);
        nodes.insert(0, local);
        // A node that failed recently is better than too few replicas.
        let required = quorum::ack_count(self.config.segment_replicas.max(1));
        if nodes.len() < required {
            nodes.extend(
                self.fallback_nodes().into_iter().filter(|node| *node != local).take(required - nodes.len()),
            );
        }
        let domains = self.segment_domains(segment.range.topic);
        if let Some(domains) = &domains {
            nodes = domains.interleave(&nodes);
        }
        nodes.truncate(self.config.segment_replicas.max(1));
        self.check_domains(domains.as_ref(), &nodes)?;
        Ok(nodes)
    }

    /// The smallest replica set allowed: a majority of the replication factor that the cluster can support.
    ///
    /// A node that sees fewer peers is partitioned, and its undersized registration would commit once the
    /// partition ends.
    pub(crate) fn replicas_min(&self) -> usize {
        let active = self.meta.cluster().nodes().filter(|(_, node)| node.state == NodeState::Active).count();
        quorum::ack_count(self.config.segment_replicas.min(active).max(1))
    }

    /// Enforces a hard minimum on the number of failure domains.
    fn check_domains(&self, domains: Option<&Domains>, nodes: &[NodeId]) -> Result<(), place::Error> {
        let covered = domains.map_or(nodes.len(), |domains| domains.count(nodes));
        match self.config.placement.min_domains {
            Some(MinDomains { count: required, policy: Policy::Hard }) if covered < required => {
                Err(place::Error::InsufficientDomains { covered, required })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether the eligible nodes span too few failure domains to open any segment of `topic`.
    pub(crate) fn lacks_domains(&self, topic: TopicId) -> bool {
        let eligible = self.eligible_nodes();
        let domains = self.segment_domains(topic);
        let best = domains.as_ref().map_or(eligible.clone(), |domains| domains.interleave(&eligible));
        let best = &best[..best.len().min(self.config.segment_replicas.max(1))];
        self.check_domains(domains.as_ref(), best).is_err()
    }

    /// The failure domains for a topic's replicas, or `None` if spreading is off for that topic.
    pub(crate) fn segment_domains(&self, topic: TopicId) -> Option<Domains> {
        let row = self.meta.state_for(topic).topic(topic);
        let policy = row.and_then(|row| self.meta.cluster().policy(row.policy.as_ref()?.as_str()));
        match policy.map(|policy| &policy.spread_by) {
            Some(Setting::Off) => None,
            Some(Setting::Value(key)) => Some(self.domains_by(std::str::from_utf8(key).unwrap_or_default())),
            Some(Setting::Inherit) | None => {
                Some(self.domains_by(self.config.placement.spread_by.as_deref()?))
            }
        }
    }

    /// Counts the topic's segments that violate `min_domains`, if that is set.
    pub(crate) fn topic_domain_violations(&self, topic: TopicId) -> usize {
        let Some(MinDomains { count: required, .. }) = self.config.placement.min_domains else { return 0 };
        let Some(domains) = self.segment_domains(topic) else { return 0 };
        let vnode = self.meta.state_for(topic);
        let segments = vnode.ranges_of(topic).flat_map(|(range, _)| vnode.segments_of(range));
        segments.filter(|(_, segment)| domains.count(&segment.replicas) < required).count()
    }

    /// Counts violations of `min_domains`, if set, in the vnodes that this node leads. Linear in the number
    /// of segments.
    pub(crate) fn domain_violations(&self) -> DomainViolations {
        let Some(MinDomains { count: required, .. }) = self.config.placement.min_domains else {
            return DomainViolations::default();
        };
        let is_led = |topic: TopicId| self.meta.owner_of(topic).is_some_and(|vnode| self.meta.leads(vnode));
        let mut violations = DomainViolations::default();
        let mut current: Option<(TopicId, Option<Domains>)> = None;
        for (segment, entry) in self.meta.vnodes().flat_map(Vnode::segments) {
            let topic = segment.range.topic;
            if current.as_ref().is_none_or(|(last, _)| *last != topic) {
                current = Some((topic, self.segment_domains(topic).filter(|_| is_led(topic))));
            }
            let Some((_, Some(domains))) = &current else { continue };
            violations.segments += usize::from(domains.count(&entry.replicas) < required);
        }
        if let Some(domains) = self.group_domains() {
            let members = |vnode: VnodeId| -> Vec<NodeId> {
                let group = self.meta.group(vnode).into_iter();
                group.flat_map(|group| group.members().iter()).map(|(member, _)| member.node).collect()
            };
            let vnodes = self.meta.led_groups().filter(|vnode| *vnode != CLUSTER);
            violations.vnodes = vnodes.filter(|vnode| domains.count(&members(*vnode)) < required).count();
        }
        violations
    }

    /// The failure domains for Raft members, or `None` if spreading is off.
    pub(crate) fn group_domains(&self) -> Option<Domains> {
        let Placement { spread_by, topology, .. } = &self.config.placement;
        if topology.is_empty() {
            return Some(self.domains_by(spread_by.as_deref()?));
        }
        let assignments = self.meta.cluster().nodes().filter_map(|(id, node)| {
            let advertised = || node.attributes.get(spread_by.as_deref()?).map(|value| &**value);
            let value = topology.get(node.name.as_str()).map(|value| &**value).or_else(advertised)?;
            Some((id, Bytes::copy_from_slice(value.as_bytes())))
        });
        Some(Domains::new(assignments))
    }

    /// Groups nodes by the attribute `key`. Nodes without it share one domain.
    fn domains_by(&self, key: &str) -> Domains {
        let value =
            |node: &Node| node.attributes.get(key).map(|value| Bytes::copy_from_slice(value.as_bytes()));
        Domains::new(self.meta.cluster().nodes().filter_map(|(id, node)| Some((id, value(node)?))))
    }
}
