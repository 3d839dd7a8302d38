//! The position of a read in time order, and how it moves through splits and merges.
//!
//! A cursor cuts each key's history in two. `oldest` reads what follows the cut and goes on to a range's
//! children; `newest` reads what precedes it and goes on to the parents.
//!
//! The token is a consumer's cursor followed by one time per position. With those times, a later page reads
//! only the ranges whose turn it is.
//!
//! ```text
//! token = cursor "." base64url( is_newest_first:bool base:varint (time - base + 1, or 0 if unknown):varint*
//! ) ```

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::BytesMut;
use types::codec::{Reader, Writer};
use types::cursor::{Cursor, Invalid, SpanPosition};
use types::lineage::Walk;
use types::{Offset, limits};
use wire::Reason;
use wire::scan::Layout;

use super::page::Match;

/// The read's progress in one span of keys.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) position: SpanPosition,
    /// The next record comes no earlier in the read's order than this append time.
    pub(super) time: Option<u64>,
}

/// One input of the merge.
pub(super) struct Input {
    pub(super) progress: Progress,
    /// Fetched matches, each with the progress after its delivery.
    pub(super) matches: VecDeque<(Match, Progress)>,
    /// How many records to fetch next.
    pub(super) fetch_size: u32,
    /// How many offsets of the next window are expected to have no record, as after compaction.
    pub(super) empty_offsets: u32,
    /// Whether the span is that of the entire range.
    is_whole: bool,
    is_finished: bool,
}

impl From<Progress> for Input {
    fn from(progress: Progress) -> Self {
        Self {
            progress,
            matches: VecDeque::new(),
            fetch_size: 1,
            empty_offsets: 0,
            is_whole: false,
            is_finished: false,
        }
    }
}

/// All inputs of a read.
pub(super) struct Frontier<'a> {
    /// Has the range of every input. The `end` of an open range is its high watermark.
    pub(super) layout: &'a Layout,
    pub(super) is_newest_first: bool,
    /// By the start of their spans.
    inputs: BTreeMap<u64, Input>,
}

impl<'a> Frontier<'a> {
    pub(super) fn new(layout: &'a Layout, is_newest_first: bool, start: Vec<Progress>) -> Self {
        let mut frontier = Self { layout, is_newest_first, inputs: BTreeMap::new() };
        frontier.put_all(start.into_iter().map(Input::from));
        frontier
    }

    /// Removes the input whose turn it is. Returns `None` at the end of the read.
    ///
    /// An input with only a part of its range goes last: the other parts are still in ranges that come first
    /// in time, and waiting for them lets the range be read once.
    pub(super) fn take_next(&mut self) -> Option<Input> {
        let rank = |time| if self.is_newest_first { time } else { u64::MAX - time };
        let unfinished = self.inputs.iter().filter(|(_, input)| !input.is_finished);
        let (&start, _) = unfinished
            .max_by_key(|(_, input)| (input.is_whole, input.progress.time.map_or(u64::MAX, rank)))?;
        self.inputs.remove(&start)
    }

    /// Adds an input, or its successors if it has reached the end of its range.
    pub(super) fn put(&mut self, input: Input) {
        self.put_all(std::iter::once(input));
    }

    fn put_all(&mut self, mut inputs: impl Iterator<Item = Input>) {
        let layout = self.layout;
        let mut walk = Walk::default();
        let pop = if self.is_newest_first { Walk::pop_newest } else { Walk::pop_oldest };
        let untimed = |position| Input::from(Progress { position, time: None });
        while let Some(mut input) = inputs.next().or_else(|| pop(&mut walk).map(untimed)) {
            let position = input.progress.position;
            let range = &layout.ranges[&position.range];
            let successors = if self.is_newest_first { &range.parents } else { &range.children };
            input.is_whole = position.span == range.span;
            input.is_finished = self.unread(position).is_empty();
            if input.is_finished && !successors.is_empty() {
                for &range in successors {
                    let Some(successor) = layout.ranges.get(&range) else { continue };
                    let next = if self.is_newest_first { successor.end } else { Offset::ZERO };
                    walk.push_part(SpanPosition { range, span: successor.span, next }, position.span);
                }
            } else if let Some(position) = self.join_buddy(position) {
                walk.push(position);
            } else {
                self.inputs.insert(position.span.start(), input);
            }
        }
    }

    /// Removes the other half of the span if it is at the same offset, and returns the position of both.
    fn join_buddy(&mut self, position: SpanPosition) -> Option<SpanPosition> {
        let start = position.span.start() ^ position.span.size();
        let buddy = self.inputs.get(&start)?.progress.position;
        let is_level = (buddy.range, buddy.next) == (position.range, position.next);
        let span = position.span.merge(buddy.span).filter(|_| is_level)?;
        self.inputs.remove(&start);
        Some(SpanPosition { span, ..position })
    }

    fn unread(&self, position: SpanPosition) -> Range<Offset> {
        let end = self.layout.ranges[&position.range].end;
        if self.is_newest_first { Offset::ZERO..position.next.min(end) } else { position.next..end }
    }

    /// The offsets to fetch next: a hole of any size, or up to `count` stored records.
    pub(super) fn window(&self, position: SpanPosition, count: u32) -> Range<Offset> {
        let Range { start, end } = self.unread(position);
        let holes = self.layout.ranges[&position.range].holes.iter();
        let mut holes = holes.filter(|hole| hole.start < end && start < hole.end);
        if self.is_newest_first {
            let from = Offset(end.0.saturating_sub(count.into()));
            match holes.next_back() {
                Some(hole) if hole.end >= end => hole.start..end,
                hole => from.max(hole.map_or(start, |hole| hole.end))..end,
            }
        } else {
            match holes.next() {
                Some(hole) if hole.start <= start => start..hole.end,
                hole => start..start.plus(count.into()).min(hole.map_or(end, |hole| hole.start)),
            }
        }
    }

