//! Batches outside a replica, as backups hold them: each is its shared header prefix and then its payload.

use bytes::{Bytes, BytesMut};

use super::batch::{Batch, Header, SHARED_BYTES, Seed};

/// Encoded size of a batch.
#[must_use]
pub fn len(batch: &Batch) -> usize {
    SHARED_BYTES + batch.payload.len()
}

/// Concatenates batches of the segment that `seed` identifies.
#[must_use]
pub fn encode(batches: &[Batch], seed: Seed) -> Bytes {
    let mut out = BytesMut::with_capacity(batches.iter().map(len).sum());
    for batch in batches {
        out.extend_from_slice(&batch.header.encode_shared(seed));
        out.extend_from_slice(&batch.payload);
    }
    out.freeze()
}

/// Returns `None` unless `frames` is exactly one or more intact, contiguous batches of that segment.
#[must_use]
pub fn decode(mut frames: Bytes, seed: Seed) -> Option<Vec<Batch>> {
    let mut batches: Vec<Batch> = Vec::new();
    while batches.is_empty() || !frames.is_empty() {
        let header = Header::decode_shared(frames.get(..SHARED_BYTES)?, seed).ok()?;
        let len = Some(SHARED_BYTES + header.payload_len as usize).filter(|len| *len <= frames.len())?;
        let batch = Batch { header, payload: frames.split_to(len).slice(SHARED_BYTES..) };
        let follows = batches.last().is_none_or(|last| last.header.end_offset() == header.base_offset);
        batches.push((follows && batch.is_intact(seed)).then_some(batch)?);
    }
    Some(batches)
}
