//! Decides when a new node has restored the cluster's redundancy, so that the next node may be replaced.
//!
//! The check passes once no Raft group and no segment still counts on a removed node, or lacks a replica
//! that this node could provide. It skips what waiting cannot repair: a vnode without a leader, and a segment
//! with no replica left. It only reads the node; the driver runs it and carries its queries.

use std::time::Duration;

use metadata::cluster::NodeState;
use peer::Message;
use peer::message::JobReply;
use types::collections::SortedMap;
use types::{Codec, NodeId, RaftIndex, SegmentId, VnodeId, limits};
use wire::response::{RaftGroupReport, ReportedStatus};

use super::members::cluster_group_size;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog, group_name, nodes, placement_rules};

/// A vnode with no leader for this many rounds is unavailable, and not just holding an election. Counting
/// rounds instead of time keeps a paused process from giving up.
const LEADERLESS_ROUNDS_MAX: u64 = 100;
/// Rounds between queries about the groups that have no local replica.
const QUERY_ROUNDS: u64 = 5;
/// Vnodes whose segments are checked at the same time.
const VNODES_PER_ROUND: usize = 64;
const GROUPS_PER_QUERY_MAX: usize = limits::LIST_ITEMS_MAX as usize;
const CHECKING: &str = "the segments are being checked";

/// The progress of the check.
#[derive(Debug, Default)]
pub struct JoinCheck {
    round: u64,
    /// Each group's voters, and the round in which it was last known to have a leader.
    voters: SortedMap<VnodeId, (u64, Vec<NodeId>)>,
    segments: SortedMap<VnodeId, Progress>,
}

/// How far the segments of one vnode have been checked.
#[derive(Debug, Codec)]
pub(crate) struct Progress {
    /// The segments up to this one have passed.
    checked: Option<SegmentId>,
    /// `None` once all have passed.
    problem: Option<String>,
}

/// Asks a member of `vnode` to check its next segments.
#[derive(Clone, Debug, Codec)]
pub(crate) struct SegmentQuery {
    /// The node that is joining.
    node: NodeId,
    vnode: VnodeId,
    checked: Option<SegmentId>,
    /// A member with older cluster metadata may not know which nodes were removed.
    cluster_index: RaftIndex,
}

/// A question to the members of Raft groups, which a job of `admin` answers.
#[derive(Clone, Debug, Codec)]
#[repr(u8)]
pub(crate) enum StatusQuery {
    Groups(#[codec(len = ..=GROUPS_PER_QUERY_MAX)] Vec<VnodeId>) = 0,
    Segments(SegmentQuery) = 1,
}

/// Says what it answers, because the driver does not match the check's replies with its queries.
#[derive(Debug, Codec)]
#[repr(u8)]
pub(crate) enum StatusReply {
    Groups(Vec<RaftGroupReport>) = 0,
    Segments {
        vnode: VnodeId,
        progress: Progress,
    } = 1,
    /// The node does not lead the vnode, or its cluster metadata is too old.
    Declined = 2,
}

impl StatusQuery {
    pub(crate) const JOB_KIND: u8 = 194;

    pub(crate) fn to_message(&self) -> Message {
        Message::Job { leader_of: None, kind: Self::JOB_KIND, body: self.to_bytes() }
    }
}

impl JoinCheck {
    /// The time between rounds.
    pub const INTERVAL: Duration = Duration::from_millis(100);

    /// Runs a round and adds the requests to send to `queries`. Returns what the node is waiting for, if
    /// anything.
    pub(crate) fn poll(&mut self, ctx: &Context, queries: &mut Vec<(NodeId, Message)>) -> Option<String> {
        let meta = &ctx.meta;
        let state = meta.cluster().node(ctx.rt.config.node).map(|entry| entry.state);
        let topology = match (state, meta.cluster().topology()) {
            (Some(NodeState::Draining), _) => return None,
            (Some(NodeState::Active), Some(topology)) if ctx.rt.is_serving() => topology,
            _ => return Some("the node is still joining the cluster".to_owned()),
        };
        let groups: Vec<VnodeId> =
            std::iter::once(CLUSTER).chain(topology.placements.keys().copied()).collect();
        self.observe(ctx, &groups, queries);
        let mut available = groups.into_iter().filter(|id| self.is_available(*id));
        let group =
            available.find_map(|id| Some(format!("{} {}", group_name(id), self.group_problem(ctx, id)?)));
        group.or_else(|| self.segment_problem(ctx, queries))
    }

    /// Handles the reply to a query.
    pub fn on_reply(&mut self, message: &Message) {
        let Message::JobReply(JobReply::Response(body)) = message else { return };
        match StatusReply::from_bytes(body.clone()) {
            Ok(StatusReply::Groups(reports)) => self.record_voters(reports),
            Ok(StatusReply::Segments { vnode, progress }) => {
                self.segments.insert(vnode, progress);
            }
            Ok(StatusReply::Declined) | Err(_) => {}
        }
    }

    fn record_voters(&mut self, reports: Vec<RaftGroupReport>) {
        for report in reports {
            if let ReportedStatus::Leader(status) = report.reported {
                let voters = status.members.iter().filter(|member| member.voter).map(|member| member.node);
                self.voters.insert(report.vnode, (self.round, voters.collect()));
            }
        }
    }

