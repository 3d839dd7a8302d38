//! Fills a response from the batches that the reader returns, up to its limits on records and bytes.

use metadata::vnode::Live;
use types::cursor::{Cursor, SpanPosition};
use types::{KeySpan, RangeId, WallTime, limits};
use wire::response::{Notices, Run};

use super::CursorRead;
use crate::api::reply::{Fetched, RecordSlice};
use crate::native::consume::{Deps, reason_of};
use crate::native::positions;
use crate::payload::{BatchSlice, Budget, KeyFilter, KeyLayout, MalformedBatch, Selection};
use crate::read::{Batches, Gap};

/// Response overhead per record slice.
const SLICE_OVERHEAD_BYTES: usize = 21 + Run::BYTES_MAX;

/// What a read has collected.
#[derive(Debug, Default)]
pub(super) struct Page {
    slices: Vec<RecordSlice>,
    is_fixed: bool,
    pub(super) count: u32,
    /// Offsets skipped because no replica has them intact.
    pub(super) lost: u64,
    /// Offsets skipped because retention deleted them.
    pub(super) expired: u64,
    /// The first position that had no record, because of compaction or a transaction, with its append time.
    pub(super) first_empty: Option<(SpanPosition, WallTime)>,
    /// Bytes scanned by the key filter.
    pub(super) filtered_bytes: u64,
}

impl Page {
    /// Follows a change in the span of the only position.
    pub(super) fn set_span(&mut self, span: KeySpan) {
        for slice in &mut self.slices {
            slice.span = span;
        }
    }

    pub(super) fn add_gap(&mut self, gap: Gap) {
        let lost = if gap.reserved > 0 { wire::response::Page::LOST_UNKNOWN } else { gap.lost };
        self.lost = self.lost.saturating_add(lost);
        self.expired = self.expired.saturating_add(gap.expired);
    }
}

impl CursorRead {
    /// Takes what fits from `batches`, which start at the current position.
    pub(super) fn take_batches(&mut self, deps: &mut Deps<'_>, range: RangeId, mut batches: Batches) {
        let topic =
            deps.ctx.meta.resolve(range.topic).expect("`read_range` returns no batches of an absent topic");
        self.page.is_fixed = topic.is_fixed();
        let filter = self.key_filter(topic, range);
        let count = self.page.count;
        let mut unpaid = batches.shared_bytes();
        let mut rest = None;
        while let Some((_, position)) = self.current()
            && let Some(slice) = batches.next()
        {
            rest = slice.and_then(|slice| self.take(slice, filter.as_ref())).ok();
            if self.page.count > count {
                self.caller.allowance.add(std::mem::take(&mut unpaid));
            }
            if rest.is_none() {
                self.fail_range(reason_of(batches.malformed(deps.ctx, position.next)));
                break;
            }
        }
        deps.reader.finish(deps.ctx, deps.writer, &mut self.caller, batches, rest);
    }

    /// Takes what fits from a slice that starts at the current position and returns the remainder.
    fn take(&mut self, slice: BatchSlice, filter: Option<&KeyFilter>) -> Result<BatchSlice, MalformedBatch> {
        assert!(slice.first >= self.positions[self.index].next, "no record is delivered twice");
        if slice.count == 0 {
            self.page.first_empty.get_or_insert((self.positions[self.index], slice.append_time));
            self.move_to(self.scan.until.map_or(slice.end, |until| until.min(slice.end)));
            return Ok(slice.take(self.budget())?.1);
        }
        let count = self.page.count;
        let decoded_bytes = slice.decoded_bytes();
        let rest = match filter {
            None => {
                let mut budget = self.budget();
                // A scan's window can end inside a compressed or Kafka batch. Deferring that would leave it short.
                budget.at_least_one |= self.scan.until.is_some() && slice.uncompressed_len() <= budget.bytes;
                let (taken, rest) = slice.take(budget)?;
                // An uncut part would count against the quota as its whole batch.
                self.push_slice(if self.caller.allowance.is_metered() { taken.cut()? } else { taken });
                rest
            }
            Some(filter) => {
                let before = slice.uncompressed_len();
                let append_time = slice.append_time;
                let Selection { slices, rest } = slice.select(self.budget(), filter)?;
                self.page.filtered_bytes += before.saturating_sub(rest.uncompressed_len()) as u64;
                if slices.is_empty() && self.lookup.is_some() {
                    self.page.first_empty.get_or_insert((self.positions[self.index], append_time));
                }
                slices.into_iter().for_each(|selected| self.push_slice(selected));
                rest
            }
        };
        self.move_to(rest.first);
        let is_expanded = self.page.count > count && decoded_bytes > 0;
        if is_expanded {
            self.caller.allowance.add(decoded_bytes);
        }
        if rest.count > 0 || (is_expanded && !self.caller.allowance.can_grow(decoded_bytes)) {
            // Something did not fit: the response is full.
            self.remaining = 0;
        }
        Ok(rest)
    }

