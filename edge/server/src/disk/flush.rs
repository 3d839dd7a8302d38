//! Runs jobs in order, and lets those that write and then sync share the work.
//!
//! ```text
//! waiting:  [W a, S a] [W a, S a] [W b, S b] [W a, S a] [Create c] ...
//!           └────────────── one flush ────────────────┘
//! calls:    pwritev a (three writes joined), fdatasync a; beside these pwritev b, fdatasync b; four completions
//! ```
//!
//! Invariants
//! - A job succeeds only if its own bytes were written and a sync of each of its files that started after
//!   that succeeded.
//! - Within one file writes happen in the order of the jobs. Writes to different files may change places:
//!   nobody can tell, because nothing is completed in between.
//! - A failed write fails its job and every later one on that file; earlier jobs on it still get their sync,
//!   which tells the truth about their bytes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use storage::disk::{Completion, Error, FileId, Job, JobId, Output, Step};
use types::limits;

use super::abreast;
use super::failure::Failure;
use super::file::{Extent, OpenFile, len_of};
use super::syncers::{Pending, Target};
use super::volume::Volume;

/// Runs the next job of `waiting`, with all behind it that can share its syncs or run beside it, but `most` in all: at least
/// one, and no more than wait. Says how many it has run.
pub(super) fn run_next(
    volume: &Volume,
    waiting: &mut VecDeque<Job>,
    most: usize,
    complete: &dyn Fn(Completion),
) -> usize {
    let mut bytes = 0;
    let shares = |job: &&Job| {
        let has_room = bytes < limits::FLUSH_BYTES;
        bytes += written_by(job);
        has_room && can_share(job)
    };
    let able = waiting.range(..most).take_while(shares).count();
    if able > 0 {
        Flush::new(waiting.drain(..able)).run(volume, complete);
        return able;
    }
    let reaches = abreast::gather(waiting.range(..most));
    let count = reaches.len().max(1);
    if count > 1 {
        abreast::run(volume, waiting.drain(..count), reaches, complete);
    } else if let Some(job) = waiting.pop_front() {
        complete(run_alone(volume, &job));
    }
    count
}

fn written_by(job: &Job) -> u64 {
    let writes = job
        .steps
        .iter()
        .filter_map(|step| if let Step::Write { data, .. } = step { Some(data) } else { None });
    writes.map(|data| len_of(data)).sum()
}

fn is_write(step: &Step) -> bool {
    matches!(step, Step::Write { .. } | Step::Zero { .. } | Step::Truncate { .. })
}

/// Writes, zeroings and truncations first, then syncs only.
fn can_share(job: &Job) -> bool {
    let syncs = job.steps.iter().skip_while(|step| is_write(step));
    syncs.into_iter().all(|step| matches!(step, Step::Sync(_)))
}

fn run_alone(volume: &Volume, job: &Job) -> Completion {
    let mut result = Ok(Output::Done);
    for (index, step) in job.steps.iter().enumerate() {
        result = volume.run(step).map_err(|failure| failure.in_step(index));
        if result.is_err() {
            volume.shared.counters.failed();
            break;
        }
    }
    Completion { job: job.id, result }
}

/// A job of a flush.
struct Member {
    id: JobId,
    steps: Vec<Step>,
    result: Result<(), Error>,
}

impl Member {
    /// The one file all its steps are on, if it writes at all.
    fn only_file(&self) -> Option<FileId> {
        let mut files = self.steps.iter().map(file_of);
        let first = files.next()??;
        (is_write(&self.steps[0]) && files.all(|file| file == Some(first))).then_some(first)
    }

    /// Its syncs, with their places in the job.
    fn syncs(&self) -> impl Iterator<Item = (usize, FileId)> + '_ {
        self.steps
            .iter()
            .enumerate()
            .filter_map(|(index, step)| if let Step::Sync(file) = step { Some((index, *file)) } else { None })
    }

    /// Whether it writes bytes of its own, not only zeros, and syncs.
    fn is_append(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Write { .. })) && self.syncs().next().is_some()
    }

    /// The first failure is the job's.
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
        Step::CreateDir(_)
        | Step::RemoveDir(_)
        | Step::SyncDir(_)
        | Step::Open { .. }
        | Step::Create { .. }
        | Step::Close(_)
        | Step::Rename { .. }
        | Step::Remove(_)
        | Step::Read { .. }
        | Step::List(_) => None,
    }
}

/// Writes to one file that lie back to back and are not written yet.
struct Run {
    file: Arc<OpenFile>,
    extent: Extent,
    parts: Vec<Part>,
}

impl Run {
    /// What is to be written, and whose it is.
    fn ready(self, volume: &Volume, id: FileId) -> (Pending, Vec<Part>) {
        let Self { file, extent, parts } = self;
        let direct = volume.direct(id, &file, &extent);
        (Pending { file, extent, direct, failed: OnceLock::new() }, parts)
    }
}

/// One step's share of a run.
struct Part {
    member: usize,
    step: usize,
    /// Where in the file it ends.
    end: u64,
}

/// Jobs that share their syncs, in order.
struct Flush {
    members: Vec<Member>,
    runs: BTreeMap<FileId, Run>,
}

impl Flush {
    fn new(jobs: impl Iterator<Item = Job>) -> Self {
        let members = jobs.map(|job| Member { id: job.id, steps: job.steps, result: Ok(()) }).collect();
        Self { members, runs: BTreeMap::new() }
    }

