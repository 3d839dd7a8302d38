//! Applies committed entries: commands go to the state machine, and membership changes are handled here.

use types::{RaftIndex, Term};

use super::Group;
use crate::engine::{NO_REPLICA, conf_change_to_engine, entry_from_engine, eraftpb};
use crate::entry::Payload;
use crate::event::{Action, Entry, EntryId};
use crate::members::{ConfChange, Members};

impl Group {
    /// Applies entries that are committed and locally durable, in order.
    pub(super) fn apply(&mut self, committed: &[eraftpb::Entry], out: &mut Vec<Action>) {
        for entry in committed {
            self.apply_one(entry_from_engine(entry), out);
        }
        if let Some(last) = committed.last() {
            self.engine.advance_apply_to(last.index);
            self.step_down_if_removed();
            self.maybe_request_snapshot(out);
        }
        self.reads.release(self.applied.index, out);
    }

    fn apply_one(&mut self, entry: Entry, out: &mut Vec<Action>) {
        self.applied = EntryId { index: entry.index, term: entry.term };
        self.snapshots.on_applied(entry.data.len() as u64);
        let Entry { index, term, data } = entry;
        match Payload::decode(data).expect("entries are validated before they are appended") {
            Payload::Noop => {}
            Payload::Command(data) => {
                let proposal = self.proposals.remove(&index);
                out.push(Action::Apply { entry: Entry { index, term, data }, proposal });
            }
            Payload::Bootstrap(members) => self.apply_bootstrap(members, index, out),
            Payload::ConfChange(conf_change) => self.apply_conf_change(conf_change, index, out),
        }
    }

    /// A member that receives the log from its start learns the initial membership from this entry.
    fn apply_bootstrap(&mut self, members: Members, index: RaftIndex, out: &mut Vec<Action>) {
        for voter in members.voters() {
            // `Promote` adds a voter to the engine directly. Initial members were never learners.
            self.reconfigure_engine(ConfChange::Promote(voter.replica));
        }
        self.members = members.clone();
        self.members_since = index;
        out.push(Action::MembersChanged { index, members, proposal: None });
    }

    fn apply_conf_change(&mut self, conf_change: ConfChange, index: RaftIndex, out: &mut Vec<Action>) {
        let proposal = self.proposals.remove(&index);
        // Validation is deterministic, so every member skips an invalid change.
        if self.members.apply(conf_change) {
            self.reconfigure_engine(conf_change);
            self.members_since = index;
        }
        out.push(Action::MembersChanged { index, members: self.members.clone(), proposal });
    }

    fn reconfigure_engine(&mut self, conf_change: ConfChange) {
        let change = conf_change_to_engine(conf_change);
        self.engine
            .apply_conf_change(&change)
            .expect("a change that is valid for the membership is valid for the engine");
    }

    /// Steps down if this leader has been removed from the group. raft-rs would let it keep leading.
    fn step_down_if_removed(&mut self) {
        let is_leader = self.engine.raft.leader_id == self.me.replica.0;
        if is_leader && self.members.of_replica(self.me.replica).is_none() {
            let term = self.engine.raft.term;
            self.engine.raft.become_follower(term, NO_REPLICA);
        }
    }

    /// The term at `index`, if that entry is retained or is the last compacted one.
    pub(super) fn term_at(&self, index: RaftIndex) -> Option<Term> {
        let log = &self.engine.raft.raft_log;
        let known = (log.first_index() - 1..=log.last_index()).contains(&index.0);
        known.then(|| log.term(index.0).ok().map(Term)).flatten()
    }
}
