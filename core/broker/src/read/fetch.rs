//! Handles fetch requests: resolves the start position, long-polls and replies.
//!
//! `collector` gathers the records, and `groups` assigns ranges to consumer group members.

use std::time::Duration;

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::cursor::{Cursor, SpanPosition};
use types::{GroupName, Instant, KeySpan, MemberName, TopicId, TopicName, limits};
use wire::Reason;
use wire::response::Notices;

use super::report::{Checkpoint, Report};
use super::skipped_records::earliest_positions;
use super::state::{BoundsBarrier, MemberFetch, Read, ReadLimits, ReadPurpose};
use super::waiting::PendingFetch;
use super::{Reader, positions};
use crate::api::event::RequestId;
use crate::api::reply::{Fetched, Reply};
use crate::api::request::{Fetch, FetchFormat, Scan};
use crate::api::session::Session;
use crate::auth;
use crate::budget::Charge;
use crate::context::Context;
use crate::metadata::deferred::Freshness;
use crate::probe::probe;
use crate::runtime::tags::Scope;
use crate::runtime::tags::read::ReadTimer;
use crate::write::Writer;

/// A fetch that waits for a read barrier.
#[derive(Debug)]
pub(super) struct DeferredFetch {
    request: Fetch,
    deadline: Instant,
    /// Whether it starts at the beginning or at a group's committed positions. If the barrier fails, it uses the
    /// local metadata, which may redeliver records but never skips any.
    falls_back: bool,
}

impl Reader {
    /// Handles a fetch without a group. The reply follows when there are records or the wait time expires.
    pub(crate) fn fetch(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        session: &Session,
        request: Fetch,
    ) {
        if !auth::can_consume(ctx, session, request.topic.as_deref().unwrap_or_default(), None) {
            return ctx.reply(id, Err(Reason::PermissionDenied));
        }
        let deadline = self.register_fetch(ctx, id, session, &request);
        self.start_fetch(ctx, writer, id, request, deadline, false);
    }

    /// Notes who pays for an authorized fetch and what it was authorized for. Returns its deadline.
    pub(crate) fn register_fetch(
        &mut self,
        ctx: &Context,
        id: RequestId,
        session: &Session,
        request: &Fetch,
    ) -> Instant {
        self.register_user(id.connection, session);
        self.fetches.insert(id, session, request);
        ctx.rt.now.plus(wait_time(request))
    }

