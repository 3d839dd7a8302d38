//! Creates, replaces and removes local Raft replicas.
//!
//! Joining takes three durable steps: register the replica as joining, delete any earlier replica's data, and
//! register it as active. After a crash between two steps, the next start resumes the sequence.

use bytes::Bytes;
use raft::{Recovered, ReplicaId};
use storage::raft_log;
use types::collections::SharedSort;
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::messaging::Departed;
use super::persistence::LogRequest;
use super::{Host, Slot, Stage};
use crate::action::{Action, Stop};
use crate::registry::{Registration, Registry, ReplicaState};

/// The reserved group id under which the registry is stored in the log.
pub(super) const REGISTRY: VnodeId = VnodeId(u64::MAX - 1);
/// The registry is not replicated, so all its entries have the same term.
pub(super) const TERM: Term = Term(1);
/// The registry is snapshotted after this many changes.
const REGISTRY_ENTRIES_MAX: u64 = 256;

/// Ids from `REGISTRY` upwards are reserved for the registry and the log, whatever a peer sends.
fn is_valid_group_id(group: VnodeId) -> bool {
    group < REGISTRY
}

impl Host {
    /// Creates this node's replica of a new group. Every initial member must be given the same list.
    /// [`Action::ReplicaLoaded`] follows.
    ///
    /// Does nothing if the node has ever had a replica of the group. Also does nothing before
    /// [`Action::Loaded`], when that is not yet known, so the caller must retry afterwards.
    pub fn create_group(&mut self, group: VnodeId, initial_members: &[NodeId]) {
        if !self.is_loaded || self.registry.get(group).is_some() || !is_valid_group_id(group) {
            return;
        }
        let mut initial_members = initial_members.to_vec();
        initial_members.shared_sort();
        initial_members.dedup();
        let Some(index) = initial_members.iter().position(|node| *node == self.config.node) else { return };
        let replica = ReplicaId(index as u64 + 1);
        self.reset_slot(group, replica);
        self.write_registration(
            group,
            Registration { replica, state: ReplicaState::Active { initial_members } },
        );
    }

    /// Creates a replica because a peer addressed a new replica id on this node.
    pub(super) fn join(&mut self, group: VnodeId, replica: ReplicaId) {
        let highest = self.registry.get(group).map_or(ReplicaId(0), |registration| registration.replica);
        if replica <= highest || !is_valid_group_id(group) {
            return;
        }
        self.reset_slot(group, replica);
        self.write_registration(group, Registration { replica, state: ReplicaState::Joining });
    }

    /// Removes the local replica of a permanently deleted group. [`Action::Left`] follows. Does nothing while
    /// the replica is waiting for storage.
    pub fn dissolve(&mut self, group: VnodeId) {
        if let Some(slot) = self.slots.get(&group) {
            self.leave(group, slot.replica);
        }
    }

    /// Removes the local replica if its id is `replica`.
    pub(super) fn leave(&mut self, group: VnodeId, replica: ReplicaId) {
        let Some(slot) = self.slots.get(&group) else { return };
        let is_target = slot.replica == replica;
        if !is_target || matches!(slot.stage, Stage::Preparing) {
            return;
        }
        let replica = slot.replica;
        self.reset_slot(group, replica);
        self.write_registration(group, Registration { replica, state: ReplicaState::Removed });
    }

    /// Stops any current replica and starts a new slot incarnation, which it returns. Completions for the old
    /// one are ignored.
    pub(super) fn reset_slot(&mut self, group: VnodeId, replica: ReplicaId) -> u64 {
        self.stop_replica(group);
        self.last_incarnation += 1;
        let slot = Slot {
            incarnation: self.last_incarnation,
            replica,
            stage: Stage::Preparing,
            installing: None,
            persists: std::collections::VecDeque::new(),
            requested_snapshot: None,
            departed: Departed::default(),
        };
        self.slots.insert(group, slot);
        self.last_incarnation
    }

    fn incarnation(&self, group: VnodeId) -> u64 {
        self.slots.get(&group).map_or(0, |slot| slot.incarnation)
    }

    fn write_registration(&mut self, group: VnodeId, registration: Registration) {
        let index = self.registry_next;
        self.registry_next = index.next();
        let data = Registry::encode_entry(group, &registration);
        self.registry.set(group, registration);
        let hard_state = raft_log::HardState { term: TERM, voted_for: None, commit: index };
        let append = raft_log::Append {
            truncate_from: None,
            entries: vec![raft_log::Entry { index, term: TERM, data }],
            hard_state: Some(hard_state),
        };
        let id = self.track_request(LogRequest::Register(group, self.incarnation(group)));
        self.log.append(id, REGISTRY, append, &mut self.log_actions);
        self.drain_log_actions();
    }

    /// Takes the next step after a registry change has become durable.
    pub(super) fn on_registration_durable(&mut self, group: VnodeId) {
        let Some(registration) = self.registry.get(group) else { return };
        match registration.state {
            ReplicaState::Active { .. } => self.mark_loaded(group, Recovered::default(), None),
            ReplicaState::Joining => self.clear_old_data(group),
            ReplicaState::Removed => self.delete_replica(group),
        }
        self.save_registry();
    }

    /// Reloads a replica from storage once all its writes are durable.
    pub(super) fn reload_replica(&mut self, group: VnodeId) {
        if let Some(registration) = self.registry.get(group).cloned() {
            self.load_replica(group, &registration);
        }
    }

    fn clear_old_data(&mut self, group: VnodeId) {
        let id = self.track_request(LogRequest::Clear(group, self.incarnation(group)));
        self.log.forget(id, group, &mut self.log_actions);
        self.drain_log_actions();
    }

