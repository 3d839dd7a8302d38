//! Finds the first record at each of a reader's positions, without delivering any.
//!
//! It follows splits and merges as a `CursorRead` does. It reports no gap as skipped, because no consumer moves.

use std::task::{Poll, ready};

use bytes::Bytes;
use types::codec::Reader;
use types::cursor::SpanPosition;
use types::record::Record;
use types::{KeySpan, RangeId, RangeSeq, RecordId, TopicId};
use wire::Reason;
use wire::response::{NextRecord, Preview};

use super::consume::{Deps, reason_of};
use super::positions;
use crate::payload::{BatchSlice, Budget, KeyFilter, KeyLayout, MalformedBatch};
use crate::read::{Batches, Caller, Found};

/// A search through the positions of one range's keys.
#[derive(Debug)]
pub(crate) struct Search {
    topic: TopicId,
    pub(crate) range: RangeSeq,
    positions: Vec<SpanPosition>,
    index: usize,
    /// The expired and lost records that the current position has passed.
    missing: u64,
    /// Whether to stop after the first offset, instead of looking for a record.
    is_exact: bool,
    /// A pending read must be repeated as it was.
    is_pending: bool,
    pub(crate) found: Vec<Next>,
    /// Why a position could not be searched.
    pub(crate) failed: Option<Reason>,
}

/// The first record at a position.
#[derive(Debug)]
pub(crate) struct Next {
    pub(crate) record: NextRecord,
    /// The position, moved past the record.
    pub(crate) after: SpanPosition,
    /// The span of the record's key alone.
    pub(crate) slot: KeySpan,
}

impl Search {
    pub(crate) fn new(RangeId { topic, seq: range }: RangeId, positions: Vec<SpanPosition>) -> Self {
        Self {
            topic,
            range,
            positions,
            index: 0,
            missing: 0,
            is_exact: false,
            is_pending: false,
            found: Vec::new(),
            failed: None,
        }
    }

    /// A search that finds this record or none. `span` is that of the range which stores it.
    pub(crate) fn for_record(RecordId { topic, range, offset }: RecordId, span: KeySpan) -> Self {
        let at = SpanPosition { range, span, next: offset };
        Self::for_records(RangeId { topic, seq: range }, vec![at])
    }

    /// A search that finds the records at exactly these positions, whose keys are now in `range`.
    pub(crate) fn for_records(range: RangeId, positions: Vec<SpanPosition>) -> Self {
        Self { is_exact: true, ..Self::new(range, positions) }
    }

    /// Reads until every position has a record or is at the end. `allowed_bytes` pays for the records of other
    /// keys, and a position that finds it empty fails after one read.
    pub(crate) fn run(
        &mut self,
        deps: &mut Deps<'_>,
        caller: &mut Caller,
        allowed_bytes: &mut usize,
    ) -> Poll<()> {
        while self.index < self.positions.len() {
            if !self.is_pending && !self.is_exact {
                self.pass_expired_keys(deps);
            }
            let at = self.positions[self.index];
            let range = RangeId { topic: self.topic, seq: at.range };
            let offsets = at.next..types::Offset(u64::MAX);
            let found = deps.reader.read(deps.ctx, deps.writer, caller, range, offsets);
            self.is_pending = found.is_pending();
            match ready!(found) {
                Ok(Found::Batches(mut batches)) => {
                    let Some(filter) = self.key_filter(deps, at) else {
                        self.fail(Reason::Unavailable);
                        continue;
                    };
                    if deps.reader.index_keys(deps.ctx, caller, &batches, filter.clone(), 1).is_pending() {
                        self.is_pending = true;
                        return Poll::Pending;
                    }
                    let index = self.index;
                    let decoded_bytes = self.scan(&mut batches, &filter).unwrap_or_else(|MalformedBatch| {
                        self.fail(reason_of(batches.malformed(deps.ctx, at.next)));
                        0
                    });
                    let bytes = batches.yielded_bytes();
                    deps.reader.finish(deps.ctx, deps.writer, caller, batches, None);
                    if self.index == index {
                        *allowed_bytes = allowed_bytes.saturating_sub(bytes.max(decoded_bytes));
                        if *allowed_bytes == 0 {
                            self.fail(Reason::Overloaded);
                        }
                    }
                }
                Ok(Found::Gap(gap)) if self.is_exact => {
                    self.fail(if gap.is_loss() { Reason::DataLoss } else { Reason::RecordExpired })
                }
                Ok(Found::Replaced) if self.is_exact => self.next_position(),
                Ok(Found::Gap(gap)) => {
                    self.missing = self.missing.saturating_add(gap.expired).saturating_add(gap.lost);
                    self.positions[self.index].next = gap.next;
                }
                Ok(Found::End) if deps.ctx.meta.resolve(self.topic).is_err() => {
                    self.fail(Reason::Unavailable)
                }
                Ok(Found::End) => self.next_position(),
                Ok(Found::Replaced) => self.enter_children(deps),
                Ok(Found::Removed) => self.fail(Reason::Unavailable),
                Ok(Found::OverBudget) => self.fail(Reason::Overloaded),
                Err(error) => self.fail(reason_of(error)),
            }
        }
        Poll::Ready(())
    }

