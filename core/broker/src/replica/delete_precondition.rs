//! Rejects stale replica deletions.
//!
//! A leader can pause before sending `Delete` while its successor adds that replica back to the set and drops
//! another one. Epochs cannot detect this, because a rebuilt replica loses its epoch. The check works like
//! load-linked/store-conditional instead:
//!
//! - `Inspect` and `Fence` register the sender as an observer. Repair sends one of them before it decides
//!   anything.
//! - `Fence` and `Verify` make the observations of all other nodes stale, because the sender may now rely on
//!   the replica.
//! - `Delete` succeeds only for an observer that is current.
//! - A stale observation stays so until its node fences, or has had a deletion refused. Listings inspect too,
//!   and must not validate a deletion that their node decided on earlier.
//!
//! If this state is lost, as by a restart, the deletion is refused and then retried after a new inspection.
//! A listing does validate it in that case, so repair also deletes nothing once its term has ended.

use storage::store::Request;
use types::collections::SortedMap;
use types::{NodeId, SegmentId, limits};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Observation {
    Current,
    Stale,
}

type Observers = SortedMap<NodeId, Observation>;

/// The nodes that have observed each local replica.
#[derive(Debug, Default)]
pub(super) struct DeletePrecondition {
    recent: SortedMap<SegmentId, Observers>,
    /// The older generation, dropped the next time `recent` fills up.
    previous: SortedMap<SegmentId, Observers>,
}

impl DeletePrecondition {
    /// Records a request from `node`, which may be this node. Returns `false` for a deletion that must be
    /// refused.
    pub(super) fn check(&mut self, node: NodeId, request: &Request) -> bool {
        match request {
            Request::Inspect { segment } => {
                self.observers(*segment).entry(node).or_insert(Observation::Current);
            }
            Request::Fence { segment, .. } => {
                self.invalidate_others(*segment, node);
                self.observers(*segment).insert(node, Observation::Current);
            }
            Request::Verify { segment } => self.invalidate_others(*segment, node),
            Request::Delete { segment } => {
                let observers = self.observers(*segment);
                if observers.get(&node) != Some(&Observation::Current) {
                    observers.remove(&node);
                    return false;
                }
            }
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

    fn invalidate_others(&mut self, segment: SegmentId, node: NodeId) {
        for (_, observation) in self.observers(segment).iter_mut().filter(|(other, _)| **other != node) {
            *observation = Observation::Stale;
        }
    }

    fn observers(&mut self, segment: SegmentId) -> &mut Observers {
        if self.recent.len() >= limits::DELETE_PRECONDITIONS_MAX / 2 {
            self.previous = std::mem::take(&mut self.recent);
        }
        self.recent.entry(segment).or_insert_with(|| self.previous.remove(&segment).unwrap_or_default())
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
    fn later_inspection_does_not_validate_a_stale_deletion() {
        let [inspect, fence, verify, delete] = requests();
        for reliance in [fence, verify] {
            let mut precondition = DeletePrecondition::default();
            precondition.check(FORMER_LEADER, &inspect);
            precondition.check(LEADER, &reliance);
            precondition.check(FORMER_LEADER, &inspect);
            assert!(!precondition.check(FORMER_LEADER, &delete));
            assert!(!precondition.check(FORMER_LEADER, &delete));

            precondition.check(FORMER_LEADER, &inspect);
            assert!(precondition.check(FORMER_LEADER, &delete));
        }
    }

    #[test]
    fn fence_renews_a_stale_observation() {
        let [inspect, fence, verify, delete] = requests();
        let mut precondition = DeletePrecondition::default();
        precondition.check(LEADER, &inspect);
        precondition.check(FORMER_LEADER, &verify);
        precondition.check(LEADER, &fence);
        precondition.check(LEADER, &verify);
        assert!(precondition.check(LEADER, &delete));
    }
}
