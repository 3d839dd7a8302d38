//! Finds the offset for an append time in one range, like Kafka's `offsetsForTimes`.
//!
//! Append times never decrease within a range. The search therefore skips entire segments by their seal
//! times, and queries only the segment that contains the timestamp. Segments that a wrong clock dated in the
//! future are skipped by the opening times of their successors. Where the clock may have been slow, the search
//! for the start of a period begins that much earlier. It also ends before a loss that may have held a later record,
//! unless an operator has accepted that, so that the reader learns of it.
//!
//! It sends one replica request at a time. It first waits for a high watermark that covers the acknowledged
//! records: it queries a remote primary, and lets a local one finish its fsync.

use std::ops::RangeInclusive;
use std::task::Poll;
use std::time::Duration;

use metadata::vnode::{LossState, Segment};
use storage::store;
use types::collections::SortedMap;
use types::{Instant, Offset, RangeId, SegmentId, TopicId, WallTime};

use super::end_check::{EndWaiter, WATERMARK_WAIT};
use super::high_watermark::locate::Location;
use super::high_watermark::{WatermarkWaiter, Watermarks};
use super::range_reader::remote::location_error;
use super::{Reader, complete, stops_at_losses};
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::probe::probe;
use crate::replica::{Attempts, Source, Verdict, storage_error};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::read::{ReadError, ReadIo, ReadOutcome, ReadTag, ReadTimer, TimeOffset};
use crate::write::{Writer, ended_before};

/// Backoff before a search queries a primary again that has disputed the active segment.
const DISPUTE_RETRY_AFTER: Duration = Duration::from_millis(50);

/// A lookup of the first record in a range that was appended at or after a time.
#[derive(Debug)]
pub(crate) struct Search {
    range: RangeId,
    at: WallTime,
    /// Whether it ends a period, which an earlier result would cut short.
    is_upper_bound: bool,
    ticket: u64,
    /// The records before this offset are older.
    next: Offset,
    /// Whether the local primary has been waited for. Later appends must not delay the search again.
    has_awaited_fsync: bool,
    /// Until when it asks a primary again that disputes the active segment. Unless set, the first dispute decides.
    retries_until: Option<Instant>,
    /// The failures of the current request. `None` if only the primary can answer it.
    attempts: Option<Attempts>,
}

impl Search {
    /// The time that finds the committed end.
    pub(crate) const END: WallTime = WallTime(u64::MAX);

    /// The search sees every record acknowledged before `ticket` was issued, if it follows `confirm_end`.
    pub(crate) fn new(range: RangeId, at: WallTime, ticket: u64) -> Self {
        Self {
            range,
            at,
            is_upper_bound: false,
            ticket,
            next: Offset::ZERO,
            has_awaited_fsync: false,
            retries_until: None,
            attempts: None,
        }
    }

    pub(crate) fn upper_bound(self, is_upper_bound: bool) -> Self {
        Self { is_upper_bound, ..self }
    }

    /// For one of many searches that a request runs in turn, so that their waits for disputes do not add up.
    pub(crate) fn of_request_since(self, started_at: Instant) -> Self {
        Self { retries_until: Some(started_at.plus(WATERMARK_WAIT)), ..self }
    }
}

#[derive(Debug, Default)]
pub(super) struct Searches {
    waiting: SortedMap<ReadTag, Search>,
    /// The searches that wait for a local high watermark to reach an offset.
    awaiting_fsync: SortedMap<ReadTag, (RangeId, Offset)>,
    /// The searches that wait for a read barrier.
    confirming: SortedMap<ReadTag, SuspectedLoss>,
}

/// A segment whose replicas all seem lost.
#[derive(Debug)]
struct SuspectedLoss {
    segment: SegmentId,
    /// Its row before the barrier.
    row: Option<Segment>,
    /// The result of the search, if the row stays the same.
    next: Offset,
}

impl Searches {
    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.waiting.values().map(|search| search.range.topic)
    }

    pub(super) fn check_invariants(&self) {
        for tag in self.awaiting_fsync.keys() {
            assert!(self.waiting.contains_key(tag), "only a waiting search awaits an fsync");
        }
    }

    /// `None` if the barrier was not for a search. A changed row means that the records were evicted or moved.
    pub(super) fn on_barrier(
        &mut self,
        meta: &Catalog,
        tag: ReadTag,
        result: Result<(), ReadError>,
    ) -> Option<ReadOutcome> {
        let SuspectedLoss { segment, row, next } = self.confirming.remove(&tag)?;
        let is_lost = meta.segment(segment) == row.as_ref();
        let found = is_lost.then_some(TimeOffset::At(next)).ok_or(ReadError::Unavailable);
        Some(ReadOutcome::Searched(result.and(found)))
    }
}

