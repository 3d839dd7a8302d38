//! Forwards proposals to Raft groups led by another node.
//!
//! Handles leader discovery, retries and timeouts. The proposal completes when its entry is applied
//! locally, or else in `skipped_proposals`.
//!
//! Invariants:
//! - A proposal is in flight to one node at a time, and is retried only if the previous attempt certainly had
//!   no effect.
//! - A proposal that times out has an unknown outcome, unless no node accepted it, in which case it was not
//!   committed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use peer::message::{Propose, ProposeReply};
use types::codec::Codec;
use types::{Instant, NodeId, RaftIndex, VnodeId};

use super::skipped_proposals::Outcome;
use crate::runtime::ProposalFailure;

/// Overall timeout, including retries.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a single attempt.
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay before the next attempt when the leader is unknown.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// A proposal's Raft group and number.
pub(super) type ProposalKey = (VnodeId, u64);

#[derive(Debug)]
struct ForwardedProposal {
    entry: Bytes,
    deadline: Instant,
    stage: Stage,
    /// The leader's encoded result, once committed.
    outcome: Bytes,
    /// Earliest time for the next attempt.
    retry_at: Instant,
    /// Selects the next candidate, round-robin.
    failed_attempts: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting to be sent.
    Idle,
    Sent,
    /// Committed at this index and waiting to be applied locally.
    Committed(RaftIndex),
}

#[derive(Debug, Default)]
pub(super) struct ProposalForwarder {
    proposals: BTreeMap<ProposalKey, ForwardedProposal>,
    /// The latest leader hint for each group.
    hints: BTreeMap<VnodeId, NodeId>,
    /// Number of replies per group that had no leader hint.
    misses: BTreeMap<VnodeId, usize>,
}

impl ProposalForwarder {
    pub(super) fn enqueue(&mut self, key: ProposalKey, entry: Bytes, now: Instant) {
        self.proposals.insert(
            key,
            ForwardedProposal {
                entry,
                deadline: now.plus(PROPOSAL_TIMEOUT),
                stage: Stage::Idle,
                outcome: Bytes::new(),
                retry_at: now,
                failed_attempts: 0,
            },
        );
    }

    /// Idle proposals whose backoff has ended.
    pub(super) fn ready_to_send(&self, now: Instant) -> Vec<ProposalKey> {
        let is_idle =
            |proposal: &ForwardedProposal| proposal.stage == Stage::Idle && proposal.retry_at <= now;
        self.proposals.iter().filter(|(_, proposal)| is_idle(proposal)).map(|(key, _)| *key).collect()
    }

    /// Picks a candidate round-robin, for use when the leader is unknown.
    pub(super) fn next_candidate(&self, key: ProposalKey, candidates: &[NodeId]) -> Option<NodeId> {
        let failed_attempts = self.proposals.get(&key)?.failed_attempts;
        candidates.get(failed_attempts % candidates.len().max(1)).copied()
    }

    /// Stops forwarding a proposal and returns its entry.
    pub(super) fn take(&mut self, key: ProposalKey) -> Option<Bytes> {
        self.proposals.remove(&key).map(|proposal| proposal.entry)
    }

    pub(super) fn outcome(&self, key: ProposalKey) -> Option<Outcome> {
        Outcome::from_bytes(self.proposals.get(&key)?.outcome.clone()).ok()
    }

    pub(super) fn hint(&self, group: VnodeId) -> Option<NodeId> {
        self.hints.get(&group).copied()
    }

    pub(super) fn misses(&self, group: VnodeId) -> usize {
        self.misses.get(&group).copied().unwrap_or_default()
    }

    pub(super) fn set_hint(&mut self, group: VnodeId, leader: Option<NodeId>) {
        match leader {
            Some(leader) => drop(self.hints.insert(group, leader)),
            None => {
                self.hints.remove(&group);
                *self.misses.entry(group).or_default() += 1;
            }
        }
    }

    /// Marks a proposal that is ready to send as sent, and builds the request.
    pub(super) fn start_request(&mut self, key: ProposalKey) -> Propose {
        let proposal = self.proposals.get_mut(&key).expect("the proposal is ready to send");
        assert_eq!(std::mem::replace(&mut proposal.stage, Stage::Sent), Stage::Idle);
        Propose { vnode: key.0, fence: None, command: proposal.entry.clone() }
    }

    /// Handles the reply from `target`. Returns the failure if the proposal has now failed.
    pub(super) fn on_reply(
        &mut self,
        key: ProposalKey,
        target: NodeId,
        reply: &ProposeReply,
        now: Instant,
    ) -> Option<ProposalFailure> {
        let proposal = self.proposals.get_mut(&key)?;
        match reply {
            ProposeReply::Applied { index, reply } => {
                proposal.outcome = reply.clone();
                proposal.stage = Stage::Committed(*index);
                None
            }
            ProposeReply::NotLeader { hint } => {
                let hint = hint.filter(|hint| *hint != target);
                proposal.stage = Stage::Idle;
                proposal.failed_attempts = proposal.failed_attempts.wrapping_add(1);
                // Also back off on every third attempt, in case two nodes keep naming each other as leader.
                if hint.is_none() || proposal.failed_attempts % 3 == 0 {
                    proposal.retry_at = now.plus(RETRY_BACKOFF);
                }
                self.set_hint(key.0, hint);
                None
            }
            ProposeReply::Refused(_) => Some(ProposalFailure::NotCommitted),
            ProposeReply::Unknown => Some(ProposalFailure::Unknown),
        }
    }

