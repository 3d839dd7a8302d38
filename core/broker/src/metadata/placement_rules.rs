//! Turns policies, settings and node attributes into placement [`Rules`], and reports what breaks them.
//!
//! | | Segment replicas | Vnode members |
//! |---|---|---|
//! | Constraints | Topic policy | `vnode_require`, `vnode_prefer` |
//! | Domain attribute | Topic policy, else `spread_by` | `spread_by` |
//! | A node's domain | Its own attribute | `node_domains`, else its own attribute |

use bytes::Bytes;
use metadata::cluster::{Node, NodeState};
use placement::domains::Domains;
use placement::rank::{Item, rank};
use placement::rules::{MaxSkew, Rules};
use placement::voters;
use types::selector::Selector;
use types::settings::{Binding, ClusterConfig, Defaults, REPLICAS, Settings, TopicConfig};
use types::{NodeId, RangeId, SegmentId, TopicId, VnodeId, quorum};
use wire::Reason;

use super::catalog::Catalog;
use super::raft_groups::RaftGroups;
use super::{CLUSTER, assignments};
use crate::runtime::liveness::Liveness;

pub(crate) fn replication_factor(meta: &Catalog, range: RangeId) -> usize {
    assignments::factor(meta, range).unwrap_or_else(|| meta.config(range.topic).replicas.value)
}

/// The smallest replica set allowed: a majority of the replication factor that the cluster can support.
///
/// A node that sees fewer peers is partitioned, and its undersized registration would commit once the
/// partition ends. Constraints do not lower this: a narrow selector must not silently weaken durability.
pub(crate) fn replicas_min(meta: &Catalog, factor: usize) -> usize {
    quorum::ack_count(factor.min(meta.cluster().size()).max(1))
}

pub(crate) fn active_nodes(meta: &Catalog) -> impl Iterator<Item = NodeId> {
    meta.cluster().nodes().filter(|(_, node)| node.state == NodeState::Active).map(|(id, _)| id)
}

pub(crate) fn segment_rules(meta: &Catalog, topic: TopicId) -> Rules {
    rules_of(meta, &meta.config(topic))
}

/// Chooses the replicas of a segment whose topic does not exist yet, and will be bound to `policy`.
pub(crate) fn place_restored(
    meta: &Catalog,
    liveness: &Liveness,
    segment: SegmentId,
    defaults: &Defaults,
    policy: Option<&Settings>,
    own_replicas: Option<u8>,
) -> Result<Vec<NodeId>, Reason> {
    let own = match own_replicas {
        Some(count @ 1..) => Settings::default().with(REPLICAS, count),
        _ => Settings::default(),
    };
    let config = defaults.layers(policy.map_or(Binding::None, Binding::Defined), &own).resolve();
    let factor = config.replicas.value;
    let rules = rules_of(meta, &config);
    let choose = |nodes: &[NodeId]| {
        let set = rules.choose(&rank(Item::Segment(segment), nodes), factor);
        (rules.accepts(&set) && set.len() >= replicas_min(meta, factor)).then_some(set)
    };
    let mut nodes: Vec<NodeId> = active_nodes(meta).filter(|node| rules.allows(*node)).collect();
    choose(&nodes).ok_or(Reason::InsufficientDomains)?;
    nodes.retain(|node| liveness.is_usable(*node));
    choose(&nodes).ok_or(Reason::Unavailable)
}

pub(crate) fn rules_of(meta: &Catalog, config: &TopicConfig) -> Rules {
    let mut rules = selector_rules(meta, config.require.value.as_ref(), config.prefer.value.as_ref());
    rules.domains = config.spread_by.value.as_deref().map(|key| domains_by(meta, key));
    rules.min_domains = config.min_domains.value.unwrap_or(0);
    rules.strict_domains = config.strict_domains.value;
    rules.max_skew = config.max_skew.value.zip(rules.domains.as_ref()).map(|(skew, domains)| {
        let allowed: Vec<NodeId> = active_nodes(meta).filter(|node| rules.allows(*node)).collect();
        MaxSkew { replicas: skew, domains: domains.count(&allowed) }
    });
    rules
}

pub(crate) fn vnode_rules(meta: &Catalog) -> Rules {
    let ClusterConfig { vnode_require, vnode_prefer, min_domains, .. } = &meta.settings().cluster;
    let domains = group_domains(meta);
    Rules {
        min_domains: min_domains.filter(|_| domains.is_some()).unwrap_or(0),
        domains,
        ..selector_rules(meta, vnode_require.as_ref(), vnode_prefer.as_ref())
    }
}

fn selector_rules(meta: &Catalog, require: Option<&Selector>, prefer: Option<&Selector>) -> Rules {
    let failing = |selector: &Selector| -> Vec<(NodeId, usize)> {
        let nodes = meta.cluster().nodes();
        nodes
            .map(|(id, node)| (id, selector.unmet_terms(|key| node.attributes.get(key).map(|it| &**it))))
            .filter(|(_, unmet)| *unmet > 0)
            .collect()
    };
    Rules {
        excluded: require.into_iter().flat_map(failing).map(|(id, _)| id).collect(),
        penalties: prefer.into_iter().flat_map(failing).collect(),
        ..Rules::default()
    }
}

