//! INV-22: corrupt data is never truncated or overwritten.

use types::SegmentId;

use super::{Violation, ensure};

/// Checks that the durable bytes from the corrupt frame at `position` onwards have not changed since the bit
/// flip.
pub fn check(segment: SegmentId, position: u64, before: &[u8], after: &[u8]) -> Result<(), Violation> {
    let from = usize::try_from(position).unwrap_or(usize::MAX);
    let (before, after) = (before.get(from..).unwrap_or_default(), after.get(from..).unwrap_or_default());
    ensure(after == before, "INV-22", || {
        format!("{segment}: the corrupt region from byte {position} was modified")
    })
}
