//! One step's pass over the dead-letter topic.
//!
//! It reads one range at a time in ascending order. A range has a higher number than its parents, so each key's
//! letters keep their order through splits and merges. One request is in flight, so they are sent in that order too.

use std::time::{Duration, Instant};

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::replay::{Cause, Report};
use types::{KeySpan, Offset, RangeSeq, RecordId, limits};
use wire::redelivery::LETTERS_MAX;
use wire::scan::FetchSpan;
use wire::{Reason, Request};

use super::letter::{self, Entry};
use super::progress::open_page;
use super::resend::{Timer, may_resend_idempotent};
use super::send::{Fate, Sender};
use super::{Ends, Outcome, ReplayError, blocked, string, unexpected};
use crate::topic_setup::Requester;

/// A step ends at the first letter after either limit.
const STEP_TIME: Duration = Duration::from_secs(1);
const STEP_RECORDS_MAX: u64 = 20_000;
/// How long a step waits after the broker has taken no letter.
const PAUSE: Duration = Duration::from_millis(250);

/// Why the stored position stays behind the walk: a letter that a later replay must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hold {
    None,
    Unselected,
    Blocked,
}

impl Hold {
    /// It precedes the cursor in a report's `next`.
    fn prefix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Unselected => "~",
            Self::Blocked => "!",
        }
    }

    /// Splits a report's `next`.
    pub(super) fn read(token: &str) -> (Self, &str) {
        let strip = |hold: Self| Some((hold, token.strip_prefix(hold.prefix())?));
        strip(Self::Unselected).or(strip(Self::Blocked)).unwrap_or((Self::None, token))
    }
}

pub(super) struct Walk<'a, B> {
    sender: Sender<'a, B>,
    report: &'a mut Report,
    /// All letters before it are settled.
    position: Cursor,
    hold: Hold,
    started_at: Instant,
    records_read: u64,
}

impl<'a, B: Requester + Timer> Walk<'a, B> {
    pub(super) fn new(sender: Sender<'a, B>, report: &'a mut Report, position: Cursor, hold: Hold) -> Self {
        Self { sender, report, position, hold, started_at: Instant::now(), records_read: 0 }
    }

    pub(super) async fn run(mut self, ends: &Ends) -> Outcome<(), B> {
        let reached_end = self.read_ranges(ends).await;
        self.report.next = match reached_end {
            Ok(true) => None,
            Ok(false) | Err(_) => {
                let cursor = encode::<B>(&self.position)?;
                Some(format!("{}{}", self.hold.prefix(), String::from_utf8_lossy(&cursor)))
            }
        };
        if reached_end? && self.hold == Hold::Blocked && self.sender.replay.consent.is_some() {
            return Err(blocked(self.report));
        }
        Ok(())
    }

    /// Returns whether it has reached the end.
    async fn read_ranges(&mut self, ends: &Ends) -> Outcome<bool, B> {
        for (&seq, range) in &ends.layout.ranges {
            let Some(mut next) = offset_in(&self.position, seq, range.span) else { continue };
            let until = match offset_in(&ends.end, seq, range.span) {
                Some(until) => until,
                None if !range.is_open && !range.children.is_empty() => range.end,
                // A split or merge still hides where the range ends.
                None => return Err(B::refusal(Reason::Unavailable).into()),
            };
            while next < until {
                if self.is_over() {
                    return Ok(false);
                }
                next = self.read_page(SpanPosition { range: seq, span: range.span, next }, until).await?;
            }
        }
        Ok(true)
    }

    fn is_over(&self) -> bool {
        self.records_read >= STEP_RECORDS_MAX
            || (self.records_read > 0 && self.started_at.elapsed() >= STEP_TIME)
    }

    /// Settles the letters of one page, or as many as the step has time for. Returns the offset after them.
    async fn read_page(&mut self, from: SpanPosition, until: Offset) -> Outcome<Offset, B> {
        let fetch = FetchSpan {
            topic: string(&self.sender.progress.topic),
            cursor: Cursor::new(self.position.topic, vec![from]).encode(),
            until: Some(until),
            max: LETTERS_MAX as u32,
            wait_ms: 0,
        };
        let page = open_page::<B>(self.sender.broker.send(Request::FetchSpan(fetch)).await?, self.report)?;
        let cursor = Cursor::decode(&page.next_cursor).map_err(|_| unexpected::<B>())?;
        let page_end = match cursor.positions[..] {
            [at] if at.range == from.range && at.next > from.next => at.next,
            // This node is behind the one that issued the end.
            _ => return Err(B::refusal(Reason::Unavailable).into()),
        };
        let replay = self.sender.replay;
        let records = page.decode_records().map_err(|_| unexpected::<B>())?;
        let entries = records.into_iter().map(|record| letter::read(replay.group, record));
        let entries: Vec<(RecordId, Entry)> = page.ids().zip(entries).collect();
        let mut rest = &entries[..];
        loop {
            let settled = self.settle(from, rest).await?;
            self.report.is_waiting = settled == 0 && !rest.is_empty();
            // A long run of holes takes time too.
            self.records_read += settled.max(1) as u64;
            rest = &rest[settled..];
            let next = rest.first().map_or(page_end, |(id, _)| id.offset);
            self.advance(SpanPosition { next, ..from }).await?;
            if self.report.is_waiting {
                B::sleep(PAUSE).await;
            }
            if rest.is_empty() || self.is_over() {
                return Ok(next);
            }
        }
    }

