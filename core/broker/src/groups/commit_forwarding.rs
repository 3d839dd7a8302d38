//! Forwards members' position commits and member queries to the group coordinator, and serves commits
//! forwarded by peers.
//!
//! Only the coordinator knows which ranges a member still owns, so it proposes that member's commits. Commits
//! made without a member go directly to the metadata, so a forwarded cursor without a member is a reset.
//!
//! Invariants:
//! - At most one coordinator proposes a commit. A request with an unknown outcome is not retried.
//! - A commit is acknowledged once the local metadata includes it, so the next fetch starts after it.
//! - In-flight requests are bounded, and each gets exactly one reply.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use peer::message::group::{CommitReply, MemberCommit, MembersReply, Refusal};
use types::{Generation, Instant, NodeId, RaftIndex, TopicId, limits};
use wire::Reason;

use super::GroupKey;
use super::offset_reset::{GroupOperation, LagChange};
use super::remote_members::RETRY_BACKOFF;
use crate::api::action::{Action, GroupInfo, MemberInfo, Reply};
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::groups::commit::{self, Proposed};
use crate::metadata::MetadataError;
use crate::node::Node;

const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a stored commit to be applied locally before acknowledging it anyway.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pseudo-connection used in the request ids of commits forwarded by peers.
const PEER_CONNECTION: ConnectionId = ConnectionId(u64::MAX);

/// In-flight coordinator requests, in both directions.
#[derive(Debug, Default)]
pub(crate) struct CommitForwarder {
    rpcs: BTreeMap<RpcId, CoordinatorRequest>,
    /// Requests waiting for their one retry.
    retries: Vec<(Instant, CoordinatorRequest)>,
    /// Stored commits, acknowledged when the local metadata reaches the index or the deadline passes.
    awaiting_apply: Vec<(RequestId, TopicId, RaftIndex, Instant)>,
    /// Commits forwarded by peers.
    inbound: BTreeMap<RequestId, (NodeId, CallId, TopicId)>,
    /// In-flight position resets.
    pub(super) resets: BTreeMap<RequestId, LagChange>,
    next_request: u64,
}

#[derive(Debug)]
struct CoordinatorRequest {
    id: RequestId,
    key: GroupKey,
    /// The positions to commit, or `None` for a member query.
    cursor: Option<Bytes>,
    /// The operation that depends on a member query, or `None` to simply describe the group.
    operation: Option<GroupOperation>,
    to: NodeId,
    /// Whether a node has already replied `NotCoordinator`.
    retried: bool,
}

impl CommitForwarder {
    fn is_full(&self) -> bool {
        self.rpcs.len() + self.retries.len() + self.awaiting_apply.len() >= limits::GROUP_RPCS_MAX
    }

    /// Whether commit `id`, whose cursor has no member, is a reset.
    pub(super) fn is_reset(&self, id: RequestId) -> bool {
        self.resets.contains_key(&id) || self.inbound.contains_key(&id)
    }

    pub(super) fn owns_rpc(&self, rpc_id: RpcId) -> bool {
        self.rpcs.contains_key(&rpc_id)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let retry = self.retries.iter().map(|(at, _)| *at);
        retry.chain(self.awaiting_apply.iter().map(|(.., deadline)| *deadline)).min()
    }
}

impl Node {
    /// Forwards a member's commit to the coordinator. The client gets its reply later.
    pub(crate) fn forward_commit(
        &mut self,
        id: RequestId,
        key: GroupKey,
        cursor: Bytes,
    ) -> Result<(), commit::Error> {
        if self.remote_members.commits.is_full() {
            return Err(commit::Error::Overloaded);
        }
        let to = self.coordinator_target(key.topic).filter(|to| self.ctx.liveness.is_up(*to));
        let to = to.ok_or(commit::Error::NotOwner)?;
        self.send_to_coordinator(CoordinatorRequest {
            id,
            key,
            cursor: Some(cursor),
            operation: None,
            to,
            retried: false,
        });
        Ok(())
    }

