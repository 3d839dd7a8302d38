//! Bugs that can be injected to prove that the simulator detects them.
//!
//! Mutants can be enabled only with the `mutants` feature, which broker builds never use.

use crate::engine::{NO_REPLICA, eraftpb};
use crate::group::Group;

/// A deliberately injected Raft bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// Messages are sent before the state they reveal is durable.
    SendEarly,
    /// A vote is granted but not persisted.
    ForgetVote,
    /// A member counts its own entry as stored when the write is submitted, not when it completes.
    CountUnpersisted,
    /// A leader serves reads without confirming its leadership.
    ReadWithoutQuorum,
    /// A leader elected by its own vote alone sends messages before its term is durable.
    LeadEarly,
    /// A message addressed to a node's previous replica is accepted by its current one.
    IgnoreIncarnation,
}

impl Mutant {
    pub const ALL: [Self; 6] = [
        Self::SendEarly,
        Self::ForgetVote,
        Self::CountUnpersisted,
        Self::ReadWithoutQuorum,
        Self::LeadEarly,
        Self::IgnoreIncarnation,
    ];
}

/// Mutant hooks, kept here so that the production code stays readable. They do nothing unless a mutant is
/// enabled.
impl Group {
    /// Called just before the hard state is persisted.
    pub(crate) fn mutate_hard_state(&self, hard: eraftpb::HardState) -> eraftpb::HardState {
        if self.config().has_mutant(Mutant::ForgetVote) {
            eraftpb::HardState { vote: NO_REPLICA, ..hard }
        } else {
            hard
        }
    }
}
