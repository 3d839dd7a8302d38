//! Resolves the topic and the positions at which a fetch starts, and handles a topic that does not exist.

use std::time::Duration;

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::cursor::{Cursor, SpanPosition};
use types::{GroupName, Instant, KeySpan, MemberName, ResetEpoch, TopicId, TopicName, limits};
use wire::Reason;
use wire::response::Notices;

use super::{ActiveFetch, Fetches, Pending};
use crate::api::event::RequestId;
use crate::api::reply::{Fetched, Reply};
use crate::api::request::{Fetch, FetchFormat, Scan};
use crate::budget::Charge;
use crate::context::Context;
use crate::deferred::Freshness;
use crate::native::consume::Deps;
use crate::native::cursor_read::CursorRead;
use crate::native::positions;
use crate::native::skipped_records::{count_skips_at_start, earliest_positions};
use crate::probe::probe;
use crate::read::Caller;
use crate::runtime::tags::Scope;

/// The cap on a page without a group, unless its topic has many ranges.
const PAGE_RECORDS: usize = 4000;
const PAGE_RECORDS_PER_RANGE: usize = 16;

/// A fetch that has no positions yet.
#[derive(Debug)]
pub(crate) struct Start {
    pub(crate) id: RequestId,
    pub(crate) request: Fetch,
    pub(crate) deadline: Instant,
    /// Whether it needs no further read barrier.
    pub(crate) is_fresh: bool,
}

/// A fetch that waits for a read barrier.
#[derive(Debug)]
pub(super) struct DeferredFetch {
    start: Start,
    /// Whether it starts at the beginning or at a group's committed positions. If the barrier fails, it uses the
    /// local metadata, which may redeliver records but never skips any.
    falls_back: bool,
}

/// Why a fetch cannot start now.
enum Obstacle {
    Refused(Reason),
    NoTopic,
    NeedsBarrier { falls_back: bool },
}

impl Fetches {
    /// Starts a fetch at its cursor, else at its group's committed positions, else at the start of the topic.
    /// Returns `None` if it has ended or is pending. A member comes here only while its topic is missing.
    pub(crate) fn start(&mut self, deps: &mut Deps<'_>, start: Start) -> Option<Box<ActiveFetch>> {
        match self.resolve(deps, &start) {
            Ok(fetch) => return fetch,
            Err(Obstacle::Refused(reason)) => deps.ctx.reply(start.id, Err(reason)),
            Err(Obstacle::NoTopic) => self.wait_for_topic(deps, start),
            Err(Obstacle::NeedsBarrier { falls_back }) => {
                self.defer(deps.ctx, DeferredFetch { start, falls_back })
            }
        }
        None
    }

    fn resolve(&mut self, deps: &mut Deps<'_>, start: &Start) -> Result<Option<Box<ActiveFetch>>, Obstacle> {
        let ctx = &mut *deps.ctx;
        let Start { id, request, is_fresh, .. } = start;
        if self.is_revoked(*id) {
            return Err(Obstacle::Refused(Reason::PermissionDenied));
        }
        let from_committed = starts_at_committed(request);
        if from_committed && !is_fresh {
            // The fetch must see positions that the group committed through other nodes.
            return Err(Obstacle::NeedsBarrier { falls_back: true });
        }
        if named_member(request).is_some() {
            return Err(Obstacle::NoTopic);
        }
        let cursor = request.cursor.as_ref().map(|token| Cursor::decode(token)).transpose();
        let mut cursor = cursor.map_err(|_| Obstacle::Refused(Reason::InvalidCursor))?;
        let entry = request.topic.as_ref().and_then(|name| ctx.meta.topic_entry(name));
        let (name, topic) = entry.ok_or(Obstacle::NoTopic)?;
        // Nothing ties this reader to the local topic, whose name may belong to a new one by now.
        if !is_fresh && !from_committed && cursor.is_none() {
            return Err(Obstacle::NeedsBarrier { falls_back: true });
        }
        let live = ctx.meta.resolve(topic).map_err(|_| Obstacle::Refused(Reason::Unavailable))?;
        let mut scanned = request.scan.and_then(|scan| scan.span);
        if let Some(cursor) = cursor.as_mut().filter(|cursor| cursor.topic == topic) {
            match (request.scan, &mut cursor.positions[..]) {
                (Some(Scan { span: Some(_), until }), [at]) if live.predates_growth(at) => {
                    if until.is_none() {
                        // The key that it follows may be in any partition from now on.
                        return Err(Obstacle::Refused(Reason::TopicFixed));
                    }
                    at.span = live.partition(0).expect("the topic has grown").span;
                    scanned = Some(at.span);
                }
                (_, positions) => _ = live.narrow(positions),
            }
        }
        let is_known = |positions: &[SpanPosition]| match positions {
            // A search by key has one position, for the key's hash slot.
            [_] if request.scan.is_some() => ctx.meta.knows_positions(topic, positions),
            _ => ctx.meta.could_issue_positions(topic, positions),
        };
        let (saved, reset_epoch) = match (cursor, named_group(request).map(|group| GroupKey { topic, group }))
        {
            (None, None) => (Vec::new(), live.reset_epoch()),
            (None, Some(key)) => {
                let committed =
                    ctx.positions.committed(&ctx.meta, &key).ok_or(Obstacle::Refused(Reason::Unavailable))?;
                (committed.to_vec(), ctx.positions.committed_epoch(&ctx.meta, &key))
            }
            (Some(it), _) if it.is_for_missing_topic() => (Vec::new(), it.reset_epoch),
            (Some(it), _) if it.topic == topic && is_known(&it.positions) => (it.positions, it.reset_epoch),
            (Some(_), _) if !is_fresh => {
                probe!("read: a cursor is ahead of the local metadata");
                return Err(Obstacle::NeedsBarrier { falls_back: false });
            }
            (Some(_), _) => return Err(Obstacle::Refused(Reason::InvalidCursor)),
        };
        let span = scanned.unwrap_or(live.full_span());
        Ok(self.start_at(deps, start, (name, topic), (&saved, reset_epoch), &[span]))
    }

