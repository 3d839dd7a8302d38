//! The cluster's health and its nodes, as seen by the node that answers.

use std::collections::BTreeMap;

use serde::Serialize;
use types::{ControlPlaneId, NodeId};
use utoipa::ToSchema;
use wire::request::Subject;
use wire::response::{self, ClusterNode, ClusterStatus, NodeLoadInfo, RingPage};

use crate::explain::{Explanation, facts};
use crate::ring::{RaftGroup, RingStep};
use crate::{Source, lossy, raft_health};

wire_enum! {
    /// A draining node receives no new replicas, and its existing ones move elsewhere.
    NodeState: Joining, Active, Draining
}

wire_enum! {
    /// The failure detector's opinion. `unknown` means not seen since the reporting node started.
    NodeHealth: Alive, Suspect, Dead, Unknown
}

/// The cluster's status. Nodes are referred to by id.
#[derive(Debug, Serialize, ToSchema)]
pub struct Cluster {
    #[schema(required)]
    pub cluster_id: Option<String>,
    pub reported_by: String,
    /// Leader of the cluster Raft group, if known.
    #[schema(required)]
    pub leader: Option<String>,
    /// Term of the cluster Raft group; 0 if the reporting node is not a member.
    pub term: u64,
    /// The cluster Raft group, which stores nodes, users and ACLs.
    pub raft_group: RaftGroup,
    /// Number of Raft groups: one per vnode, and the cluster's.
    pub raft_groups: usize,
    /// Number of Raft groups with a member that is not an in-sync voter, or with a pending change.
    pub degraded_groups: usize,
    /// One sentence for each of the first 20 degraded Raft groups.
    pub degraded: Vec<String>,
    /// Number of Raft groups with no known leader.
    pub leaderless_groups: u32,
    /// One sentence for each node that runs but is out of service.
    pub sick: Vec<String>,
    /// Other problems, such as a full disk or a lost quorum.
    pub warnings: Vec<String>,
    /// Increases with every ring change.
    pub ring_version: u64,
    /// Number of vnodes.
    pub vnodes: u32,
    /// The ring change in progress.
    #[schema(required)]
    pub pending: Option<RingStep>,
    /// The last holder of the lease for ring changes.
    #[schema(required)]
    pub lease_holder: Option<String>,
    /// Connected peers that are new, were removed, or have a duplicate name.
    pub unregistered: Vec<String>,
    /// All nodes, sorted by id.
    pub nodes: Vec<NodeWithLoad>,
}

impl Cluster {
    /// Adds the health of the vnodes and the known problems to `status`. Fails if the ring cannot be read.
    pub async fn gather<S: Source>(
        source: &mut S,
        status: &ClusterStatus,
        cluster_id: Option<ControlPlaneId>,
    ) -> Result<Self, S::Error> {
        // A cluster that is still bootstrapping has no ring.
        let ring = if status.vnodes == 0 { RingPage::default() } else { source.ring().await? };
        let loads = source.node_loads().await;
        let sick = describe_sick(source, status).await;
        let mut warnings = warnings(source, status).await;
        warnings.extend(crate::zones::warnings(status, &ring));
        let names = NodeNames::from_status(status);
        let (degraded, degraded_groups, raft_groups) =
            raft_health::describe_degraded(raft_health::all_groups(&status.group, &ring), &names);
        Ok(Self {
            cluster_id: cluster_id.map(|id| id.to_string()),
            reported_by: status.responder.to_string(),
            leader: status.leader.map(|node| node.to_string()),
            term: status.term,
            raft_group: RaftGroup::from(&status.group),
            raft_groups,
            degraded_groups,
            degraded,
            leaderless_groups: status.leaderless,
            sick,
            warnings,
            ring_version: status.ring_version,
            vnodes: status.vnodes,
            pending: status.pending.map(RingStep::from),
            lease_holder: status.lease.map(|node| node.to_string()),
            unregistered: status.unlisted.iter().map(ToString::to_string).collect(),
            nodes: status.nodes.iter().map(|node| NodeWithLoad::new(node, status, &ring, &loads)).collect(),
        })
    }
}

/// Takes the cluster's problems from the reporting node's explanation of itself.
async fn warnings(source: &mut impl Source, status: &ClusterStatus) -> Vec<String> {
    if status.nodes.iter().all(|node| node.node != status.responder) {
        return vec!["the reporting node is not a member of the cluster; see its `/ready`".to_owned()];
    }
    // The status is needed even if this detail is unavailable.
    let Ok(explanation) = source.explain(Subject::Node { node: status.responder }).await else {
        return Vec::new();
    };
    let facts = explanation.facts.iter().filter(|(name, _)| {
        matches!(
            &name[..],
            b"view"
                | b"relayed"
                | b"bad_path"
                | b"slow_disk"
                | b"no_quorum"
                | b"disk_fault"
                | b"full"
                | b"foreign_cluster"
        )
    });
    facts.map(|(_, text)| lossy(text)).collect()
}

