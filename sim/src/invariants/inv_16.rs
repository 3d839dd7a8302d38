//! INV-16: a sealed segment's end is greater than every acknowledged offset in it.

use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Checks the end of a range's last segment. All offsets below `committed_end` were acknowledged or read.
pub fn check(segment: SegmentId, end: Offset, committed_end: u64) -> Result<(), Violation> {
    ensure(end.0 >= committed_end, "INV-16", || {
        format!("{segment} ends at {end}, but {committed_end} records were acknowledged")
    })
}
