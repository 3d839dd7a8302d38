//! Finds the cursor for a timestamp or a record.
//!
//! Append times never decrease along a key's chain of ranges. A seek therefore searches each range, and goes on
//! to its children if all its records are older.

use std::task::Poll;

use bytes::Bytes;
use metadata::vnode::{Live, Range};
use types::collections::{SharedSort, SortedMap};
use types::cursor::{Cursor, SpanPosition};
use types::lineage::Walk;
use types::{KeySpan, Offset, RangeId, RangeSeq, TopicId, WallTime, limits};
use wire::scan::TimeBound;
use wire::{Payload, Reason};

use super::consume::{Deps, reason_of};
use super::positions;
use super::skipped_records::earliest_positions;
use crate::api::event::RequestId;
use crate::context::Context;
use crate::probe::probe;
use crate::read::Search;
use crate::runtime::tags::read::{NativeRead, ReadError, ReadTag, TimeOffset};

/// Ranges that one seek searches concurrently.
const SEARCHES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Seeks(SortedMap<RequestId, Seek>);

#[derive(Debug)]
struct Seek {
    topic: TopicId,
    at: WallTime,
    bound: TimeBound,
    /// Whether it stops at the last stable offset, so that its reader gets whole transactions.
    is_stable: bool,
    /// The freshness ticket issued when the seek arrived.
    ticket: u64,
    /// The record that is sought. Its position replaces what the time gives for the keys of its range.
    record: Option<SpanPosition>,
    /// Final positions.
    found: Vec<SpanPosition>,
    /// The ranges still to search.
    pending: Walk,
    in_flight: usize,
}

impl Seeks {
    /// Replies with a cursor at the first record appended at or after the time that `at_ms` stands for.
    pub(super) fn start(&mut self, deps: &mut Deps<'_>, id: RequestId, name: &Bytes, at_ms: u64) {
        let ctx = &mut *deps.ctx;
        let Some(topic) = ctx.meta.topic(name) else { return ctx.reply(id, Err(Reason::NoSuchTopic)) };
        let (bound, time_ms) = TimeBound::decode(at_ms);
        self.begin(deps, id, topic, WallTime(time_ms), bound, None);
    }

    /// Starts a seek in a topic that is resolved.
    pub(super) fn begin(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        topic: TopicId,
        at: WallTime,
        bound: TimeBound,
        record: Option<SpanPosition>,
    ) {
        let Deps { ctx, reader, .. } = deps;
        let Ok(live) = ctx.meta.resolve(topic) else { return ctx.reply(id, Err(Reason::Unavailable)) };
        let ticket = reader.next_ticket();
        let is_stable = at == Search::END;
        let at = if at.0 == wire::backup::SEEK_HIGH_WATERMARK { Search::END } else { at };
        self.0.insert(
            id,
            Seek {
                topic,
                at,
                bound,
                is_stable,
                ticket,
                record,
                found: Vec::new(),
                pending: Walk::default(),
                in_flight: 0,
            },
        );
        // Any seek but one to the beginning may stop at the end of a range.
        if at == WallTime(0) {
            return self.on_confirmed(deps, id, Ok(()));
        }
        let leaves: Vec<_> = live.leaves().map(|(range, _)| range.seq).collect();
        reader.confirm_end(ctx, topic, leaves, ticket, ReadTag::Native(NativeRead::Seek(id)));
    }

    pub(super) fn on_confirmed(&mut self, deps: &mut Deps<'_>, id: RequestId, result: Result<(), ReadError>) {
        let mut seek = self.0.remove(&id).expect("a seek waits for its end check");
        // The name of a deleted topic may belong to a new one, which the retry finds.
        let topic = match result.and(deps.ctx.meta.resolve(seek.topic).map_err(ReadError::from)) {
            Ok(topic) => topic,
            Err(error) => return deps.ctx.reply(id, Err(reason_of(error))),
        };
        let beginning = positions::complete(topic, &[]);
        match seek.at {
            // A cursor with offset 0 in a later partition would pass for one that retention has overtaken.
            WallTime(0) if topic.is_fixed() => {
                seek.found = earliest_positions(topic);
            }
            WallTime(0) => seek.found = beginning,
            Search::END => seek.pending.extend(writable_positions(topic)),
            // A search looks at the times of all keys, and would stop among the expired ones.
            _ if topic.ranges().any(|(_, range)| !range.expired_keys.is_empty()) => {
                seek.pending.extend(earliest_positions(topic))
            }
            _ => seek.pending.extend(beginning),
        }
        self.advance(deps, id, seek);
    }

