//! Starts reads for the ranges that a reader will visit next. The results go to the readahead cache.

use storage::format::batch::Batch;
use types::{KeySpan, Offset, RangeId, SegmentId, limits};

use super::{Location, Reader, stored_bytes};
use crate::node::Node;

/// Positions examined per prefetch. In a topic with many ranges, most positions have nothing to read.
const PROBES_PER_PREFETCH: usize = 8;

impl Node {
    /// Prefetches from up to `extra_ranges` of the reader's upcoming ranges.
    pub(super) fn prefetch_ranges(&mut self, reader: &Reader, extra_ranges: usize) {
        let (mut remaining, mut probes) = (extra_ranges, extra_ranges * PROBES_PER_PREFETCH);
        for (range, position) in reader.upcoming_positions() {
            let mut next = vec![(range, position.next)];
            while let Some((range, offset)) = next.pop() {
                if remaining == 0 || probes == 0 || !self.reads.readahead.has_capacity() {
                    return;
                }
                probes -= 1;
                if self.is_at_open_end(range, offset) {
                    continue;
                }
                match self.locate(range, offset) {
                    Location::Segment { segment, from, .. } => {
                        remaining -= 1;
                        self.prefetch(segment, from, limits::READ_AHEAD_BYTES);
                    }
                    Location::Unknown => {
                        remaining -= 1;
                        self.query_watermark(range);
                    }
                    // The reader will continue in the child ranges, lower half first.
                    Location::End => {
                        next.extend(self.split_children(range, offset, position.span).into_iter().rev())
                    }
                }
            }
        }
    }

    /// The children that a reader of `span` continues in, if `range` was split and is fully consumed at
    /// `offset`.
    fn split_children(&self, range: RangeId, offset: Offset, span: KeySpan) -> Vec<(RangeId, Offset)> {
        let vnode = self.ctx.meta.state_for(range.topic);
        let children = vnode.children_of(range);
        if children.len() < 2 || !self.is_range_consumed(range, offset) {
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
        segment: SegmentId,
        from: Offset,
        batches: Vec<Batch>,
        buffer_bytes: usize,
    ) {
        let Some(last) = batches.last() else { return };
        let location = self.locate(segment.range, last.header.base_offset.max(from));
        if matches!(location, Location::Segment { segment: found, .. } if found == segment) {
            self.reads.readahead.insert((segment, from), batches, buffer_bytes);
        }
    }

    /// Prefetches twice the size of `batches` for a reader that is catching up in a sealed segment. Returns
    /// `false` if the segment is still active.
    pub(super) fn prefetch_sequential(&mut self, segment: SegmentId, batches: &[Batch]) -> bool {
        let end = self.ctx.meta.state_for(segment.range.topic).segment(segment).and_then(|entry| entry.end());
        let Some((end, last)) = end.zip(batches.last()) else { return false };
        if last.header.end_offset() < end && self.reads.readahead.is_under_half_full() {
            self.prefetch(
                segment,
                last.header.end_offset(),
                (2 * stored_bytes(batches)).min(limits::CATCH_UP_READ_BYTES_MAX),
            );
        }
        true
    }

    fn prefetch(&mut self, segment: SegmentId, from: Offset, bytes_max: usize) {
        let key = (segment, from);
        let bytes = self.reads.budget.read_size(segment.range.topic, bytes_max);
        if !self.reads.waiters.contains_key(&key)
            && !self.reads.readahead.contains(key)
            && self.reads.readahead.has_room_for(bytes)
        {
            self.reads.waiters.insert(key, Vec::new());
            self.reads.readahead.on_started(key, bytes);
            self.start_replica_read(segment, from, bytes_max);
        }
    }
}
