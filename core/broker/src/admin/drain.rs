//! Decides whether a node may be drained, and says what its drain waits for.
//!
//! The findings of a census may be stale or incomplete. That loses nothing, because writes and repair apply the
//! rules of `redundancy` themselves.

use metadata::cluster::NodeState;
use metadata::vnode::{Segment, Topic};
use raft::MemberRole;
use types::collections::SortedSet;
use types::{Codec, NodeId, RangeId, VnodeId};
use wire::request::NodeChange;
use wire::response::NodeChanged;

use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::metadata::redundancy::{Redundancy, in_sync_min, in_sync_min_of};
use crate::metadata::{Catalog, nodes, placement_rules};

const ADD_OR_SHRINK: &str = "add a node, or accept fewer replicas with `malachi cluster drain --shrink`";

/// What the topics need from the other nodes if one is drained. Each demand is the highest of its kind.
#[derive(Debug, Default, Codec)]
pub(crate) struct Demands {
    in_sync: Demand,
    /// A majority of the factor.
    quorum: Demand,
    /// The replicas of a segment that the node holds.
    replicas: Demand,
    /// Likewise, if the topic's constraints exclude nodes that the segment would need.
    constrained: Demand,
    /// The unreachable nodes whose replicas must be verified or copied first.
    absent: SortedSet<NodeId>,
    /// The vnodes that have the node as a member. A placement drops it long before its replacement can vote.
    pub(super) vnodes: SortedSet<VnodeId>,
    /// The vnodes that answered without knowing their members.
    pub(super) unconfirmed: SortedSet<VnodeId>,
}

#[derive(Debug, Default, Codec)]
struct Demand {
    nodes: u64,
    topic: String,
}

/// Why a drain cannot start or finish.
pub(crate) struct Obstacle {
    pub(crate) text: String,
    pub(crate) next_step: &'static str,
}

impl Demand {
    fn nodes(&self) -> usize {
        self.nodes as usize
    }

    fn raise(&mut self, nodes: usize, topic: &str) {
        if nodes > self.nodes() {
            *self = Self { nodes: nodes as u64, topic: topic.to_owned() };
        }
    }

    fn merge(&mut self, other: &Self) {
        self.raise(other.nodes(), &other.topic);
    }
}

impl Demands {
    pub(super) fn add_vnode(&mut self, ctx: &Context, node: NodeId, vnode: VnodeId) {
        match current_members(ctx, vnode) {
            Some(members) => self.vnodes.extend(members.contains(&node).then_some(vnode)),
            None => drop(self.unconfirmed.insert(vnode)),
        }
    }

    pub(super) fn add_topic(&mut self, meta: &Catalog, row: &Topic) {
        let factor = meta.config_of(row).replicas.value;
        self.quorum.raise(placement_rules::replicas_min(meta, factor), row.name.as_str());
        self.in_sync.raise(in_sync_min_of(meta, row), row.name.as_str());
    }

    /// Adds a segment that has a replica on `node`.
    pub(super) fn add_segment(&mut self, ctx: &Context, node: NodeId, range: RangeId, segment: &Segment) {
        let meta = &ctx.meta;
        let topic = range.topic;
        let Some(row) = meta.stored(topic) else { return };
        let set = &segment.replicas;
        let required = Redundancy::of(meta, range, set.len()).required;
        self.replicas.raise(required, row.name.as_str());
        // An assignment may be wider than its topic.
        self.in_sync.raise(in_sync_min(meta, range), row.name.as_str());
        if meta.config(topic).require.value.is_some() {
            let rules = placement_rules::segment_rules(meta, topic);
            let hosts =
                remaining_nodes(meta, node).filter(|other| rules.allows(*other) || set.contains(other));
            if hosts.count() < required.min(remaining_nodes(meta, node).count()) {
                self.constrained.raise(required, row.name.as_str());
            }
        }
        let has_source = set.iter().any(|holder| ctx.rt.liveness.is_up(*holder));
        for holder in set.iter().filter(|holder| !ctx.rt.liveness.is_up(**holder)) {
            if !has_source || remaining_nodes(meta, node).any(|other| other == *holder) {
                self.absent.insert(*holder);
            }
        }
    }

    /// Adds an automatic assignment that names `node`. Returns whether the drain must wait for it: it need not if no
    /// remaining node may have the range, as its segments then decide.
    pub(super) fn add_assignment(
        &mut self,
        ctx: &Context,
        node: NodeId,
        range: RangeId,
        replicas: &[NodeId],
    ) -> bool {
        let meta = &ctx.meta;
        let rules = placement_rules::segment_rules(meta, range.topic);
        let hosts = remaining_nodes(meta, node).filter(|other| rules.allows(*other)).count();
        // The list narrows no further than this.
        let width = replicas.len().min(meta.cluster().size());
        let is_constrained = hosts < width.min(remaining_nodes(meta, node).count());
        let topic = meta.topic_display_name(range.topic);
        // The obstacle then names a successor that is down, or says that there is none.
        self.replicas.raise(if is_constrained { hosts } else { width }, &topic);
        if is_constrained && hosts > 0 {
            self.constrained.raise(width, &topic);
        }
        if (1..replicas.len()).contains(&hosts) {
            // The list does not narrow while a joining node may become the successor.
            let joining = meta.cluster().nodes().filter(|(_, row)| row.state == NodeState::Joining);
            let successors =
                joining.map(|(id, _)| id).filter(|id| rules.allows(*id) && !replicas.contains(id));
            self.absent.extend(successors.filter(|id| !ctx.rt.liveness.is_up(*id)));
        }
        hosts > 0
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.in_sync.merge(&other.in_sync);
        self.quorum.merge(&other.quorum);
        self.replicas.merge(&other.replicas);
        self.constrained.merge(&other.constrained);
        self.absent.extend(other.absent);
        self.vnodes.extend(other.vnodes);
        self.unconfirmed.extend(other.unconfirmed);
    }

