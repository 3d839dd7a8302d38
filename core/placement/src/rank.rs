//! Ranks nodes for an item by rendezvous hashing.
//!
//! The relative order of two nodes depends only on those two, so adding or removing a node moves nothing
//! between the others.
//!
//! ```text
//! score = xxHash64 of  version:u8  kind:u8  item  node:u128     big-endian, seed 0
//! ```
//!
//! The encoding and hash are frozen per version. A new version would change every placement, so the whole
//! cluster would have to agree to it.

use types::collections::SortedMap;
use types::{NodeId, RangeId, RangeSeq, SegmentId, SegmentSeq, VnodeId};
use xxhash_rust::xxh64::xxh64;

use crate::domains::{Domain, Domains};

const VERSION: u8 = 1;

/// Something to be placed on nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Item {
    /// The replicas of a segment.
    Segment(SegmentId),
    /// The members of a vnode's Raft group.
    Vnode(VnodeId),
    /// The voters of the cluster Raft group.
    Cluster,
}

impl Item {
    fn bytes(self) -> Vec<u8> {
        match self {
            Self::Segment(segment) => [&[VERSION, 1][..], &segment.to_bytes()].concat(),
            Self::Vnode(vnode) => [&[VERSION, 2][..], &vnode.0.to_be_bytes()].concat(),
            Self::Cluster => vec![VERSION, 3],
        }
    }
}

/// The rendezvous score of `node` for `item`. Higher is better.
#[must_use]
pub fn score(item: Item, node: NodeId) -> u64 {
    let mut bytes = item.bytes();
    bytes.extend_from_slice(&node.0.to_be_bytes());
    xxh64(&bytes, 0)
}

/// The distinct candidates by descending score. The larger id wins a tie.
#[must_use]
pub fn rank(item: Item, candidates: &[NodeId]) -> Vec<NodeId> {
    let mut scored: Vec<(u64, NodeId)> = candidates.iter().map(|node| (score(item, *node), *node)).collect();
    scored.sort_unstable_by(|a, b| b.cmp(a));
    scored.dedup();
    scored.into_iter().map(|(_, node)| node).collect()
}

/// The node that gets `range` if a topic's ranges go to `nodes` in turn. A hash spreads a few ranges unevenly.
#[must_use]
pub fn round_robin(range: RangeId, nodes: &[NodeId]) -> Option<NodeId> {
    let ranked = rank_for_topic(range, nodes);
    Some(ranked[usize::try_from(range.seq.0).ok()?.checked_rem(ranked.len())?])
}

/// The nodes from `primary` on, in a ring of the topic that alternates between domains. If each primary takes its
/// followers in this order, they are spread as evenly as the primaries.
///
/// `None` unless there are several domains of one size. In other rings, one node would follow many primaries.
#[must_use]
pub fn ring_from(
    primary: NodeId,
    range: RangeId,
    nodes: &[NodeId],
    domains: &Domains,
) -> Option<Vec<NodeId>> {
    let mut sizes: SortedMap<Domain, usize> = SortedMap::new();
    for node in nodes {
        *sizes.entry(domains.of(*node)).or_default() += 1;
    }
    if sizes.len() < 2 || sizes.values().min() != sizes.values().max() {
        return None;
    }
    let mut ring = domains.interleave(&rank_for_topic(range, nodes));
    let start = ring.iter().position(|node| *node == primary)?;
    ring.rotate_left(start);
    Some(ring)
}

/// The same for all ranges of a topic.
fn rank_for_topic(range: RangeId, nodes: &[NodeId]) -> Vec<NodeId> {
    let first = SegmentId { range: RangeId { seq: RangeSeq(0), ..range }, seq: SegmentSeq(0) };
    rank(Item::Segment(first), nodes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::TopicId;

    /// Builds that disagree on these values would compute different placements.
    #[test]
    fn scores_match_golden_values() {
        let range = RangeId { topic: TopicId(0xab), seq: RangeSeq(3) };
        let segment = Item::Segment(SegmentId { range, seq: SegmentSeq(12) });
        let scores = [segment, Item::Vnode(VnodeId(7)), Item::Cluster].map(|item| score(item, NodeId(5)));
        assert_eq!(
            scores,
            [17_376_402_600_249_660_563, 11_655_371_997_566_120_973, 7_832_779_801_292_583_266]
        );
    }

    proptest! {
        #[test]
        fn ranking_ignores_input_order_and_survives_node_removal(
            mut nodes in prop::collection::vec(0..20_u128, 1..12),
            vnode in any::<u64>(),
            lost in any::<prop::sample::Index>(),
        ) {
            let item = Item::Vnode(VnodeId(vnode));
            let rank_of = |nodes: &[u128]| rank(item, &nodes.iter().map(|id| NodeId(*id)).collect::<Vec<_>>());
            let ranked = rank_of(&nodes);
            let mut ids: Vec<u128> = ranked.iter().map(|node| node.0).collect();
            ids.sort_unstable();
            nodes.reverse();
            prop_assert_eq!(rank_of(&nodes), ranked.clone());
            let lost = nodes[lost.index(nodes.len())];
            nodes.sort_unstable();
            nodes.dedup();
            prop_assert_eq!(ids, nodes.clone(), "each node appears once");
            nodes.retain(|id| *id != lost);
            let rest: Vec<NodeId> = ranked.into_iter().filter(|node| node.0 != lost).collect();
            prop_assert_eq!(rank_of(&nodes), rest);
        }
    }
}
