//! Calls the leader of a Raft group: finds it, follows redirects, backs off, and gives up at a deadline.
//!
//! Any peer is safe to try, because one that does not lead executes nothing and names the leader if it can. If
//! this node leads, the request reaches the same handler within the step. An unknown leader is sought among the
//! group's members, so the search does not grow with the cluster.
//!
//! Invariants:
//! - A call has one attempt in flight at a time, and exactly one outcome unless it is cancelled.
//! - After an attempt with an unknown outcome, only an idempotent request is sent again.
//! - Retries do not reorder the calls of one [`Lane`]: a call fails once a later one may have been executed.

use std::time::Duration;

use peer::Message;
use peer::message::group::{
    CommitReply, EvictReply, KafkaGroupReply, MemberStatus, MembersReply, PositionsReply,
};
use peer::message::transaction::Answer;
use peer::message::{JobReply, ProposeReply, ReadIndexReply};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, ProducerId, TopicId, TopicName, VnodeId, limits};

use super::{Catalog, Env};
use crate::api::event::ConnectionId;
use crate::probe::probe;
use crate::runtime::tags::groups::GroupsCall;
use crate::runtime::tags::kafka_groups::KafkaGroupsCall;
use crate::runtime::tags::metadata::{MetadataCall, MetadataRpc, MetadataTimer};
use crate::runtime::tags::{self, CallNumber};
use crate::runtime::{CallError, CallResult, Completion};

/// Overall timeout, including retries.
pub(super) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(100);
/// Redirects that are followed without a backoff. Two nodes may keep naming each other.
const REDIRECTS_MAX: u8 = 2;

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    IfNotExecuted,
    /// Also after a timeout or a disconnect.
    Idempotent,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Group(VnodeId),
    /// The vnode that owns the topic at each attempt.
    Topic(TopicId),
    /// The vnode that coordinates the producer's transactions at each attempt.
    Coordinator(ProducerId),
}

/// How long a call is retried, and the timeout of each attempt. Redirects are followed regardless.
fn timeouts(tag: &tags::Call) -> (Duration, Duration) {
    use tags::Call::{Admin, Groups, Metadata};
    let seconds = Duration::from_secs;
    match tag {
        Metadata(MetadataCall::Propose(..)) => (PROPOSAL_TIMEOUT, seconds(8)),
        // The next tick asks again, for the barriers that still wait.
        Metadata(MetadataCall::ReadIndex(..) | MetadataCall::StartupIndex(_)) => (Duration::ZERO, seconds(8)),
        // A heartbeat reports times, so it is built again instead.
        Groups(GroupsCall::Heartbeat { .. }) => (Duration::ZERO, seconds(2)),
        // Outlasts an election.
        Groups(GroupsCall::Positions(_)) => (seconds(5), seconds(2)),
        // The client retries, perhaps through another node.
        Groups(GroupsCall::Commit(..) | GroupsCall::Members(_) | GroupsCall::Evict(_)) => {
            (3 * BACKOFF, seconds(10))
        }
        Groups(GroupsCall::Skip(_)) => (seconds(3), seconds(5)),
        // Outlasts an election. A commit may wait for two of them, and its client for 10 s.
        Groups(GroupsCall::Kafka(call)) if matches!(call.1, tags::groups::KafkaQuery::Guard) => {
            (seconds(3), seconds(1))
        }
        // Ends before a forwarded `explain` times out.
        Groups(GroupsCall::Kafka(_)) => (5 * BACKOFF, seconds(1)),
        // Outlasts most elections, because a client that gets an error backs off for longer.
        tags::Call::KafkaGroups(KafkaGroupsCall::FindLeader(_)) => (seconds(2), seconds(2)),
        // Outlasts most elections. The heartbeats of the connection wait meanwhile.
        tags::Call::KafkaGroups(KafkaGroupsCall::Commit(_)) => (seconds(2), seconds(5)),
        // The coordinator holds a confirmation while it ends the producer's previous transaction.
        tags::Call::Confirm(_) | tags::Call::HeldBatch(_) | tags::Call::Overdue(_) => {
            (seconds(2), seconds(5))
        }
        tags::Call::KafkaGroups(KafkaGroupsCall::Confirm(_)) | tags::Call::Transactions(_) => {
            (seconds(2), seconds(5))
        }
        tags::Call::Job(call) => (call.search, call.timeout),
        Admin(_) => (3 * BACKOFF, seconds(2)),
    }
}

