//! INV-38: retention removes only sealed segments, only from the start of a range, and only under the
//! applicable limits.
//!
//! The checker recomputes the limits from each metadata state that the decision may have used. It takes the
//! highest wall-clock time seen, so a clock step may advance a deletion by at most the size of the step.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks that an expired segment was sealed and was the oldest of its range.
pub fn oldest(segment: SegmentId, active: bool, oldest: bool) -> Result<(), Violation> {
    ensure(!active, "INV-38", || format!("{segment} expired while active"))?;
    ensure(oldest, "INV-38", || format!("{segment} expired before an older one of its range"))
}

/// Checks that a retention limit justified the expiry.
pub fn exceeds_limits(segment: SegmentId, allowed: bool) -> Result<(), Violation> {
    ensure(allowed, "INV-38", || format!("{segment} expired without exceeding a retention limit"))
}
