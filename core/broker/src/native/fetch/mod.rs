//! The steps of a fetch: it starts, reads, long-polls, confirms the end and replies.
//!
//! `consume` and `groups` each own a [`Fetches`], and take its fetches from step to step. No step delivers
//! records or starts a long poll by itself, so `groups` checks a member's assignment right before either.

mod revocation;
mod start;

use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::cursor::CursorMember;
use types::{GroupName, Instant, MemberName, RangeSeq};
use wire::Reason;

use self::revocation::AuthorizedFetch;
use self::start::DeferredFetch;
use super::consume::{Deps, reason_of};
use super::cursor_read::CursorRead;
use crate::api::event::{ConnectionId, RequestId, requests_of};
use crate::api::reply::Reply;
use crate::api::request::Fetch;
use crate::deferred::Deferred;
use crate::probe::probe;
use crate::runtime::tags::read::{ReadOutcome, ReadTag};
use crate::runtime::tags::{Barrier, Scope};
use crate::skips::SkipTracker;

pub(crate) use start::{Start, detach, named_group, named_member, starts_at_committed, takes_notices};

/// One owner's fetches.
#[derive(Debug)]
pub(crate) struct Fetches {
    tag: fn(RequestId) -> ReadTag,
    /// The fetches whose tag the reader has.
    pending: SortedMap<RequestId, Pending>,
    deferred: Deferred<DeferredFetch>,
    /// What each connection's latest fetch was authorized for. A connection runs one fetch at a time.
    authorized: SortedMap<ConnectionId, AuthorizedFetch>,
    pub(crate) skips: SkipTracker,
}

#[derive(Debug)]
enum Pending {
    /// Waits for its topic to be created.
    NoTopic(Box<Start>),
    /// Waits for a read or an end check.
    Reading(Box<ActiveFetch>),
    /// Waits for new records.
    Polling(Box<ActiveFetch>),
}

/// A fetch that has its start positions.
#[derive(Debug)]
pub(crate) struct ActiveFetch {
    pub(crate) id: RequestId,
    pub(crate) read: CursorRead,
    /// When it arrived.
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
    /// Kept for a member, whose fetch restarts with a new assignment.
    pub(crate) request: Option<Fetch>,
}

/// What a fetch does next, unless its owner objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Replies with records or a gap.
    Deliver,
    /// Long-polls until this deadline.
    Wait(Instant),
}

/// The step at which a fetch goes on after its tag has come back.
#[derive(Debug)]
pub(crate) enum Resumed {
    Start(Box<Start>),
    Read(Box<ActiveFetch>),
}

/// A waiting fetch, for diagnostics.
#[derive(Debug)]
pub(crate) struct PollInfo {
    pub(crate) member: Option<MemberName>,
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
    pub(crate) unavailable: Vec<RangeSeq>,
    pub(crate) has_ranges: bool,
}

impl ActiveFetch {
    pub(crate) fn group(&self) -> Option<&GroupName> {
        self.read.group.as_ref()
    }

    /// The member that the fetch reads for, in the generation of its assignment.
    pub(crate) fn member(&self) -> Option<(GroupKey, CursorMember)> {
        let member = self.read.member.clone()?;
        Some((GroupKey { topic: self.read.topic, group: self.group()?.clone() }, member))
    }

    pub(crate) fn info(&self) -> PollInfo {
        PollInfo {
            member: self.read.member.as_ref().map(|it| it.member.clone()),
            since: self.since,
            deadline: self.read.caller.final_deadline().unwrap_or(self.deadline),
            unavailable: Vec::from_iter(SortedSet::from_iter(self.read.unavailable.iter().map(|it| it.0))),
            has_ranges: !self.read.positions().is_empty(),
        }
    }
}

impl Fetches {
    pub(crate) fn new(tag: fn(RequestId) -> ReadTag, barrier: fn(Scope) -> Barrier) -> Self {
        let (pending, authorized, skips) = Default::default();
        Self { tag, pending, deferred: Deferred::new(barrier), authorized, skips }
    }

