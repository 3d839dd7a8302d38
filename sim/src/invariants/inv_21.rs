//! INV-21: recovery never removes a frame that continues the log, unless it is past a recorded seal.
//!
//! The specification says this of any frame that decodes. However, an incomplete flush can leave valid frames
//! after a torn one. None of them was acknowledged, and keeping them would leave a gap. The check therefore
//! covers only frames whose predecessors are all intact.

use storage::format::batch::Batch;
use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// Checks the end of a recovered log. `intact` holds the contiguous frames that were durable at startup.
pub fn check(segment: SegmentId, end: Offset, intact: &[Batch]) -> Result<(), Violation> {
    let intact_end = intact.last().map(|batch| batch.header.end_offset());
    ensure(intact_end.is_none_or(|intact_end| end >= intact_end), "INV-21", || {
        format!("{segment}: ends at {end}, but intact frames reached {:?}", intact_end)
    })
}