    fn pass_expired_keys(&mut self, deps: &Deps<'_>) {
        let Ok(topic) = deps.ctx.meta.resolve(self.topic) else { return };
        if let Some(end) = positions::separate_expired(topic, &mut self.positions, self.index) {
            let position = &mut self.positions[self.index];
            let expired = topic.vnode().used(topic.range_id(position.range), position.next..end);
            self.missing = self.missing.saturating_add(expired);
            position.next = end;
        }
    }

    fn key_filter(&self, deps: &Deps<'_>, at: SpanPosition) -> Option<KeyFilter> {
        let topic = deps.ctx.meta.resolve(self.topic).ok()?;
        let stored = topic.range(at.range)?;
        let mut filter = KeyFilter::new(KeyLayout::of(topic.row()), stored.span, at.span);
        filter.expired.clone_from(&stored.expired_keys);
        Some(filter)
    }

    /// Looks for the current position's record. Returns the uncompressed size of the batches that it has visited.
    fn scan(&mut self, batches: &mut Batches, filter: &KeyFilter) -> Result<usize, MalformedBatch> {
        let at = self.positions[self.index];
        let mut bytes = 0;
        for slice in batches {
            let slice = slice?;
            if self.is_exact && slice.count == 0 {
                self.fail(Reason::RecordExpired);
                break;
            }
            bytes += slice.uncompressed_len();
            let selection = slice.select(Budget { count: 1, bytes: 0, at_least_one: true }, filter)?;
            let Some(first) = selection.slices.first() else {
                self.positions[self.index].next = selection.rest.first;
                continue;
            };
            let next = self.describe(first, at, filter)?;
            // Entering a merged range visits its other side again.
            let is_new = self.found.iter().all(|other| other.record.id != next.record.id);
            if is_new && (!self.is_exact || first.first == at.next) {
                self.found.push(next);
            }
            self.next_position();
            break;
        }
        Ok(bytes)
    }

    fn describe(
        &self,
        slice: &BatchSlice,
        at: SpanPosition,
        filter: &KeyFilter,
    ) -> Result<Next, MalformedBatch> {
        let Record { key, value, .. } =
            Record::decode(&mut Reader::new(slice.decompressed()?)).map_err(|_| MalformedBatch)?;
        let slot = u64::from(filter.stored.stored_position(filter.hash, key.as_deref(), slice.first).0);
        // A copy, so that the batch does not stay in memory.
        let start = |bytes: &[u8]| Bytes::copy_from_slice(&bytes[..bytes.len().min(Preview::BYTES_MAX)]);
        let preview = Preview {
            key: key.as_deref().map(start),
            value: start(&value),
            key_bytes: key.map_or(0, |key| key.len() as u64),
            value_bytes: value.len() as u64,
        };
        let record = NextRecord {
            id: RecordId { topic: self.topic, range: at.range, offset: slice.first },
            range: self.range.0,
            append_time: slice.append_time.0,
            missing: self.missing,
            preview: Some(preview),
        };
        let slot = KeySpan::new(slot, slot + 1).expect("one position is an aligned block");
        Ok(Next { record, after: SpanPosition { next: slice.first.plus(1), ..at }, slot })
    }

    fn enter_children(&mut self, deps: &Deps<'_>) {
        let Ok(topic) = deps.ctx.meta.resolve(self.topic) else { return self.fail(Reason::Unavailable) };
        let consumed = |at: SpanPosition| {
            deps.reader.is_consumed(deps.ctx, deps.writer, topic.range_id(at.range), at.next)
        };
        match positions::advance_to_children(topic, &mut self.positions, self.index, consumed) {
            Some(new) => self.index = new.start,
            None => self.next_position(),
        }
    }

    fn fail(&mut self, reason: Reason) {
        self.failed = Some(reason);
        self.next_position();
    }

    fn next_position(&mut self) {
        (self.index, self.missing) = (self.index + 1, 0);
    }
}
