//! A consumer group's fetches: resolves a member's assignment, and checks it again whenever the fetch resumes,
//! waits or replies. The check and the reply are one call, so no rebalance can come between them.

use peer::message::group::GroupKey;
use types::cursor::CursorMember;
use types::{Instant, MemberName, TopicId};
use wire::Reason;

use super::Deps;
use super::admission::check_group_names;
use super::members::{MemberAssignment, Members, resolve_membership};
use super::position_queries::Resume;
use super::remote_members::Waiter;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::request::{Fetch, Membership};
use crate::api::session::Session;
use crate::context::Context;
use crate::native::fetch::{
    ActiveFetch, Next, Resumed, Start, detach, named_group, named_member, starts_at_committed, takes_notices,
};
use crate::probe::probe;
use crate::read::Reader;
use crate::runtime::tags::Scope;
use crate::runtime::tags::read::{GroupsRead, ReadOutcome, ReadTag};

pub(super) fn group_fetch(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    session: &Session,
    request: Fetch,
) -> Result<(), Reason> {
    let name = request.topic.clone().unwrap_or_default();
    check_group_names(
        deps.ctx,
        &name,
        request.group.as_deref().ok_or(Reason::InvalidGroup)?,
        request.member.as_deref(),
    )?;
    if !members.slots.admit_member(session, &request, &deps.ctx.rt) {
        return Err(Reason::Overloaded);
    }
    let deadline = members.fetches.register(deps.ctx, id, session, &request);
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
    resume_group_fetch(deps, members, Start { id, request, deadline, is_fresh: false }, None);
}

/// `fetched` is the topic on which the group's positions have just been fetched for this request.
pub(super) fn resume_group_fetch(
    deps: &mut Deps<'_>,
    members: &mut Members,
    start: Start,
    fetched: Option<TopicId>,
) {
    let Start { id, ref request, deadline, is_fresh } = start;
    let topic = request.topic.as_ref().and_then(|name| deps.ctx.meta.topic_entry(name));
    let remote =
        topic.as_ref().map(|(_, topic)| *topic).filter(|topic| !deps.ctx.meta.holds_positions(*topic));
    let is_fetched = remote.is_some() && remote == fetched;
    let missing = remote.filter(|_| !is_fetched);
    let resume = || Resume::Fetch(Box::new(detach(request)), deadline);
    if let Some(topic) = missing.filter(|_| starts_at_committed(request))
        && let Some(group) = named_group(request)
    {
        return members.proxy.positions.wait(deps.ctx, &GroupKey { topic, group }, id, resume());
    }
    if let Some((_, topic)) = topic.as_ref().filter(|_| missing.is_none())
        && let Some(group) = named_group(request)
        && deps.ctx.positions.is_share_group(&deps.ctx.meta, &GroupKey { topic: *topic, group })
    {
        return deps.ctx.reply(id, Err(Reason::WrongGroupKind));
    }
    let member = named_member(request).filter(|_| !members.fetches.is_revoked(id));
    let Some(((name, topic), (group, member))) = topic.zip(member) else {
        let start = Start { is_fresh: is_fresh || is_fetched, ..start };
        let Some(fetch) = members.fetches.start(deps, start) else { return };
        if let Some(group) = fetch.group().cloned() {
            members.local.attach_unnamed(GroupKey { topic: fetch.read.topic, group }, id.connection);
        }
        return run(deps, members, fetch);
    };
    let key = GroupKey { topic, group };
    if is_fetched && !members.has_member(&key, &member) {
        // The member left meanwhile, and must not rejoin.
        return deps.ctx.reply(id, Err(Reason::NotOwner));
    }
    members.local.attach(&key, &member, id.connection);
    let names = [request.topic.as_deref().unwrap_or_default(), key.group.as_bytes(), member.as_bytes()];
    if let Some(client) =
        members.slots.session_of(names).map(|it| super::profile::new(it, None, deps.ctx.rt.now))
    {
        members.introduce(&key, &member, &client);
    }
    match members.join_or_refresh_member(deps.ctx, &key, &member) {
        Err(reason) => deps.ctx.reply(id, Err(reason)),
        Ok(false) => {
            let waiter = Waiter::Fetch(Box::new(detach(request)), deadline);
            members.proxy.await_assignment(deps.ctx, id, (&key, &member), waiter);
        }
        Ok(true) if missing.is_some() => members.proxy.positions.wait(deps.ctx, &key, id, resume()),
        Ok(true) => {
            let MemberAssignment { cursor, spans, .. } =
                members.member_assignment(&deps.ctx.meta, &key, &member);
            let Some(saved) = deps.ctx.positions.committed(&deps.ctx.meta, &key).map(<[_]>::to_vec) else {
                return deps.ctx.reply(id, Err(Reason::Unavailable));
            };
            let saved = (&saved[..], deps.ctx.positions.committed_epoch(&deps.ctx.meta, &key));
            if let Some(mut fetch) = members.fetches.start_at(deps, &start, (name, topic), saved, &spans) {
                (fetch.read.member, fetch.request) = (Some(cursor), Some(detach(request)));
                run(deps, members, fetch);
            }
        }
    }
}

