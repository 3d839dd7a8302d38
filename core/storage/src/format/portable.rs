//! Batches outside a replica, as backups hold them: each is its shared header prefix and then its payload.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use types::Offset;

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

/// Returns the intact batches within `offsets` of possibly damaged frames, in order and without overlap.
#[must_use]
pub fn salvage(frames: &Bytes, seed: Seed, mut offsets: Range<Offset>) -> Vec<Batch> {
    let header_at = |at: usize| Header::decode_shared(frames.get(at..at + SHARED_BYTES)?, seed).ok();
    let mut batches = Vec::new();
    let mut at = 0;
    while at < frames.len() {
        let Some(header) = header_at(at) else {
            at += 1;
            continue;
        };
        let start = at + SHARED_BYTES;
        let end = at + SHARED_BYTES + header.payload_len as usize;
        let batch = Batch { header, payload: frames.slice(start..end.min(frames.len())) };
        let is_intact = batch.is_intact(seed);
        // A payload can imitate a frame, so search it only if bytes may have been cut out of it.
        at = if is_intact || end == frames.len() || header_at(end).is_some() { end } else { start };
        if is_intact && header.base_offset >= offsets.start && header.end_offset() <= offsets.end {
            offsets.start = header.end_offset();
            batches.push(batch);
        }
    }
    batches
}

/// Binds the payload checksums to another segment, without reading the payloads.
pub fn reseed(batches: &mut [Batch], old: Seed, new: Seed) {
    for Batch { header, .. } in batches {
        let len = header.payload_len.into();
        header.payload_crc = new.combine(old.unseeded(header.payload_crc, len), len);
    }
}

#[cfg(test)]
mod tests {
    use types::{Epoch, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

    use super::*;
    use crate::format::batch::{Flags, Producer};

    #[test]
    fn damage_costs_only_the_batches_that_it_touches() {
        let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
        let seed = Seed::of(SegmentId { range, seq: SegmentSeq(0) });
        let batches = [0, 2, 4, 6].map(|base| {
            let header = Header {
                flags: Flags::default(),
                payload_len: 7,
                record_count: 2,
                base_offset: Offset(base),
                append_time: WallTime(1),
                epoch: Epoch(1),
                producer: Producer::default(),
                payload_crc: seed.crc(b"payload"),
            };
            Batch { header, payload: "payload".into() }
        });
        let frames = encode(&batches, seed);
        let found = |parts: &[&[u8]]| salvage(&parts.concat().into(), seed, Offset(0)..Offset(8));
        for at in 0..frames.len() {
            let before = &frames[..at];
            let after = &frames[at + 1..];
            let hit = at / len(&batches[0]);
            let others = [&batches[..hit], &batches[hit + 1..]].concat();
            assert_eq!(found(&[before, &[!frames[at]], after]), others, "byte {at} is flipped");
            assert_eq!(found(&[before, after]), others, "byte {at} is removed");
            assert_eq!(found(&[before]), batches[..hit], "truncated at {at}");
            assert_eq!(found(&[before, &frames]), batches, "{at} bytes are repeated");
        }
        assert_eq!(salvage(&frames, seed, Offset(2)..Offset(6)), batches[1..3]);
    }
}
