//! Collects the records for one fetch or stream push, range by range.
//!
//! `fetch` decides where a reader starts and whether it waits. `positions` moves it through splits and
//! merges, and `readahead` caches prefetched batches.
//!
//! Invariants:
//! - Only committed records are delivered.
//! - A position advances past a record only when that record is delivered.
//! - A failed read never looks like the end of the data. The position stays, and the fetch fails unless other
//!   ranges returned records.
//! - Readers at the same offset share one store read.
//! - A reader consumes its ranges in order, regardless of what has been prefetched.

pub(super) mod budget;
pub(super) mod fallback;
mod prefetch;

use std::collections::BTreeMap;

use storage::format::batch::{Batch, HEADER_BYTES};
use storage::store;
use types::cursor::SpanPosition;
use types::{Offset, RangeId, SegmentId, limits};
use wire::Reason;

use self::budget::ReadBudget;
use self::fallback::{FailedReplicas, MissingReplicas, ReadError, start_replica_read};
use super::batch_slice::{BatchSlice, KeyFilter};
use super::high_watermark::locate::Location;
use super::high_watermark::{WatermarkWaiter, Watermarks};
use super::partial_batch_cache::PartialBatchCache;
use super::readahead::{Key, Readahead};
use super::skipped_records::{SkipTracker, end_of_expired};
use super::state::{BoundsBarrier, Read, decompressed_bytes};
use super::{positions, requests_of};
use crate::api::action::LogEvent;
use crate::api::event::{ConnectionId, RequestId};
use crate::budget::Limits;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::InternalEvent;
use crate::runtime::tags::read::ReadTimer;
use crate::write::Writer;

/// Suspended reads, in-flight store reads and the read caches.
#[derive(Debug)]
pub(super) struct Collector {
    running: BTreeMap<RequestId, Read>,
    /// The reads waiting for each in-flight store read.
    waiters: BTreeMap<Key, Vec<RequestId>>,
    /// The failures so far of each in-flight store read.
    attempts: BTreeMap<Key, FailedReplicas>,
    missing_replicas: MissingReplicas,
    readahead: Readahead,
    partial_batches: PartialBatchCache,
    pub(super) budget: ReadBudget,
    pub(super) skips: SkipTracker,
    pub(super) watermarks: Watermarks,
}

