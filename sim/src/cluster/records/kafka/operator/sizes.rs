//! Which records a size limit may take.
//!
//! The broker decides on sizes that have changed by the time a reader misses a record. So this counts every segment
//! that was ever sealed. Records expire oldest first, which makes that exact for a partition without compaction.
//! Elsewhere it counts too much: a rewritten segment beside its original, and all segments for each node.

use metadata::vnode::Vnode;
use types::collections::SortedMap;
use types::settings::{RETENTION_BYTES, RETENTION_NODE_BYTES, RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES};
use types::{KeySpan, SegmentId, TopicId, WallTime};

use super::model::{Model, Place};
use super::settings::is_size_limit;

/// Every sealed segment that a topic has had.
#[derive(Default)]
pub(super) struct Sizes(SortedMap<SegmentId, Sealed>);

struct Sealed {
    start: Place,
    end: Place,
    span: KeySpan,
    at: WallTime,
    bytes: u64,
}

impl Sizes {
    pub(super) fn observe(&mut self, vnode: &Vnode, topic: TopicId) {
        for (id, range) in vnode.ranges_of(topic) {
            // A folded row stands for segments that are already counted.
            for (segment, row) in vnode.segments_of(id).filter(|(_, row)| !row.is_folded()) {
                let Some((at, end)) = row.sealed_at().zip(row.next_start()) else { continue };
                let start = Place { range: id.seq, offset: row.start };
                let end = Place { range: id.seq, offset: end };
                self.0
                    .insert(segment, Sealed { start, end, span: range.span, at, bytes: row.sealed_bytes() });
            }
        }
    }

    fn total(&self, counts: impl Fn(&Sealed) -> bool) -> u64 {
        self.0.values().filter(|segment| counts(segment)).map(|segment| segment.bytes).sum()
    }
}

impl Model {
    /// Whether a size limit can have taken the record's segment, or a later one that takes the record with it.
    pub(super) fn may_exceed_size(&self, number: usize) -> bool {
        let write = &self.writes[number];
        let Some(topic) = self.row(write.topic) else {
            return self.lowest_limit(write.topic, is_size_limit).is_some();
        };
        let limit = |setting: &str| self.lowest_limit(write.topic, |name| name == setting);
        let minimum = limit(RETENTION_BYTES);
        let range_max = limit(RETENTION_RANGE_BYTES);
        let topic_max = limit(RETENTION_TOPIC_BYTES);
        let node_max = limit(RETENTION_NODE_BYTES);

        let position =
            topic.keyspace.position(topic.key_hash, write.record.key.as_deref().unwrap_or_default());
        let has_key = |segment: &Sealed| {
            if topic.is_fixed() {
                write.place.is_none_or(|place| place.range == segment.start.range)
            } else {
                segment.span.contains(position)
            }
        };
        let sizes = &self.topics[write.topic].sizes;
        let may_go = |segment: &Sealed| {
            let follows = |other: &Sealed| has_key(other) && other.start >= segment.end;
            let is_rest_of_range =
                |other: &Sealed| other.start.range == segment.start.range && other.start >= segment.start;
            let is_as_new = |other: &Sealed| other.at >= segment.at;
            let of_all_topics = || self.topics.iter().map(|topic| topic.sizes.total(is_as_new)).sum::<u64>();
            minimum.is_some_and(|minimum| sizes.total(follows) >= minimum)
                || range_max.is_some_and(|max| sizes.total(is_rest_of_range) > max)
                || topic_max.is_some_and(|max| sizes.total(is_as_new) > max)
                || node_max.is_some_and(|max| of_all_topics() > max)
        };
        sizes.0.values().any(|segment| has_key(segment) && write.place < Some(segment.end) && may_go(segment))
    }
}