/// One sentence for each rule of a topic or policy that the active nodes cannot meet.
pub(crate) fn placement_warnings(meta: &Catalog, config: &TopicConfig) -> Vec<String> {
    let own_spread = config.spread_by.value.as_ref().filter(|_| config.spread_by.is_chosen());
    if !config.has_constraints && own_spread.is_none() {
        return Vec::new();
    }
    let rules = rules_of(meta, config);
    let factor = config.replicas.value;
    let active: Vec<NodeId> = active_nodes(meta).collect();
    let best = rules.choose(&active, factor);
    let cost = rules.cost(&best);
    let mut warnings = Vec::new();
    let effect = |is_refused: bool| if is_refused { "; writes are refused" } else { "" };
    let too_few = |count: usize, selector: &Selector| match count {
        0 => format!("no node satisfies \"{selector}\""),
        _ => format!("the nodes that satisfy \"{selector}\" can hold only {count} of {factor} replicas"),
    };
    if let Some(selector) = config.require.value.as_ref().filter(|_| best.len() < factor.min(active.len())) {
        warnings.push(too_few(best.len(), selector) + effect(best.len() < replicas_min(meta, factor)));
    } else if config.replicas.is_chosen() && best.len() < factor {
        warnings.push(format!("the cluster can hold only {} of {factor} replicas", best.len()));
    }
    let preferred = active.iter().filter(|node| rules.allows(**node) && rules.penalty(**node) == 0).count();
    if let Some(selector) = config.prefer.value.as_ref().filter(|_| preferred < best.len()) {
        warnings.push(too_few(preferred, selector) + "; other nodes are used");
    }
    if let Some(key) = own_spread.filter(|_| rules.domains == Some(Domains::default())) {
        warnings.push(format!("no node has the attribute \"{key}\", so replicas are not spread"));
    }
    let min = rules.min_domains;
    let effect = effect(rules.strict_domains);
    if cost.missing_domains > 0 {
        warnings
            .push(format!("replicas can span only {} of {min} domains{effect}", min - cost.missing_domains));
    }
    if cost.excess_skew > 0 {
        warnings.push(format!("some domain has too few nodes for the maximum skew{effect}"));
    }
    if rules.domains.is_none() && config.max_skew.value.is_some() {
        warnings.push("the maximum skew has no effect without spread_by".to_owned());
    }
    warnings
}

/// Whether any segment could break a placement rule.
pub(crate) fn has_segment_rules(meta: &Catalog) -> bool {
    meta.settings().cluster.min_domains.is_some() || meta.cluster().any_policy_constrains()
}

/// Counts the vnodes that this node leads whose members break a rule.
pub(crate) fn vnode_violations(meta: &Catalog, raft: &RaftGroups) -> usize {
    let led = raft.led_groups().filter(|vnode| *vnode != CLUSTER);
    let members = |vnode: VnodeId| -> Vec<NodeId> {
        let group = raft.group(vnode).into_iter();
        group.flat_map(|group| group.members().iter()).map(|(member, _)| member.node).collect()
    };
    let rules = vnode_rules(meta);
    led.filter(|vnode| rules.cost(&members(*vnode)).is_violation()).count()
}

/// Counts the Raft groups that this node leads in which one zone holds half or more of the voters. With fewer than
/// three zones that cannot be helped, and none is counted.
pub(crate) fn unspread_groups(meta: &Catalog, raft: &RaftGroups) -> usize {
    let Some(zones) = group_domains(meta) else { return 0 };
    let nodes: Vec<NodeId> = meta.cluster().nodes().map(|(id, _)| id).collect();
    if !voters::can_spread(voters::SMALL_GROUP, &nodes, &zones) {
        return 0;
    }
    let is_unspread = |group: &&raft::Group| {
        let nodes: Vec<NodeId> = group.members().voters().map(|member| member.node).collect();
        voters::excess(&nodes, &zones) > 0
    };
    raft.led_groups().filter_map(|id| raft.group(id)).filter(is_unspread).count()
}

/// The failure domains for Raft members, or `None` if spreading is off.
pub(crate) fn group_domains(meta: &Catalog) -> Option<Domains> {
    let topology = &meta.settings().cluster.node_domains;
    let spread_by = meta.spread_by();
    if topology.is_empty() {
        return Some(domains_by(meta, spread_by?));
    }
    let assignments = meta.cluster().nodes().filter_map(|(id, node)| {
        let advertised = || node.attributes.get(spread_by?).map(|value| &**value);
        let value = topology.get(node.name.as_str()).map(|value| &**value).or_else(advertised)?;
        Some((id, Bytes::copy_from_slice(value.as_bytes())))
    });
    Some(Domains::new(assignments))
}

/// Groups nodes by the attribute `key`. Nodes without it share one domain.
fn domains_by(meta: &Catalog, key: &str) -> Domains {
    let value = |node: &Node| node.attributes.get(key).map(|value| Bytes::copy_from_slice(value.as_bytes()));
    Domains::new(meta.cluster().nodes().filter_map(|(id, node)| Some((id, value(node)?))))
}
