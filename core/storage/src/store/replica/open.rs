//! Opens a replica: recovers an unsealed log, or loads the index of a sealed one.

use bytes::Bytes;
use types::WallTime;

use super::log::{FrameBoundary, Log};
use super::{Replica, Task, reason_of};
use crate::disk::{self, ErrorKind, FileId, Output, Step};
use crate::format::index as index_file;
use crate::recovery::{Recovery, RecoveryStep};
use crate::segment::index::SparseIndex;
use crate::segment::layout;
use crate::segment::scan::{Scan, Stop};
use crate::store::replay::ReplaysByNonce;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Damage, DamageClass, Error, LogEvent, Reply, RequestId};

/// Opens a replica for the request at the head of its queue.
#[derive(Debug)]
pub(super) struct OpenTask {
    context: OpenContext,
    stage: Stage,
}

/// The request that triggered the open, and the handle for the log file.
#[derive(Clone, Copy, Debug)]
struct OpenContext {
    /// `None` for journal replay at startup.
    request: Option<RequestId>,
    file: FileId,
}

#[derive(Debug)]
enum Stage {
    /// The log file is being opened, to find its end.
    Log,
    /// The log file, whose end is known, is being opened again.
    Reopen,
    /// The log file never became durable and is being recreated empty.
    Recreate,
    /// An unsealed log is being recovered.
    Recover(Box<Recovery>),
    /// The end of a torn tail is being written to `copy.meta`.
    RecordTorn(Box<Recovery>),
    /// It is being written to the state log instead, which needs no free space.
    CommitTorn(Box<Recovery>),
    /// The index file of a sealed replica is being opened, then read.
    IndexOpen(FileId),
    IndexRead(FileId),
    /// The index is being rebuilt from the log.
    Rebuild(Box<Scan>, SparseIndex),
}

impl Replica {
    pub(in crate::store) fn start_open(&mut self, shared: &mut SharedState, request: Option<RequestId>) {
        let file = shared.new_file();
        let path = layout::log(self.meta.segment, self.meta.base);
        let stage = if self.log.is_some() { Stage::Reopen } else { Stage::Log };
        shared.opening += 1;
        let mut steps = vec![Step::Open { file, path }];
        if self.needs_dir_sync {
            steps.insert(0, Step::SyncDir(Some(layout::dir(self.meta.segment))));
        }
        self.submit_open_step(shared, OpenContext { request, file }, stage, steps);
    }

    /// Stores this replica's journaled frames for the next open to replay. Returns `false` if there are none.
    pub(in crate::store) fn set_replay(&mut self, replays: &ReplaysByNonce) -> bool {
        let is_writable = !self.is_meta_unavailable() && self.meta.sealed_at.is_none() && !self.meta.deleting;
        self.replay = replays.get(&self.meta.nonce).filter(|_| is_writable).cloned().map(Box::new);
        self.replay.is_some()
    }

    /// Opens the replica in order to replay its journaled frames.
    pub(in crate::store) fn start_replay(&mut self, shared: &mut SharedState) {
        self.start_open(shared, None);
    }

    /// Whether a loss in journal generations up to `sequence` may have affected this replica.
    pub(in crate::store) fn may_have_lost_frames(&self, sequence: u64) -> bool {
        !self.is_meta_unavailable()
            && self.meta.first_journal_sequence <= sequence
            && self.meta.sealed_at.is_none()
            && !self.meta.deleting
            && !self.meta.end_unknown
    }

    /// Quarantines the replica because the journal may have lost some of its frames.
    pub(in crate::store) fn quarantine_for_journal_loss(&mut self, shared: &mut SharedState) {
        self.meta.end_unknown = true;
        self.count_damage(shared, DamageClass::Truncated);
        self.quarantine(shared, "the journal is damaged".to_owned());
    }