    /// Starts or restarts a fetch at its cursor, else at its group's committed positions, else at the start
    /// of the topic. `is_fresh` means that a read barrier has completed since the request arrived.
    pub(crate) fn start_fetch(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        request: Fetch,
        deadline: Instant,
        is_fresh: bool,
    ) {
        if self.is_revoked(id) {
            return ctx.reply(id, Err(Reason::PermissionDenied));
        }
        let from_committed = starts_at_committed(&request);
        let may_be_stale = !is_fresh && ctx.meta.may_be_stale();
        if from_committed && may_be_stale {
            // The fetch must see positions that the group committed through other nodes.
            return self.defer_fetch(ctx, id, DeferredFetch { request, deadline, falls_back: true });
        }
        let is_member = named_member(&request).is_some();
        let token = request.cursor.as_ref().filter(|_| !is_member);
        let Ok(cursor) = token.map(|token| Cursor::decode(token)).transpose() else {
            return ctx.reply(id, Err(Reason::InvalidCursor));
        };
        let Some((name, topic)) = request.topic.as_ref().and_then(|name| ctx.meta.topic_entry(name)) else {
            return self.wait_for_topic(ctx, id, request, deadline, is_fresh);
        };
        if is_member {
            return self.report(ctx, Report::NeedsAssignment(id, request, deadline));
        }
        // Nothing ties this reader to the local topic, whose name may belong to a new one by now.
        if may_be_stale && !from_committed && cursor.is_none() {
            return self.defer_fetch(ctx, id, DeferredFetch { request, deadline, falls_back: true });
        }
        let group = named_group(&request);
        if let Some(group) = group.clone() {
            self.report(ctx, Report::UnnamedConsumer(GroupKey { topic, group }, id.connection));
        }
        let is_known = |positions: &[SpanPosition]| match positions {
            // A search by key has one position, for the key's hash slot.
            [_] if request.scan.is_some() => ctx.meta.knows_positions(topic, positions),
            _ => ctx.meta.could_issue_positions(topic, positions),
        };
        let reset_epoch = match (&cursor, group.clone()) {
            (Some(cursor), _) => cursor.reset_epoch,
            (None, Some(group)) => ctx.meta.committed_epoch(&GroupKey { topic, group }),
            (None, None) => ctx.meta.state_for(topic).reset_epoch(topic),
        };
        let saved = match cursor {
            None => match group.map(|group| ctx.meta.committed_positions(&GroupKey { topic, group })) {
                Some(None) => return ctx.reply(id, Err(Reason::Unavailable)),
                known => known.flatten().unwrap_or_default().to_vec(),
            },
            Some(cursor) if cursor.is_for_missing_topic() => Vec::new(),
            Some(cursor) if cursor.topic == topic && is_known(&cursor.positions) => cursor.positions,
            Some(_) if may_be_stale => {
                probe!("read: a cursor is ahead of the local metadata");
                return self.defer_fetch(ctx, id, DeferredFetch { request, deadline, falls_back: false });
            }
            Some(_) => return ctx.reply(id, Err(Reason::InvalidCursor)),
        };
        let span = request.scan.and_then(|scan| scan.span).or(ctx.meta.state_for(topic).full_span_of(topic));
        let positions = self.start_positions(ctx, topic, &request, &saved, span.as_slice());
        let mut read = self.new_fetch(ctx, (name, topic), &request, positions, deadline, None);
        read.reset_epoch = reset_epoch;
        self.continue_read(ctx, writer, id, read);
    }

    /// Where a fetch of `spans` starts, given the positions that its client or group has `saved`.
    pub(crate) fn start_positions(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        request: &Fetch,
        saved: &[SpanPosition],
        spans: &[KeySpan],
    ) -> Vec<SpanPosition> {
        if saved.is_empty() && takes_notices(request) {
            self.collector.skips.count_skips_at_start(ctx, topic, named_group(request));
        }
        let covered: u64 = saved.iter().map(|position| position.span.size()).sum();
        let is_partial =
            ctx.meta.state_for(topic).full_span_of(topic).is_some_and(|all| covered < all.size());
        let fallback =
            if is_partial && takes_notices(request) { earliest_positions(ctx, topic) } else { Vec::new() };
        positions::resolve(saved, &fallback, spans)
    }

    pub(crate) fn new_fetch(
        &mut self,
        ctx: &Context,
        topic: (Bytes, TopicId),
        request: &Fetch,
        positions: Vec<SpanPosition>,
        deadline: Instant,
        member: Option<Box<MemberFetch>>,
    ) -> Read {
        let count = match request.max {
            0 => limits::FETCH_RECORDS_DEFAULT,
            max if request.scan.is_some() => max.min(Scan::RECORDS_MAX),
            max => max.min(limits::FETCH_RECORDS_MAX),
        };
        let frame_bytes = request.scan.map_or(ctx.rt.config.frame_bytes_max, |_| Scan::BYTES_MAX);
        let since = Instant(deadline.0.saturating_sub(wait_time(request).as_micros() as u64));
        let purpose = ReadPurpose::Fetch { deadline, since, member };
        let (group, limits) = (named_group(request), ReadLimits { count, frame_bytes });
        let mut read = Read::new(topic, group, positions, self.next_rotation(), limits, purpose);
        // A member that does not commit the gap would get it again at once.
        read.reports_gaps = takes_notices(request) && request.member.is_none();
        read.scan = request.scan.unwrap_or_default();
        read.ticket = self.collector.watermarks.next_ticket();
        read.waits = deadline > ctx.rt.now;
        read
    }

