//! Makes a fence or a seal durable: in the state log where that is safe, and otherwise in `copy.meta`.
//!
//! The state log takes only what startup can make up for if the log is lost: a fence up to [`EPOCH_MAX`], and
//! a seal that drops nothing. Fencing the replica again then leaves it with the same epoch and the same end.
//!
//! ```text
//! list the directory ─▶ state log ─▶ reply ╌╌▶ copy.meta, in the background
//!         └─ failure ───────┴──────▶ copy.meta ─▶ reply
//! ```

use types::Epoch;

use super::{Replica, Task};
use crate::disk::{self, Output, Step};
use crate::format::meta::Meta;
use crate::format::state_log::{Checkpoint, EPOCH_MAX, Entry, MetaFile};
use crate::segment::layout;
use crate::store::shared_state::{JobOwner, SharedState};

/// A change in flight to the state log.
#[derive(Debug)]
pub(super) struct PersistTask {
    /// Gets the result.
    then: Box<Task>,
    is_submitted: bool,
}

impl Replica {
    /// Makes `meta` durable and passes the result to `task`.
    pub(super) fn persist(&mut self, shared: &mut SharedState, task: Task, may_defer: bool) {
        let segment = self.meta.segment;
        let then = Box::new(task);
        // A stopped log may hold frames beyond its end, and its `copy.meta` a seal that has failed.
        let is_healthy =
            self.meta.is_in_service() && self.log.as_ref().is_some_and(|log| log.stopped.is_none());
        if !(may_defer && is_healthy && self.meta.epoch <= EPOCH_MAX && shared.may_defer_meta()) {
            self.task = Some(then);
            return self.replace_meta(shared, JobOwner::Task(segment));
        }
        // A replica whose directory was removed under it must not count towards a seal.
        self.task = Some(Box::new(Task::Persist(PersistTask { then, is_submitted: false })));
        shared.submit(JobOwner::Task(segment), vec![Step::List(Some(layout::dir(segment)))]);
    }

    pub(super) fn on_persist_step(
        &mut self,
        shared: &mut SharedState,
        task: PersistTask,
        result: Result<Output, disk::Error>,
    ) {
        if result.is_err() {
            self.persist(shared, *task.then, false);
        } else if task.is_submitted {
            self.task = Some(task.then);
            self.on_task_completed(shared, result);
        } else {
            self.task = Some(Box::new(Task::Persist(PersistTask { is_submitted: true, ..task })));
            let meta_file = shared.defer_meta(self.meta.segment);
            shared.state_log.commit(self.entry(meta_file));
        }
    }

    /// The state log entry of this replica. Until the log is open, it repeats the last checkpoint.
    pub(super) fn entry(&self, meta_file: MetaFile) -> Entry {
        let Some(log) = &self.log else {
            let Checkpoint { position, end, written, .. } = self.last_checkpoint();
            let meta = Meta { durable_position: position, durable_end: end, ..self.meta };
            return Entry { meta, written, meta_file };
        };
        let durable = log.synced;
        let meta = Meta { durable_position: durable.position, durable_end: durable.end, ..self.meta };
        Entry { meta, written: log.written.position, meta_file }
    }

    /// Queues the durable end for the state log.
    pub(super) fn record_checkpoint(&self, shared: &mut SharedState) {
        let has_frames = self.log.as_ref().is_some_and(|log| log.synced.position > 0);
        if has_frames && !self.meta.deleting && !self.must_preserve_watermark() {
            shared.state_log.record(shared.now, self.checkpoint_entry(shared));
        }
    }

    /// An entry with the durable end and the torn end, which adds no fence.
    pub(super) fn checkpoint_entry(&self, shared: &SharedState) -> Entry {
        let logged = shared.state_log.get(self.meta.segment);
        let mut entry = self.entry(logged.map_or(MetaFile::Current, |it| it.meta_file));
        // The epoch in memory may come from a fence that has failed.
        entry.meta.epoch = logged.map_or(Epoch(1), |it| it.meta.epoch.max(Epoch(1))).min(self.meta.epoch);
        entry
    }

    /// Takes a failed seal out of the replica's entry. The files may have it until the next write.
    pub(super) fn retract_seal(&mut self, shared: &mut SharedState) {
        if let Some(entry) = shared.state_log.get(self.meta.segment).filter(|it| it.meta.sealed_at.is_some())
        {
            self.may_be_sealed = true;
            shared.state_log.record(shared.now, self.entry(entry.meta_file));
        }
    }

    /// Restores any fence that a damaged state log may have held.
    pub(in crate::store) fn assume_fenced(&mut self) {
        self.meta.epoch = self.meta.epoch.max(EPOCH_MAX);
    }

    /// Writes what only the state log has to `copy.meta`.
    pub(in crate::store) fn write_deferred_meta(&mut self, shared: &mut SharedState) {
        if self.meta.deleting || self.is_meta_unavailable() || !shared.is_meta_deferred(self.meta.segment) {
            return;
        }
        if self.task.is_some() {
            return shared.queue_deferred_meta(self.meta.segment);
        }
        self.write_meta_in_background(shared);
    }

    pub(super) fn write_meta_in_background(&mut self, shared: &mut SharedState) {
        self.update_durable_end();
        shared.checkpoints.in_flight += 1;
        self.replace_meta(shared, JobOwner::Checkpoint(Box::new(self.meta)));
        // A task may write the file before this job is known to have failed.
        self.meta_tmp_absent = false;
    }
}
