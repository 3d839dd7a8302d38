//! A simulated node: its disk, and the process that runs its Raft member.

use raft::{
    Action, Change, Config, EntryId, Event, Group, Message, ProposalId, ReadId, ReplicaId, Role, Snapshot,
    SnapshotMark,
};
use types::collections::SortedMap;
use types::{NodeId, RaftIndex, Term};

use super::checker::CommandId;
use super::persist_before_send;
use super::state_machine::StateMachine;
use super::store::{Completed, Store};
use super::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};

/// The content of a pending proposal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Proposed {
    Command(CommandId),
    Change(Change),
}

/// A running Raft member.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) group: Group,
    pub(super) machine: StateMachine,
    pub(super) proposals: SortedMap<ProposalId, Proposed>,
    /// The minimum number of commands that each pending read must observe.
    pub(super) reads: SortedMap<ReadId, u64>,
}

/// A node. Its disk outlives its processes.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    /// Incremented on each boot, so that events for an earlier process can be dropped.
    pub(super) boot_id: u64,
    pub(super) store: Store,
    /// The highest replica id this node has had. It is stored with the node's identity, so the node never
    /// reverts to an older id even if the group's files are lost.
    pub(super) replica: Option<ReplicaId>,
    /// Whether it bootstraps the group. Cleared once its files are lost or removed.
    pub(super) is_founder: bool,
    /// Its files were lost, so the replica must be replaced.
    pub(super) is_lost: bool,
    /// The replica left the group and its files were removed. It must never reply again, because it could
    /// contradict its earlier messages.
    pub(super) is_retired: bool,
    pub(super) process: Option<Process>,
    pub(super) paused_until: u64,
    /// The tick interval.
    pub(super) tick_micros: u64,
}

impl Node {
    pub(super) fn new(id: NodeId, is_founder: bool, tick_micros: u64) -> Self {
        Self {
            id,
            boot_id: 0,
            store: Store::default(),
            replica: None,
            is_founder,
            is_lost: false,
            is_retired: false,
            process: None,
            paused_until: 0,
            tick_micros,
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.group.role() == Role::Leader)
    }
}

impl World {
    /// Starts a node's process if it is a founder or hosts a replica.
    pub(super) fn boot(&mut self, id: NodeId) -> Result<(), Violation> {
        let config = self.group_config(id);
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        let is_excluded = node.is_lost || node.is_retired;
        if node.process.is_some() || is_excluded || (node.replica.is_none() && !node.is_founder) {
            return Ok(());
        }
        let (recovered, state) = node.store.recovered()?;
        let machine = StateMachine::decode(&state);
        let group = Group::new(config, recovered)
            .map_err(|error| Violation::new("RECOVERY", format!("node {id}: {error}")))?;
        if group.applied() == RaftIndex(1) {
            self.checker.on_bootstrap(group.members())?;
        }
        node.boot_id += 1;
        node.replica = Some(group.replica());
        node.process = Some(Process { group, machine, proposals: SortedMap::new(), reads: SortedMap::new() });
        let boot_id = node.boot_id;
        let tick_micros = node.tick_micros;
        self.summary.boots += 1;
        self.clock.log(|| format!("node {id} starts"));
        self.clock.schedule_in(tick_micros, SimEvent::Tick(id, boot_id));
        self.step(id, Event::Start)
    }

    fn group_config(&mut self, id: NodeId) -> Config {
        let node = &self.nodes[&id];
        let voters = if node.is_founder { self.founders.clone() } else { Vec::new() };
        let config = Config { voters, replica: node.replica, ..self.config.clone() };
        Config { node: id, seed: self.seed.rotate_left(17) ^ (id.0 as u64) ^ (node.boot_id << 32), ..config }
    }

    pub(super) fn stop_process(&mut self, id: NodeId, power_loss: bool) -> Result<(), Violation> {
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        let ended = node.process.take();
        node.store.crash(power_loss, &mut self.fault_rng)?;
        if let Some(process) = ended {
            self.clock.log(|| format!("node {id} stops, power loss: {power_loss}"));
            // Its pending proposals never get an outcome.
            self.summary.unknown += process.proposals.len() as u64;
        }
        Ok(())
    }

    /// Feeds an event to a member and performs the resulting actions.
    pub(super) fn step(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else {
            return Ok(());
        };
        let mut out = Vec::new();
        process.group.step(event, &mut out);
        for action in out {
            self.perform_action(id, action)?;
        }
        let Some(process) = &self.nodes[&id].process else { return Ok(()) };
        if process.group.role() != Role::Stopped {
            self.checker.check_state(id, process.group.applied(), process.machine)?;
        }
        Ok(())
    }

