//! The host of all Raft groups on one node.
//!
//! Routes input to each group, and each group's output to the log, a peer or the caller. `lifecycle` creates
//! and removes replicas, `persistence` talks to the log, and `messaging` to peers.

mod lifecycle;
mod messaging;
mod persistence;
pub mod sole_voter;

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    Change, Group, Persist, PersistId, ProposalId, ReadId, Recovered, Refusal, ReplicaId, Role,
    SnapshotRequest,
};
use storage::disk::Completion;
use storage::raft_log::{self, RaftLog};
use storage::store::RequestId;
use types::collections::SortedMap;
use types::{NodeId, RaftIndex, Term, VnodeId};

use crate::action::Action;
use crate::registry::Registry;
use messaging::Departed;
use persistence::LogRequest;

/// Maximum number of entries returned by one read.
const READ_ENTRIES_MAX: u64 = 1024;

/// Settings shared by all groups of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Seeds the election timeouts. Must differ between processes.
    pub seed: u64,
    /// A follower starts an election after between one and two times this many ticks without a leader.
    pub election_ticks: u32,
    /// The heartbeat interval in ticks. Must be less than half of `election_ticks`.
    pub heartbeat_ticks: u32,
    /// A group takes a snapshot after applying this many bytes of entries.
    pub snapshot_bytes: u64,
    /// A group takes a snapshot after applying this many entries.
    pub snapshot_entries: u64,
    pub log: raft_log::Config,
}

impl Config {
    /// The default settings.
    #[must_use]
    pub fn new(node: NodeId, seed: u64) -> Self {
        let defaults = raft::Config::joining(node);
        Self {
            node,
            seed,
            election_ticks: defaults.election_ticks,
            heartbeat_ticks: defaults.heartbeat_ticks,
            snapshot_bytes: defaults.snapshot_bytes,
            snapshot_entries: defaults.snapshot_entries,
            log: raft_log::Config { seed, ..raft_log::Config::default() },
        }
    }
}

/// Runs all Raft groups of a node.
#[derive(Debug)]
pub struct Host {
    config: Config,
    log: RaftLog,
    registry: Registry,
    slots: SortedMap<VnodeId, Slot>,
    /// In-flight log requests.
    log_requests: SortedMap<RequestId, LogRequest>,
    next_request: u64,
    /// Incremented for each new slot, to recognize completions meant for an earlier slot of the same group.
    last_incarnation: u64,
    /// Index of the next registry entry.
    registry_next: RaftIndex,
    registry_snapshot_index: RaftIndex,
    log_actions: Vec<raft_log::Action>,
    queue: VecDeque<QueuedAction>,
    outbox: SortedMap<NodeId, messaging::PeerOutbox>,
    /// Whether the registry has been read.
    is_loaded: bool,
    /// Whether the log has stopped accepting writes.
    has_failed: bool,
}

/// The in-memory state of one local replica.
#[derive(Debug)]
struct Slot {
    incarnation: u64,
    replica: ReplicaId,
    stage: Stage,
    /// A write whose snapshot is being decoded or saved. Later writes wait in `persists`.
    installing: Option<Persist>,
    persists: VecDeque<Persist>,
    /// Index of the snapshot that the caller was asked to take.
    requested_snapshot: Option<RaftIndex>,
    departed: Departed,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for storage.
    Preparing,
    /// Waiting for the caller to start it.
    Loaded(Box<LoadedReplica>),
    Running(Box<Group>),
    /// The data is corrupt or missing, so the replica cannot participate.
    Lost,
}

#[derive(Debug)]
struct LoadedReplica {
    initial_members: Vec<NodeId>,
    recovered: Recovered,
}

/// An action from a group (with its slot's incarnation) or from the host, waiting for `next_action`.
#[derive(Debug)]
enum QueuedAction {
    Group(VnodeId, u64, raft::Action),
    Host(Action),
}

