//! Replica creation.
//!
//! A directory belongs to the store once a `copy.meta` or an entry in the state log describes it. Its log is
//! empty until then, so an earlier crash leaves nothing that looks like a replica, and foreign files are never
//! touched.
//!
//! A creation makes the directory and its log durable, and then the entry, which proves that the replica existed.
//! Most leave `copy.meta` for later. The others write it first.

use types::WallTime;

use super::log::{FrameBoundary, Log};
use super::{Replica, Task, reason_of};
use crate::disk::{self, ErrorKind, FileId, Name, Output, Step};
use crate::format::meta::Meta;
use crate::format::state_log::{EPOCH_MAX, MetaFile};
use crate::segment::index::SparseIndex;
use crate::segment::layout;
use crate::store::shared_state::{JobOwner, SharedState};
use crate::store::{Error, Reply, RequestId};

#[derive(Debug)]
pub(super) struct CreateTask {
    request: RequestId,
    file: FileId,
    recycled: Option<Name>,
    /// The length of the recycled log, once it is open.
    allocated: u64,
    /// The job leaves `copy.meta` to the state log.
    defers_meta: bool,
    stage: CreateStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CreateStage {
    /// Waiting for the store to drop below its open file limit.
    AwaitDescriptor { expect_full: bool },
    /// Creating the directory and its files in one job.
    All,
    /// The directory already exists; checking whether it is empty.
    ListDir,
    /// Creating the files in an existing directory.
    Files,
    /// Writing the entry to the state log.
    Entry,
}

impl Replica {
    /// Starts creating the replica described by `meta`.
    pub(in crate::store) fn create(
        shared: &mut SharedState,
        request: RequestId,
        meta: Meta,
        expect_full: bool,
    ) -> Self {
        let mut replica =
            Self::new(Meta { first_journal_sequence: shared.journal.current_sequence(), ..meta });
        let stage = CreateStage::AwaitDescriptor { expect_full };
        let task = CreateTask {
            request,
            file: shared.new_file(),
            recycled: None,
            allocated: 0,
            defers_meta: false,
            stage,
        };
        replica.task = Some(Box::new(Task::Create(task)));
        if shared.may_open() {
            replica.begin_creation(shared);
        } else {
            replica.wait_for_descriptor(shared);
        }
        replica
    }

    /// Submits the creation job if it was waiting for a file descriptor.
    pub(super) fn begin_creation(&mut self, shared: &mut SharedState) {
        let Some(Task::Create(CreateTask {
            stage: CreateStage::AwaitDescriptor { expect_full },
            request,
            file,
            ..
        })) = self.task.as_deref()
        else {
            return;
        };
        let recycled = if *expect_full { shared.take_file(self.meta.segment) } else { None };
        let task = CreateTask {
            request: *request,
            file: *file,
            recycled,
            allocated: 0,
            defers_meta: false,
            stage: CreateStage::All,
        };
        shared.opening += 1;
        self.submit_create(shared, task);
    }

    fn submit_create(&mut self, shared: &mut SharedState, mut task: CreateTask) {
        let segment = self.meta.segment;
        let dir = layout::dir(segment);
        let log = layout::log(segment, self.meta.base);
        let mut steps = Vec::new();
        if task.stage == CreateStage::All {
            steps.push(Step::CreateDir(dir.clone()));
        } else {
            shared.submit(JobOwner::BestEffort, vec![Step::Remove(layout::meta_tmp(segment))]);
            // The failed attempt may have been for another base.
            let failed = shared.half_created.get(&segment).copied();
            for base in failed.into_iter().chain([self.meta.base]) {
                let remove = Step::Remove(layout::log(segment, base));
                shared.submit(JobOwner::BestEffort, vec![remove]);
            }
        }
        // Without `copy.meta`, an earlier replica's entry could pass this log off as its own.
        let is_new = task.stage == CreateStage::All
            && task.recycled.is_none()
            && !shared.state_log.may_mention(segment);
        let is_ordinary = self.meta.is_in_service() && self.meta.epoch <= EPOCH_MAX;
        task.defers_meta = is_new && is_ordinary && shared.may_defer_meta();
        if !task.defers_meta {
            steps.extend(self.meta_steps(shared));
        }
        if is_new {
            // Startup removes an empty log that has no `copy.meta`, so the two can share a directory fsync.
            steps.pop_if(|step| matches!(step, Step::SyncDir(_)));
        }
        match &task.recycled {
            Some(name) => {
                let from = shared.recycle_path(name.clone());
                steps.push(Step::Rename { from, to: log.clone() });
                steps.push(Step::SyncDir(Some(shared.recycle_dir())));
            }
            None => steps.push(Step::Create { file: task.file, path: log.clone() }),
        }
        steps.push(Step::SyncDir(Some(dir)));
        steps.push(Step::SyncDir(None));
        if task.recycled.is_some() {
            steps.push(Step::Open { file: task.file, path: log });
        }
        self.task = Some(Box::new(Task::Create(task)));
        shared.submit(JobOwner::Task(segment), steps);
    }

