//! Validates incoming messages before they reach raft-rs.
//!
//! The engine trusts its input: a commit index past its log, or an impossible index in a reply, causes a
//! panic or corrupts its state. A message that no correct peer could send is dropped. One that implies that
//! this member lost durable state stops the member.

use types::{RaftIndex, Term};

use super::Group;
use crate::engine::{NO_REPLICA, StateRole, message_to_engine};
use crate::event::{Action, Entry, EntryId, SafetyViolation};
use crate::members::Member;
use crate::message::{Body, Message};

/// Terms increase by one at a time, so a larger jump than this is invalid.
const TERM_JUMP_MAX: u64 = 1 << 32;
/// Maximum number of tracked senders that are not in the local membership.
const UNKNOWN_PEERS_MAX: usize = 32;

enum Validation {
    Accept,
    /// The message is misaddressed, has an invalid sender, or is impossible.
    Drop,
    SafetyViolation(SafetyViolation),
}

impl Group {
    pub(super) fn receive(&mut self, message: Message, out: &mut Vec<Action>) {
        if !self.is_running() {
            return;
        }
        match self.check(&message) {
            Validation::Drop => return,
            Validation::SafetyViolation(violation) => {
                out.push(Action::SafetyViolation(violation));
                return self.stop(out);
            }
            Validation::Accept => {}
        }
        self.record_unknown_peer(message.from);
        let Message { from, term, .. } = message;
        match message.body {
            Body::SnapshotChunk { mark, total, offset, bytes } => {
                let chunk = super::snapshot_transfer::Chunk { mark, total, offset, bytes };
                self.on_chunk(from, term, chunk, out);
            }
            Body::SnapshotChunkReply { mark, received } => {
                self.on_chunk_reply(from.replica, mark, received, out)
            }
            Body::Vote { .. }
            | Body::VoteReply { .. }
            | Body::Append { .. }
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::Heartbeat { .. }
            | Body::HeartbeatReply { .. }
            | Body::TimeoutNow => {
                self.adopt_pre_vote_term(&message);
                if let Some(message) = message_to_engine(&message, self.me.replica, self.term()) {
                    // The engine rejects replies from unknown peers.
                    let _ = self.engine.step(message);
                }
            }
        }
        self.drive(out);
    }

    /// While there is no leader, adopts the term of a pre-candidate that has a higher commit index.
    ///
    /// A pre-vote rejected for a shorter log normally has no effect. But the committed entry may be this
    /// member's own promotion to voter. Without learning of it, this member would never campaign, and its
    /// longer log would stop anyone else from winning.
    fn adopt_pre_vote_term(&mut self, message: &Message) {
        let Body::Vote { pre: true, commit, .. } = &message.body else { return };
        let raft = &mut self.engine.raft;
        let has_leader = raft.leader_id != NO_REPLICA && raft.election_elapsed < raft.election_timeout();
        let term = message.term.0.saturating_sub(1);
        if raft.state != StateRole::Leader
            && !has_leader
            && commit.index.0 > raft.raft_log.committed
            && term > raft.term
        {
            raft.become_follower(term, NO_REPLICA);
        }
    }

    fn check(&self, message: &Message) -> Validation {
        let Message { from, to, term, body } = message;
        // The message may be for a previous replica on this node.
        if *to != self.me.replica || from.replica == self.me.replica {
            return Validation::Drop;
        }
        match self.members.of_replica(from.replica) {
            Some((node, _)) if node == from.node => {}
            Some(_) => return Validation::Drop,
            // The sender has been removed from the group.
            None if self.members.was_allocated(from.replica) => return Validation::Drop,
            None => {}
        }
        if term.0 > self.term().0 + TERM_JUMP_MAX {
            return Validation::Drop;
        }
        self.check_body(*from, *term, body)
    }

    fn check_body(&self, from: Member, term: Term, body: &Body) -> Validation {
        let last = RaftIndex(self.engine.raft.raft_log.last_index());
        let from_leader = term >= self.term();
        match body {
            Body::Append { .. } | Body::Heartbeat { .. } | Body::SnapshotChunk { .. }
                if term == self.term() && self.engine.raft.state == StateRole::Leader =>
            {
                Validation::SafetyViolation(SafetyViolation::TwoLeaders)
            }
            Body::Append { previous, entries, .. } if from_leader => self.check_entries(*previous, entries),
            Body::Heartbeat { commit, .. } if from_leader && *commit > last => {
                Validation::SafetyViolation(SafetyViolation::MissingEntries)
            }
            Body::Appended { index, .. } if term == self.term() && *index > last => Validation::Drop,
            // Vote requests are sent only after all earlier writes are durable, so this vote cannot be valid
            // yet. Accepting it would make the engine lead with non-durable entries.
            Body::VoteReply { pre: false, granted: true, .. } if !self.persists.is_empty() => {
                Validation::Drop
            }
            Body::TimeoutNow if !self.can_campaign() => Validation::Drop,
            Body::TimeoutNow if from.replica.0 != self.engine.raft.leader_id => Validation::Drop,
            Body::Vote { .. }
            | Body::VoteReply { .. }
            | Body::Append { .. }
            | Body::Appended { .. }
            | Body::Rejected { .. }
            | Body::Heartbeat { .. }
            | Body::HeartbeatReply { .. }
            | Body::SnapshotChunk { .. }
            | Body::SnapshotChunkReply { .. }
            | Body::TimeoutNow => Validation::Accept,
        }
    }

    /// A leader's entries must match the locally committed ones. Otherwise one of the logs is permanently
    /// wrong.
    fn check_entries(&self, previous: EntryId, entries: &[Entry]) -> Validation {
        let ids = entries.iter().map(|entry| EntryId { index: entry.index, term: entry.term });
        for id in [previous].into_iter().chain(ids) {
            if id.index > self.commit() {
                break;
            }
            if self.term_at(id.index).is_some_and(|term| term != id.term) {
                return Validation::SafetyViolation(SafetyViolation::CommittedConflict);
            }
        }
        Validation::Accept
    }

    /// Records where to reply to a sender that is not in the local membership, which may be out of date.
    fn record_unknown_peer(&mut self, from: Member) {
        if self.members.of_replica(from.replica).is_some() {
            return;
        }
        if self.unknown_peers.len() >= UNKNOWN_PEERS_MAX && !self.unknown_peers.contains_key(&from.replica) {
            self.unknown_peers.clear();
        }
        self.unknown_peers.insert(from.replica, from.node);
    }
}
