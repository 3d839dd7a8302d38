//! The units of work that a thread steps through: one job, or one fsync that several jobs wait for.

use super::write::{self, Write};
use super::{Failure, FileSystem};
use crate::disk::{Completion, Dir, DiskJob, Error, FileId, Output, Step};
use crate::format::window::Window;

/// A job and its progress.
#[derive(Clone, Debug)]
pub struct RunningJob {
    job: DiskJob,
    next: usize,
    /// The next step, if it is a write that has been partly made.
    write: Option<Write>,
    result: Result<Output, Error>,
}

impl RunningJob {
    #[must_use]
    pub fn new(job: DiskJob) -> Self {
        Self { job, next: 0, write: None, result: Ok(Output::Done) }
    }

    /// Makes the next call of an unfinished job. A failed write, truncation or fsync poisons the file.
    pub fn step(&mut self, fs: &mut impl FileSystem) {
        let step = &self.job.steps[self.next];
        let result = match *step {
            Step::Write { file, at, .. } | Step::Zero { file, at, .. } => {
                if self.write.is_none() {
                    if let Err(failure) = write::admit(fs, file, at, step) {
                        return self.finish_step(Err(failure));
                    }
                    self.write.insert(Write::new(file, at)).add(step);
                }
                let Some(write) = self.write.take_if(|write| write.step(fs)) else { return };
                write.failure.map_or(Ok(Output::Done), Err)
            }
            Step::Truncate { file, .. } => {
                fs.replace_last_block(file, None);
                fs.check_writable(file).and_then(|()| run_or_poison(fs, file, step))
            }
            Step::Sync(file) => fs.check_writable(file).and_then(|()| run_or_poison(fs, file, step)),
            Step::Allocate { file, .. } => fs.check_writable(file).and_then(|()| fs.run(step)),
            Step::ReadFrames { file, at, len, payload_left } => match fs.run(&Step::Read { file, at, len }) {
                Ok(Output::Data(data)) => Ok(Output::Frames(Window::checksummed(data, payload_left).into())),
                other => other,
            },
            _ => fs.run(step),
        };
        self.finish_step(result);
    }

    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.remaining().is_empty()
    }

    #[must_use]
    pub fn into_completion(self) -> Completion {
        Completion::new(self.job.id, self.result)
    }

    pub(super) fn is_ok(&self) -> bool {
        self.result.is_ok()
    }

    pub(super) fn steps(&self) -> &[Step] {
        &self.job.steps
    }

    pub(super) fn next_index(&self) -> usize {
        self.next
    }

    /// The steps still to run: none after a failure.
    pub(super) fn remaining(&self) -> &[Step] {
        if self.is_ok() { &self.job.steps[self.next..] } else { &[] }
    }

    pub(super) fn finish_step(&mut self, result: Result<Output, Failure>) {
        self.result = result.map_err(|failure| failure.in_step(self.next));
        self.next += 1;
    }

    /// Fails a step whose call was deferred, unless the job has already failed.
    pub(super) fn fail(&mut self, step: usize, failure: Failure) {
        if self.is_ok() {
            self.result = Err(failure.in_step(step));
        }
    }
}

fn run_or_poison(fs: &mut impl FileSystem, file: FileId, step: &Step) -> Result<Output, Failure> {
    fs.run(step).inspect_err(|_| fs.poison(file))
}

/// Something to fsync.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    File(FileId),
    Dir(Dir),
}

impl Target {
    pub(super) fn of(step: &Step) -> Option<Self> {
        match step {
            Step::Sync(file) => Some(Self::File(*file)),
            Step::SyncDir(dir) => Some(Self::Dir(dir.clone())),
            _ => None,
        }
    }
}

/// One fsync, which any thread may run. It includes the file's last write, because a direct write waits for
/// the device too.
#[derive(Clone, Debug)]
pub struct SyncTask {
    target: Target,
    pub(super) write: Option<Write>,
    result: Option<Result<Output, Failure>>,
}

impl SyncTask {
    pub(super) fn new(target: Target, write: Option<Write>) -> Self {
        Self { target, write, result: None }
    }

    /// Makes the next call of an unfinished task. The fsync runs even if the write fails, to cover the bytes
    /// that were written.
    pub fn step(&mut self, fs: &mut impl FileSystem) {
        if let Some(write) = self.write.as_mut().filter(|write| !write.is_finished()) {
            write.step(fs);
            return;
        }
        self.result = Some(match &self.target {
            Target::File(file) => run_or_poison(fs, *file, &Step::Sync(*file)),
            Target::Dir(dir) => fs.run(&Step::SyncDir(dir.clone())),
        });
    }

    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.result.is_some()
    }

    pub(super) fn into_result(self) -> (Target, Result<Output, Failure>) {
        (self.target, self.result.expect("the driver finishes every task"))
    }
}
