//! Decides when a new node has restored the cluster's redundancy, so that the next node may be replaced.
//!
//! The check passes once no Raft group and no segment still counts on a removed node, or lacks a replica
//! that this node could provide. It skips what waiting cannot repair: a vnode without a leader, and a segment
//! with no replica left. It only reads the node; the driver runs it and carries its queries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::NodeState;
use peer::Message;
use peer::message::{Forward, ForwardReply};
use types::{NodeId, SegmentId, VnodeId};
use wire::response::{RaftGroupReport, ReportedStatus};

use super::members::cluster_group_size;
use crate::context::Context;
use crate::metadata::{CLUSTER, group_name};

/// A vnode with no leader for this many rounds is unavailable, and not just holding an election. Counting
/// rounds instead of time keeps a paused process from giving up.
const LEADERLESS_ROUNDS_MAX: u64 = 100;
/// Rounds between queries about the groups that have no local replica.
const QUERY_ROUNDS: u64 = 5;

/// The progress of the check.
#[derive(Debug, Default)]
pub struct JoinCheck {
    round: u64,
    /// Each group's voters, and the round in which it was last known to have a leader.
    voters: BTreeMap<VnodeId, (u64, Vec<NodeId>)>,
    /// The segments up to this one have passed.
    checked: Option<(VnodeId, SegmentId)>,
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
        group.or_else(|| self.segment_problem(ctx))
    }

    /// Handles the reply to a query.
    pub fn on_reply(&mut self, message: &Message) {
        let Message::ForwardReply(ForwardReply::Response(body)) = message else { return };
        for report in RaftGroupReport::decode_list(body.clone()).unwrap_or_default() {
            if let ReportedStatus::Leader(status) = report.reported {
                let voters = status.members.iter().filter(|member| member.voter).map(|member| member.node);
                self.voters.insert(report.vnode, (self.round, voters.collect()));
            }
        }
    }

    fn observe(&mut self, ctx: &Context, groups: &[VnodeId], queries: &mut Vec<(NodeId, Message)>) {
        let mut remote = Vec::new();
        for id in groups {
            match ctx.meta.group(*id).filter(|group| group.has_recent_leader()) {
                Some(group) => {
                    let voters = group.members().voters().map(|member| member.node).collect();
                    self.voters.insert(*id, (self.round, voters));
                }
                None if self.round.is_multiple_of(QUERY_ROUNDS) => remote.push(*id),
                None => {}
            }
        }
        for chunk in remote.chunks(types::limits::LIST_ITEMS_MAX as usize) {
            let body = RaftGroupReport::encode_query(chunk);
            let query = Message::Forward(Forward { session: 0, user: Bytes::new(), revision: 0, body });
            queries.extend(
                ctx.meta.raft_status_sources(&ctx.rt, chunk).into_iter().map(|to| (to, query.clone())),
            );
        }
        self.round += 1;
    }

    fn is_available(&self, id: VnodeId) -> bool {
        let seen = self.voters.get(&id).map_or(0, |(round, _)| *round);
        id == CLUSTER || self.round - seen < LEADERLESS_ROUNDS_MAX
    }

    fn group_problem(&self, ctx: &Context, id: VnodeId) -> Option<String> {
        let (meta, config) = (&ctx.meta, &ctx.rt.config);
        let Some((_, voters)) = self.voters.get(&id) else { return Some("has no known leader".to_owned()) };
        if id != CLUSTER && !meta.is_loaded(id) {
            return Some("is still being loaded".to_owned());
        }
        if let Some(removed) = voters.iter().find(|voter| meta.cluster().is_node_removed(**voter)) {
            return Some(format!("still has the removed node {removed} as a voter"));
        }
        let size = if id == CLUSTER {
            cluster_group_size(ctx.meta.node_view(&ctx.rt).members.len())
        } else {
            config.vnode_replicas
        };
        let is_needed =
            voters.len() < size || meta.group(id).is_some() || meta.placement(id).contains(&config.node);
        (is_needed && !voters.contains(&config.node)).then(|| "is still adding a voter".to_owned())
    }

    /// A node enters a sealed segment's replica set only with a complete replica, so the metadata suffices.
    fn segment_problem(&mut self, ctx: &Context) -> Option<String> {
        let (meta, config) = (&ctx.meta, &ctx.rt.config);
        let available: BTreeSet<VnodeId> =
            self.voters.keys().copied().filter(|id| self.is_available(*id)).collect();
        let mut segments = meta.segments_after(self.checked, |vnode| available.contains(&vnode));
        for (key @ (_, id), segment) in segments.by_ref().take(config.scan_batch_max) {
            let replicas = &segment.replicas;
            let left = replicas.iter().filter(|holder| !meta.cluster().is_node_removed(**holder)).count();
            let (policy, factor) =
                (ctx.meta.policy_of(id.range.topic), ctx.meta.replication_factor(id.range.topic));
            // A cluster that has only grown has lost nothing, so it is enough that no record depends on one
            // disk.
            let may_have_lost = !segment.is_active() && meta.cluster().has_removed_nodes();
            let needed = if may_have_lost { factor } else { ctx.meta.replicas_min(factor) };
            if policy.has_constraints() && !ctx.meta.segment_rules(id.range.topic).allows(config.node) {
                self.checked = Some(key);
                continue;
            }
            let is_short = left < needed && !replicas.contains(&config.node);
            let is_empty = segment.end() == Some(segment.start);
            if left > 0 && !is_empty && (left < replicas.len() || is_short) {
                let topic = meta.state_for(id.range.topic).topic(id.range.topic);
                let (name, range) = (topic.map_or("?", |topic| topic.name.as_str()), id.range.seq.0);
                return Some(format!(
                    "segment {range}/{} of topic {name} is not fully replicated yet",
                    id.seq.0
                ));
            }
            self.checked = Some(key);
        }
        segments.next().map(|_| "the segments are being checked".to_owned())
    }
}
