//! INV-37: a segment removal that was refused or is still pending deletes no data.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks a log file that is about to be deleted. `is_uncommitted` means that its removal was proposed but
/// not applied.
pub fn check(segment: SegmentId, is_uncommitted: bool) -> Result<(), Violation> {
    ensure(!is_uncommitted, "INV-37", || {
        format!("the log of {segment} is being removed before its removal has committed")
    })
}