    fn submit_open_step(
        &mut self,
        shared: &mut SharedState,
        context: OpenContext,
        stage: Stage,
        steps: Vec<Step>,
    ) {
        self.task = Some(Box::new(Task::Open(OpenTask { context, stage })));
        shared.submit(JobOwner::Task(self.meta.segment), steps);
    }

    pub(super) fn on_open_step(
        &mut self,
        shared: &mut SharedState,
        task: OpenTask,
        result: Result<Output, disk::Error>,
    ) {
        let OpenTask { context, stage } = task;
        match (stage, result) {
            (Stage::Log, Ok(output)) => {
                self.needs_dir_sync = false;
                self.on_log_opened(shared, context, length(&output));
            }
            (Stage::Log, Err(error)) if error.kind == ErrorKind::NotFound => {
                self.on_log_missing(shared, context)
            }
            (Stage::Recreate, Ok(_)) => {
                self.needs_dir_sync = false;
                self.on_log_opened(shared, context, 0);
            }
            (Stage::Reopen, Ok(_)) => {
                if let Some(log) = &mut self.log {
                    log.set_file(shared, self.meta.segment, context.file);
                }
                // Flush anything that was buffered while the file was being opened.
                shared.request_flush(self.meta.segment);
            }
            (Stage::Recover(mut recovery), Ok(output)) => {
                if let Output::Data(data) = output {
                    recovery.on_read(data);
                }
                self.recover(shared, context, recovery);
            }
            (Stage::RecordTorn(recovery) | Stage::CommitTorn(recovery), Ok(_)) => {
                self.recover(shared, context, recovery);
            }
            (Stage::RecordTorn(recovery), Err(error)) => {
                self.meta_tmp_absent = false;
                // A lost state log is repaired only after the journal's replay, which waits for this open.
                if !shared.state_log.is_complete {
                    return self.on_open_failed(shared, context, error);
                }
                self.commit_torn_end(shared, context, recovery);
            }
            // The torn tail stays in the log or the journal, where the next attempt finds it.
            (Stage::CommitTorn(_), Err(error)) => self.on_open_failed(shared, context, error),
            (Stage::IndexOpen(index), Ok(output)) => {
                // Bound the read: a file larger than the largest possible index is invalid anyway.
                let len =
                    usize::try_from(length(&output)).unwrap_or(usize::MAX).min(self.index_len_max() + 1);
                self.submit_open_step(
                    shared,
                    context,
                    Stage::IndexRead(index),
                    vec![Step::Read { file: index, at: 0, len }],
                );
            }
            (Stage::IndexOpen(_), Err(_)) => self.rebuild_index(shared, context),
            (Stage::IndexRead(index), result) => {
                shared.submit(JobOwner::BestEffort, vec![Step::Close(index)]);
                let seed = self.meta.identity().seed;
                match result.map(|output| index_file::decode(seed, data(output))) {
                    Ok(Ok(entries)) => {
                        self.finish_sealed_open(shared, context, SparseIndex::from_entries(entries))
                    }
                    Ok(Err(_)) | Err(_) => self.rebuild_index(shared, context),
                }
            }
            (Stage::Rebuild(scan, index), Ok(output)) => {
                self.rebuild(shared, context, scan, index, Some(data(output)))
            }
            (
                Stage::Log | Stage::Reopen | Stage::Recreate | Stage::Recover(_) | Stage::Rebuild(..),
                Err(error),
            ) => {
                self.on_open_failed(shared, context, error);
            }
        }
    }

    /// Fails the request that triggered the open. The next request retries.
    fn on_open_failed(&mut self, shared: &mut SharedState, context: OpenContext, error: disk::Error) {
        shared.submit(JobOwner::BestEffort, vec![Step::Close(context.file)]);
        let segment = self.meta.segment;
        let reason = reason_of(&error);
        shared.log_event(LogEvent::OpenFailed { segment, reason, detail: error.to_string() });
        // A flush may have been deferred during the open. It now opens the file itself, or fails.
        shared.request_flush(segment);
        let Some(request) = context.request else { return };
        if let Some(at) = self.queue.iter().position(|(id, _)| *id == request) {
            self.queue.remove(at);
            shared.reply(request, Reply::Failed(Error::Storage(error)));
        }
    }

