//! Raft messages.
//!
//! This module defines the messages, their encoding, and the validation that does not depend on the
//! receiver's log. `group::receive` does the rest.
//!
//! A message is addressed to a replica id, so one for a node's previous replica is ignored. Messages may be
//! lost, duplicated or reordered.

mod codec;
#[cfg(test)]
pub(crate) mod tests;

use bytes::Bytes;
use types::{RaftIndex, Term};

use crate::event::{Entry, EntryId, SnapshotMark};
use crate::members::{Member, ReplicaId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub from: Member,
    pub to: ReplicaId,
    /// The sender's term. For a pre-vote request or a granted pre-vote, the prospective term.
    pub term: Term,
    pub body: Body,
}

/// The type and fields of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Raft's `RequestVote`.
    Vote {
        /// A pre-vote, which only asks whether the vote would be granted.
        pre: bool,
        /// The election is a leadership transfer, so recent leader contact is no reason to reject it.
        transfer: bool,
        /// The sender's last entry.
        last: EntryId,
        /// The sender's last committed entry.
        commit: EntryId,
    },
    /// The reply to a vote request.
    VoteReply {
        /// Whether this replies to a pre-vote.
        pre: bool,
        granted: bool,
        /// The sender's last committed entry; all zero if the vote is granted.
        commit: EntryId,
    },
    /// Raft's `AppendEntries`. With no entries, it probes the receiver's log.
    Append {
        /// The entry before the first.
        previous: EntryId,
        /// The leader's commit index.
        commit: RaftIndex,
        /// Contiguous after `previous`.
        entries: Vec<Entry>,
    },
    /// The sender durably holds the leader's log up to `index`.
    Appended {
        /// Inclusive. 0 if the reply only conveys the sender's term.
        index: RaftIndex,
        /// The sender's commit index.
        commit: RaftIndex,
    },
    /// The sender does not have the append's `previous` entry.
    Rejected {
        /// That entry's index.
        index: RaftIndex,
        /// Where the logs may still agree.
        hint: EntryId,
        /// The sender's commit index.
        commit: RaftIndex,
    },
    /// Asserts leadership and advances the commit index.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: RaftIndex,
        /// The ReadIndex round that is waiting for confirmation, if any.
        round: Option<u64>,
    },
    /// Acknowledges a heartbeat.
    HeartbeatReply {
        /// The sender's commit index.
        commit: RaftIndex,
        /// Echoed from the heartbeat.
        round: Option<u64>,
    },
    /// One chunk of a snapshot image.
    SnapshotChunk {
        mark: SnapshotMark,
        /// Bytes of the whole image.
        total: u64,
        /// Byte offset of the chunk in the image.
        offset: u64,
        bytes: Bytes,
    },
    /// Acknowledges snapshot chunks.
    SnapshotChunkReply {
        mark: SnapshotMark,
        /// Contiguous bytes received from the start of the image.
        received: u64,
    },
    /// Leadership transfer: the receiver should start an election immediately.
    TimeoutNow,
}
