//! Field codecs shared by commands and snapshot rows.

use bytes::{BufMut, BytesMut};
use types::codec::{self, Reader, Writer};
use types::{KeySpan, NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

use super::{MigrationId, Ownership, SpanPosition, TokenRange};

/// Encoded size of a span position: range, span start, span end and next offset.
const POSITION_BYTES: usize = 32;
/// Bytes of an encoded node id.
const NODE_BYTES: usize = 16;

pub(super) fn topic_id(reader: &mut Reader) -> Result<TopicId, codec::Error> {
    reader.u128().map(TopicId)
}

pub(super) fn range_id(reader: &mut Reader) -> Result<RangeId, codec::Error> {
    Ok(RangeId { topic: topic_id(reader)?, seq: RangeSeq(reader.u64()?) })
}

pub(super) fn segment_id(reader: &mut Reader) -> Result<SegmentId, codec::Error> {
    Ok(SegmentId { range: range_id(reader)?, seq: SegmentSeq(reader.u64()?) })
}

pub(super) fn migration_id(reader: &mut Reader) -> Result<MigrationId, codec::Error> {
    reader.u128().map(MigrationId)
}

pub(super) fn span(reader: &mut Reader) -> Result<KeySpan, codec::Error> {
    let (start, end) = (reader.u64()?, reader.u64()?);
    KeySpan::new(start, end).ok_or(codec::Error::Invalid("a key span"))
}

pub(super) fn nodes(reader: &mut Reader) -> Result<Vec<NodeId>, codec::Error> {
    let count = reader.count(NODE_BYTES)?;
    (0..count).map(|_| reader.u128().map(NodeId)).collect()
}

pub(super) fn positions(reader: &mut Reader) -> Result<Vec<SpanPosition>, codec::Error> {
    let count = reader.count(POSITION_BYTES)?;
    let mut positions = Vec::with_capacity(count);
    for _ in 0..count {
        let range = RangeSeq(reader.u64()?);
        let span = span(reader)?;
        let next = Offset(reader.u64()?);
        positions.push(SpanPosition { range, span, next });
    }
    Ok(positions)
}

/// Tag 0 is the entire ring, 1 is a token range followed by its bounds, and 2 is nothing.
pub(super) fn ownership(reader: &mut Reader) -> Result<Ownership, codec::Error> {
    match reader.u8()? {
        0 => Ok(Ownership::All),
        1 => {
            let after = reader.u32()?;
            Ok(Ownership::Tokens(TokenRange { after, upto: reader.u32()? }))
        }
        2 => Ok(Ownership::Nothing),
        _ => Err(codec::Error::Invalid("an ownership tag")),
    }
}

pub(super) fn put_range_id(out: &mut BytesMut, range: RangeId) {
    out.put_u128(range.topic.0);
    out.put_u64(range.seq.0);
}

pub(super) fn put_segment_id(out: &mut BytesMut, segment: SegmentId) {
    out.extend_from_slice(&segment.to_bytes());
}

pub(super) fn put_span(out: &mut BytesMut, span: KeySpan) {
    out.put_u64(span.start());
    out.put_u64(span.end());
}

pub(super) fn put_nodes(out: &mut BytesMut, nodes: &[NodeId]) {
    out.put_count(nodes.len());
    for node in nodes {
        out.put_u128(node.0);
    }
}

pub(super) fn put_positions(out: &mut BytesMut, positions: &[SpanPosition]) {
    out.put_count(positions.len());
    for position in positions {
        out.put_u64(position.range.0);
        put_span(out, position.span);
        out.put_u64(position.next.0);
    }
}

pub(super) fn put_ownership(out: &mut BytesMut, ownership: Ownership) {
    match ownership {
        Ownership::All => out.put_u8(0),
        Ownership::Tokens(range) => {
            out.put_u8(1);
            out.put_u32(range.after);
            out.put_u32(range.upto);
        }
        Ownership::Nothing => out.put_u8(2),
    }
}
