//! The disk scheduler: decides which system calls a queue of jobs makes, in what order, and what their
//! results mean for each job.
//!
//! ```text
//! job ─┬─ read-only ─────────────────────▶ RunningJob                     (reader threads)
//!      └─▶ Router ─┬─ storage thread ────▶ Batch ─▶ SyncTask, SyncTask    (its fsync helpers)
//!                  └─ metadata thread ───▶ Batch ─▶ SyncTask, SyncTask    (its fsync helpers)
//! ```
//!
//! The driver supplies the threads and a [`FileSystem`]. Every `step` method here changes the file system at
//! most once. The server calls them in a loop; the simulator interleaves them and cuts the power in between.

mod flush;
mod job;
mod parallel;
mod router;
mod write;

use std::collections::VecDeque;

use bytes::Bytes;

pub use job::{RunningJob, SyncTask};
pub use router::Router;
pub use write::{LastBlock, WriteCall};

use self::flush::Flush;
use self::parallel::Parallel;
use super::{Completion, DiskJob, Error, ErrorKind, FileId, Output, Step};

/// The system calls of one data directory, and its table of open files.
pub trait FileSystem {
    /// The alignment that direct writes need.
    const BLOCK_BYTES: u64;

    /// Runs any step but `Write` and `Zero`, even on a poisoned file.
    fn run(&mut self, step: &Step) -> Result<Output, Failure>;

    /// Checks that `[at, at + len)` may be filled with `data`, or with zeros if that is `None`. Must refuse a
    /// range that overflows.
    fn admit(&mut self, file: FileId, at: u64, len: u64, data: Option<&[Bytes]>) -> Result<(), Failure>;

    /// Makes one write call, and returns how many bytes it wrote: at least one, but maybe not all.
    fn write(&mut self, call: WriteCall<'_>) -> Result<u64, Failure>;

    /// Prepares the file for a direct write. Returns `false` if direct I/O is off or unsupported.
    fn open_direct(&mut self, file: FileId) -> bool;

    /// Stores `block` with the open file, and returns the one stored before.
    fn replace_last_block(&mut self, file: FileId, block: Option<LastBlock>) -> Option<LastBlock>;

    /// Marks the file as poisoned, if it is open.
    fn poison(&mut self, file: FileId);

    /// Fails if the file is poisoned or not open.
    fn check_writable(&self, file: FileId) -> Result<(), Failure>;
}

/// The failure of one call. It becomes an [`Error`] once the scheduler knows which step it fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: ErrorKind,
    pub detail: String,
}

impl Failure {
    pub fn new(kind: ErrorKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }

    #[must_use]
    pub fn in_step(self, step: usize) -> Error {
        Error { kind: self.kind, step, detail: self.detail }
    }
}

/// Consecutive jobs that one thread runs together. They complete in submission order.
#[derive(Clone, Debug)]
pub struct Batch {
    jobs: VecDeque<RunningJob>,
    /// The number of leading jobs whose result is final.
    finished: usize,
    mode: Mode,
}

#[derive(Clone, Debug)]
enum Mode {
    Flush(Flush),
    Parallel(Parallel),
    Alone,
}

impl Batch {
    /// Takes the first job of `queued`, and the following jobs that can share its fsyncs or run in parallel
    /// with it. Takes at most `limit` jobs, which must be in `1..=queued.len()`.
    pub fn take(queued: &mut VecDeque<DiskJob>, limit: usize) -> Self {
        let (count, mode) = match flush::job_count(queued.range(..limit)) {
            0 => match Parallel::new(queued.range(..limit)) {
                parallel if parallel.overlaps_syncs(&queued[0]) => {
                    (parallel.job_count(), Mode::Parallel(parallel))
                }
                _ => (1, Mode::Alone),
            },
            count => (count, Mode::Flush(Flush::default())),
        };
        Self { jobs: queued.drain(..count).map(RunningJob::new).collect(), finished: 0, mode }
    }

    /// Either makes the next call or returns tasks. The driver runs those concurrently, and hands them back
    /// to [`on_synced`](Self::on_synced). It takes all completions before the next step.
    pub fn step(&mut self, fs: &mut impl FileSystem) -> Option<Vec<SyncTask>> {
        let jobs = self.jobs.make_contiguous();
        match &mut self.mode {
            Mode::Flush(flush) => flush.step(fs, jobs),
            Mode::Parallel(parallel) => parallel.step(fs, jobs),
            Mode::Alone => {
                jobs[0].step(fs);
                self.finished = usize::from(jobs[0].is_finished());
                None
            }
        }
    }

    /// Gives each job the results of the finished tasks that it waited for.
    pub fn on_synced(&mut self, fs: &impl FileSystem, tasks: Vec<SyncTask>) {
        let jobs = self.jobs.make_contiguous();
        self.finished = match &mut self.mode {
            Mode::Flush(_) => flush::on_synced(fs, jobs, tasks),
            Mode::Parallel(parallel) => parallel.on_synced(jobs, tasks),
            Mode::Alone => unreachable!("a lone job runs its own fsyncs"),
        };
    }

    pub fn pop_completion(&mut self) -> Option<Completion> {
        self.finished = self.finished.checked_sub(1)?;
        self.jobs.pop_front().map(RunningJob::into_completion)
    }

    /// The number of jobs whose completion has not been taken. The batch is over at zero.
    #[must_use]
    pub fn job_count(&self) -> usize {
        self.jobs.len()
    }

    /// Whether this is a group commit. All its jobs finish in its one [`on_synced`](Self::on_synced).
    #[must_use]
    pub fn is_flush(&self) -> bool {
        matches!(self.mode, Mode::Flush(_))
    }

    /// Whether no job has failed, and one of them writes data (not only zeros) and fsyncs it. A write to the
    /// state log, which alone fsyncs two files, does not count.
    #[must_use]
    pub fn is_successful_append(&self) -> bool {
        let is_append = |job: &RunningJob| {
            job.steps().iter().any(|step| matches!(step, Step::Write { .. }))
                && flush::syncs(job).count() == 1
        };
        self.jobs.iter().all(RunningJob::is_ok) && self.jobs.iter().any(is_append)
    }
}