/// Whether the assignment that a fetch reads still holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Holds,
    /// Its ranges may belong to another member by now.
    Reassigned,
    /// The member has left, and a restart would make it rejoin.
    Left,
}

fn claim(members: &Members, key: &GroupKey, CursorMember { member, generation }: &CursorMember) -> Claim {
    match members.has_member(key, member) {
        false => Claim::Left,
        true if members.generation_of(key, member) != *generation => Claim::Reassigned,
        true => Claim::Holds,
    }
}

/// Reads, and then replies or waits.
fn run(deps: &mut Deps<'_>, members: &mut Members, fetch: Box<ActiveFetch>) {
    let Some((fetch, next)) = members.fetches.read(deps, fetch) else { return };
    if let Some((key, cursor)) = fetch.member() {
        match (claim(members, &key, &cursor), next) {
            (Claim::Reassigned, _) => return restart(deps, members, *fetch),
            (Claim::Left, Next::Wait(_)) => return members.fetches.reply(deps, *fetch),
            (_, Next::Wait(_)) => members.begin_member_wait(&key, &cursor.member, fetch.since),
            (_, Next::Deliver) => {
                members.record_member_delivery(deps.ctx, &key, &cursor.member, fetch.read.positions());
            }
        }
    }
    members.fetches.proceed(deps, fetch, next);
}

fn restart(deps: &mut Deps<'_>, members: &mut Members, fetch: ActiveFetch) {
    let ActiveFetch { id, read, deadline, request, .. } = fetch;
    probe!("groups: a fetch drops its records after a rebalance", !read.is_empty());
    drop(read);
    start_group_fetch(deps, members, id, request.expect("a member's fetch keeps its request"), deadline);
}

/// Continues a fetch whose tag has come back from the reader.
pub(super) fn on_read(deps: &mut Deps<'_>, members: &mut Members, id: RequestId, outcome: ReadOutcome) {
    if let Some((key, cursor)) = members.fetches.poll(id).and_then(ActiveFetch::member) {
        members.end_member_wait(deps.ctx, &key, &cursor.member);
    }
    let fetch = match members.fetches.resume(deps, id, outcome) {
        Some(Resumed::Read(fetch)) => fetch,
        Some(Resumed::Start(start)) => return resume_group_fetch(deps, members, *start, None),
        None => return,
    };
    match (fetch.member().map_or(Claim::Holds, |(key, cursor)| claim(members, &key, &cursor)), outcome) {
        (_, ReadOutcome::Woken(_)) => on_woken(deps, members, fetch),
        (Claim::Holds, _) | (_, ReadOutcome::Readable) => run(deps, members, fetch),
        // A restart would queue for memory again. The next fetch gets the new assignment.
        (Claim::Reassigned, ReadOutcome::Admitted) | (Claim::Left, _) => members.fetches.reply(deps, *fetch),
        (Claim::Reassigned, _) => restart(deps, members, *fetch),
    }
}

