//! Finds the cursor for a timestamp, like Kafka's `offsetsForTimes`.
//!
//! Append times never decrease along a key's chain of ranges. The search therefore skips entire segments and
//! ranges by their seal times and queries only the segment that contains the timestamp. Segments that a wrong
//! clock dated in the future are skipped by the opening times of their successors. Where the clock may have
//! been slow, the search starts that much earlier.
//!
//! It sends one replica request at a time. It first waits for a high watermark that covers the acknowledged
//! records: it queries a remote primary, and lets a local one finish its fsync.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use metadata::vnode::{Range, Segment};
use storage::store;
use types::cursor::{Cursor, SpanPosition};
use types::lineage::Walk;
use types::{NodeId, Offset, RangeId, SegmentId, TopicId, WallTime, limits};
use wire::{Payload, Reason};

use super::end_check::WATERMARK_WAIT;
use super::high_watermark::locate::Location;
use super::high_watermark::{WatermarkWaiter, Watermarks};
use super::{Reader, positions};
use crate::api::action::LogEvent;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::session::{Operation, Role, Session};
use crate::auth;
use crate::context::Context;
use crate::probe::probe;
use crate::replica::{is_data_corruption, storage_error};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::read::{ReadIo, ReadTimer};
use crate::write::{Writer, ended_before};

/// A timestamp lookup in progress.
#[derive(Debug)]
struct Seek {
    topic: TopicId,
    at: WallTime,
    /// Final positions.
    found: Vec<SpanPosition>,
    /// Positions from which the search must continue. A replica request is for the oldest.
    pending: Walk,
    /// The search must see every record acknowledged before this ticket was issued.
    ticket: u64,
    /// The ranges whose local primary has been waited for. Later appends must not delay the search again.
    awaited: BTreeSet<RangeId>,
    /// Replicas that have failed the current request. `None` if only the primary can answer it.
    tried: Option<Vec<NodeId>>,
    /// Whether the segment is sealed, and all those replicas have lost their records.
    is_lost: bool,
}

#[derive(Debug, Default)]
pub(super) struct Seeks {
    waiting: BTreeMap<RequestId, Seek>,
    /// The seeks that wait for a local high watermark to reach an offset.
    awaiting_fsync: BTreeMap<RequestId, (RangeId, Offset)>,
}

/// The next step for one position.
enum SeekStep {
    Found(SpanPosition),
    /// The timestamp may be in this segment.
    QueryReplica(SpanPosition, SegmentId),
    /// The range's high watermark must be fetched from its primary first.
    AwaitWatermark(SpanPosition, RangeId),
    /// The local primary cannot read the acknowledged records up to this offset yet.
    AwaitFsync(SpanPosition, RangeId, Offset),
    /// All of the range's records are older. Continue in its children.
    Descend(Vec<SpanPosition>),
}

impl Reader {
    /// Replies with a cursor at the first record appended at or after `at_ms`.
    pub(crate) fn seek_time(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        session: &Session,
        topic: Option<&Bytes>,
        at_ms: u64,
    ) {
        let name = topic.map(|topic| &topic[..]).unwrap_or_default();
        if !auth::is_authorized(ctx, session, Operation::Consume, name)
            && !auth::has_role(ctx, session, Role::Operator)
        {
            return ctx.reply(id, Err(Reason::PermissionDenied));
        }
        let Some(topic) = topic.and_then(|name| ctx.meta.topic(name)) else {
            return ctx.reply(id, Err(Reason::NoSuchTopic));
        };
        // Any seek but one to the beginning may stop at the end of a range.
        if at_ms > 0 && ctx.meta.may_be_stale() {
            return self.seek_after_barrier(ctx, writer, id, topic, at_ms);
        }
        self.seeks.start_seek(ctx, writer, &mut self.collector.watermarks, id, topic, at_ms);
    }
}

