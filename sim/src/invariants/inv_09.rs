//! INV-9: a replica holds the appended batches in order, without gaps, from the segment's base offset.

use storage::format::batch::Batch;
use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Compares the batches read from `base` with those submitted.
pub fn check(segment: SegmentId, base: Offset, read: &[Batch], submitted: &[Batch]) -> Result<(), Violation> {
    let mut next = base;
    for (index, batch) in read.iter().enumerate() {
        ensure(batch.header.base_offset == next, "INV-9", || {
            format!("{segment}: batch at offset {}, expected {next}", batch.header.base_offset)
        })?;
        next = batch.header.end_offset();
        let same =
            submitted.get(index).is_some_and(|sent| sent.header.base_offset == batch.header.base_offset);
        ensure(same, "INV-9", || {
            format!("{segment}: no batch was appended at offset {}", batch.header.base_offset)
        })?;
    }
    Ok(())
}
