//! The failovers for which no producer waits. Those of consumers come first, and then those of idle ranges.
//!
//! They have slots of their own, so a producer's failover never waits for one. They keep a slot until their seal has
//! committed, so that they fill neither the disks' queues nor the Raft log ahead of it. While more urgent failovers
//! run, they have only a few slots, but never none.
//!
//! A failover that has not begun is dropped if its primary is back at its turn. A short pause therefore costs a node
//! only a few of its idle segments.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, SegmentId};

use crate::api::action::SealCause;
use crate::runtime::awaited::{AWAITED_MAX, Waiter};
use crate::runtime::concurrency::ConcurrencyLimit;

const YIELDING_SLOTS: usize = 4;
/// Leaves a range time to open its next segment, and to store the writes that have waited.
const YIELD_DURATION: Duration = Duration::from_millis(500);
/// Several times the interval at which reports are repeated.
const REPORT_RETENTION: Duration = Duration::from_secs(5);

/// On a node that is cut off, each failover fails at once and frees its slot. Without a limit, all would run in one step.
const STARTS_PER_STEP_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// What the nodes have reported, and when.
    waiters: SortedMap<SegmentId, (Waiter, Instant)>,
    /// Each with its ticket. Turns follow the tickets, so that failovers which keep failing starve no others.
    queued: SortedMap<SegmentId, (u64, SealCause)>,
    last_ticket: u64,
    /// Those of `queued` for which a consumer waits, by ticket.
    read: SortedMap<u64, SegmentId>,
    /// The rest of them, likewise.
    idle: SortedMap<u64, SegmentId>,
    /// The jobs that hold a slot, and since when.
    running: SortedMap<SegmentId, Instant>,
    limit: ConcurrencyLimit,
    yields_until: Instant,
    /// When the last failover started, and how many did at that instant.
    last_start: Instant,
    starts: usize,
}

impl Backlog {
    pub(super) fn on_report(&mut self, now: Instant, segment: SegmentId, waiter: Waiter) {
        match self.waiter(segment) {
            Some(known) if known < waiter => {}
            None if self.waiters.len() >= AWAITED_MAX => {}
            _ => drop(self.waiters.insert(segment, (waiter, now))),
        }
        if let Some(&(ticket, _)) = self.queued.get(&segment) {
            self.idle.remove(&ticket);
            self.read.insert(ticket, segment);
        }
    }

    pub(super) fn expire_reports(&mut self, now: Instant) {
        self.waiters.retain(|_, (_, at)| now.since(*at) < REPORT_RETENTION);
    }

    pub(super) fn waiter(&self, segment: SegmentId) -> Option<Waiter> {
        self.waiters.get(&segment).map(|(waiter, _)| *waiter)
    }

    /// The segments that were reported, those of producers first.
    pub(super) fn awaited(&self) -> Vec<SegmentId> {
        let of = |wanted| self.waiters.iter().filter(move |(_, (waiter, _))| *waiter == wanted);
        of(Waiter::Producer).chain(of(Waiter::Consumer)).map(|(segment, _)| *segment).collect()
    }

    pub(super) fn contains(&self, segment: SegmentId) -> bool {
        self.queued.contains_key(&segment)
    }

    /// A segment that is queued already keeps its place.
    pub(super) fn push(&mut self, segment: SegmentId, cause: SealCause) {
        if self.contains(segment) {
            return;
        }
        self.last_ticket += 1;
        self.queued.insert(segment, (self.last_ticket, cause));
        let turns = if self.waiters.contains_key(&segment) { &mut self.read } else { &mut self.idle };
        turns.insert(self.last_ticket, segment);
    }

    pub(super) fn remove(&mut self, segment: SegmentId) -> Option<SealCause> {
        let (ticket, cause) = self.queued.remove(&segment)?;
        self.read.remove(&ticket);
        self.idle.remove(&ticket);
        Some(cause)
    }

    /// Forgets a segment that needs no failover any more.
    pub(super) fn forget(&mut self, segment: SegmentId) {
        self.remove(segment);
        self.waiters.remove(&segment);
    }

    /// Call when a producer's failover makes progress.
    pub(super) fn give_way(&mut self, now: Instant) {
        self.yields_until = now.plus(YIELD_DURATION);
    }

    /// The failover whose turn it is, if a slot is free.
    pub(super) fn pop(&mut self, now: Instant) -> Option<(SegmentId, SealCause)> {
        let is_yielding = now < self.yields_until && self.running.len() >= YIELDING_SLOTS;
        if is_yielding || self.limit.free(self.running.len()) == 0 || self.has_filled_step(now) {
            return None;
        }
        let segment = *self.read.values().chain(self.idle.values()).next()?;
        self.starts = if self.last_start == now { self.starts + 1 } else { 1 };
        self.last_start = now;
        Some((segment, self.remove(segment)?))
    }

    /// Whether the next failover must wait until some time has passed.
    pub(super) fn has_filled_step(&self, now: Instant) -> bool {
        self.last_start == now && self.starts >= STARTS_PER_STEP_MAX
    }

    pub(super) fn take_slot(&mut self, now: Instant, segment: SegmentId) {
        self.running.insert(segment, now);
    }

    /// The limit grows beyond its initial value only for consumers.
    pub(super) fn release_slot(&mut self, now: Instant, segment: SegmentId) {
        if let Some(since) = self.running.remove(&segment) {
            self.limit.on_finished(now.since(since), !self.read.is_empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{RangeId, RangeSeq, SegmentSeq, TopicId};

    use super::*;

    #[test]
    fn failovers_that_end_at_once_are_spread_over_steps() {
        let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
        let mut backlog = Backlog::default();
        for seq in 0..300 {
            backlog.push(SegmentId { range, seq: SegmentSeq(seq) }, SealCause::PrimaryLost);
        }
        let started = [1, 1, 2].map(|micros| std::iter::from_fn(|| backlog.pop(Instant(micros))).count());
        assert_eq!(started, [256, 0, 44]);
    }

    #[test]
    fn retry_takes_its_turn_behind_the_failovers_that_were_queued_before_it() {
        let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
        let [failing, other] = [0, 1].map(|seq| SegmentId { range, seq: SegmentSeq(seq) });
        let now = Instant::default();
        let cause = SealCause::PrimaryLost;
        for has_consumer in [false, true] {
            let mut backlog = Backlog::default();
            for segment in [failing, other] {
                backlog.push(segment, cause);
                if has_consumer {
                    backlog.on_report(now, segment, Waiter::Consumer);
                }
            }
            assert_eq!(backlog.pop(now), Some((failing, cause)));
            backlog.push(failing, cause);
            // The scan of the active segments finds this one again.
            backlog.push(other, cause);
            assert_eq!(backlog.pop(now), Some((other, cause)));
            assert_eq!(backlog.pop(now), Some((failing, cause)));
            assert_eq!(backlog.pop(now), None);
        }
    }
}