    fn run(mut self, volume: &Volume, complete: &dyn Fn(Completion)) {
        let started = Instant::now();
        for at in 0..self.members.len() {
            match self.members[at].only_file() {
                Some(file) => self.write_joined(volume, at, file),
                None => self.write_apart(volume, at),
            }
        }
        self.write_and_sync(volume);
        let counters = &volume.shared.counters;
        counters.flushed(self.members.len());
        if self.members.iter().all(|member| member.result.is_ok())
            && self.members.iter().any(Member::is_append)
        {
            counters.made_durable(started.elapsed());
        }
        for member in self.members {
            if member.result.is_err() {
                counters.failed();
            }
            complete(Completion { job: member.id, result: member.result.map(|()| Output::Done) });
        }
    }

    /// Adds a job's writes to the run of its file.
    fn write_joined(&mut self, volume: &Volume, at: usize, file: FileId) {
        let steps = std::mem::take(&mut self.members[at].steps);
        for (index, step) in steps.iter().enumerate() {
            let part = |place: u64, len: u64| {
                (place, Part { member: at, step: index, end: place.saturating_add(len) })
            };
            let result = if let Step::Write { at: place, data, .. } = step {
                self.add(volume, file, part(*place, len_of(data)), |extent| extent.add_data(data))
            } else if let Step::Zero { at: place, len, .. } = step {
                self.add(volume, file, part(*place, *len), |extent| extent.add_zeros(*len))
            } else if is_write(step) {
                // A truncation joins nothing.
                self.write_run(volume, file);
                if self.members[at].result.is_err() { Ok(()) } else { volume.run(step).map(|_| ()) }
            } else {
                // A sync waits for those of the other jobs.
                Ok(())
            };
            if let Err(failure) = result {
                self.members[at].fail(index, failure);
            }
            if self.members[at].result.is_err() {
                break;
            }
        }
        self.members[at].steps = steps;
    }

    /// Puts one write or zeroing, from its place to the end of its part, behind the data of its file's run, or starts a new
    /// run with it.
    fn add(
        &mut self,
        volume: &Volume,
        id: FileId,
        (place, part): (u64, Part),
        fill: impl FnOnce(&mut Extent),
    ) -> Result<(), Failure> {
        if self.runs.get(&id).is_some_and(|run| run.extent.data_end != place) {
            self.write_run(volume, id);
            if self.members[part.member].result.is_err() {
                return Ok(());
            }
        }
        let file = volume.shared.file(id)?;
        file.check_writable()?;
        volume.admit(&file, place, part.end - place).inspect_err(|_| file.poison())?;
        let new = || Run { file, extent: Extent::at(place), parts: Vec::new() };
        let run = self.runs.entry(id).or_insert_with(new);
        fill(&mut run.extent);
        run.parts.push(part);
        Ok(())
    }

    /// Runs the writes of a job that has several files, or only syncs: in its place among all the others.
    fn write_apart(&mut self, volume: &Volume, at: usize) {
        self.write_runs(volume);
        let member = &mut self.members[at];
        for (index, step) in member.steps.iter().enumerate() {
            let result = if let Step::Sync(file) = step {
                volume.shared.file(*file).and_then(|file| file.check_writable())
            } else {
                volume.run(step).map(|_| ())
            };
            if let Err(failure) = result {
                member.fail(index, failure);
                return;
            }
        }
    }

    fn write_runs(&mut self, volume: &Volume) {
        while let Some((file, _)) = self.runs.first_key_value() {
            let file = *file;
            self.write_run(volume, file);
        }
    }

    /// Writes what is gathered for one file.
    fn write_run(&mut self, volume: &Volume, id: FileId) {
        let Some((pending, parts)) = self.runs.remove(&id).map(|run| run.ready(volume, id)) else { return };
        pending.write(&volume.shared.counters);
        self.written(&pending, &parts);
    }

    /// Fails the first job of a run whose bytes are not in place, and all behind it.
    fn written(&mut self, pending: &Pending, parts: &[Part]) {
        let Some(unwritten) = pending.failed.get() else { return };
        let mut failure = unwritten.failure.clone();
        for part in parts.iter().skip_while(|part| part.end <= unwritten.end) {
            self.members[part.member].fail(part.step, failure);
            failure = pending.file.check_writable().expect_err("a failed write poisons");
        }
    }

    /// Writes what is gathered, and syncs each file once for all jobs whose writes succeeded. A later job of the flush may
    /// have poisoned it; the bytes of these are in place all the same.
    fn write_and_sync(&mut self, volume: &Volume) {
        let written = self.members.iter().filter(|member| member.result.is_ok());
        let wanted: BTreeSet<_> = written.flat_map(Member::syncs).map(|(_, file)| file).collect();
        let (mut ids, mut targets, mut runs) = (Vec::new(), Vec::new(), Vec::new());
        let mut results = BTreeMap::new();
        for id in wanted {
            let target = match self.runs.remove(&id).map(|run| run.ready(volume, id)) {
                Some((pending, parts)) => {
                    let pending = Arc::new(pending);
                    runs.push((pending.clone(), parts));
                    Ok(Target::Written(pending))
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
        self.write_runs(volume);
        let synced = volume.syncers.sync_all(targets, &volume.shared.counters);
        results.extend(ids.into_iter().zip(synced));
        runs.iter().for_each(|(pending, parts)| self.written(pending, parts));
        for member in self.members.iter_mut().filter(|member| member.result.is_ok()) {
            let failed = member.syncs().find_map(|(index, file)| {
                let result = results.get(&file).expect("every file wanted has its result");
                result.as_ref().err().map(|failure| (index, failure.clone()))
            });
            if let Some((index, failure)) = failed {
                member.fail(index, failure);
            }
        }
    }
}
