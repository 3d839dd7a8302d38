//! Reads one range at one offset: from a cache, the local store, a peer or the location.
//!
//! Invariants:
//! - Only committed records are returned, and they start exactly at the requested offset.
//! - A failed read never looks like the end or like a gap.
//! - Callers at the same offset share one store read.

pub(super) mod batches;
pub(super) mod budget;
mod decode;
mod fallback;
pub(super) mod prefetch;
pub(super) mod remote;

use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use metadata::vnode::Segment;
use storage::format::batch::Batch;
use storage::store;
use types::collections::SortedMap;
use types::{Offset, RangeId, SegmentId, TopicId};

use self::batches::{Batches, stored_bytes};
use self::budget::ReadBudget;
use self::fallback::{MissingReplicas, StoreFailure, start_replica_read};
use super::end_check::{EndChecks, EndWaiter};
use super::gap::{Gap, end_of_expired};
use super::high_watermark::locate::Location;
use super::high_watermark::{WatermarkWaiter, Watermarks};
use super::loss::Findings;
use super::partial_batch_cache::PartialBatchCache;
use super::readahead::{Key, Readahead};
use super::shared_reads::SharedReads;
use super::{Caller, Reader, Stable, complete};
use crate::api::action::LogEvent;
use crate::budget::Limits;
use crate::context::Context;
use crate::probe::probe;
use crate::replica::Attempts;
use crate::runtime::InternalEvent;
use crate::runtime::tags::read::{ReadError, ReadOutcome, ReadTag, ReadTimer};
use crate::write::Writer;

/// What a range has at an offset.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is never stored, and a box would cost every read")]
pub(crate) enum Found {
    /// The caller takes what it needs, and passes the rest to [`Reader::finish`].
    Batches(Batches),
    Gap(Gap),
    /// Nothing is known to be committed there yet, or it follows the start of an open transaction.
    End,
    /// The range was split or merged and ends there for good. Its keys continue in its children.
    Replaced,
    /// All of the range has expired, and its row was removed.
    Removed,
    /// There are records, but the user's memory or quota allows no more in this reply.
    OverBudget,
}

type ReadResult = Result<Found, ReadError>;

impl Reader {
    /// Reads `range` at `offsets.start`. A gap stops at `offsets.end`, whereas batches are not cut there.
    ///
    /// After `Pending`, the caller's tag comes back once, and the caller repeats the call or cancels it. The
    /// result is thus judged by the bounds and the budget that hold when the caller takes it.
    ///
    /// After `Unavailable` or `Downloading`, the waits on the range are woken when it is worth another try.
    pub(crate) fn read(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        range: RangeId,
        offsets: Range<Offset>,
    ) -> Poll<ReadResult> {
        let at = Target { range, from: offsets.start, until: offsets.end };
        let mut result = self.ranges.read(ctx, writer, caller, at);
        if let Poll::Ready(found) = result {
            result = decode::decode(ctx, caller, found);
        }
        if let Poll::Ready(Ok(Found::Batches(batches))) = result {
            let stable = self.ranges.stable_for(ctx, writer, caller, range);
            result = Poll::Ready(visible_part(batches, stable, at));
        }
        if let Poll::Ready(Ok(Found::Gap(gap))) = result
            && gap.is_loss()
        {
            let judged = self.ranges.losses.judge(ctx, caller.tag, (range, at.from), gap);
            result = judged.map_or(Poll::Pending, |gap| Poll::Ready(Ok(Found::Gap(gap))));
        }
        match &result {
            Poll::Pending => self.ranges.suspend(caller.tag, at),
            Poll::Ready(Err(ReadError::Unavailable)) => self.retry_later(ctx, range),
            // No download starts while the cache is taken, so none may be there to wake the caller.
            Poll::Ready(Err(ReadError::Downloading | ReadError::ObjectStoreUnavailable)) => {
                ctx.rt
                    .timers
                    .set_earliest(ReadTimer::Download(range.topic), ctx.rt.now.plus(super::CACHE_TICK));
            }
            Poll::Ready(Ok(Found::Gap(gap))) => {
                assert!(at.from < gap.next && gap.next <= at.until, "{gap:?} is not within {at:?}");
            }
            Poll::Ready(Ok(Found::Batches(batches))) => {
                let offsets = &batches.offsets;
                assert!(offsets.start == at.from && !offsets.is_empty(), "{offsets:?} do not start {at:?}");
                assert!(
                    batches.stable_end().is_none_or(|end| offsets.end <= end),
                    "{offsets:?} of {range:?} pass the last stable offset"
                );
                let last = self.locate(ctx, writer, range, Offset(offsets.end.0 - 1));
                assert!(
                    matches!(last, Location::Segment { .. }),
                    "{offsets:?} of {range:?} are not committed"
                );
            }
            Poll::Ready(_) => {}
        }
        result
    }