impl Collector {
    pub(super) fn topics(&self) -> impl Iterator<Item = types::TopicId> {
        self.running.values().map(|read| read.id)
    }

    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            running: BTreeMap::new(),
            waiters: BTreeMap::new(),
            attempts: BTreeMap::new(),
            missing_replicas: MissingReplicas::default(),
            readahead: Readahead::new(limits.read_cache_bytes),
            partial_batches: PartialBatchCache::new(limits.read_cache_bytes),
            budget: ReadBudget::new(limits),
            skips: SkipTracker::default(),
            watermarks: Watermarks::default(),
        }
    }

    /// Drops a closed connection's reads, so that they do not go on to long-poll.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.budget.forget(connection);
        while let Some((&id, _)) = self.running.range(requests_of(connection)).next() {
            self.running.remove(&id);
        }
    }

    pub(super) fn suspend(&mut self, id: RequestId, read: Read) {
        self.running.insert(id, read);
    }

    /// Takes back a suspended read. Returns `None` if it was dropped.
    pub(super) fn resume(&mut self, id: RequestId) -> Option<Read> {
        let mut read = self.running.remove(&id)?;
        read.was_suspended = true;
        Some(read)
    }

    /// Collects records until the response is full or the data ends. Returns `None` if the read is suspended.
    pub(super) fn collect(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        mut read: Read,
    ) -> Option<Read> {
        if read.scan.until == Some(Offset::ZERO) {
            self.skips.skip_removed_ranges(ctx, &mut read);
        }
        while let Some((range, position)) = read.current().or_else(|| read.recheck()) {
            // Its retry has a backoff.
            if read.unavailable.remove(&range.seq) && read.is_recheck {
                self.watermarks.skip_unavailable_range(ctx, range, &mut read);
                continue;
            }
            if read.final_deadline.is_some()
                && writer.unpublished(range).is_some_and(|offsets| offsets.contains(&position.next))
            {
                probe!("read: a fetch waits for the local primary's fsync");
                self.watermarks.skip_unavailable_range(ctx, range, &mut read);
                continue;
            }
            // The fast path: in a topic with many ranges, nearly all positions are at the end.
            if writer.open_end(range) == Some(position.next) {
                read.next_position();
                continue;
            }
            match self.watermarks.locate(ctx, writer, range, position.next) {
                Location::End if ctx.meta.state_for(range.topic).is_range_removed(range) => {
                    match read.scan.until {
                        // The scan was planned before the removal, and reads the later ranges by itself.
                        Some(until) => _ = self.skips.skip_absent_records(ctx, &mut read, position, until),
                        None => self.skips.skip_removed_ranges(ctx, &mut read),
                    }
                }
                Location::End if self.watermarks.seems_past_end(ctx, writer, range, position.next) => {
                    let ticket = *read.bounds_ticket.get_or_insert_with(|| self.watermarks.next_ticket());
                    if self.watermarks.is_watermark_stale(ctx, range, ticket) {
                        read = self.await_watermark(ctx, id, range, read)?;
                    } else if read.bounds_barrier == BoundsBarrier::Passed || !ctx.meta.may_be_stale() {
                        read.abort(Reason::PositionBeyondEnd);
                    } else if read.bounds_barrier == BoundsBarrier::Failed {
                        self.watermarks.skip_unavailable_range(ctx, range, &mut read);
                    } else {
                        read.bounds_barrier = BoundsBarrier::Needed;
                        return Some(read);
                    }
                }
                Location::End
                    if !(read.reports_end()
                        && self.watermarks.is_watermark_stale(ctx, range, read.ticket)) =>
                {
                    if read.waits {
                        self.watermarks.poll_watermark(ctx, range);
                    }
                    let end = end_of_expired(ctx, range, position.next);
                    if end.is_none_or(|end| self.skips.skip_absent_records(ctx, &mut read, position, end)) {
                        self.on_range_end(ctx, writer, &mut read);
                    }
                }
                Location::End | Location::Unknown => read = self.await_watermark(ctx, id, range, read)?,
                // A previous process left this segment, so it has not grown since the read reached its end.
                Location::Segment { known: false, .. } if read.is_recheck => read.next_position(),
                Location::Segment { segment, from, .. } => {
                    if !self.budget.admit(id, &mut read, ctx.rt.now) {
                        if read.is_empty() {
                            ctx.rt.timers.set_earliest(ReadTimer::Admit, ctx.rt.now);
                            self.suspend(id, read);
                            return None;
                        }
                        break;
                    }
                    if from > position.next && !self.skips.skip_absent_records(ctx, &mut read, position, from)
                    {
                        continue;
                    }
                    read.move_to(from);
                    let Some((slice, bytes)) = self.partial_batches.take(segment, from) else {
                        let Some((batches, bytes)) = self.readahead.take((segment, from)) else {
                            self.start_read(ctx, writer, id, read, (segment, from));
                            return None;
                        };
                        self.consume_batches(ctx, writer, &mut read, (segment, from), (&batches, bytes));
                        continue;
                    };
                    let filter = key_filter(ctx, range, position);
                    let count = read.count;
                    match read.take(slice, filter.as_ref()) {
                        Ok(rest) => self.partial_batches.put(segment, rest, bytes),
                        Err(error) => on_read_failed(ctx, &mut read, segment, from, &error.to_string()),
                    }
                    if read.count > count {
                        read.allowance.add(bytes);
                    }
                }
            }
        }
        self.budget.meter(&mut read, ctx.rt.now);
        Some(read)
    }

    /// Suspends the read for a watermark query. Returns it, at its next range, if none can be sent.
    fn await_watermark(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        range: RangeId,
        mut read: Read,
    ) -> Option<Read> {
        if self.watermarks.await_watermark(ctx, range, WatermarkWaiter::Read(id)) {
            self.suspend(id, read);
            return None;
        }
        self.watermarks.skip_unavailable_range(ctx, range, &mut read);
        Some(read)
    }

    /// Moves a reader at the end of a range into the range's children if it is fully consumed, or else to its
    /// next position.
    fn on_range_end(&self, ctx: &Context, writer: &Writer, read: &mut Read) {
        let (vnode, topic, index) = (ctx.meta.state_for(read.id), read.id, read.index);
        let consumed = |position: SpanPosition| {
            self.watermarks.is_range_consumed(
                ctx,
                writer,
                RangeId { topic, seq: position.range },
                position.next,
            )
        };
        if !consumed(read.positions[index]) {
            probe!(
                "read: a reader stays in an unsealed parent",
                !vnode.children_of(RangeId { topic, seq: read.positions[index].range }).is_empty()
            );
            return read.next_position();
        }
        match positions::advance_to_children(vnode, topic, &mut read.positions, index, consumed) {
            Some(new) => read.on_positions_replaced(new),
            None => read.next_position(),
        }
    }

    fn start_read(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        mut read: Read,
        (segment, from): Key,
    ) {
        let extra_ranges = read.on_read_started(segment.range);
        let is_new = !self.waiters.contains_key(&(segment, from));
        self.waiters.entry((segment, from)).or_default().push(id);
        if is_new {
            self.budget.reserve(&mut read, ctx.rt.config.frame_bytes_max);
            start_replica_read(ctx, segment, from, limits::READ_WINDOW_BYTES);
        }
        if !prefetch::is_likely_end(ctx, segment, from) {
            self.prefetch_ranges(ctx, writer, &read, extra_ranges);
        }
        self.running.insert(id, read);
    }

    /// Handles a read past the end of a replica. That is expected if the end was unknown, and an error if a
    /// committed record is known to exist there.
    fn on_replica_end(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        read: &mut Read,
        segment: SegmentId,
        from: Offset,
    ) {
        let location =
            read.current().map(|(range, position)| self.watermarks.locate(ctx, writer, range, position.next));
        match location {
            Some(Location::Segment { segment: current, .. }) if current != segment => {
                // The segment was sealed in the meantime. The reader continues in the next one.
            }
            Some(Location::Segment { known: true, .. }) => {
                on_read_failed(ctx, read, segment, from, "the replica ends before a committed record");
            }
            Some(Location::Unknown) => {}
            Some(Location::Segment { known: false, .. } | Location::End) | None => read.next_position(),
        }
    }

    /// Takes records from `batches`, which share one buffer of `buffer_bytes`.
    fn consume_batches(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        read: &mut Read,
        (segment, from): Key,
        (batches, buffer_bytes): (&[Batch], usize),
    ) {
        let (count, mut unpaid) = (read.count, buffer_bytes);
        let is_catching_up = self.prefetch_sequential(ctx, segment, batches);
        // Look these up once. There may be thousands of batches, and the reader stays in the same range.
        let location =
            read.current().map(|(range, position)| self.watermarks.locate(ctx, writer, range, position.next));
        let filter = read.current().and_then(|(range, position)| key_filter(ctx, range, position));
        if matches!(location, Some(Location::Segment { known: false, .. })) {
            ctx.emit(InternalEvent::StaleSegmentRead);
        }
        let may_read = |next: Offset| {
            matches!(location, Some(Location::Segment { segment: found, end, .. })
                if found == segment && end.is_none_or(|end| next < end))
        };
        for (index, batch) in batches.iter().enumerate() {
            let Some((_, position)) = read.current() else {
                if is_catching_up {
                    self.cache_readahead(
                        ctx,
                        writer,
                        (segment, batch.header.base_offset),
                        batches[index..].to_vec(),
                        buffer_bytes,
                    );
                }
                return;
            };
            // Stop at the sealed end or the high watermark, even if the replica holds more.
            if !may_read(position.next) {
                probe!("read: a replica returns records beyond the readable end");
                return;
            }
            let inside =
                batch.header.base_offset <= position.next && position.next < batch.header.end_offset();
            let take = |slice| read.take(slice, filter.as_ref());
            let taken = inside.then(|| BatchSlice::from_batch(segment, batch, position.next).and_then(take));
            let decompressed = decompressed_bytes(batch.header.flags.compression(), &batch.payload);
            if read.count > count {
                // A batch that is entered in the middle was decompressed before the reader saw it.
                let is_entered = position.next > batch.header.base_offset;
                read.allowance.add(std::mem::take(&mut unpaid) + if is_entered { decompressed } else { 0 });
            }
            match taken {
                Some(Ok(rest)) => self.partial_batches.put(segment, rest, buffer_bytes + decompressed),
                Some(Err(error)) => return on_read_failed(ctx, read, segment, from, &error.to_string()),
                None => {
                    return on_read_failed(ctx, read, segment, from, "the store returned the wrong batch");
                }
            }
        }
        // Without this check, an empty read would be retried forever.
        if read.current().is_some_and(|(_, position)| position.next == from) {
            on_read_failed(ctx, read, segment, from, "the store returned no batches");
        }
    }

    /// Returns the reads that were waiting for a store read.
    pub(super) fn finish_store_read(
        &mut self,
        ctx: &Context,
        writer: &Writer,
        key: Key,
        result: &mut Result<Vec<Batch>, ReadError>,
    ) -> Vec<RequestId> {
        let ids = self.waiters.remove(&key).unwrap_or_default();
        let is_prefetch = self.readahead.on_completed(key) && ids.is_empty();
        // Ignore a failed prefetch. A reader that needs the data repeats the read and sees the error.
        if let Ok(batches) = result {
            self.budget.on_batches_read(key.0.range.topic, batches);
            if is_prefetch {
                let bytes = stored_bytes(batches);
                self.cache_readahead(ctx, writer, key, std::mem::take(batches), bytes);
            }
        }
        ids
    }

    /// Gives the result of a store read to one of the reads that waited for it.
    pub(super) fn apply_store_read(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        read: &mut Read,
        (segment, from): Key,
        result: &Result<Vec<Batch>, ReadError>,
    ) {
        let bytes = result.as_deref().map_or(0, stored_bytes);
        let may_keep = self.budget.may_keep(read, bytes, ctx.rt.now);
        match result {
            Ok(_) if !may_keep => {}
            Ok(batches) => self.consume_batches(ctx, writer, read, (segment, from), (batches, bytes)),
            Err(ReadError::Store(store::Error::EndOfData { .. })) => {
                self.on_replica_end(ctx, writer, read, segment, from)
            }
            // The segment was sealed empty and deleted, or its topic was deleted. Locate the offset
            // again.
            Err(ReadError::Store(store::Error::NoSuchSegment)) if !ctx.meta.contains_segment(segment) => {}
            // The seal is about to record the loss, which the retry then reports.
            Err(ReadError::Store(store::Error::Damaged(_) | store::Error::NoSuchSegment))
                if writer.is_recovering(segment) =>
            {
                ctx.emit(InternalEvent::ReadFailed(segment));
                self.watermarks.skip_unavailable_range(ctx, segment.range, read);
            }
            // This is backpressure, not a storage failure.
            Err(ReadError::Store(store::Error::Overloaded)) => read.fail_range(Reason::Overloaded),
            Err(ReadError::Unavailable) => self.watermarks.skip_unavailable_range(ctx, segment.range, read),
            Err(ReadError::Unrecoverable { resumes }) => {
                self.skips.skip_corrupt_records(ctx, read, segment, from, *resumes)
            }
            Err(ReadError::Store(error)) => {
                on_read_failed(ctx, read, segment, from, &error.to_string());
            }
        }
    }
}

/// The memory that the result of a store read occupies.
fn stored_bytes(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| HEADER_BYTES + batch.payload.len()).sum()
}

/// The filter for a position that covers only part of its range, or `None` if it covers all of it.
fn key_filter(ctx: &Context, range: RangeId, position: SpanPosition) -> Option<KeyFilter> {
    let vnode = ctx.meta.state_for(range.topic);
    let (topic, entry) = (vnode.topic(range.topic)?, vnode.range(range)?);
    let (keyspace, hash, stored) = (topic.keyspace, topic.key_hash, entry.span);
    (position.span != stored).then_some(KeyFilter { selected: position.span, stored, keyspace, hash })
}

fn on_read_failed(ctx: &mut Context, read: &mut Read, segment: SegmentId, offset: Offset, detail: &str) {
    ctx.log(LogEvent::ReadFailed { segment, offset, detail: detail.to_owned() });
    ctx.emit(InternalEvent::ReadFailed(segment));
    read.fail_range(Reason::Storage);
}
