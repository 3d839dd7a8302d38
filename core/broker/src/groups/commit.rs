//! Commits a consumer group's positions.
//!
//! Only the coordinator knows which ranges a member still owns, so it proposes that member's commits. Commits
//! without a member go directly to the metadata, so a forwarded cursor without a member is a reset. The
//! metadata state machine merges the new positions with the stored ones.
//!
//! Invariants:
//! - At most one coordinator proposes a commit. A call with an unknown outcome is not retried.
//! - A commit is acknowledged once the local metadata includes it, so the next fetch starts after it.
//!   A node that stores no positions need not wait, because its next fetch asks a member.
//! - A client's commit is refused while Kafka members read the topic under the group's name.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{self, Command};
use peer::Message;
use peer::message::group::{CommitReply, GroupKey, MemberCommit, Refusal};
use types::collections::SortedMap;
use types::cursor::{Cursor, SpanPosition};
use types::{Generation, Instant, NodeId, RaftIndex, TopicId, limits};
use wire::request::Commit;
use wire::{Payload, Reason};

use super::Deps;
use super::admission::check_group_names;
use super::bounds_check::{BoundsChecks, Held, unproven_positions};
use super::kafka::Guarded;
use super::members::Members;
use crate::api::event::{CallId, ConnectionId, RequestId};
use crate::api::reply::Reply;
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::leader_calls::{Retry, Target};
use crate::metadata::{Catalog, MetadataError, retriable_if_stale};
use crate::probe::probe;
use crate::runtime::tags::groups::{GroupsCall, GroupsProposal, GroupsTimer};
use crate::runtime::{CallError, CallResult};

/// Pseudo-connection used in the request ids of commits forwarded by peers.
pub(super) const PEER_CONNECTION: ConnectionId = ConnectionId(u64::MAX);
/// How long to wait for a stored commit to be applied locally before acknowledging it anyway.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The commits in progress.
#[derive(Debug, Default)]
pub(super) struct Committer {
    pending: SortedMap<RequestId, Origin>,
    pub(super) bounds: BoundsChecks,
    /// How many commits peers have forwarded, and how many of those are in progress.
    forwarded: u64,
    forwarded_pending: usize,
    /// Stored commits, acknowledged when the local metadata reaches the index or the deadline passes.
    awaiting_apply: Vec<(RequestId, TopicId, RaftIndex, Instant)>,
    /// Results that the streams have yet to take.
    pub(super) stream_results: VecDeque<(RequestId, StreamCommit, Result<(), Error>)>,
    pub(super) reserve: crate::budget::Reserve<GroupKey>,
}

/// Who waits for a commit.
#[derive(Debug)]
pub(super) enum Origin {
    Client,
    /// Has the reply that it gets once the positions are stored.
    Reset(Box<Payload>),
    Peer(NodeId, CallId, TopicId),
    KafkaCoordinator(NodeId, CallId, GroupKey),
    Stream(StreamCommit),
}

#[derive(Debug)]
pub(super) enum StreamCommit {
    /// Returns `count` records of credit to the stream.
    Ack { stream: RequestId, cursor: Option<Bytes>, count: u32 },
    /// Repeats an acknowledgement in this generation.
    Recommit(Generation),
}

/// Why a commit failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Error {
    InvalidCursor,
    /// The group's coordinator is unknown or unreachable.
    NotOwner,
    /// Too many commits are being forwarded to coordinators.
    Overloaded,
    /// Kafka consumers are reading the topic as this group.
    KafkaMembers,
    Meta(MetadataError),
}

