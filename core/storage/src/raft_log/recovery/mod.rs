//! Raft log recovery: list the directory, scan and replay the records, verify snapshots, and repair the tail
//! before serving requests.
//!
//! Recovery is safe to repeat after a power loss. It modifies only data at or past the last durable position,
//! or a flipped bit in a snapshot, and removes only files that no replay outcome needs.
//!
//! The tail is repaired in this order, with each step durable before the next:
//! - Files past the end are removed, newest first.
//! - Data not known to be durable is rewritten, because a failed fsync may have left it only in the page
//!   cache.
//! - The rest of the file is zeroed, so that remains of a torn flush never follow a later record.
//! - A mark confirms that all of this is durable.

mod replay;
pub(super) mod salvage;
mod scan;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use types::collections::{SharedSort, SortedMap};
use types::{RaftIndex, VnodeId};

use super::file_reader::{FileReader, ReadProgress};
use super::files::{ActiveFile, Files, salt};
use super::flush::{self, Body, PendingRecord, Tail};
use super::group::Group;
use super::names::{self, FileKind};
use super::request::{Action, LogEvent, SnapshotMark, StartError, Status};
use super::{JobResult, Phase, RaftLog, Task, Tombstone};
use crate::disk::{self, FileId, Output, Step};
use crate::format::raft_log::{FileIdentity, LogPosition, MARK_GROUP};
use crate::format::raft_snapshot::{self, Id};
use replay::ReplayOutcome;
use scan::Scan;

/// State of a recovery in progress.
#[derive(Debug)]
pub(super) struct Recovery {
    stage: Stage,
    found: Vec<FileKind>,
    foreign: Vec<String>,
    logs: SortedMap<u64, FileIdentity>,
    /// The handle and content of each log file. The files stay open until the last one is determined.
    data: SortedMap<u64, (FileId, Bytes)>,
    scan: Scan,
    outcome: ReplayOutcome,
    current: Option<ActiveFile>,
}

#[derive(Debug)]
enum Stage {
    Listing,
    Scanning {
        remaining: VecDeque<FileIdentity>,
        reader: Option<(FileIdentity, FileReader)>,
    },
    Verifying {
        remaining: VecDeque<(VnodeId, SnapshotMark)>,
        reader: Option<(VnodeId, SnapshotMark, FileReader)>,
    },
    Repairing,
}

/// Rewrites `[from, to)` of a file with the bytes that were read from it.
fn rewrite(file: FileId, data: &Bytes, from: u64, to: u64, steps: &mut Vec<Step>) {
    let clamp = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(data.len());
    let bytes = &data[clamp(from)..clamp(to)];
    if !bytes.is_empty() {
        // Copy the bytes so that the job does not keep the whole file in memory.
        steps.push(Step::Write { file, at: from, data: vec![Bytes::copy_from_slice(bytes)] });
    }
}

impl Recovery {
    pub(super) fn new() -> Self {
        Self {
            stage: Stage::Listing,
            found: Vec::new(),
            foreign: Vec::new(),
            logs: SortedMap::new(),
            data: SortedMap::new(),
            scan: Scan::default(),
            outcome: ReplayOutcome::default(),
            current: None,
        }
    }

    fn on_listing(&mut self, entries: Vec<disk::Entry>) -> Result<(), StartError> {
        for entry in entries {
            match names::parse(&entry.name) {
                _ if entry.is_dir => self.foreign.push(entry.name),
                FileKind::Foreign => self.foreign.push(entry.name),
                FileKind::Log(identity) => {
                    if self.logs.insert(identity.sequence, identity).is_some() {
                        return Err(StartError::DuplicateSequence(identity.sequence));
                    }
                }
                found @ (FileKind::Snapshot(..) | FileKind::TempSnapshot(..)) => self.found.push(found),
            }
        }
        self.foreign.shared_sort();
        let snapshot = |found: &FileKind| matches!(found, FileKind::Snapshot(..));
        if self.logs.is_empty() && self.found.iter().any(snapshot) {
            return Err(StartError::LogMissing);
        }
        Ok(())
    }
}

