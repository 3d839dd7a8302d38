//! C-7: a membership change never leaves a Raft group with fewer reachable voters than it started with.
//!
//! This control plane rule allows a decrease only if the target size is lower. Faults also remove voters, so
//! the check runs only when a reachable voter is removed. A recently reachable voter counts as reachable,
//! because the leader cannot know better.

use std::collections::BTreeSet;

use types::{NodeId, VnodeId};

use super::{Violation, ensure};

/// Compares the reachable voters at the start of a change with those after a voter's removal.
pub fn enough_reachable_voters(
    (group, removed): (VnodeId, NodeId),
    before: &BTreeSet<NodeId>,
    after: &BTreeSet<NodeId>,
    target: usize,
) -> Result<(), Violation> {
    ensure(after.len() >= before.len().min(target), "C-7", || {
        format!(
            "{removed} was removed from {group} (target {target} voters): reachable voters went from \
             {before:?} to {after:?}"
        )
    })
}