/// Jobs share one message, which has kinds of its own.
fn kind_of(request: &Message) -> (u16, u8) {
    let inner = if let Message::Job { kind, .. } = request { *kind } else { 0 };
    (request.kind().number(), inner)
}

/// A client connection's commits on one topic, of which the last must win.
type Lane = (ConnectionId, TopicId);

#[derive(Debug, Default)]
pub(crate) struct LeaderCalls {
    calls: SortedMap<CallNumber, Call>,
    last: CallNumber,
    /// The calls with no attempt in flight.
    idle: SortedSet<CallNumber>,
    lanes: SortedSet<(Lane, CallNumber)>,
    /// The number of calls of each message kind, so that a flood of one kind starves no other.
    counts: SortedMap<(u16, u8), usize>,
    /// How many candidates have failed in each group's search for its leader. All calls share it, because some give up
    /// after one attempt.
    misses: SortedMap<VnodeId, usize>,
}

#[derive(Debug)]
struct Call {
    target: Target,
    request: Message,
    retry: Retry,
    tag: tags::Call,
    deadline: Instant,
    next: Next,
    redirects: u8,
    /// The outcome if the call gives up.
    failure: CallError,
}

/// A call's next attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    First,
    Redirect(NodeId),
    After(Instant),
    /// A later call of the lane has overtaken this one.
    Never,
}

impl LeaderCalls {
    /// Starts a call. `tag` comes back with the outcome after the current handler has returned.
    pub(crate) fn start(
        &mut self,
        env: &mut Env<'_>,
        target: Target,
        request: Message,
        retry: Retry,
        tag: tags::Call,
    ) -> CallNumber {
        self.last.0 += 1;
        let number = self.last;
        let count = self.counts.entry(kind_of(&request)).or_default();
        if *count >= limits::LEADER_CALLS_MAX {
            env.rt.continue_with(Completion::Call(Box::new((tag, Err(CallError::Overloaded)))));
            return number;
        }
        *count += 1;
        let deadline = env.rt.now.plus(timeouts(&tag).0);
        let next = Next::First;
        let failure = CallError::NoLeader;
        let call = Call { target, request, retry, tag, deadline, next, redirects: 0, failure };
        self.lanes.extend(call.lane().map(|lane| (lane, number)));
        self.calls.insert(number, call);
        self.advance(env, number);
        number
    }

    /// Drops a call that has no outcome yet. Returns whether it certainly was not executed.
    pub(super) fn cancel(&mut self, number: CallNumber) -> bool {
        let is_idle = self.idle.contains(&number);
        self.remove(number).is_some_and(|call| is_idle && call.failure == CallError::NoLeader)
    }

    /// Sends or fails the idle calls that are due, oldest first.
    pub(super) fn poll(&mut self, env: &mut Env<'_>) {
        if self.idle.is_empty() {
            return;
        }
        for number in self.idle.clone() {
            self.advance(env, number);
        }
    }