enum Step {
    Done(TimeOffset),
    /// The timestamp may be in this segment, at or after this offset.
    QueryReplica(SegmentId, Offset),
    /// The range's high watermark must be fetched from its primary first.
    AwaitWatermark,
    /// The local primary cannot read the acknowledged records up to this offset yet.
    AwaitFsync(Offset),
}

impl Reader {
    /// After `Pending`, the result comes back with `tag`, as `Searched`.
    pub(crate) fn search(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        mut search: Search,
        tag: ReadTag,
    ) -> Poll<Result<TimeOffset, ReadError>> {
        let row = ctx.meta.state_for(search.range.topic).range(search.range);
        search.next = row.map_or(search.next, |row| search.next.max(row.start));
        match next_step(ctx, writer, &self.ranges.watermarks, &search) {
            Step::Done(found) => return Poll::Ready(Ok(found)),
            Step::QueryReplica(segment, from) => {
                assert!(from >= search.next, "a search never moves back");
                // A lagging follower would answer with its own end.
                let active = ctx.meta.segment(segment).filter(|entry| entry.is_active());
                let primary = active.and_then(|entry| entry.replicas.first().copied());
                let source = primary.map_or_else(|| ctx.first_source(segment, from), Source::Node);
                if let Some(row) = ctx.meta.segment(segment)
                    && row.is_active()
                    && let Some(first) = row.replicas.first()
                {
                    assert_eq!(source, Source::Node(*first), "only its primary searches an active segment");
                }
                search.next = from;
                search.attempts = primary.is_none().then(|| Attempts::new(segment, from));
                query_replica(ctx, tag, source, segment, &search);
            }
            Step::AwaitFsync(end) => {
                probe!("read: a seek waits for the local primary's fsync");
                assert!(!search.has_awaited_fsync, "later appends do not delay a search again");
                search.has_awaited_fsync = true;
                self.searches.awaiting_fsync.insert(tag, (search.range, end));
                ctx.rt.after(WATERMARK_WAIT, ReadTimer::Search(tag));
            }
            Step::AwaitWatermark => {
                if !self.ranges.watermarks.await_watermark(ctx, search.range, WatermarkWaiter::Search(tag)) {
                    return Poll::Ready(Err(ReadError::Unavailable));
                }
            }
        }
        assert!(self.searches.waiting.insert(tag, search).is_none(), "{tag:?} has one search at a time");
        Poll::Pending
    }

    fn continue_search(&mut self, ctx: &mut Context, writer: &Writer, search: Search, tag: ReadTag) {
        if let Poll::Ready(result) = self.search(ctx, writer, search, tag) {
            complete(ctx, tag, ReadOutcome::Searched(result));
        }
    }

    /// Resumes or fails a search that was waiting for a local or remote high watermark.
    pub(super) fn resume_search(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        tag: ReadTag,
        succeeded: bool,
    ) {
        self.searches.awaiting_fsync.remove(&tag);
        ctx.rt.timers.cancel(ReadTimer::Search(tag));
        let search = self.searches.waiting.remove(&tag).expect("a search waits for its watermark");
        match succeeded {
            true => self.continue_search(ctx, writer, search, tag),
            false => complete(ctx, tag, ReadOutcome::Searched(Err(ReadError::Unavailable))),
        }
    }

    /// Repeats a search shortly, or fails it if the primary has disputed the active segment for too long.
    pub(super) fn retry_search(&mut self, ctx: &mut Context, writer: &Writer, tag: ReadTag) {
        let search = self.searches.waiting.get_mut(&tag).expect("a search waits for its watermark");
        if ctx.rt.now < *search.retries_until.get_or_insert(ctx.rt.now.plus(WATERMARK_WAIT)) {
            ctx.rt.after(DISPUTE_RETRY_AFTER, ReadTimer::RetrySearch(tag));
        } else {
            self.resume_search(ctx, writer, tag, false);
        }
    }

    /// Resumes the searches whose records the local primary can read now.
    pub(super) fn resume_fsynced_searches(&mut self, ctx: &mut Context, writer: &Writer) {
        let fsynced = self.searches.awaiting_fsync.iter().filter_map(|(tag, (range, end))| {
            writer.unpublished(*range).is_none_or(|offsets| offsets.start >= *end).then_some(*tag)
        });
        for tag in fsynced.collect::<Vec<_>>() {
            self.resume_search(ctx, writer, tag, true);
        }
    }

