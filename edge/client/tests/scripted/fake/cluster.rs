//! The fake broker's cluster API. Tests supply the nodes and the ring.

use wire::request::NodeChange;
use wire::response::{
    ClusterNode, ClusterStatus, Flag, FlagEnabled, Flags, NodeChanged, NodeHealth, NodeState,
    RaftGroupStatus, RaftMemberInfo, RaftMemberState, Rebalancing, Resharding, RingPage, RingStep, VnodeInfo,
    VnodeMove,
};
use wire::{Payload, Reason, Request, Response};

use super::admin::truncate_page;
use types::{NodeId, VnodeId};

#[derive(Default)]
pub struct Cluster {
    /// Sorted by id. The first node is the fake broker itself.
    pub nodes: Vec<ClusterNode>,
    /// Sorted by token.
    pub ring: Vec<VnodeInfo>,
    /// Increments on each ring change, and on each page while `unstable_pages` is nonzero.
    pub version: u64,
    /// How many more ring pages each report a new version.
    pub unstable_pages: usize,
    /// Pending vnode replica moves.
    pub moves: Vec<VnodeMove>,
    /// Feature flags, sorted by name.
    pub flags: Vec<Flag>,
    /// The lease holder. Defaults to the first node.
    pub leader: Option<NodeId>,
    /// Nodes that are connected but not registered.
    pub unlisted: Vec<NodeId>,
    /// Overrides the state of the cluster Raft group, which is healthy by default.
    pub group: Option<RaftGroupStatus>,
    /// `None` refuses the operation, as release 0.5 does.
    pub loads: Option<Vec<wire::response::NodeLoadInfo>>,
}

/// A voter that is in sync with its leader.
pub fn healthy_follower(node: NodeId) -> RaftMemberInfo {
    RaftMemberInfo { node, voter: true, state: RaftMemberState::InSync, match_index: 9 }
}

impl Cluster {
    /// Adds a node that hosts every vnode.
    pub fn add_node(&mut self, number: u128, name: &'static str, client: Option<String>) {
        self.nodes.push(ClusterNode {
            node: NodeId(number),
            name: name.into(),
            peer: format!("{name}:4043").into(),
            client: client.map(Into::into),
            state: NodeState::Active,
            incarnation: 1,
            connected: true,
            health: NodeHealth::Alive,
            vnodes: 3,
            attributes: Vec::new(),
        });
    }

    fn status(&self) -> ClusterStatus {
        let leader = self.leader.or(self.nodes.first().map(|node| node.node));
        ClusterStatus {
            responder: self.nodes.first().map_or(NodeId(1), |node| node.node),
            term: 3,
            leader,
            group: self.group.clone().unwrap_or_else(|| RaftGroupStatus {
                reported_by: leader,
                commit: 9,
                members: self
                    .nodes
                    .iter()
                    .filter(|node| node.vnodes > 0)
                    .take(types::limits::RAFT_MEMBERS_MAX)
                    .map(|node| healthy_follower(node.node))
                    .collect(),
            }),
            ring_version: self.version,
            vnodes: self.ring.len() as u32,
            pending: None,
            lease: leader,
            leaderless: 0,
            unlisted: self.unlisted.clone(),
            node_count: self.nodes.len() as u32,
            nodes: Vec::new(),
            more: false,
        }
    }
}

pub(super) fn handle(request: Request, cluster: &mut Cluster) -> Response {
    execute(request, cluster).map_or_else(Response::Error, Response::Ok)
}

