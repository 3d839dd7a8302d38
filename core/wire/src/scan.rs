//! Reading a part of a topic: `describe_layout` to plan the read, and `fetch_span` to carry it out.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use types::codec::Codec;
use types::keyspace::KeyHash;
use types::{KeySpan, Keyspace, Offset, RangeSeq, TopicId};

use crate::Str;

/// The values of `at_ms` in `seek_time` that stand for a [`TimeBound::End`]. As times, they are millions of years away.
const END_BOUNDS: Range<u64> = (1 << 63)..(3 << 62);

/// Which side of a period a seek by time looks for. The two differ only after a step of the cluster's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeBound {
    /// The caller reads what follows. The seek goes back over the records that a slow clock may have dated too early.
    Start,
    /// The caller reads what precedes. The seek follows the stored times, because going back would omit records.
    End,
}

impl TimeBound {
    /// The `at_ms` of a `seek_time` for this bound at `time_ms`.
    #[must_use]
    pub fn encode(self, time_ms: u64) -> u64 {
        match self {
            Self::End if time_ms < END_BOUNDS.end - END_BOUNDS.start => END_BOUNDS.start + time_ms,
            _ => time_ms,
        }
    }

    /// The bound and the time that `at_ms` stands for.
    #[must_use]
    pub fn decode(at_ms: u64) -> (Self, u64) {
        if END_BOUNDS.contains(&at_ms) { (Self::End, at_ms - END_BOUNDS.start) } else { (Self::Start, at_ms) }
    }
}

/// A request to read only the ranges that cover one span of keys. The response has all their records,
/// including those of other spans.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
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
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Layout {
    pub topic: TopicId,
    pub keyspace: Keyspace,
    pub hash: KeyHash,
    pub ranges: BTreeMap<RangeSeq, RangeLayout>,
    /// Whether any range may hold any key, because Kafka producers choose the range themselves.
    #[codec(trailing)]
    pub has_unrouted_keys: bool,
}

/// One range of a [`Layout`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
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

impl Layout {
    /// The span of the one key position that `key` hashes to. `None` if all ranges must be read for it.
    #[must_use]
    pub fn slot_of(&self, key: &[u8]) -> Option<KeySpan> {
        let slot = u64::from(self.keyspace.position(self.hash, key).0);
        // A topic that has never split can be given partitions, which a cursor for one slot would not enter.
        let can_grow = self.ranges.keys().eq([&RangeSeq(0)]);
        KeySpan::new(slot, slot + 1).filter(|_| !self.has_unrouted_keys && !can_grow)
    }

    /// The span of a fixed topic's partition, whose only range has the same number and the same offsets.
    #[must_use]
    pub fn span_of_partition(&self, partition: u32) -> Option<KeySpan> {
        let range = self.ranges.get(&RangeSeq(partition.into()))?;
        self.has_unrouted_keys.then_some(range.span)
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_bound_keeps_its_time_and_leaves_the_special_times_alone() {
        assert_eq!(TimeBound::End.encode(7), 0x8000_0000_0000_0007);
        assert_eq!(TimeBound::decode(0x8000_0000_0000_0007), (TimeBound::End, 7));
        for at_ms in [crate::backup::SEEK_HIGH_WATERMARK, u64::MAX] {
            assert_eq!(TimeBound::decode(TimeBound::End.encode(at_ms)), (TimeBound::Start, at_ms));
        }
    }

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
        let layout =
            Layout { topic: TopicId(7), keyspace, hash: KeyHash::Xxh32, ranges, has_unrouted_keys: false };
        let bytes = layout.to_bytes();
        let decode = |len| Layout::from_bytes(bytes.slice(..len)).ok();
        assert_eq!(decode(bytes.len()), Some(layout));
        assert_eq!((0..bytes.len()).find_map(decode), None);
    }
}