    /// Settles and counts the first `entries`, whose selected letters name one topic. Returns how many.
    async fn settle(&mut self, range: SpanPosition, entries: &[(RecordId, Entry)]) -> Outcome<usize, B> {
        let replay = self.sender.replay;
        let mut letters: Vec<&letter::Letter> = Vec::new();
        for (_, entry) in entries {
            let Entry::Letter(letter) = entry else { continue };
            if !replay.selection.includes(letter) {
                continue;
            }
            if letters.len() == LETTERS_MAX
                || letters.first().is_some_and(|first| first.topic != letter.topic)
            {
                break;
            }
            letters.push(letter);
        }
        let fates = match letters.first() {
            Some(first) => self.sender.settle(&first.topic, &letters).await?,
            None => Vec::new(),
        };
        let mut fates = fates.into_iter();
        for (index, (id, entry)) in entries.iter().enumerate() {
            let (fate, topic) = match entry {
                Entry::Other => {
                    self.report.other_records += 1;
                    continue;
                }
                Entry::Malformed => (Fate::Skipped(Cause::Malformed), None),
                Entry::Letter(letter) if replay.selection.includes(letter) => {
                    let Some(fate) = fates.next() else { return Ok(index) };
                    (fate, Some(letter.topic.as_str()))
                }
                Entry::Letter(_) => (Fate::Unselected, None),
            };
            let hold = self.count(fate, topic, *id);
            if hold > self.hold {
                self.advance(SpanPosition { next: id.offset, ..range }).await?;
                self.hold = hold;
            }
        }
        Ok(entries.len())
    }

    /// Returns whether the stored position may pass the letter.
    fn count(&mut self, fate: Fate, topic: Option<&str>, id: RecordId) -> Hold {
        match fate {
            Fate::Sent => {
                let target = self.sender.target;
                let name = target.map(|target| target.name).or(topic).unwrap_or_default();
                let sent = self.report.sent.entry(name.to_owned()).or_default();
                sent.letters += 1;
                sent.is_compacted = target.is_some_and(|target| target.is_compacted);
            }
            Fate::Repeated => self.report.repeated += 1,
            Fate::Unselected => {
                self.report.unselected += 1;
                return Hold::Unselected;
            }
            Fate::Skipped(cause) => {
                self.report.count_skipped(cause, topic.map(str::to_owned), || id.to_string());
                if cause.blocks() && !self.sender.replay.consent.is_some_and(|consent| consent.skip_blocked) {
                    return Hold::Blocked;
                }
                // Without its record, a letter may be that of another key.
                if cause.blocks() && self.sender.replay.selection.key.is_some() {
                    return Hold::Unselected;
                }
            }
        }
        Hold::None
    }

    /// Moves the position, and commits it unless this is a preview or a letter holds it back.
    async fn advance(&mut self, to: SpanPosition) -> Outcome<(), B> {
        if offset_in(&self.position, to.range, to.span) == Some(to.next) {
            return Ok(());
        }
        let mut position = self.position.clone();
        position.set(to);
        if self.sender.replay.consent.is_some() && self.hold == Hold::None {
            let request = self.sender.progress.commit_request(encode::<B>(&position)?);
            self.sender
                .send_patiently(request, may_resend_idempotent::<B>)
                .await
                .map_err(ReplayError::Failed)?;
        }
        self.position = position;
        Ok(())
    }
}

/// A preview's position comes from its caller, who may have filled it up.
fn encode<B: Requester>(position: &Cursor) -> Result<Bytes, B::Error> {
    if position.positions.len() > limits::CURSOR_POSITIONS_MAX {
        return Err(B::refusal(Reason::InvalidCursor));
    }
    Ok(position.encode())
}

/// The first offset of a range that `cursor` has not passed for all its keys. `None` if it is in later ranges.
fn offset_in(cursor: &Cursor, range: RangeSeq, span: KeySpan) -> Option<Offset> {
    let first = cursor.positions.partition_point(|at| at.span.end() <= span.start());
    let overlapping = cursor.positions[first..].iter().take_while(|at| at.span.start() < span.end());
    // Along a key's history, range numbers only grow. A partition that was added later has no position.
    match overlapping.map(|at| (at.range, at.next)).min() {
        Some((slowest, _)) if slowest > range => None,
        Some((slowest, next)) if slowest == range => Some(next),
        _ => Some(Offset::ZERO),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::TopicId;

    use super::*;

    #[test]
    fn range_continues_at_its_slowest_key() {
        let span = |start, end| KeySpan::new(start, end).unwrap();
        let at = |range, span, next| SpanPosition { range: RangeSeq(range), span, next: Offset(next) };
        // Range 0 has split into 1 and 2, and only the lower half of its keys has moved on.
        let cursor = Cursor::new(TopicId(1), vec![at(1, span(0, 2), 4), at(0, span(2, 4), 9)]);
        assert_eq!(offset_in(&cursor, RangeSeq(0), span(0, 4)), Some(Offset(9)));
        assert_eq!(offset_in(&cursor, RangeSeq(1), span(0, 2)), Some(Offset(4)));
        assert_eq!(offset_in(&cursor, RangeSeq(2), span(2, 4)), Some(Offset::ZERO));
        assert_eq!(offset_in(&cursor, RangeSeq(3), span(4, 8)), Some(Offset::ZERO));
        let cursor = Cursor::new(TopicId(1), vec![at(1, span(0, 2), 4), at(2, span(2, 4), 0)]);
        assert_eq!(offset_in(&cursor, RangeSeq(0), span(0, 4)), None);
    }
}
