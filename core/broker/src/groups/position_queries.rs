//! Fetches a consumer group's committed positions on a node that is not a member of the topic's vnode.
//!
//! Any member answers, after a read barrier. Requests for one group share a query.
//!
//! Invariants:
//! - A read starts at positions from a query that began after the request arrived, or fails.
//! - An answer is used only once the local metadata has every range that it names.

use std::collections::VecDeque;
use std::time::Duration;

use peer::Message;
use peer::message::group::{Committed, GroupKey, PositionsReply, SharePositions};
use types::collections::SortedMap;
use types::{GroupName, Instant, NodeId, TopicId, limits};
use wire::Reason;
use wire::request::{Commit, ResetGroup};

use super::admission::is_valid_name;
use super::commit::PEER_CONNECTION;
use super::coordinator::first_key;
use super::fetch::resume_group_fetch;
use super::members::has_positions;
use super::offset_reset::GroupOperation;
use super::{DeferredRequest, Deps, Groups};
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::api::request::{Fetch, Request};
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::absent_reason;
use crate::metadata::leader_calls::{Retry, Target};
use crate::metadata::positions::Answer;
use crate::native::fetch::Start;
use crate::needs;
use crate::probe::probe;
use crate::runtime::CallResult;
use crate::runtime::tags::groups::{GroupsCall, GroupsTimer};

/// How long a query is repeated while its answers name ranges that the local metadata lacks.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);
/// How long an answer is kept if the group has no local stream or member.
const ANSWER_TTL: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct PositionQueries {
    /// Each has either a call in progress or a timer.
    queries: SortedMap<GroupKey, Query>,
    next_ticket: u64,
    waiter_count: usize,
    /// Requests that found no room.
    pub(super) refused: VecDeque<(RequestId, Resume)>,
}

#[derive(Debug)]
struct Query {
    ticket: u64,
    deadline: Instant,
    waiting: Vec<(RequestId, Resume)>,
    /// Requests that need the next query.
    queued: Vec<(RequestId, Resume)>,
}

/// What waits for a group's positions.
#[derive(Debug)]
pub(super) enum Resume {
    /// A fetch, with its long-poll deadline.
    Fetch(Box<Fetch>, Instant),
    Stream,
    Operation(GroupKey, GroupOperation),
    /// A request that has not started, and another group that it needs.
    Request(Session, Box<Request>, Option<GroupKey>),
}

impl Resume {
    fn is_commit(&self) -> bool {
        let Self::Request(_, request, _) = self else { return false };
        matches!(**request, Request::Wire(wire::Request::Commit(_)))
    }
}

impl PositionQueries {
    /// Every query that starts from now on has at least this ticket.
    pub(super) fn next_ticket(&self) -> u64 {
        self.next_ticket
    }

    /// Starts a query unless the group has one. Returns whether it did.
    pub(super) fn refresh(&mut self, ctx: &mut Context, key: &GroupKey) -> bool {
        if self.queries.contains_key(key) {
            return false;
        }
        let ticket = self.next_ticket;
        let deadline = ctx.rt.now.plus(CATCH_UP_TIMEOUT);
        self.next_ticket += 1;
        self.queries.insert(key.clone(), Query { ticket, deadline, waiting: Vec::new(), queued: Vec::new() });
        request_positions(ctx, key.clone());
        true
    }

    pub(super) fn wait(&mut self, ctx: &mut Context, key: &GroupKey, id: RequestId, resume: Resume) {
        if self.waiter_count.max(self.queries.len()) >= limits::GROUP_RPCS_MAX {
            return self.refused.push_back((id, resume));
        }
        self.waiter_count += 1;
        // A commit only needs to know whether its group is new, which any answer tells.
        let can_share = self.refresh(ctx, key) || resume.is_commit();
        probe!("groups: a read waits for the next position query", !can_share);
        let query = self.queries.get_mut(key).expect("it has just been started");
        if can_share { query.waiting.push((id, resume)) } else { query.queued.push((id, resume)) }
    }

    pub(super) fn has_topic(&self, topic: TopicId) -> bool {
        self.queries.range(first_key(topic)..).next().is_some_and(|(key, _)| key.topic == topic)
    }

    /// Drops the requests of a closed connection.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        for list in self.queries.values_mut().flat_map(|query| [&mut query.waiting, &mut query.queued]) {
            self.waiter_count -= list.extract_if(.., |(id, _)| id.connection == connection).count();
        }
    }
}

