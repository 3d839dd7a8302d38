//! Rebuilds a vnode that has lost its quorum from what the surviving nodes have. No Raft command reaches this.
//!
//! The newest complete state can lag behind the partial views of other nodes, and both can lag behind the
//! segment replicas. Each source corrects the one before it.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, RaftIndex, SegmentId, TokenRange, WallTime};

use super::ownership::RingView;
use super::split_merge::Trigger;
use super::tables::Tables;
use super::{LocalReplica, Ownership, Vnode};

/// The segment replicas on all surviving nodes.
#[derive(Debug)]
pub struct Inventory {
    /// For each segment, a sealed replica if there is one, or else the longest.
    pub best: BTreeMap<SegmentId, LocalReplica>,
    /// The nodes that have each of those segments, starting with the one that has the best replica.
    pub holders: BTreeMap<SegmentId, Vec<NodeId>>,
    /// The nodes that will not return. They stand for the unknown replicas of an unregistered segment.
    pub gone: Vec<NodeId>,
    /// The cluster's default.
    pub replication_factor: usize,
    pub now: WallTime,
}

impl Vnode {
    /// Takes over the topics and deletions of a newer partial `view`, and keeps the committed positions.
    pub fn update_from_view(&mut self, view: &Self) {
        let positions = self.tables.positions.clone();
        self.is_partial = true;
        view.tombstones.keys().for_each(|topic| self.evict(*topic));
        self.merge(view);
        self.is_partial = false;
        for topic in view.topic_ids() {
            // An entry that was never committed may have deleted the topic, or split it differently.
            self.tombstones.remove(&topic);
            for group in positions.groups(topic) {
                let committed = positions.get(topic, group).expect("the group is listed");
                if self.tables.are_valid_positions(topic, &committed.positions) {
                    self.tables.positions.set(topic, group.clone(), committed.clone());
                }
            }
        }
    }

    /// Catches up with a ring that has no change pending. Topics outside `tokens` are in other vnodes by now.
    pub fn follow_ring(&mut self, ring_version: u64, tokens: TokenRange) {
        if ring_version < self.ring_view.ring_version {
            return;
        }
        self.ring_view = RingView { ring_version, ownership: Ownership::Tokens(tokens) };
        self.migrating.clear();
        let moved = self.topics().filter(|(_, row)| !self.owns(&row.name));
        for topic in moved.map(|(topic, _)| topic).collect::<Vec<_>>() {
            self.tables.remove_topic(topic);
        }
    }

    /// Makes the metadata refer to the replicas of its topics. Returns the segments that contradict it.
    pub fn adopt_replicas(&mut self, inventory: &Inventory) -> BTreeSet<SegmentId> {
        let mut contradictions = BTreeSet::new();
        for id in inventory.best.keys() {
            if self.topic(id.range.topic).is_some() && self.tables.adopt_found(*id, inventory).is_none() {
                contradictions.insert(*id);
            }
        }
        contradictions
    }

    /// This state as the one that the log has at `applied`.
    #[must_use]
    pub fn at(self, applied: RaftIndex) -> Self {
        Self { applied, ..self }
    }
}

impl Tables {
    /// Call in id order, which puts a range's ancestors and earlier segments first.
    fn adopt_found(&mut self, id: SegmentId, inventory: &Inventory) -> Option<()> {
        let (found, holders) = (inventory.best.get(&id)?, inventory.holders.get(&id)?);
        let is_empty = found.end == found.base;
        if self.ranges.get(id.range).is_none() {
            // A sole range can only have been split. With more, a guess could reorder keys.
            self.split_range(self.ranges.only_leaf(id.range.topic)?, Trigger::Manual).ok()?;
        }
        if let Some(mut segment) = self.segments.get(id).cloned() {
            // A lost entry may have moved the segment.
            if !is_empty && !segment.replicas.contains(&holders[0]) {
                segment.replicas.push(holders[0]);
            }
            return (is_empty || segment.start == found.base).then(|| self.segments.insert(id, segment));
        }
        let range = self.ranges.get(id.range)?;
        let was_activated = !is_empty && range.prepared.as_ref().is_some_and(|next| next.seq == id.seq);
        let is_last = inventory.best.range(id..).nth(1).is_none_or(|(next, _)| next.range != id.range);
        if id.seq < range.next_segment_seq && !was_activated || is_empty && !is_last {
            return Some(());
        }
        let previous = self.segments.of_range(id.range).next_back().map_or(0, |(_, row)| row.replicas.len());
        let unknown = inventory.replication_factor.max(previous).saturating_sub(holders.len());
        // With a primary that is gone, the vnode's leader seals the segment.
        let nodes: Vec<NodeId> = inventory.gone.iter().take(unknown.max(1)).chain(holders).copied().collect();
        self.ranges.set_prepared(id.range, None);
        // An empty replica that does not fit was prepared and discarded. Its number is used up either way.
        self.register_found(id, &inventory.best, &nodes, inventory.now).or(is_empty.then_some(()))
    }
}
