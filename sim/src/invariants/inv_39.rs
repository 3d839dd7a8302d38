//! INV-39: orphan collection removes a replica only if it is unlisted for enough consecutive passes and has
//! reached the minimum age.
//!
//! Both conditions are checked through how long the current process can have known of the orphan.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks that a removed orphan was unlisted for the whole grace period. Times are in microseconds.
pub fn grace_period_elapsed(
    segment: SegmentId,
    listed: bool,
    known_for: u64,
    grace_period: u64,
) -> Result<(), Violation> {
    unlisted(segment, listed)?;
    ensure(known_for >= grace_period, "INV-39", || {
        format!("orphan {segment} was removed after {known_for} us of its {grace_period} us grace period")
    })
}

/// Checks that the metadata does not assign a removed orphan to the node.
pub fn unlisted(segment: SegmentId, listed: bool) -> Result<(), Violation> {
    ensure(!listed, "INV-39", || format!("{segment} was removed as an orphan while the metadata lists it"))
}
