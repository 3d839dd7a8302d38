//! INV-31: repair never reduces the number of intact, complete replicas of a sealed segment, except by
//! dropping replicas that it has already replaced.
//!
//! Checked against the disks when a node first applies a replica set that drops a member.

use types::SegmentId;

use super::{Violation, ensure};

/// Compares the complete replicas of the old and new sets. The caller caps `before` at the size of the new
/// set.
pub fn not_fewer(segment: SegmentId, before: usize, after: usize) -> Result<(), Violation> {
    ensure(after >= before, "INV-31", || {
        format!("{segment} had to keep {before} complete replicas, but its new set has {after}")
    })
}