impl Host {
    /// Creates a host. Call [`Host::start`] to read the log.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            log: RaftLog::new(config.log.clone()),
            config,
            registry: Registry::default(),
            slots: SortedMap::new(),
            log_requests: SortedMap::new(),
            next_request: 0,
            last_incarnation: 0,
            registry_next: RaftIndex(1),
            registry_snapshot_index: RaftIndex::ZERO,
            log_actions: Vec::new(),
            queue: VecDeque::new(),
            outbox: SortedMap::new(),
            is_loaded: false,
            has_failed: false,
        }
    }

    /// Reads the log. Emits [`Action::ReplicaLoaded`] or [`Action::ReplicaLost`] for each local replica, then
    /// [`Action::Loaded`].
    pub fn start(&mut self) {
        self.log.start(&mut self.log_actions);
        self.drain_log_actions();
    }

    /// Handles the completion of a disk job.
    pub fn complete(&mut self, completion: Completion) {
        self.log.complete(completion, &mut self.log_actions);
        self.drain_log_actions();
    }

    /// Advances time by one tick. Needed only while [`Host::needs_ticks`] is true.
    pub fn tick(&mut self) {
        let mut out = Vec::new();
        let mut with_departed = Vec::new();
        for (group, slot) in &mut self.slots {
            let Stage::Running(running) = &mut slot.stage else { continue };
            if !is_sole_member(running) {
                running.step(raft::Event::Tick, &mut out);
                let incarnation = slot.incarnation;
                self.queue
                    .extend(out.drain(..).map(|action| QueuedAction::Group(*group, incarnation, action)));
            }
            if !slot.departed.is_empty() {
                with_departed.push(*group);
            }
        }
        with_departed.into_iter().for_each(|group| self.remind_departed(group));
    }

    /// Lets groups whose leader is unreachable campaign without waiting for a full election timeout. Call
    /// before a tick.
    pub fn mark_unreachable_leaders(&mut self, is_unreachable: impl Fn(NodeId) -> bool) {
        let mut out = Vec::new();
        for slot in self.slots.values_mut() {
            let Stage::Running(running) = &mut slot.stage else { continue };
            if running.last_known_leader().is_some_and(&is_unreachable) {
                running.step(raft::Event::LeaderUnreachable, &mut out);
            }
        }
        debug_assert!(out.is_empty(), "groups act only on the following tick");
    }

    /// Gives an extra tick to the groups whose leader is unreachable or that are holding an election.
    pub fn tick_leaderless(&mut self, is_unreachable: impl Fn(NodeId) -> bool) {
        self.mark_unreachable_leaders(&is_unreachable);
        let has_no_leader = |group: &Group| {
            group.last_known_leader().map_or(group.role() == Role::Candidate, &is_unreachable)
        };
        for group in self.running_groups() {
            if self.group(group).is_some_and(has_no_leader) {
                self.step(group, raft::Event::Tick);
            }
        }
    }

    /// Whether any group needs ticks. Single-member groups do not.
    #[must_use]
    pub fn needs_ticks(&self) -> bool {
        self.slots.values().any(|slot| match &slot.stage {
            Stage::Running(group) => !is_sole_member(group) || !slot.departed.is_empty(),
            Stage::Preparing | Stage::Loaded(_) | Stage::Lost => false,
        })
    }

    /// Lets an idle log record that its last flush is durable. Call a few times per second.
    pub fn mark_durable(&mut self) {
        self.log.write_mark(&mut self.log_actions);
        self.drain_log_actions();
    }

    #[must_use]
    pub fn gauges(&self) -> raft_log::Gauges {
        self.log.gauges()
    }

    /// Whether a failed write has stopped all replicas until the next restart.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// The running local replica of `group`.
    #[must_use]
    pub fn group(&self, group: VnodeId) -> Option<&Group> {
        match &self.slots.get(&group)?.stage {
            Stage::Running(group) => Some(group),
            Stage::Preparing | Stage::Loaded(_) | Stage::Lost => None,
        }
    }

    /// All running local replicas, in group order.
    pub fn groups(&self) -> impl Iterator<Item = (VnodeId, &Group)> {
        self.slots.keys().filter_map(|group| Some((*group, self.group(*group)?)))
    }

    /// Whether this node has, or is creating, a replica of `group`.
    #[must_use]
    pub fn has_replica(&self, group: VnodeId) -> bool {
        self.slots.contains_key(&group)
    }

    /// Whether the local replica has lost its data and is waiting to be replaced.
    #[must_use]
    pub fn has_lost_replica(&self, group: VnodeId) -> bool {
        self.slots.get(&group).is_some_and(|slot| matches!(slot.stage, Stage::Lost))
    }

    /// The groups whose local replica has lost its data.
    pub fn lost_groups(&self) -> impl Iterator<Item = VnodeId> {
        self.slots.iter().filter(|(_, slot)| matches!(slot.stage, Stage::Lost)).map(|(group, _)| *group)
    }

    /// Whether this node has never had a replica. Valid once the log has been read.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.registry.iter().next().is_none()
    }

    /// Whether this node created `group` as its only member.
    #[must_use]
    pub fn is_sole_initial_member(&self, group: VnodeId) -> bool {
        self.initial_members(group) == [self.config.node]
    }

    /// The id of the local replica, including one that is joining, leaving or lost.
    #[must_use]
    pub fn replica(&self, group: VnodeId) -> Option<ReplicaId> {
        self.slots.get(&group).map(|slot| slot.replica)
    }

    /// The log's view of `group`, including writes still in flight.
    #[must_use]
    pub fn stored(&self, group: VnodeId) -> Option<raft_log::GroupView> {
        self.log.group(group)
    }

    /// The term of a stored entry, or of the last entry covered by the snapshot.
    #[must_use]
    pub fn stored_term(&self, group: VnodeId, index: RaftIndex) -> Option<Term> {
        self.log.term_at(group, index)
    }

    #[must_use]
    pub fn pending_log_requests(&self) -> usize {
        self.log_requests.len()
    }

    /// Starts a loaded replica. Its state machine must be ready, because entries are applied from now on.
    pub fn start_group(&mut self, group: VnodeId) {
        let Some(slot) = self.slots.get_mut(&group) else { return };
        let loaded = match std::mem::replace(&mut slot.stage, Stage::Preparing) {
            Stage::Loaded(loaded) => loaded,
            stage @ (Stage::Preparing | Stage::Running(_) | Stage::Lost) => {
                slot.stage = stage;
                return;
            }
        };
        let seed =
            self.config.seed ^ group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ slot.incarnation.rotate_left(40);
        let config = raft::Config {
            voters: loaded.initial_members,
            replica: Some(slot.replica),
            seed,
            election_ticks: self.config.election_ticks,
            heartbeat_ticks: self.config.heartbeat_ticks,
            snapshot_bytes: self.config.snapshot_bytes,
            snapshot_entries: self.config.snapshot_entries,
            ..raft::Config::joining(self.config.node)
        };
        match Group::new(config, loaded.recovered) {
            Ok(raft_group) => {
                slot.departed = Departed::new(raft_group.members());
                slot.stage = Stage::Running(Box::new(raft_group));
                self.step(group, raft::Event::Start);
            }
            Err(_) => self.mark_lost(group),
        }
    }

    /// Proposes an entry. Exactly one [`Action::Apply`], [`Action::Refused`] or [`Action::OutcomeUnknown`]
    /// follows with this id.
    pub fn propose(&mut self, group: VnodeId, id: ProposalId, data: Bytes) {
        if self.group(group).is_some() {
            self.step(group, raft::Event::Propose { id, data });
        } else {
            self.refuse(group, id);
        }
    }

    /// Proposes a membership change. Succeeds with [`Action::MembersChanged`], or fails like
    /// [`Host::propose`].
    pub fn reconfigure(&mut self, group: VnodeId, id: ProposalId, change: Change) {
        if self.group(group).is_some() {
            self.step(group, raft::Event::Reconfigure { id, change });
        } else {
            self.refuse(group, id);
        }
    }

    fn refuse(&mut self, group: VnodeId, id: ProposalId) {
        let reason = Refusal::NotLeader { leader: None };
        self.queue.push_back(QueuedAction::Host(Action::Refused { group, id, reason }));
    }

    /// Starts a leadership transfer. A failure is not reported.
    pub fn transfer(&mut self, group: VnodeId, to: NodeId) {
        self.step(group, raft::Event::Transfer { to });
    }

    /// Starts a linearizable read. [`Action::ReadReady`] or [`Action::ReadRefused`] follows.
    pub fn read(&mut self, group: VnodeId, id: ReadId) {
        if self.group(group).is_some() {
            return self.step(group, raft::Event::Read { id });
        }
        let reason = Refusal::NotLeader { leader: None };
        self.queue.push_back(QueuedAction::Host(Action::ReadRefused { group, id, reason }));
    }

    /// Saves the state requested by an [`Action::TakeSnapshot`].
    pub fn save_snapshot(&mut self, group: VnodeId, request: &SnapshotRequest, state: &[u8]) {
        self.save_image(group, request.mark, request.image(state));
    }

    /// Like [`Host::save_snapshot`], given the result of [`SnapshotRequest::image`]. The group may have
    /// applied further entries since the request.
    pub fn save_image(&mut self, group: VnodeId, mark: raft::SnapshotMark, image: Bytes) {
        let Some(slot) = self.slots.get_mut(&group) else { return };
        // Ignore a snapshot requested by an earlier replica. It would replace this one's log.
        if slot.requested_snapshot.take_if(|index| *index == mark.index).is_none() {
            return;
        }
        let incarnation = slot.incarnation;
        if let Stage::Running(running) = &mut slot.stage {
            running.set_snapshot_size(image.len());
        }
        self.write_image(LogRequest::SaveSnapshot(group, incarnation, mark.index), group, mark, image);
    }

    /// Declines an [`Action::TakeSnapshot`] because the state cannot be saved.
    pub fn skip_snapshot(&mut self, group: VnodeId, request: &SnapshotRequest) {
        let Some(slot) = self.slots.get_mut(&group) else { return };
        if slot.requested_snapshot.take_if(|index| *index == request.mark.index).is_some() {
            self.step(group, raft::Event::SnapshotFailed { index: request.mark.index });
        }
    }

    /// Returns the next action. After any input to the host, call this until it returns `None`.
    pub fn next_action(&mut self) -> Option<Action> {
        while let Some(queued) = self.queue.pop_front() {
            match queued {
                QueuedAction::Host(action) => return Some(action),
                QueuedAction::Group(group, incarnation, action) => {
                    let is_current =
                        self.slots.get(&group).is_some_and(|slot| slot.incarnation == incarnation);
                    let output = if is_current {
                        self.handle_group_action(group, incarnation, action)
                    } else {
                        from_retired_replica(group, action)
                    };
                    if output.is_some() {
                        return output;
                    }
                }
            }
        }
        None
    }

    /// Performs a group's action, or translates it for the caller.
    fn handle_group_action(
        &mut self,
        group: VnodeId,
        incarnation: u64,
        action: raft::Action,
    ) -> Option<Action> {
        match action {
            raft::Action::Persist(persist) => self.persist(group, persist),
            raft::Action::Send { to, message } => self.send_message(to, group, message),
            raft::Action::LoadSnapshot { mark } => {
                let id = self.track_request(LogRequest::LoadSnapshot(group, incarnation, mark));
                self.log.load_snapshot(id, group, &mut self.log_actions);
                self.drain_log_actions();
            }
            raft::Action::Apply { entry, proposal } => {
                return Some(Action::Apply { group, entry, proposal });
            }
            raft::Action::Restore { mark, state, members } => {
                self.record_departures(group, &members);
                return Some(Action::Restore { group, index: mark.index, state });
            }
            raft::Action::TakeSnapshot(request) => {
                if let Some(slot) = self.slots.get_mut(&group) {
                    slot.requested_snapshot = Some(request.mark.index);
                }
                return Some(Action::TakeSnapshot { group, order: request });
            }
            raft::Action::MembersChanged { index, members, proposal } => {
                self.record_departures(group, &members);
                return Some(Action::MembersChanged { group, index, members, proposal });
            }
            raft::Action::RoleChanged { role, term } => {
                return Some(Action::RoleChanged { group, role, term });
            }
            raft::Action::Refused { id, reason } => return Some(Action::Refused { group, id, reason }),
            raft::Action::OutcomeUnknown { id } => return Some(Action::OutcomeUnknown { group, id }),
            raft::Action::ReadReady { id } => return Some(Action::ReadReady { group, id }),
            raft::Action::ReadRefused { id, reason } => {
                return Some(Action::ReadRefused { group, id, reason });
            }
            raft::Action::SafetyViolation(contradiction) => {
                if contradiction == raft::SafetyViolation::MissingEntries {
                    self.mark_lost(group);
                }
                return Some(Action::Contradiction { group, contradiction });
            }
        }
        None
    }

    fn step(&mut self, group: VnodeId, event: raft::Event) {
        let Some(slot) = self.slots.get_mut(&group) else { return };
        let Stage::Running(running) = &mut slot.stage else { return };
        let mut out = Vec::new();
        running.step(event, &mut out);
        let incarnation = slot.incarnation;
        self.queue.extend(out.into_iter().map(|action| QueuedAction::Group(group, incarnation, action)));
    }

    /// Stops a replica and fails its pending proposals and reads. In-flight log writes continue.
    fn stop_replica(&mut self, group: VnodeId) {
        self.step(group, raft::Event::PersistFailed(PersistId(u64::MAX)));
    }

    /// Stops all replicas after a log write has failed.
    fn fail(&mut self, detail: String) {
        if self.has_failed {
            return;
        }
        self.has_failed = true;
        self.emit(Action::Failed { detail });
        self.running_groups().into_iter().for_each(|group| self.stop_replica(group));
    }

    fn running_groups(&self) -> Vec<VnodeId> {
        self.groups().map(|(group, _)| group).collect()
    }

    /// The terms and commands of consecutive applied entries starting at `from`, limited to `bytes_max`
    /// unless the first alone exceeds it. An entry without a command yields empty bytes. Returns `None` if
    /// the replica is not running or `from` has been compacted.
    #[must_use]
    pub fn applied_entries(
        &self,
        group: VnodeId,
        from: RaftIndex,
        bytes_max: usize,
    ) -> Option<Vec<(Term, Bytes)>> {
        let end = self.group(group)?.applied().next().min(RaftIndex(from.0.saturating_add(READ_ENTRIES_MAX)));
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.log.entries(group, from, end)? {
            bytes += entry.data.len();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push((entry.term, raft::command_of(&entry.data).unwrap_or_default()));
        }
        Some(entries)
    }

    /// The last known leader of `group`, and the current term.
    #[must_use]
    pub fn leader(&self, group: VnodeId) -> Option<(NodeId, Term)> {
        let group = self.group(group)?;
        Some((group.leader()?, group.term()))
    }
}

