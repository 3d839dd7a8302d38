//! The failovers for which no producer waits. Those of consumers come first, and then those of idle ranges.
//!
//! They have slots of their own, so a producer's failover never waits for one. They keep a slot until their seal has
//! committed, so that they fill neither the disks' queues nor the Raft log ahead of it. While more urgent failovers
//! run, they have only a few slots, but never none.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{Instant, SegmentId};

use crate::api::action::SealCause;
use crate::runtime::awaited::{AWAITED_MAX, Waiter};
use crate::runtime::concurrency::ConcurrencyLimit;

const YIELDING_SLOTS: usize = 4;
/// Leaves a range time to open its next segment, and to store the writes that have waited.
const YIELD_DURATION: Duration = Duration::from_millis(500);
/// Several times the interval at which reports are repeated.
const REPORT_RETENTION: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// What the nodes have reported, and when.
    waiters: SortedMap<SegmentId, (Waiter, Instant)>,
    queued: SortedMap<SegmentId, SealCause>,
    /// Those of `queued` for which a consumer waits.
    read: SortedSet<SegmentId>,
    /// The jobs that hold a slot, and since when.
    running: SortedMap<SegmentId, Instant>,
    limit: ConcurrencyLimit,
    yields_until: Instant,
}

impl Backlog {
    pub(super) fn on_report(&mut self, now: Instant, segment: SegmentId, waiter: Waiter) {
        match self.waiter(segment) {
            Some(known) if known < waiter => {}
            None if self.waiters.len() >= AWAITED_MAX => {}
            _ => drop(self.waiters.insert(segment, (waiter, now))),
        }
        if self.queued.contains_key(&segment) {
            self.read.insert(segment);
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

    pub(super) fn push(&mut self, segment: SegmentId, cause: SealCause) {
        self.queued.insert(segment, cause);
        if self.waiters.contains_key(&segment) {
            self.read.insert(segment);
        }
    }

    pub(super) fn remove(&mut self, segment: SegmentId) -> Option<SealCause> {
        self.read.remove(&segment);
        self.queued.remove(&segment)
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
        if is_yielding || self.limit.free(self.running.len()) == 0 {
            return None;
        }
        let segment = *self.read.first().or_else(|| self.queued.keys().next())?;
        Some((segment, self.remove(segment)?))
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
