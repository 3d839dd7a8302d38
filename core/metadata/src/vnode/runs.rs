//! The stored outcomes of one partition's offsets.
//!
//! An ordered group can have 200,000 runs. So a change or a query visits only the runs that it concerns, and a clone
//! shares all of them.

use std::ops::Bound;
use std::sync::LazyLock;

use imbl::{OrdMap, OrdSet};
use types::codec::{self, Codec, Reader, Writer};

/// Kafka's offsets are signed.
pub(super) const OFFSET_MAX: u64 = i64::MAX.cast_unsigned();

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
    /// The header that should have its time of delivery is no number.
    MalformedTime = 2,
    /// The time in its header is later than its topic keeps it.
    TimeTooLate = 3,
}

impl RunState {
    /// Whether release 0.6 cannot decode it.
    pub(super) fn needs_release_0_7(self) -> bool {
        matches!(self, Self::Dead { cause: DeadCause::MalformedTime | DeadCause::TimeTooLate, .. })
    }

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

/// Sorted, disjoint and coalesced runs. An offset in none of them has no stored delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs {
    by_end: OrdMap<u64, Run>,
    /// The ends of the dead runs.
    dead: OrdSet<u64>,
    counts: OffsetCounts,
    /// Of the runs, without their count.
    encoded_bytes: usize,
}

/// The number of offsets in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OffsetCounts {
    pub finished: u64,
    pub available: u64,
    pub dead: u64,
}

impl OffsetCounts {
    fn of(&mut self, state: RunState) -> &mut u64 {
        match state {
            RunState::Finished => &mut self.finished,
            RunState::Available { .. } => &mut self.available,
            RunState::Dead { .. } => &mut self.dead,
        }
    }
}

impl Runs {
    #[must_use]
    pub fn none() -> &'static Self {
        static NONE: LazyLock<Runs> = LazyLock::new(Runs::default);
        &NONE
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.by_end.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_end.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Run> {
        self.by_end.values()
    }

    /// The run that contains `offset`, if there is one, and all later ones.
    pub fn ending_after(&self, offset: u64) -> impl Iterator<Item = &Run> {
        self.by_end.range((Bound::Excluded(offset), Bound::Unbounded)).map(|(_, run)| run)
    }

    /// The runs that wait for their dead letters, in order. Uses an index.
    pub fn dead(&self) -> impl Iterator<Item = &Run> {
        self.dead.iter().map(|end| &self.by_end[end])
    }

    #[must_use]
    pub fn last(&self) -> Option<&Run> {
        self.by_end.get_max().map(|(_, run)| run)
    }

    /// The run that contains `offset`.
    #[must_use]
    pub fn at(&self, offset: u64) -> Option<&Run> {
        // Most offsets that a fetch asks about are new, and a search allocates.
        self.last().filter(|last| offset < last.end)?;
        let (_, run) = self.by_end.get_next(&(offset + 1))?;
        (run.start <= offset).then_some(run)
    }

    #[must_use]
    pub fn state_at(&self, offset: u64) -> Option<RunState> {
        self.at(offset).map(|run| run.state)
    }

    /// Counts the offsets from `start` on. It visits only the runs below that.
    #[must_use]
    pub fn counts_from(&self, start: u64) -> OffsetCounts {
        let mut counts = self.counts;
        for run in self.iter().take_while(|run| run.start < start) {
            *counts.of(run.state) -= run.end.min(start) - run.start;
        }
        counts
    }

    pub(super) fn counts(&self) -> OffsetCounts {
        self.counts
    }

    pub(super) fn dead_len(&self) -> usize {
        self.dead.len()
    }

    /// Like `encoded_len`, without visiting the runs.
    pub(super) fn encoded_bytes(&self) -> usize {
        Self::BYTES_MIN + self.encoded_bytes
    }

    /// Applies `outcome` to its offsets from `start` on. No run may begin below `start`.
    pub(super) fn record(&mut self, start: u64, outcome: Run) {
        // Its neighbours are included, because they may coalesce with it.
        let from_neighbour = self.by_end.range(outcome.start..).map(|(_, run)| *run);
        let touched: Vec<Run> = from_neighbour.take_while(|run| run.start <= outcome.end).collect();
        for run in &touched {
            self.remove(*run);
        }
        for run in combine(start, &touched, &[outcome]) {
            self.insert(run);
        }
    }

    /// Leaves `offset` without a run, if it is finished.
    pub(super) fn reopen(&mut self, offset: u64) {
        let Some(&run) = self.at(offset).filter(|run| run.state == RunState::Finished) else { return };
        self.remove(run);
        for rest in [Run { end: offset, ..run }, Run { start: offset + 1, ..run }] {
            if rest.start < rest.end {
                self.insert(rest);
            }
        }
    }

    /// `run` must be one of the runs.
    pub(super) fn remove(&mut self, run: Run) {
        self.by_end.remove(&run.end);
        if matches!(run.state, RunState::Dead { .. }) {
            self.dead.remove(&run.end);
        }
        *self.counts.of(run.state) -= run.end - run.start;
        self.encoded_bytes -= run.encoded_len();
    }

    fn insert(&mut self, run: Run) {
        self.by_end.insert(run.end, run);
        if matches!(run.state, RunState::Dead { .. }) {
            self.dead.insert(run.end);
        }
        *self.counts.of(run.state) += run.end - run.start;
        self.encoded_bytes += run.encoded_len();
    }
}

/// The runs must be sorted, disjoint and coalesced.
impl FromIterator<Run> for Runs {
    fn from_iter<I: IntoIterator<Item = Run>>(runs: I) -> Self {
        let mut all = Self::default();
        for run in runs {
            all.insert(run);
        }
        all
    }
}

impl Codec for Runs {
    const BYTES_MIN: usize = u32::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        out.put_count(self.len());
        for run in self.iter() {
            run.encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let runs: Vec<Run> = reader.read()?;
        let are_coalesced = runs.is_sorted_by(|low, high| low.end < high.start || low.state != high.state);
        codec::ensure(are_ordered(&runs) && are_coalesced, "a share group's runs")?;
        Ok(runs.into_iter().collect())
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
    combined
}

fn skip_ended(runs: &mut &[Run], at: u64) {
    while let [first, rest @ ..] = *runs
        && first.end <= at
    {
        *runs = rest;
    }
}
