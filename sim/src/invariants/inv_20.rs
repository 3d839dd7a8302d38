//! INV-20: a replica is never truncated below its sealed length, or below its durable end while active.
//!
//! Checked on the raw durable bytes, bypassing the store's read path: every acknowledged frame must stay at
//! its file position.

use storage::format::batch::{Batch, HEADER_BYTES, SHARED_BYTES};
use types::SegmentId;

use super::{Violation, ensure};

/// Checks that the durable bytes of `log` contain `batch` at byte `position`.
///
/// The replica-local bytes of the header are ignored, because they may differ between replicas.
pub fn check(segment: SegmentId, log: &[u8], position: u64, batch: &Batch) -> Result<(), Violation> {
    let frame = usize::try_from(position).ok().and_then(|at| log.get(at..)).unwrap_or_default();
    let payload = frame.get(HEADER_BYTES..HEADER_BYTES + batch.payload.len());
    let header = frame.get(..SHARED_BYTES).map(|header| u64::from_be_bytes(base_offset_bytes(header)));
    let same = payload == Some(&batch.payload[..]) && header == Some(batch.header.base_offset.0);
    ensure(same, "INV-20", || {
        format!("{segment}: the acknowledged frame at offset {} is not durable", batch.header.base_offset)
    })
}

fn base_offset_bytes(header: &[u8]) -> [u8; 8] {
    // The position of the base offset is deliberately duplicated here, independent of the store.
    *header[12..].first_chunk().expect("the slice holds the shared header")
}