impl RaftLog {
    /// Handles the result of the last recovery job.
    pub(super) fn recover(&mut self, result: JobResult, out: &mut Vec<Action>) {
        let Phase::Starting(mut recovery) = std::mem::replace(&mut self.phase, Phase::New) else { return };
        match self.recover_step(&mut recovery, result, out) {
            Ok(false) => self.phase = Phase::Starting(recovery),
            Ok(true) => self.open(*recovery, out),
            Err(error) => out.push(Action::StartFailed(error)),
        }
    }

    /// Advances by one job. Returns `true` when recovery is complete.
    fn recover_step(
        &mut self,
        recovery: &mut Recovery,
        result: JobResult,
        out: &mut Vec<Action>,
    ) -> Result<bool, StartError> {
        match &mut recovery.stage {
            Stage::Listing => {
                if let Output::Entries(entries) = result? {
                    recovery.on_listing(entries)?;
                }
                let remaining = recovery.logs.values().copied().collect();
                recovery.stage = Stage::Scanning { remaining, reader: None };
                self.scan_next(recovery, None, out)?;
            }
            Stage::Scanning { .. } => self.scan_next(recovery, Some(result?), out)?,
            Stage::Verifying { .. } => self.verify_next(recovery, Some(result), out),
            Stage::Repairing => {
                result?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn scan_next(
        &mut self,
        recovery: &mut Recovery,
        output: Option<Output>,
        out: &mut Vec<Action>,
    ) -> Result<(), StartError> {
        let Stage::Scanning { remaining, reader } = &mut recovery.stage else { return Ok(()) };
        if let (Some((identity, file_reader)), Some(output)) = (reader, output) {
            match file_reader.step(output) {
                ReadProgress::Step(step) => {
                    self.submit(Task::Recover, vec![step], out);
                    return Ok(());
                }
                ReadProgress::Done(bytes) => {
                    recovery.scan.scan_file(*identity, &bytes).map_err(StartError::NewerVersion)?;
                    recovery.data.insert(identity.sequence, (file_reader.file, bytes));
                }
            }
        }
        if let Some(identity) = remaining.pop_front() {
            let (next, open) = FileReader::open(self.ids.next_file_id(), names::log_file(identity));
            recovery.stage =
                Stage::Scanning { remaining: std::mem::take(remaining), reader: Some((identity, next)) };
            self.submit(Task::Recover, vec![open], out);
            return Ok(());
        }
        let scan = std::mem::take(&mut recovery.scan);
        recovery.outcome = replay::replay(scan);
        let referenced = |(id, group): (&VnodeId, &replay::ReplayedGroup)| {
            let needed = group.damage.is_none() && !group.forgotten && group.snapshot().index.0 > 0;
            needed.then(|| (*id, group.snapshot()))
        };
        let remaining = recovery.outcome.groups.iter().filter_map(referenced).collect();
        recovery.stage = Stage::Verifying { remaining, reader: None };
        self.verify_next(recovery, None, out);
        Ok(())
    }

    /// Verifies each snapshot that the log refers to. A missing, corrupt or unreadable one marks its group as
    /// damaged.
    fn verify_next(&mut self, recovery: &mut Recovery, result: Option<JobResult>, out: &mut Vec<Action>) {
        let Stage::Verifying { remaining, reader } = &mut recovery.stage else { return };
        if let (Some((group, mark, file_reader)), Some(result)) = (reader, result) {
            let verified = match result.map(|output| file_reader.step(output)) {
                Ok(ReadProgress::Step(step)) => {
                    self.submit(Task::Recover, vec![step], out);
                    return;
                }
                Ok(ReadProgress::Done(bytes)) => {
                    let id = Id { group: *group, index: mark.index, term: mark.term };
                    raft_snapshot::decode(id, &bytes)
                        .or_else(|error| {
                            self.correct_snapshot(id, file_reader.file, &bytes, out).ok_or(error)
                        })
                        .map(|_| ())
                        .map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            self.submit(Task::CleanUp, vec![Step::Close(file_reader.file)], out);
            if let (Err(reason), Some(state)) = (verified, recovery.outcome.groups.get_mut(group)) {
                state.damage = Some(format!("snapshot at index {}: {reason}", mark.index));
            }
        }
        if let Some((group, mark)) = remaining.pop_front() {
            let (next, open) = FileReader::open(self.ids.next_file_id(), names::snapshot(group, mark.index));
            let remaining = std::mem::take(remaining);
            recovery.stage = Stage::Verifying { remaining, reader: Some((group, mark, next)) };
            self.submit(Task::Recover, vec![open], out);
            return;
        }
        recovery.stage = Stage::Repairing;
        self.repair(recovery, out);
    }

    /// Repairs the tail of the log so that new records can be appended.
    fn repair(&mut self, recovery: &mut Recovery, out: &mut Vec<Action>) {
        let temp_files = recovery.found.iter().filter_map(|found| match found {
            FileKind::TempSnapshot(group, index) => Some(Step::Remove(names::temp_snapshot(*group, *index))),
            FileKind::Log(_) | FileKind::Snapshot(..) | FileKind::Foreign => None,
        });
        let mut steps: Vec<Step> = temp_files.collect();
        let first = recovery.logs.keys().next().copied();
        let end = recovery.outcome.end.or(first.map(|file| LogPosition { file, at: 0 }));
        let current = match end {
            Some(end) => self.repair_end(recovery, end, &mut steps),
            None => self.create_first_file(recovery, &mut steps),
        };
        let ActiveFile { file, at, identity } = current;
        let outcome = &mut recovery.outcome;
        let mut tail = Tail { serial: outcome.serial, mark_serial: outcome.mark_serial, ..Tail::default() };
        tail.durable = current.position();
        let mut mark = BytesMut::new();
        flush::encode(&[tail.next_mark()], &current, &tail, &mut mark);
        tail.serial += 1;
        let end = at + mark.len() as u64;
        tail.durable = LogPosition { file: identity.sequence, at: end };
        steps.extend([Step::Write { file, at, data: vec![mark.freeze()] }, Step::Sync(file)]);
        self.tail = tail;
        recovery.current = Some(ActiveFile { at: end, ..current });
        self.submit(Task::Recover, steps, out);
    }

    fn repair_end(&mut self, recovery: &mut Recovery, end: LogPosition, steps: &mut Vec<Step>) -> ActiveFile {
        let past = recovery.logs.split_off(&(end.file + 1));
        for identity in past.values().rev() {
            steps.extend([Step::Remove(names::log_file(*identity)), Step::SyncDir(None)]);
        }
        let identity = recovery.logs[&end.file];
        // Usually only the last file has unconfirmed bytes. Two files do if the last flush ended exactly at
        // the end of a file.
        let durable = recovery.outcome.durable;
        for (sequence, (file, data)) in recovery.data.range(durable.file.min(end.file)..end.file) {
            let from = if *sequence == durable.file { durable.at } else { 0 };
            rewrite(*file, data, from, data.len() as u64, steps);
            steps.push(Step::Sync(*file));
        }
        let (file, data) = recovery.data.remove(&end.file).expect("every listed file was read");
        let from = if durable.file == end.file { durable.at.min(end.at) } else { 0 };
        rewrite(file, &data, from, end.at, steps);
        let len = (data.len() as u64).max(self.config.file_bytes).saturating_sub(end.at);
        if len > 0 {
            steps.push(Step::Zero { file, at: end.at, len });
        }
        steps.push(Step::Sync(file));
        ActiveFile { identity, file, at: end.at }
    }

    fn create_first_file(&mut self, recovery: &mut Recovery, steps: &mut Vec<Step>) -> ActiveFile {
        let identity = FileIdentity { sequence: 1, salt: salt(self.config.seed, 1) };
        let file = self.ids.next_file_id();
        let len = self.config.file_bytes;
        recovery.logs.insert(identity.sequence, identity);
        steps.extend([
            Step::Create { file, path: names::log_file(identity) },
            Step::Zero { file, at: 0, len },
            Step::Sync(file),
            Step::SyncDir(None),
        ]);
        ActiveFile { identity, file, at: 0 }
    }

    /// Installs the recovered state and starts serving requests.
    fn open(&mut self, recovery: Recovery, out: &mut Vec<Action>) {
        let Recovery { found, foreign, logs, data, outcome, current, .. } = recovery;
        let current = current.expect("tail repair chose the active file");
        self.phase = Phase::Open;
        let torn_at = outcome.end.filter(|_| outcome.torn);
        self.files = Some(Files::new(logs, current));
        self.adopt(outcome, out);
        if let Some(LogPosition { file, at: position }) = torn_at {
            out.push(Action::LogEvent(LogEvent::TornTail { file, position }));
        }
        let closes: Vec<Step> = data.into_values().map(|(file, _)| Step::Close(file)).collect();
        if !closes.is_empty() {
            self.submit(Task::CleanUp, closes, out);
        }
        self.adopt_snapshots(&found, out);
        self.start_preallocation(out);
        out.push(Action::Started { foreign });
        self.remove_oldest(out);
        if self.pending.is_empty() && !self.files().removing {
            self.compact();
        }
        self.flush(out);
    }

    fn adopt(&mut self, outcome: ReplayOutcome, out: &mut Vec<Action>) {
        out.extend(outcome.damage.into_iter().map(Action::LogEvent));
        self.unlisted_possible = outcome.unlisted_possible;
        if self.unlisted_possible {
            out.push(Action::LogEvent(LogEvent::UnlistedGroupsPossible));
            self.pin_for_unlisted_groups(true);
        }
        let oldest = self.files().oldest();
        for (id, replayed) in outcome.groups {
            let serial = replayed.group_serial;
            let file = replayed.file;
            match &replayed.damage {
                Some(detail) => {
                    let mut group = Group::new(serial);
                    group.status = Status::Damaged;
                    self.groups.insert(id, group);
                    self.files().set_pin(id, Some(oldest));
                    out.push(Action::LogEvent(LogEvent::GroupDamaged { group: id, detail: detail.clone() }));
                }
                None if replayed.forgotten => {
                    self.forgotten.insert(id, Tombstone { serial, file });
                }
                None => {
                    let state = replayed.to_state();
                    let mut group = Group::recovered(state.hard, state.snapshot, state.entries, file, serial);
                    self.files().set_pin(id, Some(group.oldest_file()));
                    // A record after the loss proves to later recoveries that this group was unaffected.
                    if replayed.serial < outcome.lost_upto {
                        group.serial += 1;
                        let group_serial = group.serial;
                        let body = Body::Update(group.rewrite());
                        self.pending.push(PendingRecord { waiter: None, group: id, group_serial, body });
                    }
                    self.groups.insert(id, group);
                }
            }
        }
    }

    /// Keeps the snapshots that the log refers to and those of damaged or unlisted groups, and removes the
    /// rest.
    fn adopt_snapshots(&mut self, found: &[FileKind], out: &mut Vec<Action>) {
        let mut steps = Vec::new();
        for found in found {
            let FileKind::Snapshot(group, index) = *found else { continue };
            if self.is_obsolete(group, index) {
                steps.push(Step::Remove(names::snapshot(group, index)));
            } else {
                self.snapshots.on_disk.entry(group).or_default().insert(index);
            }
        }
        if !steps.is_empty() {
            steps.push(Step::SyncDir(None));
            self.submit(Task::CleanUp, steps, out);
        }
    }

    fn is_obsolete(&self, group: VnodeId, index: RaftIndex) -> bool {
        match self.groups.get(&group) {
            Some(state) => state.status == Status::Intact && state.snapshot().index != index,
            None => group == MARK_GROUP || self.forgotten.contains_key(&group) || !self.unlisted_possible,
        }
    }
}
