//! Checks shared by fetches and pushes: a page's records and its next cursor.

use std::fmt::Display;
use std::rc::Rc;

use broker::Fetched;
use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};

use super::produce;
use crate::broker::model::{
    CursorOwner, IssuedCursor, Page, PageBounds, Position, ReaderKind, Span, keyspace,
};
use crate::broker::world::World;
use crate::invariants::{Violation, ensure, segments};

/// Response overhead in bytes: the envelope, the record count and the cursor length.
const RESPONSE_BYTES: usize = 6 + 4 + 5;

/// The request that a page answers.
pub(in super::super) struct PageContext<'a> {
    pub(in super::super) caller: &'a dyn Display,
    /// Index of the topic incarnation in `Model::topics`.
    pub(in super::super) topic: usize,
    pub(in super::super) reader: ReaderKind,
    pub(in super::super) start: &'a Position,
    /// The member and generation, for a member read.
    pub(in super::super) owner: Option<CursorOwner>,
    /// The cursor in the request, if any.
    pub(in super::super) from: Option<Bytes>,
    /// Maximum number of records.
    pub(in super::super) max: u32,
}

/// Decodes a cursor from the node, reporting a violation if it is invalid.
pub(in super::super) fn decode_cursor(caller: &dyn Display, token: &Bytes) -> Result<Cursor, Violation> {
    Cursor::decode(token).map_err(|_| {
        Violation::new("REPLY", format!("{caller} received the invalid cursor {}", token.escape_ascii()))
    })
}

/// Checks a page and records it and its cursor in the model.
pub(in super::super) fn check(
    world: &mut World,
    context: &PageContext<'_>,
    fetched: &Fetched,
    cursor: &Cursor,
) -> Result<PageBounds, Violation> {
    let PageContext { caller, topic, .. } = context;
    let mut records = Vec::new();
    let mut times = Vec::new();
    for slice in &fetched.slices {
        let before = records.len();
        produce::split_to(&slice.batch.decompressed().expect("stored records decode"), &mut records);
        times.resize(records.len(), slice.batch.append_time.0);
        ensure(
            records.len() - before == slice.batch.count as usize && slice.batch.count > 0,
            "REPLY",
            || {
                format!(
                    "{caller}: {} records in a slice that declares {}",
                    records.len() - before,
                    slice.batch.count
                )
            },
        )?;
    }
    let count = records.len();
    ensure(count == fetched.count as usize && count <= context.max as usize, "REPLY", || {
        format!("{caller}: {count} records, {} declared, limit {}", fetched.count, context.max)
    })?;
    let bytes = RESPONSE_BYTES + fetched.cursor.len() + records.iter().map(Bytes::len).sum::<usize>();
    ensure(count <= 1 || bytes <= world.config.frame_bytes_max, "REPLY", || {
        format!("{caller}: {bytes} bytes exceed the frame limit of {}", world.config.frame_bytes_max)
    })?;
    let spans = check_cursor(world, context, cursor)?;
    if let Some(from) = &context.from {
        check_advance(caller, &decode_cursor(caller, from)?, cursor, count)?;
    }
    let boot_id = world.model.boot_id;
    let power_lost = world.model.power_lost;
    let topic = &mut world.model.topics[*topic];
    let covers = context.owner.is_some().then(|| Rc::from(spans));
    let page = Page {
        caller,
        reader: context.reader,
        start: context.start,
        records: &records,
        times: Some(times),
        covers,
        single_range: topic.is_single_range(),
        boot_id,
        power_lost,
    };
    let is_deleted = topic.deleted;
    let bounds = if is_deleted && records.is_empty() {
        PageBounds {
            start: context.start.clone(),
            end: context.start.clone().restricted_to(page.covers.clone()),
        }
    } else {
        topic.log.read(&page)?
    };
    world.summary.delivered += count as u64;
    let issued = IssuedCursor {
        topic: context.topic,
        position: Rc::new(bounds.end.clone()),
        owner: context.owner.clone(),
    };
    world.model.issue_cursor(&fetched.cursor, issued);
    Ok(bounds)
}

/// Checks a cursor's positions and returns the key spans it covers.
fn check_cursor(
    world: &mut World,
    context: &PageContext<'_>,
    cursor: &Cursor,
) -> Result<Vec<Span>, Violation> {
    let caller = context.caller;
    let topic = &world.model.topics[context.topic];
    let known = |position: &SpanPosition| {
        topic
            .ranges
            .get(position.range.0)
            .is_some_and(|range| range.span.0 <= position.span.start() && position.span.end() <= range.span.1)
    };
    let mut spans = Vec::with_capacity(cursor.positions.len());
    for position in &cursor.positions {
        ensure(known(position), "REPLY", || format!("{caller}: position {position:?} matches no range"))?;
        world.model.segments.read_up_to(topic.range_id(position.range.0), position.next)?;
        spans.push((position.span.start(), position.span.end()));
    }
    let spans = keyspace::coalesce(spans);
    let covers_all = spans == [(0, keyspace::size(topic.bits))];
    ensure(covers_all || context.owner.is_some(), "INV-42", || {
        format!("{caller} reads the whole topic, but its cursor covers only {spans:?}")
    })?;
    Ok(spans)
}

/// Checks that a reader that stays within one range advances by exactly `count` offsets.
fn check_advance(caller: &dyn Display, from: &Cursor, to: &Cursor, count: usize) -> Result<(), Violation> {
    let ranges = |cursor: &Cursor| {
        cursor.positions.iter().map(|position| (position.range, position.span)).collect::<Vec<_>>()
    };
    let same_single_range = from.positions.len() == 1 && ranges(from) == ranges(to);
    if !same_single_range {
        return Ok(());
    }
    let moved = from.positions.iter().zip(&to.positions).map(|(from, to)| to.next.0.checked_sub(from.next.0));
    let moved = moved.sum::<Option<u64>>();
    segments::contiguous(caller, count as u64, moved.unwrap_or(u64::MAX))
}
