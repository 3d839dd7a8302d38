//! What a share group has done with the offsets at and above its start.
//!
//! ```text
//! offset   start                                             end of the last run
//!            │ available ×2 │ finished │ (no run) │ dead │ finished │ never delivered ─▶
//! ```
//!
//! Invariants:
//! - Runs are stored by key span, so both halves of a split inherit them.
//! - A span's runs are sorted, disjoint and coalesced, and none that is finished begins at the start.
//! - Outcomes only move forward, so a repeated or late one undoes nothing.

use std::sync::Arc;

use types::KeySpan;
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;

/// Kafka's offsets are signed.
pub(super) const OFFSET_MAX: u64 = i64::MAX.cast_unsigned();
/// Estimated memory of one span without its runs, and of an empty table of spans.
const SPAN_BYTES: usize = 128;
const TABLE_BYTES: usize = 256;

/// Consecutive offsets of a partition that have the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Run {
    pub start: u64,
    /// Exclusive.
    pub end: u64,
    pub state: RunState,
}

/// The stored outcome of an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum RunState {
    /// Accepted, discarded, written to the dead-letter topic, or without a record.
    Finished = 0,
    /// To be delivered again.
    Available { deliveries: u16 } = 1,
    /// Waiting for its dead letter.
    Dead { deliveries: u16, cause: DeadCause } = 2,
}

/// Why a record is not delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum DeadCause {
    Rejected = 0,
    DeliveryLimit = 1,
}

impl RunState {
    /// The state of an offset after a further `outcome`.
    fn after(self, outcome: Self) -> Self {
        match (self, outcome) {
            (Self::Finished, _) | (_, Self::Finished) => Self::Finished,
            (Self::Dead { .. }, _) => self,
            (Self::Available { deliveries: stored }, Self::Available { deliveries }) => {
                Self::Available { deliveries: deliveries.max(stored) }
            }
            (Self::Available { deliveries: stored }, Self::Dead { deliveries, cause }) => {
                Self::Dead { deliveries: deliveries.max(stored), cause }
            }
        }
    }
}

/// Whether the runs are sorted and disjoint, and none is empty.
pub(super) fn are_ordered(runs: &[Run]) -> bool {
    runs.iter().all(|run| run.start < run.end && run.end <= OFFSET_MAX)
        && runs.is_sorted_by(|low, high| low.end <= high.start)
}

/// The progress of the partitions in one key span.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(super) struct SpanRuns {
    pub(super) span: KeySpan,
    /// The offset of the group's position. Unlike that, it stays exact when a removed range is forgotten.
    pub(super) start: u64,
    pub(super) runs: Arc<Vec<Run>>,
}

impl SpanRuns {
    pub(super) fn without_runs(span: KeySpan, start: u64) -> Self {
        Self { span, start, runs: Arc::default() }
    }

    /// The progress after `outcomes`, which must be [ordered](are_ordered).
    pub(super) fn after(&self, outcomes: &[Run]) -> Self {
        let mut runs = combine(self.start, &self.runs, outcomes);
        let mut start = self.start;
        if runs.first().is_some_and(|first| first.start == start && first.state == RunState::Finished) {
            start = runs.remove(0).end;
        }
        Self { span: self.span, start, runs: Arc::new(runs) }
    }

    fn totals(&self) -> RunTotals {
        let width = self.runs.last().map_or(0, |last| last.end - self.start);
        let finished = self.runs.iter().filter(|run| run.state == RunState::Finished);
        let finished: u64 = finished.map(|run| run.end - run.start).sum();
        RunTotals {
            runs: self.runs.len(),
            dead_runs: self.runs.iter().filter(|run| matches!(run.state, RunState::Dead { .. })).count(),
            unfinished: u128::from(width - finished),
            encoded_bytes: self.encoded_len(),
        }
    }

    fn is_canonical(&self) -> bool {
        !self.runs.is_empty()
            && are_ordered(&self.runs)
            && self.runs[0].start >= self.start
            && self.after(&[]) == *self
    }
}

/// Applies `outcomes` to `stored`, and leaves out the offsets below `start`. Both lists must be ordered.
fn combine(start: u64, mut stored: &[Run], mut outcomes: &[Run]) -> Vec<Run> {
    let mut combined: Vec<Run> = Vec::with_capacity(stored.len() + outcomes.len());
    let mut at = start;
    loop {
        skip_ended(&mut stored, at);
        skip_ended(&mut outcomes, at);
        let current = stored.first().into_iter().chain(outcomes.first());
        let boundaries = current.clone().map(|run| if run.start > at { run.start } else { run.end });
        let Some(end) = boundaries.min() else { break };
        let states = current.filter(|run| run.start <= at).map(|run| run.state);
        if let Some(state) = states.reduce(RunState::after) {
            match combined.last_mut() {
                Some(last) if last.end == at && last.state == state => last.end = end,
                Some(_) | None => combined.push(Run { start: at, end, state }),
            }
        }
        at = end;
    }
    combined.shrink_to_fit();
    combined
}

