//! Merges the ranges of a scan by append time, in either direction.
//!
//! A range starts only after those that precede it in the topic's lineage, so a key stays in order whatever
//! the clocks say. Its first fetch has one record, which tells when its turn comes. Later fetches grow.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use types::cursor::SpanPosition;
use types::{Offset, RangeSeq};
use wire::Page;
use wire::scan::Layout;

use super::source::{FETCH_RECORDS_MAX, Run, Source};
use crate::Error;

/// The intended size of one fetch, and of the fetched records of all ranges together.
const FETCH_BYTES: usize = 2 * 1024 * 1024;
const BUFFER_BYTES: usize = 64 * 1024 * 1024;
const FETCH_GROWTH: usize = 16;

/// The offsets to read in each range. Ranges with none still connect their parents to their children.
pub(super) type Plan = BTreeMap<RangeSeq, Range<Offset>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    Backward,
}

/// A range that is being read.
struct Input {
    range: RangeSeq,
    unread: Range<Offset>,
    /// Fetched runs, in the direction of the merge.
    runs: VecDeque<Run>,
    fetch_records: u32,
}

pub(super) struct Merge {
    layout: Layout,
    direction: Direction,
    /// The ranges that are not finished, with all their planned offsets.
    unfinished: Plan,
    /// Inputs without runs. No run may be taken until they have fetched more or finished.
    drained: Vec<Input>,
    /// The other inputs, by the append time of their next run.
    ready: BTreeMap<(u64, RangeSeq), Input>,
}

impl Merge {
    pub(super) fn new(layout: Layout, plan: Plan, direction: Direction) -> Self {
        let ranges: Vec<_> = plan.keys().copied().collect();
        let mut merge =
            Self { layout, direction, unfinished: plan, drained: Vec::new(), ready: BTreeMap::new() };
        ranges.into_iter().for_each(|range| merge.start_if_due(range));
        merge
    }

    /// Going forward, returns the next records.
    pub(super) async fn next_page(&mut self, source: &mut Source) -> Result<Option<Page>, Error> {
        while !self.drained.is_empty() {
            self.refill(source).await?;
        }
        let mut page = Page::default();
        while let Some(mut input) = self.take_next() {
            input.runs.pop_front().expect("a ready input has runs").append_to(&mut page);
            self.put(input);
        }
        Ok((page.count > 0).then_some(page))
    }

    /// Going backward, narrows the plan to its last `count` selected records.
    pub(super) async fn last(mut self, source: &mut Source, mut count: u64) -> Result<Plan, Error> {
        let mut plan = self.unfinished.clone();
        plan.values_mut().for_each(|offsets| offsets.start = offsets.end);
        while count > 0 {
            while !self.drained.is_empty() {
                self.refill(source).await?;
            }
            let Some(mut input) = self.take_next() else { break };
            let run = input.runs.pop_front().expect("a ready input has runs");
            let taken = count.min(run.count.into());
            count -= taken;
            let first = run.stored.map_or(input.unread.end.plus(run.index.into()), |it| it.first.offset);
            let start = first.plus(u64::from(run.count) - taken);
            plan.entry(input.range).and_modify(|offsets| offsets.start = start);
            self.put(input);
        }
        Ok(plan)
    }

    fn take_next(&mut self) -> Option<Input> {
        let next = match self.direction {
            _ if !self.drained.is_empty() => None,
            Direction::Forward => self.ready.pop_first(),
            Direction::Backward => self.ready.pop_last(),
        };
        next.map(|(_, input)| input)
    }

    fn put(&mut self, input: Input) {
        if let Some(run) = input.runs.front() {
            self.ready.insert((run.append_time, input.range), input);
        } else if input.unread.is_empty() {
            self.unfinished.remove(&input.range);
            let successors = self.neighbours(input.range).1.to_vec();
            successors.into_iter().for_each(|range| self.start_if_due(range));
        } else {
            self.drained.push(input);
        }
    }