impl Groups {
    /// The group that must be fetched before the request can be checked, and the source group of a reset.
    pub(super) fn groups_to_fetch(
        ctx: &mut Context,
        request: &Request,
    ) -> Option<(GroupKey, Option<GroupKey>)> {
        use wire::Request as R;
        let (name, group, source) = match request {
            Request::Fetch(fetch) => (&fetch.topic, &fetch.group, &None),
            Request::Subscribe(stream) | Request::OpenStream(stream) => {
                (&stream.consumer.topic, &stream.consumer.group, &None)
            }
            Request::Wire(R::Commit(Commit { topic, group, .. }) | R::DeleteGroup { topic, group, .. })
            | Request::CheckDeleteGroup { topic, group }
            | Request::DeleteCheckedGroup { topic, group, .. } => (topic, group, &None),
            Request::Wire(R::ResetPartition { reset, .. }) => {
                (&reset.topic, &reset.group, &reset.source_group)
            }
            Request::Wire(R::CreateGroup(reset) | R::ResetGroup(reset)) => {
                let ResetGroup { topic, group, source_group, .. } = reset;
                (topic, group, source_group)
            }
            _ => return None,
        };
        let name = name.as_ref()?;
        let group = group.as_deref()?;
        let topic = ctx.meta.topic(name).filter(|topic| !ctx.meta.holds_positions(*topic))?;
        let key_of = |group: &[u8]| Some(GroupKey { topic, group: GroupName::new(group).ok()? });
        let key = key_of(group)?;
        let may_be_new = !has_positions(ctx, &key);
        let must_wait = match request {
            // Commits are not pipelined, so no later one of the same connection can overtake it.
            Request::Wire(R::Commit(_)) => may_be_new,
            Request::Wire(_) | Request::CheckDeleteGroup { .. } | Request::DeleteCheckedGroup { .. } => true,
            // A read fetches its positions later, but only an existing group may have an invalid name.
            _ => may_be_new && !is_valid_name(group),
        };
        must_wait.then(|| (key, source.as_deref().and_then(key_of)))
    }

    pub(super) fn on_positions_reply(&mut self, deps: &mut Deps<'_>, key: GroupKey, result: CallResult) {
        let ctx = &mut *deps.ctx;
        let query = &self.members.proxy.positions.queries[&key];
        if let Err(absent) = ctx.meta.resolve(key.topic) {
            return self.finish_query(deps, &key, Err(absent_reason(absent)));
        }
        let (mut committed, outcomes) = match result {
            Ok((_, Message::PositionsReply(PositionsReply::Ordinary(committed)))) => (committed, None),
            Ok((_, Message::PositionsReply(PositionsReply::Share(share)))) => {
                let SharePositions { committed, outcomes } = *share;
                (committed, Some(outcomes))
            }
            _ => return self.finish_query(deps, &key, Err(Reason::Unavailable)),
        };
        if let Some((vnode, leader)) = ctx.meta.owner_of(key.topic).zip(committed.leader) {
            ctx.raft.note_leader(vnode, leader);
        }
        // Either node may have missed the topic's first growth.
        ctx.meta.narrow(key.topic, &mut committed.positions);
        if !ctx.meta.could_issue_positions(key.topic, &committed.positions) {
            if query.deadline <= ctx.rt.now {
                return self.finish_query(deps, &key, Err(Reason::Unavailable));
            }
            return ctx.rt.after(CATCH_UP_PAUSE, GroupsTimer::Positions(key));
        }
        let answer = Answer { committed, outcomes, ticket: query.ticket, received_at: ctx.rt.now };
        ctx.positions.fetched.insert(key.clone(), answer);
        self.finish_query(deps, &key, Ok(()));
        self.members.proxy.activate_staged_assignments_of(deps.ctx, &key);
        if deps.ctx.positions.fetched.len() > limits::GROUPS_COORDINATED_MAX && !self.has_consumers(&key) {
            deps.ctx.positions.fetched.remove(&key);
        }
    }

    fn finish_query(&mut self, deps: &mut Deps<'_>, key: &GroupKey, result: Result<(), Reason>) {
        let queries = &mut self.members.proxy.positions;
        let Query { mut waiting, queued, .. } = queries.queries.remove(key).expect("a query ends once");
        if result.is_ok() && !queued.is_empty() {
            queries.refresh(deps.ctx, key);
            queries.queries.entry(key.clone()).and_modify(|next| next.waiting = queued);
        } else {
            waiting.extend(queued);
        }
        queries.waiter_count -= waiting.len();
        for (id, resume) in waiting {
            self.resume(deps, id, resume, result.map(|()| key.topic));
        }
    }