/// Translates a leftover action of a replaced replica, so that its pending proposals and reads still get an
/// outcome.
fn from_retired_replica(group: VnodeId, action: raft::Action) -> Option<Action> {
    match action {
        raft::Action::Apply { proposal, .. } | raft::Action::MembersChanged { proposal, .. } => {
            proposal.map(|id| Action::OutcomeUnknown { group, id })
        }
        raft::Action::OutcomeUnknown { id } => Some(Action::OutcomeUnknown { group, id }),
        raft::Action::Refused { id, reason } => Some(Action::Refused { group, id, reason }),
        raft::Action::ReadReady { id } => {
            let reason = Refusal::NotLeader { leader: None };
            Some(Action::ReadRefused { group, id, reason })
        }
        raft::Action::ReadRefused { id, reason } => Some(Action::ReadRefused { group, id, reason }),
        raft::Action::SafetyViolation(contradiction) => Some(Action::Contradiction { group, contradiction }),
        raft::Action::Persist(_)
        | raft::Action::Send { .. }
        | raft::Action::Restore { .. }
        | raft::Action::TakeSnapshot(_)
        | raft::Action::LoadSnapshot { .. }
        | raft::Action::RoleChanged { .. } => None,
    }
}

fn is_sole_member(group: &Group) -> bool {
    group.role() == Role::Leader && group.members().len() == 1
}
