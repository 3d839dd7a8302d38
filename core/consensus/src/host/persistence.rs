//! Translates the groups' storage actions into requests to the shared log, and routes the replies.

use bytes::Bytes;
use raft::{Image, Persist, PersistId, Recovered};
use storage::raft_log::{self, StartError};
use storage::store::RequestId;
use types::{RaftIndex, VnodeId};

use super::{Host, LoadedReplica, QueuedAction, Stage};
use crate::action::{Action, Stop};

/// Why a log request was made. The `u64` is the incarnation of the group's slot.
#[derive(Clone, Copy, Debug)]
pub(super) enum LogRequest {
    Persist(VnodeId, u64, PersistId),
    /// Saves a snapshot received from the leader.
    InstallSnapshot(VnodeId, u64),
    /// Saves the snapshot that makes this node the only voter.
    Force(VnodeId, u64),
    /// Saves a snapshot of the local state machine.
    SaveSnapshot(VnodeId, u64, RaftIndex),
    /// Loads the snapshot to send it to a lagging member.
    LoadSnapshot(VnodeId, u64, raft::SnapshotMark),
    /// Loads the snapshot to recover the replica.
    Recover(VnodeId, u64),
    /// Writes a registry change.
    Register(VnodeId, u64),
    /// Deletes an earlier replica's data.
    Clear(VnodeId, u64),
    /// Waits for in-flight writes before the replica is reloaded from storage.
    Barrier(VnodeId, u64),
    /// Deletes the data of a group that this node has left.
    Leave(VnodeId),
    ReadRegistry,
    SaveRegistry(RaftIndex),
}

impl Host {
    pub(super) fn track_request(&mut self, purpose: LogRequest) -> RequestId {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        self.log_requests.insert(id, purpose);
        id
    }

    pub(super) fn emit(&mut self, action: Action) {
        self.queue.push_back(QueuedAction::Host(action));
    }

    /// Processes the log's actions until none remain.
    pub(super) fn drain_log_actions(&mut self) {
        while !self.log_actions.is_empty() {
            for action in std::mem::take(&mut self.log_actions) {
                match action {
                    raft_log::Action::Disk(job) => self.emit(Action::Disk(job)),
                    raft_log::Action::Reply(id, reply) => self.on_log_reply(id, reply),
                    raft_log::Action::Started { .. } => self.read_registry(),
                    raft_log::Action::StartFailed(error) => self.emit(Action::Stop(stop_reason(&error))),
                    raft_log::Action::LogEvent(event) => {
                        let failed = match &event {
                            raft_log::LogEvent::Failed { detail } => Some(detail.clone()),
                            _ => None,
                        };
                        self.emit(Action::LogEvent(event));
                        if let Some(detail) = failed {
                            self.fail(detail);
                        }
                    }
                }
            }
        }
    }

    /// Queues a write. It is submitted after any snapshot that is being installed.
    pub(super) fn persist(&mut self, group: VnodeId, persist: Persist) {
        if let Some(slot) = self.slots.get_mut(&group)
            && let Stage::Running(_) = slot.stage
        {
            slot.persists.push_back(persist);
            self.submit_queued_persists(group);
        }
    }

    fn submit_queued_persists(&mut self, group: VnodeId) {
        while let Some(slot) = self.slots.get_mut(&group)
            && slot.installing.is_none()
            && let Some(persist) = slot.persists.pop_front()
        {
            let incarnation = slot.incarnation;
            match &persist.snapshot {
                None => self.append(group, incarnation, persist),
                Some(snapshot) => {
                    let image =
                        Image::decode_checksummed(snapshot.image.clone(), Image::checksum(&snapshot.image));
                    let state = image.expect("the group has verified the image").state;
                    slot.installing = Some(persist);
                    self.emit(Action::DecodeSnapshot { group, incarnation, state });
                }
            }
        }
    }

    /// Continues after an [`Action::DecodeSnapshot`]. Returns `false` if that replica has been reset since.
    pub fn install_snapshot(&mut self, group: VnodeId, incarnation: u64) -> bool {
        let slot = self.slots.get_mut(&group).filter(|slot| slot.incarnation == incarnation);
        let Some(snapshot) = slot.and_then(|slot| slot.installing.as_mut()?.snapshot.take()) else {
            return false;
        };
        self.write_image(
            LogRequest::InstallSnapshot(group, incarnation),
            group,
            snapshot.mark,
            snapshot.image,
        );
        true
    }

    pub(super) fn write_image(
        &mut self,
        purpose: LogRequest,
        group: VnodeId,
        mark: raft::SnapshotMark,
        image: Bytes,
    ) {
        let id = self.track_request(purpose);
        let checksum = Image::checksum(&image);
        let mark = raft_log::SnapshotMark { index: mark.index, term: mark.term };
        self.log.save_checksummed_snapshot(id, group, mark, (image, checksum), &mut self.log_actions);
        self.drain_log_actions();
    }

