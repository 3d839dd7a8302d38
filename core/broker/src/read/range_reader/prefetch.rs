//! Starts the store reads and watermark queries for the ranges that a caller will visit next, so that many
//! ranges do not cost a round trip each. The batches go to the readahead cache.

use storage::format::batch::Batch;
use storage::store::Status;
use types::{KeySpan, Offset, RangeId, SegmentId, limits};

use super::fallback::start_replica_read;
use super::{RangeReader, stored_bytes};
use crate::context::Context;
use crate::read::high_watermark::locate::Location;
use crate::read::readahead::Key;
use crate::read::{Caller, Reader};
use crate::write::Writer;

/// Ranges examined per request that may be sent. In a topic with many ranges, most have nothing to read.
const PROBES_PER_PREFETCH: usize = 8;
/// Queries are cheap, so their window grows faster than that of store reads.
const QUERY_WINDOW_GROWTH: usize = 8;
const QUERY_WINDOW_MAX: usize = 1024;
/// The fewest ranges read concurrently for a caller that is catching up. So few ranges fill its reply that the window
/// would never grow, and what this reply leaves of them starts the next one.
const CATCH_UP_READ_WINDOW: usize = 4;

/// How far to work ahead of one caller. It starts at nothing, because the first range may fill the reply.
#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// Ranges read concurrently. Doubles with each range that does not fill the reply.
    read_window: usize,
    last_read: Option<RangeId>,
    /// The most that the caller has taken from one read.
    taken_bytes_max: usize,
    /// The mean stored size of the offsets that the caller took last.
    offset_bytes: u64,
    /// The caller's largest read of a backlog.
    catch_up_bytes: usize,
    /// Watermarks queried concurrently. Grows with each query that was not sent ahead.
    query_window: usize,
    due: Due,
}

/// What the next `prefetch` may start.
#[derive(Debug, Default)]
struct Due {
    reads: usize,
    queries: usize,
}

impl Lookahead {
    pub(super) fn on_store_read(
        &mut self,
        ctx: &Context,
        (segment, from): Key,
        catch_up_bytes: Option<usize>,
    ) {
        if self.last_read.replace(segment.range) != Some(segment.range) {
            self.read_window = (self.read_window * 2).clamp(1, limits::READS_AHEAD_PER_READER_MAX);
        }
        if let Some(bytes) = catch_up_bytes {
            self.catch_up_bytes = self.catch_up_bytes.max(bytes);
        }
        // A wider window of such large reads would fill the read-ahead cache.
        if self.catch_up_bytes > 0 {
            self.read_window = CATCH_UP_READ_WINDOW;
        }
        if !is_likely_end(ctx, segment, from) {
            self.due = Due { reads: self.read_window - 1, queries: 0 };
        }
    }

    pub(super) fn on_taken(&mut self, batches: &[Batch]) {
        let Some((first, last)) = batches.first().zip(batches.last()) else { return };
        let bytes = stored_bytes(batches);
        let offsets = last.header.end_offset().since(first.header.base_offset);
        self.taken_bytes_max = self.taken_bytes_max.max(bytes);
        self.offset_bytes = bytes as u64 / offsets.max(1);
    }

    /// The next ranges probably have as much as the last ones. What a read leaves of a range costs a round trip that
    /// overlaps with no other, so with small reads a consumer that has fallen behind would stay behind.
    fn read_bytes(&self) -> usize {
        let usual = (2 * self.taken_bytes_max).clamp(limits::READ_AHEAD_BYTES, limits::READ_WINDOW_BYTES);
        usual.max(self.catch_up_bytes)
    }

    pub(super) fn on_query(&mut self) {
        self.query_window = (self.query_window * QUERY_WINDOW_GROWTH).clamp(1, QUERY_WINDOW_MAX);
        self.due = Due { reads: 0, queries: self.query_window - 1 };
    }
}

impl Reader {
    /// Starts reading `bytes` at `offset`, where the caller's next reply will begin.
    pub(crate) fn read_ahead(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        range: RangeId,
        offset: Offset,
        bytes: usize,
    ) {
        if let Location::Segment { segment, from, known: true, .. } = self.locate(ctx, writer, range, offset)
            && self.ranges.readahead.is_under_half_full()
        {
            self.ranges.prefetch(ctx, segment, from, bytes);
        }
    }

    /// Follows a read that is pending. `upcoming` lists where the caller will read next, and for which keys.
    pub(crate) fn prefetch(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        mut upcoming: impl Iterator<Item = (RangeId, Offset, KeySpan)>,
    ) {
        let Due { reads, queries } = std::mem::take(&mut caller.lookahead.due);
        let ranges = &mut self.ranges;
        let mut remaining = reads + queries;
        let mut children = Vec::new();
        let probes = remaining * PROBES_PER_PREFETCH;
        for _ in 0..probes {
            if remaining == 0 || (reads > 0 && !ranges.readahead.has_capacity()) {
                return;
            }
            let Some((range, offset, keys)) = children.pop().or_else(|| upcoming.next()) else { return };
            if writer.open_end(range) == Some(offset) {
                continue;
            }
            // A cursor from another node is often ahead of the watermarks that are cached here.
            let is_ahead = |ticket| {
                ranges.watermarks.is_watermark_stale(ctx, range, ticket)
                    && ranges.watermarks.seems_past_end(ctx, writer, range, offset)
            };
            let needs_query =
                || ranges.needs_fresh_end(ctx, caller, range) || caller.bounds_ticket.is_some_and(is_ahead);
            match ranges.watermarks.locate(ctx, writer, range, offset) {
                Location::Segment { .. } if reads == 0 => {}
                Location::Segment { segment, from, known: false, .. }
                    if is_likely_end(ctx, segment, from) => {}
                Location::Segment { segment, from, .. } => {
                    remaining -= 1;
                    ranges.prefetch(ctx, segment, from, caller.lookahead.read_bytes());
                }
                // The caller will continue in the child ranges, lower half first.
                Location::End if queries == 0 || !needs_query() => {
                    children
                        .extend(ranges.split_children(ctx, writer, range, offset, keys).into_iter().rev());
                }
                Location::End | Location::Unknown if ranges.watermarks.is_backing_off(range) => {}
                Location::End | Location::Unknown => {
                    remaining -= 1;
                    ranges.watermarks.query_watermark(ctx, range);
                }
            }
        }
    }
}

