//! INV-34: with enough nodes and no further faults, every sealed segment reaches its replication factor.
//!
//! INV-35 checks that each replica is intact, complete and sealed.

use types::{NodeId, SegmentId};

/// Describes the shortfall if the segment has fewer than `target` replicas.
#[must_use]
pub fn under_replicated(segment: SegmentId, replicas: &[NodeId], target: usize) -> Option<String> {
    (replicas.len() < target)
        .then(|| format!("{}: {segment} is on {replicas:?}, expected {target} replicas", "INV-34"))
}
