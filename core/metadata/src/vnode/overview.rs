//! Topic summaries, which come from running totals, and ancestor counts. The caller handles authorization.

use types::collections::SortedMap;
use types::{GroupName, RangeId, RangeSeq, TopicId, TopicName};

use super::range::Ranges;
use super::{Life, Vnode};
use crate::cluster::PolicyName;

/// A topic's state and totals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOverview {
    pub id: TopicId,
    pub name: TopicName,
    pub life: Life,
    /// Number of key positions.
    pub keyspace_size: u64,
    /// The bound storage policy.
    pub policy: Option<PolicyName>,
    /// Includes split and merged ranges until their rows are removed.
    pub range_count: usize,
    /// Number of writable ranges.
    pub active_range_count: usize,
    /// Across all ranges.
    pub segment_count: usize,
    /// Number of unsealed segments.
    pub active_segment_count: usize,
    /// Total size of the sealed segments. Active segments are not counted.
    pub total_bytes: u64,
    /// The consumer groups with committed positions, sorted bytewise.
    pub groups: Vec<GroupName>,
}

impl Vnode {
    /// Summarizes every topic, sorted bytewise by name.
    #[must_use]
    pub fn overview(&self) -> Vec<TopicOverview> {
        self.topics().filter_map(|(id, _)| self.topic_overview(id)).collect()
    }

    /// Returns `None` for an unknown topic.
    #[must_use]
    pub fn topic_overview(&self, id: TopicId) -> Option<TopicOverview> {
        let topic = self.resolve(id).ok().filter(|topic| !topic.name.is_internal())?;
        let segments = self.tables.segments.totals(id);
        Some(TopicOverview {
            id,
            name: topic.name.clone(),
            life: topic.life,
            keyspace_size: topic.keyspace.size(),
            policy: topic.policy.clone(),
            range_count: usize::try_from(topic.range_count()).unwrap_or(usize::MAX),
            active_range_count: if topic.life.accepts_appends() { topic.leaf_count() } else { 0 },
            segment_count: segments.count,
            active_segment_count: segments.active,
            total_bytes: u64::try_from(segments.sealed_bytes).unwrap_or(u64::MAX),
            groups: self.groups_of(id).cloned().collect(),
        })
    }

    /// The number of distinct ancestors of each range of a topic.
    #[must_use]
    pub fn ancestor_counts(&self, topic: TopicId) -> SortedMap<RangeSeq, usize> {
        ancestor_counts(&self.tables.ranges, topic)
    }
}

/// Counts the distinct ancestors of every range of a topic, without traversing each range's full ancestry.
fn ancestor_counts(ranges: &Ranges, topic: TopicId) -> SortedMap<RangeSeq, usize> {
    let mut counts = SortedMap::new();
    for (id, range) in ranges.of_topic(topic) {
        let count = match range.parents[..] {
            [] => 0,
            [parent] => counts[&parent] + 1,
            [low, high, ..] => counts[&low] + count_exclusive_ancestors(ranges, topic, low, high) + 2,
        };
        counts.insert(id.seq, count);
    }
    counts
}

/// Counts the ranges that are ancestors of `b` but not of `a`.
///
/// Traverses both ancestries together, newest first, and stops once only common ancestors remain. That
/// happens at the splits which merging `a` and `b` undoes, so all of a topic's merges together visit each
/// range only a few times.
fn count_exclusive_ancestors(ranges: &Ranges, topic: TopicId, a: RangeSeq, b: RangeSeq) -> usize {
    let mut frontier = Frontier::default();
    let parents = |seq| ranges.parents(RangeId { topic, seq }).map(|(id, _)| id.seq);
    frontier.add(parents(a), Ancestry { of_a: true, of_b: false });
    frontier.add(parents(b), Ancestry { of_a: false, of_b: true });
    let mut count = 0;
    while frontier.exclusive > 0 {
        let (seq, ancestry) = frontier.pop();
        count += usize::from(ancestry.is_exclusive() && ancestry.of_b);
        frontier.add(parents(seq), ancestry);
    }
    count
}

/// Whether a range is an ancestor of `a`, of `b`, or of both.
#[derive(Clone, Copy, Default)]
struct Ancestry {
    of_a: bool,
    of_b: bool,
}

impl Ancestry {
    fn is_exclusive(self) -> bool {
        self.of_a != self.of_b
    }
}

/// The ancestors still to visit. Children have higher numbers than their parents, so the ancestry of the
/// highest entry is final.
#[derive(Default)]
struct Frontier {
    pending: SortedMap<RangeSeq, Ancestry>,
    exclusive: usize,
}

impl Frontier {
    fn add(&mut self, seqs: impl Iterator<Item = RangeSeq>, ancestry: Ancestry) {
        for seq in seqs {
            let entry = self.pending.entry(seq).or_default();
            self.exclusive -= usize::from(entry.is_exclusive());
            entry.of_a |= ancestry.of_a;
            entry.of_b |= ancestry.of_b;
            self.exclusive += usize::from(entry.is_exclusive());
        }
    }

    fn pop(&mut self) -> (RangeSeq, Ancestry) {
        let (seq, ancestry) = self.pending.pop_last().expect("the frontier holds an exclusive ancestor");
        self.exclusive -= usize::from(ancestry.is_exclusive());
        (seq, ancestry)
    }
}
