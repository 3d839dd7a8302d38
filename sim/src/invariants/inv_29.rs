//! INV-29: a committed replica set contains only replicas that were complete at commit time or were already
//! in the set.
//!
//! Checked against the disks when a node first applies the set.

use types::{NodeId, SegmentId};

use super::{Violation, ensure};

/// Checks that a newly added replica is complete.
pub fn complete(segment: SegmentId, node: NodeId, is_complete: bool) -> Result<(), Violation> {
    ensure(is_complete, "INV-29", || format!("node {node} was added to {segment} with an incomplete replica"))
}