    /// Collects records. Returns `None` if the fetch is pending, or has ended without any.
    pub(crate) fn read(
        &mut self,
        deps: &mut Deps<'_>,
        mut fetch: Box<ActiveFetch>,
    ) -> Option<(Box<ActiveFetch>, Next)> {
        if fetch.read.collect(deps, &mut self.skips).is_pending() {
            self.pending.insert(fetch.id, Pending::Reading(fetch));
        } else if self.is_revoked(fetch.id) {
            deps.ctx.reply(fetch.id, Err(Reason::PermissionDenied));
        } else if deps.ctx.have_permissions_expired() {
            deps.ctx.reply(fetch.id, Err(Reason::Unavailable));
        } else if fetch.read.has_news() {
            probe!(
                "read: a fetch finds records after its end barrier",
                fetch.read.caller.final_deadline().is_some()
            );
            return Some((fetch, Next::Deliver));
        } else if !deps.ctx.rt.is_serving() {
            // A suspended node cannot tell whether there is more data.
            deps.ctx.reply(fetch.id, Err(Reason::Unavailable));
        } else if let Some(deadline) = wait_deadline(deps, &fetch) {
            return Some((fetch, Next::Wait(deadline)));
        } else {
            self.finish_empty(deps, fetch);
        }
        None
    }

    /// Must directly follow the `read` that returned `next`.
    pub(crate) fn proceed(&mut self, deps: &mut Deps<'_>, mut fetch: Box<ActiveFetch>, next: Next) {
        let Next::Wait(deadline) = next else {
            self.authorized
                .entry(fetch.id.connection)
                .and_modify(|it| (it.filled_by, it.knows_stall) = (fetch.read.filled_by(), false));
            return self.reply(deps, *fetch);
        };
        fetch.read.wait(deps, Some(deadline));
        self.pending.insert(fetch.id, Pending::Polling(fetch));
    }

    /// Handles the return of a fetch's tag. Returns `None` if the fetch has ended, or is pending again.
    pub(crate) fn resume(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        outcome: ReadOutcome,
    ) -> Option<Resumed> {
        use ReadOutcome as O;
        match (self.pending.remove(&id)?, outcome) {
            (_, O::CutOff) => deps.ctx.reply(id, Err(Reason::Unavailable)),
            (_, O::Confirmed(Err(error))) => deps.ctx.reply(id, Err(reason_of(error))),
            (Pending::NoTopic(start), O::Woken(_)) => return Some(Resumed::Start(start)),
            (Pending::NoTopic(start), O::TimedOut) => self.reply_no_topic(deps.ctx, *start),
            (Pending::Reading(fetch), O::Readable | O::Admitted) => return Some(Resumed::Read(fetch)),
            (Pending::Reading(mut fetch), O::Confirmed(Ok(()))) => {
                fetch.read.caller.on_end_confirmed(deps.ctx.rt.now);
                fetch.read.rescan(None);
                return Some(Resumed::Read(fetch));
            }
            (Pending::Polling(mut fetch), O::Woken(wake)) => {
                fetch.read.rescan(deps.reader.woken_keys(wake));
                return Some(Resumed::Read(fetch));
            }
            (Pending::Polling(mut fetch), O::TimedOut) => {
                fetch.read.time_out_downloads(deps.ctx.rt.now);
                self.finish_empty(deps, fetch);
            }
            _ => unreachable!("fetch {id:?} does not wait for {outcome:?}"),
        }
        None
    }