    /// Ends an attempt. `response` is `None` if its RPC failed.
    pub(super) fn on_rpc(
        &mut self,
        env: &mut Env<'_>,
        node: NodeId,
        number: CallNumber,
        response: Option<Message>,
    ) {
        let Some(call) = self.calls.get_mut(&number) else { return };
        let group = call.target.group(env.meta);
        let is_answered = response.is_some();
        let hint = match response.map(check_executed) {
            Some(Ok(response)) => {
                // The next search starts with this node, or else with the preferred leader.
                if let Some(group) = group
                    && self.misses.contains_key(&group)
                    && next_candidate(env, &self.misses, group) != Some(node)
                {
                    self.misses.remove(&group);
                }
                return self.finish(env, number, Ok((node, response)));
            }
            Some(Err(hint)) => hint.filter(|hint| ![node, env.rt.config.node].contains(hint)),
            None => {
                call.failure = CallError::Unknown;
                None
            }
        };
        let mut member = None;
        if let Some(group) = group {
            // Many calls can fail at one candidate, and must not skip the others.
            if next_candidate(env, &self.misses, group) == Some(node) {
                *self.misses.entry(group).or_default() += 1;
                self.misses.retain(|group, _| !env.meta.is_removed(*group));
            }
            env.raft.replace_hint(group, node, hint);
            // A node that has left the group says nothing about an election, so there is no reason to back off.
            let members = env.raft.likely_members(env.meta, group);
            let is_outsider = node != env.rt.config.node && !members.contains(&node);
            if is_answered && is_outsider {
                member = next_candidate(env, &self.misses, group).filter(|next| members.contains(next));
            }
        }
        if call.failure == CallError::Unknown && call.retry != Retry::Idempotent {
            return self.finish(env, number, Err(CallError::Unknown));
        }
        probe!("metadata: a call reaches a former leader", hint.is_some());
        (call.next, call.redirects) = match hint.filter(|hint| env.raft.is_connected(*hint)).or(member) {
            _ if call.next == Next::Never => (Next::Never, 0),
            Some(hint) if call.redirects < REDIRECTS_MAX => (Next::Redirect(hint), call.redirects + 1),
            _ => (Next::After(env.rt.now.plus(BACKOFF)), 0),
        };
        self.advance(env, number);
    }

    /// Sends a call that has no attempt in flight, fails it, or leaves it idle.
    fn advance(&mut self, env: &mut Env<'_>, number: CallNumber) {
        let has_turn = self.has_turn(number);
        let now = env.rt.now;
        let call = self.calls.get(&number).expect("an idle call exists");
        let gives_up = call.deadline <= now || call.next == Next::Never || call.is_hopeless(env);
        let (to, wake_at) = match call.next {
            Next::After(at) if at > now => (None, Some(at)),
            Next::After(_) | Next::Never if gives_up => (None, None),
            _ => (has_turn.then(|| call.route(env, &self.misses)).flatten(), None),
        };
        if let Some(to) = to {
            self.idle.remove(&number);
            env.rt.call(to, MetadataRpc::Call(number), call.request.clone(), timeouts(&call.tag).1);
        } else if gives_up {
            let failure = call.failure;
            self.finish(env, number, Err(failure));
        } else {
            self.idle.insert(number);
            env.rt.timers.set_earliest(MetadataTimer::Calls, wake_at.unwrap_or(now.plus(BACKOFF)));
        }
    }

    /// Whether the call before this one in its lane has been sent, and no later one is in flight.
    fn has_turn(&self, number: CallNumber) -> bool {
        let Some(lane) = self.calls[&number].lane() else { return true };
        let is_idle = |(_, other): &(Lane, CallNumber)| self.idle.contains(other);
        let previous = self.lanes.range((lane, CallNumber(0))..(lane, number)).next_back();
        let mut later = self.lanes.range((lane, number)..=(lane, self.last)).skip(1);
        !previous.is_some_and(is_idle) && later.all(is_idle)
    }

    fn finish(&mut self, env: &mut Env<'_>, number: CallNumber, result: CallResult) {
        let call = self.remove(number).expect("a call has one outcome");
        if let Some(lane) = call.lane().filter(|_| !matches!(result, Err(CallError::NoLeader))) {
            for (_, earlier) in self.lanes.range((lane, CallNumber(0))..(lane, number)) {
                self.calls.get_mut(earlier).expect("a lane lists its calls").next = Next::Never;
            }
        }
        env.rt.continue_with(Completion::Call(Box::new((call.tag, result))));
    }

