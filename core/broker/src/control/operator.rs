//! Cluster administration requests: status, the ring, node changes and resharding.
//!
//! Also runs the final checks before a node is drained or removed. The cluster state machine knows only
//! placements, while a node can also see actual Raft memberships and segment replicas. A dry run takes the
//! same path but stops before the proposal. `core/placement` plans a reshard and `ring` executes it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use metadata::cluster::{
    self as cluster_state, ChangeNode, Command, Intent, NodeState as RegisteredState, Refusal, RingChange,
    Topology,
};
use metadata::vnode::Vnode;
use placement::reshard;
use types::{NodeId, Ring, VnodeId, limits};
use wire::Reason;
use wire::request::{NodeChange, list_max_effective};
use wire::response::{
    ClusterNode, ClusterStatus, NodeChanged, NodeHealth, NodeState, RaftGroupStatus, Resharding, RingPage,
    RingStep, VnodeInfo,
};

use super::upgrade;
use crate::admin::explain::PartialReply;
use crate::api::action::Reply;
use crate::api::event::{ClusterRequest, RequestId};
use crate::auth::{Role, Session};
use crate::metadata::CLUSTER;
use crate::node::Node;
use crate::node::cluster_events;
use crate::runtime::liveness::Health;

/// Maximum number of unregistered peers listed in a status reply.
const UNLISTED_MAX: usize = 4;
/// Size of a status reply, excluding its nodes.
const STATUS_OVERHEAD_BYTES: usize = 128 + 16 * UNLISTED_MAX + RaftGroupStatus::BYTES_MAX;
/// Size of a ring page, excluding its vnodes.
const RING_OVERHEAD_BYTES: usize = 6 + 8 + 4 + 1;
/// Size of any other reply excluding its list, allowing for the longest reason string.
const REPLY_OVERHEAD_BYTES: usize = 128;

/// A proposed drain, undrain or removal.
#[derive(Clone, Debug)]
pub(crate) struct PendingNodeChange {
    id: RequestId,
    node: NodeId,
    change: NodeChange,
    /// What the node hosted, for the reply.
    usage: NodeChanged,
    /// Whether the change was already retried after a concurrent update of the node list.
    retried: bool,
}

fn required_role(request: &ClusterRequest) -> Role {
    let is_read_only = match request {
        ClusterRequest::Status { .. }
        | ClusterRequest::Ring { .. }
        | ClusterRequest::ListFlags
        | ClusterRequest::UpgradeStatus { .. }
        | ClusterRequest::Explain(_) => true,
        ClusterRequest::FinalizeUpgrade => false,
        // Verification reads whole replicas, which is too much load to allow a viewer.
        ClusterRequest::Segments { depth, .. } => *depth != wire::request::Depth::Verify,
        ClusterRequest::ChangeNode { dry_run, .. }
        | ClusterRequest::Reshard { dry_run, .. }
        | ClusterRequest::Rebalance { dry_run }
        | ClusterRequest::EnableFlag { dry_run, .. } => *dry_run,
    };
    if is_read_only { Role::Viewer } else { Role::Operator }
}

impl Node {
    /// Authorizes and handles a cluster request.
    pub(crate) fn handle_cluster_request(
        &mut self,
        id: RequestId,
        session: &Session,
        request: &ClusterRequest,
    ) {
        let reply = if self.has_role(session, required_role(request)) {
            // Only HTTP sessions use roles. Clients of the wire protocol find the leader themselves.
            if session.uses_role && self.forward_to_leader(id, request) {
                return;
            }
            self.dispatch_cluster_request(id, request)
        } else {
            Err(Reason::PermissionDenied)
        };
        if let Some(reply) = reply.unwrap_or_else(|reason| Some(Reply::Failed(reason))) {
            self.ctx.reply(id, reply);
        }
    }