    fn perform_action(&mut self, id: NodeId, action: Action) -> Result<(), Violation> {
        self.clock.log(|| format!("node {id} {}", describe_action(&action)));
        match action {
            Action::Persist(persist) => self.persist(id, persist),
            Action::Send { to, message } => self.send(id, to, &message),
            Action::Apply { entry, proposal } => self.apply(id, entry, proposal),
            Action::MembersChanged { index, members, proposal } => {
                let term = self.nodes[&id].store.submitted.term_at(index);
                let term =
                    term.ok_or_else(|| Violation::new("AGREEMENT", "applied an entry that is not stored"))?;
                let current_term = self.process(id).group.term();
                let entry_id = EntryId { index, term };
                if self.checker.on_members_changed(id, current_term, entry_id, &members)? {
                    self.clock.log(|| format!("members now: {members:?}"));
                    self.summary.changes += 1;
                }
                self.clock.mix_trace(index.0);
                match proposal {
                    Some(proposal) => self.take_proposal(id, proposal).map(|_| ()),
                    None => Ok(()),
                }
            }
            Action::Restore { mark, state, .. } => {
                self.summary.installed += 1;
                let machine = StateMachine::decode(&state);
                self.process(id).machine = machine;
                self.checker.check_state(id, mark.index, machine)
            }
            Action::Refused { id: proposal, reason } => {
                self.clock.mix_trace(proposal.0);
                match self.take_proposal(id, proposal)? {
                    Proposed::Command(command) => self.checker.on_refused(command),
                    Proposed::Change(change) => {
                        self.clock.log(|| format!("{change:?} is refused: {reason}"));
                        Ok(())
                    }
                }
            }
            Action::OutcomeUnknown { id: proposal } => {
                self.summary.unknown += 1;
                let pending = self.process(id).proposals.remove(&proposal);
                ensure(pending.is_some(), "OUTCOME", || format!("{proposal:?} has two outcomes"))
            }
            Action::ReadReady { id: read } => self.on_read_ready(id, read),
            Action::ReadRefused { id: read, .. } => {
                let pending = self.process(id).reads.remove(&read);
                ensure(pending.is_some(), "OUTCOME", || format!("{read:?} completed twice"))
            }
            Action::TakeSnapshot(request) => {
                let image = request.image(&self.process(id).machine.encode());
                self.save(id, Snapshot { mark: request.mark, image });
                Ok(())
            }
            Action::LoadSnapshot { mark } => {
                self.load(id, mark);
                Ok(())
            }
            Action::RoleChanged { role, term } => self.on_role_changed(id, role, term),
            Action::SafetyViolation(detail) => Err(Violation::new(
                "CONTRADICTION",
                format!("node {id} reported data loss with an intact disk: {detail}"),
            )),
        }
    }

    pub(super) fn process(&mut self, id: NodeId) -> &mut Process {
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        node.process.as_mut().expect("the node is running")
    }

    fn apply(
        &mut self,
        id: NodeId,
        entry: raft::Entry,
        proposal: Option<ProposalId>,
    ) -> Result<(), Violation> {
        let bytes = entry.data.get(..8).and_then(|bytes| bytes.try_into().ok());
        let command = bytes.map(u64::from_be_bytes).map(CommandId);
        let command = command
            .ok_or_else(|| Violation::new("AGREEMENT", format!("applied an unknown entry: {entry:?}")))?;
        let current_term = self.process(id).group.term();
        let entry_id = EntryId { index: entry.index, term: entry.term };
        self.checker.on_applied(id, current_term, entry_id, command)?;
        self.process(id).machine.apply(command);
        self.clock.mix_trace(entry.index.0 ^ command.0.rotate_left(32));
        let Some(proposal) = proposal else { return Ok(()) };
        match self.take_proposal(id, proposal)? {
            Proposed::Command(proposed) => {
                ensure(proposed == command, "OUTCOME", || {
                    format!("{proposed:?} was reported as {command:?} at {}", entry.index)
                })?;
                self.summary.acknowledged += 1;
                self.checker.on_acknowledged(command)
            }
            Proposed::Change(change) => {
                Err(Violation::new("OUTCOME", format!("{change:?} was reported as {command:?}")))
            }
        }
    }

    /// Removes a completed proposal, checking that this is its only outcome.
    fn take_proposal(&mut self, id: NodeId, proposal: ProposalId) -> Result<Proposed, Violation> {
        let pending = self.process(id).proposals.remove(&proposal);
        let pending = pending.ok_or_else(|| {
            Violation::new("OUTCOME", format!("{proposal:?} has two outcomes, or was never made"))
        })?;
        self.finish_change(pending);
        Ok(pending)
    }

