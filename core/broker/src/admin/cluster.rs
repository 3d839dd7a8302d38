//! Reports the cluster's nodes, and drains, undrains and removes them.
//!
//! The final checks before a removal run here. The cluster state machine knows only placements, while a census
//! finds the actual Raft memberships and segment replicas.

use metadata::cluster::{self, ChangeNode, Command, Intent, RingChange, Topology};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, Ring, VnodeId};
use wire::request::NodeChange;
use wire::response::{
    ClusterNode, ClusterStatus, NodeChanged, NodeHealth, NodeLoadInfo, NodeState, RaftGroupStatus, RingStep,
};
use wire::{Payload, Reason};

use super::census::usage::Tally;
use super::drain::remaining_nodes;
use super::{Outcome, count, page, propose_cluster, ready, refusal, text};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog, cluster_error_reason, cluster_gauges, placement_rules};
use crate::runtime::ProposalError;
use crate::runtime::liveness::Health;
use crate::runtime::tags::admin::{ClusterChange, PendingNodeChange};

/// Maximum number of unregistered peers listed in a status reply.
const UNLISTED_MAX: usize = 4;
/// Size of a status reply, excluding its nodes.
const STATUS_OVERHEAD_BYTES: usize = 128 + 16 * UNLISTED_MAX + RaftGroupStatus::BYTES_MAX;

/// Builds a status page. The cluster Raft group's member status is filled in later.
pub(crate) fn status_page(ctx: &Context, after: Option<NodeId>, max: u32) -> Result<ClusterStatus, Reason> {
    let meta = &ctx.meta;
    let local = ctx.rt.config.node;
    let state = meta.cluster();
    let group = ctx.raft.group(CLUSTER);
    let memberships = vnode_memberships(ctx);
    let kafka = |id| {
        let addresses: Vec<&str> = state.kafka_addresses(id)?.values().map(|it| it.as_str()).collect();
        let value = format!("{} {}", state.broker_id(id)?, addresses.join(" "));
        (!addresses.is_empty()).then(|| (text(ClusterNode::KAFKA_ATTRIBUTE), text(&value)))
    };
    let zones = placement_rules::group_domains(meta).unwrap_or_default();
    let zone = |id| Some((text(ClusterNode::ZONE_ATTRIBUTE), zones.of(id)?));
    let node = |(id, node): (NodeId, &cluster::Node)| ClusterNode {
        node: id,
        name: text(node.name.as_str()),
        peer: text(node.peer.as_str()),
        client: node.client.as_ref().map(|client| text(client.as_str())),
        state: match node.state {
            cluster::NodeState::Joining => NodeState::Joining,
            cluster::NodeState::Active => NodeState::Active,
            cluster::NodeState::Draining => NodeState::Draining,
        },
        incarnation: node.incarnation.0,
        connected: ctx.rt.liveness.is_up(id),
        health: match ctx.rt.liveness.health(id) {
            Health::Alive => NodeHealth::Alive,
            Health::Suspect => NodeHealth::Suspect,
            Health::Dead => NodeHealth::Dead,
            Health::Unknown => NodeHealth::Unknown,
        },
        vnodes: count(memberships.get(&id).map_or(0, SortedSet::len)),
        attributes: node
            .attributes
            .iter()
            .map(|(key, value)| (text(key), text(value)))
            .chain(zone(id))
            .chain(kafka(id))
            .collect(),
    };
    let nodes = state.nodes().filter(|(id, _)| after.is_none_or(|after| *id > after)).map(node);
    let budget = ctx.rt.config.frame_bytes_max.saturating_sub(STATUS_OVERHEAD_BYTES);
    let (nodes, more) = page::take_fitting(nodes, max, budget, ClusterNode::encoded_len)?;
    Ok(ClusterStatus {
        responder: local,
        term: group.map_or(0, |group| group.term().0),
        leader: ctx.raft.leader(CLUSTER),
        group: RaftGroupStatus::default(),
        ring_version: state.topology().map_or(0, |topology| topology.version),
        vnodes: count(state.topology().map_or(0, |topology| topology.ring.len())),
        pending: state.topology().and_then(pending_step),
        lease: state.lease().holder,
        leaderless: count(cluster_gauges(&ctx.rt, meta, &ctx.raft).leaderless),
        unlisted: ctx.rt.liveness.unregistered().take(UNLISTED_MAX).collect(),
        node_count: count(state.nodes().count()),
        nodes,
        more,
    })
}

/// Leaves out the nodes of which no load has arrived, so that they show as unknown and not as idle.
pub(crate) fn node_loads(ctx: &Context) -> Vec<NodeLoadInfo> {
    let loads = ctx.rt.loads.nodes.iter().map(|(node, load)| NodeLoadInfo {
        node: *node,
        leaders: load.leaders,
        load: load.load,
        disk_thousandths: load.disk.and_then(|disk| disk.thousandths().try_into().ok()),
    });
    loads.take(page::items_max(ctx, NodeLoadInfo::BYTES_MAX)).collect()
}

/// A drain or removal, with what the node hosts.
#[derive(Debug)]
pub(crate) struct NodeChangeRequest {
    pub(super) node: NodeId,
    pub(super) change: NodeChange,
    pub(super) dry_run: bool,
    pub(super) usage: NodeChanged,
    /// Why `usage` may be incomplete.
    pub(super) failure: Option<Reason>,
    /// The number of active nodes that must remain.
    nodes_min: usize,
}

