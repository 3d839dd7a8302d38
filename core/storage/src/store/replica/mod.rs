//! One segment replica: its state, its current task and its request queue.
//!
//! ```text
//! (none) ── Create ─────────────────▶ open: Append, Read, SeekTime and Verify run concurrently
//! closed ── first use ──────────────▶ open (after startup, or after its file was closed)
//! open   ── Fence ──────────────────▶ open, rejecting lower epochs
//! open   ── a write fails ──────────▶ stopped: no appends until restart or, after ENOSPC, the next fence
//! open   ── Seal ───────────────────▶ sealed: read-only
//! any    ── corruption, Quarantine ─▶ quarantined: kept, and readable around the corruption
//! any    ── Delete ─────────────────▶ (none)
//! ```
//!
//! Requests take effect in arrival order. A *task* (open, fence, seal, ...) has exclusive access to the
//! replica: it starts once all in-flight appends and reads have completed, and later requests queue behind
//! it. Appends are pipelined, and each is acknowledged when its own write and fsync complete.

mod append;
mod create;
mod log;
mod meta_retry;
mod open;
mod patch;
mod persist;
mod read;
mod recheck;
mod remove;
mod status;
mod transitions;

use std::collections::VecDeque;

pub(super) use self::append::is_contiguous;
use self::create::CreateTask;
pub(super) use self::log::FrameBoundary;
use self::log::Log;
pub(super) use self::meta_retry::META_DAMAGED;
use self::meta_retry::MetaState;
pub(super) use self::meta_retry::read_meta;
use self::open::OpenTask;
use self::persist::PersistTask;
pub(super) use self::read::ReadOp;
pub(super) use self::recheck::Recheck;
use self::remove::DeleteTask;
use self::transitions::{FenceTask, QuarantineTask, RebuiltTask, SealTask};
use super::replay::JournalReplay;
use super::shared_state::{JobOwner, SharedState};
use super::startup::StartupJob;
use super::tail_cache::Change;
use super::{Damage, Error, FailReason, LogEvent, Reply, Request, RequestId};
use crate::disk::{self, ErrorKind, FileId, Output, Step};
use crate::format::batch::Nonce;
use crate::format::meta::Meta;
use crate::format::state_log::Checkpoint;
use crate::segment::layout;

/// One segment replica. Its log, task and queue are allocated on demand, which keeps idle replicas small.
#[derive(Debug)]
pub(super) struct Replica {
    meta: Meta,
    meta_state: MetaState,
    /// The entry that the state log had for the segment at startup.
    logged: Option<Box<Checkpoint>>,
    /// The first damage found in the log.
    damage: Option<Damage>,
    /// Whether the store's totals include this replica's corruption. A clean verification resets it.
    is_damage_counted: bool,
    /// The open log.
    log: Option<Box<Log>>,
    /// The exclusive task in progress.
    task: Option<Box<Task>>,
    queue: VecDeque<(RequestId, Request)>,
    reads: u32,
    /// Journaled frames found at startup. The next open replays them into the log.
    replay: Option<Box<JournalReplay>>,
    /// `copy.meta.tmp` is known not to exist.
    meta_tmp_absent: bool,
    /// The log file was recreated and its directory entry may not be durable.
    needs_dir_sync: bool,
    /// The replica is queued until the open file limit lets it open or create its log.
    awaiting_descriptor: bool,
    /// The state log may hold a seal that has failed, which would drop any further append.
    may_be_sealed: bool,
    deleted: bool,
}

/// An operation with exclusive access to a replica.
#[derive(Debug)]
enum Task {
    Create(CreateTask),
    /// Retrying a `copy.meta` read that failed at startup.
    ReadMeta(FileId),
    Open(OpenTask),
    Fence(FenceTask),
    /// Truncating the partial write that `ENOSPC` left in the log.
    TruncateTail,
    Seal(SealTask),
    Persist(PersistTask),
    Rebuilt(RebuiltTask),
    Quarantine(QuarantineTask),
    Patch(RequestId),
    Delete(DeleteTask),
}

impl Task {
    /// Whether the task opens or creates the log file.
    fn opens_file(&self) -> bool {
        matches!(self, Self::Create(_) | Self::Open(_))
    }
}

/// Whether a request could be started.
enum BeginOutcome {
    Started,
    /// The request must wait at the head of the queue.
    Blocked(RequestId, Request),
}

