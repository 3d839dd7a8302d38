//! Conversions between our types and those of raft-rs.
//!
//! The engine distinguishes membership changes from other entries and parses a change when it is proposed.
//! Otherwise entry bytes are opaque to it. Our stored payload goes in the engine entry's `data` or, for a
//! membership change, its `context`.

use bytes::Bytes;
use raft_engine::eraftpb::{
    self, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, EntryType, MessageType,
};
use types::{RaftIndex, Term};

use crate::entry::is_membership_entry;
use crate::event::{Entry, EntryId, SnapshotMark};
use crate::members::{ConfChange, Member, Members, ReplicaId};
use crate::message::{Body, Message};

/// The context with which raft-rs marks an election caused by a leadership transfer.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// A context-free conversion to a raft-rs type.
pub(crate) trait ToEngine<T> {
    fn to_engine(&self) -> T;
}

impl ToEngine<eraftpb::Entry> for Entry {
    fn to_engine(&self) -> eraftpb::Entry {
        let mut entry =
            eraftpb::Entry { index: self.index.0, term: self.term.0, ..eraftpb::Entry::default() };
        if is_membership_entry(&self.data) {
            entry.entry_type = EntryType::EntryConfChangeV2;
            entry.context = self.data.clone();
        } else {
            entry.data = self.data.clone();
        }
        entry
    }
}

impl ToEngine<ConfState> for Members {
    fn to_engine(&self) -> ConfState {
        ConfState {
            voters: self.voters().map(|member| member.replica.0).collect(),
            learners: self.learners().map(|member| member.replica.0).collect(),
            ..ConfState::default()
        }
    }
}

/// Converts an engine entry to its stored form.
pub(crate) fn entry_from_engine(entry: &eraftpb::Entry) -> Entry {
    let data = match entry.entry_type {
        EntryType::EntryNormal => &entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
    };
    Entry { index: RaftIndex(entry.index), term: Term(entry.term), data: data.clone() }
}

pub(crate) fn conf_change_to_engine(conf_change: ConfChange) -> ConfChangeV2 {
    let (change_type, node_id) = match conf_change {
        ConfChange::Add(member) => (ConfChangeType::AddLearnerNode, member.replica.0),
        ConfChange::Promote(replica) => (ConfChangeType::AddNode, replica.0),
        ConfChange::Remove(replica) => (ConfChangeType::RemoveNode, replica.0),
    };
    let single = ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() };
    ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() }
}

/// Converts a message for the engine of a member in `term`. Returns `None` for snapshot chunks and their
/// replies.
pub(crate) fn message_to_engine(message: &Message, to: ReplicaId, term: Term) -> Option<eraftpb::Message> {
    let mut out = eraftpb::Message {
        from: message.from.replica.0,
        to: to.0,
        term: message.term.0,
        ..eraftpb::Message::default()
    };
    match &message.body {
        Body::Vote { pre, transfer, last, commit } => {
            out.msg_type = if *pre { MessageType::MsgRequestPreVote } else { MessageType::MsgRequestVote };
            (out.index, out.log_term) = (last.index.0, last.term.0);
            // The engine adopts a candidate's commit index. For a real vote request it adopts the term first,
            // but not for a pre-vote (whose term is the candidate's plus one). The receiver could then learn
            // a later term's commit index while still following an earlier leader, and acknowledge that
            // leader's entries by index alone.
            if !pre || message.term.0 <= term.0.saturating_add(1) {
                (out.commit, out.commit_term) = (commit.index.0, commit.term.0);
            }
            if *transfer {
                out.context = Bytes::from_static(TRANSFER);
            }
        }
        Body::VoteReply { pre, granted, commit } => {
            out.msg_type = if *pre {
                MessageType::MsgRequestPreVoteResponse
            } else {
                MessageType::MsgRequestVoteResponse
            };
            out.reject = !granted;
            (out.commit, out.commit_term) = (commit.index.0, commit.term.0);
        }
        Body::Append { previous, commit, entries } => {
            out.msg_type = MessageType::MsgAppend;
            (out.index, out.log_term, out.commit) = (previous.index.0, previous.term.0, commit.0);
            out.entries = entries.iter().map(Entry::to_engine).collect::<Vec<_>>().into();
        }
        Body::Appended { index, commit } => {
            out.msg_type = MessageType::MsgAppendResponse;
            (out.index, out.commit) = (index.0, commit.0);
        }
        Body::Rejected { index, hint, commit } => {
            out.msg_type = MessageType::MsgAppendResponse;
            (out.reject, out.index, out.commit) = (true, index.0, commit.0);
            (out.reject_hint, out.log_term) = (hint.index.0, hint.term.0);
        }
        Body::Heartbeat { commit, round } => {
            out.msg_type = MessageType::MsgHeartbeat;
            out.commit = commit.0;
            out.context = context(*round);
        }
        Body::HeartbeatReply { commit, round } => {
            out.msg_type = MessageType::MsgHeartbeatResponse;
            out.commit = commit.0;
            out.context = context(*round);
        }
        Body::TimeoutNow => out.msg_type = MessageType::MsgTimeoutNow,
        Body::SnapshotChunk { .. } | Body::SnapshotChunkReply { .. } => return None,
    }
    Some(out)
}

