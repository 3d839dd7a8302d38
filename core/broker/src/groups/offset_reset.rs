//! Describes, creates, resets and deletes consumer groups on request.
//!
//! The coordinators of both protocols are first asked whether the group has members. A reset then goes through
//! the native one. `reset_guard` describes what keeps consumers from undoing a reset or a deletion.
//!
//! Invariants:
//! - Only a forced reset changes a group that has members, and nothing changes one with Kafka members,
//!   which cannot be made to seek.
//! - A deletion removes the group only as it was before the checks, so a late one cannot hit a successor.
//! - Each request gets exactly one reply.

use bytes::Bytes;
use metadata::vnode::{Command, GroupBasis, Live, Refusal};
use peer::Message;
use peer::message::group;
use peer::message::group::{GroupKey, MembersReply};
use types::collections::SortedMap;
use types::cursor::{Cursor, SpanPosition};
use types::{Generation, GroupName, TopicId};
use wire::request::ResetGroup;
use wire::response::{GroupInfo, MemberInfo};
use wire::{Payload, Reason};

use super::admission::check_group_names;
use super::bounds_check::Held;
use super::commit::{Error, Origin, new_commit};
use super::kafka::{add_members, query_kafka_group};
use super::lag::{Reported, ShareBasis, estimate_lag, reset_effect};
use super::members::positions_of;
use super::position_queries::Resume;
use super::skip::Task;
use super::{Deps, Groups};
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::leader_calls::{Retry, Target};
use crate::metadata::{Catalog, MetadataError};
use crate::native::positions;
use crate::read::Reader;
use crate::runtime::tags::groups::{GroupsCall, GroupsProposal, KafkaAnswer, KafkaQuery, LagRequester};
use crate::runtime::{CallError, CallResult, ProposalError, VnodeResult};
use crate::write::Writer;

/// An operation that needs information from the group's coordinator.
#[derive(Clone, Debug)]
pub(super) enum GroupOperation {
    /// Replaces the committed positions of the keys that `positions` cover.
    Reset {
        positions: Vec<SpanPosition>,
        dry_run: bool,
        mode: ResetMode,
    },
    Delete {
        basis: GroupBasis,
        dry_run: bool,
    },
    /// Reports the group's lag and commit rate.
    Lag {
        from_range: u64,
        page_size: usize,
    },
    Describe,
    /// Lists the next uncommitted records, or skips one.
    Next(Session, Task),
}

/// The state that a group must be in for its positions to be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResetMode {
    Missing,
    Idle,
    Existing,
}

impl ResetMode {
    /// The mode for a group that must exist.
    pub(super) fn of(request: &ResetGroup) -> Self {
        if request.force { Self::Existing } else { Self::Idle }
    }
}

impl Groups {
    /// Sets a group's positions. Replies once they are committed, or after the checks in a dry run.
    pub(super) fn reset_group(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: &ResetGroup,
        mode: ResetMode,
    ) -> Result<(), Reason> {
        let key = resolve_group(deps.ctx, request.topic.as_ref(), request.group.as_ref())?;
        let positions = reset_positions(deps.ctx, key.topic, request)?;
        self.commits.admit_group(deps.ctx, &session.user, &key)?;
        let reset = GroupOperation::Reset { positions: positions.clone(), dry_run: request.dry_run, mode };
        self.commits.bounds.hold(deps, (id, &key), positions, Held::Reset(reset)).map_err(Error::reason)
    }

