//! Saves and loads snapshot files. A snapshot is written to a temporary file, fsynced and renamed. The log
//! records it only after a directory fsync.

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{RaftIndex, VnodeId, limits};

use super::file_reader::{FileReader, ReadProgress};
use super::flush::{Body, PendingRecord};
use super::request::{Action, Error, LogEvent, Reply, SnapshotMark, Status};
use super::{JobResult, RaftLog, Task, group, names};
use crate::disk::{self, FileId, Step};
use crate::format::raft_snapshot::{self, Id};
use crate::store::RequestId;

/// Snapshot files on disk, and saves and loads in flight.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// Files with a durable directory entry, whether or not the log has recorded them.
    pub(super) on_disk: SortedMap<VnodeId, SortedSet<RaftIndex>>,
    saves: SortedMap<VnodeId, PendingSave>,
    loads: SortedMap<RequestId, PendingLoad>,
}

#[derive(Debug)]
struct PendingSave {
    id: RequestId,
    mark: SnapshotMark,
    data: Bytes,
    file: FileId,
    /// Payload bytes written.
    at: usize,
    /// Index of the directory fsync step in the in-flight job.
    dir_sync_step: Option<usize>,
    /// The group was forgotten during the save.
    abandoned: bool,
}

#[derive(Debug)]
struct PendingLoad {
    group: VnodeId,
    mark: SnapshotMark,
    reader: FileReader,
    /// Covers the payload read so far.
    checksum: crc32fast::Hasher,
}

fn file_id(group: VnodeId, mark: SnapshotMark) -> Id {
    Id { group, index: mark.index, term: mark.term }
}

impl RaftLog {
    pub(super) fn start_save(
        &mut self,
        id: RequestId,
        group: VnodeId,
        mark: SnapshotMark,
        (data, checksum): (Bytes, u32),
        out: &mut Vec<Action>,
    ) -> Result<(), Error> {
        self.check_open()?;
        self.check_group(group)?;
        match self.groups.get(&group) {
            Some(state) => state.check_snapshot(mark)?,
            None => self.new_group(group).check_snapshot(mark)?,
        }
        if self.snapshots.saves.contains_key(&group) {
            return Err(Error::Stale);
        }
        let unconfirmed = self.unconfirmed.iter_mut();
        let flushing = self.flush.iter_mut().flat_map(|flush| flush.retentions.iter_mut());
        unconfirmed.chain(flushing).for_each(|retention| retention.keep_snapshot(group, mark.index));
        let file = self.ids.next_file_id();
        let header = raft_snapshot::encode_header_checksummed(file_id(group, mark), data.len(), checksum);
        let path = names::temp_snapshot(group, mark.index);
        let steps = vec![Step::Create { file, path }, Step::Write { file, at: 0, data: vec![header] }];
        self.snapshots.saves.insert(
            group,
            PendingSave { id, mark, data, file, at: 0, dir_sync_step: None, abandoned: false },
        );
        self.write_next_chunk(group, steps, out);
        Ok(())
    }

    /// Writes the next chunk. The job for the last chunk also renames the file.
    fn write_next_chunk(&mut self, group: VnodeId, mut steps: Vec<Step>, out: &mut Vec<Action>) {
        let Some(save) = self.snapshots.saves.get_mut(&group) else { return };
        let end = save.data.len().min(save.at + limits::SCAN_WINDOW_BYTES);
        let chunk = save.data.slice(save.at..end);
        if !chunk.is_empty() {
            let at = (raft_snapshot::HEADER_BYTES + save.at) as u64;
            steps.push(Step::Write { file: save.file, at, data: vec![chunk] });
        }
        steps.push(Step::Sync(save.file));
        save.at = end;
        if end == save.data.len() {
            let from = names::temp_snapshot(group, save.mark.index);
            let to = names::snapshot(group, save.mark.index);
            steps.extend([Step::Close(save.file), Step::Rename { from, to }]);
            save.dir_sync_step = Some(steps.len());
            steps.push(Step::SyncDir(None));
        }
        self.submit(Task::Save(group), steps, out);
    }

    pub(super) fn on_save_step(&mut self, group: VnodeId, result: JobResult, out: &mut Vec<Action>) {
        let Some(save) = self.snapshots.saves.get(&group) else { return };
        if result.is_ok() && save.at < save.data.len() {
            self.write_next_chunk(group, Vec::new(), out);
            return;
        }
        let Some(save) = self.snapshots.saves.remove(&group) else { return };
        let saved = match result {
            Ok(_) => {
                self.snapshots.on_disk.entry(group).or_default().insert(save.mark.index);
                self.record_snapshot(group, &save)
            }
            // After a failed directory fsync, no new snapshot or log file can be made durable.
            Err(error) if save.dir_sync_step == Some(error.step) => {
                self.fail(error.clone(), out);
                Err(Error::Storage(error))
            }
            Err(error) => {
                let temp = names::temp_snapshot(group, save.mark.index);
                self.submit(Task::CleanUp, vec![Step::Close(save.file), Step::Remove(temp)], out);
                Err(Error::Storage(error))
            }
        };
        match saved {
            Ok(()) => self.flush(out),
            Err(error) => {
                out.push(Action::Reply(save.id, Reply::Failed(error)));
                // If the log has failed, keep the file. The next recovery decides whether it is needed.
                if self.check_open().is_ok() {
                    self.drop_snapshots(group, &SortedSet::from([save.mark.index]), out);
                }
            }
        }
    }

