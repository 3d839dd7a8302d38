//! Resolves proposals whose entries were never applied locally because a snapshot covered them, or
//! because a partial view receives neither refused commands nor positions.
//!
//! Without this, they would wait until they time out. The result comes from the leader's reply, or from a
//! state that proves it. Otherwise the outcome is reported as unknown.

use bytes::Bytes;
use metadata::vnode::{Command, Refusal, Reply};
use types::codec::Codec;
use types::{NodeId, RaftIndex, RangeId, RangeSeq, VnodeId};

use super::forwarding::ProposalKey;
use super::origin::Origin;
use super::proposals::Pending;
use super::{CLUSTER, Metadata};
use crate::runtime::ProposalFailure;

/// The result that a leader reports for an entry that partial views do not receive.
#[derive(Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(super) enum Outcome {
    Refused(Refusal) = 0,
    PositionsCommitted(Vec<Option<Refusal>>) = 1,
    GroupExpired = 2,
    PolicyEpochRaised = 9,
}

impl Outcome {
    pub(super) fn of(reply: &Reply) -> Option<Self> {
        match reply {
            // Only the leader's build is too old. Other members may have applied the entry.
            Reply::Refused(Refusal::UnsupportedVersion) => None,
            Reply::Refused(refusal) => Some(Self::Refused(*refusal)),
            Reply::PositionsCommitted(results) => {
                Some(Self::PositionsCommitted(results.iter().map(|result| result.err()).collect()))
            }
            Reply::PolicyEpochRaised => Some(Self::PolicyEpochRaised),
            Reply::GroupExpired => Some(Self::GroupExpired),
            _ => None,
        }
    }
}

impl Metadata {
    /// Handles the leader's report that it applied a proposal to a vnode whose local state is partial.
    pub(super) fn on_applied_elsewhere(&mut self, key: ProposalKey, index: RaftIndex, leader: NodeId) {
        match (self.forwarder.outcome(key), self.pending.get(&key)) {
            // Accepted commits change nothing in the view, so they need not wait for it.
            (Some(Outcome::PositionsCommitted(refusals)), Some(Pending::Commits(ids)))
                if refusals.len() == ids.len() && refusals.iter().all(Option::is_none) =>
            {
                self.forwarder.take(key);
                let pending = self.pending.remove(&key).expect("matched above");
                let reply = Reply::PositionsCommitted(vec![Ok(()); refusals.len()]);
                self.complete(key.0, pending, &Bytes::new(), reply);
            }
            (outcome, _) => self.catch_up(key.0, index, leader, outcome.is_none()),
        }
    }

    /// Called after installing a snapshot, and when a leader reports the index of a forwarded proposal.
    pub(super) fn resolve_skipped_proposals(&mut self, group: VnodeId) {
        let applied = match group {
            CLUSTER => self.cluster().applied(),
            vnode => {
                self.shards.get(&vnode).map_or(RaftIndex::ZERO, |shard| shard.state_machine.state().applied())
            }
        };
        for (key, entry) in self.forwarder.committed_through(group, applied) {
            let inferred = (group != CLUSTER).then(|| self.infer_result(key, &entry)).flatten();
            match inferred.and_then(|inferred| Some((self.pending.remove(&key)?, inferred))) {
                Some((proposal, (command, reply))) => {
                    self.forwarder.take(key);
                    self.complete(group, proposal, &command, reply);
                }
                None => self.on_proposal_lost(key, ProposalFailure::Unknown),
            }
        }
    }

    /// Returns the entry's command and reply, if they are known. The state can prove only a topic's creation,
    /// because the proposer picks a unique id.
    fn infer_result(&self, key: ProposalKey, entry: &Bytes) -> Option<(Bytes, Reply)> {
        let (_, command) = Origin::decode_entry(entry).ok()?;
        let created = |topic| {
            let root = RangeId { topic, seq: RangeSeq(0) };
            self.vnode_state(key.0).topic(topic).map(|_| Reply::TopicCreated { root })
        };
        let reply = match (self.forwarder.outcome(key), Command::read(&command)) {
            (Some(Outcome::Refused(refusal)), _) => Reply::Refused(refusal),
            (
                Some(Outcome::PositionsCommitted(refusals)),
                Some(Command::CommitPositions { commits } | Command::CommitWithEpochs { commits }),
            ) if refusals.len() == commits.len() => {
                Reply::PositionsCommitted(refusals.into_iter().map(|it| it.map_or(Ok(()), Err)).collect())
            }
            (Some(Outcome::PolicyEpochRaised), Some(Command::PoliciesChanged)) => Reply::PolicyEpochRaised,
            (Some(Outcome::GroupExpired), Some(Command::ExpireGroup(_))) => Reply::GroupExpired,
            (None, Some(Command::CreateTopic(create) | Command::CreateTopicWith { create, .. })) => {
                created(create.id)?
            }
            (None, Some(Command::RestoreTopic(export))) => created(export.topic().0)?,
            _ => return None,
        };
        Some((command, reply))
    }
}