    /// Returns `None` if the reply is deferred.
    fn dispatch_cluster_request(
        &mut self,
        id: RequestId,
        request: &ClusterRequest,
    ) -> Result<Option<Reply>, Reason> {
        match request {
            ClusterRequest::Status { after, max } => {
                let status = self.cluster_status_page(*after, *max)?;
                Ok(self.query_raft_status(id, PartialReply::Status(Box::new(status))))
            }
            ClusterRequest::Ring { from_token, max } => {
                let page = self.ring_page(*from_token, *max)?;
                Ok(self.query_raft_status(id, PartialReply::Ring(page)))
            }
            ClusterRequest::Reshard { to, dry_run } => self.reshard(*to, *dry_run).map(Some),
            ClusterRequest::Rebalance { dry_run } => self.rebalance(*dry_run).map(Some),
            ClusterRequest::ListFlags => self.list_flags().map(Some),
            ClusterRequest::UpgradeStatus { stop } => upgrade::report(&self.ctx, *stop).map(Some),
            ClusterRequest::FinalizeUpgrade => {
                upgrade::finalize(&mut self.ctx, id);
                Ok(None)
            }
            ClusterRequest::EnableFlag { flag, dry_run } => self.enable_flag(id, flag, *dry_run),
            ClusterRequest::Segments { topic, from, max, depth } => {
                self.list_segments(id, topic.as_ref(), *from, *max, *depth)
            }
            ClusterRequest::Explain(subject) => self.explain(id, subject),
            ClusterRequest::ChangeNode { node, change, dry_run } => {
                let usage = self.node_usage(*node);
                let pending = PendingNodeChange { id, node: *node, change: *change, usage, retried: false };
                self.change_node(pending, *dry_run)
            }
        }
    }

    /// Builds a status page. The cluster Raft group's member status is filled in later.
    fn cluster_status_page(&self, after: Option<NodeId>, max: u32) -> Result<ClusterStatus, Reason> {
        let (meta, local) = (&self.ctx.meta, self.ctx.config.node);
        let (state, group) = (meta.cluster(), meta.group(CLUSTER));
        let memberships = self.vnode_memberships();
        let node = |(id, node): (NodeId, &cluster_state::Node)| ClusterNode {
            node: id,
            name: bytes(node.name.as_str()),
            peer: bytes(node.peer.as_str()),
            client: node.client.as_ref().map(|client| bytes(client.as_str())),
            state: match node.state {
                RegisteredState::Joining => NodeState::Joining,
                RegisteredState::Active => NodeState::Active,
                RegisteredState::Draining => NodeState::Draining,
            },
            incarnation: node.incarnation.0,
            connected: self.ctx.liveness.is_up(id),
            health: match self.ctx.liveness.health(id) {
                Health::Alive => NodeHealth::Alive,
                Health::Suspect => NodeHealth::Suspect,
                Health::Dead => NodeHealth::Dead,
                Health::Unknown => NodeHealth::Unknown,
            },
            vnodes: count(memberships.get(&id).map_or(0, BTreeSet::len)),
            attributes: node.attributes.iter().map(|(key, value)| (bytes(key), bytes(value))).collect(),
        };
        let nodes = state.nodes().filter(|(id, _)| after.is_none_or(|after| *id > after)).map(node);
        let budget = self.ctx.config.frame_bytes_max.saturating_sub(STATUS_OVERHEAD_BYTES);
        let (nodes, more) = take_page(nodes, max, budget, ClusterNode::encoded_len)?;
        Ok(ClusterStatus {
            responder: local,
            term: group.map_or(0, |group| group.term().0),
            leader: meta.leader(CLUSTER),
            group: RaftGroupStatus::default(),
            ring_version: state.topology().map_or(0, |topology| topology.version),
            vnodes: count(state.topology().map_or(0, |topology| topology.ring.len())),
            pending: state.topology().and_then(pending_step),
            lease: state.lease().holder,
            leaderless: count(meta.cluster_gauges().leaderless),
            unlisted: self.ctx.liveness.unregistered().take(UNLISTED_MAX).collect(),
            node_count: count(state.nodes().count()),
            nodes,
            more,
        })
    }

    /// Builds a ring page. Each vnode's member status is filled in later.
    fn ring_page(&self, from_token: u32, max: u32) -> Result<RingPage, Reason> {
        let meta = &self.ctx.meta;
        let topology = meta.cluster().topology().ok_or(Reason::NoRing)?;
        let token_ranges =
            topology.ring.token_ranges().filter(|(_, token_range)| token_range.upto >= from_token);
        let vnodes = token_ranges.map(|(vnode, token_range)| VnodeInfo {
            vnode,
            token: token_range.upto,
            hash_slots: token_range.slot_count(),
            members: topology.placements.get(&vnode).cloned().unwrap_or_default(),
            leader: meta.leader(vnode),
            topics: count(meta.vnode_topic_count(vnode)),
            group: RaftGroupStatus::default(),
        });
        let budget = self.ctx.config.frame_bytes_max.saturating_sub(RING_OVERHEAD_BYTES);
        let (vnodes, more) = take_page(vnodes, max, budget, VnodeInfo::max_encoded_len)?;
        Ok(RingPage { version: topology.version, vnodes, more })
    }