/// Describes the nodes that run but are out of service. The reporting node answers without asking them.
async fn describe_sick(source: &mut impl Source, status: &ClusterStatus) -> Vec<String> {
    let mut sick = Vec::new();
    for node in &status.nodes {
        if node.connected {
            continue;
        }
        let Ok(explanation) = source.explain(Subject::Node { node: node.node }).await else { break };
        if matches!(&explanation.cause[..], b"withdrawn" | b"unresponsive") {
            sick.push(format!("{}: {}", lossy(&node.name), lossy(&explanation.text)));
        }
    }
    sick
}

/// A node of the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct Node {
    /// Identifies the node's data directory. Never reused.
    pub id: String,
    #[schema(example = "broker-1")]
    pub name: String,
    pub state: NodeState,
    pub health: NodeHealth,
    /// Whether the reporting node reaches it.
    pub connected: bool,
    /// Number of vnodes with a Raft replica on the node.
    pub vnodes: u32,
    /// The address for other nodes, as `host:port`.
    pub peer: String,
    /// The address for clients; null until the node has registered one.
    #[schema(required, example = "broker-1:4040")]
    pub client: Option<String>,
    /// Increases with every restart.
    pub incarnation: u64,
    /// The zone by which copies and Raft groups are spread; null if the node has none.
    #[schema(required)]
    pub zone: Option<String>,
    /// Placement attributes, such as the rack.
    pub attributes: BTreeMap<String, String>,
    /// Absent if the node has no Kafka listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaBroker>,
}

/// How Kafka clients know a node.
#[derive(Debug, Serialize, ToSchema)]
pub struct KafkaBroker {
    /// The broker id.
    pub id: u32,
    /// The advertised address of each listener, as `host:port`.
    pub addresses: Vec<String>,
}

impl From<&ClusterNode> for Node {
    fn from(node: &ClusterNode) -> Self {
        let mut attributes: BTreeMap<_, _> =
            node.attributes.iter().map(|(key, value)| (lossy(key), lossy(value))).collect();
        attributes.remove(ClusterNode::ZONE_ATTRIBUTE);
        let kafka = attributes.remove(ClusterNode::KAFKA_ATTRIBUTE).and_then(|value| {
            let mut words = value.split(' ');
            Some(KafkaBroker {
                id: words.next()?.parse().ok()?,
                addresses: words.map(str::to_owned).collect(),
            })
        });
        Self {
            id: node.node.to_string(),
            name: lossy(&node.name),
            state: node.state.into(),
            health: node.health.into(),
            connected: node.connected,
            vnodes: node.vnodes,
            peer: lossy(&node.peer),
            client: node.client.as_deref().map(lossy),
            incarnation: node.incarnation,
            zone: crate::zones::zone_of(node),
            attributes,
            kafka,
        }
    }
}

/// A node and what it carries. Its leaders, load and disk use are a few seconds old. They are null until
/// they have been measured, which needs a cluster that is finalized at release 0.6.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeWithLoad {
    #[serde(flatten)]
    pub node: Node,
    /// Number of ranges and partitions of which it is the preferred leader.
    #[schema(required)]
    pub leaders: Option<u64>,
    /// The bytes that it appends and serves to clients, plus a cost for each request. Repairs do not count.
    #[schema(required)]
    pub load_bytes_per_s: Option<u64>,
    /// The used part of the space that segments may take on its log volume, from 0 to 1.
    #[schema(required)]
    pub disk_used_fraction: Option<f64>,
    /// Number of Raft groups of which it is a member; null while the cluster Raft group's are unknown.
    #[schema(required)]
    pub raft_groups: Option<u32>,
    /// Number of Raft groups that it is known to lead.
    pub raft_groups_led: usize,
}

impl NodeWithLoad {
    fn new(node: &ClusterNode, status: &ClusterStatus, ring: &RingPage, loads: &[NodeLoadInfo]) -> Self {
        let load = loads.iter().find(|load| load.node == node.node);
        let disk_thousandths = load.and_then(|load| load.disk_thousandths);
        // The balancer counts what its stand-ins carry as its load.
        let is_dead = node.health == response::NodeHealth::Dead;
        let members = &status.group.members;
        let is_in_cluster_group = members.iter().any(|member| member.node == node.node);
        let raft_groups = node.vnodes.saturating_add(is_in_cluster_group.into());
        let raft_leaders = ring.vnodes.iter().map(|vnode| vnode.leader).chain([status.leader]);
        Self {
            node: node.into(),
            leaders: load.map(|load| load.leaders),
            load_bytes_per_s: load.map(|load| if is_dead { 0 } else { load.load }),
            disk_used_fraction: disk_thousandths.map(|thousandths| f64::from(thousandths) / 1000.0),
            raft_groups: (!members.is_empty()).then_some(raft_groups),
            raft_groups_led: raft_leaders.filter(|leader| *leader == Some(node.node)).count(),
        }
    }
}