impl Replica {
    /// A replica found at startup or about to be created.
    pub(super) fn new(meta: Meta) -> Self {
        Self {
            meta,
            meta_state: MetaState::Loaded,
            logged: None,
            damage: None,
            is_damage_counted: false,
            log: None,
            task: None,
            queue: VecDeque::new(),
            reads: 0,
            replay: None,
            meta_tmp_absent: false,
            needs_dir_sync: false,
            awaiting_descriptor: false,
            may_be_sealed: false,
            deleted: false,
        }
    }

    /// Whether the replica was deleted or its creation failed.
    pub(super) fn is_deleted(&self) -> bool {
        self.deleted && self.task.is_none()
    }

    /// Returns the requests still queued on a deleted replica.
    pub(super) fn into_queue(self) -> VecDeque<(RequestId, Request)> {
        self.queue
    }

    /// Whether no exclusive task is running.
    pub(super) fn is_idle(&self) -> bool {
        self.task.is_none()
    }

    pub(super) fn is_open(&self) -> bool {
        self.log.is_some()
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.meta.sealed_at.is_some()
    }

    /// Identifies this incarnation of the replica.
    pub(super) fn nonce(&self) -> Nonce {
        self.meta.nonce
    }

    /// Records the highest log position that a journal file holds for this replica.
    pub(super) fn set_journaled(&mut self, file_index: usize, boundary: FrameBoundary) {
        if let Some(log) = &mut self.log {
            log.journaled[file_index] = boundary.position;
        }
    }

    pub(super) fn request(&mut self, shared: &mut SharedState, id: RequestId, request: Request) {
        if matches!(self.meta_state, MetaState::Unreadable) {
            return shared.reply(id, Reply::Failed(Error::Damaged(META_DAMAGED)));
        }
        if self.queue.len() >= shared.config.queue_max {
            return shared.reply(id, Reply::Failed(Error::Overloaded));
        }
        if matches!(request, Request::Verify { .. }) && self.meta.sealed_at.is_some() && self.queue.is_empty()
        {
            // Force a reopen by name, because an unlinked file stays readable through an open handle.
            self.close(shared);
        }
        self.queue.push_back((id, request));
        if self.is_meta_pending() {
            return self.retry_meta_read(shared);
        }
        self.drain_queue(shared);
    }

    /// Starts queued requests until one blocks.
    fn drain_queue(&mut self, shared: &mut SharedState) {
        while self.task.is_none() && !self.deleted {
            let Some((id, request)) = self.queue.pop_front() else { return };
            if let BeginOutcome::Blocked(id, request) = self.begin(shared, id, request) {
                self.queue.push_front((id, request));
                return;
            }
        }
    }

    fn begin(&mut self, shared: &mut SharedState, id: RequestId, request: Request) -> BeginOutcome {
        if self.must_wait(shared, &request) {
            return BeginOutcome::Blocked(id, request);
        }
        if self.needs_log(&request) {
            if shared.may_open() {
                self.start_open(shared, Some(id));
            } else {
                self.wait_for_descriptor(shared);
            }
            return BeginOutcome::Blocked(id, request);
        }
        if self.meta.deleting && !matches!(request, Request::Delete { .. }) {
            shared.reply(id, Reply::Failed(Error::NoSuchSegment));
            return BeginOutcome::Started;
        }
        match request {
            Request::Create { .. } => shared.reply(id, Reply::Failed(Error::Exists)),
            Request::Append { epoch, batches, .. } => self.append(shared, id, epoch, batches),
            Request::Read { from, bytes_max, .. } => self.start_read(shared, id, from, bytes_max),
            Request::SeekTime { at, .. } => self.start_seek(shared, id, at),
            Request::Verify { .. } => self.start_verify(shared, id),
            Request::Fence { epoch, .. } => self.start_fence(shared, id, epoch),
            Request::Seal { end, at, .. } => self.start_seal(shared, id, end, at),
            Request::Rebuilt { .. } => self.start_rebuilt(shared, id),
            Request::Quarantine { reason, .. } => self.start_quarantine(shared, id, reason),
            Request::Patch { position, batches, .. } => self.start_patch(shared, id, position, batches),
            Request::Delete { .. } => self.start_delete(shared, id),
            Request::Inspect { .. } => shared.reply(id, Reply::Inspected(self.extent())),
        }
        BeginOutcome::Started
    }