    /// Sets a group's position in one partition. It proposes no other position, so it cannot undo a concurrent
    /// commit, or give an offset to a partition that Kafka consumers leave to `auto.offset.reset`.
    pub(super) fn reset_partition(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: &ResetGroup,
        partition: u32,
        offset: Option<u64>,
    ) -> Result<(), Reason> {
        let key = resolve_group(deps.ctx, request.topic.as_ref(), request.group.as_ref())?;
        let topic = deps.ctx.meta.resolve(key.topic).map_err(|_| Reason::Unavailable)?;
        let chain = topic.chain(partition).filter(|_| topic.is_fixed()).ok_or(Reason::NoSuchPartition)?;
        let has_other_target = request.cursor.is_some() || request.source_group.is_some();
        let positions = match offset.map(|offset| chain.position_at(offset)) {
            Some(at) if has_other_target || !at.next.is_bounded() => return Err(Reason::InvalidCursor),
            Some(at) if at.next < topic.start_of(at.range) => return Err(Reason::RecordExpired),
            Some(at) => vec![at],
            None => {
                let all = reset_positions(deps.ctx, key.topic, request)?;
                positions::resolve_in(topic, &all, &[], &[chain.span()])
            }
        };
        self.commits.admit_group(deps.ctx, &session.user, &key)?;
        let mode = ResetMode::of(request);
        let reset = GroupOperation::Reset { positions: positions.clone(), dry_run: request.dry_run, mode };
        self.commits.bounds.hold(deps, (id, &key), positions, Held::Reset(reset)).map_err(Error::reason)
    }

    /// Goes on with a reset whose positions are within their ranges.
    pub(super) fn continue_reset(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        key: GroupKey,
        reset: GroupOperation,
    ) {
        match reset {
            GroupOperation::Reset { mode: ResetMode::Missing, .. }
            | GroupOperation::Reset { mode: ResetMode::Existing, dry_run: true, .. } => {
                self.start_group_operation(deps, id, key, reset)
            }
            _ => self.probe_readers(deps, id, key, reset),
        }
    }

    /// Deletes a group that has no consumers. Replies once that is committed, or after the checks in a dry run.
    pub(super) fn delete_group(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        (topic, group): (Option<&Bytes>, Option<&Bytes>),
        checked: Option<GroupBasis>,
        dry_run: bool,
    ) {
        let key = match resolve_group(deps.ctx, topic, group) {
            Ok(key) => key,
            Err(reason) => return deps.ctx.reply(id, Err(reason)),
        };
        let basis = checked.unwrap_or_else(|| basis_of(deps.ctx, &key));
        self.probe_readers(deps, id, key, GroupOperation::Delete { basis, dry_run });
    }

    /// Gets the commit rate from the coordinator, then measures the group's lag and replies.
    pub(crate) fn query_group_lag(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        key: GroupKey,
        from_range: u64,
        page_size: usize,
    ) {
        self.start_report(deps, id, key, GroupOperation::Lag { from_range, page_size });
    }

    /// Replies with a group's members and lag.
    pub(crate) fn describe_group(&mut self, deps: &mut Deps<'_>, id: RequestId, key: GroupKey) {
        self.start_report(deps, id, key, GroupOperation::Describe);
    }

    pub(super) fn start_report(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        key: GroupKey,
        operation: GroupOperation,
    ) {
        if deps.ctx.meta.holds_positions(key.topic) {
            return self.start_group_operation(deps, id, key, operation);
        }
        self.members.proxy.positions.wait(deps.ctx, &key, id, Resume::Operation(key.clone(), operation));
        self.settle(deps);
    }

    pub(super) fn start_group_operation(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        key: GroupKey,
        operation: GroupOperation,
    ) {
        let needs_kafka_members =
            deps.ctx.meta.serves_kafka() && !matches!(operation, GroupOperation::Lag { .. });
        self.operations.insert(id, (key.clone(), operation, Ok(None)));
        match needs_kafka_members {
            true => query_kafka_group(deps.ctx, key, KafkaQuery::Operation(id)),
            false => self.ask_native_coordinator(deps.ctx, id, Ok(None)),
        }
    }

    pub(super) fn ask_native_coordinator(&mut self, ctx: &mut Context, id: RequestId, answer: KafkaAnswer) {
        let (key, _, kafka) = self.operations.get_mut(&id).expect("an operation outlasts its calls");
        *kafka = answer;
        ctx.call_leader(
            Target::Topic(key.topic),
            Message::Members(key.clone()),
            Retry::Idempotent,
            GroupsCall::Members(id),
        );
    }

