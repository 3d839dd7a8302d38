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

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use storage::disk::{Completion, Error, FileId, Job, JobId, Output, Step};
use types::limits;

use super::failure::Failure;
use super::file::{Extent, OpenFile, total_len};
use super::parallel_jobs;
use super::sync_pool::{PendingWrite, Target};
use super::volume::Volume;

/// Runs the first job of `queued`, together with the following jobs that can share its fsyncs or run in
/// parallel. Returns the number of jobs run, at most `limit`, which must be in `1..=queued.len()`.
pub(super) fn run_next(
    volume: &Volume,
    queued: &mut VecDeque<Job>,
    limit: usize,
    on_complete: &dyn Fn(Completion),
) -> usize {
    let mut bytes = 0;
    let joins_flush = |job: &&Job| {
        let is_within_budget = bytes < limits::FLUSH_BYTES;
        bytes += write_bytes(job);
        is_within_budget && can_share_sync(job)
    };
    let batch_len = queued.range(..limit).take_while(joins_flush).count();
    if batch_len > 0 {
        Flush::new(queued.drain(..batch_len)).run(volume, on_complete);
        return batch_len;
    }
    let conflict_sets = parallel_jobs::conflict_sets(queued.range(..limit));
    let count = conflict_sets.len().max(1);
    if count > 1 {
        parallel_jobs::run(volume, queued.drain(..count), conflict_sets, on_complete);
    } else if let Some(job) = queued.pop_front() {
        on_complete(run_alone(volume, &job));
    }
    count
}

fn write_bytes(job: &Job) -> u64 {
    let writes = job
        .steps
        .iter()
        .filter_map(|step| if let Step::Write { data, .. } = step { Some(data) } else { None });
    writes.map(|data| total_len(data)).sum()
}

fn is_write(step: &Step) -> bool {
    matches!(step, Step::Write { .. } | Step::Zero { .. } | Step::Truncate { .. })
}

/// Whether the job consists of writes, zero-fills and truncations followed only by fsyncs.
fn can_share_sync(job: &Job) -> bool {
    let syncs = job.steps.iter().skip_while(|step| is_write(step));
    syncs.into_iter().all(|step| matches!(step, Step::Sync(_)))
}

fn run_alone(volume: &Volume, job: &Job) -> Completion {
    let mut result = Ok(Output::Done);
    for (index, step) in job.steps.iter().enumerate() {
        result = volume.run(step).map_err(|failure| failure.in_step(index));
        if let Err(error) = &result {
            volume.shared.counters.record_failure(error);
            break;
        }
    }
    Completion { job: job.id, result }
}

/// A job in a flush, with its result so far.
struct FlushJob {
    id: JobId,
    steps: Vec<Step>,
    result: Result<(), Error>,
}

impl FlushJob {
    /// Returns the job's file if the job writes and all its steps use that one file.
    fn only_file(&self) -> Option<FileId> {
        let mut files = self.steps.iter().map(file_of);
        let first = files.next()??;
        (is_write(&self.steps[0]) && files.all(|file| file == Some(first))).then_some(first)
    }

    /// The job's fsync steps, with their step indexes.
    fn syncs(&self) -> impl Iterator<Item = (usize, FileId)> + '_ {
        self.steps
            .iter()
            .enumerate()
            .filter_map(|(index, step)| if let Step::Sync(file) = step { Some((index, *file)) } else { None })
    }

    /// Whether the job writes data (not only zeros) and fsyncs.
    fn is_append(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Write { .. })) && self.syncs().next().is_some()
    }

    /// Records a failure unless the job has already failed.
    fn fail(&mut self, step: usize, failure: Failure) {
        if self.result.is_ok() {
            self.result = Err(failure.in_step(step));
        }
    }
}

fn file_of(step: &Step) -> Option<FileId> {
    match step {
        Step::Write { file, .. }
        | Step::Zero { file, .. }
        | Step::Truncate { file, .. }
        | Step::Sync(file) => Some(*file),
        _ => None,
    }
}