    /// Starts a fetch of `spans`, given the positions that its client or group has `saved`. Returns `None` if its
    /// connection has closed, or the fetch has failed.
    pub(crate) fn start_at(
        &mut self,
        deps: &mut Deps<'_>,
        &Start { id, ref request, deadline, .. }: &Start,
        (name, topic): (Bytes, TopicId),
        (saved, reset_epoch): (&[SpanPosition], ResetEpoch),
        spans: &[KeySpan],
    ) -> Option<Box<ActiveFetch>> {
        let Deps { ctx, reader, .. } = deps;
        let authorized = self.authorized.get(&id.connection)?;
        let client = authorized.session.client();
        let group = named_group(request);
        if saved.is_empty() && takes_notices(request) {
            count_skips_at_start(&mut self.skips, ctx, topic, group.clone());
        }
        let Ok(live) = ctx.meta.resolve(topic) else {
            ctx.reply(id, Err(Reason::Unavailable));
            return None;
        };
        let is_partial = positions::is_partial(live, saved);
        let fallback =
            if is_partial && takes_notices(request) { earliest_positions(live) } else { Vec::new() };
        let positions = positions::resolve_in(live, saved, &fallback, spans);
        let count = match request.max {
            0 => limits::FETCH_RECORDS_DEFAULT,
            max if request.scan.is_some() => max.min(Scan::RECORDS_MAX),
            max if takes_notices(request) && group.is_none() => max.min(page_records_max(positions.len())),
            max => max.min(limits::FETCH_RECORDS_MAX),
        };
        let frame_bytes = request.scan.map_or(ctx.rt.config.frame_bytes_max, |_| Scan::BYTES_MAX);
        let mut caller = Caller::new((self.tag)(id), client, frame_bytes);
        (caller.ticket, caller.waits) = (reader.next_ticket(), deadline > ctx.rt.now);
        let mut read =
            CursorRead::new((name, topic), group, positions, ctx.rt.random() as usize, count, caller);
        read.continue_after(authorized.filled_by);
        read.knows_stall = authorized.knows_stall;
        // A member that does not commit the gap would get it again at once.
        read.reports_gaps = takes_notices(request) && request.member.is_none();
        read.reports_deletion = request.format == FetchFormat::Compressed;
        read.passed_at = Some(ctx.rt.now);
        read.stops_at_loss = request.stops_at_loss;
        // A scan's caller takes an empty page for the end.
        if request.scan.is_none() {
            read.filtered_bytes_max = ctx.rt.config.filtered_bytes_max;
        }
        (read.scan, read.reset_epoch) = (request.scan.unwrap_or_default(), reset_epoch);
        let since = Instant(deadline.0.saturating_sub(wait_time(request).as_micros() as u64));
        Some(Box::new(ActiveFetch { id, read, since, deadline, request: None }))
    }