impl RangeReader {
    /// The size of the next read, if the segment has and the reply takes more than the caller's usual read.
    ///
    /// The reads of one range cannot overlap, and each waits for a disk that is busy with appends. If they stayed
    /// small, a consumer that has dropped out of the tail cache would read more slowly than producers write.
    pub(super) fn catch_up_bytes(
        &self,
        ctx: &Context,
        writer: &Writer,
        caller: &Caller,
        key @ (_, from): Key,
    ) -> Option<usize> {
        let backlog = self.readable_until(ctx, writer, key)?.since(from);
        let estimate = backlog.min(caller.wanted_records.into()) * caller.lookahead.offset_bytes;
        // A read ends before the batch that does not fit, which would then need one of its own.
        let padded = (estimate + estimate / 4).min(limits::CATCH_UP_READ_BYTES_MAX as u64) as usize;
        let allowance = &caller.allowance;
        let bytes = padded.min(allowance.bytes_max.saturating_sub(allowance.bytes));
        (bytes > caller.window_bytes && allowance.can_grow(bytes)).then_some(bytes)
    }

    /// The children that a reader of `span` continues in, if `range` was split and is fully consumed at
    /// `offset`.
    fn split_children(
        &self,
        ctx: &Context,
        writer: &Writer,
        range: RangeId,
        offset: Offset,
        span: KeySpan,
    ) -> Vec<(RangeId, Offset, KeySpan)> {
        let vnode = ctx.meta.state_for(range.topic);
        let children = vnode.children_of(range);
        if children.len() < 2 || !self.watermarks.is_range_consumed(ctx, writer, range, offset) {
            return Vec::new();
        }
        let ids = children.iter().map(|seq| RangeId { topic: range.topic, seq: *seq });
        let overlaps = |id: &RangeId| {
            vnode.range(*id).is_some_and(|half| half.span.covers(span) || span.covers(half.span))
        };
        ids.filter(overlaps).map(|id| (id, Offset::ZERO, span)).collect()
    }

    /// Caches the batches that are known to be committed. In a busy range, a replica is ahead of the cached watermark.
    pub(super) fn cache_readahead(
        &mut self,
        ctx: &Context,
        writer: &Writer,
        key: Key,
        mut batches: Vec<Batch>,
        buffer_bytes: usize,
    ) {
        let Some(end) = self.readable_until(ctx, writer, key) else { return };
        batches.retain(|batch| batch.header.end_offset() <= end);
        if !batches.is_empty() {
            self.readahead.insert(key, batches, buffer_bytes);
        }
    }

    /// Prefetches twice the size of `batches` for a reader that is catching up in a sealed segment. Returns
    /// `false` if the segment is still active.
    pub(super) fn prefetch_sequential(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        batches: &[Batch],
    ) -> bool {
        let end = ctx.meta.state_for(segment.range.topic).segment(segment).and_then(|entry| entry.end());
        let Some((end, last)) = end.zip(batches.last()) else { return false };
        if last.header.end_offset() < end && self.readahead.is_under_half_full() {
            self.prefetch(
                ctx,
                segment,
                last.header.end_offset(),
                (2 * stored_bytes(batches)).min(limits::CATCH_UP_READ_BYTES_MAX),
            );
        }
        true
    }

    fn prefetch(&mut self, ctx: &mut Context, segment: SegmentId, from: Offset, bytes_max: usize) {
        let key = (segment, from);
        let bytes = self.budget.read_size(segment.range.topic, bytes_max);
        if !self.waiters.contains_key(&key)
            && !self.readahead.contains(key)
            && !self.shared_reads.contains(key)
            && self.readahead.has_room_for(bytes)
            // The location has its own readahead, so that a hung store cannot fill this one.
            && !self.reads_location(ctx, segment)
        {
            self.waiters.insert(key, Vec::new());
            self.readahead.on_started(key, bytes);
            start_replica_read(ctx, segment, from, bytes_max);
        }
    }
}

/// Whether a read at `from` will probably confirm the end of the local replica, without disk I/O. This is
/// only a hint: until a replica has been recovered, its status shows the last checkpoint.
fn is_likely_end(ctx: &Context, segment: SegmentId, from: Offset) -> bool {
    matches!(ctx.replicas.local(segment), Some(Status::Present(extent)) if extent.end == from && from > extent.base)
}
