//! The state log: records creations, fences, seals and checkpoints, with one disk job for all replicas.
//!
//! A checkpoint lets recovery tell corruption in a replica's last flush from a torn write, and no request
//! waits for it. The other changes are acknowledged once both files have them. An entry also proves that its
//! replica existed, so it stays until the replica is deleted, or `copy.meta` and the metadata have its seal.
//!
//! - Changes are appended to both files. When those are full, a snapshot starts a new generation in place,
//!   in one file after the other. Neither needs free space, unless the number of entries has grown.
//! - The first write of a process, and the first after a failure, is a snapshot. So nothing is ever appended
//!   behind a torn or failed write.
//! - A failure is logged and retried, and the entries stay in memory. Meanwhile replicas use `copy.meta`, and a
//!   creation succeeds only if its own retry does.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{Instant, SegmentId, limits};

use super::LogEvent;
use super::shared_state::{JobOwner, SharedState};
use crate::disk::{self, FileId, Name, Output, Path, Step};
use crate::format::state_log::{self, Contents, Entries, Entry, FILES, MetaFile, RECORD_BYTES, Record};

/// The files have room for this many snapshots, so that few writes are snapshots.
const SNAPSHOTS_PER_FILE: u64 = 6;
/// Appends wait while a snapshot and its free records are written. So there are at most this many free records,
/// or as many as entries.
const FREE_RECORDS_MAX: u64 = 32 * 1024;
/// Generations advance by a random step below this. A file that startup could not read may hold a later one,
/// and two snapshots with the same number could add up to a complete but wrong one.
const GENERATION_STEP_MAX: u64 = 1 << 24;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RECORD: u64 = RECORD_BYTES as u64;

#[derive(Debug, Default)]
pub(super) struct StateLog {
    entries: Entries,
    /// Segments whose entry has changed since the last write was submitted.
    changed: SortedSet<SegmentId>,
    /// Replicas whose task waits for the next write.
    waiters: Vec<SegmentId>,
    /// The last generation in which each forgotten entry appears, until the files no longer hold that.
    forgotten: SortedMap<SegmentId, u64>,
    /// When the next write is due, if one is needed.
    due: Option<Instant>,
    files: Option<[FileId; 2]>,
    /// The index of the file that is written first. The other one is complete.
    worse: usize,
    /// Records that both files have room for.
    capacity: u64,
    generation: u64,
    /// Records submitted in this generation; 0 if the next write must start a new one.
    submitted: u64,
    in_flight: usize,
    is_failing: bool,
    /// The entries lack no fence. Until then, a write would erase the evidence that the log was damaged.
    pub(super) is_complete: bool,
    /// The process may exit after any event batch, and handles no completion after that.
    is_stopping: bool,
}

/// A write in flight.
#[derive(Debug)]
pub(super) struct StateWrite {
    files: [FileId; 2],
    generation: u64,
    waiters: Vec<SegmentId>,
    /// For a snapshot, the first step that changes the second file.
    second_file_step: Option<usize>,
    /// The capacity that is certain if the write fails.
    capacity: u64,
}

pub(super) fn path(file_index: usize) -> Path {
    Path { dir: None, name: Name::new(FILES[file_index]).expect("the names are valid") }
}