    /// Recreates a missing log file if its creation was interrupted. Otherwise quarantines the replica.
    fn on_log_missing(&mut self, shared: &mut SharedState, context: OpenContext) {
        let segment = self.meta.segment;
        let path = layout::log(segment, self.meta.base);
        // The entry is written after the log, which may have acknowledged records before its first checkpoint.
        let existed = self.meta.durable_position > 0
            || self.logged.as_ref().is_some_and(|logged| logged.nonce == self.meta.nonce);
        if !existed && self.meta.sealed_at.is_none() && self.meta.quarantined.is_none() {
            let create = Step::Create { file: context.file, path };
            self.needs_dir_sync = true;
            return self.submit_open_step(
                shared,
                context,
                Stage::Recreate,
                vec![create, Step::SyncDir(Some(layout::dir(segment)))],
            );
        }
        self.meta.end_unknown = self.meta.sealed_at.is_none();
        self.quarantine_damaged(
            shared,
            Damage { position: 0, offset: self.meta.base, class: DamageClass::Truncated, resume_at: None },
        );
        let boundary = FrameBoundary { end: self.meta.base, position: 0 };
        let mut log = Log::new(path, boundary, SparseIndex::default(), 0, WallTime::default());
        // Reads on this handle fail with `NotOpen`. There is no intact data to read.
        log.set_file(shared, segment, context.file);
        self.log = Some(Box::new(log));
    }

    fn on_log_opened(&mut self, shared: &mut SharedState, context: OpenContext, file_len: u64) {
        let file = context.file;
        if self.meta.sealed_at.is_none() {
            let replay = self.replay.as_deref().cloned().unwrap_or_default();
            let recovery = Recovery::new(self.meta, self.last_checkpoint(), file, file_len, replay);
            return self.recover(shared, context, Box::new(recovery));
        }
        if file_len > self.meta.durable_position && self.meta.quarantined.is_none() {
            // Bytes past a recorded seal are either unacknowledged or preallocated.
            let trim = Step::Truncate { file, len: self.meta.durable_position };
            shared.submit(JobOwner::BestEffort, vec![trim, Step::Sync(file)]);
        }
        let index = shared.new_file();
        let path = layout::index(self.meta.segment, self.meta.base);
        self.submit_open_step(
            shared,
            context,
            Stage::IndexOpen(index),
            vec![Step::Open { file: index, path }],
        );
    }

    fn recover(&mut self, shared: &mut SharedState, context: OpenContext, mut recovery: Box<Recovery>) {
        let steps = match recovery.advance() {
            RecoveryStep::Read(at, len) => vec![Step::Read { file: context.file, at, len }],
            RecoveryStep::Run(steps) => steps,
            RecoveryStep::RecordTorn(position, end) => {
                let segment = self.meta.segment;
                shared.log_event(LogEvent::TornTail { segment, position, bytes: end - position });
                self.meta.torn_end = self.meta.torn_end.max(end);
                let stage = Stage::RecordTorn(recovery);
                self.task = Some(Box::new(Task::Open(OpenTask { context, stage })));
                return self.replace_meta(shared, JobOwner::Task(segment));
            }
            RecoveryStep::Done => return self.on_recovered(shared, context, *recovery),
        };
        self.submit_open_step(shared, context, Stage::Recover(recovery), steps);
    }

    fn commit_torn_end(&mut self, shared: &mut SharedState, context: OpenContext, recovery: Box<Recovery>) {
        self.task = Some(Box::new(Task::Open(OpenTask { context, stage: Stage::CommitTorn(recovery) })));
        shared.state_log.commit(self.checkpoint_entry(shared));
    }