    fn remove(&mut self, number: CallNumber) -> Option<Call> {
        let call = self.calls.remove(&number)?;
        self.idle.remove(&number);
        self.counts.entry(kind_of(&call.request)).and_modify(|count| *count -= 1);
        if let Some(lane) = call.lane() {
            self.lanes.remove(&(lane, number));
        }
        Some(call)
    }
}

impl Call {
    fn lane(&self) -> Option<Lane> {
        let tags::Call::Groups(GroupsCall::Commit(id, topic)) = self.tag else { return None };
        Some((id.connection, topic))
    }

    /// A client is better served by another broker than by waiting for this one to reconnect.
    fn is_hopeless(&self, env: &Env<'_>) -> bool {
        match self.target {
            Target::Group(group) => env.meta.is_removed(group),
            Target::Coordinator(_) => false,
            Target::Topic(topic) => {
                env.meta.stored(topic).is_none()
                    || env.meta.owner_of(topic).is_some_and(|vnode| env.raft.is_cut_off_from(vnode))
            }
        }
    }

    /// The node for the next attempt: the leader if it is known and connected, or else the next candidate.
    fn route(&self, env: &Env<'_>, misses: &SortedMap<VnodeId, usize>) -> Option<NodeId> {
        let group = self.target.group(env.meta)?;
        let raft = &*env.raft;
        // No node accepts a proposal during a leadership transfer, and a removed vnode would strand it.
        if matches!(self.request, Message::Propose(_))
            && (raft.group(group).is_some_and(raft::Group::is_transferring_leadership)
                || env.meta.is_removed(group))
        {
            return None;
        }
        if raft.serving_term(group).is_some() {
            return Some(env.rt.config.node);
        }
        let redirect = if let Next::Redirect(node) = self.next { Some(node) } else { None };
        let mut known = [redirect, raft.leader(group), raft.hint(group)].into_iter().flatten();
        known.find(|node| raft.is_connected(*node)).or_else(|| next_candidate(env, misses, group))
    }
}

fn next_candidate(env: &Env<'_>, misses: &SortedMap<VnodeId, usize>, group: VnodeId) -> Option<NodeId> {
    env.raft.candidate(env.meta, group, misses.get(&group).copied().unwrap_or(0))
}

impl Target {
    fn group(self, meta: &Catalog) -> Option<VnodeId> {
        match self {
            Self::Group(group) => Some(group),
            Self::Topic(topic) => meta.owner_of(topic),
            Self::Coordinator(producer) => Some(meta.vnode_for_name(&TopicName::transactions(producer))),
        }
    }
}

/// Fails with the leader that the response names, if it says that the request reached the wrong node.
fn check_executed(response: Message) -> Result<Message, Option<NodeId>> {
    match response {
        Message::ProposeReply(ProposeReply::NotLeader { hint })
        | Message::ReadIndexReply(ReadIndexReply::NotLeader { hint })
        | Message::CommitReply(CommitReply::NotCoordinator { hint })
        | Message::OffsetCommitReply(CommitReply::NotCoordinator { hint })
        | Message::KafkaGroupReply(KafkaGroupReply::NotCoordinator { hint })
        | Message::TransactionReply(Answer::NotCoordinator { hint })
        | Message::MembersReply(MembersReply::NotCoordinator { hint })
        | Message::EvictReply(EvictReply::NotCoordinator { hint })
        | Message::JobReply(JobReply::NotServed { hint }) => Err(hint),
        Message::PositionsReply(PositionsReply::Unavailable) => Err(None),
        Message::MemberHeartbeatReply(ref statuses) => {
            let mut leader = None;
            for status in statuses {
                let MemberStatus::NotCoordinator { hint } = status else { return Ok(response) };
                leader = leader.or(*hint);
            }
            Err(leader)
        }
        _ => Ok(response),
    }
}