/// Converts an outgoing engine message. Returns `None` for snapshots, which are sent in chunks, and for types
/// that the engine never sends as we drive it.
pub(crate) fn message_from_engine(message: &eraftpb::Message, from: Member) -> Option<Message> {
    let commit = EntryId { index: RaftIndex(message.commit), term: Term(message.commit_term) };
    let body = match message.msg_type {
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => Body::Vote {
            pre: message.msg_type == MessageType::MsgRequestPreVote,
            transfer: message.context == TRANSFER,
            last: EntryId { index: RaftIndex(message.index), term: Term(message.log_term) },
            commit,
        },
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => Body::VoteReply {
            pre: message.msg_type == MessageType::MsgRequestPreVoteResponse,
            granted: !message.reject,
            commit,
        },
        MessageType::MsgAppend => Body::Append {
            previous: EntryId { index: RaftIndex(message.index), term: Term(message.log_term) },
            commit: commit.index,
            entries: message.entries.iter().map(entry_from_engine).collect(),
        },
        MessageType::MsgAppendResponse if message.reject => Body::Rejected {
            index: RaftIndex(message.index),
            hint: EntryId { index: RaftIndex(message.reject_hint), term: Term(message.log_term) },
            commit: commit.index,
        },
        MessageType::MsgAppendResponse => {
            Body::Appended { index: RaftIndex(message.index), commit: commit.index }
        }
        MessageType::MsgHeartbeat => {
            Body::Heartbeat { commit: commit.index, round: round_of(&message.context) }
        }
        MessageType::MsgHeartbeatResponse => {
            Body::HeartbeatReply { commit: commit.index, round: round_of(&message.context) }
        }
        MessageType::MsgTimeoutNow => Body::TimeoutNow,
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgSnapshot
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => return None,
    };
    Some(Message { from, to: ReplicaId(message.to), term: Term(message.term), body })
}

/// Builds the engine message for a fully received snapshot.
///
/// The engine ignores a snapshot that does not list the receiver. If the snapshot predates this member, we
/// add it as a learner, which affects no quorum. The entry that really adds it follows, and is then a no-op
/// for the engine.
pub(crate) fn snapshot_message(
    from: ReplicaId,
    to: ReplicaId,
    term: Term,
    mark: SnapshotMark,
    members: &Members,
) -> eraftpb::Message {
    let mut out = eraftpb::Message {
        msg_type: MessageType::MsgSnapshot,
        from: from.0,
        to: to.0,
        term: term.0,
        ..eraftpb::Message::default()
    };
    let metadata = out.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (mark.index.0, mark.term.0);
    let mut conf_state = members.to_engine();
    if members.of_replica(to).is_none() {
        conf_state.learners.push(to.0);
    }
    metadata.set_conf_state(conf_state);
    out
}

/// Encodes a ReadIndex round as a heartbeat context.
pub(crate) fn context(round: Option<u64>) -> Bytes {
    round.map_or_else(Bytes::new, |round| Bytes::copy_from_slice(&round.to_be_bytes()))
}

/// Decodes the ReadIndex round from a heartbeat context, or returns `None` if it is empty.
pub(crate) fn round_of(context: &[u8]) -> Option<u64> {
    context.try_into().ok().map(u64::from_be_bytes)
}
