//! INV-24: a record with a bad checksum is never returned; reads return exactly the bytes that were appended.

use storage::format::batch::Batch;
use types::SegmentId;

use super::{Violation, ensure};

/// Compares a batch with the one appended at its offset.
pub fn check(segment: SegmentId, read: &Batch, appended: &Batch) -> Result<(), Violation> {
    ensure(read == appended, "INV-24", || {
        format!("{segment}: the batch at {} is not the one appended there", read.header.base_offset)
    })
}