    /// Removes the names of the topics that the session may not see.
    pub(crate) fn redact(&mut self, ctx: &Context, session: &Session) {
        for demand in [&mut self.in_sync, &mut self.quorum, &mut self.replicas, &mut self.constrained] {
            demand.topic = auth::shown_topic_name(ctx, session, &demand.topic).to_owned();
        }
    }

    /// The change is refused if fewer active nodes would remain.
    pub(super) fn nodes_min(&self, meta: &Catalog, node: NodeId, change: NodeChange) -> usize {
        let is_active = meta.cluster().node(node).is_some_and(|row| row.state == NodeState::Active);
        match change {
            NodeChange::Drain if is_active => self.in_sync.nodes().max(self.quorum.nodes()),
            NodeChange::Shrink => self.in_sync.nodes(),
            _ => 0,
        }
    }

    /// Why the change is refused, or what it waits for. `None` unless it is a drain.
    pub(crate) fn obstacle(
        &self,
        ctx: &Context,
        node: NodeId,
        change: NodeChange,
        hosted: &NodeChanged,
    ) -> Option<Obstacle> {
        let remaining = remaining_nodes(&ctx.meta, node).count();
        if remaining == 0 || !matches!(change, NodeChange::Drain | NodeChange::Shrink) {
            return None;
        }
        if remaining < self.in_sync.nodes() {
            let Demand { nodes, topic } = &self.in_sync;
            return Some(Obstacle {
                text: format!(
                    "topic {topic} has min.insync.replicas={nodes}, but {remaining} node(s) remain"
                ),
                next_step: "add a node, or lower that setting",
            });
        }
        if remaining < self.nodes_min(&ctx.meta, node, change) {
            let Demand { nodes, topic } = &self.quorum;
            let text =
                format!("writes to topic {topic} need {nodes} replicas, but {remaining} node(s) remain");
            return Some(Obstacle { text, next_step: ADD_OR_SHRINK });
        }
        let members = raft_members_min(ctx, hosted);
        let awaited = self.awaited_nodes(ctx, node, members.max(self.replicas.nodes()));
        if !awaited.is_empty() {
            return Some(Obstacle {
                text: format!("the drain waits for {}", awaited.join(", ")),
                next_step: "restore or replace those nodes, or cancel with `malachi cluster undrain`",
            });
        }
        if remaining < self.replicas.nodes() && change == NodeChange::Drain {
            let Demand { nodes, topic } = &self.replicas;
            let text = format!(
                "the drain waits for another node: topic {topic} needs {nodes} replicas, but {remaining} node(s) remain"
            );
            return Some(Obstacle { text, next_step: ADD_OR_SHRINK });
        }
        if remaining < members && change == NodeChange::Drain {
            let text = format!(
                "the drain waits for another node: a Raft group needs {members} members, but {remaining} node(s) remain"
            );
            return Some(Obstacle { text, next_step: ADD_OR_SHRINK });
        }
        let Demand { nodes: 1.., topic } = &self.constrained else { return None };
        Some(Obstacle {
            text: format!("the drain waits for a node that meets the placement rules of topic {topic}"),
            next_step: "add such a node, or change the rules; see `malachi policy get`",
        })
    }

    /// Names the nodes that are down or full, if the drain of `node` cannot do without them.
    fn awaited_nodes(&self, ctx: &Context, node: NodeId, needed: usize) -> Vec<String> {
        let is_able = |other: &NodeId| ctx.rt.liveness.is_usable(*other) && !nodes::is_full(&ctx.rt, *other);
        let (able, unable): (Vec<NodeId>, Vec<NodeId>) = remaining_nodes(&ctx.meta, node).partition(is_able);
        let mut awaited = self.absent.clone();
        if able.len() < needed {
            awaited.extend(unable);
        }
        let describe = |other: NodeId| {
            let fault = if nodes::is_full(&ctx.rt, other) { "full" } else { "unreachable" };
            Some(format!("{} ({fault})", ctx.meta.cluster().node(other)?.name.as_str()))
        };
        awaited.into_iter().filter_map(describe).collect()
    }
}

/// The members of a vnode, if this node knows them. A learner may not have applied the latest change, and a
/// replica without a leader may have been removed without knowing it.
pub(super) fn current_members(ctx: &Context, vnode: VnodeId) -> Option<Vec<NodeId>> {
    let members = ctx.raft.group(vnode).filter(|group| group.leader().is_some())?.members();
    let local = ctx.rt.config.node;
    let is_voter = members.iter().any(|(member, role)| member.node == local && role == MemberRole::Voter);
    is_voter.then(|| members.iter().map(|(member, _)| member.node).collect())
}

/// The number of members that the node's largest Raft group keeps.
fn raft_members_min(ctx: &Context, hosted: &NodeChanged) -> usize {
    let of_vnodes = if hosted.vnode_count > 0 { ctx.rt.config.settings().vnode_replicas } else { 0 };
    let of_cluster = if hosted.in_cluster_group { nodes::FAULT_TOLERANT_MIN } else { 0 };
    of_vnodes.max(of_cluster).min(ctx.meta.cluster().size())
}

/// The active nodes other than `node`, whether they are up or not.
pub(super) fn remaining_nodes(meta: &Catalog, node: NodeId) -> impl Iterator<Item = NodeId> {
    placement_rules::active_nodes(meta).filter(move |other| *other != node)
}