    /// Frees the fetched matches. Their inputs fetch them again in their turn.
    pub(super) fn drop_matches(&mut self) {
        self.inputs.values_mut().for_each(|input| input.matches = VecDeque::new());
    }

    pub(super) fn has_more(&self) -> bool {
        self.inputs.values().any(|input| !input.is_finished)
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, Reason> {
        if self.inputs.len() > limits::CURSOR_POSITIONS_MAX {
            return Err(Reason::TooManyRanges);
        }
        let (positions, times): (Vec<_>, Vec<_>) =
            self.inputs.values().map(|input| (input.progress.position, input.progress.time)).unzip();
        let base = times.iter().flatten().copied().min().unwrap_or(0);
        let mut suffix = BytesMut::new();
        suffix.put_bool(self.is_newest_first);
        suffix.put_varint(base);
        for time in times {
            suffix.put_varint(time.map_or(0, |time| (time - base).wrapping_add(1)));
        }
        let cursor = Cursor::new(self.layout.topic, positions).encode();
        Ok([&cursor[..], b".", URL_SAFE_NO_PAD.encode(suffix).as_bytes()].concat())
    }
}

/// Decodes a token with or without times. Times that were written for the opposite order are an error.
pub(super) fn decode(token: &[u8], is_newest_first: bool) -> Result<(Cursor, Vec<Option<u64>>), Invalid> {
    let mut parts = token.splitn(2, |byte| *byte == b'.');
    let cursor = Cursor::decode(parts.next().ok_or(Invalid)?)?;
    let mut times = vec![None; cursor.positions.len()];
    if let Some(suffix) = parts.next() {
        let mut reader = Reader::new(URL_SAFE_NO_PAD.decode(suffix).map_err(|_| Invalid)?.into());
        if reader.bool()? != is_newest_first {
            return Err(Invalid);
        }
        let base = reader.varint()?;
        for time in &mut times {
            *time = reader.varint()?.checked_sub(1).and_then(|delta| base.checked_add(delta));
        }
        reader.finish()?;
    }
    Ok((cursor, times))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::keyspace::KeyHash;
    use types::{KeySpan, Keyspace, RangeSeq, TopicId};
    use wire::scan::RangeLayout;

    use super::*;

    /// Range 0 splits into 1 and 2, which merge into 3. Range 0 has expired and lost offsets, and 2 is empty.
    fn layout() -> Layout {
        let seqs = |seqs: &[u64]| seqs.iter().copied().map(RangeSeq).collect();
        let range = |keys: Range<u64>, parents, children, end, holes| RangeLayout {
            span: KeySpan::new(keys.start, keys.end).unwrap(),
            parents: seqs(parents),
            children: seqs(children),
            end: Offset(end),
            is_open: false,
            holes,
        };
        let ranges = [
            range(0..4, &[], &[1, 2], 903, vec![Offset(0)..Offset(50), Offset(52)..Offset(900)]),
            range(0..2, &[0], &[3], 6, vec![]),
            range(2..4, &[0], &[3], 0, vec![]),
            range(0..4, &[1, 2], &[], 1, vec![]),
        ];
        let keyspace = Keyspace::from_bits(2).unwrap();
        let ranges = (0..).map(RangeSeq).zip(ranges).collect();
        Layout { topic: TopicId(1), keyspace, hash: KeyHash::Xxh32, ranges, has_unrouted_keys: false }
    }

    /// The windows of a complete read that passes through its token after each one.
    fn windows(is_newest_first: bool, keys: Range<u64>) -> Vec<(u64, Range<u64>)> {
        let layout = layout();
        let span = KeySpan::new(keys.start, keys.end).unwrap();
        let (range, next) = if is_newest_first { (RangeSeq(3), Offset(1)) } else { (RangeSeq(0), Offset(0)) };
        let mut start = vec![Progress { position: SpanPosition { range, span, next }, time: None }];
        let mut windows = Vec::new();
        loop {
            let mut frontier = Frontier::new(&layout, is_newest_first, start);
            let Some(mut input) = frontier.take_next() else { return windows };
            let window = frontier.window(input.progress.position, 4);
            windows.push((input.progress.position.range.0, window.start.0..window.end.0));
            input.progress.position.next = if is_newest_first { window.start } else { window.end };
            input.progress.time = Some(7);
            frontier.put(input);
            let token = frontier.encode().unwrap();
            assert!(decode(&token, !is_newest_first).is_err());
            let (cursor, times) = decode(&token, is_newest_first).unwrap();
            assert!(times.iter().eq(frontier.inputs.values().map(|input| &input.progress.time)));
            start = cursor
                .positions
                .into_iter()
                .zip(times)
                .map(|(position, time)| Progress { position, time })
                .collect();
        }
    }

    #[test]
    fn every_offset_is_read_once_and_holes_take_one_step() {
        let newest = [(3, 0..1), (1, 2..6), (1, 0..2), (0, 900..903), (0, 52..900), (0, 50..52), (0, 0..50)];
        assert_eq!(windows(true, 0..4), newest);
        let oldest = [(0, 0..50), (0, 50..52), (0, 52..900), (0, 900..903), (1, 0..4), (1, 4..6), (3, 0..1)];
        assert_eq!(windows(false, 0..4), oldest);
    }

    #[test]
    fn one_slot_avoids_the_ranges_of_other_keys() {
        let ranges: Vec<u64> = windows(true, 3..4).into_iter().map(|(range, _)| range).collect();
        assert_eq!(ranges, [3, 0, 0, 0, 0]);
    }
}
