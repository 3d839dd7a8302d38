//! INV-40: a directory of a segment exists only after its registration committed.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks a segment directory that is about to be created.
pub fn registered(segment: SegmentId, listed: bool) -> Result<(), Violation> {
    ensure(listed, "INV-40", || format!("a directory is being created for the unregistered {segment}"))
}
