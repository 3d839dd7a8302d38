//! A node's shared Raft log. It stores the entries, votes, commit indexes and snapshots of all Raft groups,
//! so one fsync covers every change.
//!
//! `RaftLog` is a sans-I/O state machine that turns requests and disk completions into disk jobs and replies.
//! It owns its data directory. It does not interpret entries or track leadership, but it rejects changes that
//! are inconsistent with the stored state.
//!
//! ```text
//!   append ─┐                     ┌───────── one job: write, fsync ──────────┐
//!   append ─┼─▶ pending ─▶ flush ─┤ [record][record][record]                 ├─▶ replies
//!   forget ─┘   (while the last   └──────────────────────────────────────────┘
//!                flush runs)
//!
//!   …wal   [########][########][####......]   [........]
//!           oldest              ▲ current      next, preallocated
//! ```
//!
//! Every record stores the position up to which the log was durable when it was written, which *confirms* all
//! earlier flushes. Let `S` be the highest such position in any decodable record.
//!
//! Invariants:
//! - A reply is sent only after the fsync that covers its record. One flush runs at a time and writes to one
//!   file, so everything before it is already durable.
//! - Undecodable bytes below `S` are corruption. The groups they may affect go out of service and their data
//!   is kept.
//! - Undecodable bytes at or after `S` are an incomplete flush. They are dropped and zeroed before the log
//!   accepts writes.
//! - A group needs only its latest record and its live entries. Log files are deleted oldest first, once no
//!   group needs them.
//! - A snapshot file and its directory entry are durable before the log refers to it. It is kept until the
//!   log durably refers to a newer one.
//! - Data superseded by a flush is deleted only after a later flush confirms that flush.
//! - After a failed write or fsync, all requests fail until the log is reopened.
//!
//! Entries after the last snapshot stay in memory. The caller uses [`GroupView::bytes`] to decide when to
//! snapshot.

mod file_reader;
mod files;
mod flush;
mod fresh;
mod group;
mod maintenance;
mod names;
mod recovery;
mod request;
mod snapshot;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{RaftIndex, Term, VnodeId};

pub use fresh::fresh_directory;
pub use recovery::salvage::{SalvagedGroup, SalvagedLog};
pub use request::{
    Action, Append, Config, Entry, Error, Gauges, GroupView, HardState, LogEvent, Reply, SnapshotMark,
    StartError, Status,
};

use crate::disk::{self, Completion, DiskJob, FileId, JobId, Output, Step};
use crate::store::RequestId;
use files::{Files, NextFile};
use flush::{Body, Flush, PendingRecord, Retention, Tail};
use group::Group;
use recovery::Recovery;

/// The Raft log of one data directory.
#[derive(Debug)]
pub struct RaftLog {
    config: Config,
    phase: Phase,
    ids: IdAllocator,
    tasks: SortedMap<JobId, Task>,
    groups: SortedMap<VnodeId, Group>,
    /// Removed groups whose records may still be in the log. A recreated group continues from the same
    /// serial.
    forgotten: SortedMap<VnodeId, Tombstone>,
    /// Lost records may have belonged to groups that are missing from `groups`.
    unlisted_possible: bool,
    pending: Vec<PendingRecord>,
    flush: Option<Flush>,
    /// Data superseded by the last durable flush, released once a later flush is durable.
    unconfirmed: Vec<Retention>,
    tail: Tail,
    /// `None` until the log is open.
    files: Option<Files>,
    snapshots: snapshot::Snapshots,
}

#[derive(Debug)]
enum Phase {
    New,
    Starting(Box<Recovery>),
    Open,
    /// Holds the first error.
    Failed(disk::Error),
}

/// What a job was submitted for.
#[derive(Debug)]
enum Task {
    Recover,
    Flush,
    Preallocate,
    RemoveOldest {
        file: u64,
        is_retry: bool,
    },
    Save(VnodeId),
    Load(RequestId),
    /// Removes files or closes descriptors that are no longer needed.
    CleanUp,
    /// A job whose failure is ignored.
    BestEffort,
}

#[derive(Clone, Copy, Debug)]
struct Tombstone {
    serial: u64,
    file: u64,
}

#[derive(Debug, Default)]
struct IdAllocator {
    next_job: u64,
    next_file: u64,
}

impl IdAllocator {
    fn next_file_id(&mut self) -> FileId {
        self.next_file += 1;
        FileId(self.next_file)
    }

    fn next_job_id(&mut self) -> JobId {
        self.next_job += 1;
        JobId(self.next_job)
    }
}

