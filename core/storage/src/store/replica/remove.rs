//! Replica deletion.
//!
//! The intent is recorded first and `copy.meta` is removed last, so the next startup can finish a deletion
//! that a crash interrupted. The log file is either recycled or queued for throttled reclamation (see
//! `removals`).
//!
//! ```text
//! Intent ─┬─▶ Recycle ──────────────┬─▶ Meta ─▶ Dir
//!         └─▶ Queued ◀─▶ Shrink     │
//!               └──────▶ Unlink ────┘
//! ```

use super::{Replica, Task};
use crate::disk::{self, ErrorKind, Name, Output, Step};
use crate::format::meta::Meta;
use crate::segment::layout;
use crate::store::prealloc_pool::RecycledFile;
use crate::store::removals::{Garbage, ReclaimChunk};
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Error, Reply, RequestId};

#[derive(Debug)]
pub(super) struct DeleteTask {
    /// `None` when startup resumes an interrupted deletion.
    request: Option<RequestId>,
    stage: DeleteStage,
}

#[derive(Debug)]
enum DeleteStage {
    /// The intent is being recorded.
    Intent,
    /// The log is being recycled under this name, with this length.
    Recycle(Name, u64),
    /// The log is queued for reclamation, and no job is in flight.
    Queued,
    /// The log is being truncated by one chunk.
    Shrink(ReclaimChunk),
    /// The log is being unlinked. `None` means that the throttle was bypassed.
    Unlink(Option<ReclaimChunk>),
    /// No intent was recorded, so the log's removal is being fsynced before the state log forgets the replica.
    Forget,
    /// `copy.meta` is being removed.
    Meta,
    /// The directory is being removed.
    Dir,
}

impl Replica {
    pub(super) fn start_delete(&mut self, shared: &mut SharedState, request: RequestId) {
        self.delete(shared, Some(request));
    }

    /// Deletes the replica, for a request or to resume an interrupted deletion.
    pub(in crate::store) fn delete(&mut self, shared: &mut SharedState, request: Option<RequestId>) {
        self.meta.deleting = true;
        self.task = Some(Box::new(Task::Delete(DeleteTask { request, stage: DeleteStage::Intent })));
        self.replace_meta(shared, JobOwner::Task(self.meta.segment));
    }

    pub(super) fn on_delete_step(
        &mut self,
        shared: &mut SharedState,
        task: DeleteTask,
        result: Result<Output, disk::Error>,
    ) {
        let request = task.request;
        let segment = self.meta.segment;
        match task.stage {
            DeleteStage::Recycle(..) => shared.recycling -= 1,
            DeleteStage::Shrink(chunk) | DeleteStage::Unlink(Some(chunk)) => {
                shared.removals.on_chunk_completed(chunk)
            }
            DeleteStage::Intent
            | DeleteStage::Queued
            | DeleteStage::Unlink(None)
            | DeleteStage::Forget
            | DeleteStage::Meta
            | DeleteStage::Dir => {}
        }
        match (task.stage, result) {
            // Proceed even if the intent could not be recorded: on a full volume, deletion is what frees
            // space.
            (DeleteStage::Intent, intent) => {
                if intent.as_ref().is_err_and(|error| error.kind == ErrorKind::Full) {
                    shared.on_disk_full();
                }
                // Until now, the entry may have been the only record of a fence.
                if intent.is_ok() {
                    shared.state_log.forget(shared.now, segment);
                }
                self.remove_log(shared, request, intent.is_ok());
            }
            (DeleteStage::Queued, _) => unreachable!("no job was submitted"),
            (DeleteStage::Recycle(name, len), Ok(_)) => {
                shared.recycled.push_back(RecycledFile { name, len, since: shared.now });
                self.remove_meta(shared, request);
            }
            // If recycling or truncation fails, fall back to unlinking.
            (DeleteStage::Recycle(..) | DeleteStage::Shrink(_), Err(_)) => self.unlink_log(shared, request),
            (DeleteStage::Shrink(chunk), Ok(_)) => {
                shared.removals.requeue(Garbage::Replica(segment), chunk);
                self.await_reclaim(request);
            }
            (DeleteStage::Unlink(_), Ok(_)) => self.remove_meta(shared, request),
            (DeleteStage::Unlink(_), Err(error)) if error.kind == ErrorKind::NotFound => {
                self.remove_meta(shared, request)
            }
            (DeleteStage::Forget, Ok(_) | Err(disk::Error { kind: ErrorKind::NotFound, .. })) => {
                shared.state_log.forget(shared.now, segment);
                self.remove_meta(shared, request);
            }
            (DeleteStage::Meta, Ok(_)) => self.remove_dir(shared, request),
            (DeleteStage::Meta, Err(error)) if error.kind == ErrorKind::NotFound => {
                self.remove_dir(shared, request)
            }
            (DeleteStage::Dir, Ok(_)) => self.finish_delete(shared, request),
            // Foreign files may keep the directory alive, but without `copy.meta` it is no longer a replica.
            (DeleteStage::Dir, Err(error))
                if matches!(error.kind, ErrorKind::NotEmpty | ErrorKind::NotFound) =>
            {
                self.finish_delete(shared, request);
            }
            (
                DeleteStage::Unlink(_) | DeleteStage::Forget | DeleteStage::Meta | DeleteStage::Dir,
                Err(error),
            ) => {
                self.meta_tmp_absent = false;
                if let Some(request) = request {
                    shared.reply(request, Reply::Failed(Error::Storage(error)));
                }
            }
        }
    }