    fn append(&mut self, group: VnodeId, incarnation: u64, persist: Persist) {
        let entry =
            |entry: raft::Entry| raft_log::Entry { index: entry.index, term: entry.term, data: entry.data };
        let hard = persist.hard_state;
        let append = raft_log::Append {
            truncate_from: None,
            entries: persist.entries.into_iter().map(entry).collect(),
            hard_state: Some(raft_log::HardState {
                term: hard.term,
                voted_for: hard.voted_for,
                commit: hard.commit,
            }),
        };
        let id = self.track_request(LogRequest::Persist(group, incarnation, persist.id));
        self.log.append(id, group, append, &mut self.log_actions);
        self.drain_log_actions();
    }

    fn on_log_reply(&mut self, id: RequestId, reply: raft_log::Reply) {
        use raft_log::Reply as R;
        let Some(purpose) = self.log_requests.remove(&id) else { return };
        if let Some((group, incarnation)) = purpose.slot()
            && self.slots.get(&group).is_none_or(|slot| slot.incarnation != incarnation)
        {
            return;
        }
        match (purpose, reply) {
            (LogRequest::Persist(group, _, id), R::Appended) => self.on_persisted(group, id),
            (LogRequest::Persist(group, ..) | LogRequest::Barrier(group, _), R::Failed(error)) => {
                self.on_persist_failed(group, &error);
            }
            (LogRequest::Barrier(group, _), R::Appended)
            | (LogRequest::Force(group, _), R::SnapshotSaved) => self.reload_replica(group),
            (LogRequest::InstallSnapshot(group, incarnation), R::SnapshotSaved) => {
                self.on_snapshot_installed(group, incarnation)
            }
            (LogRequest::InstallSnapshot(group, _) | LogRequest::Force(group, _), R::Failed(error)) => {
                self.on_install_failed(group, &error)
            }
            (LogRequest::SaveSnapshot(group, _, index), R::SnapshotSaved) => {
                self.step(group, raft::Event::SnapshotSaved { index });
            }
            (LogRequest::SaveSnapshot(group, _, index), R::Failed(_)) => {
                self.step(group, raft::Event::SnapshotFailed { index });
            }
            (LogRequest::LoadSnapshot(group, ..), R::Snapshot { mark, data }) => {
                let mark = raft::SnapshotMark { index: mark.index, term: mark.term };
                self.step(group, raft::Event::SnapshotLoaded { mark, image: data });
            }
            (LogRequest::LoadSnapshot(group, ..), R::Failed(raft_log::Error::Damaged)) => {
                self.mark_lost(group)
            }
            (LogRequest::LoadSnapshot(group, _, mark), R::Failed(_)) => {
                self.step(group, raft::Event::SnapshotLoadFailed { mark });
            }
            (LogRequest::Recover(group, _), R::Snapshot { data, .. }) => {
                self.recover_replica(group, Some(data))
            }
            (LogRequest::Recover(group, _), R::Failed(_)) => self.mark_lost(group),
            (LogRequest::Register(group, _), R::Appended) => self.on_registration_durable(group),
            (LogRequest::Clear(group, _), R::Forgotten) => self.on_old_data_cleared(group),
            (LogRequest::Leave(group), R::Forgotten) => self.emit(Action::Left { group }),
            (LogRequest::ReadRegistry, R::Snapshot { data, .. }) => self.on_registry_read(Some(data)),
            (LogRequest::SaveRegistry(index), R::SnapshotSaved) => self.registry_snapshot_index = index,
            // Retried once the registry has grown further.
            (LogRequest::SaveRegistry(_), R::Failed(_)) => {}
            (
                LogRequest::Register(..)
                | LogRequest::Clear(..)
                | LogRequest::Leave(_)
                | LogRequest::ReadRegistry,
                R::Failed(error),
            ) => self.on_registry_failed(purpose, &error),
            (purpose, reply) => unreachable!("unexpected reply to {purpose:?}: {reply:?}"),
        }
    }

    fn on_persisted(&mut self, group: VnodeId, id: PersistId) {
        self.step(group, raft::Event::Persisted(id));
    }

    /// Handles a write that has failed permanently.
    fn on_persist_failed(&mut self, group: VnodeId, error: &raft_log::Error) {
        match error {
            // Only this group's snapshot was found corrupt, so the other groups continue.
            raft_log::Error::Damaged => self.mark_lost(group),
            raft_log::Error::Storage(_) => self.fail(error.to_string()),
            raft_log::Error::InvalidChange(_)
            | raft_log::Error::NotStarted
            | raft_log::Error::NoSuchGroup
            | raft_log::Error::NoSnapshot
            | raft_log::Error::Stale => self.fail(format!("cannot persist Raft group {group}: {error}")),
        }
    }

