//! Finds a partition's first record with at least a given timestamp, or with its largest one.
//!
//! Record timestamps have no order, so only a segment's summary lets the search skip it, or start in its middle.
//! A sealed segment that has none is scanned, and gets one. Scans decode on the node's thread, so they are paced.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Poll, ready};

use metadata::vnode::{Command, Segment, Summary};
use storage::format::batch::Batch;
use types::{Offset, SegmentId, TopicId, WallTime, limits};

use super::lookup::Outcome;
use super::projection;
use crate::api::kafka::fetch::{Error, Listed};
use crate::kafka::Deps;
use crate::payload::{self, MalformedBatch, Projection};
use crate::read::{Caller, Found, Search};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::read::TimeOffset;

const PREFIXES_MAX: usize = 4096;

/// How far the last scan of each segment without a summary came, with a summary of that part. The retry of a search
/// that has timed out continues there, and so does the next search of an active segment.
pub(super) type Prefixes = BTreeMap<SegmentId, (Offset, Summary)>;

#[derive(Debug)]
pub(super) struct TimeSearch {
    partition: (TopicId, u32),
    /// `None` seeks the largest timestamp, and visits the newest segment first.
    at: Option<u64>,
    /// The partition offsets whose segments are still to be considered.
    unvisited: Range<u64>,
    scan: Option<Scan>,
    best: Option<Listed>,
    caller: Caller,
}

/// The search in one segment.
#[derive(Debug)]
struct Scan {
    segment: SegmentId,
    /// Its `from` is the first retained offset of the segment.
    projection: Projection,
    unread: Range<Offset>,
    /// The first record that reaches this timestamp ends the scan. Without it, all records are compared.
    goal: Option<u64>,
    known: Option<Summary>,
    /// Covers all of the segment before `unread`, if it has no summary yet.
    summary: Option<Summary>,
    reaches_sealed_end: bool,
}

impl TimeSearch {
    /// Searches the offsets below `end`.
    pub(super) fn new(partition: (TopicId, u32), at: Option<u64>, end: u64, mut caller: Caller) -> Self {
        (caller.needs_whole_batches, caller.waits) = (true, false);
        Self { partition, at, unvisited: 0..end, scan: None, best: None, caller }
    }

    /// After `Pending`, the caller's tag comes back. `hint` is its result if it comes from `Reader::search`.
    pub(super) fn advance(
        &mut self,
        deps: &mut Deps<'_>,
        prefixes: &mut Prefixes,
        mut hint: Option<TimeOffset>,
    ) -> Poll<Outcome> {
        loop {
            let Some(scan) = &mut self.scan else {
                self.scan = self.next_scan(deps, prefixes)?;
                let Some(scan) = &self.scan else { return Poll::Ready(Ok(self.best)) };
                if let Some((goal, known)) = scan.goal.zip(scan.known) {
                    let appended = WallTime(goal.saturating_sub(known.lead_ms_max));
                    let search = Search::new(scan.segment.range, appended, self.caller.ticket);
                    hint = Some(ready!(deps.reader.search(deps.ctx, deps.writer, search, self.caller.tag))?);
                }
                continue;
            };
            // An offset beyond a segment whose summary promises a record comes from a wrong clock.
            if let Some(TimeOffset::At(from)) = hint.take()
                && (from < scan.unread.end || scan.projection.uses_append_time)
            {
                scan.unread.start = scan.unread.start.max(from);
            }
            let progress = scan.read(deps, &mut self.caller, &mut self.best);
            if let Some(summary) = scan.summary {
                if prefixes.len() >= PREFIXES_MAX {
                    prefixes.clear();
                }
                prefixes.insert(scan.segment, (scan.unread.start, summary));
            }
            let has_reached_goal = ready!(progress)?;
            if has_reached_goal && self.at.is_some() {
                return Poll::Ready(Ok(self.best));
            } else if !has_reached_goal && self.at.is_none() && scan.goal.take().is_some() {
                // The segment's largest timestamp is that of a deleted record, or of another partition's.
                scan.unread.start = scan.projection.from;
                continue;
            } else if let Some(summary) = scan.summary.filter(|_| scan.reaches_sealed_end) {
                prefixes.remove(&scan.segment);
                deps.ctx
                    .propose(&Command::SummarizeSegment { segment: scan.segment, summary }, Proposal::Ignore);
            }
            self.scan = None;
        }
    }