    fn on_read_ready(&mut self, id: NodeId, read: ReadId) -> Result<(), Violation> {
        let process = self.process(id);
        let floor = process.reads.remove(&read);
        let seen = process.machine.count;
        let floor = floor.ok_or_else(|| Violation::new("OUTCOME", format!("{read:?} completed twice")))?;
        self.summary.reads += 1;
        self.clock.mix_trace(seen);
        self.checker.finish_read(id, floor, seen)
    }

    fn on_role_changed(&mut self, id: NodeId, role: Role, term: Term) -> Result<(), Violation> {
        self.clock.mix_trace(term.0 << 8 | role as u64);
        if role != Role::Leader {
            return Ok(());
        }
        self.summary.elections += 1;
        let node = &self.nodes[&id];
        let log = &node.store.submitted;
        self.checker.on_elected(id, node.boot_id, term, log.mark().index, |index| log.term_at(index))
    }

    fn send(&mut self, id: NodeId, to: NodeId, message: &Message) -> Result<(), Violation> {
        let node = &self.nodes[&id];
        persist_before_send::check(message, &node.store.durable)?;
        self.transmit(id, to, message.encode());
        Ok(())
    }

    fn persist(&mut self, id: NodeId, persist: raft::Persist) -> Result<(), Violation> {
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        node.store.persist(persist)?;
        let boot_id = node.boot_id;
        let delay = self.disk_delay(id);
        self.clock.schedule_in(delay, SimEvent::Written(id, boot_id, false));
        Ok(())
    }

    fn save(&mut self, id: NodeId, snapshot: Snapshot) {
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        node.store.save(snapshot);
        let boot_id = node.boot_id;
        let delay = 3 * self.disk_delay(id);
        self.clock.schedule_in(delay, SimEvent::Written(id, boot_id, true));
    }

    fn load(&mut self, id: NodeId, mark: SnapshotMark) {
        let boot_id = self.nodes[&id].boot_id;
        let delay = self.disk_delay(id);
        self.clock.schedule_in(delay, SimEvent::Loaded(id, boot_id, mark));
    }

    /// Completes or fails the oldest log write, or snapshot save if `is_save`.
    pub(super) fn on_written(&mut self, id: NodeId, is_save: bool) -> Result<(), Violation> {
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        if node.store.is_broken {
            let failed = node.store.fail();
            return match failed {
                Some(failed) if !is_save => self.step(id, Event::PersistFailed(failed)),
                Some(_) | None => Ok(()),
            };
        }
        match node.store.finish(is_save)? {
            None => Ok(()),
            Some(Completed::Persisted(persist)) => self.step(id, Event::Persisted(persist)),
            Some(Completed::Saved(index, true)) => self.step(id, Event::SnapshotSaved { index }),
            Some(Completed::Saved(index, false)) => self.step(id, Event::SnapshotFailed { index }),
        }
    }

    pub(super) fn on_snapshot_loaded(&mut self, id: NodeId, mark: SnapshotMark) -> Result<(), Violation> {
        let stored = self.nodes[&id].store.durable.snapshot.clone();
        let fails = self.draw_fault(0.05);
        match stored {
            Some(Snapshot { mark, image }) if !fails => self.step(id, Event::SnapshotLoaded { mark, image }),
            Some(_) | None => self.step(id, Event::SnapshotLoadFailed { mark }),
        }
    }

    /// Deletes a node's state for the group. It can rejoin only under a new replica id.
    pub(super) fn delete_replica(&mut self, id: NodeId) -> Result<(), Violation> {
        self.stop_process(id, false)?;
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        node.store = Store::default();
        (node.is_founder, node.is_retired) = (false, true);
        Ok(())
    }

    /// Highest index a node has applied.
    pub(super) fn applied_at(&self, id: NodeId) -> RaftIndex {
        self.nodes[&id].process.as_ref().map_or(RaftIndex::ZERO, |process| process.group.applied())
    }
}

fn describe_action(action: &Action) -> String {
    match action {
        Action::Persist(persist) => format!(
            "persists {} {:?}, {} entries from {:?}, snapshot {:?}",
            persist.id.0,
            persist.hard_state,
            persist.entries.len(),
            persist.entries.first().map(|entry| entry.index.0),
            persist.snapshot.as_ref().map(|snapshot| snapshot.mark),
        ),
        Action::Send { to, message } => format!("to {:x} {:?}", to.0, message),
        Action::Restore { mark, .. } => format!("restores {mark:?}"),
        other => format!("{other:?}"),
    }
}
