//! The main loops of the storage thread and the metadata thread, which run what the scheduler gives them.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use storage::disk::Completion;
use storage::disk::scheduler::{Batch, Router};

use super::queue::Queue;
use super::sync_pool::SyncPool;
use super::volume::Volume;

/// A thread that modifies the data directory, with its fsync helpers.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) volume: Volume,
    pub(super) sync_pool: Arc<SyncPool>,
}

/// State shared by the storage thread and the metadata thread.
#[derive(Debug, Default)]
pub(super) struct MetadataIo {
    queue: Queue,
    routing: Mutex<Routing>,
    completed: Condvar,
}

#[derive(Debug, Default)]
struct Routing {
    router: Router,
    /// Whether the storage thread is blocked on a metadata job.
    has_waiter: bool,
}

impl MetadataIo {
    fn lock(&self) -> MutexGuard<'_, Routing> {
        // A panic on either thread aborts the process.
        self.routing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Writer {
    /// Returns when `jobs` is stopped and drained, and then tells the metadata thread to finish.
    pub(super) fn run_storage_thread(
        &mut self,
        jobs: &Queue,
        metadata: &MetadataIo,
        on_complete: &dyn Fn(Completion),
    ) {
        let mut queued = VecDeque::new();
        while jobs.take_all(&mut queued) {
            let offloaded = metadata.lock().router.offload(&mut queued);
            metadata.queue.push_all(offloaded);
            let mut batch = None;
            drop(metadata.completed.wait_while(metadata.lock(), |routing| {
                batch = routing.router.next_batch(&mut queued);
                routing.has_waiter = batch.is_none() && !queued.is_empty();
                routing.has_waiter
            }));
            if let Some(batch) = batch {
                self.run(batch, on_complete);
            }
        }
        metadata.queue.stop();
    }

    pub(super) fn run_metadata_thread(&mut self, metadata: &MetadataIo, on_complete: &dyn Fn(Completion)) {
        let on_complete = |completion| {
            on_complete(completion);
            let mut routing = metadata.lock();
            routing.router.on_metadata_completed();
            if routing.has_waiter {
                metadata.completed.notify_one();
            }
        };
        let mut queued = VecDeque::new();
        while metadata.queue.take_all(&mut queued) {
            let count = queued.len().min(crate::fd_limit::SHARES.metadata_jobs);
            self.run(Batch::take(&mut queued, count), &on_complete);
        }
    }

    pub(super) fn run(&mut self, mut batch: Batch, on_complete: &dyn Fn(Completion)) {
        let volume = &mut self.volume;
        let started = Instant::now();
        while batch.job_count() > 0 {
            if let Some(tasks) = batch.step(volume) {
                let tasks = self.sync_pool.run_all(tasks, volume);
                batch.on_synced(volume, tasks);
                if batch.is_flush() {
                    let elapsed = batch.is_successful_append().then(|| started.elapsed());
                    volume.shared.counters.record_flush(batch.job_count(), elapsed);
                }
            }
            while let Some(completion) = batch.pop_completion() {
                on_complete(completion);
            }
        }
    }
}