    /// Returns `None` if the reply is deferred until the proposal completes.
    fn change_node(&mut self, pending: PendingNodeChange, dry_run: bool) -> Result<Option<Reply>, Reason> {
        let PendingNodeChange { node, change, .. } = pending;
        let command = self.node_change_command(node, change);
        let refused = self.validate_node_change(&command, &pending).err();
        if dry_run {
            let refusal = refused.map(|reason| Bytes::from_static(reason.as_str().as_bytes()));
            return Ok(Some(Reply::NodeChanged(NodeChanged { refusal, ..pending.usage })));
        }
        if let Some(reason) = refused {
            return Err(reason);
        }
        self.ctx.propose_cluster(&command, cluster_events::Continuation::ChangeNode(Box::new(pending)));
        Ok(None)
    }

    fn node_change_command(&self, node: NodeId, change: NodeChange) -> Command {
        let change_node = ChangeNode { node, expected: self.ctx.meta.cluster().nodes_revision() };
        match change {
            NodeChange::Drain => Command::DrainNode(change_node),
            NodeChange::Undrain => Command::UndrainNode(change_node),
            NodeChange::Remove => Command::RemoveNode { change: change_node, force: false },
            NodeChange::ForceRemove => Command::RemoveNode { change: change_node, force: true },
        }
    }

    /// Rejects changes that the state machine would refuse, and the unforced removal of a node that still
    /// hosts data.
    fn validate_node_change(&self, command: &Command, pending: &PendingNodeChange) -> Result<(), Reason> {
        let checked = self.ctx.meta.cluster().check_node_change(command.clone());
        checked.map_err(crate::auth::users::refusal_reason)?;
        let NodeChanged { vnode_count, in_cluster_group, segments, .. } = pending.usage;
        let is_empty = vnode_count == 0 && !in_cluster_group && segments == 0;
        match pending.change {
            NodeChange::Remove if !is_empty => Err(Reason::NodeNotDrained),
            // An unloaded vnode may have segments on the node.
            NodeChange::Remove if !self.ctx.meta.is_fully_loaded() => Err(Reason::Unavailable),
            NodeChange::Drain | NodeChange::Undrain | NodeChange::Remove | NodeChange::ForceRemove => Ok(()),
        }
    }

    /// Replies to the operator, or retries once if the node list changed concurrently.
    pub(crate) fn on_node_change_result(
        &mut self,
        pending: PendingNodeChange,
        result: Result<cluster_state::Reply, cluster_events::Error>,
    ) {
        let id = pending.id;
        let reply = match result {
            Ok(_) => Ok(Some(Reply::NodeChanged(pending.usage))),
            Err(cluster_events::Error::Refused(Refusal::StaleRevision)) if !pending.retried => {
                let usage = self.node_usage(pending.node);
                self.change_node(PendingNodeChange { usage, retried: true, ..pending }, false)
            }
            Err(error) => Err(crate::auth::users::cluster_error_reason(error)),
        };
        if let Some(reply) = reply.unwrap_or_else(|reason| Some(Reply::Failed(reason))) {
            self.ctx.reply(id, reply);
        }
    }

    /// What `node` hosts according to the local metadata. Linear in the total number of segments.
    pub(crate) fn node_usage(&self, node: NodeId) -> NodeChanged {
        let meta = &self.ctx.meta;
        let vnodes = self.vnode_memberships().remove(&node).unwrap_or_default();
        let is_member = |group: &raft::Group| group.members().iter().any(|(member, _)| member.node == node);
        let replica_sets = meta.vnodes().flat_map(Vnode::replica_sets);
        let segment_count = replica_sets.filter(|(_, replicas)| replicas.contains(&node)).count();
        NodeChanged {
            refusal: None,
            vnode_count: count(vnodes.len()),
            vnodes: vnodes.into_iter().take(self.max_list_items(8)).collect(),
            in_cluster_group: meta.group(CLUSTER).is_some_and(is_member),
            segments: segment_count as u64,
        }
    }

