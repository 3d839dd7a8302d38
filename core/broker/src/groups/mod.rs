//! Consumer groups: membership, range assignment, push streams, commits and lag.
//!
//! The leader of a topic's vnode coordinates all consumer groups on that topic, wherever their members are
//! connected (`coordinator`). For local members of a group coordinated elsewhere, this node acts as a proxy
//! (`remote_members`, `coordinator_proxy`). Membership is soft state: after a restart or leader change,
//! members rejoin with their next request. Only the vnode's members store committed positions, and
//! other nodes ask them (`position_queries`).
//!
//! Invariants:
//! - While a group has members, every current range of the topic has exactly one owner.
//! - A member does not expire while it has a pending request or an open stream.
//! - A member cannot commit positions for a range that was handed over or reset after it read them.

mod admission;
mod assignment;
mod bounds_check;
mod commit;
mod consumer_slots;
mod coordinator;
mod coordinator_client;
mod coordinator_proxy;
mod eviction;
mod fetch;
mod hand_over;
mod heartbeats;
mod initial_rebalance_delay;
pub(crate) mod lag;
mod local_consumers;
mod members;
mod offset_reset;
mod position_queries;
mod remote_members;
mod reset_guard;
mod stream;

use std::collections::BTreeSet;

use peer::Message;
use peer::message::group::AssignmentChanged;
use types::{NodeId, TopicId, limits};
use wire::Reason;
use wire::request::Commit;

use self::commit::{Committer, Error, commit_needs_fresh_metadata};
use self::coordinator::Coordinator;
use self::coordinator_client::{Outcome, Query};
use self::fetch::{group_fetch, leave_group, on_checkpoint, start_group_fetch};
use self::lag::LagTracker;
use self::members::Members;
use self::offset_reset::ResetMode;
use self::position_queries::{Resume, stored_positions};
use self::remote_members::Waiter;
use self::reset_guard::ReaderProbes;
use self::stream::Streams;
use crate::api::action::Action;
use crate::api::config::Config;
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::api::reply::Reply;
use crate::api::request::{Membership, Request, Subscribe};
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::deferred::{Deferred, Freshness};
use crate::read::Reader;
use crate::read::report::{Checkpoint, Report};
use crate::runtime::tags::groups::{GroupsIo, GroupsProposal, GroupsRpc, GroupsTimer};
use crate::runtime::tags::{Barrier, Scope};
use crate::runtime::{InternalEvent, ProposalError, ReplicaResponse, VnodeResult};
use crate::write::Writer;

pub(crate) use coordinator::MemberStatus;
pub(crate) use members::has_positions;
pub(crate) use peer::message::group::GroupKey;
pub(crate) use stream::StreamInfo;

/// The lower owners that consumer groups need.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a Writer,
    pub(crate) reader: &'a mut Reader,
}

/// Owns all consumer group state. `streams` calls `commits`, and both call `members`. What flows the other
/// way is queued, and [`settle`](Self::settle) delivers it before an entry point returns.
#[derive(Debug)]
pub(crate) struct Groups {
    members: Members,
    commits: Committer,
    streams: Streams,
    lags: LagTracker,
    probes: ReaderProbes,
    deferred: Deferred<DeferredRequest>,
}

/// A request that waits for a read barrier.
#[derive(Debug)]
enum DeferredRequest {
    /// If the barrier fails, it starts at the locally known positions, which never skips records.
    Stream,
    Commit(Session, Commit),
    BoundsCheck,
    Positions(NodeId, CallId, GroupKey),
}

