//! Group commit: runs jobs in order and lets consecutive write-then-fsync jobs share their system calls.
//!
//! ```text
//! queued:   [W a, S a] [W a, S a] [W b, S b] [W a, S a] [Create c] ...
//!           └────────────── one flush ────────────────┘
//! calls:    pwritev a (three writes coalesced), fdatasync a
//!           in parallel: pwritev b, fdatasync b; then four completions
//! ```
//!
//! Invariants:
//! - A job succeeds only if its bytes were written and each of its files then had a successful fsync.
//! - Writes to one file happen in job order. Writes to different files may be reordered, which is
//!   unobservable because no job completes in between.
//! - A failed write fails its job and all later jobs on that file. Earlier jobs still get their fsync, and
//!   its result decides their outcome.

use types::collections::{SortedMap, SortedSet};
use types::limits;

use super::FileSystem;
use super::job::{RunningJob, SyncTask, Target};
use super::write::{self, Span, Write};
use crate::disk::{DiskJob, FileId, Output, Step};

/// The progress of jobs that share their fsyncs.
#[derive(Clone, Debug, Default)]
pub(super) struct Flush {
    /// The first job that has steps left to coalesce.
    next: usize,
    /// Writes that have not been issued, and may still grow.
    coalesced: SortedMap<FileId, Write>,
    /// A write that must finish before the flush continues.
    issued: Option<Write>,
    tasks: Option<Vec<SyncTask>>,
}

impl Flush {
    pub(super) fn step(
        &mut self,
        fs: &mut impl FileSystem,
        jobs: &mut [RunningJob],
    ) -> Option<Vec<SyncTask>> {
        while self.issued.is_none() {
            match jobs.get_mut(self.next) {
                Some(job) if job.is_finished() => self.next += 1,
                Some(job) => {
                    let file = only_file(job.steps());
                    self.issued = self.take_blocking_write(file, &job.remaining()[0]);
                    if self.issued.is_none() && !self.defer_step(fs, job, file.is_some()) {
                        job.step(fs);
                        return None;
                    }
                }
                None if self.tasks.is_none() => self.tasks = Some(self.sync_tasks(jobs)),
                None if self.coalesced.is_empty() => return self.tasks.take(),
                // No fsync follows this write.
                None => self.issued = self.coalesced.pop_first().map(|(_, write)| write),
            }
        }
        if let Some(write) = self.issued.take_if(|write| write.step(fs)) {
            fail_unwritten(fs, jobs, &write);
        }
        None
    }

    /// Takes a coalesced write that must precede `step`: any, unless the step's job uses only `file`.
    fn take_blocking_write(&mut self, file: Option<FileId>, step: &Step) -> Option<Write> {
        let Some(file) = file else { return self.coalesced.pop_first().map(|(_, write)| write) };
        let data_end = self.coalesced.get(&file)?.data_end;
        match *step {
            Step::Sync(_) => None,
            Step::Write { at, .. } | Step::Zero { at, .. } if at == data_end => None,
            _ => self.coalesced.remove(&file),
        }
    }

    /// Leaves the job's next step to a shared call. Returns `false` if it needs a call of its own.
    fn defer_step(&mut self, fs: &mut impl FileSystem, job: &mut RunningJob, has_one_file: bool) -> bool {
        let step = &job.remaining()[0];
        let result = match *step {
            Step::Sync(file) => fs.check_writable(file),
            Step::Write { file, at, .. } | Step::Zero { file, at, .. } if has_one_file => {
                write::admit(fs, file, at, step).map(|()| {
                    let write = self.coalesced.entry(file).or_insert_with(|| Write::new(file, at));
                    let end = write.add(step);
                    write.spans.push(Span { job: self.next, step: job.next_index(), end });
                })
            }
            _ => return false,
        };
        job.finish_step(result.map(|()| Output::Done));
        true
    }

    /// One fsync per file, for all jobs that have not failed. A file that a later job poisoned is still
    /// fsynced, because the earlier jobs' bytes were written.
    fn sync_tasks(&mut self, jobs: &[RunningJob]) -> Vec<SyncTask> {
        let files: SortedSet<_> =
            jobs.iter().filter(|job| job.is_ok()).flat_map(syncs).map(|(_, file)| file).collect();
        files
            .into_iter()
            .map(|file| SyncTask::new(Target::File(file), self.coalesced.remove(&file)))
            .collect()
    }
}

/// Ends the flush, and returns the number of finished jobs.
pub(super) fn on_synced(fs: &impl FileSystem, jobs: &mut [RunningJob], tasks: Vec<SyncTask>) -> usize {
    for write in tasks.iter().flat_map(|task| &task.write) {
        fail_unwritten(fs, jobs, write);
    }
    let results: SortedMap<_, _> = tasks.into_iter().map(SyncTask::into_result).collect();
    for job in jobs.iter_mut().filter(|job| job.is_ok()) {
        let failed =
            syncs(job).find_map(|(step, file)| Some((step, results[&Target::File(file)].as_ref().err()?)));
        if let Some((step, failure)) = failed {
            job.fail(step, failure.clone());
        }
    }
    jobs.len()
}

/// If the write failed, fails the first job whose bytes are incomplete and every later job of that write.
fn fail_unwritten(fs: &impl FileSystem, jobs: &mut [RunningJob], write: &Write) {
    let Some(mut failure) = write.failure.clone() else { return };
    for span in write.spans.iter().skip_while(|span| span.end <= write.written_end()) {
        jobs[span.job].fail(span.step, failure);
        failure = fs.check_writable(write.file).expect_err("a failed write poisons the file");
    }
}

/// The number of leading jobs that fit in one flush. Each modifies files and then only fsyncs them.
pub(super) fn job_count<'a>(jobs: impl Iterator<Item = &'a DiskJob>) -> usize {
    let mut bytes = 0;
    let joins = |job: &&DiskJob| {
        let is_within_budget = bytes < limits::FLUSH_BYTES;
        bytes +=
            job.steps.iter().filter(|step| matches!(step, Step::Write { .. })).map(write::len).sum::<u64>();
        let mut rest = job.steps.iter().skip_while(|step| modified_file(step).is_some());
        is_within_budget && rest.all(|step| matches!(step, Step::Sync(_)))
    };
    jobs.take_while(joins).count()
}

/// The files that the job fsyncs, with the indexes of those steps.
pub(super) fn syncs(job: &RunningJob) -> impl Iterator<Item = (usize, FileId)> {
    let steps = job.steps().iter().enumerate();
    steps.filter_map(|(index, step)| if let Step::Sync(file) = step { Some((index, *file)) } else { None })
}

/// The file that the first step modifies, if no step uses another.
fn only_file(steps: &[Step]) -> Option<FileId> {
    let file = modified_file(&steps[0])?;
    steps.iter().all(|step| modified_file(step) == Some(file) || *step == Step::Sync(file)).then_some(file)
}

fn modified_file(step: &Step) -> Option<FileId> {
    match step {
        Step::Write { file, .. }
        | Step::Zero { file, .. }
        | Step::Allocate { file, .. }
        | Step::Truncate { file, .. } => Some(*file),
        _ => None,
    }
}
