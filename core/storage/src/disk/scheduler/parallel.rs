//! Interleaves non-conflicting jobs so that they share fsync latency.
//!
//! Creating a thousand replicas takes a thousand jobs with four sequential fsyncs each. This module runs them
//! in rounds. Each job advances to its next fsync, and then all those fsyncs are issued in parallel, which
//! the file system merges into one journal commit.
//!
//! ```text
//! queued:  [Create a, Sync a, Rename a, SyncDir x] [Create b, Sync b, Rename b, SyncDir y] [Remove x/c]
//! round 1:  Create a, Create b          then Sync a and Sync b in parallel
//! round 2:  Rename a, Rename b          then SyncDir x and SyncDir y in parallel
//! round 3:                              Remove x/c, which conflicts with the first job
//! ```
//!
//! Invariants:
//! - A step runs after the earlier steps of its job and after all earlier conflicting jobs.
//! - An fsync starts after the preceding steps of every job that waits for it.
//! - A failure ends only its own job.
//! - Jobs complete in submission order, in the first round by which all earlier jobs have finished too.

use types::collections::{SortedMap, SortedSet};

use super::job::{RunningJob, SyncTask, Target};
use super::{Failure, FileSystem};
use crate::disk::{Dir, DiskJob, FileId, Output, Resource};

/// Maximum jobs per batch. Later jobs wait for the slowest job of the batch.
const JOBS_MAX: usize = 256;

#[derive(Clone, Debug)]
pub(super) struct Parallel {
    /// One for each job that has not completed.
    conflict_sets: Vec<SortedSet<Resource>>,
    round: Round,
}

#[derive(Clone, Debug, Default)]
struct Round {
    /// The job whose turn it is. Nothing can block the first job, so every round makes progress.
    next: usize,
    /// What the unfinished jobs before `next` touch.
    locked: SortedSet<Resource>,
    /// The jobs that have reached an fsync.
    waiting: Vec<usize>,
    /// What is still to be fsynced: first the files, then the directories.
    files: SortedSet<FileId>,
    dirs: SortedSet<Dir>,
    results: SortedMap<Target, Result<Output, Failure>>,
}

impl Parallel {
    /// Covers the leading jobs, up to the first that must run alone.
    pub(super) fn new<'a>(jobs: impl Iterator<Item = &'a DiskJob>) -> Self {
        Self {
            conflict_sets: jobs.take(JOBS_MAX).map_while(DiskJob::conflict_set).collect(),
            round: Round::default(),
        }
    }

    pub(super) fn job_count(&self) -> usize {
        self.conflict_sets.len()
    }

    /// Whether any fsyncs can run concurrently: those of several jobs, or consecutive ones of the `first`.
    pub(super) fn overlaps_syncs(&self, first: &DiskJob) -> bool {
        let are_syncs = |pair: &[_]| pair.iter().all(|step| Target::of(step).is_some());
        self.job_count() > 1 || self.job_count() == 1 && first.steps.windows(2).any(are_syncs)
    }

    pub(super) fn step(
        &mut self,
        fs: &mut impl FileSystem,
        jobs: &mut [RunningJob],
    ) -> Option<Vec<SyncTask>> {
        let round = &mut self.round;
        while let Some(job) = jobs.get_mut(round.next) {
            if let Some(step) = job.remaining().first() {
                let conflict_set = &self.conflict_sets[round.next];
                if conflict_set.is_disjoint(&round.locked) {
                    if Target::of(step).is_none() {
                        job.step(fs);
                        return None;
                    }
                    round.wait_for_syncs(fs, job);
                }
                round.locked.extend(conflict_set.iter().cloned());
            }
            round.next += 1;
        }
        let task = |target| SyncTask::new(target, None);
        Some(if round.files.is_empty() {
            std::mem::take(&mut round.dirs).into_iter().map(Target::Dir).map(task).collect()
        } else {
            std::mem::take(&mut round.files).into_iter().map(Target::File).map(task).collect()
        })
    }

    /// Ends the round once all its fsyncs have run. Returns the number of leading jobs that have finished.
    pub(super) fn on_synced(&mut self, jobs: &mut [RunningJob], tasks: Vec<SyncTask>) -> usize {
        self.round.results.extend(tasks.into_iter().map(SyncTask::into_result));
        if !self.round.dirs.is_empty() {
            return 0;
        }
        let Round { waiting, results, .. } = std::mem::take(&mut self.round);
        for index in waiting {
            while let Some(target) = jobs[index].remaining().first().and_then(Target::of) {
                jobs[index].finish_step(results[&target].clone());
            }
        }
        let finished = jobs.iter().take_while(|job| job.is_finished()).count();
        self.conflict_sets.drain(..finished);
        finished
    }
}

impl Round {
    /// Adds the consecutive fsyncs that the current job has reached.
    fn wait_for_syncs(&mut self, fs: &impl FileSystem, job: &RunningJob) {
        self.waiting.push(self.next);
        for target in job.remaining().iter().map_while(Target::of) {
            match target {
                Target::Dir(dir) => _ = self.dirs.insert(dir),
                Target::File(file) => match fs.check_writable(file) {
                    Ok(()) => _ = self.files.insert(file),
                    Err(failure) => _ = self.results.insert(target, Err(failure)),
                },
            }
        }
    }
}