impl Error {
    pub(super) fn reason(self) -> Reason {
        match self {
            Self::Meta(MetadataError::NoSuchTopic) => Reason::NoSuchTopic,
            // The positions passed local validation, so a refusal means that no broker issued this cursor.
            Self::InvalidCursor | Self::Meta(MetadataError::Refused) => Reason::InvalidCursor,
            Self::NotOwner => Reason::NotOwner,
            Self::Overloaded => Reason::Overloaded,
            Self::KafkaMembers => Reason::KafkaGroupActive,
            Self::Meta(MetadataError::GroupReset) => Reason::GroupReset,
            Self::Meta(MetadataError::TooManyGroups) => Reason::TooManyGroups,
            Self::Meta(MetadataError::WrongGroupKind) => Reason::WrongGroupKind,
            Self::Meta(MetadataError::Unavailable) => Reason::Unavailable,
            Self::Meta(MetadataError::Migrating) => Reason::Migrating,
            Self::Meta(MetadataError::Unknown) => Reason::Timeout,
            Self::Meta(_) => Reason::InternalError,
        }
    }
}

impl Committer {
    /// Handles a commit request. The reply follows once the positions are committed to the metadata.
    pub(super) fn commit(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        session: &Session,
        request: &Commit,
    ) -> Result<(), Reason> {
        let name = request.topic.clone().unwrap_or_default();
        let group =
            check_group_names(deps.ctx, &name, request.group.as_deref().ok_or(Reason::InvalidGroup)?, None)?;
        let key = GroupKey { topic: deps.ctx.meta.topic(&name).ok_or(Reason::NoSuchTopic)?, group };
        self.admit_group(deps.ctx, &session.user, &key)?;
        self.submit(deps, members, (id, Origin::Client), key, request.cursor.as_ref());
        Ok(())
    }

    /// Proposes a member's commit or a reset, as the coordinator. `node` may be this one.
    pub(super) fn handle_forwarded_commit(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        node: NodeId,
        call: CallId,
        MemberCommit { key, cursor }: MemberCommit,
    ) {
        let reply = if let Err(hint) = members.accept_call(deps.ctx, &key) {
            CommitReply::NotCoordinator { hint }
        } else if let Some(id) = self.next_forwarded() {
            return self.submit(deps, members, (id, Origin::Peer(node, call, key.topic)), key, Some(&cursor));
        } else {
            CommitReply::Refused(Refusal::Overloaded)
        };
        deps.ctx.rt.respond(node, call, Message::CommitReply(reply));
    }

    /// Proposes the offsets that a Kafka coordinator has sent.
    pub(super) fn propose_offsets(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        key: GroupKey,
        commit: vnode::Commit,
    ) -> Result<(), CommitReply> {
        let id = self.next_forwarded().ok_or(CommitReply::Refused(Refusal::Overloaded))?;
        self.pending.insert(id, Origin::KafkaCoordinator(node, call, key));
        ctx.proposals.commit_positions(&mut ctx.rt, &ctx.meta, id, commit);
        Ok(())
    }

    /// Counts a forwarded commit and gives it an id, unless too many are in progress.
    fn next_forwarded(&mut self) -> Option<RequestId> {
        (self.forwarded_pending < limits::GROUP_RPCS_MAX).then(|| {
            self.forwarded += 1;
            self.forwarded_pending += 1;
            RequestId { connection: PEER_CONNECTION, number: self.forwarded }
        })
    }

    pub(super) fn is_committing(&self, id: RequestId) -> bool {
        self.pending.contains_key(&id)
    }

    /// Commits a cursor, and reports the result to `origin`.
    pub(super) fn submit(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        (id, origin): (RequestId, Origin),
        key: GroupKey,
        cursor: Option<&Bytes>,
    ) {
        if self.awaiting_apply.len() >= limits::GROUP_RPCS_MAX {
            return self.track(deps.ctx, id, origin, Err(Error::Overloaded));
        }
        // Any other cursor has been checked, here or by the peer, or is this node's own.
        let is_from_client = matches!(origin, Origin::Client | Origin::Stream(StreamCommit::Ack { .. }));
        let bounds = is_from_client.then_some(&mut self.bounds);
        let is_pending = propose_positions(deps, members, bounds, (id, &origin), key, cursor);
        self.track(deps.ctx, id, origin, is_pending);
    }

    /// Goes on with a pending commit whose positions have been checked.
    pub(super) fn resume(
        &mut self,
        deps: &mut Deps<'_>,
        members: &mut Members,
        id: RequestId,
        key: GroupKey,
        cursor: &Bytes,
    ) {
        let origin = self.pending.remove(&id).expect("a held commit is pending");
        let is_pending = propose_positions(deps, members, None, (id, &origin), key, Some(cursor));
        self.track(deps.ctx, id, origin, is_pending);
    }