    /// `None` if the current position takes every record of its range.
    pub(super) fn key_filter(&self, topic: Live<'_>, range: RangeId) -> Option<KeyFilter> {
        let row = topic.range(range.seq)?;
        let span = self.positions[self.index].span;
        // A lookup by offset must not find the record of another partition that shares the range.
        let is_exact = self.lookup.is_some() && row.span.covers(span);
        let selected = if self.scan.span.is_some() && !is_exact { row.span } else { span };
        let mut filter = KeyFilter::new(KeyLayout::of(topic.row()), row.span, selected);
        filter.until = self.scan.until;
        // Any other reader is notified of expired keys, so it must not pass them here.
        if self.scan.span.is_some() {
            filter.expired.clone_from(&row.expired_keys);
        }
        (selected != row.span || !filter.expired.is_empty()).then_some(filter)
    }

    fn budget(&self) -> Budget {
        let left = self.scan.until.map_or(u64::MAX, |until| until.since(self.positions[self.index].next));
        Budget {
            count: (self.count_max - self.page.count).min(u32::try_from(left).unwrap_or(u32::MAX)),
            bytes: self.caller.allowance.bytes_max.saturating_sub(self.caller.allowance.bytes),
            at_least_one: self.is_empty(),
        }
    }

    fn push_slice(&mut self, batch: BatchSlice) {
        if batch.count > 0 {
            self.caller.allowance.bytes += batch.uncompressed_len() + SLICE_OVERHEAD_BYTES;
            self.page.count += batch.count;
            let SpanPosition { range, span, .. } = self.positions[self.index];
            self.page.slices.push(RecordSlice { batch, range, span });
        }
    }

    /// The position and the append time of the first record that was collected, or else of a removed one.
    pub(in crate::native) fn first_record(&self) -> Option<(SpanPosition, WallTime)> {
        let Some(&RecordSlice { ref batch, range, span }) = self.page.slices.first() else {
            return self.page.first_empty;
        };
        Some((SpanPosition { range, span, next: batch.first }, batch.append_time))
    }

    /// The position that gave the last records, if the page was full or due before the pass was complete.
    pub(crate) fn filled_by(&self) -> Option<SpanPosition> {
        let last = self.page.slices.last().filter(|_| self.has_advanced || self.remaining > 0)?;
        self.positions[positions::overlapping(&self.positions, last.span)].last().copied()
    }

    /// Returns the response and the final positions, or `None` if there are too many positions for a cursor.
    pub(crate) fn into_fetched(self) -> Option<(Fetched, Vec<SpanPosition>)> {
        let Self { name, topic, member, reset_epoch, positions, page, caller, .. } = self;
        let positions = positions::coalesce(positions);
        if positions.len() > limits::CURSOR_POSITIONS_MAX {
            return None;
        }
        let cursor = Cursor { topic, member, positions, reset_epoch };
        let fetched = Fetched {
            topic: name,
            topic_id: Some(topic),
            is_fixed: page.is_fixed,
            count: page.count,
            slices: page.slices,
            cursor: cursor.encode(),
            lost: page.lost,
            notices: Notices { expired: page.expired, ..Notices::default() },
            memory: caller.allowance.memory,
        };
        Some((fetched, cursor.positions))
    }
}