impl NodeChangeRequest {
    pub(super) fn new(ctx: &Context, node: NodeId, change: NodeChange, dry_run: bool, tally: &Tally) -> Self {
        let demands = &tally.found.demands;
        let mut usage = node_usage(ctx, node, tally);
        if let Some(obstacle) = demands.obstacle(ctx, node, change, &usage) {
            usage.obstacle = Some(format!("{}; {}", obstacle.text, obstacle.next_step).into());
        }
        let nodes_min = demands.nodes_min(&ctx.meta, node, change);
        Self { node, change, dry_run, usage, failure: tally.usage_failure(), nodes_min }
    }
}

pub(super) fn change_node(ctx: &mut Context, id: RequestId, request: NodeChangeRequest) -> Outcome {
    let NodeChangeRequest { node, change, dry_run, usage, failure, nodes_min } = request;
    // A Raft group that did not answer may still depend on the node.
    let failure = failure.filter(|_| change == NodeChange::Remove);
    let pending = PendingNodeChange { node, change, usage, nodes_min, retried: false };
    let command = checked_command(&ctx.meta, &pending).and_then(|it| failure.map_or(Ok(it), Err));
    if dry_run {
        return ready(Payload::NodeChanged(NodeChanged {
            refusal: refusal(command.err(), true)?,
            ..pending.usage
        }));
    }
    propose_cluster(ctx, id, &command?, ClusterChange::Node(Box::new(pending)))
}

pub(super) fn retry_node_change(
    ctx: &mut Context,
    id: RequestId,
    mut pending: Box<PendingNodeChange>,
) -> Outcome {
    let command = checked_command(&ctx.meta, &pending)?;
    pending.retried = true;
    propose_cluster(ctx, id, &command, ClusterChange::Node(pending))
}

/// Rejects changes that the state machine would refuse, a drain that leaves too few nodes, and the unforced removal
/// of a node that hosts data.
fn checked_command(meta: &Catalog, pending: &PendingNodeChange) -> Result<Command, Reason> {
    let PendingNodeChange { node, change, ref usage, nodes_min, .. } = *pending;
    let change_node = ChangeNode { node, expected: meta.cluster().nodes_revision() };
    let command = match change {
        NodeChange::Drain => Command::DrainNode(change_node),
        NodeChange::Shrink => Command::ShrinkCluster(change_node),
        NodeChange::Undrain => Command::UndrainNode(change_node),
        NodeChange::Remove => Command::RemoveNode { change: change_node, force: false },
        NodeChange::ForceRemove => Command::RemoveNode { change: change_node, force: true },
    };
    let checked = meta.cluster().check_node_change(command.clone());
    checked.map_err(|refusal| cluster_error_reason(ProposalError::Refused(refusal)))?;
    let is_empty = usage.vnode_count == 0 && !usage.in_cluster_group && usage.segments == 0;
    match change {
        NodeChange::Remove if !is_empty => Err(Reason::NodeNotDrained),
        _ if remaining_nodes(meta, node).count() < nodes_min => Err(Reason::TooFewNodes),
        _ => Ok(command),
    }
}

/// What `node` hosts. A vnode that did not answer counts with its last known replicas.
pub(crate) fn node_usage(ctx: &Context, node: NodeId, tally: &Tally) -> NodeChanged {
    let meta = &ctx.meta;
    let mut vnodes = vnode_memberships(ctx).remove(&node).unwrap_or_default();
    vnodes.extend(tally.found.demands.vnodes.iter().copied());
    let is_member = |group: &raft::Group| group.members().iter().any(|(member, _)| member.node == node);
    let (unconfirmed, _) = ctx
        .summaries
        .node_totals(meta, |vnode| tally.missing.contains(&vnode))
        .remove(&node)
        .unwrap_or_default();
    let found = tally.found.usage;
    NodeChanged {
        refusal: None,
        obstacle: None,
        vnode_count: count(vnodes.len()),
        vnodes: vnodes.into_iter().take(page::items_max(ctx, 8)).collect(),
        in_cluster_group: ctx.raft.group(CLUSTER).is_some_and(is_member),
        segments: found.replicas.saturating_add(found.prepared).saturating_add(unconfirmed),
    }
}

/// The vnodes of each node: the union of its placements and of the memberships known to local Raft
/// replicas. Only a census finds the other vnodes that a node has yet to leave.
pub(crate) fn vnode_memberships(ctx: &Context) -> SortedMap<NodeId, SortedSet<VnodeId>> {
    let meta = &ctx.meta;
    let mut memberships: SortedMap<NodeId, SortedSet<VnodeId>> = SortedMap::new();
    let Some(topology) = meta.cluster().topology() else { return memberships };
    let mut add = |vnode: VnodeId, node: NodeId| {
        memberships.entry(node).or_default().insert(vnode);
    };
    for (vnode, nodes) in &topology.placements {
        nodes.iter().for_each(|node| add(*vnode, *node));
        // Skip a leaderless replica: it may have been removed without knowing it.
        if let Some(group) = ctx.raft.group(*vnode).filter(|group| group.leader().is_some()) {
            group.members().iter().for_each(|(member, _)| add(*vnode, member.node));
        }
    }
    if let Some(Intent { change: RingChange::Split { vnode, nodes, .. }, .. }) = &topology.pending {
        nodes.iter().for_each(|node| add(*vnode, *node));
    }
    memberships
}

fn pending_step(topology: &Topology) -> Option<RingStep> {
    let ring: &Ring = &topology.ring;
    match topology.pending.as_ref()?.change {
        RingChange::Split { vnode, token, .. } => {
            Some(RingStep::Split { vnode, source: ring.route(token)?, token })
        }
        RingChange::Merge { vnode } => Some(RingStep::Merge { vnode, into: ring.successor(vnode)? }),
    }
}
