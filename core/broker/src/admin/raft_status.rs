//! Collects the status of Raft group members for `cluster status`, `ring` and node changes.
//!
//! Only a leader knows its members' replication progress, and only a member knows that it has stopped or lost
//! its data, so both are queried and their reports merged. Leaders report the same view that
//! `control::members` acts on.
//!
//! - Every RPC gets a reply or a failure, so a query always finishes.
//! - Concurrent queries are bounded. Beyond the limit, the reply uses local information only.

use std::time::Duration;

use raft::{MemberRole, Role};
use types::{NodeId, VnodeId};
use wire::response::{
    ClusterStatus, RaftGroupReport, RaftGroupStatus, RaftMemberInfo, RaftMemberState, ReportedStatus,
    RingPage,
};
use wire::{Payload, Reason};

use super::cluster::{NodeChangeRequest, change_node};
use super::job::Job;
use super::{Admin, Outcome, ready};
use crate::api::event::RequestId;
use crate::api::kafka::admin::{Quorum, QuorumMember, Reply};
use crate::context::Context;
use crate::control::{StatusQuery, StatusReply};
use crate::health::Health;
use crate::jobs::calls::Call;
use crate::metadata::{CLUSTER, is_lagging, nodes};

/// Short, because an operator is waiting.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// A reply whose Raft group states still have to be filled in.
#[derive(Debug)]
pub(crate) enum PartialReply {
    /// Needs the state of the cluster Raft group.
    Status(Box<ClusterStatus>),
    /// Needs the state of each vnode on the page.
    Ring(RingPage),
    /// Needs the members of the cluster Raft group.
    NodeChange(NodeChangeRequest),
    /// Kafka's view of the cluster Raft group.
    Quorum,
}

#[derive(Debug)]
struct Query {
    partial: PartialReply,
    reports: Vec<(NodeId, RaftGroupReport)>,
}

impl Admin {
    pub(crate) fn add_raft_status(
        &mut self,
        ctx: &mut Context,
        health: &Health,
        id: RequestId,
        partial: PartialReply,
    ) -> Outcome {
        let groups = match &partial {
            PartialReply::Status(_) | PartialReply::NodeChange(_) | PartialReply::Quorum => vec![CLUSTER],
            PartialReply::Ring(page) => page.vnodes.iter().map(|vnode| vnode.vnode).collect(),
        };
        let local = ctx.rt.config.node;
        let others = Vec::from_iter(nodes::raft_status_sources(&ctx.rt, &ctx.meta, &ctx.raft, &groups));
        let reports = local_reports(ctx, health, &groups).into_iter().map(|report| (local, report)).collect();
        let mut query = Query { partial, reports };
        if others.is_empty() || !self.has_room_for_job() {
            return query.complete(ctx, id);
        }
        self.serve(id, move |job| async move {
            for (from, reply) in job.ask_each(others, StatusQuery::Groups(groups), RPC_TIMEOUT).await.answers
            {
                if let StatusReply::Groups(reports) = reply {
                    query.reports.extend(reports.into_iter().map(|report| (from, report)));
                }
            }
            job.with(move |ctx| query.complete(ctx, id)).await
        })
    }
}

impl Call for StatusQuery {
    const KIND: u8 = Self::JOB_KIND;
    type Host = Admin;
    type Reply = StatusReply;

    async fn serve(self, job: &Job) -> StatusReply {
        job.with_env(move |env| match self {
            Self::Groups(groups) => {
                StatusReply::Groups(local_reports(env.deps.ctx, env.deps.health, &groups))
            }
            Self::Segments(query) => query.answer(env.deps.ctx),
        })
        .await
    }
}