    /// Records a durable snapshot file in the log. The group may have changed while the file was written.
    fn record_snapshot(&mut self, group: VnodeId, save: &PendingSave) -> Result<(), Error> {
        self.check_open()?;
        self.check_group(group)?;
        if save.abandoned {
            return Err(Error::NoSuchGroup);
        }
        if !self.groups.contains_key(&group) {
            let state = self.new_group(group);
            self.forgotten.remove(&group);
            self.groups.insert(group, state);
        }
        let state = self.groups.get_mut(&group).expect("it was just added");
        state.check_snapshot(save.mark)?;
        let update = state.apply_snapshot(save.mark);
        state.serial += 1;
        let group_serial = state.serial;
        let waiter = Some((save.id, Reply::SnapshotSaved));
        self.pending.push(PendingRecord { waiter, group, group_serial, body: Body::Update(update) });
        Ok(())
    }

    /// Removes snapshot files that no durable record refers to.
    pub(super) fn drop_snapshots(
        &mut self,
        group: VnodeId,
        obsolete: &SortedSet<RaftIndex>,
        out: &mut Vec<Action>,
    ) {
        let Some(on_disk) = self.snapshots.on_disk.get_mut(&group) else { return };
        let obsolete = obsolete.iter().filter(|index| on_disk.remove(index));
        let mut steps: Vec<Step> =
            obsolete.map(|index| Step::Remove(names::snapshot(group, *index))).collect();
        if on_disk.is_empty() {
            self.snapshots.on_disk.remove(&group);
        }
        if !steps.is_empty() {
            steps.push(Step::SyncDir(None));
            self.submit(Task::CleanUp, steps, out);
        }
    }

    /// Discards the result of an in-flight save because its group is being forgotten.
    pub(super) fn abandon_save(&mut self, group: VnodeId) {
        if let Some(save) = self.snapshots.saves.get_mut(&group) {
            save.abandoned = true;
        }
    }

    pub(super) fn start_load(
        &mut self,
        id: RequestId,
        group: VnodeId,
        out: &mut Vec<Action>,
    ) -> Result<(), Error> {
        group::check_id(group)?;
        let state = self.groups.get(&group).ok_or(Error::NoSuchGroup)?;
        let mark = state.snapshot();
        if state.status == Status::Damaged {
            return Err(Error::Damaged);
        }
        if mark.index == RaftIndex::ZERO {
            return Err(Error::NoSnapshot);
        }
        let (reader, open) = FileReader::open(self.ids.next_file_id(), names::snapshot(group, mark.index));
        self.snapshots
            .loads
            .insert(id, PendingLoad { group, mark, reader, checksum: crc32fast::Hasher::new() });
        self.submit(Task::Load(id), vec![open], out);
        Ok(())
    }

    pub(super) fn on_load_step(&mut self, id: RequestId, result: JobResult, out: &mut Vec<Action>) {
        let Some(load) = self.snapshots.loads.get_mut(&id) else { return };
        if let Ok(disk::Output::Data(data)) = &result {
            let header_left = raft_snapshot::HEADER_BYTES.saturating_sub(load.reader.bytes_read());
            load.checksum.update(data.get(header_left..).unwrap_or_default());
        }
        let content = match result.map(|output| load.reader.step(output)) {
            Ok(ReadProgress::Step(step)) => {
                self.submit(Task::Load(id), vec![step], out);
                return;
            }
            Ok(ReadProgress::Done(bytes)) => Ok(bytes),
            Err(error) => Err(error),
        };
        let Some(PendingLoad { group, mark, reader, checksum }) = self.snapshots.loads.remove(&id) else {
            return;
        };
        let reply = match content {
            Ok(bytes) => {
                let snapshot = file_id(group, mark);
                let decoded = raft_snapshot::decode_checksummed(snapshot, &bytes, checksum.finalize())
                    .or_else(|error| self.correct_snapshot(snapshot, reader.file, &bytes, out).ok_or(error));
                match decoded {
                    Ok(data) => Reply::Snapshot { mark, data },
                    Err(error) => self.on_snapshot_lost(group, mark, &error.to_string(), out),
                }
            }
            Err(error) if error.kind == disk::ErrorKind::NotFound => {
                self.on_snapshot_lost(group, mark, "missing", out)
            }
            Err(error) => Reply::Failed(Error::Storage(error)),
        };
        self.submit(Task::CleanUp, vec![Step::Close(reader.file)], out);
        out.push(Action::Reply(id, reply));
    }

    /// Corrects one flipped bit in the open snapshot `file`, whose content is `bytes`. Returns the payload.
    ///
    /// Writing the byte in place needs no free space. If that fails, the next read corrects it again.
    pub(super) fn correct_snapshot(
        &mut self,
        id: Id,
        file: FileId,
        bytes: &[u8],
        out: &mut Vec<Action>,
    ) -> Option<Bytes> {
        let (at, bytes) = raft_snapshot::correct_bit(id, bytes)?;
        let position = at as u64;
        let data = vec![bytes.slice(at..=at)];
        self.submit(Task::BestEffort, vec![Step::Write { file, at: position, data }, Step::Sync(file)], out);
        out.push(Action::LogEvent(LogEvent::SnapshotCorrected { group: id.group, position }));
        Some(bytes.slice(raft_snapshot::HEADER_BYTES..))
    }

    /// Marks the group as damaged because its snapshot is missing or corrupt, unless a newer snapshot has
    /// replaced it.
    fn on_snapshot_lost(
        &mut self,
        group: VnodeId,
        mark: SnapshotMark,
        reason: &str,
        out: &mut Vec<Action>,
    ) -> Reply {
        let current = self.groups.get_mut(&group).filter(|state| state.snapshot() == mark);
        if let Some(state) = current {
            state.status = Status::Damaged;
            let detail = format!("snapshot at index {} is {reason}", mark.index);
            out.push(Action::LogEvent(LogEvent::GroupDamaged { group, detail }));
        }
        Reply::Failed(Error::Damaged)
    }
}
