//! Checks the life cycle of Raft replica ids.
//!
//! An id belongs to one node and is never reused. While it is live, the replica must recover every term, vote
//! and entry that it reported in a message. Once it is superseded or deleted, it must never return.

use raft::{Body, Members, Message, ReplicaId};
use storage::raft_log::GroupView;
use types::collections::SortedMap;
use types::{NodeId, RaftIndex, Term, VnodeId};

use crate::invariants::{Violation, ensure};

/// The state that a replica has reported in its messages.
#[derive(Clone, Debug)]
struct Claims {
    node: NodeId,
    term: Term,
    vote: Option<(Term, ReplicaId)>,
    /// The highest index it acknowledged, and the term of that leader.
    appended: (Term, RaftIndex),
    is_retired: bool,
}

#[derive(Debug, Default)]
pub(super) struct ReplicaChecker {
    claims: SortedMap<(VnodeId, ReplicaId), Claims>,
}

impl ReplicaChecker {
    /// Records an outgoing message. Skips pre-votes, which are not binding, and snapshot chunk replies, which
    /// echo the leader's term.
    pub(super) fn on_message_sent(&mut self, group: VnodeId, message: &Message) {
        let Message { from, to, term, body } = message;
        let Some(claims) = self.claims.get_mut(&(group, from.replica)) else { return };
        match body {
            Body::Vote { pre: true, .. }
            | Body::VoteReply { pre: true, .. }
            | Body::SnapshotChunkReply { .. } => {
                return;
            }
            Body::Vote { pre: false, .. } => claims.vote = Some((*term, from.replica)),
            Body::VoteReply { pre: false, granted: true, .. } => claims.vote = Some((*term, *to)),
            Body::Appended { index, .. } if *term > claims.appended.0 => claims.appended = (*term, *index),
            Body::Appended { index, .. } if *term == claims.appended.0 => {
                claims.appended.1 = claims.appended.1.max(*index);
            }
            Body::VoteReply { .. }
            | Body::Appended { .. }
            | Body::Append { .. }
            | Body::Rejected { .. }
            | Body::Heartbeat { .. }
            | Body::HeartbeatReply { .. }
            | Body::SnapshotChunk { .. }
            | Body::TimeoutNow => {}
        }
        claims.term = claims.term.max(*term);
    }

    /// Checks a replica that `node` has loaded with log state `view`.
    pub(super) fn on_loaded(
        &mut self,
        node: NodeId,
        group: VnodeId,
        replica: ReplicaId,
        view: Option<GroupView>,
    ) -> Result<(), Violation> {
        for ((_, earlier), claims) in self.of_group(group).filter(|(_, claims)| claims.node == node) {
            ensure(*earlier <= replica, "REPLICA", || {
                format!("node {node} reverted to replica {} of {group} after being {}", replica.0, earlier.0)
            })?;
            claims.is_retired |= *earlier < replica;
        }
        let initial = Claims {
            node,
            term: Term::ZERO,
            vote: None,
            appended: (Term::ZERO, RaftIndex::ZERO),
            is_retired: false,
        };
        let claims = self.claims.entry((group, replica)).or_insert(initial);
        ensure(claims.node == node && !claims.is_retired, "REPLICA", || {
            format!("replica {} of {group} appeared on node {node}, but was {claims:?}", replica.0)
        })?;
        let hard = view.map(|view| view.hard_state).unwrap_or_default();
        let last = view.map_or(RaftIndex::ZERO, |view| view.last.index);
        let keeps_vote = |(term, candidate): (Term, ReplicaId)| {
            hard.term > term || hard.voted_for == Some(NodeId(u128::from(candidate.0)))
        };
        let is_consistent = hard.term >= claims.term
            && claims.vote.is_none_or(keeps_vote)
            && (hard.term > claims.appended.0 || last >= claims.appended.1);
        ensure(is_consistent, "DISCLOSURE", || {
            format!(
                "replica {} of {group} recovered {hard:?} up to {last}, but had reported {claims:?}",
                replica.0
            )
        })
    }

    /// Checks that a deleted replica was no longer a member.
    pub(super) fn on_deleted(
        &mut self,
        node: NodeId,
        group: VnodeId,
        members: Option<&Members>,
    ) -> Result<(), Violation> {
        let of_node = self.of_group(group).filter(|(_, claims)| claims.node == node && !claims.is_retired);
        for ((_, replica), claims) in of_node {
            claims.is_retired = true;
            let is_member = members.is_none_or(|members| members.of_replica(*replica).is_some());
            ensure(!is_member, "REPLICA", || {
                format!("node {node} deleted replica {} of {group}, which is still a member", replica.0)
            })?;
        }
        Ok(())
    }

    fn of_group(&mut self, group: VnodeId) -> impl Iterator<Item = (&(VnodeId, ReplicaId), &mut Claims)> {
        self.claims.range_mut((group, ReplicaId(0))..=(group, ReplicaId(u64::MAX)))
    }
}