    fn on_snapshot_installed(&mut self, group: VnodeId, incarnation: u64) {
        let persist = self.slots.get_mut(&group).and_then(|slot| slot.installing.take());
        if let Some(persist) = persist {
            self.append(group, incarnation, persist);
        }
        self.submit_queued_persists(group);
    }

    /// The volume is full, or an earlier replica's snapshot is still being written. The log is intact but no
    /// longer matches the replica's memory, so the replica is reloaded from storage as after a restart.
    fn on_install_failed(&mut self, group: VnodeId, error: &raft_log::Error) {
        match error {
            raft_log::Error::Damaged => self.mark_lost(group),
            // All replicas have already been stopped.
            raft_log::Error::Storage(_) if self.has_failed => {}
            raft_log::Error::Storage(_)
            | raft_log::Error::Stale
            | raft_log::Error::NoSuchGroup
            | raft_log::Error::NoSnapshot
            | raft_log::Error::NotStarted
            | raft_log::Error::InvalidChange(_) => self.reload_after_barrier(group),
        }
    }

    /// Stops the replica and waits for its in-flight writes, so that everything it reloads is durable.
    fn reload_after_barrier(&mut self, group: VnodeId) {
        let Some(replica) = self.slots.get(&group).map(|slot| slot.replica) else { return };
        let incarnation = self.reset_slot(group, replica);
        let id = self.track_request(LogRequest::Barrier(group, incarnation));
        self.log.append(id, group, raft_log::Append::default(), &mut self.log_actions);
        self.drain_log_actions();
    }

    /// Rebuilds a replica's state from its snapshot, if it has one, and its log entries.
    pub(super) fn recover_replica(&mut self, group: VnodeId, snapshot: Option<Bytes>) {
        let (Some(slot), Some(view)) = (self.slots.get(&group), self.log.group(group)) else { return };
        debug_assert!(matches!(slot.stage, Stage::Preparing));
        let first = view.snapshot.index.next();
        let end = view.last.index.next();
        let entries = self.log.entries(group, first, end);
        let image = snapshot.map(Image::decode).transpose();
        let (Some(entries), Ok(image)) = (entries, image) else { return self.mark_lost(group) };
        let entry =
            |entry: raft_log::Entry| raft::Entry { index: entry.index, term: entry.term, data: entry.data };
        let hard = view.hard_state;
        let (members, state) = match image {
            Some(Image { members, state }) => (members, Some(state)),
            None => (raft::Members::none(), None),
        };
        let recovered = Recovered {
            hard_state: raft::HardState { term: hard.term, voted_for: hard.voted_for, commit: hard.commit },
            snapshot: raft::SnapshotMark { index: view.snapshot.index, term: view.snapshot.term },
            members,
            entries: entries.into_iter().map(entry).collect(),
        };
        self.mark_loaded(group, recovered, state);
    }

    pub(super) fn mark_loaded(&mut self, group: VnodeId, recovered: Recovered, state: Option<Bytes>) {
        let initial_members = self.initial_members(group);
        let Some(slot) = self.slots.get_mut(&group) else { return };
        let is_blank = recovered.is_blank();
        slot.stage = Stage::Loaded(Box::new(LoadedReplica { initial_members, recovered }));
        self.emit(Action::ReplicaLoaded { group, state, is_blank });
    }
}

impl LogRequest {
    /// The group and slot incarnation that the request belongs to.
    fn slot(self) -> Option<(VnodeId, u64)> {
        match self {
            Self::Persist(group, incarnation, _)
            | Self::InstallSnapshot(group, incarnation)
            | Self::Force(group, incarnation)
            | Self::SaveSnapshot(group, incarnation, _)
            | Self::LoadSnapshot(group, incarnation, _)
            | Self::Recover(group, incarnation)
            | Self::Register(group, incarnation)
            | Self::Barrier(group, incarnation)
            | Self::Clear(group, incarnation) => Some((group, incarnation)),
            Self::Leave(_) | Self::ReadRegistry | Self::SaveRegistry(_) => None,
        }
    }
}

fn stop_reason(error: &StartError) -> Stop {
    match error {
        StartError::Disk(error) => Stop::Unreadable(error.to_string()),
        StartError::NewerVersion(_) => Stop::LaterFormat(error.to_string()),
        StartError::LogMissing | StartError::DuplicateSequence(_) => Stop::Damaged(error.to_string()),
    }
}