    /// Continues the search, or retries a failed request on the next replica.
    pub(super) fn on_search_reply(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        tag: ReadTag,
        source: Source,
        segment: SegmentId,
        response: ReplicaResponse,
    ) {
        let mut search = self.searches.waiting.remove(&tag).expect("a search waits for its replica request");
        // The segment was deleted, or replaced by compaction. Search again without it.
        if !ctx.meta.contains_segment(segment) {
            return self.continue_search(ctx, writer, search, tag);
        }
        let mut is_lost = false;
        if let Some(attempts) = &mut search.attempts
            && !matches!(response, ReplicaResponse::Store(store::Reply::OffsetForTime(_)))
        {
            attempts.record(&ctx.rt, &ctx.meta, source, &response);
            match ctx.verdict(attempts) {
                Verdict::Try(next) => {
                    query_replica(ctx, tag, next, segment, &search);
                    self.searches.waiting.insert(tag, search);
                    return;
                }
                Verdict::Later => {}
                Verdict::Confirm { .. } | Verdict::Lost { .. } => is_lost = true,
            }
            let is_last_copy =
                ctx.meta.segment(segment).is_some_and(|row| attempts.have_answered(&row.replicas));
            if source == Source::Location
                && let Some(error) = location_error(&response, is_last_copy)
            {
                return complete(ctx, tag, ReadOutcome::Searched(Err(error)));
            }
            // A replica that did not answer may have what the others merely lack.
            let is_store_error = matches!(&response, ReplicaResponse::Store(store::Reply::Failed(error))
                if !matches!(error, store::Error::NoSuchSegment | store::Error::EndOfData { .. }));
            if attempts.any_unanswered() && !is_store_error {
                return complete(ctx, tag, ReadOutcome::Searched(Err(ReadError::Unavailable)));
            }
        }
        let error = match response.into_store_reply() {
            store::Reply::OffsetForTime(offset) => {
                return self.on_offset_found(ctx, writer, tag, search, segment, offset);
            }
            store::Reply::Failed(error) => error,
            reply => storage_error(format!("unexpected reply to a seek: {reply:?}")),
        };
        if is_lost {
            return self.confirm_loss(ctx, tag, segment, search.next);
        }
        let error = search_error(ctx, &search, source, segment, &error);
        complete(ctx, tag, ReadOutcome::Searched(Err(error)));
    }

    /// Ends the search at `offset`, or continues it after the segment.
    fn on_offset_found(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        tag: ReadTag,
        search: Search,
        segment: SegmentId,
        offset: Offset,
    ) {
        let found = match ctx.meta.segment(segment).and_then(Segment::end) {
            Some(end) if offset >= end => {
                return self.continue_search(ctx, writer, Search { next: end, ..search }, tag);
            }
            Some(_) => offset,
            // The end of the active segment is a valid result, because future appends will be later. Records
            // beyond the high watermark may never commit.
            None => {
                let end = self.high_watermark(ctx, writer, search.range);
                end.map_or(offset, |end| offset.min(end)).max(search.next)
            }
        };
        complete(ctx, tag, ReadOutcome::Searched(Ok(TimeOffset::At(found))));
    }

    /// Ends the search at `next` once a barrier has confirmed the loss, so that the reader learns of it.
    fn confirm_loss(&mut self, ctx: &mut Context, tag: ReadTag, segment: SegmentId, next: Offset) {
        let range = ctx.meta.state_for(segment.range.topic).range(segment.range);
        // Compaction may have replaced the segment in a swap that this node has not seen yet.
        if range.is_some_and(|range| range.compaction().staged.is_some()) {
            return complete(ctx, tag, ReadOutcome::Searched(Err(ReadError::Unavailable)));
        }
        let row = ctx.meta.segment(segment).cloned();
        self.searches.confirming.insert(tag, SuspectedLoss { segment, row, next });
        self.await_end_barrier(ctx, EndWaiter::new(tag, segment.range.topic));
    }
}

/// What the caller learns when the last source has failed. Logs a storage failure.
fn search_error(
    ctx: &mut Context,
    search: &Search,
    source: Source,
    segment: SegmentId,
    error: &store::Error,
) -> ReadError {
    // This is backpressure, not a storage failure.
    if matches!(error, store::Error::Overloaded) {
        return ReadError::Overloaded;
    }
    let asked_remote_primary = search.attempts.is_none() && source != Source::Node(ctx.rt.config.node);
    if asked_remote_primary {
        return ReadError::Unavailable;
    }
    ctx.log(LogEvent::ReadFailed { segment, offset: search.next, detail: error.to_string() });
    ReadError::Storage
}

fn query_replica(ctx: &mut Context, tag: ReadTag, source: Source, segment: SegmentId, search: &Search) {
    let at = ctx.meta.segment(segment).map_or(search.at, |entry| sought_in(ctx, entry, search));
    ctx.request_replica(source, ReadIo::Search(tag, segment), store::Request::SeekTime { segment, at });
}

/// The earlier dates that a slow clock may have given to records that were appended at or after the sought time.
fn slow_dates(ctx: &Context, search: &Search) -> Option<RangeInclusive<WallTime>> {
    if search.is_upper_bound {
        return None;
    }
    ctx.rt.clock.as_ref()?.slow_dates(search.at, ctx.rt.wall)
}