impl Seeks {
    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.waiting.values().map(|seek| seek.topic)
    }

    pub(super) fn start_seek(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        watermarks: &mut Watermarks,
        id: RequestId,
        topic: TopicId,
        at_ms: u64,
    ) {
        if ctx.meta.state_for(topic).topic(topic).is_none() {
            return ctx.reply(id, Err(ctx.meta.retriable_if_stale(Reason::NoSuchTopic)));
        }
        let full_span = ctx.meta.state_for(topic).full_span_of(topic);
        let beginning = positions::resolve(&[], &[], full_span.as_slice());
        let (at, ticket) = (WallTime(at_ms), watermarks.next_ticket());
        let (found, pending, awaited) = Default::default();
        let mut seek = Seek { topic, at, found, pending, ticket, awaited, tried: None, is_lost: false };
        match at_ms {
            0 => seek.found = beginning,
            u64::MAX => seek.pending.extend(writable_positions(ctx, topic)),
            _ => seek.pending.extend(beginning),
        }
        self.continue_seek(ctx, writer, watermarks, id, seek);
    }

    fn continue_seek(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        watermarks: &mut Watermarks,
        id: RequestId,
        mut seek: Seek,
    ) {
        while let Some(position) = seek.pending.pop_oldest() {
            match seek_step(ctx, writer, watermarks, &seek, position) {
                SeekStep::Found(position) => seek.found.push(position),
                SeekStep::Descend(positions) => seek.pending.extend(positions),
                SeekStep::QueryReplica(position, segment) => {
                    // A lagging follower would answer with its own end.
                    let active = ctx.meta.segment(segment).filter(|entry| entry.is_active());
                    let primary = active.and_then(|entry| entry.replicas.first().copied());
                    let node = primary.or_else(|| ctx.next_read_replica(segment, position.next, &[]));
                    seek.tried = primary.is_none().then(Vec::new);
                    seek.is_lost = primary.is_none();
                    seek.pending.push(position);
                    return self.send_seek(ctx, id, seek, node.unwrap_or(ctx.rt.config.node), segment);
                }
                SeekStep::AwaitFsync(position, range, end) => {
                    probe!("read: a seek waits for the local primary's fsync");
                    seek.pending.push(position);
                    seek.awaited.insert(range);
                    self.waiting.insert(id, seek);
                    self.awaiting_fsync.insert(id, (range, end));
                    return ctx.rt.after(WATERMARK_WAIT, ReadTimer::Seek(id));
                }
                SeekStep::AwaitWatermark(position, range) => {
                    seek.pending.push(position);
                    if !watermarks.await_watermark(ctx, range, WatermarkWaiter::Seek(id)) {
                        return ctx.reply(id, Err(Reason::Unavailable));
                    }
                    self.waiting.insert(id, seek);
                    return;
                }
            }
        }
        let mut positions = seek.found;
        positions.sort_unstable_by_key(|position| position.span.start());
        let positions = positions::coalesce(positions);
        let reply = if positions.len() <= limits::CURSOR_POSITIONS_MAX {
            let reset_epoch = ctx.meta.state_for(seek.topic).reset_epoch(seek.topic);
            Reply::Ok(Payload::Cursor(Cursor { reset_epoch, ..Cursor::new(seek.topic, positions) }.encode()))
        } else {
            Reply::Failed(Reason::InternalError)
        };
        ctx.reply(id, reply);
    }

    fn send_seek(&mut self, ctx: &mut Context, id: RequestId, seek: Seek, node: NodeId, segment: SegmentId) {
        let at = ctx.meta.segment(segment).map_or(seek.at, |entry| sought_in(ctx, entry, seek.at));
        self.waiting.insert(id, seek);
        ctx.request_replica(node, ReadIo::Seek { id, segment }, store::Request::SeekTime { segment, at });
    }

    /// Resumes or fails a seek that was waiting for a high watermark.
    pub(super) fn on_seek_watermark(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        watermarks: &mut Watermarks,
        id: RequestId,
        succeeded: bool,
    ) {
        let seek = self.waiting.remove(&id).expect("a seek waits for its watermark");
        if succeeded {
            self.continue_seek(ctx, writer, watermarks, id, seek);
        } else {
            ctx.reply(id, Err(Reason::Unavailable));
        }
    }

    /// Resumes the seeks whose records the local primary can read now.
    pub(super) fn resume_fsynced(&mut self, ctx: &mut Context, writer: &Writer, watermarks: &mut Watermarks) {
        let is_fsynced = |(_, (range, end)): &(&RequestId, &(RangeId, Offset))| {
            writer.unpublished(*range).is_none_or(|offsets| offsets.start >= *end)
        };
        for id in self.awaiting_fsync.iter().filter(is_fsynced).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.awaiting_fsync.remove(&id);
            ctx.rt.timers.cancel(ReadTimer::Seek(id));
            self.on_seek_watermark(ctx, writer, watermarks, id, true);
        }
    }

    pub(super) fn on_fsync_timeout(&mut self, ctx: &mut Context, id: RequestId) {
        self.awaiting_fsync.remove(&id);
        self.waiting.remove(&id);
        ctx.reply(id, Err(Reason::Unavailable));
    }

    /// Continues the seek, or retries a failed request on the next replica.
    pub(super) fn on_seek_reply(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        watermarks: &mut Watermarks,
        node: NodeId,
        (id, segment): (RequestId, SegmentId),
        response: ReplicaResponse,
    ) {
        let mut seek = self.waiting.remove(&id).expect("a seek waits for its replica request");
        let position = seek.pending.pop_oldest().expect("the request was sent for this position");
        let result = match response.into_store_reply() {
            store::Reply::OffsetForTime(offset) => Ok(offset),
            store::Reply::Failed(error) => Err(error),
            reply => Err(storage_error(format!("unexpected reply to a seek: {reply:?}"))),
        };
        seek.is_lost &= match &result {
            Err(store::Error::NoSuchSegment) => true,
            Err(store::Error::Damaged(damage)) => is_data_corruption(*damage),
            _ => ctx.is_node_gone(node),
        };
        if let Some(tried) = seek.tried.as_mut().filter(|_| result.is_err()) {
            tried.push(node);
            if let Some(next) = ctx.next_read_replica(segment, position.next, tried) {
                seek.pending.push(position);
                return self.send_seek(ctx, id, seek, next, segment);
            }
        }
        let offset = match result {
            Ok(offset) => offset,
            // The segment was sealed empty and deleted, or its topic was deleted. Search again without it.
            Err(store::Error::NoSuchSegment) if !ctx.meta.contains_segment(segment) => {
                seek.pending.push(position);
                return self.continue_seek(ctx, writer, watermarks, id, seek);
            }
            // Stop before the lost segment, so that the reader learns of it.
            Err(_) if seek.is_lost => position.next,
            // This is backpressure, not a storage failure.
            Err(store::Error::Overloaded) => return ctx.reply(id, Err(Reason::Overloaded)),
            Err(_) if seek.tried.is_none() && node != ctx.rt.config.node => {
                return ctx.reply(id, Err(Reason::Unavailable));
            }
            Err(error) => {
                let (offset, detail) = (position.next, error.to_string());
                ctx.log(LogEvent::ReadFailed { segment, offset, detail });
                return ctx.reply(id, Err(Reason::Storage));
            }
        };
        let entry = ctx.meta.state_for(segment.range.topic).segment(segment);
        let end = entry.and_then(Segment::end);
        // The end of the active segment is a valid result, because future appends will be later.
        match end {
            Some(end) if offset >= end => seek.pending.push(SpanPosition { next: end, ..position }),
            Some(_) => seek.found.push(SpanPosition { next: offset, ..position }),
            // Clamp to the high watermark. Records beyond it may never commit.
            None => {
                let next = watermarks
                    .high_watermark(ctx, writer, segment.range)
                    .map_or(offset, |end| offset.min(end))
                    .max(position.next);
                seek.found.push(SpanPosition { next, ..position });
            }
        }
        self.continue_seek(ctx, writer, watermarks, id, seek);
    }
}