    /// Fails a closed connection's unchecked commits, which could overwrite those of the client's next one.
    pub(super) fn forget_held(&mut self, ctx: &mut Context, connection: ConnectionId) {
        for id in self.bounds.forget(ctx, connection) {
            // A held reset is not pending yet.
            let origin = self.pending.remove(&id).unwrap_or(Origin::Client);
            self.report_result(ctx, id, origin, Err(Error::Meta(MetadataError::Unavailable)));
        }
    }

    fn track(&mut self, ctx: &mut Context, id: RequestId, origin: Origin, is_pending: Result<bool, Error>) {
        match is_pending {
            Ok(true) => drop(self.pending.insert(id, origin)),
            // The positions are not stored, so the stream must try again later.
            _ if matches!(origin, Origin::Stream(StreamCommit::Recommit(_))) => {}
            result => self.report_result(ctx, id, origin, result.map(drop)),
        }
    }

    /// Stores the first positions of a new group, which has no members to fence.
    pub(super) fn create(
        &mut self,
        ctx: &mut Context,
        (id, origin): (RequestId, Origin),
        key: &GroupKey,
        positions: Vec<SpanPosition>,
    ) {
        self.pending.insert(id, origin);
        let commit = vnode::Commit {
            reset_epoch: ctx.positions.committed_epoch(&ctx.meta, key),
            ..new_commit(ctx, key, positions)
        };
        ctx.proposals.commit_positions(&mut ctx.rt, &ctx.meta, id, commit);
    }

    /// Handles the outcome of a commit that was forwarded to the coordinator.
    pub(super) fn on_forwarded(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        topic: TopicId,
        result: CallResult,
    ) {
        let error = match result {
            Ok((_, Message::CommitReply(CommitReply::Stored { as_of }))) => {
                self.awaiting_apply.push((id, topic, as_of, ctx.rt.now.plus(LOCAL_APPLY_TIMEOUT)));
                return self.finish_applied(ctx);
            }
            Ok((_, Message::CommitReply(CommitReply::Refused(refusal)))) => refusal_to_error(refusal),
            Ok(_) | Err(CallError::Unknown) => Error::Meta(MetadataError::Unknown),
            Err(CallError::NoLeader) => Error::NotOwner,
            Err(CallError::Overloaded) => Error::Overloaded,
        };
        self.finish_commit(ctx, id, Err(error));
    }

    /// Acknowledges the forwarded commits that the local metadata includes.
    pub(super) fn finish_applied(&mut self, ctx: &mut Context) {
        let done = self.awaiting_apply.extract_if(.., |(_, topic, as_of, deadline)| {
            !ctx.meta.holds_positions(*topic)
                || ctx.raft.topic_applied_index(&ctx.meta, *topic) >= *as_of
                || *deadline <= ctx.rt.now
        });
        for (id, ..) in done.collect::<Vec<_>>() {
            self.finish_commit(ctx, id, Ok(()));
        }
        if let Some((.., deadline)) = self.awaiting_apply.first() {
            probe!("groups: a forwarded commit waits for the local metadata");
            await_metadata(ctx, *deadline);
        }
    }

    /// Ends a commit that was proposed here or by a remote coordinator.
    pub(super) fn finish_commit(&mut self, ctx: &mut Context, id: RequestId, result: Result<(), Error>) {
        let origin = self.pending.remove(&id).expect("a commit completes once");
        self.report_result(ctx, id, origin, result);
    }