    /// Runs the operation if the group is in the state that it requires.
    pub(super) fn run_group_operation(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        result: CallResult,
    ) -> Result<(), Reason> {
        let (key, operation, kafka) = self.operations.remove(&id).expect("a call has one outcome");
        let (generation, members, commit_rate, profiles, delayed) = match result {
            Ok((
                _,
                Message::MembersReply(MembersReply::Members {
                    generation,
                    members,
                    commit_rate,
                    profiles,
                    delayed,
                }),
            )) => (generation, members, commit_rate, profiles, delayed),
            // A lag query can do without the coordinator.
            _ if matches!(operation, GroupOperation::Lag { .. }) => Default::default(),
            Ok(_) | Err(CallError::Unknown) => return Err(Reason::Unavailable),
            Err(_) => return Err(Reason::NotOwner),
        };
        let topic = deps.ctx.meta.resolve(key.topic).map_err(|_| Reason::Unavailable)?;
        let committed = deps.ctx.positions.committed(&deps.ctx.meta, &key).ok_or(Reason::Unavailable)?;
        let exists = !members.is_empty() || !committed.is_empty();
        let creates = matches!(operation, GroupOperation::Reset { mode: ResetMode::Missing, .. });
        // An outage of the other coordinator's vnode must not hide a group that is known to exist, or stop new ones.
        let is_share = deps.ctx.positions.is_share_group(&deps.ctx.meta, &key);
        let is_optional = creates
            || is_share && matches!(operation, GroupOperation::Next(..))
            || exists
                && matches!(operation, GroupOperation::Describe | GroupOperation::Next(_, Task::List { .. }));
        let kafka = if is_optional { kafka.unwrap_or_default() } else { kafka? };
        let kafka = kafka.filter(|group| !group.members.is_empty());
        let exists = exists || kafka.is_some();
        match operation {
            // Before the other refusals, whose advice would not help. A dry run must fail too.
            GroupOperation::Reset { .. } if is_share => {
                return Err(Reason::WrongGroupKind);
            }
            // Its members keep no position, so they may go on running.
            GroupOperation::Next(session, task) if is_share => {
                self.skips.start(deps, id, session, key, task)?
            }
            GroupOperation::Lag { from_range, page_size } => {
                let requester = LagRequester::Client { id, from_range, page_size };
                let reported = Reported { commit_rate, delayed };
                self.lags.measure_lag(deps, &self.members.coordinator, key, requester, Some(reported))?;
            }
            _ if creates && exists => return Err(Reason::AlreadyExists),
            _ if !creates && !exists => return Err(Reason::NoSuchGroup),
            GroupOperation::Delete { .. } | GroupOperation::Reset { mode: ResetMode::Idle, .. }
                if !members.is_empty() =>
            {
                return Err(Reason::GroupActive);
            }
            GroupOperation::Delete { .. }
            | GroupOperation::Reset { .. }
            | GroupOperation::Next(_, Task::Skip { .. })
                if kafka.is_some() =>
            {
                return Err(Reason::GroupActive);
            }
            GroupOperation::Next(session, task) => {
                if matches!(task, Task::Skip { .. }) {
                    self.commits.admit_group(deps.ctx, &session.user, &key)?;
                }
                self.skips.start(deps, id, session, key, task)?;
            }
            GroupOperation::Describe => {
                let mut info = info(deps.ctx, deps.writer, deps.reader, topic, &key, (generation, members));
                info.lag = info.lag.saturating_sub(delayed.values().copied().fold(0, u64::saturating_add));
                info.clients = profiles.iter().map(super::profile::describe).collect();
                kafka.into_iter().for_each(|group| add_members(&mut info, *group));
                deps.ctx.reply(id, Reply::Ok(Payload::Group(info)));
            }
            GroupOperation::Delete { basis, dry_run: true } => {
                deps.ctx.reply(id, Reply::GroupChecked(Box::new(basis)))
            }
            GroupOperation::Delete { basis, dry_run: false } => propose_deletion(deps.ctx, id, key, basis)?,
            GroupOperation::Reset { positions, dry_run, .. } => {
                let before = positions_of(deps.ctx, &key);
                let after = positions::resolve_in(topic, &positions, before, &[topic.full_span()]);
                let [lag_before, lag_after] = [before, after.as_slice()]
                    .map(|at| estimate_lag(deps.ctx, deps.writer, deps.reader, topic, at, None).0);
                let effect = Some(reset_effect(deps.ctx, deps.writer, deps.reader, topic, before, &after));
                let outcome = Payload::GroupReset { lag_before, lag_after, effect };
                let origin = (id, Origin::Reset(Box::new(outcome.clone())));
                if dry_run {
                    deps.ctx.reply(id, Reply::Ok(outcome));
                } else if creates {
                    self.commits.create(deps.ctx, origin, &key, positions);
                } else {
                    let cursor = Cursor::new(key.topic, positions).encode();
                    self.commits.submit(deps, &mut self.members, origin, key, Some(&cursor));
                }
            }
        }
        Ok(())
    }