    fn on_recovered(&mut self, shared: &mut SharedState, context: OpenContext, recovery: Recovery) {
        let segment = self.meta.segment;
        let file_len = recovery.file_len();
        let result = recovery.into_result();
        // Keep the journaled frames until now, because a failed recovery is retried.
        self.replay = None;
        let boundary = FrameBoundary { end: result.end, position: result.position };
        let path = layout::log(segment, self.meta.base);
        let mut log = Log::new(path, boundary, result.index, file_len, result.last_time);
        log.set_file(shared, segment, context.file);
        log.tail_unsynced = self.meta.quarantined.is_some();
        self.log = Some(Box::new(log));
        if let Some(damage) = result.damage {
            let is_news = result.end_unknown && !std::mem::replace(&mut self.meta.end_unknown, true);
            if is_news && self.meta.quarantined.is_some() {
                self.quarantine(shared, "the end of the log is lost".to_owned());
            }
            return self.quarantine_damaged(shared, damage);
        }
        self.record_checkpoint(shared);
        shared.needs_checkpoint.insert(segment, shared.now);
    }

    /// Largest possible index file for a log of this size.
    fn index_len_max(&self) -> usize {
        let entries = self.meta.durable_position / types::limits::INDEX_INTERVAL_BYTES + 2;
        index_file::encoded_len(usize::try_from(entries).unwrap_or(usize::MAX / 64))
    }

    fn rebuild_index(&mut self, shared: &mut SharedState, context: OpenContext) {
        shared.log_event(LogEvent::IndexRebuilt { segment: self.meta.segment });
        let scan = Scan::new(self.meta.identity(), 0, self.meta.base, self.meta.durable_position);
        self.rebuild(shared, context, Box::new(scan), SparseIndex::default(), None);
    }

    fn rebuild(
        &mut self,
        shared: &mut SharedState,
        context: OpenContext,
        mut scan: Box<Scan>,
        mut index: SparseIndex,
        data: Option<Bytes>,
    ) {
        if let Some(data) = data {
            scan.feed(data, &mut |frame| {
                index.add_frame(frame.entry());
                true
            });
        }
        if let Some(Stop::Bad(damage)) = scan.stop() {
            self.quarantine_damaged(shared, damage);
            scan.skip_damage();
        }
        if let Some((at, len)) = scan.next_read() {
            let read = Step::Read { file: context.file, at, len };
            return self.submit_open_step(shared, context, Stage::Rebuild(scan, index), vec![read]);
        }
        if self.damage.is_none() {
            self.write_index(shared, &index);
        }
        self.finish_sealed_open(shared, context, index);
    }

    fn finish_sealed_open(&mut self, shared: &mut SharedState, context: OpenContext, index: SparseIndex) {
        let boundary = FrameBoundary { end: self.meta.durable_end, position: self.meta.durable_position };
        let path = layout::log(self.meta.segment, self.meta.base);
        let mut log = Log::new(path, boundary, index, boundary.position, WallTime::default());
        log.set_file(shared, self.meta.segment, context.file);
        self.log = Some(Box::new(log));
    }

    /// Writes a sealed replica's index file. The index is only a hint, so the write is best effort and not
    /// fsynced.
    pub(super) fn write_index(&self, shared: &mut SharedState, index: &SparseIndex) {
        let path = layout::index(self.meta.segment, self.meta.base);
        let file = shared.new_file();
        let data = vec![index_file::encode(self.meta.identity().seed, index.entries())];
        shared.submit(JobOwner::BestEffort, vec![Step::Remove(path.clone())]);
        shared.submit(
            JobOwner::BestEffort,
            vec![Step::Create { file, path }, Step::Write { file, at: 0, data }],
        );
        shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
    }
}

fn length(output: &Output) -> u64 {
    match output {
        Output::Length(len) => *len,
        Output::Done | Output::Data(_) | Output::Frames(_) | Output::Entries(_) => 0,
    }
}

fn data(output: Output) -> Bytes {
    match output {
        Output::Data(data) => data,
        Output::Done | Output::Length(_) | Output::Frames(_) | Output::Entries(_) => Bytes::new(),
    }
}
