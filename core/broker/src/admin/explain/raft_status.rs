//! Collects the status of Raft group members for `cluster status` and `ring`.
//!
//! Only a leader knows its members' replication progress, and only a member knows that it has stopped or lost
//! its data, so both are queried and their reports merged. Leaders report the same view that
//! `control::members` acts on.
//!
//! - Every RPC gets a reply or a failure, so a query always finishes.
//! - Concurrent queries are bounded. Beyond the limit, the reply uses local information only.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peer::Message;
use peer::message::{Forward, ForwardReply};
use raft::{MemberRole, Role};
use types::{NodeId, VnodeId};
use wire::response::{
    ClusterStatus, RaftGroupReport, RaftGroupStatus, RaftMemberInfo, RaftMemberState, ReportedStatus,
    RingPage,
};

use crate::api::action::{Action, Reply};
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::control::is_lagging;
use crate::metadata::CLUSTER;
use crate::node::Node;

const QUERIES_MAX: usize = 16;
/// Short, because an operator is waiting.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// A reply whose Raft group states still have to be filled in.
#[derive(Debug)]
pub(crate) enum PartialReply {
    /// Needs the state of the cluster Raft group.
    Status(Box<ClusterStatus>),
    /// Needs the state of each vnode on the page.
    Ring(RingPage),
}

impl PartialReply {
    fn groups(&self) -> Vec<VnodeId> {
        match self {
            Self::Status(_) => vec![CLUSTER],
            Self::Ring(page) => page.vnodes.iter().map(|vnode| vnode.vnode).collect(),
        }
    }

