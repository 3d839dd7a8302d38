//! A consumer group's fetches: resolves a member's assignment, hands it to the reader, and checks it again at
//! each of the read's checkpoints.

use peer::message::group::GroupKey;
use types::{Instant, TopicId};
use wire::Reason;

use super::Deps;
use super::admission::authorize_consumer;
use super::members::{MemberAssignment, Members, resolve_membership};
use super::position_queries::Resume;
use super::remote_members::Waiter;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::request::{Fetch, Membership};
use crate::api::session::Session;
use crate::auth;
use crate::probe::probe;
use crate::read::fetch::{detach, named_group, named_member, starts_at_committed, takes_notices};
use crate::read::report::Checkpoint;
use crate::read::state::{MemberFetch, Read, ReadPurpose};

pub(super) fn group_fetch(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    session: &Session,
    request: Fetch,
) -> Result<(), Reason> {
    let name = request.topic.clone().unwrap_or_default();
    authorize_consumer(deps.ctx, session, &name, request.group.as_deref(), request.member.as_deref())?;
    if !members.slots.admit_member(session, &request, &deps.ctx.rt) {
        return Err(Reason::Overloaded);
    }
    let deadline = deps.reader.register_fetch(deps.ctx, id, session, &request);
    start_group_fetch(deps, members, id, request, deadline);
    Ok(())
}

/// Starts or restarts a fetch. A member reads its assignment from the group's committed positions.
pub(super) fn start_group_fetch(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    request: Fetch,
    deadline: Instant,
) {
    resume_group_fetch(deps, members, id, request, deadline, None);
}

/// `fetched` is the topic on which the group's positions have just been fetched for this request.
pub(super) fn resume_group_fetch(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    request: Fetch,
    deadline: Instant,
    fetched: Option<TopicId>,
) {
    let topic = request.topic.as_ref().and_then(|name| deps.ctx.meta.topic_entry(name));
    let remote =
        topic.as_ref().map(|(_, topic)| *topic).filter(|topic| !deps.ctx.meta.holds_positions(*topic));
    let is_fetched = remote.is_some() && remote == fetched;
    let missing = remote.filter(|_| !is_fetched);
    let resume = || Resume::Fetch(Box::new(detach(&request)), deadline);
    if let Some(topic) = missing.filter(|_| starts_at_committed(&request))
        && let Some(group) = named_group(&request)
    {
        return members.proxy.positions.wait(deps.ctx, &GroupKey { topic, group }, id, resume());
    }
    let member = named_member(&request).filter(|_| !deps.reader.is_revoked(id));
    let Some(((name, topic), (group, member))) = topic.zip(member) else {
        return deps.reader.start_fetch(deps.ctx, deps.writer, id, request, deadline, is_fetched);
    };
    let key = GroupKey { topic, group };
    if is_fetched && !members.has_member(&key, &member) {
        // The member left meanwhile, and must not rejoin.
        return deps.ctx.reply(id, Err(Reason::NotOwner));
    }
    members.local.attach(&key, &member, id.connection);
    match members.join_or_refresh_member(deps.ctx, &key, &member) {
        Err(reason) => deps.ctx.reply(id, Err(reason)),
        Ok(false) => {
            let waiter = Waiter::Fetch(Box::new(detach(&request)), deadline);
            members.proxy.await_assignment(deps.ctx, id, (&key, &member), waiter);
        }
        Ok(true) if missing.is_some() => members.proxy.positions.wait(deps.ctx, &key, id, resume()),
        Ok(true) => {
            let MemberAssignment { cursor, spans, .. } = members.member_assignment(deps.ctx, &key, &member);
            let saved = deps.ctx.meta.committed_positions(&key).expect("held or just fetched").to_vec();
            let positions = deps.reader.start_positions(deps.ctx, topic, &request, &saved, &spans);
            let reset_epoch = deps.ctx.meta.committed_epoch(&key);
            let member = Some(Box::new(MemberFetch { key, cursor, request: detach(&request) }));
            let mut read =
                deps.reader.new_fetch(deps.ctx, (name, topic), &request, positions, deadline, member);
            read.reset_epoch = reset_epoch;
            deps.reader.continue_read(deps.ctx, deps.writer, id, read);
        }
    }
}

/// Lets a member's read go on, unless its ranges may belong to another member by now.
pub(super) fn on_checkpoint(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    read: Read,
    checkpoint: Checkpoint,
) {
    let ReadPurpose::Fetch { deadline, since, member: Some(fetch) } = &read.purpose else {
        unreachable!("only a member's fetch stops at checkpoints")
    };
    let (key, member) = (&fetch.key, &fetch.cursor.member);
    let is_woken = matches!(checkpoint, Checkpoint::Woken(_));
    if is_woken {
        members.end_member_wait(deps.ctx, key, member);
    }
    let has_left = !members.has_member(key, member);
    let is_reassigned = members.generation_of(key, member) != fetch.cursor.generation;
    match checkpoint {
        // The next fetch gets the new assignment.
        Checkpoint::Admitted(_) if has_left || is_reassigned => {
            return deps.reader.reply_to_fetch(deps.ctx, id, read);
        }
        // A restart would make the member rejoin.
        Checkpoint::Wait(_) | Checkpoint::EndConfirmed if has_left => {
            return deps.reader.reply_to_fetch(deps.ctx, id, read);
        }
        Checkpoint::Reply if (has_left || !is_reassigned) && !deps.reader.is_revoked(id) => {
            members.record_member_delivery(deps.ctx, key, member, read.positions());
        }
        _ if is_reassigned => {
            if is_woken && takes_notices(&fetch.request) && deps.ctx.meta.has_tombstone(key.topic) {
                return deps.ctx.reply(id, Err(Reason::NoSuchTopic));
            }
            probe!("groups: a fetch drops its records after a rebalance", !read.is_empty());
            return start_group_fetch(deps, members, id, fetch.request.clone(), *deadline);
        }
        Checkpoint::Wait(_) if deps.reader.has_poll_capacity() => {
            members.begin_member_wait(key, member, *since)
        }
        _ => {}
    }
    deps.reader.proceed(deps.ctx, deps.writer, id, read, checkpoint);
}

/// Handles a leave request. Always succeeds if the session may use the topic and the group.
pub(super) fn leave_group(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    session: &Session,
    request: &Membership,
) -> Result<(), Reason> {
    let name = request.topic.as_deref().unwrap_or_default();
    if !auth::can_consume(deps.ctx, session, name, request.group.as_deref()) {
        return Err(Reason::PermissionDenied);
    }
    if let Some((key, member)) = resolve_membership(deps.ctx, request) {
        // Complete the member's long polls first, or they would make it rejoin.
        let is_own = |fetch: &MemberFetch| fetch.key == key && fetch.cursor.member == member;
        for (id, read) in deps.reader.take_member_polls(deps.ctx, name, is_own) {
            members.end_member_wait(deps.ctx, &key, &member);
            deps.reader.reply_to_fetch(deps.ctx, id, read);
        }
        if !members.coordinator.is_coordinator(deps.ctx, &key) {
            members.leave_remote_group(deps.ctx, id, &key, &member);
            return Ok(());
        }
        members.leave_unless_waiting(deps.ctx, &key, &member);
    }
    deps.ctx.reply(id, Reply::DONE);
    Ok(())
}
