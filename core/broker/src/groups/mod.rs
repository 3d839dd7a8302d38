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
mod coordinator_proxy;
mod eviction;
mod fetch;
pub(crate) mod kafka;
pub(crate) mod lag;
mod local_consumers;
mod members;
mod offset_reset;
mod position_queries;
mod profile;
mod remote_members;
mod reset_guard;
mod skip;
mod stream;

use peer::Message;
use peer::message::group::AssignmentChanged;
use types::collections::SortedMap;
use types::{NodeId, TopicId, limits};
use wire::Reason;
use wire::request::Commit;

use self::commit::{Committer, Error, commit_needs_fresh_metadata};
use self::coordinator::Coordinator;
use self::fetch::{group_fetch, leave_group, start_group_fetch};
use self::kafka::Guarded;
use self::lag::LagTracker;
use self::members::Members;
use self::offset_reset::{GroupOperation, ResetMode};
use self::position_queries::{Resume, positions_reply, request_positions};
use self::remote_members::Waiter;
use self::reset_guard::ReaderProbes;
use self::skip::Skips;
use self::stream::Streams;
use crate::api::action::Action;
use crate::api::config::Config;
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::api::reply::Reply;
use crate::api::request::{Membership, Request, Subscribe};
use crate::api::session::Session;
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::native::fetch::{ActiveFetch, PollInfo};
use crate::needs;
use crate::read::Reader;
use crate::replica::Source;
use crate::runtime::tags::groups::{
    GroupsCall, GroupsIo, GroupsProposal, GroupsRpc, GroupsTimer, KafkaAnswer,
};
use crate::runtime::tags::read::{GroupsRead, ReadOutcome, Refresh};
use crate::runtime::tags::{Barrier, Scope};
use crate::runtime::{CallResult, InternalEvent, ProposalError, ReplicaResponse, VnodeResult};

pub(crate) use crate::native::consume::Deps;
pub(crate) use coordinator::MemberStatus;
pub(crate) use kafka::on_offsets_expired;
pub(crate) use members::has_positions;
pub(crate) use peer::message::group::GroupKey;
pub(crate) use skip::Task as SkipTask;
pub(crate) use stream::StreamInfo;