    /// Whether the request must wait for in-flight operations.
    fn must_wait(&self, shared: &mut SharedState, request: &Request) -> bool {
        let Some(log) = &self.log else { return self.reads > 0 };
        let flushed = log.is_flushed();
        let (exclusive, needs_flush) = match request {
            Request::Append { .. } | Request::Inspect { .. } => return false,
            Request::Read { .. } => return log.opening,
            Request::SeekTime { .. } | Request::Verify { .. } => (false, true),
            // A log that is being deleted need not be written back first.
            Request::Delete { .. } => (true, false),
            Request::Create { .. }
            | Request::Fence { .. }
            | Request::Seal { .. }
            | Request::Rebuilt { .. }
            | Request::Patch { .. }
            | Request::Quarantine { .. } => (true, true),
        };
        let appends_pending = exclusive && log.has_pending_appends();
        if appends_pending || (needs_flush && !flushed) {
            shared.request_flush(self.meta.segment);
            return true;
        }
        log.opening || (exclusive && (self.reads > 0 || log.flushes > 0))
    }

    /// Whether the log must be opened before the request can run.
    fn needs_log(&self, request: &Request) -> bool {
        if self.meta.deleting {
            return false;
        }
        let open = self.log.as_ref().is_some_and(|log| log.has_file());
        let known = self.log.is_some() || self.meta.sealed_at.is_some();
        match request {
            Request::Create { .. } | Request::Quarantine { .. } | Request::Delete { .. } => false,
            // An append to an open log whose file was closed opens it in the same job.
            Request::Append { .. }
            | Request::Fence { .. }
            | Request::Rebuilt { .. }
            | Request::Inspect { .. } => !known,
            Request::Seal { .. } => self.meta.sealed_at.is_none() && !open,
            Request::Read { from, .. } if self.log.is_some() && *from >= self.extent().end => false,
            Request::Read { .. }
            | Request::SeekTime { .. }
            | Request::Verify { .. }
            | Request::Patch { .. } => !open,
        }
    }

    /// Handles the completion of a job of the current task.
    pub(super) fn on_task_completed(
        &mut self,
        shared: &mut SharedState,
        result: Result<Output, disk::Error>,
    ) {
        let Some(task) = self.task.take() else { return };
        let opened = task.opens_file();
        match *task {
            Task::Create(task) => self.on_create_step(shared, task, result),
            Task::ReadMeta(file) => self.on_meta_read(shared, file, result),
            Task::Open(task) => self.on_open_step(shared, task, result),
            Task::Fence(task) => self.on_fence_completed(shared, task, result),
            Task::TruncateTail => self.on_truncate_completed(&result),
            Task::Seal(task) => self.on_seal_step(shared, task, result),
            Task::Persist(task) => self.on_persist_step(shared, task, result),
            Task::Rebuilt(task) => self.on_rebuilt_completed(shared, &task, result),
            Task::Quarantine(task) => self.on_quarantine_completed(shared, task, result),
            Task::Patch(request) => self.on_patch_completed(shared, request, result),
            Task::Delete(task) => self.on_delete_step(shared, task, result),
        }
        if opened && !self.task.as_deref().is_some_and(Task::opens_file) {
            shared.opening -= 1;
        }
        self.drain_queue(shared);
    }

    /// Queues the replica until the store is below its open file limit.
    fn wait_for_descriptor(&mut self, shared: &mut SharedState) {
        if !std::mem::replace(&mut self.awaiting_descriptor, true) {
            shared.open_waiters.push_back(self.meta.segment);
        }
    }

    /// Resumes work that was blocked by the open file limit.
    pub(super) fn on_descriptor_available(&mut self, shared: &mut SharedState) {
        self.awaiting_descriptor = false;
        self.begin_creation(shared);
        self.drain_queue(shared);
    }

    /// Atomically replaces `copy.meta` with the current `meta`.
    fn replace_meta(&mut self, shared: &mut SharedState, owner: JobOwner) {
        assert!(!self.is_meta_unavailable(), "an unreadable copy.meta must not be overwritten");
        if !self.meta_tmp_absent {
            shared.submit(JobOwner::BestEffort, vec![Step::Remove(layout::meta_tmp(self.meta.segment))]);
        }
        let steps = self.meta_steps(shared);
        self.meta_tmp_absent = true;
        shared.submit(owner, steps);
    }

    /// The steps that replace `copy.meta`: write a temporary file, fsync, rename, and fsync the directory.
    fn meta_steps(&self, shared: &mut SharedState) -> Vec<Step> {
        let segment = self.meta.segment;
        let tmp = layout::meta_tmp(segment);
        let file = shared.new_file();
        vec![
            Step::Create { file, path: tmp.clone() },
            Step::Write { file, at: 0, data: vec![self.meta.encode()] },
            Step::Sync(file),
            Step::Close(file),
            Step::Rename { from: tmp, to: layout::meta(segment) },
            Step::SyncDir(Some(layout::dir(segment))),
        ]
    }