/// Contiguous writes to one file that have not been issued yet.
struct CoalescedWrite {
    file: Arc<OpenFile>,
    extent: Extent,
    spans: Vec<StepSpan>,
}

impl CoalescedWrite {
    /// Splits this into the write to issue and the steps it covers.
    fn prepare(self, volume: &Volume, id: FileId) -> (PendingWrite, Vec<StepSpan>) {
        let Self { file, extent, spans } = self;
        let direct = volume.direct_fd(id, &file, &extent);
        (PendingWrite { file, extent, direct, error: OnceLock::new() }, spans)
    }
}

/// The portion of a coalesced write that belongs to one step.
struct StepSpan {
    job_index: usize,
    step: usize,
    /// File offset at which the step's bytes end, exclusive.
    end: u64,
}

/// An ordered batch of jobs that share their fsyncs.
struct Flush {
    jobs: Vec<FlushJob>,
    writes: BTreeMap<FileId, CoalescedWrite>,
}

impl Flush {
    fn new(jobs: impl Iterator<Item = Job>) -> Self {
        let jobs = jobs.map(|job| FlushJob { id: job.id, steps: job.steps, result: Ok(()) }).collect();
        Self { jobs, writes: BTreeMap::new() }
    }

    fn run(mut self, volume: &Volume, on_complete: &dyn Fn(Completion)) {
        let started = Instant::now();
        for job_index in 0..self.jobs.len() {
            match self.jobs[job_index].only_file() {
                Some(file) => self.coalesce_job(volume, job_index, file),
                None => self.write_separately(volume, job_index),
            }
        }
        self.write_and_sync(volume);
        let counters = &volume.shared.counters;
        counters.record_flush(self.jobs.len());
        if self.jobs.iter().all(|job| job.result.is_ok()) && self.jobs.iter().any(FlushJob::is_append) {
            counters.record_durable_flush(started.elapsed());
        }
        for job in self.jobs {
            if let Err(error) = &job.result {
                counters.record_failure(error);
            }
            on_complete(Completion { job: job.id, result: job.result.map(|()| Output::Done) });
        }
    }

    /// Adds a single-file job's writes to that file's coalesced write.
    fn coalesce_job(&mut self, volume: &Volume, job_index: usize, file: FileId) {
        let steps = std::mem::take(&mut self.jobs[job_index].steps);
        for (index, step) in steps.iter().enumerate() {
            let span = |position: u64, len: u64| {
                (position, StepSpan { job_index, step: index, end: position.saturating_add(len) })
            };
            let result = if let Step::Write { at: position, data, .. } = step {
                volume.shared.check_reachable(file, data).and_then(|()| {
                    self.add(volume, file, span(*position, total_len(data)), |extent| extent.add_data(data))
                })
            } else if let Step::Zero { at: position, len, .. } = step {
                self.add(volume, file, span(*position, *len), |extent| extent.add_zeros(*len))
            } else if is_write(step) {
                // A truncation cannot be coalesced.
                self.issue_write(volume, file);
                if self.jobs[job_index].result.is_err() { Ok(()) } else { volume.run(step).map(|_| ()) }
            } else {
                // The fsync is deferred to the end of the flush.
                Ok(())
            };
            if let Err(failure) = result {
                self.jobs[job_index].fail(index, failure);
            }
            if self.jobs[job_index].result.is_err() {
                break;
            }
        }
        self.jobs[job_index].steps = steps;
    }

