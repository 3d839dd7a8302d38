//! An index of the nodes that store a range's records, so that Kafka's Metadata need not visit its segments.

use types::codec::Codec;
use types::{NodeId, RangeId};

use super::{Segment, Vnode};
use crate::machine;

/// Sums up the replica sets of one range. Evicted and empty segments need no replicas, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    nodes: Counts<NodeId>,
    /// The sizes of the replica sets.
    widths: Counts<u64>,
}

/// How many segments have each key. A range has few keys, and a map would cost an idle range ten times the memory.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Counts<K> {
    /// Sorted by key. No count is zero.
    entries: Vec<(K, usize)>,
    /// The XOR of the digests of the keys.
    digest: u64,
}

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self { entries: Vec::new(), digest: 0 }
    }
}

impl<K: Codec + Copy + Ord> Counts<K> {
    fn position(&self, key: K) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&key, |(other, _)| *other)
    }

    fn add(&mut self, range: RangeId, key: K) {
        match self.position(key) {
            Ok(index) => self.entries[index].1 += 1,
            Err(index) => {
                self.entries.insert(index, (key, 1));
                self.digest ^= machine::digest(&(range, key).to_bytes());
            }
        }
    }

    fn subtract(&mut self, range: RangeId, key: K) {
        let index = self.position(key).expect("the segment was counted");
        self.entries[index].1 -= 1;
        if self.entries[index].1 == 0 {
            self.entries.remove(index);
            self.digest ^= machine::digest(&(range, key).to_bytes());
        }
    }
}

impl Holders {
    /// The nodes that some segment lists, sorted.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.entries.iter().map(|(node, _)| *node)
    }

    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.position(node).is_ok()
    }

    /// Whether some segment lists fewer than `count` nodes.
    #[must_use]
    pub fn has_fewer_replicas_than(&self, count: usize) -> bool {
        self.widths.entries.first().is_some_and(|(width, _)| *width < count as u64)
    }

    /// A roll onto the same nodes does not change it.
    pub(super) fn digest(&self) -> u64 {
        self.nodes.digest ^ self.widths.digest
    }

    pub(super) fn add(&mut self, range: RangeId, segment: &Segment) {
        if segment.has_local_records() {
            self.widths.add(range, segment.replicas.len() as u64);
            for node in &segment.replicas {
                self.nodes.add(range, *node);
            }
        }
    }

    pub(super) fn subtract(&mut self, range: RangeId, segment: &Segment) {
        if segment.has_local_records() {
            self.widths.subtract(range, segment.replicas.len() as u64);
            for node in &segment.replicas {
                self.nodes.subtract(range, *node);
            }
        }
    }
}

impl Vnode {
    /// `None` for a range without segments. O(1) in their number.
    #[must_use]
    pub fn holders(&self, range: RangeId) -> Option<&Holders> {
        self.tables.segments.holders(range)
    }

    /// Changes with the [`Holders`] or the [lags](super::Lag) of any range. O(1).
    #[must_use]
    pub fn replicas_digest(&self) -> u64 {
        self.tables.segments.holders_digest ^ self.tables.lags.digest
    }
}