    pub(super) fn on_create_step(
        &mut self,
        shared: &mut SharedState,
        task: CreateTask,
        result: Result<Output, disk::Error>,
    ) {
        let segment = self.meta.segment;
        match (task.stage, result) {
            (CreateStage::All | CreateStage::Files, Ok(output)) => {
                let meta_file = if task.defers_meta {
                    shared.defer_meta(segment);
                    MetaFile::Unwritten
                } else {
                    MetaFile::Current
                };
                shared.state_log.commit(self.entry(meta_file));
                let allocated = if let Output::Length(len) = output { len } else { 0 };
                let task = CreateTask { stage: CreateStage::Entry, allocated, ..task };
                self.task = Some(Box::new(Task::Create(task)));
            }
            (CreateStage::Entry, result) => self.on_created(shared, &task, result),
            (CreateStage::All, Err(error)) if error.kind == ErrorKind::Exists && error.step == 0 => {
                if shared.half_created.contains_key(&segment) {
                    return self.submit_create(shared, CreateTask { stage: CreateStage::Files, ..task });
                }
                self.task = Some(Box::new(Task::Create(CreateTask { stage: CreateStage::ListDir, ..task })));
                shared.submit(JobOwner::Task(segment), vec![Step::List(Some(layout::dir(segment)))]);
            }
            (CreateStage::ListDir, Ok(Output::Entries(entries))) => {
                // A previous process may have crashed between creating the directory and its `copy.meta`.
                if entries.iter().all(|entry| entry.name == layout::META_TMP && !entry.is_dir) {
                    return self.submit_create(shared, CreateTask { stage: CreateStage::Files, ..task });
                }
                self.fail_create(shared, &task, Error::Exists);
                let is_replica_file =
                    |name: &str| layout::is_log(name) || layout::is_index(name) || name == layout::META_TMP;
                if self.meta.rebuilding
                    && self.queue.is_empty()
                    && entries.iter().all(|entry| is_replica_file(&entry.name))
                {
                    // A replica belongs here, so this one has lost its `copy.meta`. Repair it as if that file
                    // were corrupt.
                    *self = Self::unreadable(segment);
                }
            }
            (CreateStage::AwaitDescriptor { .. }, Ok(_)) => unreachable!("no job was submitted"),
            (
                CreateStage::ListDir,
                Ok(Output::Done | Output::Length(_) | Output::Data(_) | Output::Frames(_)),
            ) => {
                self.fail_create(shared, &task, Error::Exists);
            }
            (_, Err(error)) => {
                let is_full = error.kind == ErrorKind::Full;
                if is_full {
                    shared.on_disk_full();
                }
                let created_nothing = task.stage == CreateStage::ListDir
                    || (is_full && task.stage == CreateStage::All && error.step == 0);
                self.fail_create(shared, &task, Error::Storage(error));
                if !created_nothing {
                    shared.half_created.insert(segment, self.meta.base);
                    if is_full {
                        self.roll_back_create(shared);
                    }
                }
            }
        }
    }

    /// After a failure the replica stays, but stopped. Its entry may have reached the disk, and would indicate
    /// lost records if the directory were removed.
    fn on_created(
        &mut self,
        shared: &mut SharedState,
        task: &CreateTask,
        result: Result<Output, disk::Error>,
    ) {
        let segment = self.meta.segment;
        if result.as_ref().is_err_and(|error| error.kind == ErrorKind::Full) {
            shared.on_disk_full();
        }
        shared.half_created.remove(&segment);
        self.meta_tmp_absent = result.is_ok();
        let boundary = FrameBoundary { end: self.meta.base, position: 0 };
        let path = layout::log(segment, self.meta.base);
        let mut log = Log::new(path, boundary, SparseIndex::default(), task.allocated, WallTime::default());
        log.set_file(shared, segment, task.file);
        log.stopped = result.as_ref().err().map(reason_of);
        self.log = Some(Box::new(log));
        shared.reply(
            task.request,
            result.map_err(Error::Storage).map_or_else(Reply::Failed, |_| Reply::Created),
        );
    }

    /// Cleans up after a creation that failed with `ENOSPC`. The node keeps running, so startup cleanup would
    /// not do it.
    fn roll_back_create(&self, shared: &mut SharedState) {
        let segment = self.meta.segment;
        let dir = layout::dir(self.meta.segment);
        // Any of these files may be absent.
        shared.submit(JobOwner::BestEffort, vec![Step::Remove(layout::log(segment, self.meta.base))]);
        shared.submit(JobOwner::BestEffort, vec![Step::Remove(layout::meta_tmp(segment))]);
        let steps = vec![Step::SyncDir(Some(dir.clone())), Step::Remove(layout::meta(segment))];
        shared.submit(JobOwner::BestEffort, steps);
        shared.submit(
            JobOwner::CreateRollback(segment),
            vec![Step::SyncDir(Some(dir.clone())), Step::RemoveDir(dir), Step::SyncDir(None)],
        );
    }

    fn fail_create(&mut self, shared: &mut SharedState, task: &CreateTask, error: Error) {
        shared.submit(JobOwner::BestEffort, vec![Step::Close(task.file)]);
        if let Some(name) = task.recycled.clone() {
            // The job may have failed before it took the file, which nothing else would erase.
            shared.submit(JobOwner::BestEffort, vec![Step::Remove(shared.recycle_path(name))]);
        }
        self.deleted = true;
        shared.reply(task.request, Reply::Failed(error));
    }
}