    /// Ends a fetch that has no records and will not wait for new ones. It reports no end that is not confirmed.
    fn finish_empty(&mut self, deps: &mut Deps<'_>, fetch: Box<ActiveFetch>) {
        let read = &fetch.read;
        let is_stalled = read.failed() == Some(Reason::ObjectStoreUnavailable);
        self.authorized.entry(fetch.id.connection).and_modify(|it| it.knows_stall = is_stalled);
        // After a dispute, the barrier updates this node's metadata, and the final pass waits for the primary.
        let may_recover = read.caller.was_disputed && read.failed() == Some(Reason::Unavailable);
        let has_failed = read.failed().is_some() && !may_recover;
        if read.caller.final_deadline().is_some() || has_failed || read.hit_filter_limit() {
            return self.reply(deps, *fetch);
        }
        let ranges = read.positions().iter().map(|position| position.range);
        deps.reader.confirm_end(deps.ctx, read.topic, ranges, read.caller.ticket, read.caller.tag);
        self.pending.insert(fetch.id, Pending::Reading(fetch));
    }

    /// Ends a fetch with what it has collected.
    pub(crate) fn reply(&self, deps: &mut Deps<'_>, ActiveFetch { id, read, .. }: ActiveFetch) {
        let Deps { ctx, reader, .. } = deps;
        reader.cancel(ctx, read.caller.tag);
        if self.is_revoked(id) {
            return ctx.reply(id, Err(Reason::PermissionDenied));
        }
        // A deletion must not pass for the end, or for a missing record. The retry confirms it with a barrier.
        let is_deleted = || ctx.meta.resolve(read.topic).is_err();
        if read.is_empty() && read.reports_deletion && is_deleted() {
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        if let Some(error) = read.error_if_empty().filter(|_| read.is_empty()) {
            return ctx.reply(id, Err(error));
        }
        // The end of a deleted topic must not pass for the end of its successor.
        if read.is_empty() && ctx.meta.topic(&read.name).is_some_and(|topic| topic != read.topic) {
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        let reply = match read.into_fetched() {
            Some((fetched, _)) => Reply::Fetched(fetched),
            None => Reply::Failed(Reason::InternalError),
        };
        ctx.reply(id, reply);
    }

    /// The fetch, if it waits for new records.
    pub(crate) fn poll(&self, id: RequestId) -> Option<&ActiveFetch> {
        if let Pending::Polling(fetch) = self.pending.get(&id)? { Some(fetch) } else { None }
    }

    /// Cancels a pending fetch, and returns it if it was waiting for new records.
    pub(crate) fn cancel(&mut self, deps: &mut Deps<'_>, id: RequestId) -> Option<ActiveFetch> {
        deps.reader.cancel(deps.ctx, (self.tag)(id));
        if let Pending::Polling(fetch) = self.pending.remove(&id)? { Some(*fetch) } else { None }
    }

    /// Drops a closed connection's fetches, and returns those that were waiting for new records.
    pub(crate) fn forget(&mut self, deps: &mut Deps<'_>, connection: ConnectionId) -> Vec<ActiveFetch> {
        self.authorized.remove(&connection);
        self.deferred.forget(connection);
        let ids: Vec<_> = self.pending.range(requests_of(connection)).map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.cancel(deps, id)).collect()
    }
}

/// Until when a fetch that has found nothing waits, if it does.
fn wait_deadline(deps: &Deps<'_>, ActiveFetch { read, deadline, .. }: &ActiveFetch) -> Option<Instant> {
    deps.ctx.meta.resolve(read.topic).ok()?;
    let deadline = match (read.caller.final_deadline(), read.failed()) {
        (_, Some(Reason::Unavailable)) if read.download_deadline().is_some() => read.download_deadline()?,
        // An unreachable replica may come back before the deadline.
        (None, None | Some(Reason::Unavailable)) if !read.hit_filter_limit() => *deadline,
        (Some(deadline), Some(Reason::Unavailable)) => {
            probe!("read: a confirmed fetch waits for an unavailable range", deadline > deps.ctx.rt.now);
            deadline
        }
        _ => return None,
    };
    (deadline > deps.ctx.rt.now && deps.reader.can_wait()).then_some(deadline)
}