    fn observe(&mut self, ctx: &Context, groups: &[VnodeId], queries: &mut Vec<(NodeId, Message)>) {
        let mut remote = Vec::new();
        for id in groups {
            match ctx.raft.group(*id).filter(|group| group.has_recent_leader()) {
                Some(group) => {
                    let voters = group.members().voters().map(|member| member.node).collect();
                    self.voters.insert(*id, (self.round, voters));
                }
                None if self.round.is_multiple_of(QUERY_ROUNDS) => remote.push(*id),
                None => {}
            }
        }
        for chunk in remote.chunks(GROUPS_PER_QUERY_MAX) {
            let query = StatusQuery::Groups(chunk.to_vec()).to_message();
            queries.extend(
                nodes::raft_status_sources(&ctx.rt, &ctx.meta, &ctx.raft, chunk)
                    .into_iter()
                    .map(|to| (to, query.clone())),
            );
        }
        self.round += 1;
    }

    fn is_available(&self, id: VnodeId) -> bool {
        let seen = self.voters.get(&id).map_or(0, |(round, _)| *round);
        id == CLUSTER || self.round - seen < LEADERLESS_ROUNDS_MAX
    }

    fn group_problem(&self, ctx: &Context, id: VnodeId) -> Option<String> {
        let meta = &ctx.meta;
        let config = &ctx.rt.config;
        let Some((_, voters)) = self.voters.get(&id) else { return Some("has no known leader".to_owned()) };
        if id != CLUSTER && !meta.is_loaded(id) {
            return Some("is still being loaded".to_owned());
        }
        if let Some(removed) = voters.iter().find(|voter| meta.cluster().is_node_removed(**voter)) {
            return Some(format!("still has the removed node {removed} as a voter"));
        }
        let size = if id == CLUSTER {
            let view = nodes::node_view(&ctx.rt, &ctx.meta);
            cluster_group_size(&ctx.meta, voters, &view).min(view.members.len())
        } else {
            config.settings().vnode_replicas
        };
        let is_needed =
            voters.len() < size || ctx.raft.group(id).is_some() || meta.placement(id).contains(&config.node);
        (is_needed && !voters.contains(&config.node)).then(|| "is still adding a voter".to_owned())
    }

    fn segment_problem(&mut self, ctx: &Context, queries: &mut Vec<(NodeId, Message)>) -> Option<String> {
        let meta = &ctx.meta;
        let mut budget = ctx.rt.config.scan_batch_max;
        let is_open = |id: &VnodeId| self.segments.get(id).is_none_or(|progress| progress.problem.is_some());
        let mut open = meta.all_vnodes();
        open.retain(|id| self.voters.contains_key(id) && self.is_available(*id) && is_open(id));
        for &vnode in open.iter().take(VNODES_PER_ROUND) {
            let checked = self.segments.get(&vnode).and_then(|progress| progress.checked);
            if meta.is_partial(vnode) {
                let query = SegmentQuery {
                    node: ctx.rt.config.node,
                    vnode,
                    checked,
                    cluster_index: meta.cluster().applied(),
                };
                let query = StatusQuery::Segments(query).to_message();
                let voters = self.voters[&vnode].1.iter().filter(|node| ctx.raft.is_connected(**node));
                queries.extend(voters.map(|to| (*to, query.clone())));
            } else {
                self.segments.insert(
                    vnode,
                    check_segments(&ctx.meta, ctx.rt.config.node, vnode, checked, &mut budget),
                );
            }
        }
        open.iter()
            .find_map(|id| self.segments.get(id).map_or(Some(CHECKING.into()), |it| it.problem.clone()))
    }
}

impl SegmentQuery {
    pub(crate) fn answer(self, ctx: &Context) -> StatusReply {
        let Self { node, vnode, checked, cluster_index } = self;
        if !ctx.raft.is_ready_leader(vnode) || ctx.meta.cluster().applied() < cluster_index {
            return StatusReply::Declined;
        }
        let mut budget = ctx.rt.config.scan_batch_max;
        StatusReply::Segments {
            vnode,
            progress: check_segments(&ctx.meta, node, vnode, checked, &mut budget),
        }
    }
}

/// A node enters a sealed segment's replica set only with a complete replica, so the metadata suffices.
fn check_segments(
    meta: &Catalog,
    node: NodeId,
    vnode: VnodeId,
    mut checked: Option<SegmentId>,
    budget: &mut usize,
) -> Progress {
    for (id, segment) in meta.vnode_state(vnode).segments_after(checked) {
        if *budget == 0 {
            return Progress { checked, problem: Some(CHECKING.into()) };
        }
        *budget -= 1;
        let topic = id.range.topic;
        let replicas = &segment.replicas;
        let left = replicas.iter().filter(|holder| !meta.cluster().is_node_removed(**holder)).count();
        let factor = placement_rules::replication_factor(meta, id.range);
        // A cluster that has only grown has lost nothing, so it is enough that no record depends on one disk.
        let may_have_lost = !segment.is_active() && meta.cluster().has_removed_nodes();
        let needed = if may_have_lost { factor } else { placement_rules::replicas_min(meta, factor) };
        let is_allowed =
            !meta.config(topic).has_constraints || placement_rules::segment_rules(meta, topic).allows(node);
        let is_short = left < needed && !replicas.contains(&node);
        let is_empty = segment.end() == Some(segment.start);
        if is_allowed && left > 0 && !is_empty && (left < replicas.len() || is_short) {
            let name = meta.topic_display_name(topic);
            let range = id.range.seq.0;
            let seq = id.seq.0;
            let problem = format!("segment {range}/{seq} of topic {name} is not fully replicated yet");
            return Progress { checked, problem: Some(problem) };
        }
        checked = Some(id);
    }
    Progress { checked, problem: None }
}
