//! Rejects stale replica deletions.
//!
//! A leader can pause before sending `Delete` while its successor adds that replica back to the set and drops
//! another one. Epochs cannot detect this, because a rebuilt replica loses its epoch. The check works like
//! load-linked/store-conditional instead:
//!
//! - `Inspect` and `Fence` register the sender as an observer. Repair sends one of them before it decides
//!   anything.
//! - `Fence` and `Verify` unregister all other nodes, because the sender may now rely on the replica.
//! - `Delete` succeeds only for a registered observer.
//!
//! Losing this state, even by a restart, is safe: the deletion is refused and then retried after a new
//! inspection.

use storage::store::Request;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, SegmentId, limits};

/// The nodes that have an up-to-date observation of each local replica.
#[derive(Debug, Default)]
pub(super) struct DeletePrecondition {
    recent: SortedMap<SegmentId, SortedSet<NodeId>>,
    /// The older generation, dropped the next time `recent` fills up.
    previous: SortedMap<SegmentId, SortedSet<NodeId>>,
}

impl DeletePrecondition {
    /// Records a request from `node`, which may be this node. Returns `false` for a deletion that must be
    /// refused.
    pub(super) fn check(&mut self, node: NodeId, request: &Request) -> bool {
        match request {
            Request::Inspect { segment } => self.observers(*segment).extend([node]),
            Request::Fence { segment, .. } => *self.observers(*segment) = SortedSet::from([node]),
            Request::Verify { segment } => self.observers(*segment).retain(|other| *other == node),
            Request::Delete { segment } => return self.observers(*segment).contains(&node),
            Request::Create { .. }
            | Request::Append { .. }
            | Request::Read { .. }
            | Request::SeekTime { .. }
            | Request::Seal { .. }
            | Request::Quarantine { .. }
            | Request::Patch { .. }
            | Request::Rebuilt { .. } => {}
        }
        true
    }

    fn observers(&mut self, segment: SegmentId) -> &mut SortedSet<NodeId> {
        if self.recent.len() >= limits::DELETE_PRECONDITIONS_MAX / 2 {
            self.previous = std::mem::take(&mut self.recent);
        }
        self.recent.entry(segment).or_insert_with(|| self.previous.remove(&segment).unwrap_or_default())
    }
}