    fn defer_fetch(&mut self, ctx: &mut Context, id: RequestId, fetch: DeferredFetch) {
        let topic = fetch.request.topic.clone();
        if !self.deferred.defer(&mut ctx.rt, &mut ctx.meta, id, Freshness::Topic(topic.as_deref()), fetch) {
            ctx.reply(id, Err(Reason::Overloaded));
        }
    }

    pub(super) fn retry_deferred(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        scope: Scope,
        confirmed: bool,
    ) {
        for (id, fetch, is_fresh) in self.deferred.on_barrier(&mut ctx.rt, &mut ctx.meta, scope, confirmed) {
            let topic = fetch.request.topic.as_ref().and_then(|name| ctx.meta.topic(name));
            if starts_at_committed(&fetch.request)
                && named_group(&fetch.request).is_some()
                && topic.is_some_and(|topic| !ctx.meta.holds_positions(topic))
            {
                self.report(ctx, Report::NeedsAssignment(id, fetch.request, fetch.deadline));
            } else if is_fresh || (fetch.falls_back && topic.is_some()) {
                self.start_fetch(ctx, writer, id, fetch.request, fetch.deadline, true);
            } else {
                ctx.reply(id, Err(Reason::Unavailable));
            }
        }
    }

    /// Collects records, and then replies, waits, or hands a stream's read back to `groups`.
    pub(crate) fn continue_read(&mut self, ctx: &mut Context, writer: &Writer, id: RequestId, read: Read) {
        let Some(mut read) = self.collector.collect(ctx, writer, id, read) else { return };
        if read.bounds_barrier == BoundsBarrier::Needed {
            return self.resume_after_barrier(ctx, writer, id, read);
        }
        let ReadPurpose::Fetch { deadline, .. } = read.purpose else {
            read.wakes_seen = self.wakes;
            return self.report(ctx, Report::StreamRead(id, read));
        };
        if read.has_news() {
            probe!("read: a fetch finds records after its end barrier", read.final_deadline.is_some());
            return self.checkpoint(ctx, writer, id, read, Checkpoint::Reply);
        }
        if !ctx.rt.is_serving() {
            // A suspended node cannot tell whether there is more data.
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        // An unreachable replica may come back before the deadline.
        let can_wait = matches!(read.failed(), None | Some(Reason::Unavailable))
            && deadline > ctx.rt.now
            && read.final_deadline.is_none()
            && !read.hit_filter_limit()
            && ctx.meta.state_for(read.id).topic(read.id).is_some();
        if can_wait && self.long_polls.has_capacity() {
            self.start_long_poll(ctx, writer, id, deadline, read);
        } else {
            self.finish_empty_fetch(ctx, writer, id, read);
        }
    }

    fn wait_for_topic(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        request: Fetch,
        deadline: Instant,
        is_fresh: bool,
    ) {
        if expects_topic(&request) || deadline <= ctx.rt.now || !self.long_polls.has_capacity() {
            return self.reply_no_topic(ctx, id, request, is_fresh);
        }
        let request = detach(&request);
        let topic = request.topic.clone().unwrap_or_default();
        ctx.rt.timers.set(ReadTimer::LongPoll(id), deadline);
        self.long_polls.insert(id, topic, deadline, PendingFetch::NoTopic(request, deadline));
    }

    /// Replies with no records and echoes the client's cursor.
    pub(super) fn reply_no_topic(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        request: Fetch,
        is_fresh: bool,
    ) {
        if !is_fresh && ctx.meta.may_be_stale() {
            probe!("read: a missing topic is confirmed by a barrier");
            // The topic may exist and have committed positions, in which case this cursor would rewind the
            // consumer.
            let fetch = DeferredFetch { request, deadline: ctx.rt.now, falls_back: false };
            return self.defer_fetch(ctx, id, fetch);
        }
        if expects_topic(&request) {
            return ctx.reply(id, Err(Reason::NoSuchTopic));
        }
        let cursor = request.cursor.unwrap_or_else(|| Cursor::for_missing_topic().encode());
        let topic = request.topic.unwrap_or_default();
        let memory = Charge::default();
        let fetched = Fetched {
            topic,
            count: 0,
            slices: Vec::new(),
            cursor,
            lost: 0,
            notices: Notices::default(),
            memory,
        };
        ctx.reply(id, Reply::Fetched(fetched));
    }

    pub(super) fn start_long_poll(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        deadline: Instant,
        read: Read,
    ) {
        if self.is_revoked(id) {
            return ctx.reply(id, Err(Reason::PermissionDenied));
        }
        self.checkpoint(ctx, writer, id, read, Checkpoint::Wait(deadline));
    }

    pub(crate) fn reply_to_fetch(&mut self, ctx: &mut Context, id: RequestId, read: Read) {
        if self.is_revoked(id) {
            return ctx.reply(id, Err(Reason::PermissionDenied));
        }
        if let Some(error) = read.failed().filter(|_| read.is_empty()) {
            return ctx.reply(id, Err(error));
        }
        // The end of a deleted topic must not pass for the end of its successor.
        if read.is_empty()
            && ctx.meta.may_be_stale()
            && ctx.meta.topic(&read.topic).is_some_and(|topic| topic != read.id)
        {
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        let reply = match read.into_fetched() {
            Some((fetched, _)) => Reply::Fetched(fetched),
            None => Reply::Failed(Reason::InternalError),
        };
        ctx.reply(id, reply);
    }
}

/// Whether a consumer's fetch has a response that can report expired records.
pub(crate) fn takes_notices(request: &Fetch) -> bool {
    request.format == FetchFormat::Compressed && request.scan.is_none()
}

/// Whether a missing topic is an error, because the cursor shows that it was deleted. The older operations
/// answer with an empty page instead.
fn expects_topic(request: &Fetch) -> bool {
    request.format == FetchFormat::Compressed
        && request
            .cursor
            .as_ref()
            .is_some_and(|token| Cursor::decode(token).is_ok_and(|cursor| !cursor.is_for_missing_topic()))
}

/// Deep-copies a request so that it does not pin the receive buffer while it waits. Invalid names become
/// `None`.
pub(crate) fn detach(request: &Fetch) -> Fetch {
    let copy = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| Bytes::copy_from_slice(bytes));
    let copy_name =
        |name: &Option<Bytes>| copy(name).filter(|name| name.len() <= limits::GROUP_NAME_BYTES_MAX);
    let topic = request.topic.as_ref().filter(|name| TopicName::new(name).is_ok()).cloned();
    Fetch {
        topic: copy(&topic),
        cursor: copy(&request.cursor),
        group: copy_name(&request.group),
        member: copy_name(&request.member),
        ..*request
    }
}

/// The group and member that a fetch reads for, if it names both.
pub(crate) fn named_member(request: &Fetch) -> Option<(GroupName, MemberName)> {
    let member = MemberName::new(request.member.as_ref()?).ok()?;
    Some((named_group(request)?, member))
}

/// Whether a fetch without a member starts at its group's committed positions.
pub(crate) fn starts_at_committed(request: &Fetch) -> bool {
    request.group.is_some() && request.member.is_none() && request.cursor.is_none()
}

pub(crate) fn named_group(request: &Fetch) -> Option<GroupName> {
    GroupName::new(request.group.as_ref()?).ok()
}

fn wait_time(request: &Fetch) -> Duration {
    Duration::from_millis(u64::from(request.wait_ms.min(limits::FETCH_WAIT_MS_MAX)))
}