    pub(super) fn on_searched(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        searched: (RangeSeq, KeySpan),
        result: Result<TimeOffset, ReadError>,
    ) {
        // Another of its searches may have failed the seek.
        let Some(mut seek) = self.0.remove(&id) else { return };
        seek.in_flight -= 1;
        if let Err(error) = result.and_then(|found| seek.record(deps, searched, found)) {
            return deps.ctx.reply(id, Err(reason_of(error)));
        }
        self.advance(deps, id, seek);
    }

    fn advance(&mut self, deps: &mut Deps<'_>, id: RequestId, mut seek: Seek) {
        while seek.in_flight < SEARCHES_MAX
            && let Some(SpanPosition { range, span, .. }) = seek.pending.pop_oldest()
        {
            let search = Search::new(RangeId { topic: seek.topic, seq: range }, seek.at, seek.ticket)
                .upper_bound(seek.bound == TimeBound::End);
            let tag = ReadTag::Native(NativeRead::Search(id, range, span));
            let result = deps.reader.search(deps.ctx, deps.writer, search, tag);
            match result.map(|found| seek.record(deps, (range, span), found?)) {
                Poll::Pending => seek.in_flight += 1,
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => return deps.ctx.reply(id, Err(reason_of(error))),
            }
        }
        match seek.in_flight {
            0 => seek.reply(deps.ctx, id),
            _ => _ = self.0.insert(id, seek),
        }
    }
}

impl Seek {
    fn limit(
        &self,
        deps: &Deps<'_>,
        topic: Live<'_>,
        seq: RangeSeq,
        found: TimeOffset,
    ) -> Result<TimeOffset, ReadError> {
        let range = RangeId { topic: self.topic, seq };
        match (found, deps.reader.stable(deps.ctx, deps.writer, range).filter(|_| self.is_stable)) {
            (_, Some(stable)) if !stable.is_current => Err(ReadError::Unavailable),
            (TimeOffset::At(end), Some(stable)) => {
                let start = topic.start_of(seq);
                Ok(TimeOffset::At(stable.end.max(start).min(end)))
            }
            (found, _) => Ok(found),
        }
    }

    fn record(
        &mut self,
        deps: &Deps<'_>,
        (range, span): (RangeSeq, KeySpan),
        found: TimeOffset,
    ) -> Result<(), ReadError> {
        let topic = deps.ctx.meta.resolve(self.topic)?;
        match self.limit(deps, topic, range, found)? {
            TimeOffset::At(next) => self.found.push(SpanPosition { range, span, next }),
            TimeOffset::Removed => self.pending.extend(topic.roots_in(span)),
            TimeOffset::After(next) => {
                let mut positions = vec![SpanPosition { range, span, next }];
                // Each parent of a merge continues independently. The walk joins them again in the child.
                match positions::advance_to_children(topic, &mut positions, 0, |_| true) {
                    Some(_) => self.pending.extend(positions),
                    None => self.found.extend(positions),
                }
            }
        }
        Ok(())
    }

    fn reply(mut self, ctx: &mut Context, id: RequestId) {
        self.found.shared_sort_by_key(|position| position.span.start());
        let spans: Vec<_> = self.found.iter().map(|position| position.span).collect();
        let positions = positions::resolve(self.record.as_slice(), &self.found, &spans);
        if positions.len() > limits::CURSOR_POSITIONS_MAX {
            return ctx.reply(id, Err(Reason::InternalError));
        }
        let Ok(topic) = ctx.meta.resolve(self.topic) else { return ctx.reply(id, Err(Reason::Unavailable)) };
        let cursor = Cursor { reset_epoch: topic.reset_epoch(), ..Cursor::new(self.topic, positions) };
        ctx.reply(id, Ok(Payload::Cursor(cursor.encode())));
    }
}

/// For each key, the first range that may still get records. A parent does until its segment is sealed,
/// because its primary may not have seen the split or merge.
fn writable_positions(topic: Live<'_>) -> Vec<SpanPosition> {
    let start =
        |(id, range): (RangeId, &Range)| SpanPosition { range: id.seq, span: range.span, next: Offset::ZERO };
    let active = topic.ranges().filter(|(id, _)| topic.has_active_segment(id.seq));
    let mut active: Vec<_> = active.map(start).collect();
    let mut leaves: Vec<_> = topic.leaves().map(start).collect();
    active.shared_sort_by_key(|position| position.span);
    leaves.shared_sort_by_key(|position| position.span);
    probe!("read: a seek stops in an unsealed parent", active.iter().any(|it| !leaves.contains(it)));
    positions::resolve_in(topic, &active, &leaves, &[topic.full_span()])
}
