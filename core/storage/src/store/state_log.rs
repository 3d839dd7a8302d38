//! The state log: records how far each replica is durable, with one disk job for all replicas.
//!
//! Recovery needs that to tell corruption in a replica's last flush from a torn write. An entry also proves
//! that its replica had records, so it stays until the replica is deleted or the metadata has its seal.
//!
//! - Changes are appended to both files. When those are full, a snapshot starts a new generation in place,
//!   in one file after the other. Neither needs free space, unless the number of entries has grown.
//! - The first write of a process, and the first after a failure, is a snapshot. So nothing is ever appended
//!   behind a torn or failed write.
//! - No request waits for a write. A failure is logged and retried, and the entries stay in memory.

use std::collections::BTreeSet;
use std::time::Duration;

use types::{Instant, SegmentId, limits};

use super::LogEvent;
use super::shared_state::{JobOwner, SharedState};
use crate::disk::{self, FileId, Name, Output, Path, Step};
use crate::format::state_log::{self, Checkpoint, Checkpoints, Contents, FILES, RECORD_BYTES, Record};

/// The files have room for this many snapshots, so that few writes are snapshots.
const SNAPSHOTS_PER_FILE: u64 = 8;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RECORD: u64 = RECORD_BYTES as u64;

#[derive(Debug, Default)]
pub(super) struct StateLog {
    checkpoints: Checkpoints,
    /// Segments whose entry has changed since the last write was submitted.
    changed: BTreeSet<SegmentId>,
    /// When the next write is due, if one is needed.
    due: Option<Instant>,
    files: Option<[FileId; 2]>,
    /// The index of the file that is written first. The other one is complete.
    worse: usize,
    /// Bytes that are allocated in both files.
    file_bytes: u64,
    generation: u64,
    /// Records submitted in this generation; 0 if the next write must start a new one.
    submitted: u64,
    /// Records of this generation that are durable in both files.
    synced: u64,
    is_failing: bool,
    /// The process may exit after any event batch, and handles no completion after that.
    pub(super) is_stopping: bool,
}

/// A write in flight.
#[derive(Debug)]
pub(super) struct StateWrite {
    files: [FileId; 2],
    generation: u64,
    records: u64,
    /// For a snapshot, the first step that changes the second file.
    second_file_step: Option<usize>,
    /// What is certain to be allocated if the write fails.
    file_bytes: u64,
}

pub(super) fn path(file_index: usize) -> Path {
    Path { dir: None, name: Name::new(FILES[file_index]).expect("the names are valid") }
}

impl StateLog {
    /// Continues from what startup has read.
    pub(super) fn resume(&mut self, contents: Contents, files: Option<[FileId; 2]>, file_bytes: u64) {
        let Contents { checkpoints, generation, worse, health: _ } = contents;
        let is_stopping = self.is_stopping;
        *self = Self { checkpoints, files, worse, file_bytes, generation, is_stopping, ..Self::default() };
    }

    pub(super) fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    pub(super) fn is_failing(&self) -> bool {
        self.is_failing
    }

    pub(super) fn record(&mut self, now: Instant, segment: SegmentId, checkpoint: Checkpoint) {
        if self.checkpoints.insert(segment, checkpoint) != Some(checkpoint) {
            self.on_changed(now, segment);
        }
    }

    pub(super) fn forget(&mut self, now: Instant, segment: SegmentId) {
        if self.checkpoints.remove(&segment).is_some() {
            self.on_changed(now, segment);
        }
    }

    fn on_changed(&mut self, now: Instant, segment: SegmentId) {
        self.changed.insert(segment);
        self.due.get_or_insert(now.plus(Duration::from_millis(limits::STATE_LOG_DELAY_MS)));
    }

    fn append_steps(&mut self, files: [FileId; 2], steps: &mut Vec<Step>) {
        let changes = self.changed.iter().map(|segment| match self.checkpoints.get(segment) {
            Some(checkpoint) => Record::Checkpoint(*segment, *checkpoint),
            None => Record::Forget(*segment),
        });
        let records = std::iter::once(Record::Mark { synced: self.synced }).chain(changes);
        steps.extend(self.write_steps(files, records));
        steps.extend(files.map(Step::Sync));
        self.submitted += 1 + self.changed.len() as u64;
    }

    fn write_steps(&self, files: [FileId; 2], records: impl IntoIterator<Item = Record>) -> [Step; 2] {
        let bytes = state_log::encode(self.generation, self.submitted, records);
        files.map(|file| Step::Write { file, at: self.submitted * RECORD, data: vec![bytes.clone()] })
    }