    fn report_result(&mut self, ctx: &mut Context, id: RequestId, origin: Origin, result: Result<(), Error>) {
        // Streams and members follow a reset by themselves.
        let follows_reset = matches!(origin, Origin::Stream(_) | Origin::Peer(..));
        let result = if follows_reset && result == Err(Error::Meta(MetadataError::GroupReset)) {
            Ok(())
        } else {
            result
        };
        let is_kafka = matches!(origin, Origin::KafkaCoordinator(..));
        match (origin, result) {
            (Origin::Stream(commit), _) => self.stream_results.push_back((id, commit, result)),
            // The local state has applied the refusal, and so every commit that preceded the client's request.
            (Origin::KafkaCoordinator(node, call, key), Err(Error::Meta(MetadataError::NativeOffsets)))
                if ctx.meta.holds_positions(key.topic) =>
            {
                self.forwarded_pending -= 1;
                let reply = match ctx.meta.resolve(key.topic) {
                    Ok(topic) => {
                        CommitReply::NativeOffsets(topic.vnode().native_offsets(key.topic, &key.group))
                    }
                    Err(_) => error_to_reply(Error::Meta(MetadataError::Unavailable)),
                };
                ctx.rt.respond(node, call, Message::OffsetCommitReply(reply));
            }
            (
                Origin::Peer(node, call, topic)
                | Origin::KafkaCoordinator(node, call, GroupKey { topic, .. }),
                _,
            ) => {
                self.forwarded_pending -= 1;
                let stored =
                    |()| CommitReply::Stored { as_of: ctx.raft.topic_applied_index(&ctx.meta, topic) };
                let reply = if is_kafka { Message::OffsetCommitReply } else { Message::CommitReply };
                ctx.rt.respond(node, call, reply(result.map_or_else(error_to_reply, stored)));
            }
            (_, Err(error)) => ctx.reply(id, Err(retriable_if_stale(error.reason()))),
            (Origin::Client, Ok(())) => ctx.reply(id, Reply::DONE),
            (Origin::Reset(outcome), Ok(())) => ctx.reply(id, Reply::Ok(*outcome)),
        }
    }
}

/// Asks for another check when the local metadata advances, or at `deadline`.
pub(super) fn await_metadata(ctx: &mut Context, deadline: Instant) {
    ctx.rt.announce_metadata_step();
    ctx.rt.timers.set_earliest(GroupsTimer::CatchUp, deadline);
}

/// Whether the cursor names a topic or range that the local metadata does not know yet.
pub(super) fn commit_needs_fresh_metadata(meta: &Catalog, request: &Commit) -> bool {
    let cursor = request.cursor.as_ref().and_then(|token| meta.decode_cursor(token).ok());
    let Some(cursor) = cursor.filter(|cursor| !cursor.is_for_missing_topic()) else { return false };
    let topic = request.topic.as_ref().and_then(|name| meta.topic(name));
    topic.is_none_or(|topic| cursor.topic != topic || !meta.could_issue_positions(topic, &cursor.positions))
}

