//! Finds a partition's first record with at least a given timestamp, or with its largest one.
//!
//! Record timestamps have no order, so only a segment's summary lets the search skip it, or start in its middle.
//! A sealed segment that has none is scanned, and gets one. Scans decode on the compute pool.
//! A scan can outlast any timeout, so each search continues from the progress of the last one for the same target.

use std::ops::Range;
use std::task::{Poll, ready};
use std::time::Duration;

use metadata::vnode::{Command, Segment, Summary};
use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Instant, KeySpan, Offset, SegmentId, TopicId, WallTime, limits};

use super::lookup::Outcome;
use super::{projection, start_of};
use crate::api::kafka::fetch::{Error, Listed};
use crate::kafka::Deps;
use crate::metadata::Catalog;
use crate::payload::{self, MalformedBatch, Projection};
use crate::read::{Batches, Caller, Found, Search, stops_at_losses};
use crate::runtime::tags::Proposal;
use crate::runtime::tags::read::TimeOffset;

const PREFIXES_MAX: usize = 4096;
const SAVED_MAX: usize = 16_384;
/// How long progress stays usable without a retry.
const SAVED_AGE_MAX: Duration = Duration::from_secs(600);

/// How far the last scan of each segment without a summary came, with a summary of that part. It serves searches
/// for any later time.
type Prefixes = SortedMap<SegmentId, (Offset, Summary)>;
/// A partition, and the timestamp that is sought in it.
type Key = ((TopicId, u32), Option<u64>);

/// What earlier searches have found out.
#[derive(Debug, Default)]
pub(super) struct Cache {
    prefixes: Prefixes,
    /// Includes finished searches, because a client that has timed out asks for all its partitions again.
    saved: SortedMap<Key, (Instant, Progress)>,
}

impl Cache {
    fn save(&mut self, now: Instant, progress: &Progress) {
        if self.saved.len() >= SAVED_MAX {
            let mut times = Vec::from_iter(self.saved.values().map(|(at, _)| *at));
            let median = *times.select_nth_unstable(SAVED_MAX / 2).1;
            self.saved.retain(|_, (at, _)| *at > median);
        }
        self.saved.insert((progress.partition, progress.at), (now, progress.clone()));
    }
}

#[derive(Debug)]
pub(super) struct TimeSearch {
    progress: Progress,
    end: u64,
    caller: Caller,
}

#[derive(Clone, Debug)]
struct Progress {
    partition: (TopicId, u32),
    /// `None` seeks the largest timestamp, and visits the newest segment first.
    at: Option<u64>,
    span: KeySpan,
    /// The partition offsets below `end` whose segments are still to be considered.
    unvisited: Range<u64>,
    end: u64,
    scan: Option<Scan>,
    best: Option<Listed>,
    has_passed_loss: bool,
}

/// The search in one segment.
#[derive(Clone, Debug)]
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
    has_started: bool,
}

/// What a task has made of a copy of a scan. The progress that is saved meanwhile stays valid without it.
#[derive(Clone)]
struct Examined {
    scan: Scan,
    best: Option<Listed>,
    batches: Batches,
    has_reached_goal: Result<bool, MalformedBatch>,
}

impl TimeSearch {
    /// Searches the offsets below `end`.
    pub(super) fn new(
        deps: &Deps<'_>,
        cache: &Cache,
        key: Key,
        end: u64,
        mut caller: Caller,
    ) -> Result<Self, Error> {
        (caller.needs_whole_batches, caller.waits) = (true, false);
        let (partition, at) = key;
        let topic = deps.ctx.meta.resolve(partition.0).map_err(|_| Error::Unavailable)?;
        let chain = topic.chain(partition.1).ok_or(Error::Unavailable)?;
        let saved = cache.saved.get(&key).filter(|(at, _)| deps.ctx.rt.now.since(*at) < SAVED_AGE_MAX);
        let span = chain.span();
        let start = start_of(topic, chain);
        let fresh = Progress {
            partition,
            at,
            span,
            unvisited: 0..end,
            end,
            scan: None,
            best: None,
            has_passed_loss: false,
        };
        let progress = saved.and_then(|(_, it)| it.clone().resume(span, start)).unwrap_or(fresh);
        Ok(Self { progress, end, caller })
    }