impl Groups {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            members: Members::new(config),
            commits: Committer::default(),
            streams: Streams::default(),
            lags: LagTracker::default(),
            probes: ReaderProbes::default(),
            deferred: Deferred::new(Barrier::DeferredGroups),
        }
    }

    /// Handles a consumer's request that names a group or a stream.
    pub(crate) fn on_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        self.admit_request(deps, id, session, request);
        self.settle(deps);
    }

    fn admit_request(&mut self, deps: &mut Deps<'_>, id: RequestId, session: &Session, request: Request) {
        let Some((key, source)) = Self::groups_to_fetch(deps.ctx, session, &request) else {
            return self.run_request(deps, id, session, request);
        };
        let resume = Resume::Request(session.clone(), Box::new(request), source);
        self.members.proxy.positions.wait(deps.ctx, &key, id, resume);
    }

    fn run_request(&mut self, deps: &mut Deps<'_>, id: RequestId, session: &Session, request: Request) {
        let result = match request {
            Request::Wire(wire::Request::CreateGroup(new)) => {
                self.reset_group(deps, id, session, &new, ResetMode::Missing)
            }
            Request::Wire(wire::Request::ResetGroup(to)) => {
                let mode = if to.force { ResetMode::Existing } else { ResetMode::Idle };
                self.reset_group(deps, id, session, &to, mode)
            }
            Request::Wire(wire::Request::DeleteGroup { topic, group, .. }) => {
                return self.delete_group(deps, id, session, (topic.as_ref(), group.as_ref()));
            }
            Request::Fetch(request) => group_fetch(deps, &mut self.members, id, session, request),
            Request::Wire(wire::Request::Commit(request))
                if deps.ctx.meta.may_be_stale() && commit_needs_fresh_metadata(deps.ctx, &request) =>
            {
                let topic = request.topic.clone();
                self.defer(deps.ctx, id, topic.as_deref(), DeferredRequest::Commit(session.clone(), request))
            }
            Request::Wire(wire::Request::Commit(request)) => {
                self.commits.commit(deps, &mut self.members, id, session, &request)
            }
            Request::Wire(wire::Request::LeaveGroup { topic, group, member }) => {
                leave_group(deps, &mut self.members, id, session, &Membership { topic, group, member })
            }
            Request::Subscribe(request) => self.subscribe(deps, id, session, request, usize::MAX),
            Request::OpenStream(request) => {
                self.subscribe(deps, id, session, request, limits::SHARED_PUSH_BYTES_MAX)
            }
            Request::AckStream { stream, cursor, count } => self.streams.ack_stream(
                deps,
                &mut self.members,
                &mut self.commits,
                id,
                stream,
                (cursor.as_ref(), count),
            ),
            Request::Wire(wire::Request::StreamAck(request)) => {
                self.streams.ack_sole_stream(deps, &mut self.members, &mut self.commits, id, &request)
            }
            Request::CloseStream { stream } => self.streams.close_stream(deps, &mut self.members, id, stream),
            _ => unreachable!("`node` routes only consumers' requests here"),
        };
        if let Err(reason) = result {
            deps.ctx.reply(id, Err(reason));
        }
    }

    fn subscribe(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Subscribe,
        bytes_max: usize,
    ) -> Result<(), Reason> {
        if let Some(topic) =
            self.streams.subscribe(deps, &mut self.members, id, session, request, bytes_max)?
            && let Err(reason) = self.defer(deps.ctx, id, Some(&topic), DeferredRequest::Stream)
        {
            self.streams.end_stream(deps, &mut self.members, id, reason);
        }
        Ok(())
    }

    fn defer(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        topic: Option<&[u8]>,
        request: DeferredRequest,
    ) -> Result<(), Reason> {
        let has_room = self.deferred.defer(&mut ctx.rt, &mut ctx.meta, id, Freshness::Topic(topic), request);
        has_room.then_some(()).ok_or(Reason::Overloaded)
    }

    pub(crate) fn on_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        for (id, request, is_fresh) in
            self.deferred.on_barrier(&mut deps.ctx.rt, &mut deps.ctx.meta, scope, confirmed)
        {
            match request {
                DeferredRequest::Stream => self.streams.start_stream(deps, &mut self.members, id),
                DeferredRequest::Positions(node, call, key) => {
                    let stored = stored_positions(deps.ctx, &key).filter(|_| is_fresh);
                    deps.ctx.rt.respond(node, call, Message::PositionsReply(stored));
                }
                DeferredRequest::BoundsCheck => self.commits.bounds.on_barrier(id, is_fresh),
                _ if !is_fresh => deps.ctx.reply(id, Err(Reason::Unavailable)),
                DeferredRequest::Commit(session, request) => {
                    if let Err(reason) = self.commits.commit(deps, &mut self.members, id, &session, &request)
                    {
                        deps.ctx.reply(id, Err(reason));
                    }
                }
            }
        }
        self.settle(deps);
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        use InternalEvent as E;
        match event {
            E::ReadsReported => {}
            E::Started => {
                self.members.evict_silent_members(deps.ctx);
                self.members.check_leaderships(deps.ctx);
            }
            E::Serving => deps.ctx.rt.after(deps.ctx.rt.config.lag.interval, GroupsTimer::LagSweep),
            E::Suspended => self.streams.end_all_streams(deps, &mut self.members),
            E::LeadershipsTransferred => {
                self.members.hand_over_members(deps.ctx);
                deps.ctx.rt.out.push(Action::HandoffComplete);
            }
            E::ClientDisconnected(connection) => self.on_disconnected(deps, *connection),
            E::PeerConnection { node, .. } => self.members.on_peer_reset(deps.ctx, *node),
            E::SessionRenewed(connection, session) => self.streams.renew_session(*connection, session),
            E::AccessChanged if deps.ctx.rt.is_serving() => {
                self.streams.end_denied_streams(deps, &mut self.members);
                // A member can leave only once the end of its long polls is known.
                self.settle(deps);
                self.members.remove_denied_members(deps.ctx);
            }
            E::TopicDeleted { topic, .. } => {
                self.members.remove_topic_groups(deps.ctx, *topic);
                self.streams.end_streams_of(deps, &mut self.members, *topic);
                self.lags.remove_topic(*topic);
            }
            E::TopicMigrated(topic) => self.reassign(deps.ctx, [*topic]),
            E::RangesReplaced(ranges) => self.reassign(deps.ctx, [ranges[0].topic]),
            E::SnapshotInstalled(_) => {
                let topics: BTreeSet<_> =
                    self.members.coordinator.with_members().map(|key| key.topic).collect();
                self.reassign(deps.ctx, topics);
            }
            E::GroupDeleted { topic, group } => {
                let key = GroupKey { topic: *topic, group: group.clone() };
                self.members.coordinator.fence_deleted_group(deps.ctx, &key);
            }
            E::MetadataAdvanced => self.catch_up(deps.ctx),
            _ => return,
        }
        self.settle(deps);
    }

    fn reassign(&mut self, ctx: &mut Context, topics: impl IntoIterator<Item = TopicId>) {
        for topic in topics {
            if ctx.meta.state_for(topic).topic(topic).is_some() {
                self.members.coordinator.reassign_topic(ctx, &self.members.local, topic);
            }
        }
    }

    fn on_disconnected(&mut self, deps: &mut Deps<'_>, connection: ConnectionId) {
        // The reader has just reported the end of the connection's long polls.
        self.settle(deps);
        self.deferred.forget(connection);
        self.commits.forget_held(deps.ctx, connection);
        self.members.proxy.positions.forget(connection);
        self.members.proxy.on_connection_closed(connection);
        self.streams.drop_streams_of(deps, &mut self.members, connection);
        self.members.local.start_grace_period(deps.ctx, connection);
    }

    /// Releases the commits and assignments that were ahead of the local metadata.
    fn catch_up(&mut self, ctx: &mut Context) {
        self.commits.finish_applied(ctx, &mut self.members.client);
        self.members.proxy.activate_staged_assignments(ctx);
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>, timer: GroupsTimer) {
        match timer {
            GroupsTimer::Departure(connection) => self.members.on_departure(deps.ctx, connection),
            GroupsTimer::ProxyLost(node) => self.members.on_proxy_lost(deps.ctx, node),
            GroupsTimer::Positions(key) => self.retry_position_query(deps, &key),
            GroupsTimer::Eviction => {
                self.evict_fetched_positions(deps.ctx);
                self.streams.end_silent_streams(deps, &mut self.members);
                self.streams.end_outdated_streams(deps, &mut self.members);
                self.members.evict_silent_members(deps.ctx);
            }
            GroupsTimer::Leadership => self.members.check_leaderships(deps.ctx),
            GroupsTimer::RebalanceDelay(key) => self.members.finish_rebalance_delay(deps.ctx, &key),
            GroupsTimer::HandOver(key) => {
                self.members.coordinator.check_hand_over(deps.ctx, &self.members.local, &key)
            }
            GroupsTimer::NotifyProxies(key) => self.members.coordinator.notify_proxies(deps.ctx, &key),
            GroupsTimer::CoordinatorRetry(id) => {
                if let Some(outcome) = self.members.client.retry(deps.ctx, &self.members.coordinator, id) {
                    self.on_outcome(deps, id, outcome);
                }
            }
            GroupsTimer::BoundsCheck(id) => self.commits.bounds.on_timer(id),
            GroupsTimer::CatchUp => self.catch_up(deps.ctx),
            GroupsTimer::Heartbeats => self.members.send_due_heartbeats(deps.ctx),
            GroupsTimer::Measurement(number) => self.lags.on_measurement_timeout(deps, number),
            GroupsTimer::LagSweep => self.lags.tick_lag_sweep(deps, &self.members.coordinator),
        }
        self.settle(deps);
    }

    /// A response of the wrong type counts as a failed RPC.
    pub(crate) fn on_rpc(
        &mut self,
        deps: &mut Deps<'_>,
        node: NodeId,
        tag: GroupsRpc,
        response: Option<Message>,
    ) {
        match tag {
            GroupsRpc::Heartbeat { sent_at, members } => {
                self.members.proxy.on_member_heartbeat_reply(deps.ctx, node, sent_at, members, response)
            }
            GroupsRpc::Coordinator(id) => {
                if let Some(outcome) = self.members.client.on_reply(deps.ctx, id, response) {
                    self.on_outcome(deps, id, outcome);
                }
            }
            GroupsRpc::Positions(key) => self.on_positions_reply(deps, node, key, response),
            GroupsRpc::Readers(id) => {
                self.on_readers_reply(deps, id, matches!(response, Some(Message::ReadersReply(true))))
            }
        }
        self.settle(deps);
    }

    fn on_outcome(&mut self, deps: &mut Deps<'_>, id: RequestId, outcome: Outcome) {
        match self.members.client.take_request(id) {
            (key, Query::Commit(cursor)) => {
                self.commits.on_forwarded(deps, &mut self.members, id, key, &cursor, outcome)
            }
            (key, Query::Members(operation)) => self.on_members_known(deps, id, key, operation, outcome),
        }
    }

    pub(crate) fn on_peer_request(
        &mut self,
        deps: &mut Deps<'_>,
        node: NodeId,
        call: CallId,
        message: Message,
    ) {
        match message {
            Message::MemberHeartbeats(members) => {
                self.members.handle_member_heartbeats(deps.ctx, node, call, members)
            }
            Message::MemberCommit(commit) => {
                self.commits.handle_forwarded_commit(deps, &mut self.members, node, call, commit)
            }
            Message::Members(key) => {
                deps.ctx.rt.respond(node, call, Message::MembersReply(self.members_reply(deps.ctx, &key)))
            }
            Message::Positions(key) => self.on_position_query(deps.ctx, node, call, key),
            Message::Readers(key) => {
                deps.ctx.rt.respond(node, call, Message::ReadersReply(self.has_unnamed_readers(&key, None)))
            }
            _ => unreachable!("`node` routes only the messages of consumer groups here"),
        }
        self.settle(deps);
    }

    pub(crate) fn on_assignment_notification(
        &mut self,
        deps: &mut Deps<'_>,
        from: NodeId,
        notification: &AssignmentChanged,
    ) {
        self.members.on_assignment_notification(deps.ctx, from, notification);
        self.settle(deps);
    }

    pub(crate) fn on_push_written(&mut self, deps: &mut Deps<'_>, id: RequestId) {
        self.streams.on_push_written(deps, &mut self.members, id);
        self.settle(deps);
    }

    /// Completes a reset or a deletion.
    pub(crate) fn on_proposal(
        &mut self,
        deps: &mut Deps<'_>,
        GroupsProposal(id): GroupsProposal,
        result: VnodeResult,
    ) {
        match self.commits.is_committing(id) {
            true => self.on_commit(deps, id, result.map(drop)),
            false => offset_reset::on_group_deleted(deps.ctx, id, result),
        }
    }

    pub(crate) fn on_commit(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        result: Result<(), ProposalError<metadata::vnode::Refusal>>,
    ) {
        self.members.coordinator.fence_after_reset(deps.ctx, &self.members.local, id);
        self.commits.finish_commit(deps.ctx, id, result.map_err(|error| Error::Meta(error.into())));
        self.settle(deps);
    }

    pub(crate) fn on_replica(
        &mut self,
        deps: &mut Deps<'_>,
        node: NodeId,
        tag: GroupsIo,
        response: ReplicaResponse,
    ) {
        self.lags.on_lag_read(deps, node, tag, response);
    }

    /// Delivers what the parts have queued for each other. New assignments come first, so that no stream
    /// pushes records that are no longer its own.
    fn settle(&mut self, deps: &mut Deps<'_>) {
        loop {
            if let Some(key) = self.members.coordinator.changed.pop_first() {
                // No fetched answer is known to be as recent as this assignment.
                deps.ctx.meta.fetched_positions.remove(&key);
                self.on_rebalanced(deps, &key);
            } else if let Some(key) = self.members.proxy.changed.pop_first() {
                self.on_rebalanced(deps, &key);
            } else if let Some((id, commit, result)) = self.commits.stream_results.pop_front() {
                self.streams.on_committed(deps, &mut self.members, &mut self.commits, id, commit, result);
            } else if let Some((id, waiter, result)) = self.members.proxy.released.pop_front() {
                self.on_released(deps, id, waiter, result);
            } else if let Some((id, resume)) = self.members.proxy.positions.refused.pop_front() {
                self.resume(deps, id, resume, Err(Reason::Overloaded));
            } else if let Some(id) = self.commits.bounds.due.pop_first() {
                self.continue_bounds_check(deps, id);
            } else if let Some(report) = deps.reader.next_report() {
                self.on_report(deps, report);
            } else {
                break;
            }
        }
        if let Some(at) = self.members.proxy.next_deadline() {
            deps.ctx.rt.timers.set_earliest(GroupsTimer::Heartbeats, at);
        }
    }

    /// Makes the group's streams and long polls pick up their new assignments.
    fn on_rebalanced(&mut self, deps: &mut Deps<'_>, key: &GroupKey) {
        let Some(name) = deps.ctx.meta.topic_name(key.topic) else { return };
        self.streams.reassign_streams(deps, &mut self.members, &mut self.commits, key);
        for (id, read) in deps.reader.take_member_polls(deps.ctx, &name, |fetch| fetch.key == *key) {
            on_checkpoint(deps, &mut self.members, id, read, Checkpoint::Woken(None));
        }
    }

    /// Retries or fails a request that waited for the coordinator. Leaving always succeeds.
    fn on_released(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        waiter: Waiter,
        result: Result<(), Reason>,
    ) {
        match (waiter, result) {
            (Waiter::Fetch(request, deadline), Ok(())) => {
                start_group_fetch(deps, &mut self.members, id, *request, deadline)
            }
            (Waiter::Fetch(..), Err(reason)) => deps.ctx.reply(id, Err(reason)),
            (Waiter::Stream, Ok(())) => self.streams.start_stream(deps, &mut self.members, id),
            (Waiter::Stream, Err(reason)) => self.streams.end_stream(deps, &mut self.members, id, reason),
            (Waiter::Leave, _) => deps.ctx.reply(id, Reply::DONE),
        }
    }

    fn on_report(&mut self, deps: &mut Deps<'_>, report: Report) {
        match report {
            Report::MemberRead(id, read, checkpoint) => {
                on_checkpoint(deps, &mut self.members, id, read, checkpoint)
            }
            Report::NeedsAssignment(id, request, deadline) => {
                start_group_fetch(deps, &mut self.members, id, request, deadline)
            }
            Report::WaitEnded(key, member) => self.members.end_member_wait(deps.ctx, &key, &member),
            Report::UnnamedConsumer(key, connection) => self.members.local.attach_unnamed(key, connection),
            Report::StreamRead(id, read) => {
                self.streams.finish_stream_read(deps, &mut self.members, id, read)
            }
            Report::StreamTopicChanged(id) => self.streams.start_stream(deps, &mut self.members, id),
            Report::StreamUnavailable(id) => {
                self.streams.end_stream(deps, &mut self.members, id, Reason::Unavailable)
            }
            Report::EndRefreshed { id, may_repeat } => self.commits.bounds.on_end_refreshed(id, may_repeat),
            Report::EndUnreadable(id) => self.commits.bounds.on_end_unreadable(id, deps.ctx.rt.now),
            Report::Watermark { number, range, succeeded } => {
                self.lags.on_lag_watermark(deps, number, range, succeeded)
            }
        }
    }

    /// Whether a local consumer needs the topic's metadata.
    pub(crate) fn uses_topic(&self, topic: TopicId) -> bool {
        let proxy = &self.members.proxy;
        self.streams.has_topic(topic) || proxy.positions.has_topic(topic) || !proxy.keys_of(topic).is_empty()
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.members.coordinator
    }

    pub(crate) fn streams_of(&self, key: &GroupKey) -> impl Iterator<Item = StreamInfo> {
        self.streams.of_group(key)
    }

    pub(crate) fn stream_count(&self) -> usize {
        self.streams.len()
    }
}
