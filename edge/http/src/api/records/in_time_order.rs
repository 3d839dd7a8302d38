//! Reads newest first or oldest first, by merging the ranges on their append times.
//!
//! The log can only be read forwards, so each range is fetched in windows of offsets. The first window has
//! one record, which tells when the range's turn comes. Windows then grow, as far as the records' size
//! allows.

use std::ops::Range;

use broker::{Fetched, Scan};
use types::Offset;
use types::cursor::{Cursor, SpanPosition};
use wire::Reason;
use wire::scan::Layout;

use super::ApiError;
use super::frontier::{Frontier, Input, Progress};
use super::page::{PAGE_BYTES, PageBuilder, RecordPage, Stored};
use super::topic::Topic;

const WINDOW_GROWTH: usize = 16;
/// The intended size of a window. It leaves room for records that are larger than the previous ones.
const WINDOW_BYTES: usize = Scan::BYTES_MAX / 2;

/// Fills a page.
pub(super) async fn read(
    topic: &mut Topic,
    mut frontier: Frontier<'_>,
    mut page: PageBuilder<'_>,
) -> Result<RecordPage, ApiError> {
    let mut buffered_bytes = 0;
    let mut must_stop = false;
    while !must_stop
        && page.room() > 0
        && let Some(mut input) = frontier.take_next()
    {
        if let Some((record, progress)) = input.matches.pop_front() {
            buffered_bytes -= record.bytes;
            input.progress = progress;
            page.push(record);
        } else if page.has_budget() {
            if buffered_bytes > PAGE_BYTES {
                frontier.drop_matches();
                buffered_bytes = 0;
            }
            match refill(topic, &frontier, &mut input, &mut page).await {
                Ok(()) => {
                    buffered_bytes += input.matches.iter().map(|(record, _)| record.bytes).sum::<usize>()
                }
                // The cursor stays before the failure, so the next request reports it.
                Err(_) if page.has_progress() => must_stop = true,
                Err(error) => return Err(error),
            }
        } else {
            must_stop = true;
        }
        frontier.put(input);
    }
    Ok(page.finish(&frontier.encode()?, frontier.has_more()))
}

/// Scans the input's next window, keeps its matches and moves the input up to the first of them.
async fn refill(
    topic: &mut Topic,
    frontier: &Frontier<'_>,
    input: &mut Input,
    page: &mut PageBuilder<'_>,
) -> Result<(), ApiError> {
    let position = input.progress.position;
    let is_newest_first = frontier.is_newest_first;
    let count = input.fetch_size.min(page.fetch_size()).saturating_add(input.empty_offsets);
    let (window, fetched) = fetch_window(topic, frontier, position, count).await?;
    let mut records = Stored::decode_all(&fetched)?;
    if is_newest_first {
        records.reverse();
    }
    let ready = page.decode(&mut records).await;
    page.count(&fetched, &records[..ready]);
    let empty = window.end.since(window.start).saturating_sub(records.len() as u64);
    input.empty_offsets = if has_gap(&fetched) { 0 } else { empty.try_into().unwrap_or(u32::MAX) };
    let past_window = if is_newest_first { window.start } else { window.end };
    if records.is_empty() {
        input.progress.position.next = past_window;
        input.empty_offsets = input.empty_offsets.saturating_mul(2);
        input.fetch_size = (input.fetch_size * 2).min(Scan::RECORDS_MAX);
        return Ok(());
    }
    let bytes: usize = records.iter().map(|stored| stored.record.encoded_len()).sum();
    let fitting = WINDOW_BYTES / (bytes / records.len());
    input.fetch_size = (records.len() * WINDOW_GROWTH).min(fitting).max(1) as u32;

    for (index, stored) in records.iter().enumerate() {
        let offset = stored.id.offset;
        let next = if is_newest_first { offset } else { offset.plus(1) };
        let after = Progress { position: SpanPosition { next, ..position }, time: Some(stored.append_time) };
        let before = input.matches.back_mut().map_or(&mut input.progress, |(_, progress)| progress);
        if index < ready && !(page.matches(stored) && is_in_span(frontier.layout, position, offset, stored)) {
            *before = after;
            continue;
        }
        before.time = after.time;
        if index == ready || input.matches.len() >= page.room() as usize {
            return Ok(());
        }
        input.matches.push_back((stored.to_match(), after));
    }
    input.matches.back_mut().map_or(&mut input.progress, |(_, progress)| progress).position.next =
        past_window;
    Ok(())
}

fn has_gap(fetched: &Fetched) -> bool {
    fetched.lost > 0 || fetched.notices.expired > 0
}

/// Fetches a window that has either records or a gap, but not both. Halves a window that is
/// too large for one reply, or that has damage in it, so that a gap is counted on exactly one page.
async fn fetch_window(
    topic: &mut Topic,
    frontier: &Frontier<'_>,
    position: SpanPosition,
    mut count: u32,
) -> Result<(Range<Offset>, Fetched), ApiError> {
    while count > 0 {
        let window = frontier.window(position, count);
        let cursor_at = |next| {
            let positions = vec![SpanPosition { next, ..position }];
            Cursor::new(frontier.layout.topic, positions).encode()
        };
        let scan = Scan { span: Some(position.span), until: Some(window.end) };
        let fetched = topic.fetch(topic.scan(Some(cursor_at(window.start)), count, scan)).await?;
        let is_uniform = fetched.count == 0 || !has_gap(&fetched);
        if is_uniform && fetched.cursor == cursor_at(window.end) {
            return Ok((window, fetched));
        }
        count /= 2;
    }
    Err(Reason::Unavailable.into())
}

/// Whether the record belongs to the position, which may cover only a part of its range.
fn is_in_span(layout: &Layout, position: SpanPosition, offset: Offset, stored: &Stored) -> bool {
    let span = layout.ranges[&position.range].span;
    position.span.contains(span.stored_position(layout.hash, stored.record.key.as_deref(), offset))
}
