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

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use storage::disk::{Completion, Dir, Error, FileId, Job, Output, Resource, Step};

use super::failure::Failure;
use super::sync_pool::{SyncResult, Target};
use super::volume::Volume;

/// Maximum jobs per batch. Later jobs wait for the slowest job of the batch.
const JOBS_MAX: usize = 256;

/// Returns the conflict sets of the leading jobs, stopping at the first job that must run alone.
pub(super) fn conflict_sets<'a>(jobs: impl Iterator<Item = &'a Job>) -> Vec<BTreeSet<Resource>> {
    jobs.take(JOBS_MAX).map_while(Job::conflict_set).collect()
}

/// A job and its progress.
struct RunningJob {
    job: Job,
    conflict_set: BTreeSet<Resource>,
    next_step: usize,
    result: Result<Output, Error>,
}

impl RunningJob {
    fn is_finished(&self) -> bool {
        self.result.is_err() || self.next_step == self.job.steps.len()
    }

    fn finish_step(&mut self, result: Result<Output, Failure>) {
        self.result = result.map_err(|failure| failure.in_step(self.next_step));
        self.next_step += 1;
    }

    fn run_until_sync(&mut self, volume: &Volume) {
        while !self.is_finished() && !is_sync(&self.job.steps[self.next_step]) {
            let result = volume.run(&self.job.steps[self.next_step]);
            self.finish_step(result);
        }
    }

    /// The consecutive fsync steps that the job is blocked on.
    fn pending_syncs(&self) -> impl Iterator<Item = &Step> {
        let steps = if self.result.is_ok() { &self.job.steps[self.next_step..] } else { &[] };
        steps.iter().take_while(|step| is_sync(step))
    }
}

fn is_sync(step: &Step) -> bool {
    matches!(step, Step::Sync(_) | Step::SyncDir(_))
}

/// Runs `jobs` to completion. `conflict_sets` has one entry per job, in the same order.
pub(super) fn run(
    volume: &Volume,
    jobs: impl Iterator<Item = Job>,
    conflict_sets: Vec<BTreeSet<Resource>>,
    on_complete: &dyn Fn(Completion),
) {
    let start =
        |(job, conflict_set)| RunningJob { job, conflict_set, next_step: 0, result: Ok(Output::Done) };
    let mut entries: VecDeque<RunningJob> = jobs.zip(conflict_sets).map(start).collect();
    // Nothing can block the first job, so every round makes progress.
    while !entries.is_empty() {
        run_round(volume, entries.make_contiguous());
        let finished = entries.iter().take_while(|entry| entry.is_finished()).count();
        for RunningJob { job, result, .. } in entries.drain(..finished) {
            if let Err(error) = &result {
                volume.shared.counters.record_failure(error);
            }
            on_complete(Completion { job: job.id, result });
        }
    }
}

fn run_round(volume: &Volume, entries: &mut [RunningJob]) {
    let mut locked: BTreeSet<Resource> = BTreeSet::new();
    let mut running = Vec::new();
    for entry in entries.iter_mut().filter(|entry| !entry.is_finished()) {
        let is_runnable = entry.conflict_set.is_disjoint(&locked);
        if is_runnable {
            entry.run_until_sync(volume);
        }
        if !entry.is_finished() {
            locked.extend(entry.conflict_set.iter().cloned());
            if is_runnable {
                running.push(entry);
            }
        }
    }
    let synced = sync(volume, running.iter().flat_map(|entry| entry.pending_syncs()));
    for entry in running {
        let results: Vec<SyncResult> = entry.pending_syncs().map(|step| synced.get(step).clone()).collect();
        for result in results {
            if entry.result.is_ok() {
                entry.finish_step(result.map(|()| Output::Done));
            }
        }
    }
}

/// The results of one round's fsyncs.
struct SyncResults {
    dirs: BTreeMap<Dir, SyncResult>,
    files: BTreeMap<FileId, SyncResult>,
}

impl SyncResults {
    fn get(&self, step: &Step) -> &SyncResult {
        let synced = match step {
            Step::SyncDir(dir) => self.dirs.get(dir),
            Step::Sync(file) => self.files.get(file),
            _ => None,
        };
        synced.expect("every pending fsync was issued")
    }
}

fn sync<'a>(volume: &Volume, steps: impl Iterator<Item = &'a Step>) -> SyncResults {
    let (mut dirs, mut files, mut targets) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
    for step in steps {
        if let Step::SyncDir(dir) = step {
            dirs.insert(dir.clone());
        } else if let Step::Sync(id) = step {
            let file = volume.shared.file(*id).and_then(|file| file.check_writable().map(|()| file));
            match file {
                Ok(file) => targets.push((*id, Target::File(file))),
                Err(failure) => drop(files.insert(*id, Err(failure))),
            }
        }
    }
    let (ids, targets): (Vec<FileId>, Vec<Target>) = targets.into_iter().unzip();
    let synced = volume.sync_pool.sync_all(targets, &volume.shared.counters);
    files.extend(ids.into_iter().zip(synced));
    SyncResults { dirs: volume.sync_dirs(dirs), files }
}
