//! Runs file-system metadata jobs on their own thread, so that appends do not wait while replicas are
//! created, sealed or deleted.
//!
//! A metadata job needs several sequential fsyncs, and such jobs arrive in bursts. The storage thread sees
//! every job in order, runs the appends and offloads the rest. The contract in [`storage::disk`] defines
//! which jobs may be reordered.
//!
//! ```text
//! submitted:  [append a] [create x] [create y] [append b] [append x] [append a]
//! storage:     append a                         append b  ·········· append x, append a
//! metadata:               create x and create y ────────────────────┘
//! ```
//!
//! Invariants:
//! - A metadata job is offloaded only after all earlier jobs are completed or offloaded. Metadata jobs
//!   complete in order.
//! - The storage thread runs a job only if it conflicts with no in-flight metadata job.
//! - A job that may not be reordered waits until all metadata jobs have completed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use storage::disk::{Completion, Job, Resource};

use super::flush;
use super::queue::Queue;
use super::volume::Volume;

/// Metadata jobs that were offloaded and have not completed.
#[derive(Debug, Default)]
struct InFlight {
    /// The conflict set of each job, oldest first.
    conflict_sets: VecDeque<BTreeSet<Resource>>,
    /// The number of in-flight jobs that touch each file or directory.
    ref_counts: BTreeMap<Resource, usize>,
    /// Whether the storage thread is blocked on one of these jobs.
    has_waiter: bool,
}

impl InFlight {
    fn allows_bypass(&self, job: &Job) -> bool {
        let is_free = |resources: BTreeSet<Resource>| {
            resources.iter().all(|resource| !self.ref_counts.contains_key(resource))
        };
        self.conflict_sets.is_empty() || job.bypass_set().is_some_and(is_free)
    }

    fn push(&mut self, conflict_set: BTreeSet<Resource>) {
        for resource in &conflict_set {
            *self.ref_counts.entry(resource.clone()).or_default() += 1;
        }
        self.conflict_sets.push_back(conflict_set);
    }

    fn pop(&mut self) {
        for resource in self.conflict_sets.pop_front().into_iter().flatten() {
            match self.ref_counts.get_mut(&resource) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => drop(self.ref_counts.remove(&resource)),
            }
        }
    }

    /// Returns the job's conflict set if it should run on the metadata thread.
    fn offload_set(&self, job: &Job) -> Option<BTreeSet<Resource>> {
        if job.is_close_only() && self.allows_bypass(job) { None } else { job.metadata_set() }
    }
}

/// State shared by the storage thread and the metadata thread.
#[derive(Debug, Default)]
pub(super) struct MetadataIo {
    queue: Queue,
    in_flight: Mutex<InFlight>,
    completed: Condvar,
}

impl MetadataIo {
    fn lock(&self) -> MutexGuard<'_, InFlight> {
        // No code that holds the lock can panic half-way through a change.
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The storage thread's main loop. When `jobs` is stopped and drained, it tells the metadata thread to
    /// finish.
    pub(super) fn run_storage_thread(&self, jobs: &Queue, volume: &Volume, on_complete: &dyn Fn(Completion)) {
        let mut queued = VecDeque::new();
        // Number of jobs at the front of the queue that this thread may run now.
        let mut runnable = 0;
        while jobs.take_all(&mut queued) {
            if runnable == 0 {
                self.offload(&mut queued);
            }
            runnable += self.count_runnable(queued.range(runnable..), runnable == 0);
            if runnable > 0 {
                runnable -= flush::run_next(volume, &mut queued, runnable, on_complete);
            }
        }
        self.queue.stop();
    }

    /// The metadata thread's main loop.
    pub(super) fn run_metadata_thread(&self, volume: &Volume, on_complete: &dyn Fn(Completion)) {
        let on_complete = |completion| {
            on_complete(completion);
            let mut in_flight = self.lock();
            in_flight.pop();
            if in_flight.has_waiter {
                self.completed.notify_one();
            }
        };
        let mut queued = VecDeque::new();
        while self.queue.take_all(&mut queued) {
            let count = queued.len();
            flush::run_next(volume, &mut queued, count, &on_complete);
        }
    }

    /// Moves the leading metadata jobs of `queued` to the metadata thread.
    fn offload(&self, queued: &mut VecDeque<Job>) {
        let (mut in_flight, mut count) = (self.lock(), 0);
        while let Some(conflict_set) = queued.get(count).and_then(|job| in_flight.offload_set(job)) {
            in_flight.push(conflict_set);
            count += 1;
        }
        drop(in_flight);
        self.queue.push_all(queued.drain(..count).collect());
    }

    /// Counts the leading jobs that the storage thread may run. With `should_block`, first waits until the
    /// front job has no conflict.
    fn count_runnable<'a>(&self, jobs: impl Iterator<Item = &'a Job>, should_block: bool) -> usize {
        let (mut in_flight, mut jobs) = (self.lock(), jobs.peekable());
        if should_block && let Some(first) = jobs.peek() {
            in_flight.has_waiter = true;
            in_flight = self
                .completed
                .wait_while(in_flight, |in_flight| !in_flight.allows_bypass(first))
                .unwrap_or_else(PoisonError::into_inner);
            in_flight.has_waiter = false;
        }
        jobs.take_while(|job| in_flight.offload_set(job).is_none() && in_flight.allows_bypass(job)).count()
    }
}
