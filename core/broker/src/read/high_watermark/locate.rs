//! Finds the segment that holds an offset, and how far it may be read.

use metadata::vnode::RangeState;
use storage::store;
use types::{Offset, RangeId, SegmentId, WallTime};

use super::{WatermarkWaiter, Watermarks};
use crate::context::Context;
use crate::read::Reader;
use crate::read::gap::end_of_expired;
use crate::runtime::tags::read::{ReadIo, ReadTag};
use crate::write::Writer;

/// Where to find the record at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// Nothing is committed there yet.
    End,
    /// Read `segment` at `from`, which is past the requested offset if older records are gone.
    Segment {
        segment: SegmentId,
        from: Offset,
        /// Exclusive end of the readable records, or `None` if only the replica knows it.
        end: Option<Offset>,
        /// Whether a committed record is known to exist at `from`.
        known: bool,
    },
    /// The offset is in a segment whose high watermark this node does not know.
    Unknown,
}

impl Watermarks {
    /// Exclusive end of the readable records in a range's active segment, or `None` if this node does not
    /// know it.
    pub(crate) fn high_watermark(&self, ctx: &Context, writer: &Writer, id: RangeId) -> Option<Offset> {
        let (segment, active) = ctx.meta.state_for(id.topic).active_segment(id)?;
        if active.replicas.first() == Some(&ctx.rt.config.node) {
            return writer.committed_end(id);
        }
        self.end_of(segment)
    }

    /// Exclusive end of a range's readable records, as far as this node knows.
    pub(crate) fn readable_end(&self, ctx: &Context, writer: &Writer, id: RangeId) -> Offset {
        let vnode = ctx.meta.state_for(id.topic);
        match (vnode.active_segment(id), vnode.range(id)) {
            (Some((_, active)), _) => self.high_watermark(ctx, writer, id).unwrap_or(active.start),
            (None, Some(range)) => range.sealed_end,
            (None, None) => Offset::ZERO,
        }
    }

    /// Finds the record at `offset`, or the next one that is still retained.
    pub(crate) fn locate(&self, ctx: &Context, writer: &Writer, range: RangeId, offset: Offset) -> Location {
        let Some((segment, entry)) = ctx.meta.state_for(range.topic).segment_at(range, offset) else {
            return Location::End;
        };
        let from = offset.max(entry.start);

        let is_local = entry.replicas.first() == Some(&ctx.rt.config.node);
        let (end, known) = match entry.end() {
            Some(end) => (Some(end), true),
            // Use the high watermark that the remote primary last reported.
            None if !is_local => match self.end_of(segment) {
                Some(end) => (Some(end), true),
                None => return Location::Unknown,
            },
            // The end of a corrupt replica's intact prefix must not look like the end of the data.
            None if writer.is_stopped(range) => (None, true),
            // The registration is applied but not yet handled, so the segment is still empty.
            None if writer.is_registering(range) => (Some(entry.start), true),
            None => match writer.committed_end(range) {
                // Records written by a previous process may not have reached a quorum.
                None if entry.replicas.len() > 1 => return Location::Unknown,
                end => (end, end.is_some()),
            },
        };
        assert!(
            end.is_some() || is_local,
            "only a primary reads {segment:?} without knowing its committed end"
        );
        if end.is_some_and(|end| from >= end) {
            Location::End
        } else {
            Location::Segment { segment, from, end, known }
        }
    }

    /// Whether `next` is beyond the range's end, by the local metadata and the cached watermark.
    pub(crate) fn seems_past_end(
        &self,
        ctx: &Context,
        writer: &Writer,
        range: RangeId,
        next: Offset,
    ) -> bool {
        ctx.meta.state_for(range.topic).range(range).is_some_and(|row| next > row.sealed_end)
            && self.locate(ctx, writer, range, Offset(next.0 - 1)) == Location::End
    }

    /// Whether the range will never have a record at or after `next`. False until the reader has skipped, and
    /// counted, any expired or lost offsets.
    pub(crate) fn is_range_consumed(
        &self,
        ctx: &Context,
        writer: &Writer,
        range: RangeId,
        next: Offset,
    ) -> bool {
        let vnode = ctx.meta.state_for(range.topic);
        vnode.range(range).is_some_and(|entry| entry.state == RangeState::Replaced)
            && vnode.active_segment(range).is_none()
            && self.locate(ctx, writer, range, next) == Location::End
            && end_of_expired(vnode, range, next).is_none()
    }
}

impl Reader {
    /// Whether an offset is beyond the committed end of its range, or `None` if this node cannot tell.
    ///
    /// `false` is final. `true` holds for the time at which `ticket` was issued, provided that the local
    /// metadata is at least as recent.
    pub(crate) fn is_past_end(
        &self,
        ctx: &Context,
        writer: &Writer,
        (id, next): (RangeId, Offset),
        ticket: u64,
    ) -> Option<bool> {
        let vnode = ctx.meta.state_for(id.topic);
        if vnode.is_range_removed(id) || next <= vnode.range(id)?.sealed_end {
            return Some(false);
        }
        match self.locate(ctx, writer, id, Offset(next.0 - 1)) {
            Location::Segment { end: Some(_), .. } => Some(false),
            // Only the sole replica knows the end, and until it is opened its status may show less.
            Location::Segment { segment, .. } => match ctx.replicas.local(segment)? {
                store::Status::Present(extent) if next <= extent.end => Some(false),
                _ => None,
            },
            Location::End if !self.is_watermark_stale(ctx, id, ticket) => Some(true),
            Location::End | Location::Unknown => None,
        }
    }

    /// Asks for the end of a range's active segment. Returns whether the tag will come back.
    pub(crate) fn refresh_end(&mut self, ctx: &mut Context, range: RangeId, tag: ReadTag) -> bool {
        let active = ctx.meta.state_for(range.topic).active_segment(range);
        let Some((segment, _)) = active.filter(|(_, entry)| entry.replicas[..] == [ctx.rt.config.node])
        else {
            return self.ranges.watermarks.await_watermark(ctx, range, WatermarkWaiter::Refresh(tag));
        };
        ctx.submit_to_store(ReadIo::Open(tag), store::Request::SeekTime { segment, at: WallTime(u64::MAX) });
        true
    }
}