    /// The next segment that may hold a better record.
    fn next_scan(&mut self, deps: &Deps<'_>, prefixes: &Prefixes) -> Result<Option<Scan>, Error> {
        let (vnode, (topic, partition)) = (deps.ctx.meta.state_for(self.partition.0), self.partition);
        let chain = vnode.chain(topic, partition).ok_or(Error::Unavailable)?;
        let links: Vec<_> = chain
            .links()
            .map(|it| (it.range, projection(vnode, chain, it, vnode.start_of(it.range))))
            .collect();
        let (at, unvisited) = (self.at, self.unvisited.clone());
        let floor = at.or(self.best.and_then(|best| best.timestamp)).unwrap_or(0);
        let segments = links
            .into_iter()
            .flat_map(|(range, it)| vnode.segments_of(range).map(move |segment| (it, segment)));
        let mut scans = segments.filter_map(|(projection, (segment, row))| {
            let [from, until] =
                [unvisited.start, unvisited.end].map(|it| Offset(it.saturating_sub(projection.base)));
            let unread =
                from.max(row.start).max(projection.from)..row.end().map_or(until, |end| end.min(until));
            let known = summary_of(deps, projection, (segment, row), unread.end);
            let prefix =
                prefixes.get(&segment).filter(|(end, it)| it.timestamp_max < floor && *end <= unread.end);
            let (scanned, summary) = prefix.copied().unwrap_or((row.start, Summary::default()));
            (!unread.is_empty() && known.is_none_or(|known| known.timestamp_max >= floor)).then(|| Scan {
                segment,
                projection: Projection { from: unread.start, ..projection },
                unread: unread.start.max(scanned)..unread.end,
                goal: at.or(known.map(|known| known.timestamp_max)),
                known,
                summary: (unread.start <= scanned && known.is_none()).then_some(summary),
                reaches_sealed_end: Some(unread.end) == row.end(),
            })
        });
        Ok(match at {
            Some(_) => scans.next().inspect(|it| self.unvisited.start = it.projection.base + it.unread.end.0),
            None => {
                scans.next_back().inspect(|it| self.unvisited.end = it.projection.base + it.projection.from.0)
            }
        })
    }
}

/// Covers at least the segment's records below `end`.
fn summary_of(
    deps: &Deps<'_>,
    projection: Projection,
    (id, row): (SegmentId, &Segment),
    end: Offset,
) -> Option<Summary> {
    if projection.uses_append_time {
        return Some(Summary { timestamp_max: row.sealed_at().unwrap_or(Search::END).0, lead_ms_max: 0 });
    }
    row.summary().or_else(|| deps.writer.range(id.range)?.summary(id, end))
}

impl Scan {
    /// Returns whether it has reached its goal.
    fn read(
        &mut self,
        deps: &mut Deps<'_>,
        caller: &mut Caller,
        best: &mut Option<Listed>,
    ) -> Poll<Result<bool, Error>> {
        while !self.unread.is_empty() {
            match ready!(deps.reader.read(
                deps.ctx,
                deps.writer,
                caller,
                self.segment.range,
                self.unread.clone()
            ))? {
                Found::Batches(mut batches) => {
                    let mut decoded = 0;
                    while let Some(batch) = batches.next_whole_if(|_| decoded < limits::READ_WINDOW_BYTES) {
                        match self.examine(batch, best, &mut decoded) {
                            Ok(true) => return Poll::Ready(Ok(true)),
                            Ok(false) => self.unread.start = batch.header.end_offset(),
                            Err(_) => {
                                return Poll::Ready(Err(batches
                                    .malformed(deps.ctx, self.unread.start)
                                    .into()));
                            }
                        }
                    }
                    deps.reader.finish(deps.ctx, deps.writer, caller, batches, None);
                    ready!(deps.reader.pace(deps.ctx, caller.tag, decoded));
                }
                Found::Gap(gap) if gap.is_loss() && deps.ctx.rt.config.retention.stop_at_loss => {
                    return Poll::Ready(Err(Error::Storage));
                }
                // An operator may yet restore lost records, so they must not be left out of a summary.
                Found::Gap(gap) => (self.unread.start, self.summary) = (gap.next, None),
                Found::End | Found::Replaced | Found::Removed | Found::OverBudget => {
                    return Poll::Ready(Err(Error::Unavailable));
                }
            }
        }
        Poll::Ready(Ok(false))
    }

    fn examine(
        &mut self,
        batch: &Batch,
        best: &mut Option<Listed>,
        decoded: &mut usize,
    ) -> Result<bool, MalformedBatch> {
        let floor = self.goal.or(best.and_then(|best| best.timestamp)).unwrap_or(0);
        let (declared, mut has_reached_goal) = (self.projection.timestamp_max(batch), false);
        let mut largest = declared.unwrap_or(0);
        if declared.is_none_or(|declared| declared >= floor) {
            *decoded += payload::decoded_bytes(batch).max(batch.payload.len());
            self.projection.timestamps(batch, |timestamp, offset| {
                largest = largest.max(timestamp);
                let Some(offset) = offset.filter(|_| timestamp >= floor && !has_reached_goal) else { return };
                has_reached_goal = self.goal.is_some();
                // Of equal timestamps, the lower offset wins.
                if best.is_none_or(|best| (Some(timestamp), best.offset) > (best.timestamp, offset)) {
                    *best = Some(Listed { offset, timestamp: Some(timestamp) });
                }
            })?;
        }
        if let Some(summary) = self.summary.as_mut().filter(|_| !has_reached_goal) {
            summary.add(largest, batch.header.append_time);
        }
        Ok(has_reached_goal)
    }
}