/// The earlier dates that a slow clock may have given to records that were appended at or after `at`.
fn slow_dates(ctx: &Context, at: WallTime) -> Option<RangeInclusive<WallTime>> {
    ctx.rt.clock.as_ref()?.slow_dates(at, ctx.rt.wall)
}

/// The append time to look for in `segment`.
fn sought_in(ctx: &Context, segment: &Segment, at: WallTime) -> WallTime {
    slow_dates(ctx, at).filter(|dates| segment.opened_at <= *dates.end()).map_or(at, |dates| *dates.start())
}

/// For each key, the first range that may still get records. A parent does until its segment is sealed,
/// because its primary may not have seen the split or merge.
fn writable_positions(ctx: &Context, topic: TopicId) -> Vec<SpanPosition> {
    let vnode = ctx.meta.state_for(topic);
    let start =
        |(id, range): (RangeId, &Range)| SpanPosition { range: id.seq, span: range.span, next: Offset::ZERO };
    let active = vnode.ranges_of(topic).filter(|(id, _)| vnode.active_segment(*id).is_some());
    let mut active: Vec<_> = active.map(start).collect();
    let mut leaves: Vec<_> = vnode.leaf_ranges_of(topic).map(start).collect();
    active.sort_unstable_by_key(|position| position.span);
    leaves.sort_unstable_by_key(|position| position.span);
    probe!("read: a seek stops in an unsealed parent", active.iter().any(|it| !leaves.contains(it)));
    positions::resolve(&active, &leaves, vnode.full_span_of(topic).as_slice())
}

