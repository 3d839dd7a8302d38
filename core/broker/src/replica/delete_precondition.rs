//! Rejects stale replica deletions.
//!
//! A leader can pause before sending `Delete` while its successor adds that replica back to the set and drops
//! another one. Epochs cannot detect this, because a rebuilt replica loses its epoch. The check works like
//! load-linked/store-conditional instead:
//!
//! - `Fence` gives its sender the claim on the replica, even if the store refuses its epoch. Repair awaits the
//!   reply before it decides on a deletion.
//! - `Fence` and `Verify` end the claim of any other node, because the sender may now rely on the replica.
//! - `Delete` succeeds only for the node that has the claim.
//!
//! If this state is lost, as by a restart, the deletion is refused, and a later repair job claims the replica
//! again. No other request may give a claim: a listing would then validate a deletion decided on earlier.

use storage::store::Request;
use types::collections::SortedMap;
use types::{NodeId, SegmentId, limits};

/// The node that may delete each local replica.
#[derive(Debug, Default)]
pub(super) struct DeletePrecondition {
    recent: SortedMap<SegmentId, NodeId>,
    /// The older generation, dropped the next time `recent` fills up.
    previous: SortedMap<SegmentId, NodeId>,
}

impl DeletePrecondition {
    /// Records a request from `node`, which may be this node. Returns `false` for a deletion that must be
    /// refused.
    pub(super) fn check(&mut self, node: NodeId, request: &Request) -> bool {
        match request {
            Request::Fence { segment, .. } => {
                if self.recent.len() >= limits::DELETE_PRECONDITIONS_MAX / 2 {
                    self.previous = std::mem::take(&mut self.recent);
                }
                self.previous.remove(segment);
                self.recent.insert(*segment, node);
                assert!(
                    self.recent.len() + self.previous.len() <= limits::DELETE_PRECONDITIONS_MAX,
                    "the claims are bounded"
                );
            }
            Request::Verify { segment } => {
                if self.claimant(*segment) != Some(node) {
                    self.recent.remove(segment);
                    self.previous.remove(segment);
                }
            }
            Request::Delete { segment } => return self.claimant(*segment) == Some(node),
            Request::Create { .. }
            | Request::Append { .. }
            | Request::Read { .. }
            | Request::SeekTime { .. }
            | Request::Inspect { .. }
            | Request::Seal { .. }
            | Request::Quarantine { .. }
            | Request::Patch { .. }
            | Request::Rebuilt { .. } => {}
        }
        true
    }

    fn claimant(&self, segment: SegmentId) -> Option<NodeId> {
        self.recent.get(&segment).or_else(|| self.previous.get(&segment)).copied()
    }
}

#[cfg(test)]
mod tests {
    use types::{Epoch, RangeId, RangeSeq, SegmentSeq, TopicId};

    use super::*;

    const FORMER_LEADER: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);

    /// Returns an inspection, a fence, a verification and a deletion of one replica.
    fn requests() -> [Request; 4] {
        let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
        let segment = SegmentId { range, seq: SegmentSeq(0) };
        [
            Request::Inspect { segment },
            Request::Fence { segment, epoch: Epoch(2) },
            Request::Verify { segment },
            Request::Delete { segment },
        ]
    }

    #[test]
    fn listing_validates_no_deletion() {
        let [inspect, _, verify, delete] = requests();
        let mut precondition = DeletePrecondition::default();
        for listing in [inspect, verify] {
            precondition.check(FORMER_LEADER, &listing);
            assert!(!precondition.check(FORMER_LEADER, &delete));
        }
    }

    #[test]
    fn claim_lasts_until_another_node_relies_on_the_replica() {
        let [inspect, fence, verify, delete] = requests();
        let mut precondition = DeletePrecondition::default();
        for reliance in [&fence, &verify] {
            precondition.check(FORMER_LEADER, &fence);
            precondition.check(FORMER_LEADER, &verify);
            precondition.check(LEADER, &inspect);
            assert!(precondition.check(FORMER_LEADER, &delete));

            precondition.check(LEADER, reliance);
            assert!(!precondition.check(FORMER_LEADER, &delete));
        }
    }
}
