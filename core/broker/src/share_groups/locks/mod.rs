//! The record locks of one share group on one partition.
//!
//! ```text
//!            start                                       frontier
//! stored     │        ▓▓ finished ▓▓  ░ available ░      │
//! locks      │ held                   backing off   held │ new offsets ─▶
//! ```
//!
//! This holds only what the replicated state lacks. Whether an offset can be delivered always follows from both, so
//! a failed or late proposal leaves nothing to repair.
//!
//! Invariants:
//! - Entries are disjoint, so an offset has at most one holder.
//! - An offset whose outcome is being stored stays locked until its proposal has ended.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::{DeadCause, Run, RunState, SharePartition};
use types::collections::SortedMap;
use types::{Instant, WallTime};

use super::calls::{Action, GRANTS_MAX, Holder, Item, Stretch};

const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);
/// A record that is retried without end must not keep a worker busy.
const ENDLESS_BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The part of a group's config that locks depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) lock_duration: Duration,
    pub(super) delivery_limit: u16,
    /// The pause after the first delivery.
    pub(super) backoff: Duration,
    /// Whether a record stays available once it has used its deliveries.
    pub(super) keeps_failed: bool,
}

impl Rules {
    pub(super) fn backoff_after(self, deliveries: u16) -> Duration {
        let doublings = deliveries.saturating_sub(1).min(31);
        let pause = self.backoff.saturating_mul(1 << doublings).min(BACKOFF_MAX);
        if self.is_spent(deliveries) { pause.max(ENDLESS_BACKOFF_MIN) } else { pause }
    }

    /// Whether a record with this many deliveries has used them all, and is retried without end.
    pub(super) fn is_spent(self, deliveries: u16) -> bool {
        self.keeps_failed && deliveries >= self.delivery_limit
    }

    /// The count of an ordered group's next delivery. It stops at the limit, and so does the backoff.
    pub(super) fn next_delivery(self, deliveries: u16) -> u16 {
        deliveries + u16::from(deliveries < self.delivery_limit)
    }

    /// What becomes of a record that was delivered this often, and never acknowledged for good.
    pub(super) fn released(self, deliveries: u16) -> RunState {
        if deliveries >= self.delivery_limit && !self.keeps_failed {
            RunState::Dead { deliveries, cause: DeadCause::DeliveryLimit }
        } else {
            RunState::Available { deliveries }
        }
    }
}

/// Identifies the proposal that stores some outcomes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Ticket(pub(super) u64);

/// The circumstances of one change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) now: Instant,
    /// The time that the cluster has certainly reached.
    pub(super) reached: WallTime,
    pub(super) rules: Rules,
    pub(super) ticket: Ticket,
}

#[derive(Debug, Default)]
pub(super) struct Locks {
    /// By first offset.
    entries: SortedMap<u64, Lock>,
}

#[derive(Clone, Debug)]
struct Lock {
    end: u64,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    Held(Held),
    /// `backoff` begins once the outcome is stored.
    Storing {
        ticket: Ticket,
        backoff: Duration,
    },
    BackingOff {
        until: Instant,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) holder: Arc<Holder>,
    /// Including this one.
    deliveries: u16,
    pub(super) since: Instant,
    pub(super) until: Instant,
}

/// What can be delivered of a partition.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Free {
    /// Those below the frontier, in order, with the number of their earlier deliveries. It may leave out the
    /// later ones, once it has more than one fetch can get.
    pub(super) stretches: Vec<Stretch>,
    /// No offset from here on is locked or stored.
    pub(super) frontier: u64,
    /// The offsets from the start to the frontier that are not finished.
    pub(super) unfinished: u64,
}

/// An acknowledgement names an offset that its sender does not hold.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NotHeld;

