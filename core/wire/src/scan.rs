//! Reading a part of a topic: `describe_layout` to plan the read, and `fetch_span` to carry it out.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::keyspace::KeyHash;
use types::{KeySpan, Keyspace, Offset, RangeSeq, TopicId};

use crate::Str;
use crate::backup::list;

/// A request to read only the ranges that cover one span of keys. The response has all their records,
/// including those of other spans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchSpan {
    pub topic: Str,
    /// A cursor with exactly one position, which names the span.
    pub cursor: Bytes,
    /// Stops before this offset of the position's range.
    pub until: Option<Offset>,
    /// Requested record limit.
    pub max: u32,
    /// Requested long-poll timeout. Ignored with `until`.
    pub wait_ms: u32,
}

/// A topic's current and former ranges, as far as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    pub topic: TopicId,
    pub keyspace: Keyspace,
    pub hash: KeyHash,
    pub ranges: BTreeMap<RangeSeq, RangeLayout>,
}

/// One range of a [`Layout`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeLayout {
    pub span: KeySpan,
    pub parents: Vec<RangeSeq>,
    pub children: Vec<RangeSeq>,
    /// Exclusive end of the sealed segments.
    pub end: Offset,
    /// Whether an active segment continues after `end`.
    pub is_open: bool,
    /// The offsets that are in no segment because they expired or were lost, in ascending order.
    pub holes: Vec<Range<Offset>>,
}

impl FetchSpan {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_opt_blob(self.topic.as_deref());
        out.put_blob(&self.cursor);
        out.put_bool(self.until.is_some());
        if let Some(until) = self.until {
            out.put_u64(until.0);
        }
        out.put_u32(self.max);
        out.put_u32(self.wait_ms);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (topic, cursor) = (r.opt_blob()?, r.blob()?);
        let until = if r.bool()? { Some(Offset(r.u64()?)) } else { None };
        Ok(Self { topic, cursor, until, max: r.u32()?, wait_ms: r.u32()? })
    }
}

impl Layout {
    /// The span of the one key position that `key` hashes to.
    #[must_use]
    pub fn slot_of(&self, key: &[u8]) -> KeySpan {
        let slot = u64::from(self.keyspace.position(self.hash, key).0);
        KeySpan::new(slot, slot + 1).expect("a single position is an aligned block")
    }

    /// Moves the ends of the open ranges up to `latest`, an earlier seek to the end of the topic. Returns
    /// `false` if the caller must try again, because a split or merge still hides the end of a range.
    pub fn extend_to(&mut self, latest: &types::cursor::Cursor) -> bool {
        for position in &latest.positions {
            let Some(range) = self.ranges.get_mut(&position.range) else { return false };
            range.end = range.end.max(position.next);
        }
        let is_settled = |range: &RangeLayout| !range.is_open || range.children.is_empty();
        self.topic == latest.topic && self.ranges.values().all(is_settled)
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u128(self.topic.0);
        out.put_u8(self.keyspace.bits());
        out.put_u8(self.hash.id());
        out.put_count(self.ranges.len());
        for (seq, range) in &self.ranges {
            [seq.0, range.span.start(), range.span.end()].into_iter().for_each(|field| out.put_u64(field));
            for relatives in [&range.parents, &range.children] {
                out.put_count(relatives.len());
                relatives.iter().for_each(|seq| out.put_u64(seq.0));
            }
            out.put_u64(range.end.0);
            out.put_bool(range.is_open);
            out.put_count(range.holes.len());
            range.holes.iter().flat_map(|hole| [hole.start, hole.end]).for_each(|at| out.put_u64(at.0));
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let topic = TopicId(r.u128()?);
        let keyspace = Keyspace::from_bits(r.u8()?).ok_or(Error::Invalid("a keyspace"))?;
        let hash = KeyHash::from_id(r.u8()?).ok_or(Error::Invalid("a key hash"))?;
        let ranges = list(r, |r| Ok((RangeSeq(r.u64()?), RangeLayout::decode(r)?)))?;
        if !ranges.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(Error::Invalid("the order of ranges"));
        }
        Ok(Self { topic, keyspace, hash, ranges: ranges.into_iter().collect() })
    }
}

impl RangeLayout {
    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            span: KeySpan::new(r.u64()?, r.u64()?).ok_or(Error::Invalid("a key span"))?,
            parents: list(r, |r| r.u64().map(RangeSeq))?,
            children: list(r, |r| r.u64().map(RangeSeq))?,
            end: Offset(r.u64()?),
            is_open: r.bool()?,
            holes: list(r, |r| Ok(Offset(r.u64()?)..Offset(r.u64()?)))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_round_trips_and_no_prefix_decodes() {
        let keyspace = Keyspace::from_bits(4).expect("valid bits");
        let range = RangeLayout {
            span: keyspace.full_span(),
            parents: vec![RangeSeq(1), RangeSeq(2)],
            children: vec![RangeSeq(4)],
            end: Offset(9),
            is_open: true,
            holes: vec![Offset(0)..Offset(3), Offset(5)..Offset(6)],
        };
        let ranges = [(RangeSeq(3), range)].into();
        let layout = Layout { topic: TopicId(7), keyspace, hash: KeyHash::Xxh32, ranges };
        let mut out = BytesMut::new();
        layout.encode(&mut out);
        let bytes = out.freeze();
        let decode = |len| Layout::decode(&mut Reader::new(bytes.slice(..len))).ok();
        assert_eq!(decode(bytes.len()), Some(layout));
        assert_eq!((0..bytes.len()).find_map(decode), None);
    }
}
