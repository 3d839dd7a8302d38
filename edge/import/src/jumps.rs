//! Repeats the jumps of a source that was restored or promoted by force.
//!
//! Kafka's protocol shows a jump only as offsets without a batch. As frames, they would fill many segments, and count
//! as records and as lag.

use std::ops::Range;

use bytes::Bytes;
use client::{Client, Reason};

use crate::topic::Topic;

/// Two restores that are a tenth of a second apart are this many offsets apart.
const JUMP_MIN: u64 = 1 << 20;
/// No records leave a hole this wide. Compaction leaves narrower ones, which are not worth a segment each.
const CERTAIN_JUMP_MIN: u64 = 1 << 40;

/// Whole batches, and the offsets without a batch that follow them.
#[derive(Debug, PartialEq, Eq)]
struct Piece {
    batches: Bytes,
    offsets: Range<u64>,
    hole: Range<u64>,
}

/// Extends a partition by `offsets`, and jumps their wide holes.
pub(crate) async fn append(
    client: &Client,
    topic: &Topic,
    partition: u32,
    offsets: Range<u64>,
    batches: Bytes,
) -> Result<(), client::Error> {
    let target = topic.at(client);
    let width_min = if topic.is_compacted { CERTAIN_JUMP_MIN } else { JUMP_MIN };
    for Piece { batches, offsets, hole } in divide(batches, offsets, width_min) {
        if !offsets.is_empty() {
            target.append(partition, offsets, batches).await?;
        }
        if hole.is_empty() {
            continue;
        }
        let fits_frames = hole.end - hole.start < CERTAIN_JUMP_MIN;
        match target.jump(partition, hole.clone()).await {
            Err(error) if fits_frames && error.reason() == Some(Reason::UpgradePending) => {
                target.append(partition, hole, Bytes::new()).await?;
            }
            result => result?,
        }
    }
    Ok(())
}

/// Ends a piece at each hole of at least `width_min` offsets.
fn divide(mut batches: Bytes, offsets: Range<u64>, width_min: u64) -> Vec<Piece> {
    let mut extents = Vec::from_iter(kafka::source::extents(&batches));
    extents.push((0, offsets.end..offsets.end));
    let mut pieces = Vec::new();
    let mut taken = offsets.start..offsets.start;
    let mut len = 0;
    for (bytes, next) in extents {
        if next.start.saturating_sub(taken.end) >= width_min {
            let hole = taken.end..next.start;
            pieces.push(Piece { batches: batches.split_to(len), offsets: taken.clone(), hole });
            taken.start = next.start;
            len = 0;
        }
        taken.end = next.end;
        len += bytes;
    }
    pieces.push(Piece { batches, offsets: taken, hole: offsets.end..offsets.end });
    pieces
}

#[cfg(test)]
mod tests {
    use kafka::batch::{Codec, Record};

    use super::*;

    fn batch(offset: u64) -> Vec<u8> {
        let mut wire = kafka::client::batch(&[Record::new(0, None, None)], Codec::Lz4, None).to_vec();
        wire[..8].copy_from_slice(&offset.to_be_bytes());
        wire
    }

    #[test]
    fn only_wide_holes_divide_the_batches() {
        let piece = |bases: &[u64], offsets, hole| {
            let batches = bases.iter().flat_map(|base| batch(*base)).collect();
            Piece { batches, offsets, hole }
        };
        let all = piece(&[100, 150, 300], 0..0, 0..0).batches;
        let expected = [
            piece(&[], 0..0, 0..100),
            piece(&[100, 150], 100..151, 151..300),
            piece(&[300], 300..301, 301..500),
            piece(&[], 500..500, 500..500),
        ];
        assert_eq!(divide(all.clone(), 0..500, 100), expected);
        assert_eq!(divide(all, 0..500, 200), [piece(&[100, 150, 300], 0..500, 500..500)]);
    }
}
