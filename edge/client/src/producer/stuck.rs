//! Sets aside the requests of the ranges that refuse writes, so that a producer's other ranges can continue.
//!
//! - A range's records leave in order: first the requests that have failed, and then those held behind them.
//! - The pipeline keeps its routes while anything is here, so a key stays with its range.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use types::Instant;

use super::delivery::{Delivery, Failed};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// With this much held, the producer takes no more batches. Java's buffer has the same size.
const HELD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How much is sent at a time once ranges have recovered.
const RELEASE_REQUESTS_MAX: usize = 64;
const RELEASE_BYTES_MAX: usize = 1024 * 1024;

pub(super) struct StuckRanges<R> {
    /// By range. No list in either map is empty.
    failed: BTreeMap<Option<usize>, Vec<Failed<R>>>,
    /// Requests that were never sent.
    held: BTreeMap<Option<usize>, VecDeque<Delivery<R>>>,
    held_bytes: usize,
    retry_at: Instant,
    is_retry_due: bool,
}

impl<R> StuckRanges<R> {
    pub(super) fn new() -> Self {
        Self {
            failed: BTreeMap::new(),
            held: BTreeMap::new(),
            held_bytes: 0,
            retry_at: Instant(0),
            is_retry_due: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.failed.is_empty() && self.held.is_empty()
    }

    pub(super) fn contains(&self, range: Option<usize>) -> bool {
        self.failed.contains_key(&range) || self.held.contains_key(&range)
    }

    /// `None` if no failed request is here.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        (!self.failed.is_empty()).then_some(self.retry_at)
    }

    /// Whether there is room, and no request here waits for the pipeline to drain.
    pub(super) fn admits_batches(&self) -> bool {
        self.held_bytes < HELD_BYTES_MAX && !self.is_retry_due && self.recovered_range().is_none()
    }

    fn recovered_range(&self) -> Option<&Option<usize>> {
        self.held.keys().find(|range| !self.failed.contains_key(range))
    }

    pub(super) fn set_aside(&mut self, failed: Failed<R>, now: Instant) {
        self.retry_at = now.plus(RETRY_INTERVAL);
        self.failed.entry(failed.delivery.range).or_default().push(failed);
    }

    pub(super) fn hold(&mut self, delivery: Delivery<R>) {
        self.held_bytes += memory_of(&delivery);
        self.held.entry(delivery.range).or_default().push_back(delivery);
    }

    /// Returns whether the failed requests are due for a retry.
    pub(super) fn check_timer(&mut self, now: Instant) -> bool {
        self.is_retry_due = self.retry_at().is_some_and(|at| at <= now);
        self.is_retry_due
    }

    pub(super) fn failed_mut(&mut self) -> impl Iterator<Item = &mut Failed<R>> {
        self.failed.values_mut().flatten()
    }

    /// Oldest first.
    pub(super) fn take_failed(&mut self) -> Vec<Failed<R>> {
        self.is_retry_due = false;
        let mut all: Vec<_> = std::mem::take(&mut self.failed).into_values().flatten().collect();
        all.sort_by_key(|failed| failed.delivery.batch_id);
        all
    }

    /// The next held requests of the ranges that have no failed ones here.
    pub(super) fn release(&mut self) -> Vec<Delivery<R>> {
        let mut released = Vec::new();
        let mut bytes = 0;
        while released.len() < RELEASE_REQUESTS_MAX
            && bytes < RELEASE_BYTES_MAX
            && let Some(&range) = self.recovered_range()
        {
            let queue = self.held.get_mut(&range).expect("the range has a queue");
            let delivery = queue.pop_front().expect("no queue is empty");
            if queue.is_empty() {
                self.held.remove(&range);
            }
            bytes += memory_of(&delivery);
            released.push(delivery);
        }
        self.held_bytes -= bytes;
        released
    }

    pub(super) fn take_held(&mut self) -> Vec<Delivery<R>> {
        self.held_bytes = 0;
        std::mem::take(&mut self.held).into_values().flatten().collect()
    }
}

fn memory_of<R>(delivery: &Delivery<R>) -> usize {
    size_of::<Delivery<R>>() + delivery.produce.records.len()
}
