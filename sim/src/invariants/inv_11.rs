//! INV-11: after a split or merge, nothing is appended to a parent once any child has accepted a record.
//!
//! Checked from the node's segment log events. INV-10 checks key order across parents and children at the end
//! of the run, when each range is read separately.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks a newly opened segment. `closed` is whether a descendant of its range has opened one.
pub fn range_not_closed(segment: SegmentId, closed: bool) -> Result<(), Violation> {
    ensure(!closed, "INV-11", || {
        format!("{segment} was opened after a descendant of its range became writable")
    })
}

/// Checks that an ancestor range has no active segment when `segment` opens.
pub fn parent_sealed(segment: SegmentId, open: Option<SegmentId>) -> Result<(), Violation> {
    ensure(open.is_none(), "INV-11", || {
        format!("{segment} was opened while its ancestor's {open:?} is active")
    })
}
