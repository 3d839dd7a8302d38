//! Records applied leader-only decisions for the simulator's checkers.
//!
//! A decision is recognized by its command as well as by its origin header: only the leader may change the
//! replica set of a sealed segment. Production builds record nothing.

#[cfg(feature = "mutants")]
use bytes::Bytes;
#[cfg(feature = "mutants")]
use metadata::vnode::Command;
use metadata::vnode::Reply;
use raft::Entry;
use types::VnodeId;
#[cfg(feature = "mutants")]
use types::{NodeId, RaftIndex, Term};

use super::origin::Origin;

/// An applied command that only the vnode leader may propose.
#[cfg(feature = "mutants")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderDecision {
    pub group: VnodeId,
    pub index: RaftIndex,
    /// The term in which the entry was appended.
    pub term: Term,
    /// The proposer.
    pub node: NodeId,
}

/// Decisions that the simulator has not yet collected.
#[derive(Debug, Default)]
pub(super) struct LeaderHistory {
    #[cfg(feature = "mutants")]
    decisions: Vec<LeaderDecision>,
}

impl LeaderHistory {
    /// Records an entry applied by the local replica, if it is a leader-only decision.
    #[cfg_attr(
        not(feature = "mutants"),
        expect(
            unused_variables,
            clippy::unused_self,
            clippy::needless_pass_by_ref_mut,
            reason = "keeps the signature the same in both builds"
        )
    )]
    pub(super) fn record(
        &mut self,
        (group, entry): (VnodeId, &Entry),
        origin: Option<Origin>,
        reply: &Reply,
    ) {
        #[cfg(feature = "mutants")]
        if let (Some(origin), false) = (origin, matches!(reply, Reply::Refused(_)))
            && (origin.leader_term.is_some() || is_leader_only(&entry.data))
        {
            self.decisions.push(LeaderDecision {
                group,
                index: entry.index,
                term: entry.term,
                node: origin.node,
            });
        }
    }

    #[cfg(feature = "mutants")]
    pub(super) fn take(&mut self) -> Vec<LeaderDecision> {
        std::mem::take(&mut self.decisions)
    }
}

#[cfg(feature = "mutants")]
fn is_leader_only(entry: &Bytes) -> bool {
    let command = Origin::decode_entry(entry).ok().and_then(|(_, command)| Command::read(&command));
    matches!(command, Some(Command::SetSegmentReplicas(_)))
}
