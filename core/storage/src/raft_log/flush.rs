//! Group commit for the Raft log: pending records are encoded, written and fsynced in one job, and then
//! acknowledged.

use bytes::BytesMut;
use types::collections::SortedSet;
use types::{RaftIndex, VnodeId};

use super::files::{ActiveFile, NextFile};
use super::request::{Action, Reply};
use super::{JobResult, RaftLog, Task};
use crate::disk::Step;
use crate::format::raft_log::{self, LogPosition, MARK_GROUP, RecordContext, Update};
use crate::store::RequestId;

/// A record that waits for its flush.
#[derive(Debug)]
pub(super) struct PendingRecord {
    /// The request to complete, and its reply, once the record is durable.
    pub(super) waiter: Option<(RequestId, Reply)>,
    pub(super) group: VnodeId,
    pub(super) group_serial: u64,
    pub(super) body: Body,
}

#[derive(Debug)]
pub(super) enum Body {
    Update(Update),
    Forget,
    Mark,
}

/// An in-flight flush.
#[derive(Debug)]
pub(super) struct Flush {
    pub(super) waiters: Vec<(RequestId, Reply)>,
    /// The end of the log after this flush.
    end: LogPosition,
    /// What each group in the flush still needs once a later record confirms it.
    pub(super) retentions: Vec<Retention>,
    /// Whether the flush contains only marks.
    is_mark: bool,
}

/// State of the end of the log.
#[derive(Debug, Default)]
pub(super) struct Tail {
    /// Serial of the last record.
    pub(super) serial: u64,
    /// Group serial of the last mark record.
    pub(super) mark_serial: u64,
    /// Everything below is durable.
    pub(super) durable: LogPosition,
    /// No later record confirms that the last flush is durable.
    pub(super) needs_mark: bool,
}

/// Which log files and snapshots a group still needs after a flush.
///
/// The rest is released only when a later flush is durable. Until then, corruption of this flush would look
/// like a torn write, and recovery would need the superseded data.
#[derive(Debug)]
pub(super) struct Retention {
    group: VnodeId,
    /// The oldest log file needed, or `None` if the group was removed.
    oldest_file: Option<u64>,
    obsolete_snapshots: SortedSet<RaftIndex>,
}

impl Retention {
    /// Cancels the deletion of a snapshot whose file name is about to be reused.
    pub(super) fn keep_snapshot(&mut self, group: VnodeId, index: RaftIndex) {
        if self.group == group {
            self.obsolete_snapshots.remove(&index);
        }
    }
}

impl Tail {
    pub(super) fn next_mark(&mut self) -> PendingRecord {
        self.mark_serial += 1;
        PendingRecord { waiter: None, group: MARK_GROUP, group_serial: self.mark_serial, body: Body::Mark }
    }
}

/// Encodes consecutive records starting at `current.at`.
pub(super) fn encode(records: &[PendingRecord], current: &ActiveFile, tail: &Tail, out: &mut BytesMut) {
    let start = out.len();
    for (serial, record) in (tail.serial + 1..).zip(records) {
        let context = RecordContext {
            identity: current.identity,
            at: current.at + (out.len() - start) as u64,
            serial,
            group: record.group,
            group_serial: record.group_serial,
            durable_before: tail.durable,
        };
        match &record.body {
            Body::Update(update) => raft_log::encode_update(context, update, out),
            Body::Forget => raft_log::encode_forget(context, out),
            Body::Mark => raft_log::encode_mark(context, out),
        }
    }
}

impl RaftLog {
    /// Starts a flush of all pending records, unless one is in flight.
    pub(super) fn flush(&mut self, out: &mut Vec<Action>) {
        if self.flush.is_some() || self.pending.is_empty() || self.check_open().is_err() {
            return;
        }
        let records = std::mem::take(&mut self.pending);
        let mut data = BytesMut::new();
        let current = self.files().current;
        encode(&records, &current, &self.tail, &mut data);
        if self.roll(data.len() as u64, out) {
            data.clear();
            let current = self.files().current;
            encode(&records, &current, &self.tail, &mut data);
        }
        self.tail.serial += records.len() as u64;
        let ActiveFile { file, at, identity } = self.files().current;
        self.files().current.at = at + data.len() as u64;
        let end = self.files().current.position();
        let retentions = self.assign_to_file(&records, identity.sequence);
        let is_mark = records.iter().all(|record| matches!(record.body, Body::Mark));
        let waiters = records.into_iter().filter_map(|record| record.waiter).collect();
        self.flush = Some(Flush { waiters, end, retentions, is_mark });
        let write = Step::Write { file, at, data: vec![data.freeze()] };
        self.submit(Task::Flush, vec![write, Step::Sync(file)], out);
    }

    /// Assigns all accepted changes to the file `sequence`, and returns what their groups need afterwards.
    fn assign_to_file(&mut self, records: &[PendingRecord], sequence: u64) -> Vec<Retention> {
        let mut retentions = Vec::new();
        for record in records.iter().filter(|record| record.group != MARK_GROUP) {
            let group = record.group;
            if let Some(forgotten) = self.forgotten.get_mut(&group) {
                forgotten.file = sequence;
            }
            let mut obsolete_snapshots = self.snapshots.on_disk.get(&group).cloned().unwrap_or_default();
            let oldest_file = self.groups.get_mut(&group).map(|state| {
                state.assign_to_file(sequence);
                let _needed = obsolete_snapshots.split_off(&state.snapshot().index);
                state.oldest_file()
            });
            retentions.push(Retention { group, oldest_file, obsolete_snapshots });
        }
        retentions
    }

    /// Switches to the preallocated file if `len` more bytes do not fit in the active one. If it is not ready
    /// yet, the active file grows instead, which is slower but equally safe.
    fn roll(&mut self, len: u64, out: &mut Vec<Action>) -> bool {
        let file_bytes = self.config.file_bytes;
        let files = self.files();
        let current = files.current;
        if current.at == 0 || current.at + len <= file_bytes {
            return false;
        }
        let NextFile::Ready { identity, file } = files.next else { return false };
        files.current = ActiveFile { identity, file, at: 0 };
        files.next = NextFile::None;
        self.submit(Task::CleanUp, vec![Step::Close(current.file)], out);
        self.start_preallocation(out);
        true
    }

    pub(super) fn on_flush_completed(&mut self, result: JobResult, out: &mut Vec<Action>) {
        if let Err(error) = result {
            self.fail(error, out);
            return;
        }
        let Some(flush) = self.flush.take() else { return };
        self.tail.durable = flush.end;
        self.tail.needs_mark = !flush.is_mark;
        let confirmed = std::mem::replace(&mut self.unconfirmed, flush.retentions);
        for retention in confirmed {
            self.files().set_pin(retention.group, retention.oldest_file);
            self.drop_snapshots(retention.group, &retention.obsolete_snapshots, out);
        }
        let files = self.files.as_mut().expect("an open log has files");
        self.unconfirmed
            .iter()
            .for_each(|retention| files.extend_pin(retention.group, retention.oldest_file));
        out.extend(flush.waiters.into_iter().map(|(id, reply)| Action::Reply(id, reply)));
        self.compact();
        self.remove_oldest(out);
        self.retry_preallocation(false, out);
        self.flush(out);
    }
}