    /// Requests the group's members from its coordinator. Returns `false` if the request cannot be sent.
    pub(crate) fn query_group_members(&mut self, id: RequestId, key: &GroupKey) -> bool {
        self.send_members_query(id, key, None)
    }

    /// Requests the group's members before running `operation`. Returns `false` if the request cannot be
    /// sent.
    pub(super) fn query_members_before(
        &mut self,
        id: RequestId,
        key: &GroupKey,
        operation: GroupOperation,
    ) -> bool {
        self.send_members_query(id, key, Some(operation))
    }

    fn send_members_query(
        &mut self,
        id: RequestId,
        key: &GroupKey,
        operation: Option<GroupOperation>,
    ) -> bool {
        let to = self.coordinator_target(key.topic).filter(|to| self.ctx.liveness.is_up(*to));
        match to.filter(|_| !self.remote_members.commits.is_full()) {
            Some(to) => {
                let key = key.clone();
                self.send_to_coordinator(CoordinatorRequest {
                    id,
                    key,
                    cursor: None,
                    operation,
                    to,
                    retried: false,
                });
            }
            None => return false,
        }
        true
    }

    fn send_to_coordinator(&mut self, request: CoordinatorRequest) {
        let rpc = self.ctx.meta.allocate_rpc_id();
        let (to, key) = (request.to, request.key.clone());
        let message = match &request.cursor {
            Some(cursor) => Message::MemberCommit(MemberCommit { key, cursor: cursor.clone() }),
            None => Message::Members(key),
        };
        self.remote_members.commits.rpcs.insert(rpc, request);
        self.ctx.out.push(Action::SendRequest { to, rpc, message, timeout: RPC_TIMEOUT });
    }

    /// Handles the coordinator's reply. `None` means that the RPC failed.
    pub(super) fn on_coordinator_reply(&mut self, rpc_id: RpcId, reply: Option<Message>) {
        let Some(request) = self.remote_members.commits.rpcs.remove(&rpc_id) else { return };
        match (&request.cursor, reply) {
            (Some(_), Some(Message::CommitReply(CommitReply::NotCoordinator { hint })))
            | (None, Some(Message::MembersReply(MembersReply::NotCoordinator { hint }))) => {
                self.retry_coordinator_request(request, hint);
            }
            (None, Some(Message::MembersReply(MembersReply::Members { members, commit_rate, .. })))
                if request.operation.is_some() =>
            {
                let CoordinatorRequest { id, key, operation, .. } = request;
                if let Some(operation) = operation {
                    let operation = operation.with_commit_rate(commit_rate);
                    self.check_group_operation(id, key, operation, !members.is_empty());
                }
            }
            (None, Some(Message::MembersReply(MembersReply::Members { generation, members, .. }))) => {
                let members = members.into_iter().map(|member| MemberInfo {
                    name: Bytes::copy_from_slice(member.name.as_bytes()),
                    ranges: member.ranges,
                    idle_ms: member.idle_ms,
                });
                let members = (generation, members.collect());
                let info = self.group_info_with_members(&request.key, members);
                let reply = self.group_reply(&request.key, info);
                self.ctx.reply(request.id, reply);
            }
            (None, _) => self.on_members_query_failed(request, Reason::Unavailable),
            (Some(_), Some(Message::CommitReply(CommitReply::Stored { as_of }))) => {
                let deadline = self.ctx.now.plus(LOCAL_APPLY_TIMEOUT);
                self.remote_members.commits.awaiting_apply.push((
                    request.id,
                    request.key.topic,
                    as_of,
                    deadline,
                ));
                self.tick_forwarded_commits();
            }
            (Some(_), Some(Message::CommitReply(CommitReply::Refused(refusal)))) => {
                self.finish_commit(request.id, Err(refusal_to_error(refusal)));
            }
            (Some(_), _) => self.finish_commit(request.id, Err(commit::Error::Meta(MetadataError::Unknown))),
        }
    }