    /// Counts the segments on `node` whose other reachable replicas are too few to be sure to have every
    /// acknowledged record. Linear in the total number of segments.
    pub(crate) fn segments_at_risk(&self, node: NodeId) -> usize {
        let remains = |other: &&NodeId| {
            **other != node
                && self.ctx.liveness.is_up(**other)
                && !self.ctx.meta.cluster().is_node_removed(**other)
        };
        let segments = self.ctx.meta.vnodes().flat_map(Vnode::segments);
        let at_risk = segments.filter(|(_, segment)| {
            let needed =
                if segment.is_active() { types::quorum::seal_count(segment.replicas.len()) } else { 1 };
            segment.replicas.contains(&node) && segment.replicas.iter().filter(remains).count() < needed
        });
        at_risk.count()
    }

    /// The vnodes of each node: the union of its placements and of the memberships known to local Raft
    /// replicas.
    fn vnode_memberships(&self) -> BTreeMap<NodeId, BTreeSet<VnodeId>> {
        let meta = &self.ctx.meta;
        let mut memberships: BTreeMap<NodeId, BTreeSet<VnodeId>> = BTreeMap::new();
        let Some(topology) = meta.cluster().topology() else { return memberships };
        let mut add = |vnode: VnodeId, node: NodeId| {
            memberships.entry(node).or_default().insert(vnode);
        };
        for (vnode, nodes) in &topology.placements {
            nodes.iter().for_each(|node| add(*vnode, *node));
            // Skip a leaderless replica: it may have been removed without knowing it.
            if let Some(group) = meta.group(*vnode).filter(|group| group.leader().is_some()) {
                group.members().iter().for_each(|(member, _)| add(*vnode, member.node));
            }
        }
        if let Some(Intent { change: RingChange::Split { vnode, nodes, .. }, .. }) = &topology.pending {
            nodes.iter().for_each(|node| add(*vnode, *node));
        }
        memberships
    }

    pub(crate) fn reshard(&mut self, to: u32, dry_run: bool) -> Result<Reply, Reason> {
        let topology = self.ctx.meta.cluster().topology().ok_or(Reason::NoRing)?;
        // Plan from the ring that any pending change will produce.
        let ring = topology.ring_after();
        let plan = reshard::plan(&ring, topology.next_vnode, to as usize).map_err(|error| match error {
            reshard::Error::EmptyRing => Reason::NoRing,
            reshard::Error::InvalidVnodeCount => Reason::InvalidVnodeCount,
        })?;
        let refused = self.check_reshard().err();
        if let (Some(reason), false) = (refused, dry_run) {
            return Err(reason);
        }
        let from = count(ring.len());
        if !dry_run {
            self.set_target_vnode_count(to as usize)?;
        }
        let steps = plan.iter().take(self.max_list_items(RingStep::BYTES_MAX)).copied().map(to_wire_step);
        Ok(Reply::Resharding(Resharding {
            from,
            to,
            step_count: count(plan.len()),
            steps: steps.collect(),
            refusal: refused.map(|reason| Bytes::from_static(reason.as_str().as_bytes())),
        }))
    }

    /// Only the cluster Raft leader acquires the lease, so only it can run a reshard.
    fn check_reshard(&self) -> Result<(), Reason> {
        if self.ctx.meta.leads(CLUSTER) { Ok(()) } else { Err(Reason::NotLeaseHolder) }
    }

    /// How many items fit in an unpaginated reply.
    fn max_list_items(&self, item_bytes: usize) -> usize {
        let budget = self.ctx.config.frame_bytes_max.saturating_sub(REPLY_OVERHEAD_BYTES) / item_bytes;
        budget.min(limits::LIST_ITEMS_MAX as usize)
    }
}

/// Takes up to `max` items that fit in `budget` bytes, and returns whether more remain. Fails with
/// `Unsupported` if the first item does not fit.
pub(crate) fn take_page<T>(
    items: impl Iterator<Item = T>,
    max: u32,
    mut budget: usize,
    bytes: fn(&T) -> usize,
) -> Result<(Vec<T>, bool), Reason> {
    let mut taken = Vec::new();
    for item in items {
        let fits = budget.checked_sub(bytes(&item));
        match fits {
            Some(rest) if taken.len() < list_max_effective(max) as usize => budget = rest,
            None if taken.is_empty() => return Err(Reason::Unsupported),
            Some(_) | None => return Ok((taken, true)),
        }
        taken.push(item);
    }
    Ok((taken, false))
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

fn to_wire_step(step: reshard::Step) -> RingStep {
    match step {
        reshard::Step::Split { source, vnode, token } => RingStep::Split { vnode, source, token },
        reshard::Step::Merge { vnode, into } => RingStep::Merge { vnode, into },
    }
}

fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
