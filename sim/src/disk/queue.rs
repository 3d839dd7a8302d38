//! Schedules the steps of outstanding jobs.
//!
//! Writing jobs run in order and may share an fsync. Read-only jobs run at any time. Jobs with disjoint
//! conflict sets interleave freely, and file-system metadata jobs advance at their own rate.
//!
//! Invariant: ordered jobs complete in submission order, except for bypassed metadata jobs, and only after an
//! fsync that started after their last write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::Rng;
use rand::rngs::SmallRng;
use storage::disk::{Completion, Error, FileId, Job, JobId, Output, Resource, Step};

use super::volume::{Failure, Volume};

/// Limits the size of a parallel group, because each step scans the whole group.
const PARALLEL_JOBS_MAX: usize = 32;

/// One step, or one part of a split write.
#[derive(Clone, Debug)]
struct SubStep {
    /// The index of the step in the submitted job.
    index: usize,
    step: Step,
    /// Whether this is the remainder of a split write.
    continued: bool,
}

/// A job and its progress.
#[derive(Clone, Debug)]
struct JobState {
    id: JobId,
    /// The resources it touches, if it may run in parallel with other jobs.
    conflict_set: Option<BTreeSet<Resource>>,
    /// The resources it touches, if it is a metadata job that later jobs may bypass.
    metadata_set: Option<BTreeSet<Resource>>,
    /// The resources it touches, if it may bypass metadata jobs.
    bypass_set: Option<BTreeSet<Resource>>,
    remaining: VecDeque<SubStep>,
    /// Output of the last step that ran, or the failure that ended the job.
    result: Result<Output, Error>,
}

impl JobState {
    fn new(job: Job) -> Self {
        assert!(!job.steps.is_empty(), "a job has at least one step");
        let (conflict_set, metadata_set, bypass_set) =
            (job.conflict_set(), job.metadata_set(), job.bypass_set());
        let steps = job.steps.into_iter().enumerate();
        let remaining = steps.map(|(index, step)| SubStep { index, step, continued: false }).collect();
        Self { id: job.id, conflict_set, metadata_set, bypass_set, remaining, result: Ok(Output::Done) }
    }

    fn is_finished(&self) -> bool {
        self.remaining.is_empty() || self.result.is_err()
    }

    fn record(&mut self, index: usize, result: Result<Output, Failure>) {
        self.result =
            result.map_err(|failure| Error { kind: failure.kind, step: index, detail: failure.detail });
    }

    /// Whether the job consists of writes, zeroings and truncations followed only by fsyncs.
    fn can_share_sync(&self) -> bool {
        let writes = self.remaining.iter().take_while(|sub_step| is_write(&sub_step.step)).count();
        self.remaining.iter().skip(writes).all(|sub_step| matches!(sub_step.step, Step::Sync(_)))
    }

    fn completion(self) -> Completion {
        Completion { job: self.id, result: self.result }
    }
}

fn is_write(step: &Step) -> bool {
    matches!(step, Step::Write { .. } | Step::Zero { .. } | Step::Truncate { .. })
}

/// The files a group still has to fsync, and the results so far.
#[derive(Clone, Debug, Default)]
struct Syncs {
    remaining: VecDeque<FileId>,
    results: BTreeMap<FileId, Result<Output, Failure>>,
}

/// How the jobs of a group run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupMode {
    /// All jobs write, then share one fsync per file.
    SharedSync,
    /// The steps of one or more jobs interleave.
    Parallel,
}

/// Jobs that run together.
#[derive(Clone, Debug)]
struct JobGroup {
    jobs: Vec<JobState>,
    mode: GroupMode,
    /// Jobs below this index have finished their writes.
    written: usize,
    /// Set once all writes have finished.
    syncs: Option<Syncs>,
}

#[derive(Clone, Debug, Default)]
struct OrderedQueue {
    waiting: VecDeque<JobState>,
    running: Option<JobGroup>,
}

/// All outstanding jobs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queue {
    /// The percentage of contended steps given to metadata jobs. `None` disables bypassing.
    metadata_job_percent: Option<u32>,
    main: OrderedQueue,
    /// Metadata jobs moved here from the front of `main`.
    metadata_jobs: OrderedQueue,
    readers: Vec<JobState>,
    done: VecDeque<Completion>,
}