    /// Retries once after `NotCoordinator`: at the hinted node immediately, or else at the known leader after
    /// a backoff.
    fn retry_coordinator_request(&mut self, request: CoordinatorRequest, hint: Option<NodeId>) {
        if request.retried {
            return self.fail_without_coordinator(request);
        }
        match hint.filter(|hint| self.ctx.liveness.is_up(*hint)) {
            Some(to) => self.send_to_coordinator(CoordinatorRequest { to, retried: true, ..request }),
            None => self.remote_members.commits.retries.push((self.ctx.now.plus(RETRY_BACKOFF), request)),
        }
    }

    fn fail_without_coordinator(&mut self, request: CoordinatorRequest) {
        match request.cursor {
            Some(_) => self.finish_commit(request.id, Err(commit::Error::NotOwner)),
            None => self.on_members_query_failed(request, Reason::NotOwner),
        }
    }

    /// Fails the request, except for a lag query, which can do without the coordinator.
    fn on_members_query_failed(&mut self, request: CoordinatorRequest, reason: Reason) {
        match request.operation {
            Some(operation @ GroupOperation::Lag { .. }) => {
                self.check_group_operation(request.id, request.key, operation, false)
            }
            Some(GroupOperation::Reset { .. } | GroupOperation::Delete) | None => {
                self.ctx.reply(request.id, Reply::Failed(reason));
            }
        }
    }

    /// Sends due retries and acknowledges commits that have been applied locally.
    pub(super) fn tick_forwarded_commits(&mut self) {
        let now = self.ctx.now;
        let retries: Vec<_> =
            self.remote_members.commits.retries.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, request) in retries {
            if self.is_coordinator(&request.key) {
                self.run_coordinator_request_locally(request);
                continue;
            }
            match self.coordinator_target(request.key.topic).filter(|to| self.ctx.liveness.is_up(*to)) {
                Some(to) => self.send_to_coordinator(CoordinatorRequest { to, retried: true, ..request }),
                None => self.fail_without_coordinator(request),
            }
        }
        if self.remote_members.commits.awaiting_apply.is_empty() {
            return;
        }
        let meta = &self.ctx.meta;
        let is_done = |(_, topic, as_of, deadline): &mut (RequestId, TopicId, RaftIndex, Instant)| {
            meta.topic_applied_index(*topic) >= *as_of || *deadline <= now
        };
        let done: Vec<_> = self.remote_members.commits.awaiting_apply.extract_if(.., is_done).collect();
        for (id, ..) in done {
            self.finish_commit(id, Ok(()));
        }
    }

    /// Handles a retry after this node has itself become the coordinator.
    fn run_coordinator_request_locally(&mut self, request: CoordinatorRequest) {
        let CoordinatorRequest { id, key, cursor, operation, .. } = request;
        let Some(cursor) = cursor else {
            if let Some(operation) = operation {
                let has_members = !self.group_info(&key).members.is_empty();
                return self.check_group_operation(id, key, operation, has_members);
            }
            let reply = self.group_reply(&key, self.group_info(&key));
            return self.ctx.reply(id, reply);
        };
        match self.propose_positions(id, key, Some(&cursor)) {
            Ok(Proposed::Yes) => {}
            Ok(Proposed::Nothing) => self.finish_commit(id, Ok(())),
            Err(error) => self.finish_commit(id, Err(error)),
        }
    }

    /// Proposes a commit for a member connected to another node.
    pub(crate) fn handle_forwarded_commit(&mut self, node: NodeId, call: CallId, commit: MemberCommit) {
        let MemberCommit { key, cursor } = commit;
        let topic = key.topic;
        if !self.can_coordinate() || !self.is_coordinator(&key) || self.ctx.meta.owner_of(topic).is_none() {
            let hint = self.ctx.meta.owner_of(topic).and_then(|vnode| self.ctx.meta.leader(vnode));
            let hint = hint.filter(|hint| *hint != self.ctx.config.node);
            return self.send_commit_reply(node, call, CommitReply::NotCoordinator { hint });
        }
        let commits = &mut self.remote_members.commits;
        if commits.inbound.len() >= limits::GROUP_RPCS_MAX {
            return self.send_commit_reply(node, call, CommitReply::Refused(Refusal::Overloaded));
        }
        commits.next_request += 1;
        let id = RequestId { connection: PEER_CONNECTION, number: commits.next_request };
        commits.inbound.insert(id, (node, call, topic));
        match self.propose_positions(id, key, Some(&cursor)) {
            Ok(Proposed::Yes) => {}
            Ok(Proposed::Nothing) => drop(self.complete_forwarded_commit(id, Ok(()))),
            Err(error) => drop(self.complete_forwarded_commit(id, Err(error))),
        }
    }

    /// Replies to the peer that forwarded commit `id`. Returns `false` if the commit was local.
    pub(crate) fn complete_forwarded_commit(
        &mut self,
        id: RequestId,
        result: Result<(), commit::Error>,
    ) -> bool {
        let Some((node, call, topic)) = self.remote_members.commits.inbound.remove(&id) else { return false };
        let reply = match result {
            Ok(()) => CommitReply::Stored { as_of: self.ctx.meta.topic_applied_index(topic) },
            Err(error) => error_to_reply(error),
        };
        self.send_commit_reply(node, call, reply);
        true
    }

    fn send_commit_reply(&mut self, to: NodeId, call: CallId, reply: CommitReply) {
        self.ctx.out.push(Action::SendResponse { to, call, message: Message::CommitReply(reply) });
    }

    pub(super) fn fail_coordinator_requests_to(&mut self, node: NodeId) {
        let failed = self.remote_members.commits.rpcs.iter().filter(|(_, request)| request.to == node);
        let failed: Vec<RpcId> = failed.map(|(rpc_id, _)| *rpc_id).collect();
        for rpc_id in failed {
            self.on_coordinator_reply(rpc_id, None);
        }
    }

    fn group_info_with_members(
        &self,
        key: &GroupKey,
        (generation, members): (Generation, Vec<MemberInfo>),
    ) -> GroupInfo {
        GroupInfo { generation: generation.0, members, ..self.group_info(key) }
    }
}

