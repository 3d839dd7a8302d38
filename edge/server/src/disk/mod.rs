//! The production disk backend. Each data directory has a storage thread, a metadata I/O thread and a few
//! reader threads.
//!
//! [`storage::disk::scheduler`] decides which thread runs a job and which system calls it makes. This module
//! owns the threads, the system calls, the open files, the directory lock and the mapping of OS errors.
//! Group commit needs no timer, because the next jobs accumulate while an fsync runs.
//!
//! - Paths are opened relative to the data directory's descriptor, one component at a time, never through a
//!   symbolic link.
//! - A completion is delivered on the thread that ran the job, after all its effects. The callback must not
//!   block for long, because it delays the next fsync.
//! - A file whose write or fsync failed is poisoned and evicted from the page cache, so reopening it reads
//!   what is on the device. (Linux marks pages clean even when writeback fails.)
//! - A write fails if another program has removed or replaced its file (`links`) or directory ([`health`]).

mod channel;
mod counters;
mod direct;
mod dirs;
mod failure;
mod file;
mod headroom;
pub mod health;
mod job_timer;
mod links;
pub(crate) mod purpose;
mod queue;
mod read_buffers;
mod read_pacer;
mod rereads;
pub(crate) mod root;
mod sync_pool;
#[cfg(test)]
mod tests;
mod volume;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::Instant;

use storage::disk::scheduler::RunningJob;
use storage::disk::{Completion, DiskJob, Output};

pub use channel::ChannelDisk;
pub use counters::{DURATION_BOUNDS, Snapshot};

use job_timer::JobTimer;
use queue::Queue;
use read_pacer::ReadPacer;
use volume::{Shared, Volume};
use writer::{MetadataIo, Writer};

/// Thread counts and I/O options for a disk.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of reader threads; at least one is started.
    pub readers: usize,
    /// The memory of the free buffers that are kept for large reads.
    pub read_buffer_bytes: usize,
    /// The share of a reader thread's time for large reads while the volume is being written, from 1 to 100.
    pub backlog_read_percent: u32,
    /// Helper threads that fsync in parallel when one flush covers several files.
    pub sync_helpers: usize,
    /// Fsync helper threads for metadata jobs. Bounds how many of their fsyncs an append can queue behind at
    /// the device.
    pub metadata_sync_helpers: usize,
    /// Whether writes that end on a block boundary bypass the page cache, if the file system supports it.
    pub direct_io: bool,
    /// Free space that segment logs must leave on the volume, capped at an eighth of its size.
    pub headroom_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            readers: 4,
            read_buffer_bytes: 0,
            backlog_read_percent: 100,
            sync_helpers: 15,
            metadata_sync_helpers: 7,
            direct_io: true,
            headroom_bytes: 0,
        }
    }
}

/// Receives completions. Called on the disk's threads.
type CompletionCallback = Arc<dyn Fn(Completion) + Send + Sync>;

/// One data directory, open and locked.
///
/// Dropping it finishes all submitted jobs, delivers their completions and releases the lock.
#[derive(Debug)]
pub struct RealDisk {
    jobs: Arc<Queue>,
    reads: Arc<Queue>,
    shared: Arc<Shared>,
    timer: Arc<JobTimer>,
    threads: Vec<JoinHandle<()>>,
    /// See [`Options::headroom_bytes`].
    headroom_bytes: u64,
    /// Dropping this stops the health probe.
    stop_probe: Option<SyncSender<()>>,
}

