//! Raft log maintenance: preallocating the next file, rewriting idle groups, and deleting old files.
//!
//! A failed preallocation (on a full volume, for example) does not fail the log, because no data is lost and
//! the active file can grow. It is retried as the log grows and while the log is idle.

use types::VnodeId;

use super::files::NextFile;
use super::flush::{Body, PendingRecord};
use super::names;
use super::request::{Action, LogEvent, Status};
use super::{JobResult, RaftLog, Task};
use crate::disk::{self, FileId, Step};
use crate::format::raft_log::{self, FileIdentity, MARK_GROUP};

/// Bytes zeroed per job. This bounds the delay for a flush queued behind it.
const ZERO_CHUNK_BYTES: u64 = 1024 * 1024;
/// Log growth after which a failed preallocation is retried.
const PREALLOC_RETRY_BYTES: u64 = 1024 * 1024;

impl RaftLog {
    /// Starts preallocating the file after the active one.
    pub(super) fn start_preallocation(&mut self, out: &mut Vec<Action>) {
        let file = self.ids.next_file_id();
        let seed = self.config.seed;
        let files = self.files();
        let identity = files.next_identity(seed);
        files.all.insert(identity.sequence, identity);
        self.zero_next_chunk(
            identity,
            file,
            0,
            vec![Step::Create { file, path: names::log_file(identity) }],
            out,
        );
    }

    fn zero_next_chunk(
        &mut self,
        identity: FileIdentity,
        file: FileId,
        at: u64,
        mut steps: Vec<Step>,
        out: &mut Vec<Action>,
    ) {
        let len = ZERO_CHUNK_BYTES.min(self.config.file_bytes - at);
        let end = at + len;
        steps.extend([Step::Zero { file, at, len }, Step::Sync(file)]);
        if end == self.config.file_bytes {
            steps.push(Step::SyncDir(None));
        }
        self.files().next = NextFile::Preallocating { identity, file, at: end };
        self.submit(Task::Preallocate, steps, out);
    }

    pub(super) fn on_preallocation_step(&mut self, result: JobResult, out: &mut Vec<Action>) {
        let NextFile::Preallocating { identity, file, at } = self.files().next else { return };
        if let Err(error) = result {
            self.abort_preallocation(identity, file, &error, out);
        } else if at == self.config.file_bytes {
            self.files().next = NextFile::Ready { identity, file };
            self.files().prealloc_failures = 0;
        } else {
            self.zero_next_chunk(identity, file, at, Vec::new(), out);
        }
    }

    /// Removes the partial file of a failed preallocation.
    fn abort_preallocation(
        &mut self,
        identity: FileIdentity,
        file: FileId,
        error: &disk::Error,
        out: &mut Vec<Action>,
    ) {
        self.submit(Task::BestEffort, vec![Step::Close(file)], out);
        // If this removal fails, the next attempt fails on the existing name and removes it again.
        self.submit(
            Task::BestEffort,
            vec![Step::Remove(names::log_file(identity)), Step::SyncDir(None)],
            out,
        );
        let files = self.files();
        files.all.remove(&identity.sequence);
        files.next = NextFile::Failed { retry_at: files.current.at + PREALLOC_RETRY_BYTES };
        files.prealloc_failures += 1;
        if files.prealloc_failures == 1 {
            out.push(Action::LogEvent(LogEvent::PreallocationFailed { detail: error.to_string() }));
        }
    }

    /// Retries a failed preallocation if the log has grown enough or is `idle`.
    pub(super) fn retry_preallocation(&mut self, idle: bool, out: &mut Vec<Action>) {
        let files = self.files();
        let NextFile::Failed { retry_at } = files.next else { return };
        if idle || files.current.at >= retry_at {
            self.start_preallocation(out);
        }
    }

