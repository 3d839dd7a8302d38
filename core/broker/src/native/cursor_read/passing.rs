//! Keeps the progress of a read that has found no record. An error or a timeout leaves the client with its old
//! cursor, and every retry would otherwise end at the same place.

use types::cursor::SpanPosition;
use types::{KeySpan, Offset, RangeId, SegmentId};

use super::{CursorRead, FILL_TIME};
use crate::metadata::Catalog;
use crate::native::consume::Deps;
use crate::read::EmptyInterval;

/// How many intervals a read holds before it saves them, however fast it is.
const UNSAVED_MAX: usize = 64;

impl CursorRead {
    /// Notes that the batches between `from` and `to` had no record for that position.
    pub(super) fn on_passed(&mut self, deps: &Deps<'_>, range: RangeId, from: SpanPosition, to: Offset) {
        // Each step is capped, so that one failover or one wait for new records does not end the read.
        if let Some(previous) = &mut self.passed_at {
            let now = deps.ctx.rt.now;
            self.pass_time += now.since(std::mem::replace(previous, now)).min(FILL_TIME);
        }
        if let Some(segment) = segment_at(&deps.ctx.meta, range, Offset(to.0 - 1)) {
            let source = (range, self.selected_keys(from));
            self.passed.push(EmptyInterval { source, offsets: from.next..to, segment });
        }
    }

    /// Only a read that may be retried saves its progress. The many that pass one marker would evict it.
    pub(super) fn save_passed(&mut self, deps: &mut Deps<'_>) {
        let is_slow = self.pass_time > FILL_TIME || self.passed.len() >= UNSAVED_MAX;
        if !self.passed.is_empty() && (is_slow || self.hit_filter_limit() || self.failed().is_some()) {
            let meta = &deps.ctx.meta;
            for interval in self.passed.drain(..) {
                deps.reader.empty_intervals.insert(interval, |range, at| segment_at(meta, range, at));
            }
        }
    }

    /// Where the current position can continue, if an earlier read has found no record for it up to there.
    pub(super) fn passed_end(&self, deps: &mut Deps<'_>, range: RangeId, at: SpanPosition) -> Option<Offset> {
        // A pending read must be repeated as it was, and a lookup needs the append time of an empty offset.
        if self.is_pending || self.lookup.is_some() {
            return None;
        }
        let meta = &deps.ctx.meta;
        let source = (range, self.selected_keys(at));
        let end = deps.reader.empty_intervals.end_of(source, at.next, |id, at| segment_at(meta, id, at))?;
        // Expired offsets are reported as a gap.
        let is_retained = at.next >= meta.resolve(range.topic).ok()?.start_of(range.seq);
        is_retained.then_some(self.scan.until.map_or(end, |until| until.min(end)))
    }

    /// A scan of a span takes the records of all keys.
    fn selected_keys(&self, at: SpanPosition) -> Option<KeySpan> {
        self.scan.span.is_none().then_some(at.span)
    }
}

fn segment_at(meta: &Catalog, range: RangeId, offset: Offset) -> Option<SegmentId> {
    meta.resolve(range.topic).ok()?.segment_at(range.seq, offset).map(|(id, _)| id)
}