fn refusal_to_error(refusal: Refusal) -> commit::Error {
    match refusal {
        Refusal::InvalidCursor => commit::Error::InvalidCursor,
        Refusal::NoSuchTopic => commit::Error::NoSuchTopic,
        Refusal::TooManyGroups => commit::Error::Meta(MetadataError::TooManyGroups),
        Refusal::Overloaded => commit::Error::Overloaded,
        Refusal::Unavailable => commit::Error::Meta(MetadataError::Unavailable),
        Refusal::Migrating => commit::Error::Meta(MetadataError::Migrating),
    }
}

fn error_to_reply(error: commit::Error) -> CommitReply {
    CommitReply::Refused(match error {
        commit::Error::InvalidCursor | commit::Error::Meta(MetadataError::Refused) => Refusal::InvalidCursor,
        commit::Error::NoSuchTopic | commit::Error::Meta(MetadataError::NoSuchTopic) => Refusal::NoSuchTopic,
        commit::Error::Meta(MetadataError::TooManyGroups) => Refusal::TooManyGroups,
        commit::Error::Meta(MetadataError::Migrating) => Refusal::Migrating,
        commit::Error::Overloaded => Refusal::Overloaded,
        commit::Error::Meta(MetadataError::Unavailable) | commit::Error::NotOwner => Refusal::Unavailable,
        commit::Error::Denied
        | commit::Error::InvalidGroup
        | commit::Error::Meta(
            MetadataError::Unknown
            | MetadataError::Sealed
            | MetadataError::NoSuchRange
            | MetadataError::CannotSplit
            | MetadataError::NotBuddies
            | MetadataError::InsufficientDomains
            | MetadataError::TooManyRanges
            | MetadataError::AlreadyExists
            | MetadataError::InvalidTopicName,
        ) => return CommitReply::Unknown,
    })
}