/// Owns all consumer group state. `streams` calls `commits`, and both call `members`. What flows the other
/// way is queued, and [`settle`](Self::settle) delivers it before an entry point returns.
#[derive(Debug)]
pub(crate) struct Groups {
    members: Members,
    commits: Committer,
    streams: Streams,
    lags: LagTracker,
    probes: ReaderProbes,
    skips: Skips,
    /// Operations that wait for the coordinators to list the members.
    operations: SortedMap<RequestId, (GroupKey, GroupOperation, KafkaAnswer)>,
    expiry: kafka::Expiry,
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
            skips: Skips::default(),
            operations: SortedMap::new(),
            expiry: kafka::Expiry::default(),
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
        let Some((key, source)) = Self::groups_to_fetch(deps.ctx, &request) else {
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
                self.reset_group(deps, id, session, &to, ResetMode::of(&to))
            }
            Request::Wire(wire::Request::ResetPartition { reset, partition, offset }) => {
                self.reset_partition(deps, id, session, &reset, partition, offset)
            }
            Request::Wire(wire::Request::DeleteGroup { topic, group, .. }) => {
                return self.delete_group(deps, id, (topic.as_ref(), group.as_ref()), None, false);
            }
            Request::CheckDeleteGroup { topic, group } => {
                return self.delete_group(deps, id, (topic.as_ref(), group.as_ref()), None, true);
            }
            Request::DeleteCheckedGroup { topic, group, basis } => {
                return self.delete_group(deps, id, (topic.as_ref(), group.as_ref()), Some(*basis), false);
            }
            Request::Fetch(request) => group_fetch(deps, &mut self.members, id, session, request),
            Request::Wire(wire::Request::Commit(request))
                if commit_needs_fresh_metadata(&deps.ctx.meta, &request) =>
            {
                let topic = request.topic.clone();
                self.defer(deps.ctx, id, topic.as_deref(), DeferredRequest::Commit(session.clone(), request))
            }
            Request::Wire(wire::Request::Commit(request)) => {
                self.commits.commit(deps, &mut self.members, id, session, &request)
            }
            Request::Wire(wire::Request::LeaveGroup { topic, group, member }) => {
                leave_group(deps, &mut self.members, id, &Membership { topic, group, member })
            }
            Request::Subscribe(request) => self.subscribe(deps, id, session, request, usize::MAX),
            Request::OpenStream(request) => {
                self.subscribe(deps, id, session, request, limits::SHARED_PUSH_BYTES_MAX)
            }
            Request::AckStream { stream, cursor, count, held_ms } => {
                let members = &mut self.members;
                let ack = (cursor.as_ref(), count);
                self.streams
                    .note_progress(deps, members, RequestId { number: stream, ..id }, held_ms)
                    .and_then(|()| self.streams.ack_stream(deps, members, &mut self.commits, id, stream, ack))
            }
            Request::RewindStream { stream, cursor } => {
                self.streams.rewind(deps, &mut self.members, id, stream, cursor)
            }
            Request::Wire(wire::Request::EvictMember { topic, group, member }) => {
                eviction::evict_member(deps.ctx, id, &Membership { topic, group, member })
            }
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
        let has_room = self.deferred.defer(ctx, id, Freshness::Topic(topic), request);
        has_room.then_some(()).ok_or(Reason::Overloaded)
    }

    pub(crate) fn on_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        for (id, request, is_fresh) in self.deferred.on_barrier(deps.ctx, scope, confirmed) {
            match request {
                DeferredRequest::Stream => self.streams.start_stream(deps, &mut self.members, id),
                DeferredRequest::Positions(node, call, key) => {
                    let reply = positions_reply(deps.ctx, &key, is_fresh);
                    deps.ctx.rt.respond(node, call, Message::PositionsReply(reply));
                }
                DeferredRequest::BoundsCheck => self.commits.bounds.on_barrier(id, is_fresh),
                _ if !is_fresh => deps.ctx.reply(id, Err(Reason::Unavailable)),
                DeferredRequest::Commit(session, request) => {
                    let commit = Request::Wire(wire::Request::Commit(request.clone()));
                    let result = needs::check(deps.ctx, &session, &commit.needs())
                        .and_then(|()| self.commits.commit(deps, &mut self.members, id, &session, &request));
                    if let Err(reason) = result {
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
            E::FirstFetch(connection) => _ = self.members.local.fetchers.insert(*connection),
            E::Started => self.members.evict_silent_members(deps.ctx),
            E::RoleChanged(vnode) => self.members.follow_term(deps.ctx, *vnode),
            E::Serving => {
                deps.ctx.rt.after(deps.ctx.rt.config.lag.interval, GroupsTimer::LagSweep);
                deps.ctx.rt.after(kafka::expiry_interval(deps.ctx), GroupsTimer::KafkaExpiry);
            }
            E::Suspended => self.streams.end_all_streams(deps, &mut self.members),
            E::HandedOver => {
                self.members.hand_over_members(deps.ctx);
                deps.ctx.rt.out.push(Action::HandoffComplete);
            }
            E::ClientDisconnected(connection) => self.on_disconnected(deps, *connection),
            E::PeerConnection { node, .. } => self.members.on_peer_reset(deps.ctx, *node),
            E::SessionRenewed(connection, session) => self.streams.renew_session(*connection, session),
            E::AccessChanged if deps.ctx.rt.is_serving() => {
                self.streams.end_denied_streams(deps, &mut self.members);
                // A member can leave only once its long polls have ended.
                let polls = self.members.fetches.fail_denied(deps);
                fetch::end_waits(deps.ctx, &mut self.members, &polls);
                self.members.remove_denied_members(deps.ctx);
            }
            E::TopicDeleted { topic, .. } | E::TopicTrashed(topic, _) => {
                self.members.remove_topic_groups(*topic);
                self.streams.end_streams_of(deps, &mut self.members, *topic);
                self.lags.remove_topic(*topic);
            }
            E::TopicMigrated(topic) | E::TopicLoaded(topic) | E::PartitionsAdded(topic) => {
                self.reassign(deps.ctx, *topic)
            }
            E::RangesReplaced(ranges) => self.reassign(deps.ctx, ranges[0].topic),
            E::SnapshotInstalled(_) | E::OwnershipChanged => {
                self.members.reassign(deps.ctx, self.members.coordinator.with_members().collect())
            }
            E::GroupDeleted { topic, group } => {
                let key = GroupKey { topic: *topic, group: group.clone() };
                self.members.coordinator.fence_deleted_group(&deps.ctx.meta, &key);
            }
            // The new generation makes every node check its streams against the skip.
            E::RecordSkipped { topic, group } => {
                let key = GroupKey { topic: *topic, group: group.clone() };
                self.members.coordinator.announce_skip(&self.members.local.env(deps.ctx), &key);
            }
            E::GroupBacklogChecked { group, is_caught_up } => {
                self.on_backlog_checked(deps, group, *is_caught_up)
            }
            E::MetadataAdvanced => self.catch_up(deps.ctx),
            _ => return,
        }
        self.settle(deps);
    }

    fn reassign(&mut self, ctx: &Context, topic: TopicId) {
        self.members.reassign(ctx, self.members.coordinator.group_keys_of(topic));
    }

    fn on_disconnected(&mut self, deps: &mut Deps<'_>, connection: ConnectionId) {
        let polls = self.members.fetches.forget(deps, connection);
        fetch::end_waits(deps.ctx, &mut self.members, &polls);
        self.deferred.forget(connection);
        self.skips.forget(deps, connection);
        self.commits.forget_held(deps.ctx, connection);
        self.members.proxy.positions.forget(connection);
        self.members.proxy.on_connection_closed(connection);
        self.streams.drop_streams_of(deps, &mut self.members, connection);
        self.members.local.start_grace_period(deps.ctx, connection);
    }

    /// Releases the commits and assignments that were ahead of the local metadata.
    fn catch_up(&mut self, ctx: &mut Context) {
        self.commits.finish_applied(ctx);
        self.members.proxy.activate_staged_assignments(ctx);
    }

    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>, timer: GroupsTimer) {
        match timer {
            GroupsTimer::Departure(connection) => self.members.on_departure(deps.ctx, connection),
            GroupsTimer::Positions(key) => request_positions(deps.ctx, key),
            GroupsTimer::Eviction => {
                self.evict_fetched_positions(deps.ctx);
                self.streams.end_silent_streams(deps, &mut self.members);
                self.streams.end_outdated_streams(deps, &mut self.members);
                self.members.evict_silent_members(deps.ctx);
            }
            GroupsTimer::Coordinator => {
                let env = &self.members.local.env(deps.ctx);
                self.members.coordinator.on_timer(env, |node| deps.ctx.rt.liveness.is_up(node));
            }
            GroupsTimer::BoundsCheck(id) => self.commits.bounds.on_timer(id),
            GroupsTimer::CatchUp => self.catch_up(deps.ctx),
            GroupsTimer::Heartbeats => self.members.send_due_heartbeats(deps.ctx),
            GroupsTimer::Measurement(number) => self.lags.on_measurement_timeout(deps, number),
            GroupsTimer::KafkaExpiry => self.expire_offsets(deps),
            GroupsTimer::LagSweep => self.lags.tick_lag_sweep(deps, &self.members.coordinator),
        }
        self.settle(deps);
    }

    pub(crate) fn on_rpc(
        &mut self,
        deps: &mut Deps<'_>,
        GroupsRpc(id): GroupsRpc,
        response: Option<Message>,
    ) {
        self.on_readers_reply(deps, id, response.is_some_and(|it| it == Message::ReadersReply(true)));
        self.settle(deps);
    }

    /// A response of the wrong type counts as an unknown outcome.
    pub(crate) fn on_call(&mut self, deps: &mut Deps<'_>, tag: GroupsCall, result: CallResult) {
        match tag {
            GroupsCall::Heartbeat { vnode, sent_at, members } => {
                let reply = result.ok().map(|(_, reply)| reply);
                self.members.proxy.on_member_heartbeat_reply(deps.ctx, vnode, sent_at, members, reply)
            }
            GroupsCall::Commit(id, topic) => self.commits.on_forwarded(deps.ctx, id, topic, result),
            GroupsCall::Members(id) => {
                if let Err(reason) = self.run_group_operation(deps, id, result) {
                    deps.ctx.reply(id, Err(reason));
                }
            }
            GroupsCall::Evict(id) => eviction::on_evicted(deps.ctx, id, result),
            GroupsCall::Skip(id) => self.skips.on_leader_reply(deps, id, result),
            GroupsCall::Kafka(call) => self.on_kafka_group(deps.ctx, call.0, call.1, result),
            GroupsCall::Positions(key) => self.on_positions_reply(deps, key, result),
        }
        self.settle(deps);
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
                let statuses = self.members.on_heartbeats(deps.ctx, node, &members);
                deps.ctx.rt.respond(node, call, Message::MemberHeartbeatReply(statuses))
            }
            Message::MemberCommit(commit) => {
                self.commits.handle_forwarded_commit(deps, &mut self.members, node, call, commit)
            }
            Message::OffsetCommit(commit) => self.on_offset_commit(deps.ctx, node, call, &commit),
            Message::Members(key) => {
                deps.ctx.rt.respond(node, call, Message::MembersReply(self.members_reply(deps.ctx, &key)))
            }
            Message::Evict { key, member } => {
                let reply = self.members.evict(deps.ctx, &key, &member);
                deps.ctx.rt.respond(node, call, Message::EvictReply(reply))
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

    /// Completes a reset, a skip or a deletion.
    pub(crate) fn on_proposal(
        &mut self,
        deps: &mut Deps<'_>,
        GroupsProposal(id): GroupsProposal,
        result: VnodeResult,
    ) {
        match self.commits.is_committing(id) {
            true => self.on_commit(deps, id, result.map(drop)),
            false if self.skips.is_proposed(id) => self.on_skip_applied(deps, id, result),
            false => offset_reset::on_group_deleted(deps.ctx, id, result),
        }
    }

    pub(crate) fn on_commit(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        result: Result<(), ProposalError<metadata::vnode::Refusal>>,
    ) {
        self.members.coordinator.fence_after_reset(&self.members.local.env(deps.ctx), id);
        self.commits.finish_commit(deps.ctx, id, result.map_err(|error| Error::Meta(error.into())));
        self.settle(deps);
    }

    pub(crate) fn on_replica(
        &mut self,
        deps: &mut Deps<'_>,
        source: Source,
        tag: GroupsIo,
        response: ReplicaResponse,
    ) {
        self.lags.on_lag_read(deps, source, tag, response);
    }

    /// Delivers what the parts have queued for each other. New assignments come first, so that no stream
    /// pushes records that are no longer its own.
    fn settle(&mut self, deps: &mut Deps<'_>) {
        loop {
            if let Some(output) = self.members.coordinator.outputs.pop_front() {
                self.members.perform(deps.ctx, output);
            } else if let Some(dismissed) = self.members.proxy.dismissed.pop_front() {
                self.dismiss(deps, &dismissed);
            } else if let Some(key) = self.members.coordinator.changed.pop_first() {
                // No fetched answer is known to be as recent as this assignment.
                deps.ctx.positions.fetched.remove(&key);
                self.on_rebalanced(deps, &key);
            } else if let Some(key) = self.members.proxy.changed.pop_first() {
                self.on_rebalanced(deps, &key);
            } else if let Some((id, commit, result)) = self.commits.stream_results.pop_front() {
                self.streams.on_committed(deps, &mut self.members, &mut self.commits, id, commit, result);
            } else if let Some((id, waiter, result)) = self.members.proxy.released.pop_front() {
                self.on_released(deps, id, waiter, result);
            } else if let Some((id, resume)) = self.members.proxy.positions.refused.pop_front() {
                self.resume(deps, id, resume, Err(Reason::Overloaded));
            } else if let Some((request, result)) = self.members.guard.decided.pop_front() {
                self.on_guarded(deps, request, result);
            } else if let Some(id) = self.commits.bounds.due.pop_first() {
                self.continue_bounds_check(deps, id);
            } else if let Some(id) = self.streams.due.pop_front() {
                self.streams.read(deps, &mut self.members, id);
            } else {
                break;
            }
        }
        if let Some(at) = self.members.coordinator.next_deadline() {
            deps.ctx.rt.timers.set_earliest(GroupsTimer::Coordinator, at);
        }
        if let Some(at) = self.members.proxy.next_deadline() {
            deps.ctx.rt.timers.set_earliest(GroupsTimer::Heartbeats, at);
        }
    }

    /// Makes the group's streams and long polls pick up their new assignments.
    fn on_rebalanced(&mut self, deps: &mut Deps<'_>, key: &GroupKey) {
        let Some(name) = deps.ctx.meta.topic_name(key.topic) else { return };
        self.streams.reassign_streams(deps, &mut self.members, &mut self.commits, key);
        fetch::reassign_polls(deps, &mut self.members, &name, key);
    }

    fn on_guarded(&mut self, deps: &mut Deps<'_>, request: Guarded, result: Result<(), Error>) {
        match (request, result) {
            (Guarded::Commit(id), _) => self.commits.bounds.on_guard(id, result),
            (Guarded::Stream(id, topic), Ok(())) => {
                self.streams.on_admitted(deps, &mut self.members, id, topic)
            }
            (Guarded::Stream(id, _), Err(error)) => {
                self.streams.end_stream(deps, &mut self.members, id, error.reason())
            }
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

    pub(crate) fn on_read(&mut self, deps: &mut Deps<'_>, tag: GroupsRead, outcome: ReadOutcome) {
        match (tag, outcome) {
            (GroupsRead::Fetch(id), _) => fetch::on_read(deps, &mut self.members, id, outcome),
            (GroupsRead::Stream(id), _) => self.streams.on_read(deps, &mut self.members, id, outcome),
            (GroupsRead::Next(id, range), _) => self.skips.resume(deps, id, Some(range)),
            (GroupsRead::Commit(id), ReadOutcome::Refreshed(refresh)) => {
                self.commits.bounds.on_end_refreshed(id, refresh, deps.ctx.rt.now);
            }
            (GroupsRead::Lag(number, range), ReadOutcome::Refreshed(refresh)) => {
                self.lags.on_lag_watermark(deps, number, range, refresh == Refresh::Answered);
            }
            _ => unreachable!("{tag:?} does not wait for {outcome:?}"),
        }
        self.settle(deps);
    }

    pub(crate) fn on_fetch_barrier(&mut self, deps: &mut Deps<'_>, scope: Scope, confirmed: bool) {
        fetch::on_barrier(deps, &mut self.members, scope, confirmed);
        self.settle(deps);
    }

    /// A group's waiting fetches.
    pub(crate) fn polls_of(
        &self,
        reader: &Reader,
        topic: &[u8],
        key: &GroupKey,
    ) -> impl Iterator<Item = PollInfo> {
        fetch::polls_of(reader, &self.members, topic, key).into_iter().map(ActiveFetch::info)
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