impl Query {
    fn complete(self, ctx: &mut Context, id: RequestId) -> Outcome {
        let state = |group| merged_group_state(ctx, group, &self.reports);
        let leader = |group| reported_leader(ctx, group, &self.reports);
        match self.partial {
            PartialReply::Status(mut status) => {
                status.group = state(CLUSTER);
                if let Some((term, leader)) = leader(CLUSTER) {
                    (status.term, status.leader) = (term, Some(leader));
                }
                ready(Payload::ClusterStatus(status))
            }
            PartialReply::Quorum => {
                let quorum = leader(CLUSTER).and_then(|(term, _)| kafka_quorum(ctx, term, &state(CLUSTER)));
                ready(Reply::Quorum(quorum))
            }
            PartialReply::Ring(mut page) => {
                for vnode in &mut page.vnodes {
                    vnode.group = state(vnode.vnode);
                    vnode.leader = leader(vnode.vnode).map(|(_, node)| node).or(vnode.leader);
                }
                ready(Payload::Ring(page))
            }
            PartialReply::NodeChange(mut request) => {
                let group = state(CLUSTER);
                request.usage.in_cluster_group = group.members.iter().any(|it| it.node == request.node);
                if group.reported_by.is_none() {
                    request.failure = Some(Reason::Unavailable);
                }
                change_node(ctx, id, request)
            }
        }
    }
}

fn kafka_quorum(ctx: &Context, term: u64, group: &RaftGroupStatus) -> Option<Quorum> {
    let cluster = ctx.meta.cluster();
    let members = group.members.iter().filter_map(|member| {
        let responds = matches!(member.state, RaftMemberState::InSync | RaftMemberState::CatchingUp);
        Some(QuorumMember {
            id: cluster.broker_id(member.node)?,
            is_voter: member.voter,
            match_index: member.match_index,
            heard_at: responds.then_some(ctx.rt.wall),
            caught_up_at: (member.state == RaftMemberState::InSync).then_some(ctx.rt.wall),
        })
    });
    Some(Quorum {
        leader: cluster.broker_id(group.reported_by?)?,
        term,
        commit: group.commit,
        members: members.collect(),
    })
}

/// Reports for the groups that this node leads, or whose local replica is stopped or lost.
pub(super) fn local_reports(ctx: &Context, health: &Health, groups: &[VnodeId]) -> Vec<RaftGroupReport> {
    groups.iter().filter_map(|group| local_report(ctx, health, *group)).collect()
}

fn local_report(ctx: &Context, health: &Health, vnode: VnodeId) -> Option<RaftGroupReport> {
    let report = |term, reported| Some(RaftGroupReport { vnode, term, reported });
    if ctx.raft.has_lost_replica(vnode) {
        return report(0, ReportedStatus::Lost);
    }
    let group = ctx.raft.group(vnode)?;
    let term = group.term().0;
    match group.role() {
        Role::Stopped => report(term, ReportedStatus::Stopped),
        Role::Leader => report(term, ReportedStatus::Leader(leader_group_state(ctx, health, group))),
        Role::Follower | Role::Candidate | Role::Learner => None,
    }
}

fn leader_group_state(ctx: &Context, health: &Health, group: &raft::Group) -> RaftGroupStatus {
    let local = ctx.rt.config.node;
    let commit = group.commit().0;
    let others = group.peers().map(|peer| {
        let node = peer.member.node;
        let status = if health.heartbeat(node).is_some_and(|heartbeat| heartbeat.raft_log_failed) {
            RaftMemberState::Stopped
        } else if !peer.is_active && !ctx.rt.liveness.is_up(node) {
            RaftMemberState::Unreachable
        } else if is_lagging(group, &peer) {
            RaftMemberState::CatchingUp
        } else {
            RaftMemberState::InSync
        };
        RaftMemberInfo {
            node,
            voter: peer.role == MemberRole::Voter,
            state: status,
            match_index: peer.matched.0,
        }
    });
    let leader =
        RaftMemberInfo { node: local, voter: true, state: RaftMemberState::InSync, match_index: commit };
    let members = std::iter::once(leader).chain(others).collect();
    RaftGroupStatus { reported_by: Some(local), commit, members }
}