impl Locks {
    /// The backoffs of earlier leaders are unknown, so they start again.
    pub(super) fn new(stored: SharePartition<'_>, now: Instant, rules: Rules) -> Self {
        let mut entries = SortedMap::new();
        if rules.backoff.is_zero() {
            return Self { entries };
        }
        for run in stored.runs.iter() {
            if let RunState::Available { deliveries } = run.state {
                let until = now.plus(rules.backoff_after(deliveries));
                entries.insert(run.start, Lock { end: run.end, state: State::BackingOff { until } });
            }
        }
        Self { entries }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the offset is held, has an outcome that is being stored, or is backing off.
    pub(super) fn is_taken(&self, offset: u64, now: Instant) -> bool {
        let Some(start) = self.start_of_entry_at(offset) else { return false };
        !self.entries[&start].is_over(now)
    }

    /// Forgets the offsets below `start`, and the backoffs that are over.
    pub(super) fn prune(&mut self, start: u64, now: Instant) {
        self.split_at(start);
        self.entries.retain(|_, lock| lock.end > start && !lock.is_over(now));
    }

    /// Runs below `stored.start` are ignored.
    pub(super) fn free(&self, stored: SharePartition<'_>) -> Free {
        let last_run = stored.runs.last().map_or(0, |run| run.end);
        let last_lock = self.entries.last_key_value().map_or(0, |(_, lock)| lock.end);
        let frontier = stored.start.max(last_run).max(last_lock);
        let unfinished = frontier - stored.start - stored.runs.counts_from(stored.start).finished;
        let mut free = Free { stretches: Vec::new(), frontier, unfinished };
        let mut next = stored.start;
        for run in stored.runs.ending_after(stored.start) {
            // A replay can leave 100,000 of them.
            if free.stretches.len() > GRANTS_MAX {
                return free;
            }
            let start = run.start.max(stored.start);
            self.add_unlocked(next..start, 0, &mut free.stretches);
            if let RunState::Available { deliveries } = run.state {
                self.add_unlocked(start..run.end, deliveries, &mut free.stretches);
            }
            next = run.end;
        }
        self.add_unlocked(next..frontier, 0, &mut free.stretches);
        free
    }

    fn add_unlocked(&self, offsets: Range<u64>, deliveries: u16, out: &mut Vec<Stretch>) {
        if offsets.is_empty() {
            return;
        }
        let mut next = offsets.start;
        for (start, lock) in self.overlapping(offsets.clone()) {
            if next < start {
                out.push(Stretch { start: next, end: start, deliveries });
            }
            next = lock.end;
        }
        if next < offsets.end {
            out.push(Stretch { start: next, end: offsets.end, deliveries });
        }
    }

    /// `stretch` must be free. Its count includes this delivery.
    pub(super) fn lock(&mut self, stretch: Stretch, holder: &Arc<Holder>, step: Step) {
        let Stretch { start, end, deliveries } = stretch;
        assert!(self.overlapping(start..end).next().is_none(), "an offset has one holder");
        let until = step.now.plus(step.rules.lock_duration);
        let held = Held { holder: holder.clone(), deliveries, since: step.now, until };
        self.entries.insert(start, Lock { end, state: State::Held(held) });
    }

    /// Applies all of the sorted `items`, or none. Returns the outcomes to store under the step's ticket, in order.
    pub(super) fn settle(
        &mut self,
        start: u64,
        holder: &Holder,
        items: &[Item],
        step: Step,
    ) -> Result<Vec<Run>, NotHeld> {
        let above_start = |item: &Item| Item { start: item.start.max(start), ..*item };
        let items: Vec<Item> = items.iter().filter(|item| item.end > start).map(above_start).collect();
        for item in &items {
            let is_from_client = !matches!(item.action, Action::Return | Action::Hole);
            if is_from_client && self.count_held(holder, item.start..item.end) < item.end - item.start {
                return Err(NotHeld);
            }
        }
        let mut outcomes = Vec::new();
        for item in items {
            self.apply(holder, item, step, &mut outcomes);
        }
        Ok(outcomes)
    }

    fn apply(&mut self, holder: &Holder, item: Item, step: Step, outcomes: &mut Vec<Run>) {
        self.split_at(item.start);
        self.split_at(item.end);
        let held: Vec<(u64, u16)> = self
            .overlapping(item.start..item.end)
            .filter_map(|(start, lock)| Some((start, lock.held_by(holder)?.deliveries)))
            .collect();
        if item.action == Action::Hole && !held.is_empty() {
            // The locks of other holders stay, so that their acknowledgements succeed.
            outcomes.push(Run { start: item.start, end: item.end, state: RunState::Finished });
        }
        for (start, deliveries) in held {
            let state = match item.action {
                Action::Gap | Action::Accept | Action::Hole => RunState::Finished,
                Action::Release => step.rules.released(deliveries),
                Action::Reject => RunState::Dead { deliveries, cause: DeadCause::Rejected },
                Action::Renew => {
                    self.renew(start, step);
                    continue;
                }
                Action::Return => {
                    self.entries.remove(&start);
                    continue;
                }
            };
            let run = self.begin_storing(start, state, step);
            if item.action != Action::Hole {
                outcomes.push(run);
            }
        }
    }

    fn renew(&mut self, start: u64, step: Step) {
        if let Some(Lock { state: State::Held(held), .. }) = self.entries.get_mut(&start) {
            held.until = step.now.plus(step.rules.lock_duration);
        }
    }

    /// Releases the locks that `has_ended` selects. Returns the outcomes to store under the step's ticket, in order.
    pub(super) fn release(&mut self, has_ended: impl Fn(&Held) -> bool, step: Step) -> Vec<Run> {
        let ended = self.held().filter(|(_, held)| has_ended(held));
        let ended: Vec<(u64, u16)> = ended.map(|(offsets, held)| (offsets.start, held.deliveries)).collect();
        let mut outcomes = Vec::new();
        for (start, deliveries) in ended {
            outcomes.push(self.begin_storing(start, step.rules.released(deliveries), step));
        }
        outcomes
    }

    fn begin_storing(&mut self, start: u64, state: RunState, step: Step) -> Run {
        let lock = self.entries.get_mut(&start).expect("the caller has found it");
        let backoff = match state {
            RunState::Available { deliveries } => step.rules.backoff_after(deliveries),
            RunState::Finished | RunState::Dead { .. } => Duration::ZERO,
        };
        lock.state = State::Storing { ticket: step.ticket, backoff };
        Run { start, end: lock.end, state }
    }

    /// The proposal has ended. If it has failed, its offsets can be delivered again with their stored counts.
    pub(super) fn on_proposal_ended(&mut self, ended: Ticket, now: Instant) {
        self.entries.retain(|_, lock| match lock.state {
            State::Storing { ticket, backoff } if ticket == ended => {
                lock.state = State::BackingOff { until: now.plus(backoff) };
                !backoff.is_zero()
            }
            _ => true,
        });
    }

    pub(super) fn held(&self) -> impl Iterator<Item = (Range<u64>, &Held)> {
        self.entries.iter().filter_map(|(start, lock)| match &lock.state {
            State::Held(held) => Some((*start..lock.end, held)),
            State::Storing { .. } | State::BackingOff { .. } => None,
        })
    }

    /// The number of offsets that are held, or whose outcomes are being stored.
    pub(super) fn locked(&self) -> u64 {
        self.count(|state| !matches!(state, State::BackingOff { .. }))
    }

    pub(super) fn backing_off(&self) -> u64 {
        self.count(|state| matches!(state, State::BackingOff { .. }))
    }

    fn count(&self, selects: fn(&State) -> bool) -> u64 {
        self.entries
            .iter()
            .filter(|(_, lock)| selects(&lock.state))
            .map(|(start, lock)| lock.end - start)
            .sum()
    }

    fn count_held(&self, holder: &Holder, offsets: Range<u64>) -> u64 {
        let held = self.overlapping(offsets.clone()).filter(|(_, lock)| lock.held_by(holder).is_some());
        held.map(|(start, lock)| lock.end.min(offsets.end) - start.max(offsets.start)).sum()
    }

    /// `offsets` must not be empty.
    fn overlapping(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, &Lock)> {
        let first = self.start_of_entry_at(offsets.start).unwrap_or(offsets.start);
        self.entries.range(first..offsets.end).map(|(start, lock)| (*start, lock))
    }

    fn start_of_entry_at(&self, offset: u64) -> Option<u64> {
        let (start, lock) = self.entries.range(..=offset).next_back()?;
        (lock.end > offset).then_some(*start)
    }

    fn split_at(&mut self, offset: u64) {
        let Some(start) = self.start_of_entry_at(offset).filter(|start| *start < offset) else { return };
        let lower = self.entries.get_mut(&start).expect("found above");
        let upper = lower.clone();
        lower.end = offset;
        self.entries.insert(offset, upper);
    }
}

impl Lock {
    fn is_over(&self, now: Instant) -> bool {
        matches!(self.state, State::BackingOff { until } if until <= now)
    }

    fn held_by(&self, holder: &Holder) -> Option<&Held> {
        match &self.state {
            State::Held(held) if *held.holder == *holder => Some(held),
            _ => None,
        }
    }
}
