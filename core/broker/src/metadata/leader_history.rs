//! Records applied leader-only decisions, and counts all applied commands, for the simulator.

use metadata::vnode::Reply;
use raft::Entry;
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::origin::Origin;

/// The simulator takes the decisions after every step. The broker's unit tests never take them.
const DECISIONS_MAX: usize = 65_536;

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

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) leader_decisions: Vec<LeaderDecision>,
    /// Commands applied in any Raft group, as a member or not.
    pub(crate) applied_count: u64,
}

impl History {
    pub(super) fn record(&mut self, decision: Option<LeaderDecision>) {
        if self.leader_decisions.len() < DECISIONS_MAX {
            self.leader_decisions.extend(decision);
        }
    }
}