/// The append time to look for in `segment`.
fn sought_in(ctx: &Context, segment: &Segment, search: &Search) -> WallTime {
    slow_dates(ctx, search)
        .filter(|dates| segment.opened_at <= *dates.end())
        .map_or(search.at, |dates| *dates.start())
}

fn next_step(ctx: &Context, writer: &Writer, watermarks: &Watermarks, search: &Search) -> Step {
    let &Search { range, at, ticket, next, .. } = search;
    let vnode = ctx.meta.state_for(range.topic);
    if vnode.is_range_removed(range) {
        return Step::Done(TimeOffset::Removed);
    }
    if watermarks.is_watermark_stale(ctx, range, ticket) {
        return Step::AwaitWatermark;
    }
    if let Some(offsets) = writer.unpublished(range).filter(|_| !search.has_awaited_fsync) {
        return Step::AwaitFsync(offsets.end);
    }
    // Do not report the end of a range while its high watermark is unknown.
    let active = vnode.active_segment(range).map(|(_, active)| active.start.max(next));
    let location = active.map(|from| watermarks.locate(ctx, writer, range, from));
    if location == Some(Location::Unknown) {
        return Step::AwaitWatermark;
    }
    if at == Search::END {
        // Between a restart and the seal, only the replica knows the end.
        if let Some(Location::Segment { segment, from, known: false, .. }) = location
            && matches!(ctx.replicas.local(segment), Some(store::Status::Present(_)))
        {
            return Step::QueryReplica(segment, from);
        }
        return Step::Done(TimeOffset::At(watermarks.readable_end(ctx, writer, range)));
    }
    if let Some((segment, entry)) = first_candidate(ctx, writer, watermarks, search) {
        let from = next.max(entry.start);
        if entry.end().is_some_and(|end| end <= from || ctx.are_replicas_removed(entry)) {
            // Stop before the lost tail or segment, so that the reader learns of it.
            return Step::Done(TimeOffset::At(from));
        }
        return Step::QueryReplica(segment, from);
    }
    let end = watermarks.readable_end(ctx, writer, range);
    // Even a split or merged range may get records until its segment is sealed.
    let can_grow = active.is_some() || vnode.children_of(range).is_empty();
    Step::Done(if can_grow { TimeOffset::At(end) } else { TimeOffset::After(end) })
}

/// The first segment that may have, or have lost, a record from `search.next` on, at or after the sought time.
fn first_candidate<'a>(
    ctx: &'a Context,
    writer: &Writer,
    watermarks: &Watermarks,
    search: &Search,
) -> Option<(SegmentId, &'a Segment)> {
    let &Search { range, at, next, .. } = search;
    // Skip empty segments, whose replicas may never have been created.
    let has_records = |segment: &Segment| {
        let from = next.max(segment.start);
        match segment.end() {
            Some(end) => end > from,
            None => watermarks.locate(ctx, writer, range, from) != Location::End,
        }
    };
    let older = last_before_slow_period(ctx, search);
    // A slow clock may have dated the opening of a successor too.
    let earliest = slow_dates(ctx, search).map_or(at, |dates| *dates.start());
    ctx.meta.state_for(range.topic).segments_of(range).find(|(id, segment)| {
        // A segment's seal time is at least its last append time.
        let is_late_enough = |sealed| {
            let sought = if Some(*id) > older { sought_in(ctx, segment, search) } else { at };
            sealed >= sought
        };
        (has_records(segment) || has_open_gap(&ctx.meta, search, segment))
            && segment.sealed_at().is_none_or(is_late_enough)
            && !ended_before(ctx, *id, segment, earliest)
    })
}

/// Whether the search must stop at offsets that `segment` has lost. The end of a period has to include them instead.
fn has_open_gap(meta: &Catalog, search: &Search, segment: &Segment) -> bool {
    let Some((end, next_start)) = segment.end().zip(segment.next_start()) else { return false };
    let gap = end.max(search.next)..next_start;
    let vnode = meta.state_for(search.range.topic);
    !gap.is_empty()
        && !search.is_upper_bound
        && stops_at_losses(meta)
        && vnode.state_of_gaps(meta.cluster(), search.range, gap) != LossState::Accepted
}

/// The last segment that was sealed before a slow period, but at a later date than any in it. It separates that period
/// from older segments with the same dates.
fn last_before_slow_period(ctx: &Context, search: &Search) -> Option<SegmentId> {
    let dates = slow_dates(ctx, search)?;
    let is_older = |sealed| *dates.end() < sealed && sealed < search.at;
    let segments = ctx.meta.state_for(search.range.topic).segments_of(search.range);
    let (id, _) = segments.rev().find(|(_, row)| row.sealed_at().is_some_and(is_older))?;
    Some(id)
}
