//! INV-19: when a seal commits, at least `R` intact replicas hold every record below the end.
//!
//! Checked against the disks when a node first applies the seal.

use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Checks the number of complete replicas.
pub fn check(segment: SegmentId, end: Offset, complete: usize, required: usize) -> Result<(), Violation> {
    ensure(complete >= required, "INV-19", || {
        format!("{segment} was sealed at {end} with {complete} complete replicas; {required} are required")
    })
}