impl RaftLog {
    /// Creates a log. No I/O happens until [`start`](Self::start).
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            phase: Phase::New,
            ids: IdAllocator::default(),
            tasks: SortedMap::new(),
            groups: SortedMap::new(),
            forgotten: SortedMap::new(),
            unlisted_possible: false,
            pending: Vec::new(),
            flush: None,
            unconfirmed: Vec::new(),
            tail: Tail::default(),
            files: None,
            snapshots: snapshot::Snapshots::default(),
        }
    }

    /// Starts recovery, which ends with [`Action::Started`] or [`Action::StartFailed`].
    pub fn start(&mut self, out: &mut Vec<Action>) {
        assert!(matches!(self.phase, Phase::New), "a log is started once");
        self.phase = Phase::Starting(Box::new(Recovery::new()));
        self.submit(Task::Recover, vec![Step::SyncDir(None), Step::List(None)], out);
    }

    /// Applies a change to a group, creating the group if necessary. Replies with [`Reply::Appended`].
    pub fn append(&mut self, id: RequestId, group: VnodeId, append: Append, out: &mut Vec<Action>) {
        match self.accept(group, append) {
            Ok((group_serial, update)) => {
                let waiter = Some((id, Reply::Appended));
                self.pending.push(PendingRecord { waiter, group, group_serial, body: Body::Update(update) });
                self.flush(out);
            }
            Err(error) => out.push(Action::Reply(id, Reply::Failed(error))),
        }
    }

    fn accept(
        &mut self,
        group: VnodeId,
        append: Append,
    ) -> Result<(u64, crate::format::raft_log::Update), Error> {
        self.check_open()?;
        self.check_group(group)?;
        if let Some(state) = self.groups.get_mut(&group) {
            let update = state.append(append)?;
            state.serial += 1;
            return Ok((state.serial, update));
        }
        let mut state = self.new_group(group);
        let update = state.append(append)?;
        state.serial += 1;
        let serial = state.serial;
        self.forgotten.remove(&group);
        self.groups.insert(group, state);
        Ok((serial, update))
    }

    fn new_group(&self, group: VnodeId) -> Group {
        Group::new(self.forgotten.get(&group).map_or(0, |tombstone| tombstone.serial))
    }

    /// Removes a group, even a damaged one, and its snapshots. Replies with [`Reply::Forgotten`].
    pub fn forget(&mut self, id: RequestId, group: VnodeId, out: &mut Vec<Action>) {
        let Err(error) = self.check_open().and_then(|()| group::check_id(group)) else {
            self.forget_group(id, group, out);
            return;
        };
        out.push(Action::Reply(id, Reply::Failed(error)));
    }

    fn forget_group(&mut self, id: RequestId, group: VnodeId, out: &mut Vec<Action>) {
        let serial = match self.groups.remove(&group) {
            Some(state) => state.serial,
            None => self.forgotten.get(&group).map_or(0, |tombstone| tombstone.serial),
        };
        self.abandon_save(group);
        let group_serial = serial + 1;
        self.forgotten.insert(group, Tombstone { serial: group_serial, file: u64::MAX });
        let waiter = Some((id, Reply::Forgotten));
        self.pending.push(PendingRecord { waiter, group, group_serial, body: Body::Forget });
        self.flush(out);
    }

    /// Writes a snapshot file and records it in the log. Replies with [`Reply::SnapshotSaved`].
    ///
    /// A snapshot from a leader that is past the log's end, or conflicts with its entries, replaces the
    /// group's log.
    pub fn save_snapshot(
        &mut self,
        id: RequestId,
        group: VnodeId,
        mark: SnapshotMark,
        data: Bytes,
        out: &mut Vec<Action>,
    ) {
        let checksum = crc32fast::hash(&data);
        self.save_checksummed_snapshot(id, group, mark, (data, checksum), out);
    }

    /// Like [`save_snapshot`](Self::save_snapshot), given the data's CRC-32. No step then reads all the data.
    pub fn save_checksummed_snapshot(
        &mut self,
        id: RequestId,
        group: VnodeId,
        mark: SnapshotMark,
        data: (Bytes, u32),
        out: &mut Vec<Action>,
    ) {
        if let Err(error) = self.start_save(id, group, mark, data, out) {
            out.push(Action::Reply(id, Reply::Failed(error)));
        }
    }

    /// Reads a group's snapshot and replies with [`Reply::Snapshot`]. A corrupt snapshot marks the group as
    /// damaged.
    pub fn load_snapshot(&mut self, id: RequestId, group: VnodeId, out: &mut Vec<Action>) {
        if let Err(error) = self.start_load(id, group, out) {
            out.push(Action::Reply(id, Reply::Failed(error)));
        }
    }

    /// Current gauges. Takes time linear in the number of groups.
    #[must_use]
    pub fn gauges(&self) -> Gauges {
        let files = self.files.as_ref();
        Gauges {
            groups: self.groups.len(),
            groups_damaged: self.groups.values().filter(|group| group.status == Status::Damaged).count(),
            entry_bytes: self.groups.values().map(|group| group.view().bytes).sum(),
            waiting: self.pending.len(),
            files: files.map_or(0, Files::used),
            preallocated_files: files
                .map_or(0, |files| usize::from(matches!(files.next, NextFile::Ready { .. }))),
            snapshots: self.snapshots.on_disk.values().map(SortedSet::len).sum(),
            failed: matches!(self.phase, Phase::Failed(_)),
        }
    }

    /// Writes a mark record to confirm the last flush, if it is unconfirmed. Recovery can then distinguish
    /// corruption of that flush from a torn write, and the data it superseded can be deleted.
    ///
    /// Call this a few times per second while the log is idle, and before closing it. It also retries a
    /// failed preallocation or file removal.
    pub fn write_mark(&mut self, out: &mut Vec<Action>) {
        self.retry_removal(out);
        let idle = self.pending.is_empty() && self.flush.is_none();
        if self.check_open().is_err() || !idle {
            return;
        }
        self.retry_preallocation(true, out);
        if self.tail.needs_mark {
            self.pending.push(self.tail.next_mark());
            self.flush(out);
        }
    }

    /// Declares that the caller has accounted for every group that belongs on this node. Lost records then
    /// cannot belong to an unlisted group, so the files retained for that case may be deleted.
    pub fn confirm_all_groups_listed(&mut self, out: &mut Vec<Action>) {
        self.unlisted_possible = false;
        self.pin_for_unlisted_groups(false);
        self.remove_oldest(out);
    }

    /// Handles the completion of a job that this log submitted.
    pub fn complete(&mut self, completion: Completion, out: &mut Vec<Action>) {
        let Some(task) = self.tasks.remove(&completion.job) else { return };
        match task {
            Task::Recover => self.recover(completion.result, out),
            Task::Flush => self.on_flush_completed(completion.result, out),
            Task::Preallocate => self.on_preallocation_step(completion.result, out),
            Task::RemoveOldest { file, is_retry } => {
                self.on_oldest_removed(file, is_retry, completion.result, out)
            }
            Task::Save(group) => self.on_save_step(group, completion.result, out),
            Task::Load(id) => self.on_load_step(id, completion.result, out),
            Task::CleanUp => self.on_cleanup_completed(completion.result, out),
            Task::BestEffort => {}
        }
    }

    /// A group's current state, or `None` if the log does not know it.
    #[must_use]
    pub fn group(&self, group: VnodeId) -> Option<GroupView> {
        self.groups.get(&group).map(Group::view)
    }

    /// All groups, in id order.
    pub fn groups(&self) -> impl Iterator<Item = (VnodeId, GroupView)> {
        self.groups.iter().map(|(id, group)| (*id, group.view()))
    }

    /// A group's entries in `[from, end)`, clipped to the end of the log. Returns `None` for an unknown or
    /// damaged group, or if the snapshot covers `from`.
    #[must_use]
    pub fn entries(&self, group: VnodeId, from: RaftIndex, end: RaftIndex) -> Option<Vec<Entry>> {
        self.intact_group(group)?.entries(from, end)
    }

    /// The term at `index`, which may be the snapshot's last included index.
    #[must_use]
    pub fn term_at(&self, group: VnodeId, index: RaftIndex) -> Option<Term> {
        self.intact_group(group)?.term_at(index)
    }

    /// Whether lost records may have belonged to groups that are not listed.
    #[must_use]
    pub fn unlisted_groups_possible(&self) -> bool {
        self.unlisted_possible
    }

    fn intact_group(&self, group: VnodeId) -> Option<&Group> {
        self.groups.get(&group).filter(|group| group.status == Status::Intact)
    }

    fn check_open(&self) -> Result<(), Error> {
        match &self.phase {
            Phase::New | Phase::Starting(_) => Err(Error::NotStarted),
            Phase::Open => Ok(()),
            Phase::Failed(error) => Err(Error::Storage(error.clone())),
        }
    }

    fn check_group(&self, group: VnodeId) -> Result<(), Error> {
        group::check_id(group)?;
        match self.groups.get(&group).map(|group| group.status) {
            Some(Status::Damaged) => Err(Error::Damaged),
            Some(Status::Intact) => Ok(()),
            // A group with a tombstone is known to start from scratch.
            None if self.unlisted_possible && !self.forgotten.contains_key(&group) => Err(Error::Damaged),
            None => Ok(()),
        }
    }

    fn submit(&mut self, task: Task, steps: Vec<Step>, out: &mut Vec<Action>) {
        let id = self.ids.next_job_id();
        self.tasks.insert(id, task);
        out.push(Action::Disk(DiskJob { id, steps }));
    }

    fn files(&mut self) -> &mut Files {
        self.files.as_mut().expect("an open log has files")
    }

    /// Fails the log permanently, along with all pending requests.
    fn fail(&mut self, error: disk::Error, out: &mut Vec<Action>) {
        if let Phase::Failed(_) = self.phase {
            return;
        }
        out.push(Action::LogEvent(LogEvent::Failed { detail: error.to_string() }));
        let flushing = self.flush.take().into_iter().flat_map(|flush| flush.waiters);
        let queued = self.pending.drain(..).filter_map(|pending| pending.waiter);
        for (id, _) in flushing.chain(queued) {
            out.push(Action::Reply(id, Reply::Failed(Error::Storage(error.clone()))));
        }
        self.phase = Phase::Failed(error);
    }
}

type JobResult = Result<Output, disk::Error>;