    /// After `Pending`, the caller's tag comes back. `hint` is its result if it comes from `Reader::search`.
    pub(super) fn advance(
        &mut self,
        deps: &mut Deps<'_>,
        cache: &mut Cache,
        hint: Option<TimeOffset>,
    ) -> Poll<Outcome> {
        let Self { progress, end, caller } = self;
        let result = progress.advance(deps, &mut cache.prefixes, caller, *end, hint);
        // An operator may yet restore lost records, which would change the result.
        if progress.has_passed_loss && matches!(result, Poll::Ready(Ok(_))) {
            cache.saved.remove(&(progress.partition, progress.at));
        } else {
            cache.save(deps.ctx.rt.now, progress);
        }
        if matches!(result, Poll::Ready(Ok(_)))
            && let Some(error) = progress.error_at_passed_gaps(&deps.ctx.meta)
        {
            return Poll::Ready(Err(error));
        }
        result
    }
}

impl Progress {
    /// No summary covers the records that were lost between two segments, so any of them may have been the result.
    fn error_at_passed_gaps(&self, meta: &Catalog) -> Option<Error> {
        if self.at.is_none() || !stops_at_losses(meta) {
            return None;
        }
        let topic = meta.resolve(self.partition.0).ok()?;
        let chain = topic.chain(self.partition.1)?;
        let found = self.best.map_or(self.end, |best| best.offset);
        let states = chain.links().filter_map(|link| {
            let start = topic.start_of_keys(link.range.seq, chain.span());
            let passed = start..Offset(found.saturating_sub(link.base));
            (!passed.is_empty()).then(|| topic.vnode().state_of_gaps(meta.cluster(), link.range, passed))
        });
        super::error_of(states.max()?)
    }

    /// `None` if a split or a deletion may have taken the best record out of the partition.
    fn resume(mut self, span: KeySpan, start: u64) -> Option<Self> {
        if let Some(scan) = &mut self.scan {
            let from = scan.projection.from.max(Offset(start.saturating_sub(scan.projection.base)));
            scan.projection.from = from;
            if scan.unread.start < from {
                (scan.unread.start, scan.summary) = (from, None);
            }
        }
        let is_retained = self.best.is_none_or(|best| best.offset >= start);
        (self.span == span && is_retained).then_some(self)
    }