impl StateLog {
    /// Continues from what startup has read.
    pub(super) fn resume(&mut self, contents: Contents, files: Option<[FileId; 2]>, file_bytes: u64) {
        (self.entries, self.generation, self.worse) = (contents.entries, contents.generation, contents.worse);
        (self.files, self.capacity) = (files, file_bytes / RECORD);
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(super) fn get(&self, segment: SegmentId) -> Option<Entry> {
        self.entries.get(&segment).copied()
    }

    pub(super) fn meta_file(&self, segment: SegmentId) -> MetaFile {
        self.entries.get(&segment).map_or(MetaFile::Current, |entry| entry.meta_file)
    }

    /// Whether the files may hold an entry for the segment, if only one that damage could bring back.
    pub(super) fn may_mention(&self, segment: SegmentId) -> bool {
        self.is_failing || self.entries.contains_key(&segment) || self.forgotten.contains_key(&segment)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Queues the entry for a later write.
    pub(super) fn record(&mut self, now: Instant, entry: Entry) {
        if self.entries.insert(entry.meta.segment, entry) != Some(entry) {
            self.on_changed(now, entry.meta.segment);
        }
    }

    /// Writes the entry with the next group commit, whose result goes to the replica's task.
    pub(super) fn commit(&mut self, entry: Entry) {
        self.entries.insert(entry.meta.segment, entry);
        self.changed.insert(entry.meta.segment);
        self.waiters.push(entry.meta.segment);
    }

    pub(super) fn forget(&mut self, now: Instant, segment: SegmentId) {
        if self.entries.remove(&segment).is_some() {
            self.forgotten.insert(segment, self.generation);
            self.on_changed(now, segment);
        }
    }

    fn on_changed(&mut self, now: Instant, segment: SegmentId) {
        self.changed.insert(segment);
        self.due.get_or_insert(now.plus(Duration::from_millis(limits::STATE_LOG_DELAY_MS)));
    }

    fn append_steps(&mut self, files: [FileId; 2], steps: &mut Vec<Step>) {
        let records = self.changed.iter().map(|id| self.get(*id).map_or(Record::Forget(*id), Record::Entry));
        let bytes = state_log::encode(self.generation, self.submitted, records);
        steps.extend(files.map(|file| Step::Write {
            file,
            at: self.submitted * RECORD,
            data: vec![bytes.clone()],
        }));
        steps.extend(files.map(Step::Sync));
        self.submitted += self.changed.len() as u64;
    }

    /// Returns the index of the first step that changes the second file.
    fn snapshot_steps(&mut self, files: [FileId; 2], bytes_min: u64, steps: &mut Vec<Step>) -> usize {
        self.submitted = 1 + self.entries.len() as u64;
        // The volume may be full, so a retry asks for no spare room.
        self.capacity = if self.is_failing || self.is_stopping {
            self.capacity.max(self.submitted)
        } else {
            let limit = self.submitted + self.submitted.max(FREE_RECORDS_MAX);
            (self.submitted * SNAPSHOTS_PER_FILE).min(limit).max(bytes_min / RECORD)
        };
        // If a write in flight fails in the second file, this step keeps the job away from the first.
        steps.extend((self.in_flight > 0).then_some(Step::Sync(files[1])));
        let bytes = state_log::snapshot(self.generation, &self.entries, self.capacity - self.submitted);
        let mut start = 0;
        for file in files {
            start = steps.len();
            steps.push(Step::Write { file, at: 0, data: vec![bytes.clone()] });
            steps.extend([Step::Truncate { file, len: bytes.len() as u64 }, Step::Sync(file)]);
        }
        start
    }
}

impl SharedState {
    /// Whether a creation, fence or seal may be acknowledged before `copy.meta` has it.
    pub(super) fn may_defer_meta(&self) -> bool {
        !self.state_log.is_failing
    }

    /// Starts a write that requests wait for, unless one is in flight: they then share the next. Checkpoints
    /// alone are written only if that `delays_no_flush`, because one has just been submitted or none is running.
    pub(super) fn write_state_if_due(&mut self, delays_no_flush: bool) {
        let log = &self.state_log;
        let is_due =
            !log.waiters.is_empty() || (delays_no_flush && log.due.is_some_and(|due| due <= self.now));
        if (is_due && log.is_idle()) || (log.is_stopping && !log.changed.is_empty()) {
            self.write_state();
        }
    }

    /// Orders the segment's last change before the file-system metadata jobs that are submitted from now on.
    pub(super) fn write_state_of(&mut self, segment: SegmentId) {
        if self.state_log.changed.contains(&segment) {
            self.write_state();
        }
    }

    /// Repeats the entry of a replica that another program has removed. If the state log went with it, only a write
    /// finds out and recreates the files. Otherwise a restart would seal the segment as one that never existed.
    pub(super) fn write_state_again(&mut self, segment: SegmentId) {
        self.state_log.changed.insert(segment);
        self.write_state();
    }

    /// Submits all changes, and those of every further event batch as it ends.
    pub(super) fn write_state_for_shutdown(&mut self) {
        self.state_log.is_stopping = true;
        if self.state_log.due.is_some() {
            self.write_state();
        }
    }

    pub(super) fn write_state(&mut self) {
        if !self.state_log.is_complete {
            return;
        }
        let mut steps = Vec::new();
        let salt = self.new_salt();
        let files = self.state_log.files.unwrap_or_else(|| self.open_state_files(&mut steps));
        let log = &mut self.state_log;
        let ordered = [files[log.worse], files[1 - log.worse]];
        let capacity = log.capacity;
        let mut second_file_step = None;
        if log.submitted > 0 && log.submitted + log.changed.len() as u64 <= capacity {
            log.append_steps(ordered, &mut steps);
        } else {
            log.generation = log.generation.saturating_add(1 + salt % GENERATION_STEP_MAX);
            second_file_step = Some(log.snapshot_steps(ordered, self.config.state_log_bytes_min, &mut steps));
        }
        (log.changed, log.due) = (SortedSet::new(), None);
        log.in_flight += 1;
        let waiters = std::mem::take(&mut log.waiters);
        let capacity = capacity.min(log.capacity);
        let write = StateWrite { files, generation: log.generation, waiters, second_file_step, capacity };
        self.submit(JobOwner::StateLog(write), steps);
    }

    fn open_state_files(&mut self, steps: &mut Vec<Step>) -> [FileId; 2] {
        let files = [0, 1].map(|file_index| {
            let created = self.new_file();
            let file = self.new_file();
            let create = Step::Create { file: created, path: path(file_index) };
            self.submit(JobOwner::BestEffort, vec![create, Step::Close(created)]);
            steps.push(Step::Open { file, path: path(file_index) });
            file
        });
        steps.push(Step::SyncDir(None));
        *self.state_log.files.insert(files)
    }

    /// Returns the replicas for which `result` is final.
    pub(super) fn on_state_written(
        &mut self,
        write: StateWrite,
        result: &Result<Output, disk::Error>,
    ) -> Vec<SegmentId> {
        let log = &mut self.state_log;
        log.in_flight -= 1;
        // An earlier write on these handles has failed, so this one proves nothing.
        if log.files != Some(write.files) {
            log.changed.extend(&write.waiters);
            log.waiters.extend(write.waiters);
            return Vec::new();
        }
        let was_failing = std::mem::replace(&mut log.is_failing, result.is_err());
        let Err(error) = result else {
            if write.second_file_step.is_some() {
                log.forgotten.retain(|_, generation| *generation >= write.generation);
            }
            return write.waiters;
        };
        if write.second_file_step.is_some_and(|step| step <= error.step) {
            log.worse = 1 - log.worse;
        }
        (log.files, log.submitted, log.capacity) = (None, 0, write.capacity);
        // The log counts as failing until a snapshot has replaced those entries.
        log.forgotten.clear();
        log.due = Some(self.now.plus(RETRY_AFTER));
        self.submit(JobOwner::BestEffort, write.files.map(Step::Close).into());
        if was_failing {
            return write.waiters;
        }
        self.log_event(LogEvent::StateLogFailed { detail: error.to_string() });
        // This succeeds if a file was removed, or if only the spare room did not fit.
        self.state_log.waiters.extend(write.waiters);
        self.write_state();
        Vec::new()
    }
}