impl Queue {
    pub(crate) fn new(metadata_job_percent: Option<u32>) -> Self {
        Self { metadata_job_percent, ..Self::default() }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.metadata_job_percent);
    }

    pub(crate) fn submit(&mut self, job: Job) {
        let reading = job.steps.iter().all(Step::is_read_only);
        let job = JobState::new(job);
        if reading { self.readers.push(job) } else { self.main.waiting.push_back(job) }
    }

    pub(crate) fn pop_completion(&mut self) -> Option<Completion> {
        self.done.pop_front()
    }

    /// The number of jobs whose completion has not been taken.
    pub(crate) fn outstanding(&self) -> usize {
        self.main.len() + self.metadata_jobs.len() + self.readers.len() + self.done.len()
    }

    /// Runs one step of one job. Returns false if there is nothing to run.
    pub(crate) fn step(&mut self, rng: &mut SmallRng, volume: &mut Volume) -> bool {
        let ordered = self.main.len() + self.metadata_jobs.len() > 0;
        match (ordered, self.readers.is_empty()) {
            (false, true) => return false,
            (true, true) => self.step_ordered(rng, volume),
            (false, false) => self.step_reader(rng, volume),
            (true, false) if rng.random_bool(0.5) => self.step_reader(rng, volume),
            (true, false) => self.step_ordered(rng, volume),
        }
        true
    }

    fn step_reader(&mut self, rng: &mut SmallRng, volume: &mut Volume) {
        let at = rng.random_range(0..self.readers.len());
        let reader = &mut self.readers[at];
        let sub_step = reader.remaining.pop_front().expect("finished jobs are removed from the list");
        let result = volume.run(reader.id, &sub_step.step, false);
        reader.record(sub_step.index, result);
        if reader.is_finished() {
            self.done.push_back(self.readers.swap_remove(at).completion());
        }
    }

    fn step_ordered(&mut self, rng: &mut SmallRng, volume: &mut Volume) {
        if self.main.running.is_none() {
            self.defer_metadata_jobs();
            let runnable_count = self.runnable_count();
            self.main.running = self.main.next_group(runnable_count, rng);
        }
        let run_metadata = self.metadata_jobs.len() > 0
            && self.metadata_job_percent.is_some_and(|pace| rng.random_ratio(pace, 100));
        let queue = if run_metadata || self.main.running.is_none() {
            &mut self.metadata_jobs
        } else {
            &mut self.main
        };
        if queue.running.is_none() {
            queue.running = queue.next_group(queue.waiting.len(), rng);
        }
        if let Some(group) = &mut queue.running
            && group.step(rng, !self.readers.is_empty(), volume)
        {
            let group = queue.running.take().expect("the group just ran");
            self.done.extend(group.jobs.into_iter().map(JobState::completion));
        }
    }

    /// Moves metadata jobs from the front of `main` to their own queue. A job that only closes files moves
    /// only if it has to wait.
    fn defer_metadata_jobs(&mut self) {
        while self.metadata_job_percent.is_some()
            && let Some(first) = self.main.waiting.front()
            && first.metadata_set.is_some()
            && !self.can_bypass(first)
        {
            self.metadata_jobs.waiting.extend(self.main.waiting.pop_front());
        }
    }

    /// Whether `job` may bypass all deferred metadata jobs.
    fn can_bypass(&self, job: &JobState) -> bool {
        let mut conflict_sets = self.metadata_jobs.jobs().flat_map(|job| &job.metadata_set);
        job.bypass_set
            .as_ref()
            .is_some_and(|resources| conflict_sets.all(|conflict_set| conflict_set.is_disjoint(resources)))
    }

    /// The number of jobs at the front of `main` that may run now.
    fn runnable_count(&self) -> usize {
        if self.metadata_jobs.len() == 0 {
            return self.main.waiting.len();
        }
        self.main.waiting.iter().take_while(|job| self.can_bypass(job)).count()
    }
}

impl OrderedQueue {
    fn jobs(&self) -> impl Iterator<Item = &JobState> {
        self.running.iter().flat_map(|group| &group.jobs).chain(&self.waiting)
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.running.as_ref().map_or(0, |group| group.jobs.len())
    }

    /// Takes the next job and some following jobs that can share its fsyncs or run in parallel, at most
    /// `limit` in total.
    fn next_group(&mut self, limit: usize, rng: &mut SmallRng) -> Option<JobGroup> {
        let shareable = self.waiting.range(..limit).take_while(|job| job.can_share_sync()).count();
        let parallel = self.waiting.range(..limit).take(PARALLEL_JOBS_MAX);
        let parallel = parallel.take_while(|job| job.conflict_set.is_some() && !job.can_share_sync()).count();
        let (max_jobs, mode) =
            if shareable > 0 { (shareable, GroupMode::SharedSync) } else { (parallel, GroupMode::Parallel) };
        let take = match max_jobs {
            0 | 1 => 1,
            // Usually take all, like the real disk. Otherwise take a prefix, as if the rest were submitted
            // later.
            max_jobs if rng.random_bool(0.5) => max_jobs,
            max_jobs => rng.random_range(1..=max_jobs),
        };
        let jobs: Vec<_> = self.waiting.drain(..take.min(limit)).collect();
        (!jobs.is_empty()).then_some(JobGroup { jobs, mode, written: 0, syncs: None })
    }
}

impl JobGroup {
    /// Runs one step. Returns true once every job in the group has finished.
    fn step(&mut self, rng: &mut SmallRng, has_readers: bool, volume: &mut Volume) -> bool {
        match self.mode {
            GroupMode::SharedSync => self.step_shared(rng, has_readers, volume),
            GroupMode::Parallel => self.step_parallel(rng, has_readers, volume),
        }
    }