    /// The ranges before and after `range`, in the direction of the merge.
    fn neighbours(&self, range: RangeSeq) -> (&[RangeSeq], &[RangeSeq]) {
        let range = &self.layout.ranges[&range];
        match self.direction {
            Direction::Forward => (&range.parents, &range.children),
            Direction::Backward => (&range.children, &range.parents),
        }
    }

    fn start_if_due(&mut self, range: RangeSeq) {
        if let Some(unread) = self.unfinished.get(&range).cloned()
            && !self.neighbours(range).0.iter().any(|before| self.unfinished.contains_key(before))
        {
            self.drained.push(Input { range, unread, runs: VecDeque::new(), fetch_records: 1 });
        }
    }

    /// Advances one drained input. Cancel safe.
    async fn refill(&mut self, source: &mut Source) -> Result<(), Error> {
        let share = (BUFFER_BYTES / (self.drained.len() + self.ready.len())).min(FETCH_BYTES);
        let input = self.drained.last_mut().expect("the caller saw a drained input");
        match self.direction {
            _ if input.unread.is_empty() => {}
            Direction::Forward => input.read_forward(source, &self.layout, share).await?,
            Direction::Backward => input.read_backward(source, &self.layout, share).await?,
        }
        if let Some(input) = self.drained.pop() {
            self.put(input);
        }
        Ok(())
    }
}

impl Input {
    async fn read_forward(
        &mut self,
        source: &mut Source,
        layout: &Layout,
        share: usize,
    ) -> Result<(), Error> {
        let range = &layout.ranges[&self.range];
        let from = SpanPosition { range: self.range, span: range.span, next: self.unread.start };
        let (mut fetched, reached) =
            source.read(layout.topic, from, self.unread.end, self.fetch_records).await?;
        // Records that had expired before the scan began were never part of it.
        let passed =
            |hole: &Range<Offset>| hole.end.min(reached).0.saturating_sub(hole.start.max(from.next).0);
        fetched.expired = fetched.expired.saturating_sub(range.holes.iter().map(passed).sum());
        source.report_losses(&fetched)?;
        self.resize_fetch(&fetched.page, share);
        (self.unread.start, self.runs) = (reached, fetched.runs);
        Ok(())
    }

    /// Reads a window at the end of `unread`. Afterwards, the runs' indices count from the new end.
    async fn read_backward(
        &mut self,
        source: &mut Source,
        layout: &Layout,
        share: usize,
    ) -> Result<(), Error> {
        let range = &layout.ranges[&self.range];
        let end = self.unread.end;
        let mut start = Offset(end.0.saturating_sub(self.fetch_records.into())).max(self.unread.start);
        match range.holes.iter().rfind(|hole| hole.start < end) {
            Some(hole) if hole.end >= end => {
                self.unread.end = hole.start;
                return Ok(());
            }
            Some(hole) => start = start.max(hole.end),
            None => {}
        }
        let from = SpanPosition { range: self.range, span: range.span, next: start };
        let (fetched, reached) = source.read(layout.topic, from, end, self.fetch_records).await?;
        let empty = (end.since(start) as u32).saturating_sub(fetched.page.count);
        if reached < end || (empty > 0 && fetched.page.count > 0 && fetched.page.runs.is_empty()) {
            // The window is too large for one response, or has a gap that hides its records' offsets.
            self.fetch_records = (self.fetch_records / 2).max(1);
            return Ok(());
        }
        self.resize_fetch(&fetched.page, share);
        // Compaction can leave millions of offsets without a record.
        let growth = if fetched.page.count == 0 { 2 } else { 1 };
        self.fetch_records = self.fetch_records.max(empty.saturating_mul(growth));
        (self.unread.end, self.runs) = (start, fetched.runs.into_iter().rev().collect());
        Ok(())
    }

    /// Grows the next fetch as far as records like those of `page` fit in `share` bytes.
    fn resize_fetch(&mut self, page: &Page, share: usize) {
        let fitting = (share * page.count as usize).checked_div(page.records_len()).unwrap_or(usize::MAX);
        let grown = self.fetch_records as usize * FETCH_GROWTH;
        self.fetch_records = grown.min(fitting).clamp(1, FETCH_RECORDS_MAX as usize) as u32;
    }
}