fn execute(request: Request, cluster: &mut Cluster) -> Result<Payload, Reason> {
    match request {
        Request::NodeLoads => cluster.loads.clone().map(Payload::NodeLoads).ok_or(Reason::UnknownApiKey),
        Request::ClusterStatus { after, max } => {
            // Each status request moves one vnode off every draining node.
            for node in cluster.nodes.iter_mut().filter(|node| node.state == NodeState::Draining) {
                node.vnodes = node.vnodes.saturating_sub(1);
            }
            let later = cluster.nodes.iter().filter(|node| Some(node.node) > after);
            let mut nodes: Vec<ClusterNode> = later.cloned().collect();
            let more = truncate_page(&mut nodes, max);
            Ok(Payload::ClusterStatus(Box::new(ClusterStatus { nodes, more, ..cluster.status() })))
        }
        Request::UpgradeStatus { .. } => Ok(Payload::UpgradeStatus(Default::default())),
        Request::DescribeRing { from_token, max } => {
            let remaining = cluster.ring.iter().filter(|vnode| vnode.token >= from_token);
            let mut vnodes: Vec<VnodeInfo> = remaining.cloned().collect();
            let more = truncate_page(&mut vnodes, max);
            if cluster.unstable_pages > 0 {
                cluster.unstable_pages -= 1;
                cluster.version += 1;
            }
            Ok(Payload::Ring(RingPage { version: cluster.version, vnodes, more }))
        }
        Request::ChangeNode { node, change, dry_run } => {
            let index =
                cluster.nodes.iter().position(|listed| listed.node == node).ok_or(Reason::NoSuchNode)?;
            let listed = &mut cluster.nodes[index];
            let found = NodeChanged {
                refusal: None,
                vnode_count: listed.vnodes,
                vnodes: (0..u64::from(listed.vnodes)).map(VnodeId).collect(),
                in_cluster_group: listed.vnodes > 0,
                segments: 0,
                obstacle: None,
            };
            if change == NodeChange::Remove && listed.vnodes > 0 {
                let refusal = Some(Reason::NodeNotDrained.as_str().into());
                return if dry_run {
                    Ok(Payload::NodeChanged(NodeChanged { refusal, ..found }))
                } else {
                    Err(Reason::NodeNotDrained)
                };
            }
            if !dry_run {
                match change {
                    NodeChange::Drain | NodeChange::Shrink => listed.state = NodeState::Draining,
                    NodeChange::Undrain => listed.state = NodeState::Active,
                    NodeChange::Remove | NodeChange::ForceRemove => drop(cluster.nodes.remove(index)),
                }
            }
            Ok(Payload::NodeChanged(found))
        }
        Request::Reshard { to, dry_run } => {
            if cluster.leader.is_some_and(|leader| leader != cluster.nodes[0].node) {
                return Err(Reason::NotLeaseHolder);
            }
            let from = cluster.ring.len() as u32;
            let source = cluster.ring[0].clone();
            let step = RingStep::Split { vnode: VnodeId(from.into()), source: source.vnode, token: from };
            // Each request completes one step.
            if !dry_run && from < to {
                cluster.ring.push(VnodeInfo { vnode: VnodeId(from.into()), token: from, ..source });
                cluster.version += 1;
            }
            let step_count = to - from;
            let steps = if step_count > 0 { vec![step] } else { Vec::new() };
            Ok(Payload::Resharding(Resharding { from, to, step_count, steps, refusal: None }))
        }
        Request::Rebalance { dry_run } => {
            if cluster.leader.is_some_and(|leader| leader != cluster.nodes[0].node) {
                return Err(Reason::NotLeaseHolder);
            }
            let move_count = cluster.moves.len() as u32;
            let moves = cluster.moves.clone();
            // Each request completes one move.
            if !dry_run && !cluster.moves.is_empty() {
                cluster.moves.remove(0);
            }
            Ok(Payload::Rebalancing(Rebalancing { move_count, moves, refusal: None }))
        }
        Request::ListFlags => Ok(Payload::Flags(Flags { flags: cluster.flags.clone() })),
        Request::EnableFlag { flag, dry_run } => {
            let found = cluster.flags.iter_mut().find(|listed| Some(&listed.name) == flag.as_ref());
            let Some(found) = found else {
                let unsupported_by = cluster.nodes.iter().map(|node| node.name.clone()).collect();
                let refusal = Some(Reason::FlagUnsupported.as_str().into());
                return Ok(Payload::FlagEnabled(FlagEnabled { refusal, unsupported_by }));
            };
            let refused = !found.enabled && !found.unsupported_by.is_empty();
            let refusal = refused.then(|| Reason::FlagUnsupported.as_str().into());
            match dry_run {
                false if refused => return Err(Reason::FlagUnsupported),
                false => found.enabled = true,
                true => {}
            }
            Ok(Payload::FlagEnabled(FlagEnabled { refusal, unsupported_by: found.unsupported_by.clone() }))
        }
        _ => unreachable!("not a cluster request"),
    }
}
