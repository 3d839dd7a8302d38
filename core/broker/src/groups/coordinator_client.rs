//! Sends members' commits, and queries for members, to a group's coordinator on another node.
//!
//! Invariants:
//! - At most one coordinator proposes a commit. A request with an unknown outcome is not retried.
//! - A commit is acknowledged once the local metadata includes it, so the next fetch starts after it.
//!   A node that stores no positions need not wait, because its next fetch asks a member.
//! - Requests in flight are bounded, and each has exactly one outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use peer::message::group::{CommitReply, GroupKey, MemberCommit, MembersReply};
use types::{Instant, NodeId, RaftIndex, TopicId, limits};

use super::commit::Error;
use super::coordinator::Coordinator;
use super::offset_reset::GroupOperation;
use super::remote_members::RETRY_BACKOFF;
use crate::api::event::RequestId;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::groups::{GroupsRpc, GroupsTimer};

const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a stored commit to be applied locally before acknowledging it anyway.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct CoordinatorClient {
    /// Each with whether it has had its one retry.
    requests: BTreeMap<RequestId, (GroupKey, Query, bool)>,
    /// Stored commits, acknowledged when the local metadata reaches the index or the deadline passes.
    awaiting_apply: Vec<(RequestId, TopicId, RaftIndex, Instant)>,
}

#[derive(Debug)]
pub(super) enum Query {
    Commit(Bytes),
    /// Asks for the members, on which this operation depends.
    Members(GroupOperation),
}

#[derive(Debug)]
pub(super) enum Outcome {
    /// `None` if the RPC failed.
    Reply(Option<Message>),
    /// This node has itself become the coordinator.
    Local,
    NoCoordinator,
}

impl CoordinatorClient {
    /// The node to send a new request to.
    pub(super) fn route(&self, ctx: &Context, topic: TopicId) -> Result<NodeId, Error> {
        if self.requests.len() + self.awaiting_apply.len() >= limits::GROUP_RPCS_MAX {
            return Err(Error::Overloaded);
        }
        coordinator_target(ctx, topic).ok_or(Error::NotOwner)
    }

    pub(super) fn ask(&mut self, ctx: &mut Context, id: RequestId, to: NodeId, key: GroupKey, query: Query) {
        self.requests.insert(id, (key, query, false));
        self.send(ctx, id, to);
    }

    fn send(&mut self, ctx: &mut Context, id: RequestId, to: NodeId) {
        let message = match &self.requests[&id] {
            (key, Query::Commit(cursor), _) => {
                Message::MemberCommit(MemberCommit { key: key.clone(), cursor: cursor.clone() })
            }
            (key, Query::Members(_), _) => Message::Members(key.clone()),
        };
        ctx.rt.call(to, GroupsRpc::Coordinator(id), message, RPC_TIMEOUT);
    }

    /// Returns the outcome, or retries once after `NotCoordinator`: at the hinted node immediately, or else
    /// at the known leader after a backoff.
    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        reply: Option<Message>,
    ) -> Option<Outcome> {
        let (key, query, retried) = self.requests.get_mut(&id).expect("a request outlives its RPC");
        let hint = match (query, reply) {
            (Query::Commit(_), Some(Message::CommitReply(CommitReply::NotCoordinator { hint })))
            | (Query::Members(_), Some(Message::MembersReply(MembersReply::NotCoordinator { hint }))) => hint,
            (_, reply) => return Some(Outcome::Reply(reply)),
        };
        ctx.meta.on_wrong_leader(key.topic, hint);
        probe!("groups: a request reaches a former coordinator");
        if std::mem::replace(retried, true) {
            return Some(Outcome::NoCoordinator);
        }
        match hint.filter(|hint| ctx.rt.liveness.is_up(*hint)) {
            Some(to) => self.send(ctx, id, to),
            None => ctx.rt.after(RETRY_BACKOFF, GroupsTimer::CoordinatorRetry(id)),
        }
        None
    }

    /// Returns an outcome unless the request was sent again.
    pub(super) fn retry(
        &mut self,
        ctx: &mut Context,
        coordinator: &Coordinator,
        id: RequestId,
    ) -> Option<Outcome> {
        let (key, ..) = &self.requests[&id];
        if coordinator.is_coordinator(ctx, key) {
            return Some(Outcome::Local);
        }
        let Some(to) = coordinator_target(ctx, key.topic) else { return Some(Outcome::NoCoordinator) };
        self.send(ctx, id, to);
        None
    }

    pub(super) fn take_request(&mut self, id: RequestId) -> (GroupKey, Query) {
        let (key, query, _) = self.requests.remove(&id).expect("a request has one outcome");
        (key, query)
    }

    pub(super) fn await_apply(&mut self, ctx: &Context, id: RequestId, topic: TopicId, as_of: RaftIndex) {
        self.awaiting_apply.push((id, topic, as_of, ctx.rt.now.plus(LOCAL_APPLY_TIMEOUT)));
    }

    pub(super) fn take_applied(&mut self, ctx: &mut Context) -> Vec<RequestId> {
        let done = self.awaiting_apply.extract_if(.., |(_, topic, as_of, deadline)| {
            !ctx.meta.holds_positions(*topic)
                || ctx.meta.topic_applied_index(*topic) >= *as_of
                || *deadline <= ctx.rt.now
        });
        let done = done.map(|(id, ..)| id).collect();
        if let Some((.., deadline)) = self.awaiting_apply.first() {
            probe!("groups: a forwarded commit waits for the local metadata");
            await_metadata(ctx, *deadline);
        }
        done
    }
}

/// The last known coordinator of the topic's groups, unless it is this node.
pub(super) fn coordinator_hint(ctx: &Context, topic: TopicId) -> Option<NodeId> {
    ctx.meta.leader_hint(ctx.meta.owner_of(topic)?).filter(|leader| *leader != ctx.rt.config.node)
}

/// The coordinator, or else a peer that may know it. `None` if that node is down.
pub(super) fn coordinator_target(ctx: &Context, topic: TopicId) -> Option<NodeId> {
    let vnode = ctx.meta.owner_of(topic)?;
    let other = || ctx.meta.candidates(vnode).into_iter().find(|node| *node != ctx.rt.config.node);
    coordinator_hint(ctx, topic).or_else(other).filter(|to| ctx.rt.liveness.is_up(*to))
}

/// Asks for another check when the local metadata advances, or at `deadline`.
pub(super) fn await_metadata(ctx: &mut Context, deadline: Instant) {
    ctx.meta.announce_next_step();
    ctx.rt.timers.set_earliest(GroupsTimer::CatchUp, deadline);
}