impl RealDisk {
    /// Opens a data directory, creating it if needed, and locks it against other processes.
    ///
    /// # Errors
    /// Fails if a path component is not a directory, permission is denied, the volume is read-only, or
    /// another process holds the lock. The error names the path.
    pub fn open(
        root: &Path,
        options: &Options,
        on_complete: impl Fn(Completion) + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(root::open(root)?, options.direct_io, options.read_buffer_bytes));
        let counted = shared.clone();
        let timer = Arc::new(JobTimer::default());
        let timed = timer.clone();
        let on_complete: CompletionCallback = Arc::new(move |mut completion| {
            completion.took = timed.stop(completion.job);
            if let Err(error) = &completion.result {
                counted.counters.record_failure(error);
            }
            on_complete(completion);
        });
        let jobs = Arc::new(Queue::default());
        let reads = Arc::new(Queue::default());
        let headroom_bytes = options.headroom_bytes;
        let mut disk =
            Self { jobs, reads, shared, timer, threads: Vec::new(), headroom_bytes, stop_probe: None };
        disk.spawn_storage(options, on_complete.clone())?;
        let pacer = Arc::new(ReadPacer::new(options.backlog_read_percent));
        for number in 0..options.readers.max(1) {
            disk.spawn_reader(number, pacer.clone(), on_complete.clone())?;
        }
        Ok(disk)
    }

    /// Queues a job without blocking on I/O. Its completion arrives on another thread, possibly before this
    /// call returns.
    pub fn submit(&self, job: DiskJob) {
        self.submit_all([job]);
    }

    /// Queues several jobs atomically and in order, so that the storage thread sees them together and can
    /// share their fsyncs.
    pub fn submit_all(&self, jobs: impl IntoIterator<Item = DiskJob>) {
        let mut reads = Vec::new();
        let mut writes = Vec::new();
        for job in jobs {
            assert!(!job.steps.is_empty(), "a job has at least one step");
            if job.is_read_only() { reads.push(job) } else { writes.push(job) }
        }
        self.timer.start(&writes);
        self.jobs.push_all(writes);
        self.reads.push_all(reads);
    }

    /// Returns the cumulative I/O counters.
    #[must_use]
    pub fn counters(&self) -> Snapshot {
        self.shared.counters.snapshot()
    }

    fn spawn_storage(&mut self, options: &Options, on_complete: CompletionCallback) -> io::Result<()> {
        let jobs = self.jobs.clone();
        let metadata_queue = Arc::new(MetadataIo::default());
        let storage_queue = metadata_queue.clone();
        let storage_callback = on_complete.clone();
        self.spawn_writer("storage", options, options.sync_helpers, move |writer| {
            writer.run_storage_thread(&jobs, &storage_queue, &*storage_callback)
        })?;
        self.spawn_writer("metadata-io", options, options.metadata_sync_helpers, move |writer| {
            writer.run_metadata_thread(&metadata_queue, &*on_complete)
        })
    }

    /// Spawns a writer thread and its fsync helpers.
    fn spawn_writer(
        &mut self,
        name: &str,
        options: &Options,
        helpers: usize,
        work: impl FnOnce(&mut Writer) + Send + 'static,
    ) -> io::Result<()> {
        let volume = Volume::new(self.shared.clone(), options.headroom_bytes);
        let mut writer = Writer { volume, sync_pool: Arc::default() };
        let sync_pool = writer.sync_pool.clone();
        self.spawn(name.to_owned(), move || {
            work(&mut writer);
            writer.sync_pool.stop();
        })?;
        // Spawn the helpers last: the writer thread stops them, even if one of them fails to start.
        for number in 0..helpers {
            let sync_pool = sync_pool.clone();
            let mut volume = Volume::new(self.shared.clone(), 0);
            self.spawn(format!("{name}-{number}"), move || sync_pool.run_helper(&mut volume))?;
        }
        Ok(())
    }

    fn spawn_reader(
        &mut self,
        number: usize,
        pacer: Arc<ReadPacer>,
        on_complete: CompletionCallback,
    ) -> io::Result<()> {
        let reads = self.reads.clone();
        let mut volume = Volume::new(self.shared.clone(), 0);
        self.spawn(format!("reader-{number}"), move || {
            while let Some(job) = reads.take_one() {
                let mut job = RunningJob::new(job);
                let started = Instant::now();
                while !job.is_finished() {
                    job.step(&mut volume);
                }
                let completion = job.into_completion();
                let read_bytes = match &completion.result {
                    Ok(Output::Data(data)) => Some(data.len()),
                    Ok(Output::Frames(window)) => Some(window.len()),
                    _ => None,
                };
                if let Some(bytes) = read_bytes {
                    let written = volume.shared.counters.frame_bytes();
                    let now = Instant::now();
                    // Pause before completing, or another thread would take the consumer's next read at once.
                    std::thread::sleep(pacer.pause(bytes, now - started, written, now));
                }
                on_complete(completion);
            }
        })
    }

    fn spawn(&mut self, name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let work = move || {
            let _guard = AbortOnPanic;
            work();
        };
        self.threads.push(std::thread::Builder::new().name(name).spawn(work)?);
        Ok(())
    }
}

impl Drop for RealDisk {
    fn drop(&mut self) {
        self.stop_probe = None;
        self.jobs.stop();
        self.reads.stop();
        for thread in self.threads.drain(..) {
            // A panic on these threads aborts the process, so there is none to report here.
            let _ = thread.join();
        }
    }
}

/// Aborts the process if a disk thread panics. Otherwise its jobs would never complete, and the node would
/// appear alive while acknowledging nothing.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}
