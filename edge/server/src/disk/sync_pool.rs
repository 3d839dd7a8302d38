//! A thread pool that fsyncs many files and directories in parallel.
//!
//! An fsync mostly waits for the device, and the file system and block layer merge concurrent cache flushes.
//! The storage thread therefore splits a flush between itself and a few helpers, and continues when all are
//! done. A direct write also waits for the device, so it runs on the same thread as its fsync.
//!
//! - Only one thread calls [`SyncPool::sync_all`], one batch at a time. The metadata thread has its own pool.
//! - A batch of one wakes no helper.
//! - With no helpers, the caller does all the work.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};

use super::counters::Counters;
use super::failure::Failure;
use super::file::{Extent, OpenFile, PartialWrite};

pub(super) type SyncResult = Result<(), Failure>;

/// Something to fsync.
#[derive(Debug)]
pub(super) enum Target {
    /// A file's content and length. A failure poisons the file.
    File(Arc<OpenFile>),
    /// A write followed by an fsync. The fsync runs even if the write fails, to cover the bytes that were
    /// written.
    WriteThenSync(Arc<PendingWrite>),
    /// A directory and its name for error messages. The caller handles poisoning.
    Dir(Arc<OwnedFd>, String),
}

/// A write that has not been issued yet.
#[derive(Debug)]
pub(super) struct PendingWrite {
    pub(super) file: Arc<OpenFile>,
    pub(super) extent: Extent,
    pub(super) direct: Option<Arc<OwnedFd>>,
    /// Set if the write fails, which also poisons the file.
    pub(super) error: OnceLock<PartialWrite>,
}

impl PendingWrite {
    pub(super) fn write(&self, counters: &Counters) {
        if let Err(partial) = self.file.write(&self.extent, self.direct.as_deref(), counters) {
            self.file.poison();
            self.error.get_or_init(|| partial);
        }
    }
}

impl Target {
    /// Runs the fsync. A failure poisons a file, but not a directory.
    fn sync(&self, counters: &Counters) -> SyncResult {
        match self {
            Self::File(file) => file.sync(counters).inspect_err(|_| file.poison()),
            Self::WriteThenSync(pending) => {
                pending.write(counters);
                Self::File(pending.file.clone()).sync(counters)
            }
            Self::Dir(fd, name) => sync_dir(fd, name, counters),
        }
    }
}

/// Makes a directory's entries durable. `name` is used in the error message.
fn sync_dir(fd: &OwnedFd, name: &str, counters: &Counters) -> SyncResult {
    let started = std::time::Instant::now();
    let result = rustix::fs::fsync(fd);
    counters.record_sync(started.elapsed());
    result.map_err(|errno| Failure::from_errno(format_args!("fsync of {name}"), errno))
}

#[derive(Debug, Default)]
struct State {
    /// Unclaimed targets with their indexes in the batch.
    queued: Vec<(usize, Target)>,
    results: Vec<Option<SyncResult>>,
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

    /// Fsyncs every target and returns the results in the same order.
    pub(super) fn sync_all(&self, targets: Vec<Target>, counters: &Counters) -> Vec<SyncResult> {
        if let [target] = &targets[..] {
            return vec![target.sync(counters)];
        }
        let count = targets.len();
        let mut state = self.lock();
        state.remaining = count;
        state.results = vec![None; count];
        state.queued = targets.into_iter().enumerate().collect();
        // The caller handles one target itself.
        for _ in 0..state.idle.min(count.saturating_sub(1)) {
            self.work.notify_one();
        }
        state = self.drain(state, counters);
        let mut state =
            self.done.wait_while(state, |state| state.remaining > 0).unwrap_or_else(PoisonError::into_inner);
        let results = std::mem::take(&mut state.results);
        results.into_iter().map(|result| result.expect("every target has completed")).collect()
    }

    /// A helper thread's main loop. Returns after [`stop`](Self::stop).
    pub(super) fn run_helper(&self, counters: &Counters) {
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
            state = self.drain(state, counters);
        }
    }

    /// Stops the helpers. No batch may be in flight.
    pub(super) fn stop(&self) {
        self.lock().stopped = true;
        self.work.notify_all();
    }

    /// Claims and fsyncs targets until none is left in the queue.
    fn drain<'a>(&'a self, mut state: MutexGuard<'a, State>, counters: &Counters) -> MutexGuard<'a, State> {
        while let Some((index, target)) = state.queued.pop() {
            drop(state);
            let result = target.sync(counters);
            state = self.lock();
            state.results[index] = Some(result);
            state.remaining -= 1;
            if state.remaining == 0 {
                self.done.notify_one();
            }
        }
        state
    }
}