fn seek_step(
    ctx: &Context,
    writer: &Writer,
    watermarks: &Watermarks,
    seek: &Seek,
    position: SpanPosition,
) -> SeekStep {
    let vnode = ctx.meta.state_for(seek.topic);
    let range = RangeId { topic: seek.topic, seq: position.range };
    if vnode.is_range_removed(range) {
        return SeekStep::Descend(vnode.roots_in(seek.topic, position.span).collect());
    }
    if watermarks.is_watermark_stale(ctx, range, seek.ticket) {
        return SeekStep::AwaitWatermark(position, range);
    }
    if let Some(offsets) = writer.unpublished(range).filter(|_| !seek.awaited.contains(&range)) {
        return SeekStep::AwaitFsync(position, range, offsets.end);
    }
    // Do not report the end of a range while its high watermark is unknown.
    let active = vnode.active_segment(range).map(|(_, active)| active.start.max(position.next));
    let location = active.map(|from| watermarks.locate(ctx, writer, range, from));
    if location == Some(Location::Unknown) {
        return SeekStep::AwaitWatermark(position, range);
    }
    if seek.at == WallTime(u64::MAX) {
        // Between a restart and the seal, only the replica knows the end.
        if let Some(Location::Segment { segment, from, known: false, .. }) = location
            && matches!(ctx.replicas.local(segment), Some(store::Status::Present(_)))
        {
            return SeekStep::QueryReplica(SpanPosition { next: from, ..position }, segment);
        }
        return SeekStep::Found(SpanPosition {
            next: watermarks.readable_end(ctx, writer, range),
            ..position
        });
    }
    // Skip empty segments, whose replicas may never have been created.
    let has_records = |segment: &Segment| {
        let from = position.next.max(segment.start);
        segment
            .end()
            .map_or_else(|| watermarks.locate(ctx, writer, range, from) != Location::End, |end| end > from)
    };
    // A segment that was sealed before a slow period, but at a later date than any in it, separates that period
    // from older segments with the same dates.
    let older = slow_dates(ctx, seek.at).and_then(|dates| {
        let is_older = |sealed| *dates.end() < sealed && sealed < seek.at;
        Some(vnode.segments_of(range).rev().find(|(_, it)| it.sealed_at().is_some_and(is_older))?.0)
    });
    // A segment's seal time is at least its last append time.
    let candidate = vnode.segments_of(range).find(|(id, segment)| {
        has_records(segment)
            && segment.sealed_at().is_none_or(|sealed| {
                sealed >= if Some(*id) > older { sought_in(ctx, segment, seek.at) } else { seek.at }
            })
            && !ended_before(ctx, *id, segment, seek.at)
    });
    if let Some((segment, entry)) = candidate {
        if !entry.is_active() && ctx.are_replicas_removed(entry) {
            // Stop before the lost segment, so that the reader learns of it.
            return SeekStep::Found(SpanPosition { next: position.next.max(entry.start), ..position });
        }
        return SeekStep::QueryReplica(
            SpanPosition { next: position.next.max(entry.start), ..position },
            segment,
        );
    }
    let end = SpanPosition { next: watermarks.readable_end(ctx, writer, range), ..position };
    // Even a split or merged range may get records until its segment is sealed.
    if active.is_some() {
        return SeekStep::Found(end);
    }
    let mut children = vec![end];
    // Each parent of a merge continues independently. The walk joins them again in the child.
    match positions::advance_to_children(vnode, seek.topic, &mut children, 0, |_| true) {
        Some(_) => SeekStep::Descend(children),
        None => SeekStep::Found(end),
    }
}
