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

use types::KeySpan;
use types::codec::{self, Codec, Reader, Writer};
use types::collections::SortedMap;

use super::redelivery::Redelivered;
use super::runs::{Run, RunState, Runs};
use super::share_locks::ShareLocks;

/// Estimated memory of one span without its runs, of an empty table of spans, and of a run in a half-full node.
const SPAN_BYTES: usize = 768;
const TABLE_BYTES: usize = 256;
const RUN_BYTES: usize = 2 * size_of::<(u64, Run)>();

/// The progress of the partitions in one key span.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub(super) struct SpanRuns {
    pub(super) span: KeySpan,
    /// The offset of the group's position. Unlike that, it stays exact when a removed range is forgotten.
    pub(super) start: u64,
    pub(super) runs: Runs,
}

impl SpanRuns {
    pub(super) fn without_runs(span: KeySpan, start: u64) -> Self {
        Self { span, start, runs: Runs::default() }
    }

    /// The progress after `outcomes`, which must be [ordered](super::runs::are_ordered).
    pub(super) fn after(&self, outcomes: &[Run]) -> Self {
        let mut after = self.clone();
        for outcome in outcomes {
            after.runs.record(self.start, *outcome);
        }
        if let Some(&first) = after.runs.at(self.start).filter(|run| run.state == RunState::Finished) {
            after.runs.remove(first);
            after.start = first.end;
        }
        after
    }

    /// Makes a finished offset one that was never delivered.
    pub(super) fn reopen(&mut self, offset: u64) {
        if offset < self.start {
            self.runs.record(offset, Run { start: offset, end: self.start, state: RunState::Finished });
            self.start = offset;
        }
        self.runs.reopen(offset);
    }

    fn totals(&self) -> RunTotals {
        let width = self.runs.last().map_or(0, |last| last.end - self.start);
        RunTotals {
            runs: self.runs.len(),
            dead_runs: self.runs.dead_len(),
            unfinished: u128::from(width - self.runs.counts().finished),
            encoded_bytes: self.span.encoded_len() + self.start.encoded_len() + self.runs.encoded_bytes(),
        }
    }

    fn is_canonical(&self) -> bool {
        self.runs.iter().next().is_some_and(|first| first.start >= self.start)
            && self.runs.state_at(self.start) != Some(RunState::Finished)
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
    /// It is stored in a section of its own.
    pub(super) extension: Extension,
    /// So is this.
    pub(super) redelivered: Redelivered,
}

/// What machine version 6 has added to the row of a share group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Extension {
    /// The records that have died.
    pub(super) dead_total: u64,
    pub(super) locks: ShareLocks,
}

impl Extension {
    pub(super) fn is_empty(&self) -> bool {
        self.dead_total == 0 && self.locks.is_empty()
    }

    /// Like `encoded_len`, without visiting the locks.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.dead_total.encoded_len() + self.locks.encoded_bytes()
    }
}

impl ShareRuns {
    pub(super) fn totals(&self) -> RunTotals {
        self.totals
    }

    /// Estimated memory.
    pub(super) fn bytes(&self) -> usize {
        TABLE_BYTES
            + self.spans.len() * SPAN_BYTES
            + self.totals.runs * RUN_BYTES
            + self.extension.locks.bytes()
            + self.redelivered.bytes()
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
        for stored in self.take_spans().into_values() {
            let end = end_of(stored.span);
            let kept = stored.runs.iter().take_while(|run| run.start < end);
            let runs = kept.map(|run| Run { end: run.end.min(end), ..*run }).collect();
            self.set(SpanRuns { runs, ..stored });
        }
    }

    /// Keeps only the runs and locks that cover `whole`, and gives them the span `part`.
    pub(super) fn narrow(&mut self, whole: KeySpan, part: KeySpan) {
        let kept = self.covering(whole).cloned();
        self.take_spans();
        self.extension.locks.narrow(whole, part);
        if let Some(kept) = kept {
            self.insert(SpanRuns { span: part, ..kept });
        }
    }

    fn take_spans(&mut self) -> SortedMap<u64, SpanRuns> {
        self.totals = RunTotals::default();
        std::mem::take(&mut self.spans)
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