    /// Adds a write or zero-fill of `position..span.end` to the file's coalesced write. If it is not
    /// contiguous, issues that write and starts a new one.
    fn add(
        &mut self,
        volume: &Volume,
        id: FileId,
        (position, span): (u64, StepSpan),
        fill: impl FnOnce(&mut Extent),
    ) -> Result<(), Failure> {
        if self.writes.get(&id).is_some_and(|write| write.extent.data_end != position) {
            self.issue_write(volume, id);
            if self.jobs[span.job_index].result.is_err() {
                return Ok(());
            }
        }
        let file = volume.shared.file(id)?;
        file.check_writable()?;
        volume.admit(&file, position, span.end - position).inspect_err(|_| file.poison())?;
        let new = || CoalescedWrite { file, extent: Extent::at(position), spans: Vec::new() };
        let write = self.writes.entry(id).or_insert_with(new);
        fill(&mut write.extent);
        write.spans.push(span);
        Ok(())
    }

    /// Handles a job that touches several files or only fsyncs. Issues all coalesced writes first, to
    /// preserve order.
    fn write_separately(&mut self, volume: &Volume, job_index: usize) {
        self.issue_all_writes(volume);
        let job = &mut self.jobs[job_index];
        for (index, step) in job.steps.iter().enumerate() {
            let result = if let Step::Sync(file) = step {
                volume.shared.file(*file).and_then(|file| file.check_writable())
            } else {
                volume.run(step).map(|_| ())
            };
            if let Err(failure) = result {
                job.fail(index, failure);
                return;
            }
        }
    }

    fn issue_all_writes(&mut self, volume: &Volume) {
        while let Some((file, _)) = self.writes.first_key_value() {
            let file = *file;
            self.issue_write(volume, file);
        }
    }

    /// Issues the coalesced write of one file, if there is one.
    fn issue_write(&mut self, volume: &Volume, id: FileId) {
        let Some((pending, spans)) = self.writes.remove(&id).map(|write| write.prepare(volume, id)) else {
            return;
        };
        pending.write(&volume.shared.counters);
        self.propagate_write_failure(&pending, &spans);
    }

    /// After a partial write, fails the first job whose bytes are incomplete and every later job of that
    /// write.
    fn propagate_write_failure(&mut self, pending: &PendingWrite, spans: &[StepSpan]) {
        let Some(partial) = pending.error.get() else { return };
        let mut failure = partial.failure.clone();
        for span in spans.iter().skip_while(|span| span.end <= partial.end) {
            self.jobs[span.job_index].fail(span.step, failure);
            failure = pending.file.check_writable().expect_err("a failed write poisons the file");
        }
    }

    /// Issues the remaining writes, then fsyncs each file once for all jobs whose writes succeeded. A file
    /// that a later job poisoned is still fsynced, because the earlier jobs' bytes were written.
    fn write_and_sync(&mut self, volume: &Volume) {
        let written = self.jobs.iter().filter(|job| job.result.is_ok());
        let to_sync: BTreeSet<_> = written.flat_map(FlushJob::syncs).map(|(_, file)| file).collect();
        let (mut ids, mut targets, mut writes) = (Vec::new(), Vec::new(), Vec::new());
        let mut results = BTreeMap::new();
        for id in to_sync {
            let target = match self.writes.remove(&id).map(|write| write.prepare(volume, id)) {
                Some((pending, spans)) => {
                    let pending = Arc::new(pending);
                    writes.push((pending.clone(), spans));
                    Ok(Target::WriteThenSync(pending))
                }
                None => volume.shared.file(id).map(Target::File),
            };
            match target {
                Ok(target) => {
                    ids.push(id);
                    targets.push(target);
                }
                Err(failure) => drop(results.insert(id, Err(failure))),
            }
        }
        self.issue_all_writes(volume);
        let synced = volume.sync_pool.sync_all(targets, &volume.shared.counters);
        results.extend(ids.into_iter().zip(synced));
        writes.iter().for_each(|(pending, spans)| self.propagate_write_failure(pending, spans));
        for job in self.jobs.iter_mut().filter(|job| job.result.is_ok()) {
            let failed = job.syncs().find_map(|(index, file)| {
                let result = results.get(&file).expect("every file to fsync has a result");
                result.as_ref().err().map(|failure| (index, failure.clone()))
            });
            if let Some((index, failure)) = failed {
                job.fail(index, failure);
            }
        }
    }
}
