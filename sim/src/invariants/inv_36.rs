//! INV-36: a listed segment's data is deleted only by a repair or after its replica was replaced. Any other
//! segment's data is deleted only after its removal has committed.
//!
//! A single node has no repairs and no other replicas, so it never deletes a listed segment.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks a log file that is about to be deleted or recycled.
pub fn check(segment: SegmentId, listed: bool) -> Result<(), Violation> {
    ensure(!listed, "INV-36", || format!("the log of {segment} is being removed while the metadata lists it"))
}
