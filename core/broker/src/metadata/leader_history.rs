//! Records applied leader-only decisions, and counts all applied commands, for the simulator.

use metadata::vnode::Reply;
use raft::Entry;
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::Metadata;
use super::origin::Origin;

/// An applied command that only the vnode leader may propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderDecision {
    pub group: VnodeId,
    pub index: RaftIndex,
    /// The term in which the entry was appended.
    pub term: Term,
    /// The proposer.
    pub node: NodeId,
}

impl LeaderDecision {
    /// A change of a replica set counts whatever its origin claims, because only the leader may make one.
    pub(super) fn of(group: VnodeId, entry: &Entry, origin: Option<Origin>, reply: &Reply) -> Option<Self> {
        let origin = origin.filter(|_| !matches!(reply, Reply::Refused(_)))?;
        let decision = Self { group, index: entry.index, term: entry.term, node: origin.node };
        (origin.leader_term.is_some() || matches!(reply, Reply::ReplicasSet)).then_some(decision)
    }
}

impl Metadata {
    pub(super) fn count_applied(&mut self) {
        self.applied_count += 1;
    }

    pub(crate) fn take_applied_count(&mut self) -> u64 {
        std::mem::take(&mut self.applied_count)
    }

    pub(crate) fn take_leader_decisions(&mut self) -> Vec<LeaderDecision> {
        std::mem::take(&mut self.leader_decisions)
    }
}