    pub(super) fn forget_hints_to(&mut self, node: NodeId) {
        self.hints.retain(|_, leader| *leader != node);
    }

    /// Committed proposals that will never be applied locally because their group was removed.
    pub(super) fn stranded(&self, is_removed: impl Fn(VnodeId) -> bool) -> Vec<ProposalKey> {
        let is_committed = |(_, proposal): &(&ProposalKey, &ForwardedProposal)| {
            matches!(proposal.stage, Stage::Committed(_))
        };
        self.proposals
            .iter()
            .filter(is_committed)
            .map(|(key, _)| *key)
            .filter(|key| is_removed(key.0))
            .collect()
    }

    /// Proposals past their deadline.
    pub(super) fn overdue(&self, now: Instant) -> Vec<(ProposalKey, ProposalFailure)> {
        let error_for = |stage| {
            if stage == Stage::Idle { ProposalFailure::NotCommitted } else { ProposalFailure::Unknown }
        };
        let due = self.proposals.iter().filter(|(_, proposal)| proposal.deadline <= now);
        due.map(|(key, proposal)| (*key, error_for(proposal.stage))).collect()
    }

    /// Proposals to `group` committed at or before `index`, with their entries.
    pub(super) fn committed_through(&self, group: VnodeId, index: RaftIndex) -> Vec<(ProposalKey, Bytes)> {
        let in_group = self.proposals.range((group, 0)..=(group, u64::MAX));
        let is_committed =
            |proposal: &ForwardedProposal| matches!(proposal.stage, Stage::Committed(at) if at <= index);
        in_group
            .filter(|(_, proposal)| is_committed(proposal))
            .map(|(key, proposal)| (*key, proposal.entry.clone()))
            .collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use peer::message::ProposeRefusal;

    const KEY: ProposalKey = (VnodeId(1), 7);
    const LEADER: NodeId = NodeId(3);

    fn with_request_in_flight() -> ProposalForwarder {
        let mut forwarder = ProposalForwarder::default();
        forwarder.enqueue(KEY, Bytes::from_static(b"x"), Instant(0));
        assert_eq!(forwarder.ready_to_send(Instant(0)), [KEY]);
        assert_eq!(forwarder.start_request(KEY).command, "x");
        assert!(forwarder.ready_to_send(Instant(0)).is_empty());
        forwarder
    }

    #[test]
    fn proposal_is_retried_only_after_not_leader() {
        let mut forwarder = with_request_in_flight();
        let other = NodeId(4);
        assert_eq!(
            forwarder.on_reply(KEY, LEADER, &ProposeReply::NotLeader { hint: Some(other) }, Instant(0)),
            None
        );
        assert_eq!((forwarder.ready_to_send(Instant(0)), forwarder.hint(KEY.0)), (vec![KEY], Some(other)));
        let refused = ProposeReply::Refused(ProposeRefusal::Overloaded);
        assert_eq!(
            with_request_in_flight().on_reply(KEY, LEADER, &refused, Instant(0)),
            Some(ProposalFailure::NotCommitted)
        );
        assert_eq!(
            with_request_in_flight().on_reply(KEY, LEADER, &ProposeReply::Unknown, Instant(0)),
            Some(ProposalFailure::Unknown)
        );
    }

    #[test]
    fn unknown_leader_is_searched_round_robin_with_backoff() {
        let mut forwarder = with_request_in_flight();
        let candidates = [LEADER, NodeId(4)];
        assert_eq!(forwarder.next_candidate(KEY, &candidates), Some(LEADER));
        assert_eq!(
            forwarder.on_reply(KEY, LEADER, &ProposeReply::NotLeader { hint: None }, Instant(0)),
            None
        );
        assert!(forwarder.ready_to_send(Instant(0)).is_empty());
        assert_eq!(forwarder.ready_to_send(Instant(0).plus(RETRY_BACKOFF)), [KEY]);
        assert_eq!(forwarder.next_candidate(KEY, &candidates), Some(NodeId(4)));
        assert_eq!(forwarder.next_candidate(KEY, &[]), None);
    }

    #[test]
    fn timeout_outcome_depends_on_whether_proposal_was_sent() {
        let deadline = Instant(0).plus(PROPOSAL_TIMEOUT);
        let mut forwarder = ProposalForwarder::default();
        forwarder.enqueue(KEY, Bytes::new(), Instant(0));
        assert_eq!(forwarder.overdue(deadline), [(KEY, ProposalFailure::NotCommitted)]);
        let mut forwarder = with_request_in_flight();
        assert_eq!(forwarder.overdue(deadline), [(KEY, ProposalFailure::Unknown)]);
        let applied = ProposeReply::Applied { index: RaftIndex(1), reply: Bytes::new() };
        assert_eq!(forwarder.on_reply(KEY, LEADER, &applied, Instant(0)), None);
        assert_eq!(forwarder.committed_through(KEY.0, RaftIndex(0)), []);
        assert_eq!(forwarder.committed_through(KEY.0, RaftIndex(1)), [(KEY, Bytes::from_static(b"x"))]);
        assert_eq!(forwarder.committed_through(VnodeId(0), RaftIndex(1)), []);
        forwarder.take(KEY);
        assert!(forwarder.is_empty());
    }
}