/// Proposes the cursor's positions, limited to a member's own assignment. Returns `false` if none are left.
fn propose_positions(
    deps: &mut Deps<'_>,
    members: &mut Members,
    bounds: Option<&mut BoundsChecks>,
    (id, origin): (RequestId, &Origin),
    key: GroupKey,
    token: Option<&Bytes>,
) -> Result<bool, Error> {
    let Some(token) = token else { return Ok(false) };
    let topic = key.topic;
    let cursor = deps.ctx.meta.decode_cursor(token).map_err(|_| Error::InvalidCursor)?;
    if cursor.is_for_missing_topic() {
        return Ok(false);
    }
    let is_valid = match cursor.member {
        Some(_) => Catalog::knows_positions,
        None => Catalog::could_issue_positions,
    };
    let coordinator_is_behind = Error::Meta(MetadataError::Unavailable);
    if cursor.topic != topic || !is_valid(&deps.ctx.meta, topic, &cursor.positions) {
        // A peer has made the same check, so one of the two has stale metadata.
        return Err(if matches!(origin, Origin::Peer(..)) {
            coordinator_is_behind
        } else {
            Error::InvalidCursor
        });
    }
    let Cursor { member, mut positions, reset_epoch, .. } = cursor;
    let is_reset = member.is_none() && matches!(origin, Origin::Reset(_) | Origin::Peer(..));
    if member.is_none() && !is_reset && members.local.fetchers.contains(&id.connection) {
        members.local.attach_unnamed(key.clone(), id.connection);
    }
    if let Some(bounds) = bounds {
        let unproven = unproven_positions(deps, &key, &positions);
        let is_guarded = deps.ctx.meta.serves_kafka();
        if is_guarded || !unproven.is_empty() || bounds.first_in_line(id, &key).is_some() {
            let held = Held::Commit { cursor: token.clone(), guard: (!is_guarded).then_some(Ok(())) };
            bounds.hold(deps, (id, &key), unproven, held)?;
            if is_guarded {
                members.guard.check(deps.ctx, &key, Guarded::Commit(id));
            }
            return Ok(true);
        }
    }
    if (member.is_some() || is_reset) && !matches!(origin, Origin::Peer(..)) {
        let commit = Message::MemberCommit(MemberCommit { key, cursor: token.clone() });
        deps.ctx.call_leader(
            Target::Topic(topic),
            commit,
            Retry::IfNotExecuted,
            GroupsCall::Commit(id, topic),
        );
        return Ok(true);
    }
    let live = deps.ctx.meta.resolve(topic).map_err(|_| Error::Meta(MetadataError::NoSuchTopic))?;
    // Checked after forwarding, because the coordinator may assign ranges that this node has not seen.
    if member.is_some() && !live.vnode().are_at_range_boundaries(topic, &positions) {
        let is_behind = deps.ctx.raft.leads_from_behind(&deps.ctx.meta, topic);
        return Err(if is_behind { coordinator_is_behind } else { Error::InvalidCursor });
    }
    if let Some(identity) = &member {
        positions = members.coordinator.owned_positions(&key, identity, positions);
    }
    if positions.is_empty() || member.is_some() && reset_epoch < deps.ctx.meta.last_reset(&key) {
        return Ok(false);
    }
    let commit = new_commit(deps.ctx, &key, positions);
    if is_reset {
        deps.ctx.propose(&Command::ResetGroup(commit), GroupsProposal(id));
    } else {
        deps.ctx.proposals.commit_positions(
            &mut deps.ctx.rt,
            &deps.ctx.meta,
            id,
            vnode::Commit { reset_epoch, ..commit },
        );
    }
    if is_reset {
        members.coordinator.begin_reset(id, key);
    }
    Ok(true)
}

pub(super) fn new_commit(ctx: &Context, key: &GroupKey, positions: Vec<SpanPosition>) -> vnode::Commit {
    vnode::Commit::new(key.topic, Bytes::copy_from_slice(key.group.as_bytes()), positions, ctx.rt.wall)
}

fn refusal_to_error(refusal: Refusal) -> Error {
    match refusal {
        Refusal::InvalidCursor => Error::InvalidCursor,
        Refusal::NoSuchTopic => Error::Meta(MetadataError::NoSuchTopic),
        Refusal::TooManyGroups => Error::Meta(MetadataError::TooManyGroups),
        Refusal::ShareGroup => Error::Meta(MetadataError::WrongGroupKind),
        Refusal::Overloaded => Error::Overloaded,
        Refusal::Unavailable | Refusal::GroupActive => Error::Meta(MetadataError::Unavailable),
        Refusal::Migrating => Error::Meta(MetadataError::Migrating),
    }
}

fn error_to_reply(error: Error) -> CommitReply {
    CommitReply::Refused(match error {
        Error::InvalidCursor | Error::Meta(MetadataError::Refused) => Refusal::InvalidCursor,
        Error::Meta(MetadataError::NoSuchTopic) => Refusal::NoSuchTopic,
        Error::Meta(MetadataError::TooManyGroups) => Refusal::TooManyGroups,
        Error::Meta(MetadataError::Migrating) => Refusal::Migrating,
        Error::Meta(MetadataError::GroupHasCommits) => Refusal::GroupActive,
        Error::Meta(MetadataError::WrongGroupKind) => Refusal::ShareGroup,
        Error::Overloaded => Refusal::Overloaded,
        Error::Meta(MetadataError::Unavailable) | Error::NotOwner => Refusal::Unavailable,
        _ => return CommitReply::Unknown,
    })
}