    /// Runs a step of a random job that conflicts with no earlier unfinished job.
    fn step_parallel(&mut self, rng: &mut SmallRng, has_readers: bool, volume: &mut Volume) -> bool {
        let mut held: BTreeSet<&Resource> = BTreeSet::new();
        let mut free = Vec::new();
        for (at, job) in self.jobs.iter().enumerate().filter(|(_, job)| !job.is_finished()) {
            let conflict_set = job.conflict_set.iter().flatten();
            if conflict_set.clone().all(|resource| !held.contains(resource)) {
                free.push(at);
            }
            held.extend(conflict_set);
        }
        let at = free[rng.random_range(0..free.len())];
        run_next(&mut self.jobs[at], rng, has_readers, volume);
        self.jobs.iter().all(JobState::is_finished)
    }

    fn step_shared(&mut self, rng: &mut SmallRng, has_readers: bool, volume: &mut Volume) -> bool {
        if self.syncs.is_none() {
            while let Some(job) = self.jobs.get_mut(self.written) {
                if job.result.is_ok()
                    && job.remaining.front().is_some_and(|sub_step| is_write(&sub_step.step))
                {
                    run_next(job, rng, has_readers, volume);
                    return false;
                }
                check_syncs(job, volume);
                self.written += 1;
            }
            self.syncs = Some(Syncs { remaining: self.files_to_sync(), results: BTreeMap::new() });
        }
        let Syncs { remaining, results } = self.syncs.as_mut().expect("set above");
        if let Some(file) = remaining.pop_front() {
            let requester =
                self.jobs.iter().find(|job| needs_sync(job, file)).expect("some job requested this fsync");
            results.insert(file, volume.run(requester.id, &Step::Sync(file), true));
        }
        if remaining.is_empty() {
            let results = std::mem::take(results);
            self.jobs.iter_mut().for_each(|job| finish(job, &results));
            return true;
        }
        false
    }

    fn files_to_sync(&self) -> VecDeque<FileId> {
        let mut files = VecDeque::new();
        for job in self.jobs.iter().filter(|job| job.result.is_ok()) {
            for sub_step in &job.remaining {
                if let Some(file) = sync_of(sub_step).filter(|file| !files.contains(file)) {
                    files.push_back(file);
                }
            }
        }
        files
    }
}

fn needs_sync(job: &JobState, file: FileId) -> bool {
    job.result.is_ok() && job.remaining.iter().any(|sub_step| sync_of(sub_step) == Some(file))
}

fn run_next(job: &mut JobState, rng: &mut SmallRng, has_readers: bool, volume: &mut Volume) {
    let mut sub_step = job.remaining.pop_front().expect("a finished job is never run");
    if has_readers
        && rng.random_bool(0.25)
        && let Some(rest) = split(&mut sub_step, rng)
    {
        job.remaining.push_front(rest);
    }
    let result = volume.run(job.id, &sub_step.step, sub_step.continued);
    job.record(sub_step.index, result);
}

/// Splits a write in two, so that a reader can observe it half done.
fn split(sub_step: &mut SubStep, rng: &mut SmallRng) -> Option<SubStep> {
    let Step::Write { file, at, data } = &mut sub_step.step else { return None };
    let joined: bytes::Bytes = data.concat().into();
    if joined.len() < 2 {
        return None;
    }
    let split_at = rng.random_range(1..joined.len());
    let rest_at = at.checked_add(u64::try_from(split_at).expect("a length fits"))?;
    let rest = Step::Write { file: *file, at: rest_at, data: vec![joined.slice(split_at..)] };
    *data = vec![joined.slice(..split_at)];
    Some(SubStep { index: sub_step.index, step: rest, continued: true })
}

fn sync_of(sub_step: &SubStep) -> Option<FileId> {
    if let Step::Sync(file) = sub_step.step { Some(file) } else { None }
}

/// Fails a job that has finished its writes if it needs to fsync a closed or poisoned handle.
///
/// This runs before a later job in the group can poison the file. This job's data is already written, so a
/// successful fsync does make it durable.
fn check_syncs(job: &mut JobState, volume: &Volume) {
    let refused = job.remaining.iter().find_map(|sub_step| {
        let refused = volume.check_writable(sync_of(sub_step)?).err()?;
        Some((sub_step.index, refused))
    });
    if let (Ok(_), Some((index, failure))) = (&job.result, refused) {
        job.record(index, Err(failure));
    }
}

/// Completes a job with the results of the shared fsyncs.
fn finish(job: &mut JobState, results: &BTreeMap<FileId, Result<Output, Failure>>) {
    while job.result.is_ok() {
        let Some(sub_step) = job.remaining.pop_front() else { break };
        let result = sync_of(&sub_step).and_then(|file| results.get(&file));
        job.record(sub_step.index, result.expect("every remaining fsync was run").clone());
    }
}