/// A member cannot leave while it waits. One that is gone was forgotten by its coordinator, and rejoins.
fn on_woken(deps: &mut Deps<'_>, members: &mut Members, fetch: Box<ActiveFetch>) {
    if fetch.member().is_none_or(|(key, it)| members.generation_of(&key, &it.member) == it.generation) {
        run(deps, members, fetch);
    } else if fetch.request.as_ref().is_some_and(takes_notices) && deps.ctx.meta.is_gone(fetch.read.topic) {
        deps.ctx.reply(fetch.id, Err(Reason::NoSuchTopic));
    } else {
        restart(deps, members, *fetch);
    }
}

pub(super) fn on_barrier(deps: &mut Deps<'_>, members: &mut Members, scope: Scope, confirmed: bool) {
    for start in members.fetches.on_barrier(deps.ctx, scope, confirmed) {
        resume_group_fetch(deps, members, start, None);
    }
}

/// Makes the long polls of a group's members pick up their new assignments.
pub(super) fn reassign_polls(deps: &mut Deps<'_>, members: &mut Members, name: &[u8], key: &GroupKey) {
    for mut fetch in take_polls(deps, members, name, key, |_| true) {
        fetch.read.rescan(None);
        on_woken(deps, members, Box::new(fetch));
    }
}

/// A group's fetches that wait for new records in the topic called `name`.
pub(super) fn polls_of<'a>(
    reader: &Reader,
    members: &'a Members,
    name: &[u8],
    key: &GroupKey,
) -> Vec<&'a ActiveFetch> {
    let polls = reader.waiting_on(name).into_iter().filter_map(|tag| match tag {
        ReadTag::Groups(GroupsRead::Fetch(id)) => members.fetches.poll(id),
        _ => None,
    });
    polls.filter(|fetch| fetch.read.topic == key.topic && fetch.group() == Some(&key.group)).collect()
}

/// Ends the long polls of the matching members. The caller resumes or answers them.
fn take_polls(
    deps: &mut Deps<'_>,
    members: &mut Members,
    name: &[u8],
    key: &GroupKey,
    matches: impl Fn(&MemberName) -> bool,
) -> Vec<ActiveFetch> {
    let mut polls = polls_of(deps.reader, members, name, key);
    polls.retain(|fetch| fetch.read.member.as_ref().is_some_and(|it| matches(&it.member)));
    let ids: Vec<_> = polls.iter().map(|fetch| fetch.id).collect();
    let polls: Vec<_> = ids.into_iter().filter_map(|id| members.fetches.cancel(deps, id)).collect();
    end_waits(deps.ctx, members, &polls);
    polls
}

/// Completes the long polls of a member that is leaving, which would otherwise make it rejoin.
pub(super) fn answer_polls(
    deps: &mut Deps<'_>,
    members: &mut Members,
    name: &[u8],
    key: &GroupKey,
    member: &MemberName,
) {
    for fetch in take_polls(deps, members, name, key, |it| it == member) {
        members.fetches.reply(deps, fetch);
    }
}

/// Must follow the cancellation of long polls, or their members would never expire.
pub(super) fn end_waits(ctx: &Context, members: &mut Members, polls: &[ActiveFetch]) {
    for (key, cursor) in polls.iter().filter_map(ActiveFetch::member) {
        members.end_member_wait(ctx, &key, &cursor.member);
    }
}

/// Handles a leave request. Always succeeds.
pub(super) fn leave_group(
    deps: &mut Deps<'_>,
    members: &mut Members,
    id: RequestId,
    request: &Membership,
) -> Result<(), Reason> {
    let name = request.topic.as_deref().unwrap_or_default();
    if let Some((key, member)) = resolve_membership(&deps.ctx.meta, request) {
        answer_polls(deps, members, name, &key, &member);
        members.leave(deps.ctx, id, &key, &member);
        return Ok(());
    }
    deps.ctx.reply(id, Reply::DONE);
    Ok(())
}