/// The highest term that a leader reported, and that leader, unless the local replica knows a later term.
/// A non-member has no term of its own, and its leader hint may be missing or stale.
fn reported_leader(
    ctx: &Context,
    vnode: VnodeId,
    reports: &[(NodeId, RaftGroupReport)],
) -> Option<(u64, NodeId)> {
    let local_term = ctx.raft.group(vnode).map_or(0, |group| group.term().0);
    let leaders = reports
        .iter()
        .filter(|(_, report)| report.vnode == vnode && matches!(report.reported, ReportedStatus::Leader(_)));
    leaders.map(|(from, report)| (report.term, *from)).max().filter(|(term, _)| *term >= local_term)
}

fn merged_group_state(
    ctx: &Context,
    vnode: VnodeId,
    reports: &[(NodeId, RaftGroupReport)],
) -> RaftGroupStatus {
    let local_view = || {
        let Some(group) = ctx.raft.group(vnode) else { return RaftGroupStatus::default() };
        let member = |(member, kind): (raft::Member, MemberRole)| RaftMemberInfo {
            node: member.node,
            voter: kind == MemberRole::Voter,
            state: RaftMemberState::Unknown,
            match_index: 0,
        };
        let members = group.members().iter().map(member).collect();
        RaftGroupStatus { reported_by: None, commit: group.commit().0, members }
    };
    merge_reports(reports.iter().filter(|(_, report)| report.vnode == vnode)).unwrap_or_else(local_view)
}

/// Takes the state from the leader with the highest term and applies the members' reports about themselves.
/// Returns `None` if no leader reported.
fn merge_reports<'a>(
    reports: impl Iterator<Item = &'a (NodeId, RaftGroupReport)> + Clone,
) -> Option<RaftGroupStatus> {
    let leader_state = |(from, report): &'a (NodeId, RaftGroupReport)| match &report.reported {
        ReportedStatus::Leader(state) if state.reported_by == Some(*from) => Some((report.term, state)),
        ReportedStatus::Leader(_) | ReportedStatus::Stopped | ReportedStatus::Lost => None,
    };
    let (_, state) = reports.clone().filter_map(leader_state).max_by_key(|(term, _)| *term)?;
    let mut state = state.clone();
    for (from, report) in reports {
        let status = match &report.reported {
            ReportedStatus::Leader(_) => continue,
            ReportedStatus::Stopped => RaftMemberState::Stopped,
            ReportedStatus::Lost => RaftMemberState::Lost,
        };
        state.members.iter_mut().filter(|member| member.node == *from).for_each(|member| {
            member.state = status;
        });
    }
    Some(state)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn report_from(by: u128, term: u64, reported: ReportedStatus) -> (NodeId, RaftGroupReport) {
        (NodeId(by), RaftGroupReport { vnode: VnodeId(3), term, reported })
    }

    fn as_leader(by: u128, commit: u64) -> ReportedStatus {
        let member = |node| RaftMemberInfo {
            node: NodeId(node),
            voter: true,
            state: RaftMemberState::InSync,
            match_index: commit,
        };
        ReportedStatus::Leader(RaftGroupStatus {
            reported_by: Some(NodeId(by)),
            commit,
            members: [1, 2, 3].map(member).to_vec(),
        })
    }

    #[test]
    fn latest_leader_wins_and_members_override_their_own_status() {
        let reports = [
            report_from(1, 4, as_leader(1, 10)),
            report_from(2, 5, as_leader(2, 12)),
            report_from(3, 0, ReportedStatus::Lost),
            report_from(1, 4, ReportedStatus::Stopped),
        ];
        let state = merge_reports(reports.iter()).unwrap();
        assert_eq!((state.reported_by, state.commit), (Some(NodeId(2)), 12));
        let statuses: Vec<RaftMemberState> = state.members.iter().map(|member| member.state).collect();
        assert_eq!(statuses, [RaftMemberState::Stopped, RaftMemberState::InSync, RaftMemberState::Lost]);
    }

    #[test]
    fn leader_report_from_another_node_is_ignored() {
        assert_eq!(
            merge_reports(
                [report_from(1, 4, as_leader(2, 10)), report_from(3, 0, ReportedStatus::Lost)].iter()
            ),
            None
        );
    }
}
