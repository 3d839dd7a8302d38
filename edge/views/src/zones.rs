//! Asks of each zone whether the Raft groups would keep their majorities without it.

use std::collections::BTreeMap;

use types::NodeId;
use wire::response::{ClusterNode, ClusterStatus, RingPage};

use crate::lossy;
use crate::raft_health::{GroupHealth, all_groups};

/// With fewer zones, one of them always holds half of a group's voters.
pub const ZONES_MIN: usize = 3;
/// Starts every sentence of [`Zone::describe_loss`]. The console recognises it too.
pub const LOSS_PREFIX: &str = "losing ";
const GROUPS_NAMED_MAX: usize = 3;

/// A zone, and what depends on it.
#[derive(Debug)]
pub struct Zone {
    /// `None` for the nodes that have no zone, which count as one.
    pub name: Option<String>,
    pub nodes: Vec<NodeId>,
    /// The Raft groups of whose voters it holds half or more, each with the numbers.
    pub crowded_groups: Vec<String>,
    /// The other Raft groups that need it for now, because voters elsewhere are down.
    pub degraded_groups: Vec<String>,
}

impl Zone {
    /// Names the zone in a sentence.
    pub fn title(&self) -> String {
        self.name.as_ref().map_or("the nodes without a zone".to_owned(), |name| format!("zone {name}"))
    }

    /// Says which Raft groups would stop without this zone even if all other nodes were up.
    pub fn describe_loss(&self) -> Option<String> {
        let groups = list(&self.crowded_groups)?;
        Some(format!("{LOSS_PREFIX}{} would stop: {groups}", self.title()))
    }

    /// Says which Raft groups would stop without this zone only because other nodes are down.
    pub fn describe_loss_while_degraded(&self) -> Option<String> {
        let groups = list(&self.degraded_groups)?;
        Some(format!("while other voters are down, losing {} would stop: {groups}", self.title()))
    }
}

/// The cluster's zones, sorted by name.
pub fn survey(status: &ClusterStatus, ring: &RingPage) -> Vec<Zone> {
    let mut nodes_by_zone: BTreeMap<Option<String>, Vec<NodeId>> = BTreeMap::new();
    for node in &status.nodes {
        nodes_by_zone.entry(zone_of(node)).or_default().push(node.node);
    }
    let is_up = |id: NodeId| status.nodes.iter().any(|node| node.node == id && node.connected);
    let mut zones = Vec::new();
    for (name, nodes) in nodes_by_zone {
        let mut zone = Zone { name, nodes, crowded_groups: Vec::new(), degraded_groups: Vec::new() };
        for group in all_groups(&status.group, ring) {
            let voters = group.voters();
            let total = voters.len();
            let inside = voters.iter().filter(|voter| zone.nodes.contains(voter)).count();
            let left = voters.iter().filter(|voter| !zone.nodes.contains(voter) && is_up(**voter)).count();
            if inside > 0 && 2 * inside >= total {
                zone.crowded_groups.push(format!("{} ({inside} of {total} voters)", group.name));
            } else if inside > 0 && 2 * left <= total {
                zone.degraded_groups.push(group.name);
            }
        }
        zones.push(zone);
    }
    zones
}

/// One sentence for each zone that holds too many voters, if the cluster has zones enough to avoid that.
pub(crate) fn warnings(status: &ClusterStatus, ring: &RingPage) -> Vec<String> {
    let zones = survey(status, ring);
    if zones.len() < ZONES_MIN {
        return Vec::new();
    }
    zones.iter().filter_map(Zone::describe_loss).collect()
}

/// The number of vnodes that two failures can stop.
pub fn small_vnodes(ring: &RingPage) -> usize {
    ring.vnodes.iter().filter(|vnode| GroupHealth::of_vnode(vnode).voters().len() < 5).count()
}

pub(crate) fn zone_of(node: &ClusterNode) -> Option<String> {
    let attribute = node.attributes.iter().find(|(key, _)| key == ClusterNode::ZONE_ATTRIBUTE);
    attribute.map(|(_, zone)| lossy(zone))
}

fn list(groups: &[String]) -> Option<String> {
    let named = groups[..groups.len().min(GROUPS_NAMED_MAX)].join(", ");
    match groups.len() {
        0 => None,
        1..=GROUPS_NAMED_MAX => Some(named),
        count => Some(format!("{named} and {} more Raft group(s)", count - GROUPS_NAMED_MAX)),
    }
}