    fn defer(&mut self, ctx: &mut Context, fetch: DeferredFetch) {
        let id = fetch.start.id;
        let topic = fetch.start.request.topic.clone();
        if !self.deferred.defer(ctx, id, Freshness::Topic(topic.as_deref()), fetch) {
            ctx.reply(id, Err(Reason::Overloaded));
        }
    }

    /// Returns the deferred fetches that start again, and fails the others.
    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, scope: Scope, confirmed: bool) -> Vec<Start> {
        let mut starts = Vec::new();
        for (id, fetch, is_fresh) in self.deferred.on_barrier(ctx, scope, confirmed) {
            let topic = fetch.start.request.topic.as_ref().and_then(|name| ctx.meta.topic(name));
            if is_fresh || (fetch.falls_back && topic.is_some()) {
                starts.push(Start { is_fresh: true, ..fetch.start });
            } else {
                ctx.reply(id, Err(Reason::Unavailable));
            }
        }
        starts
    }

    fn wait_for_topic(&mut self, deps: &mut Deps<'_>, start: Start) {
        if expects_topic(&start.request) || start.deadline <= deps.ctx.rt.now || !deps.reader.can_wait() {
            return self.reply_no_topic(deps.ctx, start);
        }
        let start = Start { request: detach(&start.request), is_fresh: false, ..start };
        let topic = start.request.topic.clone().unwrap_or_default();
        deps.reader.wait(deps.ctx, topic, None, Some(start.deadline), (self.tag)(start.id));
        self.pending.insert(start.id, Pending::NoTopic(Box::new(start)));
    }

    /// Replies with no records and echoes the client's cursor.
    pub(super) fn reply_no_topic(&mut self, ctx: &mut Context, start: Start) {
        if !start.is_fresh {
            probe!("read: a missing topic is confirmed by a barrier");
            // The topic may exist and have committed positions, in which case this cursor would rewind the
            // consumer.
            let start = Start { deadline: ctx.rt.now, ..start };
            return self.defer(ctx, DeferredFetch { start, falls_back: false });
        }
        let Start { id, request, .. } = start;
        if expects_topic(&request) {
            return ctx.reply(id, Err(Reason::NoSuchTopic));
        }
        let cursor = request.cursor.unwrap_or_else(|| Cursor::for_missing_topic().encode());
        let topic = request.topic.unwrap_or_default();
        let memory = Charge::default();
        let fetched = Fetched {
            topic,
            topic_id: None,
            is_fixed: false,
            count: 0,
            slices: Vec::new(),
            cursor,
            lost: 0,
            notices: Notices::default(),
            memory,
        };
        ctx.reply(id, Reply::Fetched(fetched));
    }
}

/// A record waits for its range's turn. A page grows with the ranges, so that all have one within few round trips.
fn page_records_max(ranges: usize) -> u32 {
    (ranges * PAGE_RECORDS_PER_RANGE).clamp(PAGE_RECORDS, limits::CURSOR_FETCH_RECORDS_MAX as usize) as u32
}

/// Whether a consumer's fetch has a response that can report expired records.
pub(crate) fn takes_notices(request: &Fetch) -> bool {
    request.format == FetchFormat::Compressed && request.scan.is_none()
}

/// Whether a missing topic is an error, because a scan or a cursor shows that it was deleted. The older
/// operations answer with an empty page instead.
fn expects_topic(request: &Fetch) -> bool {
    let has_topic = |token: &Bytes| Cursor::decode(token).is_ok_and(|cursor| !cursor.is_for_missing_topic());
    request.format == FetchFormat::Compressed
        && (request.scan.is_some() || request.cursor.as_ref().is_some_and(has_topic))
}

/// Deep-copies a request so that it does not pin the receive buffer while it waits. Invalid names become
/// `None`.
pub(crate) fn detach(request: &Fetch) -> Fetch {
    let copy = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| Bytes::copy_from_slice(bytes));
    let copy_name =
        |name: &Option<Bytes>, bytes_max: usize| copy(name).filter(|name| name.len() <= bytes_max);
    let topic = request.topic.as_ref().filter(|name| TopicName::new(name).is_ok()).cloned();
    Fetch {
        topic: copy(&topic),
        cursor: copy(&request.cursor),
        group: copy_name(&request.group, limits::KAFKA_ID_BYTES_MAX),
        member: copy_name(&request.member, limits::GROUP_NAME_BYTES_MAX),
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

pub(super) fn wait_time(request: &Fetch) -> Duration {
    Duration::from_millis(u64::from(request.wait_ms.min(limits::FETCH_WAIT_MS_MAX)))
}