    pub(super) fn on_old_data_cleared(&mut self, group: VnodeId) {
        let Some(replica) = self.slots.get(&group).map(|slot| slot.replica) else { return };
        self.write_registration(
            group,
            Registration { replica, state: ReplicaState::Active { initial_members: Vec::new() } },
        );
    }

    fn delete_replica(&mut self, group: VnodeId) {
        self.slots.remove(&group);
        let id = self.track_request(LogRequest::Leave(group));
        self.log.forget(id, group, &mut self.log_actions);
        self.drain_log_actions();
    }

    /// Stops a replica whose data is corrupt or missing.
    pub(super) fn mark_lost(&mut self, group: VnodeId) {
        let Some(slot) = self.slots.get(&group) else { return };
        let replica = slot.replica;
        if matches!(slot.stage, Stage::Lost) {
            return;
        }
        self.reset_slot(group, replica);
        if let Some(slot) = self.slots.get_mut(&group) {
            slot.stage = Stage::Lost;
        }
        self.emit(Action::ReplicaLost { group, replica });
    }

    pub(super) fn initial_members(&self, group: VnodeId) -> Vec<NodeId> {
        match self.registry.get(group).map(|registration| &registration.state) {
            Some(ReplicaState::Active { initial_members }) => initial_members.clone(),
            Some(ReplicaState::Joining | ReplicaState::Removed) | None => Vec::new(),
        }
    }

    /// A failed registry read stops the node. A failed write fails the log until the next restart.
    pub(super) fn on_registry_failed(&mut self, purpose: LogRequest, error: &raft_log::Error) {
        if let LogRequest::ReadRegistry = purpose {
            return self.emit(Action::Stop(Stop::Damaged(format!(
                "cannot read the Raft replica registry: {error}"
            ))));
        }
        self.fail(error.to_string());
    }

    fn save_registry(&mut self) {
        let index = RaftIndex(self.registry_next.0 - 1);
        if index.0 < self.registry_snapshot_index.0 + REGISTRY_ENTRIES_MAX {
            return;
        }
        // If the snapshot fails, the next attempt comes after another `REGISTRY_ENTRIES_MAX` changes.
        self.registry_snapshot_index = index;
        let id = self.track_request(LogRequest::SaveRegistry(index));
        let mark = raft_log::SnapshotMark { index, term: TERM };
        self.log.save_snapshot(id, REGISTRY, mark, self.registry.encode(), &mut self.log_actions);
        self.drain_log_actions();
    }

    /// Starts loading the registry once the log is open.
    pub(super) fn read_registry(&mut self) {
        match self.log.group(REGISTRY) {
            Some(view) if view.status == raft_log::Status::Damaged => {
                let detail = "the Raft replica registry is corrupt".to_owned();
                self.emit(Action::Stop(Stop::Damaged(detail)));
            }
            Some(view) if view.snapshot.index > RaftIndex::ZERO => {
                let id = self.track_request(LogRequest::ReadRegistry);
                self.log.load_snapshot(id, REGISTRY, &mut self.log_actions);
                self.drain_log_actions();
            }
            None if self.log.unlisted_groups_possible() => {
                let detail =
                    "Raft log records were lost that may have contained the replica registry".to_owned();
                self.emit(Action::Stop(Stop::Damaged(detail)));
            }
            Some(_) | None => self.on_registry_read(None),
        }
    }

    pub(super) fn on_registry_read(&mut self, snapshot: Option<Bytes>) {
        match self.decode_registry(snapshot) {
            Some(registry) => self.registry = registry,
            None => {
                let detail = "the Raft replica registry is corrupt".to_owned();
                return self.emit(Action::Stop(Stop::Damaged(detail)));
            }
        }
        let registrations: Vec<_> =
            self.registry.iter().map(|(group, registration)| (group, registration.clone())).collect();
        for (group, registration) in registrations {
            self.load_replica(group, &registration);
        }
        // The registry accounts for every group that should exist.
        self.log.confirm_all_groups_listed(&mut self.log_actions);
        self.drain_log_actions();
        self.is_loaded = true;
        self.emit(Action::Loaded);
    }

    fn decode_registry(&mut self, snapshot: Option<Bytes>) -> Option<Registry> {
        let mut registry = snapshot.map_or(Ok(Registry::default()), Registry::decode).ok()?;
        let Some(view) = self.log.group(REGISTRY) else { return Some(registry) };
        let first = view.snapshot.index.next();
        let end = view.last.index.next();
        for entry in self.log.entries(REGISTRY, first, end)? {
            registry.apply(entry.data).ok()?;
        }
        (self.registry_snapshot_index, self.registry_next) = (view.snapshot.index, end);
        Some(registry)
    }

    fn load_replica(&mut self, group: VnodeId, registration: &Registration) {
        let view = self.log.group(group);
        match registration.state {
            ReplicaState::Removed if view.is_none() => return,
            ReplicaState::Removed => return self.delete_replica(group),
            ReplicaState::Active { .. } | ReplicaState::Joining => {}
        }
        self.reset_slot(group, registration.replica);
        match (view, &registration.state) {
            (_, ReplicaState::Joining) => self.clear_old_data(group),
            // Registered, but with no data. That means it never started, unless the log may have lost
            // records.
            (None, _) if self.log.unlisted_groups_possible() => self.mark_lost(group),
            (None, _) => self.mark_loaded(group, Recovered::default(), None),
            (Some(view), _) if view.status == raft_log::Status::Damaged => self.mark_lost(group),
            (Some(view), _) if view.snapshot.index > RaftIndex::ZERO => {
                let id = self.track_request(LogRequest::Recover(group, self.incarnation(group)));
                self.log.load_snapshot(id, group, &mut self.log_actions);
                self.drain_log_actions();
            }
            (Some(_), _) => self.recover_replica(group, None),
        }
    }
}