fn skip_ended(runs: &mut &[Run], at: u64) {
    while let [first, rest @ ..] = *runs
        && first.end <= at
    {
        *runs = rest;
    }
}

/// Sums over the runs of a span, a group or a topic. Runs that two partitions have inherited count once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RunTotals {
    pub(super) runs: usize,
    pub(super) dead_runs: usize,
    /// The offsets between the start and the end of the last run that are not finished.
    unfinished: u128,
    encoded_bytes: usize,
}

impl RunTotals {
    pub(super) fn unfinished(self) -> u64 {
        self.unfinished.try_into().unwrap_or(u64::MAX)
    }

    pub(super) fn add(&mut self, other: Self) {
        self.runs += other.runs;
        self.dead_runs += other.dead_runs;
        self.unfinished += other.unfinished;
        self.encoded_bytes += other.encoded_bytes;
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.runs -= other.runs;
        self.dead_runs -= other.dead_runs;
        self.unfinished -= other.unfinished;
        self.encoded_bytes -= other.encoded_bytes;
    }
}

/// What the row of a share group has besides its positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ShareRuns {
    /// Disjoint, and keyed by the start of the span. Each has at least one run.
    spans: SortedMap<u64, SpanRuns>,
    totals: RunTotals,
}

impl ShareRuns {
    pub(super) fn totals(&self) -> RunTotals {
        self.totals
    }

    /// Estimated memory.
    pub(super) fn bytes(&self) -> usize {
        TABLE_BYTES + self.spans.len() * SPAN_BYTES + self.totals.runs * size_of::<Run>()
    }

    /// Like `encoded_len`, without visiting the runs.
    pub(super) fn encoded_bytes(&self) -> usize {
        Self::BYTES_MIN + self.totals.encoded_bytes
    }

    /// Sorted by span.
    pub(super) fn spans(&self) -> impl Iterator<Item = &SpanRuns> {
        self.spans.values()
    }

    /// The runs of a partition: its own, or those of the partition that it was divided from.
    pub(super) fn covering(&self, partition: KeySpan) -> Option<&SpanRuns> {
        self.last_overlapping(partition).filter(|stored| stored.span.covers(partition))
    }

    /// Replaces the runs of a span.
    pub(super) fn set(&mut self, progress: SpanRuns) {
        self.remove(progress.span);
        if !progress.runs.is_empty() {
            self.insert(progress);
        }
    }

    /// Drops the runs of `span`. The rest of a wider span keeps them.
    pub(super) fn remove(&mut self, span: KeySpan) {
        while let Some(stored) = self.last_overlapping(span).cloned() {
            self.spans.remove(&stored.span.start());
            self.totals.subtract(stored.totals());
            if let Some((low, high)) = stored.span.split().filter(|_| !span.covers(stored.span)) {
                self.insert(SpanRuns { span: low, ..stored.clone() });
                self.insert(SpanRuns { span: high, ..stored });
            }
        }
    }

    /// Drops the offsets of each span from its `end_of` on, because they will be given to other records.
    pub(super) fn cut(&mut self, end_of: impl Fn(KeySpan) -> u64) {
        for stored in std::mem::take(self).spans.into_values() {
            let end = end_of(stored.span);
            let kept = stored.runs.iter().take_while(|run| run.start < end);
            let runs = kept.map(|run| Run { end: run.end.min(end), ..*run }).collect();
            self.set(SpanRuns { runs: Arc::new(runs), ..stored });
        }
    }

    /// Keeps only the runs that cover `whole`, and gives them the span `part`.
    pub(super) fn narrow(&mut self, whole: KeySpan, part: KeySpan) {
        let kept = self.covering(whole).cloned();
        *self = Self::default();
        if let Some(kept) = kept {
            self.insert(SpanRuns { span: part, ..kept });
        }
    }

    fn last_overlapping(&self, span: KeySpan) -> Option<&SpanRuns> {
        let (_, last) = self.spans.range(..span.end()).next_back()?;
        (last.span.end() > span.start()).then_some(last)
    }

    fn insert(&mut self, progress: SpanRuns) {
        self.totals.add(progress.totals());
        self.spans.insert(progress.span.start(), progress);
    }
}

impl Codec for ShareRuns {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_count(self.spans.len());
        for progress in self.spans.values() {
            progress.encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let spans: Vec<SpanRuns> = reader.read()?;
        let is_sorted = spans.is_sorted_by(|low, high| low.span.end() <= high.span.start());
        codec::ensure(is_sorted && spans.iter().all(SpanRuns::is_canonical), "a share group's runs")?;
        let mut all = Self::default();
        for progress in spans {
            all.insert(progress);
        }
        Ok(all)
    }
}
