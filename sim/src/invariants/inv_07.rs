//! INV-7: offsets of a range are contiguous across segments: each starts where the one before it ended.

use std::fmt::Display;

use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Checks that a new segment starts at its predecessor's end offset.
pub fn follows(segment: SegmentId, base: Offset, previous_end: Offset) -> Result<(), Violation> {
    ensure(base == previous_end, "INV-7", || {
        format!("{segment} starts at {base}, but its predecessor ended at {previous_end}")
    })
}

/// Checks that a reader of complete ranges advances by one offset per record.
pub fn contiguous(reader: impl Display, count: u64, advanced: u64) -> Result<(), Violation> {
    ensure(count == advanced, "INV-7", || {
        format!("{reader}: {count} records advanced the cursor by {advanced} offsets")
    })
}

/// Checks that a range holds one record per offset.
pub fn no_hole(range: impl Display, records: u64, end: u64) -> Result<(), Violation> {
    ensure(records == end, "INV-7", || {
        format!("{range} ends at {end}, but {records} records were read from it")
    })
}