    fn advance(
        &mut self,
        deps: &mut Deps<'_>,
        prefixes: &mut Prefixes,
        caller: &mut Caller,
        end: u64,
        mut hint: Option<TimeOffset>,
    ) -> Poll<Outcome> {
        while self.at.is_none() || self.best.is_none() {
            let Some(scan) = &mut self.scan else {
                self.scan = self.next_scan(deps, prefixes)?;
                match self.scan {
                    Some(_) => {}
                    None if self.end < end => (self.unvisited, self.end) = (self.end..end, end),
                    None => break,
                }
                continue;
            };
            let needs_hint = !scan.has_started && hint.is_none() && !scan.unread.is_empty();
            if let Some((goal, known)) = scan.goal.zip(scan.known).filter(|_| needs_hint) {
                let appended = WallTime(goal.saturating_sub(known.lead_ms_max));
                let search = Search::new(scan.segment.range, appended, caller.ticket);
                hint = Some(ready!(deps.reader.search(deps.ctx, deps.writer, search, caller.tag))?);
            }
            scan.has_started = true;
            // An offset beyond a segment whose summary promises a record comes from a wrong clock.
            if let Some(TimeOffset::At(from)) = hint.take()
                && from < scan.unread.end
            {
                scan.unread.start = scan.unread.start.max(from);
            }
            let progress = scan.read(deps, caller, &mut self.best, &mut self.has_passed_loss);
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
        Poll::Ready(Ok(self.best))
    }

    /// The next segment that may hold a better record.
    fn next_scan(&mut self, deps: &Deps<'_>, prefixes: &Prefixes) -> Result<Option<Scan>, Error> {
        let (topic, partition) = self.partition;
        let topic = deps.ctx.meta.resolve(topic).map_err(|_| Error::Unavailable)?;
        let chain = topic.chain(partition).ok_or(Error::Unavailable)?;
        let links: Vec<_> = chain
            .links()
            .map(|it| {
                (it.range, projection(topic, chain, it, topic.start_of_keys(it.range.seq, chain.span())))
            })
            .collect();
        let at = self.at;
        let unvisited = self.unvisited.clone();
        let floor = at.or(self.best.and_then(|best| best.timestamp)).unwrap_or(0);
        let segments = links
            .into_iter()
            .flat_map(|(range, it)| topic.segments_of(range.seq).map(move |segment| (it, segment)));
        let mut scans = segments.filter_map(|(projection, (segment, row))| {
            let [from, until] =
                [unvisited.start, unvisited.end].map(|it| Offset(it.saturating_sub(projection.base)));
            let unread =
                from.max(row.start).max(projection.from)..row.end().map_or(until, |end| end.min(until));
            let known = summary_of(deps, segment, row, unread.end);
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
                has_started: false,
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
fn summary_of(deps: &Deps<'_>, id: SegmentId, row: &Segment, end: Offset) -> Option<Summary> {
    row.summary().or_else(|| deps.writer.range(id.range)?.summary(id, end))
}

impl Scan {
    /// Returns whether it has reached its goal.
    fn read(
        &mut self,
        deps: &mut Deps<'_>,
        caller: &mut Caller,
        best: &mut Option<Listed>,
        has_passed_loss: &mut bool,
    ) -> Poll<Result<bool, Error>> {
        if let Some(examined) = deps.reader.findings::<Examined>(caller.tag) {
            *self = examined.scan;
            *best = examined.best;
            let batches = examined.batches;
            match examined.has_reached_goal {
                Ok(true) => return Poll::Ready(Ok(true)),
                Ok(false) => deps.reader.finish(deps.ctx, deps.writer, caller, batches, None),
                Err(MalformedBatch) => {
                    return Poll::Ready(Err(batches.malformed(deps.ctx, self.unread.start).into()));
                }
            }
            self.skip_older(deps, *best);
        }
        while !self.unread.is_empty() {
            match ready!(deps.reader.read(
                deps.ctx,
                deps.writer,
                caller,
                self.segment.range,
                self.unread.clone()
            ))? {
                Found::Batches(batches) => {
                    let scan = self.clone();
                    let best = *best;
                    deps.reader
                        .examine(deps.ctx, caller, batches, move |batches| scan.examine_some(batches, best));
                    return Poll::Pending;
                }
                // An operator may yet restore lost records, so they must not be left out of a summary.
                Found::Gap(gap) => {
                    if let Some(error) = super::error_at(deps.ctx, gap) {
                        return Poll::Ready(Err(error));
                    }
                    *has_passed_loss |= gap.is_loss();
                    (self.unread.start, self.summary) = (gap.next, None);
                }
                Found::End | Found::Replaced | Found::Removed | Found::OverBudget => {
                    return Poll::Ready(Err(Error::Unavailable));
                }
            }
        }
        Poll::Ready(Ok(false))
    }

    /// The location knows the largest timestamp of each block, and of each segment within a folded row.
    fn skip_older(&mut self, deps: &mut Deps<'_>, best: Option<Listed>) {
        let floor = self.goal.or(best.and_then(|best| best.timestamp)).unwrap_or(0);
        let next =
            deps.ctx.replicas.remote.skip_older(&deps.ctx.meta, self.segment.range, self.unread.start, floor);
        if next > self.unread.start {
            (self.unread.start, self.summary) = (next, None);
        }
    }

    /// The work of one task. It is short, so that other readers get their turns.
    fn examine_some(mut self, mut batches: Batches, mut best: Option<Listed>) -> Examined {
        let from = batches.offsets.start;
        let is_paid_for = |batch: &Batch| batch.header.base_offset <= from || !payload::is_large(batch);
        let mut decoded = 0;
        let mut has_reached_goal = Ok(false);
        while decoded < limits::READ_WINDOW_BYTES {
            let Some(batch) = batches.next_whole_if(is_paid_for) else { break };
            has_reached_goal = self.examine(batch, &mut best, &mut decoded);
            if has_reached_goal != Ok(false) {
                break;
            }
            self.unread.start = batch.header.end_offset();
        }
        Examined { scan: self, best, batches, has_reached_goal }
    }

    fn examine(
        &mut self,
        batch: &Batch,
        best: &mut Option<Listed>,
        decoded: &mut usize,
    ) -> Result<bool, MalformedBatch> {
        let floor = self.goal.or(best.and_then(|best| best.timestamp)).unwrap_or(0);
        let declared = payload::declared_timestamp_max(batch);
        let mut has_reached_goal = false;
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