    fn remove_log(&mut self, shared: &mut SharedState, request: Option<RequestId>, intent_recorded: bool) {
        let segment = self.meta.segment;
        let allocated = self.log.as_ref().map_or(self.meta.durable_position, |log| log.allocated);
        let healthy =
            self.meta.quarantined.is_none() && self.log.as_ref().is_none_or(|log| log.stopped.is_none());
        if let Some(mut log) = self.log.take() {
            log.close(shared);
        }
        shared.journal.forget(segment);
        shared.schedule_journal_erasure();
        shared.submit(JobOwner::BestEffort, vec![Step::Remove(layout::index(segment, self.meta.base))]);
        let kept = shared.recycled.len() + shared.recycling;
        let has_capacity = kept < shared.config.recycled_files_max && !shared.is_low_on_space();
        if healthy && has_capacity && allocated >= shared.config.recycled_bytes_min {
            self.recycle_log(shared, request, allocated);
        } else if intent_recorded {
            shared.removals.add(Garbage::Replica(segment), allocated);
            self.await_reclaim(request);
        } else {
            // Unlink in one step. Without a recorded intent, startup would mistake a partly truncated log for
            // data loss.
            self.unlink_log(shared, request);
        }
    }

    fn recycle_log(&mut self, shared: &mut SharedState, request: Option<RequestId>, len: u64) {
        let segment = self.meta.segment;
        shared.recycling += 1;
        let dir = shared.recycle_dir();
        let name = shared.new_recycled_name();
        shared.submit(JobOwner::BestEffort, vec![Step::CreateDir(dir.clone()), Step::SyncDir(None)]);
        let to = shared.recycle_path(name.clone());
        let from = layout::log(segment, self.meta.base);
        // The file is certain to have one name only after both directories are fsynced. See `startup` for a
        // crash in between.
        let source = Step::SyncDir(Some(layout::dir(segment)));
        let steps = vec![Step::Rename { from, to }, source, Step::SyncDir(Some(dir))];
        self.submit_delete_step(shared, request, DeleteStage::Recycle(name, len), steps);
    }

    fn await_reclaim(&mut self, request: Option<RequestId>) {
        self.task = Some(Box::new(Task::Delete(DeleteTask { request, stage: DeleteStage::Queued })));
    }

    /// Frees the next chunk of a log that was queued for reclamation.
    pub(in crate::store) fn reclaim_log_chunk(&mut self, shared: &mut SharedState, chunk: ReclaimChunk) {
        let Some(&Task::Delete(DeleteTask { request, stage: DeleteStage::Queued })) = self.task.as_deref()
        else {
            unreachable!("a replica queued for reclamation has no other task")
        };
        let Meta { segment, base, .. } = self.meta;
        let stage =
            if chunk.is_last() { DeleteStage::Unlink(Some(chunk)) } else { DeleteStage::Shrink(chunk) };
        self.task = Some(Box::new(Task::Delete(DeleteTask { request, stage })));
        shared.submit_reclaim(JobOwner::Task(segment), layout::log(segment, base), chunk);
    }

    fn unlink_log(&mut self, shared: &mut SharedState, request: Option<RequestId>) {
        let log = layout::log(self.meta.segment, self.meta.base);
        self.submit_delete_step(shared, request, DeleteStage::Unlink(None), vec![Step::Remove(log)]);
    }

    fn remove_meta(&mut self, shared: &mut SharedState, request: Option<RequestId>) {
        let segment = self.meta.segment;
        let dir = Some(layout::dir(segment));
        if shared.state_log.get(segment).is_some() {
            return self.submit_delete_step(shared, request, DeleteStage::Forget, vec![Step::SyncDir(dir)]);
        }
        // An entry that outlived `copy.meta` would indicate lost records.
        shared.write_state_of(segment);
        shared.submit(JobOwner::BestEffort, vec![Step::Remove(layout::meta_tmp(segment))]);
        // Make the log's removal durable before removing `copy.meta`. A crash then leaves a deletion to
        // resume, never unidentified data.
        let steps = vec![Step::SyncDir(dir.clone()), Step::Remove(layout::meta(segment)), Step::SyncDir(dir)];
        self.submit_delete_step(shared, request, DeleteStage::Meta, steps);
    }

    fn remove_dir(&mut self, shared: &mut SharedState, request: Option<RequestId>) {
        let segment = self.meta.segment;
        let steps = vec![Step::RemoveDir(layout::dir(segment)), Step::SyncDir(None)];
        self.submit_delete_step(shared, request, DeleteStage::Dir, steps);
    }

    fn submit_delete_step(
        &mut self,
        shared: &mut SharedState,
        request: Option<RequestId>,
        stage: DeleteStage,
        steps: Vec<Step>,
    ) {
        self.task = Some(Box::new(Task::Delete(DeleteTask { request, stage })));
        shared.submit(JobOwner::Task(self.meta.segment), steps);
    }

    fn finish_delete(&mut self, shared: &mut SharedState, request: Option<RequestId>) {
        self.deleted = true;
        shared.needs_checkpoint.remove(&self.meta.segment);
        shared.releasable.remove(&self.meta.segment);
        if let Some(request) = request {
            shared.reply(request, Reply::Deleted);
        }
    }
}
