//! Starts reads for the ranges that a reader will visit next. The results go to the readahead cache.

use storage::format::batch::Batch;
use storage::store::Status;
use types::{KeySpan, Offset, RangeId, SegmentId, limits};

use super::fallback::start_replica_read;
use super::{Collector, stored_bytes};
use crate::context::Context;
use crate::read::high_watermark::locate::Location;
use crate::read::readahead::Key;
use crate::read::state::Read;
use crate::write::Writer;

/// Positions examined per prefetch. In a topic with many ranges, most positions have nothing to read.
const PROBES_PER_PREFETCH: usize = 8;

impl Collector {
    /// Prefetches from up to `extra_ranges` of the reader's upcoming ranges.
    pub(super) fn prefetch_ranges(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        read: &Read,
        extra_ranges: usize,
    ) {
        let (mut remaining, mut probes) = (extra_ranges, extra_ranges * PROBES_PER_PREFETCH);
        for (range, position) in read.upcoming_positions() {
            let mut next = vec![(range, position.next)];
            while let Some((range, offset)) = next.pop() {
                if remaining == 0 || probes == 0 || !self.readahead.has_capacity() {
                    return;
                }
                probes -= 1;
                if writer.open_end(range) == Some(offset) {
                    continue;
                }
                match self.watermarks.locate(ctx, writer, range, offset) {
                    Location::Segment { segment, from, known: false, .. }
                        if is_likely_end(ctx, segment, from) => {}
                    Location::Segment { segment, from, .. } => {
                        remaining -= 1;
                        self.prefetch(ctx, segment, from, limits::READ_AHEAD_BYTES);
                    }
                    Location::Unknown => {
                        remaining -= 1;
                        self.watermarks.query_watermark(ctx, range);
                    }
                    // The reader will continue in the child ranges, lower half first.
                    Location::End => next.extend(
                        self.split_children(ctx, writer, range, offset, position.span).into_iter().rev(),
                    ),
                }
            }
        }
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
    ) -> Vec<(RangeId, Offset)> {
        let vnode = ctx.meta.state_for(range.topic);
        let children = vnode.children_of(range);
        if children.len() < 2 || !self.watermarks.is_range_consumed(ctx, writer, range, offset) {
            return Vec::new();
        }
        let ids = children.iter().map(|seq| RangeId { topic: range.topic, seq: *seq });
        let overlaps = |id: &RangeId| {
            vnode.range(*id).is_some_and(|half| half.span.covers(span) || span.covers(half.span))
        };
        ids.filter(overlaps).map(|id| (id, Offset::ZERO)).collect()
    }

    /// Caches prefetched batches if all of them are committed.
    pub(super) fn cache_readahead(
        &mut self,
        ctx: &Context,
        writer: &Writer,
        (segment, from): Key,
        batches: Vec<Batch>,
        buffer_bytes: usize,
    ) {
        let Some(last) = batches.last() else { return };
        let location = self.watermarks.locate(ctx, writer, segment.range, last.header.base_offset.max(from));
        if matches!(location, Location::Segment { segment: found, .. } if found == segment) {
            self.readahead.insert((segment, from), batches, buffer_bytes);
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
            && self.readahead.has_room_for(bytes)
        {
            self.waiters.insert(key, Vec::new());
            self.readahead.on_started(key, bytes);
            start_replica_read(ctx, segment, from, bytes_max);
        }
    }
}

/// Whether a read at `from` will probably confirm the end of the local replica, without disk I/O. This is
/// only a hint: until a replica has been recovered, its status shows the last checkpoint.
pub(super) fn is_likely_end(ctx: &Context, segment: SegmentId, from: Offset) -> bool {
    matches!(ctx.replicas.local(segment), Some(Status::Present(it)) if it.end == from && from > it.base)
}