/// A node with its own report. What only the node knows is null or empty while it does not answer.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeDetail {
    pub node: Node,
    pub disks: Vec<NodeDisk>,
    /// Number of segment replicas on the node.
    #[schema(required)]
    pub replicas: Option<u64>,
    /// Number of active segments whose primary it is.
    #[schema(required)]
    pub primary_segments: Option<u64>,
    /// Counted over the vnodes that this node leads, so the sum over all nodes is the cluster's.
    #[schema(required)]
    pub segments_under_replicated: Option<u64>,
    /// Counted like `segments_under_replicated`.
    #[schema(required)]
    pub segments_unavailable: Option<u64>,
    pub explanation: Explanation,
}

/// The file system that holds one of a node's data directories. Both may be on the same one.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeDisk {
    /// `log` for records, or `raft` for metadata.
    #[schema(example = "log")]
    pub directory: String,
    pub total_bytes: u64,
    pub free_bytes: u64,
}

impl NodeDetail {
    pub fn new(node: &ClusterNode, explanation: &response::Explanation, names: &NodeNames) -> Self {
        let number = |name: &str| facts(explanation, name).next()?.parse::<u64>().ok();
        let disk = |directory: &str| {
            Some(NodeDisk {
                directory: directory.to_owned(),
                total_bytes: number(&format!("{directory}_disk_total_bytes"))?,
                free_bytes: number(&format!("{directory}_disk_free_bytes"))?,
            })
        };
        Self {
            node: node.into(),
            disks: ["log", "raft"].into_iter().filter_map(disk).collect(),
            replicas: number("replicas"),
            primary_segments: number("primary_segments"),
            segments_under_replicated: number("segments_under_replicated"),
            segments_unavailable: number("segments_unavailable"),
            explanation: Explanation::new(explanation, names),
        }
    }
}

/// Maps node ids to display names.
#[derive(Debug)]
pub struct NodeNames(BTreeMap<NodeId, String>);

impl NodeNames {
    pub fn new(names: Vec<(NodeId, String)>) -> Self {
        Self(names.into_iter().collect())
    }

    pub fn from_status(status: &ClusterStatus) -> Self {
        Self(status.nodes.iter().map(|node| (node.node, lossy(&node.name))).collect())
    }

    /// The node's name, or its id if it is not registered.
    pub fn name_of(&self, node: NodeId) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }
}

/// Finds a node by full name, then by id, then by a unique match on either part of `name@host`.
pub fn find_node<'a>(status: &'a ClusterStatus, query: &str) -> Option<&'a ClusterNode> {
    let by_name = status.nodes.iter().find(|node| node.name == query.as_bytes());
    let found = by_name.or_else(|| status.nodes.iter().find(|node| node.node.to_string() == query));
    let mut partial_matches = status.nodes.iter().filter(|node| {
        lossy(&node.name).split_once('@').is_some_and(|(name, host)| name == query || host == query)
    });
    found.or_else(|| partial_matches.next().filter(|_| partial_matches.next().is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_node_shows_no_load_although_the_balancer_counts_that_of_its_stand_ins() {
        let status = ClusterStatus {
            responder: NodeId(1),
            term: 1,
            leader: None,
            group: response::RaftGroupStatus::default(),
            ring_version: 1,
            vnodes: 1,
            pending: None,
            lease: None,
            leaderless: 0,
            unlisted: Vec::new(),
            node_count: 2,
            nodes: Vec::new(),
            more: false,
        };
        let loads = [NodeLoadInfo { node: NodeId(2), leaders: 7, load: 2048, disk_thousandths: None }];
        let figures = |health| {
            let node = ClusterNode {
                node: NodeId(2),
                name: "n2".into(),
                peer: "n2:4043".into(),
                client: None,
                state: response::NodeState::Active,
                incarnation: 1,
                connected: false,
                health,
                vnodes: 1,
                attributes: Vec::new(),
            };
            let view = NodeWithLoad::new(&node, &status, &RingPage::default(), &loads);
            (view.leaders, view.load_bytes_per_s)
        };
        assert_eq!(figures(response::NodeHealth::Suspect), (Some(7), Some(2048)));
        assert_eq!(figures(response::NodeHealth::Dead), (Some(7), Some(0)));
    }
}
