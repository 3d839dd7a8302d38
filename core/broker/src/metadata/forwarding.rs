//! The proposals that were forwarded to a leader. One completes when its entry is applied locally, or else in
//! `skipped_proposals`.
//!
//! A proposal that times out has an unknown outcome, unless no node accepted it.

use bytes::Bytes;
use peer::Message;
use peer::message::Propose;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{Instant, RaftIndex, VnodeId};

use super::Env;
use super::leader_calls::{LeaderCalls, PROPOSAL_TIMEOUT, Retry, Target};
use super::skipped_proposals::Outcome;
use crate::runtime::ProposalFailure;
use crate::runtime::tags::CallNumber;
use crate::runtime::tags::metadata::MetadataCall;

/// A proposal's Raft group and number.
pub(super) type ProposalKey = (VnodeId, u64);

#[derive(Debug)]
struct ForwardedProposal {
    entry: Bytes,
    deadline: Instant,
    stage: Stage,
    /// The leader's encoded result, once committed.
    outcome: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Calling(CallNumber),
    /// Committed at this index and waiting to be applied locally.
    Committed(RaftIndex),
}

#[derive(Debug, Default)]
pub(super) struct ProposalForwarder {
    queued: Vec<(ProposalKey, Bytes)>,
    proposals: SortedMap<ProposalKey, ForwardedProposal>,
}

impl ProposalForwarder {
    pub(super) fn enqueue(&mut self, key: ProposalKey, entry: Bytes) {
        self.queued.push((key, entry));
    }

    pub(super) fn send_queued(&mut self, env: &mut Env<'_>, calls: &mut LeaderCalls) {
        if self.queued.is_empty() {
            return;
        }
        for (key @ (vnode, number), entry) in self.queued.drain(..) {
            let request = Message::Propose(Propose { vnode, fence: None, command: entry.clone() });
            let tag = MetadataCall::Propose(vnode, number).into();
            let call = calls.start(env, Target::Group(vnode), request, Retry::IfNotExecuted, tag);
            let deadline = env.rt.now.plus(PROPOSAL_TIMEOUT);
            let stage = Stage::Calling(call);
            self.proposals.insert(key, ForwardedProposal { entry, deadline, stage, outcome: Bytes::new() });
        }
    }

    /// Forgets a proposal that has its outcome, and returns its entry.
    pub(super) fn take(&mut self, key: ProposalKey) -> Option<Bytes> {
        self.proposals.remove(&key).map(|proposal| proposal.entry)
    }

    pub(super) fn outcome(&self, key: ProposalKey) -> Option<Outcome> {
        Outcome::from_bytes(self.proposals.get(&key)?.outcome.clone()).ok()
    }

    pub(super) fn on_committed(&mut self, key: ProposalKey, index: RaftIndex, outcome: Bytes) {
        if let Some(proposal) = self.proposals.get_mut(&key) {
            (proposal.stage, proposal.outcome) = (Stage::Committed(index), outcome);
        }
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

    /// Returns the proposals past their deadline, and cancels their calls.
    pub(super) fn overdue(
        &self,
        now: Instant,
        calls: &mut LeaderCalls,
    ) -> Vec<(ProposalKey, ProposalFailure)> {
        let mut error_for = |stage| match stage {
            Stage::Calling(call) if calls.cancel(call) => ProposalFailure::NotCommitted,
            _ => ProposalFailure::Unknown,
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
