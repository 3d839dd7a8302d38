//! The raft-rs `Ready` loop: turns engine output into persist, send and apply actions, in the order that its
//! contract requires.

use types::{NodeId, RaftIndex, Term};

use super::{Group, Phase};
use crate::engine::{NO_REPLICA, SnapshotStatus, StateRole, entry_from_engine, eraftpb, message_from_engine};
use crate::event::{Action, EntryId, HardState, PersistId};
use crate::members::ReplicaId;

impl Group {
    /// Runs until the engine has no more output.
    pub(super) fn drive(&mut self, out: &mut Vec<Action>) {
        loop {
            while self.engine.has_ready() && self.phase == Phase::Running {
                self.process_ready(out);
            }
            self.report_role(out);
            if let Some(message) = self.timeout_now.take()
                && self.is_running()
                && self.engine.raft.lead_transferee == Some(message.to)
            {
                self.send(message, false, out);
            }
            if self.phase != Phase::Running || !self.start_read_round() {
                return;
            }
        }
    }

    fn process_ready(&mut self, out: &mut Vec<Action>) {
        if self.engine.raft.state == StateRole::Leader && self.term_start.term != self.term() {
            // A new leader appends a no-op entry, and nothing has been appended after it yet.
            let noop_index = RaftIndex(self.engine.raft.raft_log.last_index());
            self.term_start = EntryId { index: noop_index, term: self.term() };
        }
        self.report_role(out);
        let mut ready = self.engine.ready();
        let ready_number = ready.number();
        let snapshot = if ready.snapshot().is_empty() { None } else { Some(self.install()) };
        let entries = ready.take_entries();
        self.engine.mut_store().append(&entries);
        let must_persist = ready.must_sync() || self.commits_membership_change(ready.committed_entries());
        if must_persist {
            let bootstrap = self.bootstrap_entry.take();
            let entries = bootstrap.into_iter().chain(entries.iter().map(entry_from_engine)).collect();
            let hard_state = self.hard_state();
            self.persists.submit(hard_state, snapshot, entries, ready_number, out);
        }
        for message in ready.take_messages() {
            // A leader need not wait for its own entries to be durable. Its term must be, though, and is not
            // yet if it was elected by its own vote alone.
            let after_persist = self.persists.durable().term < Term(message.term);
            self.send(message, after_persist, out);
        }
        for message in ready.take_persisted_messages() {
            // A heartbeat reply vouches only for the term. If it waited for entries, slow disks would make
            // the leader step down for lack of a quorum.
            let is_ready = message.msg_type == eraftpb::MessageType::MsgHeartbeatResponse
                && self.persists.durable().term >= Term(message.term);
            self.send(message, !is_ready, out);
        }
        for state in ready.take_read_states() {
            self.reads.on_confirmed(&state.request_ctx, RaftIndex(state.index));
        }
        let committed = ready.take_committed_entries();
        self.engine.advance_append_async(ready);
        let is_done = !must_persist && self.persists.attach_ready(ready_number);
        if is_done {
            self.engine.on_persist_ready(ready_number);
        }
        self.apply(&committed, out);
    }

    /// Whether a membership entry was committed beyond the commit index submitted to storage. That index must
    /// then be persisted: a restarted member needs the current membership, because removed members may have
    /// deleted their state.
    fn commits_membership_change(&self, committed: &[eraftpb::Entry]) -> bool {
        let mut membership_entries =
            committed.iter().filter(|entry| entry.entry_type != eraftpb::EntryType::EntryNormal);
        membership_entries.any(|entry| RaftIndex(entry.index) > self.persists.submitted().commit)
    }

    /// The current hard state, which may not be durable yet.
    pub(super) fn hard_state(&self) -> HardState {
        let hard = self.engine.raft.hard_state();
        let voted_for = (hard.vote != NO_REPLICA).then(|| NodeId(hard.vote.into()));
        HardState { term: Term(hard.term), voted_for, commit: RaftIndex(hard.commit) }
    }

    fn send(&mut self, message: eraftpb::Message, after_persist: bool, out: &mut Vec<Action>) {
        let to = ReplicaId(message.to);
        if message.msg_type == eraftpb::MessageType::MsgSnapshot {
            return self.send_snapshot(to, out);
        }
        // The target may have entries that this leader has not applied yet, and stepping down would leave their
        // outcome unknown. The wait is limited, because a slow disk is one reason to transfer.
        if message.msg_type == eraftpb::MessageType::MsgTimeoutNow
            && !self.proposals.is_empty()
            && self.engine.raft.election_elapsed < self.config.election_ticks as usize / 2
        {
            self.timeout_now = Some(message);
            return;
        }
        let Some(node) = self.node_of(to) else { return };
        let Some(message) = message_from_engine(&message, self.me) else { return };
        let send = Action::Send { to: node, message };
        if after_persist {
            self.persists.send_after(send, out);
        } else {
            out.push(send);
        }
    }

    pub(super) fn on_persisted(&mut self, id: PersistId, out: &mut Vec<Action>) {
        if self.phase != Phase::Running {
            return;
        }
        let persist = self.persists.complete(id);
        if persist.ready_number > 0 {
            self.engine.on_persist_ready(persist.ready_number);
        }
        out.extend(persist.sends);
        if persist.is_snapshot {
            self.on_snapshot_installed(out);
        }
        self.drive(out);
    }

    /// Reports the outcome of a snapshot transfer to the engine.
    pub(super) fn report_snapshot(&mut self, to: ReplicaId, delivered: bool) {
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.engine.report_snapshot(to.0, status);
    }
}