    /// Wakes the waits on an unavailable range after a backoff.
    pub(crate) fn retry_later(&mut self, ctx: &mut Context, range: RangeId) {
        self.ranges.watermarks.mark_range_unavailable(ctx, range);
    }

    /// Whether a read at `next` would find [`Found::Replaced`].
    pub(crate) fn is_consumed(&self, ctx: &Context, writer: &Writer, range: RangeId, next: Offset) -> bool {
        self.ranges.watermarks.is_range_consumed(ctx, writer, range, next)
    }
}

/// Suspended reads, in-flight store reads and the read caches.
#[derive(Debug)]
pub(super) struct RangeReader {
    /// The reads that returned `Pending`, each with its answer once that has arrived.
    suspended: SortedMap<ReadTag, (Target, Option<Answer>)>,
    /// The reads waiting for each in-flight store read.
    waiters: SortedMap<Key, Vec<ReadTag>>,
    /// The failures so far of each in-flight store read.
    attempts: SortedMap<Key, Attempts>,
    missing_replicas: MissingReplicas,
    fallbacks: SortedMap<SegmentId, remote::Fallback>,
    readahead: Readahead,
    shared_reads: SharedReads,
    partial_batches: PartialBatchCache,
    budget: ReadBudget,
    /// The callers whose batches a task examines, each with the result once that has arrived.
    findings: SortedMap<ReadTag, Option<decode::Findings>>,
    pub(super) losses: Findings,
    pub(super) end_checks: EndChecks,
    pub(super) watermarks: Watermarks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Target {
    range: RangeId,
    from: Offset,
    until: Offset,
}

/// What a suspended read was waiting for.
#[derive(Debug)]
pub(super) enum Answer {
    Admitted,
    Watermark {
        succeeded: bool,
    },
    Disputed,
    Barrier {
        confirmed: bool,
    },
    Stored(SegmentId, Result<Arc<Vec<Batch>>, StoreFailure>),
    Decoded(Box<Batches>),
    /// The loss that the read has found, unless it could not be recorded in time.
    Loss(Option<Gap>),
}

impl RangeReader {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            suspended: SortedMap::new(),
            waiters: SortedMap::new(),
            attempts: SortedMap::new(),
            missing_replicas: MissingReplicas::default(),
            fallbacks: SortedMap::new(),
            readahead: Readahead::new(limits.read_cache_bytes),
            shared_reads: SharedReads::new(limits.read_cache_bytes),
            partial_batches: PartialBatchCache::new(limits.read_cache_bytes),
            budget: ReadBudget::new(limits),
            findings: SortedMap::new(),
            losses: Findings::default(),
            end_checks: EndChecks::default(),
            watermarks: Watermarks::default(),
        }
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.suspended.values().map(|(at, _)| at.range.topic).chain(self.end_checks.topics())
    }

    pub(super) fn check_invariants(&self) {
        for key in self.readahead.in_flight() {
            assert!(self.waiters.contains_key(key), "a caller can join every prefetch");
        }
        self.shared_reads.check_invariants();
        self.partial_batches.check_invariants();
        self.budget.check_invariants();
        self.end_checks.check_invariants();
    }

    fn suspend(&mut self, tag: ReadTag, at: Target) {
        let earlier = self.suspended.insert(tag, (at, None));
        assert!(earlier.is_none(), "{tag:?} has one read at a time");
    }

    pub(super) fn cancel(&mut self, tag: ReadTag) {
        self.suspended.remove(&tag);
        self.findings.remove(&tag);
        self.losses.cancel(tag);
    }

    /// Returns the tag of a suspended read to its caller, unless the read was cancelled.
    pub(super) fn answer(&mut self, ctx: &mut Context, tag: ReadTag, answer: Answer) {
        let Some((_, slot)) = self.suspended.get_mut(&tag) else { return };
        let is_admitted = matches!(answer, Answer::Admitted);
        assert!(slot.replace(answer).is_none(), "{tag:?} waits for one thing at a time");
        complete(ctx, tag, if is_admitted { ReadOutcome::Admitted } else { ReadOutcome::Readable });
    }

    fn read(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        at: Target,
    ) -> Poll<ReadResult> {
        let Some((before, answer)) = self.suspended.remove(&caller.tag) else {
            return self.look_up(ctx, writer, caller, at);
        };
        assert_eq!(before, at, "a caller repeats its pending read");
        caller.was_suspended = true;
        match answer.expect("a caller waits for its tag") {
            Answer::Admitted => {
                let result = self.look_up(ctx, writer, caller, at);
                self.admit_after(ctx, &caller.allowance);
                return result;
            }
            Answer::Watermark { succeeded: false } => return Poll::Ready(Err(ReadError::Unavailable)),
            Answer::Watermark { succeeded: true } => {}
            Answer::Loss(gap) => return Poll::Ready(gap.map(Found::Gap).ok_or(ReadError::Unavailable)),
            Answer::Disputed => {
                caller.was_disputed = true;
                return Poll::Ready(Err(ReadError::Unavailable));
            }
            Answer::Barrier { confirmed } => caller.bounds_barrier = Some(confirmed),
            Answer::Decoded(batches) => {
                // Retention or a swap may have removed the segment meanwhile.
                if self.readable_until(ctx, writer, (batches.segment, at.from)) >= Some(batches.offsets.end) {
                    return Poll::Ready(Ok(Found::Batches(*batches)));
                }
            }
            Answer::Stored(segment, stored) => {
                let bytes = stored.as_deref().map_or(0, |batches| stored_bytes(batches));
                let first = stored.as_deref().ok().and_then(|batches| batches.first());
                let needed = first.map_or(0, budget::reserved_bytes).max(bytes);
                let may_keep =
                    self.budget.may_keep(&mut caller.allowance, at.range.topic, needed, ctx.rt.now);
                let result = match stored {
                    Ok(_) if !may_keep => None,
                    Ok(stored) => self.committed_batches(ctx, writer, (segment, at.from), stored, bytes),
                    Err(failure) => self.on_store_failure(ctx, writer, at, segment, failure),
                };
                if let Some(result) = result {
                    return Poll::Ready(result);
                }
            }
        }
        self.look_up(ctx, writer, caller, at)
    }

    fn look_up(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        at: Target,
    ) -> Poll<ReadResult> {
        let Target { range, from, until } = at;
        if caller.final_deadline.is_some()
            && writer.unpublished(range).is_some_and(|offsets| offsets.contains(&from))
        {
            probe!("read: a fetch waits for the local primary's fsync");
            return Poll::Ready(Err(ReadError::Unavailable));
        }
        // The fast path: in a topic with many ranges, nearly all reads are at the end.
        if writer.open_end(range) == Some(from) {
            return Poll::Ready(Ok(Found::End));
        }
        let vnode = ctx.meta.state_for(range.topic);
        if let Some(row) = vnode.range(range).filter(|row| from < row.start) {
            return Poll::Ready(Ok(Found::Gap(Gap::expired(vnode, range, from..row.start.min(until)))));
        }
        Poll::Ready(Ok(match self.watermarks.locate(ctx, writer, range, from) {
            Location::End if vnode.is_range_removed(range) => Found::Removed,
            Location::End if self.watermarks.seems_past_end(ctx, writer, range, from) => {
                return self.check_bounds(ctx, caller, range);
            }
            Location::End if !self.needs_fresh_end(ctx, caller, range) => {
                self.at_end(ctx, writer, caller, at)
            }
            Location::Unknown if caller.skips_unknown_watermark => {
                if self.watermarks.query_watermark(ctx, range).is_none() {
                    return Poll::Ready(Err(ReadError::Unavailable));
                }
                Found::End
            }
            Location::End | Location::Unknown => return self.await_watermark(ctx, caller, range),
            // A previous process left this segment, so it has not grown since the caller reached its end.
            Location::Segment { known: false, .. } if caller.is_recheck => Found::End,
            Location::Segment { from: first, .. } if first > from => {
                Found::Gap(Gap::absent(vnode, range, from..first.min(until)))
            }
            Location::Segment { segment, .. } => {
                return match self.stable_for(ctx, writer, caller, range) {
                    Some(stable) if from >= stable.end => {
                        self.at_stable_end(ctx, writer, caller, at, &stable)
                    }
                    _ => self.read_segment(ctx, writer, caller, (segment, from)),
                };
            }
        }))
    }

    /// For a reader of committed records who has reached the last stable offset that this node knows.
    fn at_stable_end(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        at: Target,
        stable: &Stable,
    ) -> Poll<ReadResult> {
        let lacks_watermark = self.watermarks.is_watermark_stale(ctx, at.range, 0);
        if lacks_watermark || self.needs_fresh_end(ctx, caller, at.range) {
            return self.await_watermark(ctx, caller, at.range);
        }
        if !stable.is_current {
            return Poll::Ready(Err(ReadError::Unavailable));
        }
        Poll::Ready(Ok(self.at_end(ctx, writer, caller, at)))
    }

    fn stable_for(&self, ctx: &Context, writer: &Writer, caller: &Caller, range: RangeId) -> Option<Stable> {
        if caller.reads_uncommitted { None } else { self.watermarks.stable(ctx, writer, range) }
    }

    fn needs_fresh_end(&self, ctx: &Context, caller: &Caller, range: RangeId) -> bool {
        caller.reports_end() && self.watermarks.is_watermark_stale(ctx, range, caller.ticket)
    }

    fn at_end(&mut self, ctx: &mut Context, writer: &Writer, caller: &Caller, at: Target) -> Found {
        let Target { range, from, until } = at;
        if caller.waits || caller.awaits_download {
            self.watermarks.poll_watermark(ctx, range);
        }
        let vnode = ctx.meta.state_for(range.topic);
        if let Some(end) = end_of_expired(vnode, range, from) {
            Found::Gap(Gap::absent(vnode, range, from..end.min(until)))
        } else if self.watermarks.is_range_consumed(ctx, writer, range, from) {
            assert!(vnode.active_segment(range).is_none(), "no reader leaves {range:?} while it can grow");
            Found::Replaced
        } else {
            probe!("read: a reader stays in an unsealed parent", !vnode.children_of(range).is_empty());
            Found::End
        }
    }

    /// Refuses an offset that seems to be beyond the end, once neither the watermark nor the metadata is stale.
    fn check_bounds(&mut self, ctx: &mut Context, caller: &mut Caller, range: RangeId) -> Poll<ReadResult> {
        let ticket = *caller.bounds_ticket.get_or_insert_with(|| self.watermarks.next_ticket());
        if self.watermarks.is_watermark_stale(ctx, range, ticket) {
            return self.await_watermark(ctx, caller, range);
        }
        match caller.bounds_barrier {
            Some(true) => Poll::Ready(Err(ReadError::BeyondEnd)),
            None if self.end_checks.start(ctx, EndWaiter::read(caller.tag, range.topic)).is_ok() => {
                Poll::Pending
            }
            Some(false) | None => Poll::Ready(Err(ReadError::Unavailable)),
        }
    }

    fn await_watermark(
        &mut self,
        ctx: &mut Context,
        caller: &mut Caller,
        range: RangeId,
    ) -> Poll<ReadResult> {
        let is_new = !self.watermarks.is_querying(range);
        if !self.watermarks.await_watermark(ctx, range, WatermarkWaiter::Read(caller.tag)) {
            return Poll::Ready(Err(ReadError::Unavailable));
        }
        if is_new {
            caller.lookahead.on_query();
        }
        Poll::Pending
    }

    fn read_segment(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        key @ (segment, from): Key,
    ) -> Poll<ReadResult> {
        let topic = segment.range.topic;
        let allowance = &mut caller.allowance;
        if !self.budget.admit(ctx, caller.tag, allowance, topic) {
            if !allowance.may_queue() {
                return Poll::Ready(Ok(Found::OverBudget));
            }
            ctx.rt.timers.set_earliest(ReadTimer::Admit, ctx.rt.now);
            return Poll::Pending;
        }
        if let Some(result) = self.cached_batches(ctx, writer, key, caller.needs_whole_batches) {
            return Poll::Ready(result);
        }
        if let Some((stored, bytes)) = self.shared_reads.read(key)
            && let Some(result) = self.committed_batches(ctx, writer, key, stored.into(), bytes)
        {
            caller.uninterrupted_bytes += bytes;
            return Poll::Ready(result);
        }
        if self.reads_location(ctx, segment) {
            return self.read_location(ctx, writer, caller, key);
        }
        let is_new = !self.waiters.contains_key(&key);
        self.waiters.entry(key).or_default().push(caller.tag);
        let catch_up_bytes = self.catch_up_bytes(ctx, writer, caller, key);
        if is_new {
            let bytes = catch_up_bytes.unwrap_or(caller.window_bytes);
            self.budget.reserve(&mut caller.allowance, topic, bytes, ctx.rt.config.frame_bytes_max);
            start_replica_read(ctx, segment, from, bytes);
        }
        caller.lookahead.on_store_read(ctx, key, catch_up_bytes);
        Poll::Pending
    }

    /// Answers the reads that were waiting for a store read.
    pub(super) fn finish_store_read(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        key: Key,
        result: Result<Vec<Batch>, StoreFailure>,
    ) {
        let tags = self.waiters.remove(&key).unwrap_or_default();
        let is_prefetch = self.readahead.on_completed(key) && tags.is_empty();
        if let Ok(batches) = &result {
            self.budget.on_batches_read(key.0.range.topic, batches);
            if let Some(last) = batches.last() {
                self.losses.on_readable(ctx, key.0, key.1..last.header.end_offset());
            }
            let bytes = stored_bytes(batches);
            if self.shared_reads.suits(bytes)
                && let Some(end) = self.readable_until(ctx, writer, key)
            {
                let committed = batches.partition_point(|batch| batch.header.end_offset() <= end);
                self.shared_reads.offer(key, &batches[..committed], bytes);
            }
        }
        match result {
            Ok(batches) if is_prefetch => {
                let bytes = stored_bytes(&batches);
                self.cache_readahead(ctx, writer, key, batches, bytes);
            }
            // Nobody learns of a failed prefetch. A caller that needs the data repeats it and sees the error.
            result => {
                let shared = result.map(Arc::from);
                for tag in tags {
                    self.answer(ctx, tag, Answer::Stored(key.0, shared.clone()));
                }
            }
        }
    }

    /// Returns `None` if the offset must be located again.
    fn on_store_failure(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        Target { range, from, until }: Target,
        segment: SegmentId,
        failure: StoreFailure,
    ) -> Option<ReadResult> {
        use store::Error as E;
        let is_end_of_replica = matches!(failure, StoreFailure::Store(E::EndOfData { .. }));
        let is_loss = matches!(failure, StoreFailure::Unrecoverable { .. });
        let result = match failure {
            StoreFailure::Store(E::EndOfData { .. }) => {
                match self.watermarks.locate(ctx, writer, range, from) {
                    // The segment was sealed in the meantime. The read continues in the next one.
                    Location::Segment { segment: current, .. } if current != segment => return None,
                    Location::Segment { known: true, .. } => {
                        Err(read_failed(ctx, (segment, from), "the replica ends before a committed record"))
                    }
                    Location::Segment { known: false, .. } => Ok(Found::End),
                    Location::End | Location::Unknown => return None,
                }
            }
            // The segment was deleted, or replaced by compaction.
            _ if !ctx.meta.contains_segment(segment) => return None,
            StoreFailure::Moved => return None,
            StoreFailure::Location(error) => Err(error),
            // The seal is about to record the loss, which the retry then reports.
            StoreFailure::Store(E::Damaged(_) | E::NoSuchSegment) if writer.is_recovering(segment) => {
                ctx.emit(InternalEvent::ReadFailed(segment));
                Err(ReadError::Unavailable)
            }
            // This is backpressure, not a storage failure.
            StoreFailure::Store(E::Overloaded) => Err(ReadError::Overloaded),
            StoreFailure::Unavailable => Err(ReadError::Unavailable),
            StoreFailure::Unrecoverable { resumes, is_corrupt } => {
                ctx.emit(InternalEvent::ReadFailed(segment));
                let to =
                    ctx.meta.segment(segment).and_then(Segment::end).map_or(resumes, |end| resumes.min(end));
                if to <= from {
                    return Some(Err(ReadError::Storage));
                }
                let remote = ctx.meta.segment(segment).and_then(|row| row.remote.as_deref());
                let is_given_up = remote.is_some_and(|it| ctx.meta.accepts_loss_in(segment.range.topic, it));
                let is_corrupt = is_corrupt && !is_given_up;
                Ok(Found::Gap(Gap { is_corrupt, ..Gap::lost(from..to.min(until)) }))
            }
            StoreFailure::Store(error) => Err(read_failed(ctx, (segment, from), &error.to_string())),
        };
        assert!(
            is_end_of_replica || !matches!(result, Ok(Found::End)),
            "a failed read never looks like the end"
        );
        assert!(is_loss || !matches!(result, Ok(Found::Gap(_))), "a failed read never looks like a gap");
        Some(result)
    }
}

/// What a caller may see of committed batches. With `stable`, that is only those of finished transactions.
fn visible_part(mut batches: Batches, stable: Option<Stable>, at: Target) -> ReadResult {
    if let Some(stable) = stable
        && !batches.limit_to(stable)
    {
        // The segment was sealed during the read, and the ledger has yet to follow.
        return Err(ReadError::Unavailable);
    }
    match batches.stop_at_unknown_outcome() {
        Some(end) => Ok(Found::Gap(Gap::lost(at.from..end.min(at.until)))),
        None => Ok(Found::Batches(batches)),
    }
}

fn read_failed(ctx: &mut Context, (segment, offset): Key, detail: &str) -> ReadError {
    ctx.log(LogEvent::ReadFailed { segment, offset, detail: detail.to_owned() });
    ctx.emit(InternalEvent::ReadFailed(segment));
    ReadError::Storage
}
