//! Chores go to a thread of their own, so that no append waits for a copy that is made, sealed or removed.
//!
//! A chore is several syncs one after the other, and they come in crowds. The storage thread sees all jobs in order; it runs
//! the appends and hands the chores on ("Overtaking" in the contract of [`storage::disk`]).
//!
//! ```text
//! submitted:  [append a] [make x] [make y] [append b] [append x] [append a]
//! storage:     append a                     append b  ·········· append x, append a
//! chores:                 make x beside make y ─────────────────┘
//! ```
//!
//! Invariants
//! - A chore is handed on when all jobs before it are completed or handed on, and chores are completed in order.
//! - The storage thread runs a job only when no chore that is not completed reaches what it reaches.
//! - What may not overtake, the storage thread runs only when all chores are completed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use storage::disk::{Completion, Job, Place};

use super::flush;
use super::queue::Queue;
use super::volume::Volume;

/// Chores that were handed on and are not completed.
#[derive(Debug, Default)]
struct UnderWay {
    /// What each reaches, the oldest first.
    reaches: VecDeque<BTreeSet<Place>>,
    /// How many of them reach a place.
    held: BTreeMap<Place, usize>,
    /// The storage thread waits for one of them.
    is_awaited: bool,
}

impl UnderWay {
    fn lets_pass(&self, job: &Job) -> bool {
        let is_free = |places: BTreeSet<Place>| places.iter().all(|place| !self.held.contains_key(place));
        self.reaches.is_empty() || job.overtakes().is_some_and(is_free)
    }

    fn push(&mut self, reach: BTreeSet<Place>) {
        for place in &reach {
            *self.held.entry(place.clone()).or_default() += 1;
        }
        self.reaches.push_back(reach);
    }

    fn pop(&mut self) {
        for place in self.reaches.pop_front().into_iter().flatten() {
            match self.held.get_mut(&place) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => drop(self.held.remove(&place)),
            }
        }
    }

    /// What a job reaches, if it is to be handed on.
    fn takes(&self, job: &Job) -> Option<BTreeSet<Place>> {
        if job.only_closes() && self.lets_pass(job) { None } else { job.chore() }
    }
}

/// Shared by the storage thread and that of the chores.
#[derive(Debug, Default)]
pub(super) struct Chores {
    queue: Queue,
    under_way: Mutex<UnderWay>,
    completed: Condvar,
}

impl Chores {
    fn lock(&self) -> MutexGuard<'_, UnderWay> {
        // No code that holds the lock can panic half-way through a change.
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The storage thread's life: ends when `jobs` does, and ends the other thread once that has done all.
    pub(super) fn lead(&self, jobs: &Queue, volume: &Volume, complete: &dyn Fn(Completion)) {
        let mut waiting = VecDeque::new();
        // So many at the front are its own to run now.
        let mut own = 0;
        while jobs.take_all(&mut waiting) {
            if own == 0 {
                self.hand_on(&mut waiting);
            }
            own += self.passing(waiting.range(own..), own == 0);
            if own > 0 {
                own -= flush::run_next(volume, &mut waiting, own, complete);
            }
        }
        self.queue.stop();
    }

    /// The other thread's life.
    pub(super) fn serve(&self, volume: &Volume, complete: &dyn Fn(Completion)) {
        let complete = |completion| {
            complete(completion);
            let mut under_way = self.lock();
            under_way.pop();
            if under_way.is_awaited {
                self.completed.notify_one();
            }
        };
        let mut waiting = VecDeque::new();
        while self.queue.take_all(&mut waiting) {
            let all = waiting.len();
            flush::run_next(volume, &mut waiting, all, &complete);
        }
    }

    /// Takes the chores off the front.
    fn hand_on(&self, waiting: &mut VecDeque<Job>) {
        let (mut under_way, mut count) = (self.lock(), 0);
        while let Some(reach) = waiting.get(count).and_then(|job| under_way.takes(job)) {
            under_way.push(reach);
            count += 1;
        }
        drop(under_way);
        self.queue.push_all(waiting.drain(..count).collect());
    }

    /// How many of the first of these jobs the storage thread may run; with `waits`, not before it may run the first.
    fn passing<'a>(&self, jobs: impl Iterator<Item = &'a Job>, waits: bool) -> usize {
        let (mut under_way, mut jobs) = (self.lock(), jobs.peekable());
        if waits && let Some(first) = jobs.peek() {
            under_way.is_awaited = true;
            under_way = self
                .completed
                .wait_while(under_way, |under_way| !under_way.lets_pass(first))
                .unwrap_or_else(PoisonError::into_inner);
            under_way.is_awaited = false;
        }
        jobs.take_while(|job| under_way.takes(job).is_none() && under_way.lets_pass(job)).count()
    }
}
