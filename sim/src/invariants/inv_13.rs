//! INV-13: a range has at most one active segment, and a single boot of one node assigns all its offsets.

use std::fmt::Display;

use types::SegmentId;

use super::{Violation, ensure};

/// Checks that the range has no other active segment when `segment` opens.
pub fn one_active(segment: SegmentId, active: Option<SegmentId>) -> Result<(), Violation> {
    ensure(active.is_none(), "INV-13", || format!("{segment} was opened while {active:?} is active"))
}

/// Checks that an acknowledged batch went to a segment opened during this boot.
pub fn opened_this_boot(batch: impl Display, open: bool) -> Result<(), Violation> {
    ensure(open, "INV-13", || {
        format!("{batch} was acknowledged, but no segment was opened for it during this boot")
    })
}