    /// Counts the replica as corrupt once, however many reads and verifications find it so.
    fn count_damage(&mut self, shared: &mut SharedState, class: super::DamageClass) {
        if !std::mem::replace(&mut self.is_damage_counted, true) {
            shared.totals.damaged.add(class);
        }
    }

    /// Quarantines the replica because corruption was found in it.
    fn quarantine_damaged(&mut self, shared: &mut SharedState, damage: Damage) {
        self.damage = Some(damage);
        self.count_damage(shared, damage.class);
        if self.meta.quarantined.is_some() {
            return;
        }
        // Without this checkpoint, corruption in the last flush would pass for a torn write after a restart.
        self.update_durable_end();
        let Damage { class, position, offset, resume_at: _ } = damage;
        self.quarantine(shared, format!("damaged_tail: {class:?} at position {position} (offset {offset})"));
    }

    /// Quarantines the replica. Startup waits until this is durable, because resetting the journal destroys
    /// the evidence.
    fn quarantine(&mut self, shared: &mut SharedState, detail: String) {
        let segment = self.meta.segment;
        let reason = *self.meta.quarantined.get_or_insert(FailReason::Other);
        shared.log_event(LogEvent::Quarantined { segment, reason, detail });
        let owner =
            if shared.starting { JobOwner::Startup(StartupJob::Quarantine) } else { JobOwner::BestEffort };
        shared.pending_quarantines += usize::from(shared.starting);
        self.replace_meta(shared, owner);
    }

    /// Whether the durable end in `copy.meta` must be left unchanged, either because it proves that the log
    /// is corrupt or because the log was opened without fsyncing its tail.
    fn must_preserve_watermark(&self) -> bool {
        self.meta.end_unknown || self.log.as_ref().is_some_and(|log| log.tail_unsynced)
    }

    /// How far the log is known to be durable before it has been opened.
    fn last_checkpoint(&self) -> Checkpoint {
        Checkpoint::latest(&self.meta, self.logged.as_deref().copied())
    }

    /// Writes an idle replica's durable end to `copy.meta`.
    pub(super) fn checkpoint(&mut self, shared: &mut SharedState) {
        if let Some(log) = self.log.as_mut().filter(|log| log.is_flushed()) {
            log.shrink_to_fit();
        }
        if self.needs_checkpoint() && self.task.is_none() && !shared.is_meta_deferred(self.meta.segment) {
            self.write_meta_in_background(shared);
        }
    }

    /// Whether the durable end in `copy.meta` is out of date and may be updated.
    fn needs_checkpoint(&self) -> bool {
        let flushed = self.log.as_ref().filter(|log| log.is_flushed());
        flushed.is_some_and(|log| self.meta.durable_position != log.written.position)
            && self.meta.sealed_at.is_none()
            && !self.must_preserve_watermark()
    }

    /// Closes the log file if no operation is in flight. A sealed replica also drops its index.
    ///
    /// This does not checkpoint: with more active replicas than descriptors, that would add two fsyncs to
    /// every open. The idle checkpoint does not need the log file.
    pub(super) fn close(&mut self, shared: &mut SharedState) {
        let busy = self.task.is_some() || self.reads > 0;
        if busy || self.log.as_ref().is_none_or(|log| log.flushes > 0) {
            return;
        }
        if self.needs_checkpoint() {
            shared.needs_checkpoint.entry(self.meta.segment).or_insert(shared.now);
        }
        let forget = self.meta.sealed_at.is_some();
        if let Some(log) = &mut self.log {
            log.close(shared);
            if forget {
                self.log = None;
            }
        }
    }

    /// Drops the batches below an offset from the tail cache.
    pub(super) fn change_cached(&mut self, change: &Change) {
        let Some(log) = &mut self.log else { return };
        match change {
            Change::Evict(flushed) => log.evict_cached(flushed.offsets.end),
            Change::Keep(flushed) => log.detach_cached(&flushed.offsets),
        }
    }
}

/// Maps a disk error to a replica failure reason.
fn reason_of(error: &disk::Error) -> FailReason {
    match error.kind {
        ErrorKind::Full => FailReason::Enospc,
        ErrorKind::Io => FailReason::Eio,
        ErrorKind::ReadOnly => FailReason::Erofs,
        _ => FailReason::Other,
    }
}
