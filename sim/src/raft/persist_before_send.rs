//! Checks that a Raft message reveals only state that is durable at its sender.

use raft::{Body, Message};
use types::NodeId;

use super::store::Content;
use crate::invariants::{Violation, ensure};

/// Checks a message sent by a member whose disk holds `durable`.
pub(super) fn check(message: &Message, durable: &Content) -> Result<(), Violation> {
    let Message { from, term, body, .. } = message;
    let hard = durable.hard;
    let require_durable = |condition, what: &str| {
        ensure(condition, "DISCLOSURE", || format!("{what} is not durable: {message:?}, stored {hard:?}"))
    };
    let voted_for = |replica: raft::ReplicaId| hard.voted_for == Some(NodeId(replica.0.into()));
    match body {
        // A pre-vote is not binding, and carries a prospective term.
        Body::Vote { pre: true, .. } | Body::VoteReply { pre: true, .. } => Ok(()),
        // The reply to a snapshot chunk echoes the leader's term.
        Body::SnapshotChunkReply { .. } => Ok(()),
        Body::Vote { pre: false, last, .. } => {
            require_durable(hard.term == *term && voted_for(from.replica), "a candidate's vote for itself")?;
            require_durable(durable.last() == last.index, "the candidate's log")
        }
        Body::VoteReply { pre: false, granted, .. } => {
            require_durable(hard.term >= *term, "the term")?;
            let is_vote = hard.term > *term || voted_for(message.to);
            require_durable(!granted || is_vote, "a vote")
        }
        Body::Appended { index, .. } => {
            require_durable(hard.term >= *term, "the term")?;
            require_durable(durable.last() >= *index, "an entry")
        }
        Body::Append { .. }
        | Body::Rejected { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. }
        | Body::SnapshotChunk { .. }
        | Body::TimeoutNow => require_durable(hard.term >= *term, "the term"),
    }
}