    /// If there are too many files, rewrites the live state of the groups that pin the oldest one. Groups
    /// beyond the per-flush limit follow in later flushes.
    pub(super) fn compact(&mut self) {
        let files = self.files.as_ref().expect("an open log has files");
        if files.used() <= self.config.files_max || files.used() <= self.live_state_files() * 2 {
            return;
        }
        let oldest = files.oldest();
        let pinning: Vec<VnodeId> = files.groups_pinning_oldest().collect();
        let mut rewritten_bytes = 0;
        let mut awaits_confirmation = false;
        for id in pinning {
            let Some(group) = self.groups.get_mut(&id).filter(|group| group.status == Status::Intact) else {
                continue;
            };
            if group.oldest_file() > oldest {
                awaits_confirmation = true;
                continue;
            }
            // Always rewrite at least one group, or a large idle group would pin every later file.
            if rewritten_bytes > 0 && rewritten_bytes + group.live_bytes() > self.config.compact_bytes_max {
                continue;
            }
            rewritten_bytes += group.live_bytes().max(1);
            group.serial += 1;
            let group_serial = group.serial;
            let body = Body::Update(group.rewrite());
            self.pending.push(PendingRecord { waiter: None, group: id, group_serial, body });
        }
        // Groups that were already rewritten release the file once a later record confirms their flush.
        if awaits_confirmation && self.pending.is_empty() {
            self.pending.push(self.tail.next_mark());
        }
    }

    /// Number of files that the live state of all groups would fill. Compacting a log that is at most twice
    /// this size would rewrite the same data endlessly.
    fn live_state_files(&self) -> usize {
        let per_group = raft_log::HEADER_BYTES + 64;
        let bytes: usize = self.groups.values().map(|group| group.live_bytes() + per_group).sum();
        let file_bytes = usize::try_from(self.config.file_bytes).unwrap_or(usize::MAX);
        bytes.div_ceil(file_bytes)
    }

    /// Removes the oldest file if no group needs it. The next removal starts once this one is durable.
    pub(super) fn remove_oldest(&mut self, out: &mut Vec<Action>) {
        if self.check_open().is_err() || self.files().removing {
            return;
        }
        let Some(identity) = self.files().removable() else { return };
        self.files().removing = true;
        let steps = vec![Step::Remove(names::log_file(identity)), Step::SyncDir(None)];
        self.submit(Task::RemoveOldest { file: identity.sequence, is_retry: false }, steps, out);
    }

    /// Resumes a failed removal.
    pub(super) fn retry_removal(&mut self, out: &mut Vec<Action>) {
        if self.check_open().is_ok()
            && let Some((file, steps)) = self.files().failed_removal.take()
        {
            self.submit(Task::RemoveOldest { file, is_retry: true }, steps, out);
        }
    }

    pub(super) fn on_oldest_removed(
        &mut self,
        file: u64,
        is_retry: bool,
        result: JobResult,
        out: &mut Vec<Action>,
    ) {
        if let Err(error) = result {
            let files = self.files();
            let identity = files.all.get(&file).filter(|_| error.kind != disk::ErrorKind::NotFound);
            let remove = identity.map(|identity| Step::Remove(names::log_file(*identity)));
            files.failed_removal = Some((file, remove.into_iter().chain([Step::SyncDir(None)]).collect()));
            out.extend(
                (!is_retry).then(|| Action::LogEvent(LogEvent::RemovalFailed { detail: error.to_string() })),
            );
            return;
        }
        self.files().all.remove(&file);
        self.files().removing = false;
        let oldest = self.files().oldest();
        self.forgotten.retain(|_, tombstone| tombstone.file >= oldest);
        self.remove_oldest(out);
        let idle = self.flush.is_none() && self.pending.is_empty();
        if idle && !self.files().removing && self.check_open().is_ok() {
            self.compact();
            self.flush(out);
        }
    }

    /// Pins or unpins the oldest file on behalf of groups that may exist but are not listed.
    pub(super) fn pin_for_unlisted_groups(&mut self, pin: bool) {
        if let Some(files) = &mut self.files {
            let oldest = files.oldest();
            files.set_pin(MARK_GROUP, pin.then_some(oldest));
        }
    }

    pub(super) fn on_cleanup_completed(&mut self, result: JobResult, out: &mut Vec<Action>) {
        if let Err(error) = result {
            out.push(Action::LogEvent(LogEvent::RemovalFailed { detail: error.to_string() }));
        }
    }
}