    /// Describes a group that this node coordinates.
    #[cfg(test)]
    pub(crate) fn group_info(
        &self,
        ctx: &Context,
        writer: &Writer,
        reader: &Reader,
        key: &GroupKey,
    ) -> GroupInfo {
        let topic = ctx.meta.resolve(key.topic).expect("the test has created the topic");
        info(ctx, writer, reader, topic, key, self.members.coordinator.describe(ctx.rt.now, key))
    }

    /// The answer to a query for the group's members and commit rate.
    pub(super) fn members_reply(&mut self, ctx: &Context, key: &GroupKey) -> MembersReply {
        if let Err(hint) = self.members.accept_call(ctx, key) {
            return MembersReply::NotCoordinator { hint };
        }
        let (generation, members) = self.members.coordinator.describe(ctx.rt.now, key);
        let profiles = self.members.coordinator.profiles(key);
        let commit_rate = self.lags.commit_rate_of(key);
        MembersReply::Members {
            generation,
            members,
            commit_rate,
            profiles,
            delayed: ctx.positions.delayed(key),
        }
    }
}

fn basis_of(ctx: &Context, key: &GroupKey) -> GroupBasis {
    GroupBasis {
        last_reset: ctx.meta.last_reset(key),
        committed_at: ctx.positions.committed_at(&ctx.meta, key),
        positions: positions_of(ctx, key).to_vec(),
    }
}

fn propose_deletion(
    ctx: &mut Context,
    id: RequestId,
    key: GroupKey,
    basis: GroupBasis,
) -> Result<(), Reason> {
    let command = if ctx.meta.has_group_commands(key.topic) {
        Command::DeleteGroup { topic: key.topic, group: key.group, basis }
    } else if basis == basis_of(ctx, &key) {
        // The vnode cannot repeat this check before machine version 6.
        Command::ResetGroup(new_commit(ctx, &key, Vec::new()))
    } else {
        return Err(Reason::Unavailable);
    };
    ctx.propose(&command, GroupsProposal(id));
    Ok(())
}

/// Answers a request to delete a group.
pub(super) fn on_group_deleted(ctx: &mut Context, id: RequestId, result: VnodeResult) {
    let reply = match result {
        Ok(_) => Reply::DONE,
        // A client that still waits can ask again, which checks the group as it is now.
        Err(ProposalError::Refused(Refusal::GroupNotIdle)) => Reply::Failed(Reason::Unavailable),
        Err(error) => Reply::Failed(match error.into() {
            MetadataError::NoSuchTopic => Reason::NoSuchTopic,
            MetadataError::Migrating => Reason::Migrating,
            MetadataError::Unavailable => Reason::Unavailable,
            MetadataError::Unknown => Reason::Timeout,
            MetadataError::Refused => Reason::NoSuchGroup,
            _ => Reason::InternalError,
        }),
    };
    ctx.reply(id, reply);
}