    fn complete(mut self, state: impl Fn(VnodeId) -> RaftGroupStatus) -> Reply {
        match &mut self {
            Self::Status(status) => status.group = state(CLUSTER),
            Self::Ring(page) => page.vnodes.iter_mut().for_each(|vnode| vnode.group = state(vnode.vnode)),
        }
        match self {
            Self::Status(status) => Reply::ClusterStatus(status),
            Self::Ring(page) => Reply::Ring(page),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RaftStatusQueries {
    in_progress: BTreeMap<u64, Query>,
    /// The query and destination of each in-flight RPC.
    rpcs: BTreeMap<RpcId, (u64, NodeId)>,
    next: u64,
}

#[derive(Debug)]
struct Query {
    id: RequestId,
    partial: PartialReply,
    waiting: usize,
    reports: Vec<(NodeId, RaftGroupReport)>,
}

impl RaftStatusQueries {
    pub(super) fn owns_rpc(&self, rpc_id: RpcId) -> bool {
        self.rpcs.contains_key(&rpc_id)
    }

    pub(super) fn on_connection_closed(&mut self, connection: ConnectionId) {
        self.in_progress.retain(|_, query| query.id.connection != connection);
        let Self { in_progress, rpcs, .. } = self;
        rpcs.retain(|_, (number, _)| in_progress.contains_key(number));
    }

    pub(super) fn rpcs_to(&self, node: NodeId) -> Vec<RpcId> {
        self.rpcs.iter().filter(|(_, (_, target))| *target == node).map(|(rpc_id, _)| *rpc_id).collect()
    }
}

impl Node {
    /// Fills in the group states of `partial`. Returns `None` if the reply is deferred while peers are
    /// queried.
    pub(crate) fn query_raft_status(&mut self, id: RequestId, partial: PartialReply) -> Option<Reply> {
        let groups = partial.groups();
        let others = self.raft_status_sources(&groups);
        let local = self.ctx.config.node;
        let reports: Vec<_> =
            self.local_raft_reports(&groups).into_iter().map(|report| (local, report)).collect();
        if others.is_empty() || self.explains.raft_queries.in_progress.len() >= QUERIES_MAX {
            return Some(partial.complete(|group| self.merged_group_state(group, &reports)));
        }
        self.explains.raft_queries.next += 1;
        let number = self.explains.raft_queries.next;
        let query = Query { id, partial, waiting: others.len(), reports };
        self.explains.raft_queries.in_progress.insert(number, query);
        let body = RaftGroupReport::encode_query(&groups);
        for to in others {
            let rpc = self.ctx.meta.allocate_rpc_id();
            self.explains.raft_queries.rpcs.insert(rpc, (number, to));
            let forward = Forward { session: 0, user: bytes::Bytes::new(), revision: 0, body: body.clone() };
            let message = Message::Forward(forward);
            self.ctx.out.push(Action::SendRequest { to, rpc, message, timeout: RPC_TIMEOUT });
        }
        None
    }

    /// Reports to a peer, which has already authorized the client.
    pub(super) fn handle_raft_status_query(&mut self, node: NodeId, call: CallId, groups: &[VnodeId]) {
        let reports = RaftGroupReport::encode_list(&self.local_raft_reports(groups));
        let message = Message::ForwardReply(ForwardReply::Response(reports));
        self.ctx.out.push(Action::SendResponse { to: node, call, message });
    }

    /// Handles a peer's reports. `None` means that the RPC failed.
    pub(super) fn on_raft_status_reply(&mut self, rpc_id: RpcId, reply: Option<ForwardReply>) {
        let Some((number, from)) = self.explains.raft_queries.rpcs.remove(&rpc_id) else { return };
        let Some(query) = self.explains.raft_queries.in_progress.get_mut(&number) else { return };
        let received = match reply {
            Some(ForwardReply::Response(body)) => RaftGroupReport::decode_list(body).ok(),
            Some(ForwardReply::NotServed { .. } | ForwardReply::Overloaded) | None => None,
        };
        query.reports.extend(received.into_iter().flatten().map(|report| (from, report)));
        query.waiting -= 1;
        if query.waiting == 0
            && let Some(Query { id, partial, reports, .. }) =
                self.explains.raft_queries.in_progress.remove(&number)
        {
            let reply = partial.complete(|group| self.merged_group_state(group, &reports));
            self.ctx.reply(id, reply);
        }
    }

    /// Connected peers that lead, belong to, or are assigned to any of `groups`.
    pub(crate) fn raft_status_sources(&self, groups: &[VnodeId]) -> BTreeSet<NodeId> {
        let meta = &self.ctx.meta;
        let mut nodes = BTreeSet::new();
        for group in groups {
            nodes.extend(meta.leader(*group));
            nodes.extend(meta.placement(*group));
            let members = meta.group(*group).into_iter().flat_map(|group| group.members().iter());
            nodes.extend(members.map(|(member, _)| member.node));
            // The cluster Raft group has no placement, so a non-member queries every peer.
            if *group == CLUSTER && meta.group(CLUSTER).is_none() {
                nodes.extend(meta.candidates(CLUSTER));
            }
        }
        let local = self.ctx.config.node;
        nodes.retain(|node| *node != local && self.ctx.liveness.is_up(*node));
        nodes
    }

    /// Reports for the groups that this node leads, or whose local replica is stopped or lost.
    fn local_raft_reports(&self, groups: &[VnodeId]) -> Vec<RaftGroupReport> {
        groups.iter().filter_map(|group| self.local_raft_report(*group)).collect()
    }

    fn local_raft_report(&self, vnode: VnodeId) -> Option<RaftGroupReport> {
        let report = |term, reported| Some(RaftGroupReport { vnode, term, reported });
        if self.ctx.meta.has_lost_replica(vnode) {
            return report(0, ReportedStatus::Lost);
        }
        let group = self.ctx.meta.group(vnode)?;
        let term = group.term().0;
        match group.role() {
            Role::Stopped => report(term, ReportedStatus::Stopped),
            Role::Leader => report(term, ReportedStatus::Leader(self.leader_group_state(group))),
            Role::Follower | Role::Candidate | Role::Learner => None,
        }
    }

    fn leader_group_state(&self, group: &raft::Group) -> RaftGroupStatus {
        let (local, commit) = (self.ctx.config.node, group.commit().0);
        let others = group.peers().map(|peer| {
            let node = peer.member.node;
            let status = if self.health.heartbeat(node).is_some_and(|heartbeat| heartbeat.raft_log_failed) {
                RaftMemberState::Stopped
            } else if !peer.is_active && !self.ctx.liveness.is_up(node) {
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

    fn merged_group_state(&self, vnode: VnodeId, reports: &[(NodeId, RaftGroupReport)]) -> RaftGroupStatus {
        let local_view = || {
            let Some(group) = self.ctx.meta.group(vnode) else { return RaftGroupStatus::default() };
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
