//! CONSTRAINTS: no replica is newly placed on a node that a settled hard constraint excludes. Once faults stop,
//! every sealed segment has exactly its policy's number of replicas, all on nodes that the policy allows.
//!
//! A constraint has settled when no serving node has had a laxer one for [`SETTLE_MICROS`].

use types::{NodeId, SegmentId};

use super::inv_50::rack;
use super::{Violation, ensure};

/// Time for placements that were decided earlier to commit. It runs only while every Raft group has a leader.
pub const SETTLE_MICROS: u64 = 5_000_000;

/// Checks a new replica on a node that has been excluded for `excluded_micros`, which is 0 if it is allowed.
pub fn check_placed(segment: SegmentId, node: NodeId, excluded_micros: u64) -> Result<(), Violation> {
    ensure(excluded_micros < SETTLE_MICROS, "CONSTRAINTS", || {
        format!("{segment} got a replica on node {node}, excluded for {} ms", excluded_micros / 1000)
    })
}

/// Describes a sealed segment that does not have exactly `factor` replicas, all in `racks`.
#[must_use]
pub fn misplaced(segment: SegmentId, replicas: &[NodeId], factor: usize, racks: &[u128]) -> Option<String> {
    (replicas.len() != factor || replicas.iter().any(|node| !racks.contains(&rack(*node))))
        .then(|| format!("{segment} is on {replicas:?}, but belongs on {factor} nodes in racks {racks:?}"))
}
