//! A thread pool that fsyncs many files and directories in parallel.
//!
//! An fsync mostly waits for the device, and the file system and block layer merge concurrent cache flushes.
//! The storage thread therefore splits a flush between itself and a few helpers, and continues when all are
//! done.
//!
//! - Only one thread calls [`SyncPool::run_all`], one batch at a time. The metadata thread has its own pool.
//! - A batch of one wakes no helper.
//! - With no helpers, the caller does all the work.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use storage::disk::scheduler::SyncTask;

use super::direct;
use super::volume::Volume;

#[derive(Debug, Default)]
struct State {
    queued: Vec<SyncTask>,
    finished: Vec<SyncTask>,
    remaining: usize,
    /// Helpers that wait for work.
    idle: usize,
    stopped: bool,
}

/// Shared by the storage thread and its helpers.
#[derive(Debug, Default)]
pub(super) struct SyncPool {
    state: Mutex<State>,
    work: Condvar,
    done: Condvar,
}

impl SyncPool {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic half-way through a change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs every task to its end.
    pub(super) fn run_all(&self, mut tasks: Vec<SyncTask>, volume: &mut Volume) -> Vec<SyncTask> {
        if let [task] = &mut tasks[..] {
            run(task, volume);
            return tasks;
        }
        let count = tasks.len();
        let mut state = self.lock();
        (state.queued, state.finished, state.remaining) = (tasks, Vec::with_capacity(count), count);
        // The caller handles one task itself.
        for _ in 0..state.idle.min(count.saturating_sub(1)) {
            self.work.notify_one();
        }
        state = self.drain(state, volume);
        let mut state =
            self.done.wait_while(state, |state| state.remaining > 0).unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut state.finished)
    }

    /// A helper thread's main loop. Returns after [`stop`](Self::stop).
    pub(super) fn run_helper(&self, volume: &mut Volume) {
        let mut state = self.lock();
        loop {
            state.idle += 1;
            state = self
                .work
                .wait_while(state, |state| state.queued.is_empty() && !state.stopped)
                .unwrap_or_else(PoisonError::into_inner);
            state.idle -= 1;
            if state.stopped {
                return;
            }
            drop(self.drain(state, volume));
            direct::release_large_buffer();
            state = self.lock();
        }
    }

    /// Stops the helpers. No batch may be in flight.
    pub(super) fn stop(&self) {
        self.lock().stopped = true;
        self.work.notify_all();
    }

    /// Claims and runs tasks until none is left in the queue.
    fn drain<'a>(&'a self, mut state: MutexGuard<'a, State>, volume: &mut Volume) -> MutexGuard<'a, State> {
        while let Some(mut task) = state.queued.pop() {
            drop(state);
            run(&mut task, volume);
            state = self.lock();
            state.finished.push(task);
            state.remaining -= 1;
            if state.remaining == 0 {
                self.done.notify_one();
            }
        }
        state
    }
}

fn run(task: &mut SyncTask, volume: &mut Volume) {
    while !task.is_finished() {
        task.step(volume);
    }
}
