//! INV-18: a seal never changes, and the sealed length matches the stored records.

use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Checks that the segment has no earlier seal.
pub fn sealed_once(segment: SegmentId, sealed: Option<Offset>) -> Result<(), Violation> {
    ensure(sealed.is_none(), "INV-18", || format!("{segment} was already sealed at {sealed:?}"))
}

/// Checks that a sealed end falls on a batch boundary.
pub fn at_a_boundary(segment: SegmentId, end: Offset, boundary: bool) -> Result<(), Violation> {
    ensure(boundary, "INV-18", || format!("{segment} is sealed at {end}, where no batch ends"))
}

/// Checks that a segment's seal metadata has not changed.
pub fn unchanged(segment: SegmentId, same: bool) -> Result<(), Violation> {
    ensure(same, "INV-18", || format!("the seal of {segment} has changed"))
}
