//! Tracks this node's pending proposals.
//!
//! Allocates proposal numbers and ensures that each proposal completes exactly once, even if its outcome is
//! unknown.

use std::collections::BTreeMap;

use types::NodeId;

use super::origin::Origin;

/// Why a proposal has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalFailure {
    /// The proposal was not committed and never will be.
    NotCommitted,
    /// The proposal may have been committed, or may still be.
    Unknown,
}

/// Proposals that are waiting for an outcome.
#[derive(Debug)]
pub(crate) struct PendingProposals<Continuation> {
    node: NodeId,
    incarnation: u64,
    next: u64,
    waiting: BTreeMap<u64, Continuation>,
}

impl<Continuation> PendingProposals<Continuation> {
    /// Numbers proposals from `first`. A node's instances must use disjoint number ranges.
    pub(crate) fn new(node: NodeId, incarnation: u64, first: u64) -> Self {
        Self { node, incarnation, next: first, waiting: BTreeMap::new() }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Registers a proposal and returns the origin to put in its entry.
    pub(crate) fn register(&mut self, continuation: Continuation) -> Origin {
        let origin = self.origin(self.next);
        self.next += 1;
        self.waiting.insert(origin.number, continuation);
        origin
    }

    /// The origin of this process's proposal `number`.
    pub(crate) fn origin(&self, number: u64) -> Origin {
        Origin { node: self.node, incarnation: self.incarnation, number, leader_term: None }
    }

    /// An origin for a proposal whose result is ignored.
    #[cfg(any(test, feature = "mutants"))]
    pub(crate) fn untracked_origin(&self) -> Origin {
        self.origin(u64::MAX >> 1)
    }

    /// Removes and returns the continuation for `origin`, if this process made the proposal.
    pub(crate) fn remove_if_local(&mut self, origin: Origin) -> Option<Continuation> {
        if self.is_local(origin) { self.remove(origin.number) } else { None }
    }

    /// Whether this process made the proposal.
    pub(crate) fn is_local(&self, origin: Origin) -> bool {
        (origin.node, origin.incarnation) == (self.node, self.incarnation)
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Continuation> {
        self.waiting.remove(&number)
    }
}
