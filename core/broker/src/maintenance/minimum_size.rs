//! Divides `retention.bytes`, which each partition keeps, among the ranges of the partition's chain.
//!
//! The metadata does not say whose records a shared range holds, so each of its partitions counts an equal part.

use metadata::vnode::Vnode;
use types::collections::SortedMap;
use types::{RangeId, TopicId};

/// The sizes of one topic's chains.
#[derive(Debug)]
pub(super) struct ChainSizes {
    pub(super) topic: TopicId,
    ranges: SortedMap<RangeId, Measured>,
}

#[derive(Clone, Copy, Debug)]
struct Measured {
    partitions: u64,
    /// What each partition has in the range itself.
    own_bytes: u64,
    /// The least that any of them has in later ranges.
    later_bytes: u64,
}

impl ChainSizes {
    pub(super) fn measure(vnode: &Vnode, topic: TopicId, bytes_of: impl Fn(RangeId) -> u64) -> Self {
        let mut ranges = SortedMap::<RangeId, Measured>::new();
        let row = vnode.stored(topic);
        // Children have higher numbers than their parents.
        for (id, range) in Vec::from_iter(vnode.ranges_of(topic)).into_iter().rev() {
            let partitions = row.map_or(0, |row| row.partitions_in(range.span).count()).max(1) as u64;
            let children =
                vnode.children_of(id).iter().filter_map(|&seq| ranges.get(&RangeId { topic, seq }));
            let later_bytes =
                children.map(|child| child.own_bytes.saturating_add(child.later_bytes)).min().unwrap_or(0);
            ranges.insert(id, Measured { partitions, own_bytes: bytes_of(id) / partitions, later_bytes });
        }
        Self { topic, ranges }
    }

    /// What the range must keep, so that each of its partitions has `bytes_min`. `None` for a newer range.
    pub(super) fn share_of(&self, range: RangeId, bytes_min: u64) -> Option<u64> {
        let measured = self.ranges.get(&range)?;
        Some(bytes_min.saturating_sub(measured.later_bytes).saturating_mul(measured.partitions))
    }
}
