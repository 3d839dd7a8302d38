//! The job queue of a disk thread.
//!
//! It is unbounded, because blocking would stall the core thread. The submitter's in-flight limits bound it
//! in practice.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use storage::disk::DiskJob;

#[derive(Debug, Default)]
struct State {
    jobs: VecDeque<DiskJob>,
    stopped: bool,
    /// Number of waiting threads. Tracked because a notify costs a system call even with no waiter.
    sleeping: usize,
}

/// A job queue. After it is stopped, the remaining jobs can still be taken.
#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic half-way through a change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds jobs atomically: a consumer sees all of them or none.
    pub(super) fn push_all(&self, jobs: Vec<DiskJob>) {
        let count = jobs.len();
        if count == 0 {
            return;
        }
        let sleeping = {
            let mut state = self.lock();
            state.jobs.extend(jobs);
            state.sleeping
        };
        // A large machine has many readers, and most of them would wake for nothing.
        for _ in 0..count.min(sleeping) {
            self.changed.notify_one();
        }
    }

    /// Tells the threads to exit once the queue is empty.
    pub(super) fn stop(&self) {
        self.lock().stopped = true;
        self.changed.notify_all();
    }

    fn wait(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.sleeping += 1;
        state = self
            .changed
            .wait_while(state, |state| state.jobs.is_empty() && !state.stopped)
            .unwrap_or_else(PoisonError::into_inner);
        state.sleeping -= 1;
        state
    }

    /// Waits for the next job. Returns `None` once the queue is stopped and empty.
    pub(super) fn take_one(&self) -> Option<DiskJob> {
        self.wait().jobs.pop_front()
    }

    /// Moves all queued jobs to `taken`, blocking only if `taken` is empty. Returns `false` once the queue is
    /// stopped and no job is left.
    pub(super) fn take_all(&self, taken: &mut VecDeque<DiskJob>) -> bool {
        let mut state = if taken.is_empty() { self.wait() } else { self.lock() };
        taken.append(&mut state.jobs);
        !taken.is_empty()
    }
}