    /// Returns the index of the first step that changes the second file.
    fn snapshot_steps(&mut self, files: [FileId; 2], bytes_min: u64, steps: &mut Vec<Step>) -> usize {
        self.generation = self.generation.saturating_add(1);
        (self.submitted, self.synced) = (1 + self.checkpoints.len() as u64, 0);
        let (allocated, needed) = (self.file_bytes, (self.submitted + 1) * RECORD);
        // The volume may be full, so a retry asks for no spare room.
        let len = if self.is_failing || self.is_stopping {
            allocated.max(needed)
        } else {
            (needed * SNAPSHOTS_PER_FILE).max(bytes_min)
        };
        self.file_bytes = len;
        let bytes = state_log::snapshot(self.generation, len, &self.checkpoints);
        let mut start = 0;
        for file in files {
            start = steps.len();
            let at = allocated.max(bytes.len() as u64);
            steps.push(Step::Write { file, at: 0, data: vec![bytes.clone()] });
            steps.extend((at < len).then(|| Step::Zero { file, at, len: len - at }));
            steps.extend([Step::Truncate { file, len }, Step::Sync(file)]);
        }
        start
    }
}

impl SharedState {
    /// Call this right after submitting a flush, whose fsyncs then run in parallel with the state log's, or
    /// while no flush is in flight.
    pub(super) fn write_state_if_due(&mut self) {
        let log = &self.state_log;
        if log.due.is_some_and(|due| due <= self.now || (log.is_stopping && !log.changed.is_empty())) {
            self.write_state();
        }
    }

    /// Orders the segment's last change before the file-system metadata jobs that are submitted from now on.
    pub(super) fn write_state_of(&mut self, segment: SegmentId) {
        if self.state_log.changed.contains(&segment) {
            self.write_state();
        }
    }

    /// Submits all changes, and those of every further event batch as it ends.
    pub(super) fn write_state_for_shutdown(&mut self) {
        self.state_log.is_stopping = true;
        if self.state_log.due.is_some() || self.state_log.submitted > 0 {
            self.write_state();
        }
    }

    pub(super) fn write_state(&mut self) {
        let mut steps = Vec::new();
        let files = self.state_log.files.unwrap_or_else(|| self.open_state_files(&mut steps));
        let log = &mut self.state_log;
        let (ordered, allocated) = ([files[log.worse], files[1 - log.worse]], log.file_bytes);
        let mut second_file_step = None;
        // There is a mark before the changes, and room for one after them.
        if log.submitted > 0 && (log.submitted + log.changed.len() as u64 + 2) * RECORD <= allocated {
            log.append_steps(ordered, &mut steps);
        } else {
            second_file_step = Some(log.snapshot_steps(ordered, self.config.state_log_bytes_min, &mut steps));
        }
        if second_file_step.is_some() || log.is_stopping {
            // Damage to these records is then reported even if no write follows. One that does replaces this.
            steps.extend(log.write_steps(ordered, [Record::Mark { synced: log.submitted }]));
        }
        (log.changed, log.due) = (BTreeSet::new(), None);
        let (generation, records, file_bytes) =
            (log.generation, log.submitted, allocated.min(log.file_bytes));
        let write = StateWrite { files, generation, records, second_file_step, file_bytes };
        self.submit(JobOwner::StateLog(write), steps);
    }

    fn open_state_files(&mut self, steps: &mut Vec<Step>) -> [FileId; 2] {
        let files = [0, 1].map(|file_index| {
            let (created, file) = (self.new_file(), self.new_file());
            let create = Step::Create { file: created, path: path(file_index) };
            self.submit(JobOwner::BestEffort, vec![create, Step::Close(created)]);
            steps.push(Step::Open { file, path: path(file_index) });
            file
        });
        steps.push(Step::SyncDir(None));
        *self.state_log.files.insert(files)
    }

    pub(super) fn on_state_written(&mut self, write: &StateWrite, result: Result<Output, disk::Error>) {
        let log = &mut self.state_log;
        // An earlier write on these handles has failed, and its retry covers this one.
        if log.files != Some(write.files) {
            return;
        }
        let was_failing = std::mem::replace(&mut log.is_failing, result.is_err());
        let Err(error) = result else {
            if write.generation == log.generation {
                log.synced = write.records;
            }
            return;
        };
        if write.second_file_step.is_some_and(|step| step <= error.step) {
            log.worse = 1 - log.worse;
        }
        (log.files, log.submitted, log.file_bytes) = (None, 0, write.file_bytes);
        log.due = Some(self.now.plus(RETRY_AFTER));
        self.submit(JobOwner::BestEffort, write.files.map(Step::Close).into());
        if was_failing {
            return;
        }
        self.log_event(LogEvent::StateLogFailed { detail: error.to_string() });
        // This succeeds if a file was removed, or if only the spare room did not fit.
        self.write_state();
    }
}
