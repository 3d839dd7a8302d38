//! Reads each range separately to find out which range stores each record.
//!
//! Clients cannot fetch a single range, but they may present any cursor. A synthetic cursor points at the
//! start of one range and at the end of all others.

use bytes::Bytes;
use types::collections::SortedMap;
use types::cursor::{Cursor, SpanPosition};
use types::{KeySpan, Offset, RangeSeq};
use wire::{Payload, Request, Response};

use super::super::model::{RecordId, Span, State};
use super::super::workload::{Op, TOPICS, describe, produce};
use super::super::world::World;
use crate::invariants::{Violation, ensure, segments};

impl World {
    /// Reads every range of a topic and checks record placement.
    pub(super) fn check_ranges(&mut self, client: usize, name: usize) -> Result<(), Violation> {
        let ends = self.range_ends(client, name)?;
        let mut logs = Vec::with_capacity(ends.len());
        for range in 0..ends.len() as u64 {
            logs.push(self.read_range(client, name, range, &ends)?);
        }
        self.check_placement(name, &logs)
    }

    /// Returns the number of records in each range.
    fn range_ends(&mut self, client: usize, name: usize) -> Result<Vec<u64>, Violation> {
        let mut ends = Vec::new();
        loop {
            let conn = self.ensure_connected(client)?;
            let call = describe::send_with(self, client, conn, Some(name), ends.len() as u64, 100);
            match self.await_response(conn, call)? {
                Response::Ok(Payload::Topic(topic)) => {
                    ends.extend(topic.ranges.iter().map(|range| range.records));
                    if !topic.more {
                        return Ok(ends);
                    }
                }
                other => {
                    return Err(Violation::new(
                        "LIVENESS",
                        format!("unexpected reply to DescribeTopic: {other:?}"),
                    ));
                }
            }
        }
    }

    /// Builds a cursor at the start of `range` and at the end of the rest of the keyspace.
    fn cursor_for_range(&self, name: usize, range: u64, ends: &[u64]) -> Option<Bytes> {
        let topic = self.model.current(name)?;
        let span = topic.ranges.get(range)?.span;
        let mut positions = vec![span_position(range, span, 0)?];
        for (number, leaf) in topic.ranges.iter().filter(|(_, range)| range.state != State::Replaced) {
            let end = *ends.get(usize::try_from(number).ok()?)?;
            let mut outside = Vec::new();
            subtract(leaf.span, span, &mut outside);
            for span in outside {
                positions.push(span_position(number, span, end)?);
            }
        }
        positions.sort_unstable_by_key(|position| position.span.start());
        Some(Cursor::new(topic.id, positions).encode())
    }

    fn read_range(
        &mut self,
        client: usize,
        name: usize,
        range: u64,
        ends: &[u64],
    ) -> Result<Vec<RecordId>, Violation> {
        let end = usize::try_from(ends[range as usize]).unwrap_or(usize::MAX);
        let mut records = Vec::new();
        let mut cursor = self.cursor_for_range(name, range, ends);
        while records.len() < end {
            let before = records.len();
            let conn = self.ensure_connected(client)?;
            let max = self.random_page_size();
            let topic = Some(Bytes::from_static(TOPICS[name].as_bytes()));
            let fetch = wire::request::Fetch { topic, cursor, max, ..Default::default() };
            let call = self.send(client, conn, Some(name), Request::Fetch(fetch), Op::Raw);
            match self.await_response(conn, call)? {
                Response::Ok(Payload::Page(page)) => {
                    page.records.iter().for_each(|slice| produce::split_to(slice, &mut records));
                    cursor = Some(page.next_cursor);
                }
                other => {
                    return Err(Violation::new(
                        "LIVENESS",
                        format!("unexpected response to a range read: {other:?}"),
                    ));
                }
            }
            if records.len() == before {
                let label = format!("range {range} of {}", TOPICS[name]);
                segments::no_hole(label, before as u64, end as u64)?;
            }
        }
        // Any further records come from the range's children.
        records.truncate(end);
        let topic = self.model.current(name);
        let found = records.iter().map(|record| topic.and_then(|topic| topic.log.find(record)));
        found.collect::<Option<Vec<_>>>().ok_or_else(|| {
            Violation::new(
                "INV-3",
                format!(
                    "range {range} of {} holds a record that was never produced to the topic",
                    TOPICS[name]
                ),
            )
        })
    }

    fn check_placement(&mut self, name: usize, logs: &[Vec<RecordId>]) -> Result<(), Violation> {
        let Some(topic) = self.model.current(name) else { return Ok(()) };
        let log = &topic.log;
        let mut occurrences: SortedMap<RecordId, usize> = SortedMap::new();
        let mut next: SortedMap<usize, usize> = SortedMap::new();
        // Children have higher numbers than their parents, so this visits each key's records in order.
        for (number, range) in topic.ranges.iter() {
            let id = topic.range_id(number);
            let records = &logs[number as usize];
            for record_id in records {
                *occurrences.entry(*record_id).or_default() += 1;
                let label = log.label(*record_id);
                let in_range =
                    log.key_hash_of(*record_id).is_none_or(|at| range.span.0 <= at && at < range.span.1);
                ensure(in_range, "INV-3", || {
                    format!("{label} is stored in a range that does not cover its key")
                })?;
                if let RecordId::Keyed { key, at } = record_id {
                    let next = next.entry(*key).or_default();
                    ensure(*at >= *next, "INV-10", || {
                        format!("{label} was read after a record that was sent later")
                    })?;
                    *next = at + 1;
                }
            }
            // A request's keyed records for one range form a single sub-batch, unless the range descends from
            // a merge.
            if topic.ranges.has_no_merges(number) {
                for (segment, end) in self.model.segments.seals(id) {
                    let end_at = usize::try_from(end.0).unwrap_or(usize::MAX);
                    let batch = |at: Option<usize>| {
                        let record_id =
                            records.get(at?).filter(|record_id| log.key_hash_of(**record_id).is_some());
                        record_id.map(|record_id| log.entry(*record_id).batch)
                    };
                    let before = batch(end_at.checked_sub(1));
                    let after = batch(Some(end_at));
                    let fits = end_at <= records.len() && (before.is_none() || before != after);
                    ensure(fits, "INV-18", || format!("{segment} is sealed at {end}, where no batch ends"))?;
                }
            }
        }
        for record_id in log.all().filter(|record_id| log.entry(*record_id).outcome.is_required()) {
            segments::stored_once(log.label(record_id), occurrences.get(&record_id).copied().unwrap_or(0))?;
        }
        let extra = occurrences.keys().find(|record_id| !log.entry(**record_id).outcome.is_required());
        ensure(extra.is_none(), "INV-41", || {
            format!(
                "{:?} is stored in a range but was never delivered",
                extra.map(|record_id| log.label(*record_id).to_string())
            )
        })
    }
}

fn span_position(range: u64, (start, end): Span, next: u64) -> Option<SpanPosition> {
    Some(SpanPosition { range: RangeSeq(range), span: KeySpan::new(start, end)?, next: Offset(next) })
}

/// Appends the aligned blocks of `span` that lie outside `hole` to `out`.
fn subtract(span: Span, hole: Span, out: &mut Vec<Span>) {
    let disjoint = span.1 <= hole.0 || hole.1 <= span.0;
    if disjoint {
        out.push(span);
    } else if !(hole.0 <= span.0 && span.1 <= hole.1) {
        let middle = span.0 + (span.1 - span.0) / 2;
        subtract((span.0, middle), hole, out);
        subtract((middle, span.1), hole, out);
    }
}