    /// `fetched` is the topic whose positions have arrived.
    pub(super) fn resume(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        resume: Resume,
        fetched: Result<TopicId, Reason>,
    ) {
        let members = &mut self.members;
        match (resume, fetched) {
            // Reads look the name up again, and may wait for a new topic.
            (Resume::Fetch(request, deadline), Ok(_) | Err(Reason::NoSuchTopic)) => {
                let start = Start { id, request: *request, deadline, is_fresh: false };
                resume_group_fetch(deps, members, start, fetched.ok())
            }
            (Resume::Stream, Ok(_) | Err(Reason::NoSuchTopic)) => {
                self.streams.on_positions_fetched(deps, members, id, fetched.ok())
            }
            (Resume::Stream, Err(reason)) => self.streams.end_stream(deps, members, id, reason),
            (_, Err(reason)) => deps.ctx.reply(id, Err(reason)),
            (Resume::Operation(key, operation), _) => self.start_group_operation(deps, id, key, operation),
            (Resume::Request(session, request, Some(next)), _) => {
                members.proxy.positions.wait(deps.ctx, &next, id, Resume::Request(session, request, None))
            }
            (Resume::Request(session, request, None), _) => {
                if !needs::is_permitted(deps.ctx, &session, &request.needs()) {
                    return deps.ctx.reply(id, Err(Reason::PermissionDenied));
                }
                self.run_request(deps, id, &session, *request)
            }
        }
    }

    fn has_consumers(&self, key: &GroupKey) -> bool {
        self.members.proxy.has_group(key) || self.streams.of_group(key).next().is_some()
    }

    pub(super) fn evict_fetched_positions(&self, ctx: &mut Context) {
        let mut answers = std::mem::take(&mut ctx.positions.fetched);
        answers.retain(|key, answer| {
            !ctx.meta.holds_positions(key.topic)
                && (ctx.rt.now.since(answer.received_at) < ANSWER_TTL || self.has_consumers(key))
        });
        ctx.positions.fetched = answers;
    }

    /// Holds a peer's query until a read barrier has passed.
    pub(super) fn on_position_query(&mut self, ctx: &mut Context, node: NodeId, call: CallId, key: GroupKey) {
        let name = ctx.meta.topic_name(key.topic).filter(|_| ctx.meta.holds_positions(key.topic));
        let id = RequestId { connection: PEER_CONNECTION, number: 0 };
        let query = DeferredRequest::Positions(node, call, key);
        if name.is_none() || !ctx.rt.is_serving() || self.defer(ctx, id, name.as_deref(), query).is_err() {
            ctx.rt.respond(node, call, Message::PositionsReply(PositionsReply::Unavailable));
        }
    }
}

pub(super) fn request_positions(ctx: &mut Context, key: GroupKey) {
    ctx.call_leader(
        Target::Topic(key.topic),
        Message::Positions(key.clone()),
        Retry::Idempotent,
        GroupsCall::Positions(key),
    );
}

/// Answers a peer's query. `is_fresh` says whether its read barrier has passed.
pub(super) fn positions_reply(ctx: &Context, key: &GroupKey, is_fresh: bool) -> PositionsReply {
    let Some(committed) = stored_positions(ctx, key).filter(|_| is_fresh) else {
        return PositionsReply::Unavailable;
    };
    match ctx.positions.share_outcomes(&ctx.meta, key) {
        Some(outcomes) => PositionsReply::Share(Box::new(SharePositions { committed, outcomes })),
        None => PositionsReply::Ordinary(committed),
    }
}

/// What this node stores of the group. `None` if it does not store the topic's positions.
fn stored_positions(ctx: &Context, key: &GroupKey) -> Option<Committed> {
    let meta = &ctx.meta;
    meta.resolve(key.topic).ok().filter(|_| meta.holds_positions(key.topic))?;
    let (topic_groups, charged_bytes) = ctx.positions.position_load(meta, key)?;
    Some(Committed {
        positions: ctx.positions.committed(meta, key)?.to_vec(),
        at: ctx.positions.committed_at(meta, key),
        topic_groups,
        charged_bytes,
        reset_epoch: ctx.positions.committed_epoch(meta, key),
        leader: ctx.raft.leader(meta.owner_of(key.topic)?),
    })
}