pub(super) fn resolve_group(
    ctx: &mut Context,
    topic: Option<&Bytes>,
    group: Option<&Bytes>,
) -> Result<GroupKey, Reason> {
    let name = topic.cloned().unwrap_or_default();
    let group = check_group_names(ctx, &name, group.ok_or(Reason::InvalidGroup)?, None)?;
    let topic = topic.and_then(|name| ctx.meta.topic(name)).ok_or(Reason::NoSuchTopic)?;
    Ok(GroupKey { topic, group })
}

/// The positions of the request's cursor or source group, for the whole topic.
fn reset_positions(ctx: &Context, topic: TopicId, request: &ResetGroup) -> Result<Vec<SpanPosition>, Reason> {
    match (&request.cursor, &request.source_group) {
        (Some(cursor), None) => reset_positions_from_cursor(&ctx.meta, topic, cursor),
        (None, Some(like)) => reset_positions_from_group(ctx, topic, like),
        (Some(_), Some(_)) | (None, None) => Err(Reason::InvalidCursor),
    }
}

/// Decodes a cursor, which must cover the whole topic and belong to no member.
fn reset_positions_from_cursor(
    meta: &Catalog,
    topic: TopicId,
    token: &Bytes,
) -> Result<Vec<SpanPosition>, Reason> {
    let cursor = meta.decode_cursor(token).map_err(|_| Reason::InvalidCursor)?;
    let row = meta.resolve(topic).map_err(|_| Reason::Unavailable)?;
    let covered: u64 = cursor.positions.iter().map(|position| position.span.size()).sum();
    // A cursor of a fixed topic lacks the partitions that were added after it.
    let is_whole = (row.has_partition_slots() || covered == row.keyspace.size())
        && cursor.positions.last().is_some_and(|last| last.span.end() == covered);
    let is_valid = cursor.topic == topic && cursor.member.is_none() && is_whole;
    if is_valid && meta.could_issue_positions(topic, &cursor.positions) {
        Ok(positions::complete(row, &cursor.positions))
    } else {
        Err(Reason::InvalidCursor)
    }
}

/// Another group's positions according to the local metadata. Spans that it never committed start at the
/// beginning.
fn reset_positions_from_group(
    ctx: &Context,
    topic: TopicId,
    source: &Bytes,
) -> Result<Vec<SpanPosition>, Reason> {
    let source = GroupName::new(source).map_err(|_| Reason::InvalidGroup)?;
    let live = ctx.meta.resolve(topic).map_err(|_| Reason::Unavailable)?;
    let committed =
        ctx.positions.committed(&ctx.meta, &GroupKey { topic, group: source }).ok_or(Reason::Unavailable)?;
    if committed.is_empty() {
        return Err(Reason::NoSuchGroup);
    }
    let positions = positions::complete(live, committed);
    if positions.len() > types::limits::CURSOR_POSITIONS_MAX {
        Err(Reason::InvalidCursor)
    } else {
        Ok(positions)
    }
}

fn info(
    ctx: &Context,
    writer: &Writer,
    reader: &Reader,
    topic: Live<'_>,
    key: &GroupKey,
    (generation, members): (Generation, Vec<group::Member>),
) -> GroupInfo {
    let members = members.into_iter().map(|member| MemberInfo {
        name: Bytes::copy_from_slice(member.name.as_bytes()),
        ranges: member.ranges,
        idle_ms: member.idle_ms,
    });
    let share = ShareBasis::of(ctx, key, SortedMap::new());
    let (lag, lag_exact) = estimate_lag(ctx, writer, reader, topic, positions_of(ctx, key), share.as_ref());
    GroupInfo { generation: generation.0, members: members.collect(), lag, lag_exact, clients: Vec::new() }
}
