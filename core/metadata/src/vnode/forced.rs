//! Rebuilds a vnode that has lost its quorum from what the surviving nodes have. No Raft command reaches this.
//!
//! The newest complete state can lag behind the partial views of other nodes, and both can lag behind the
//! segment replicas. Each source corrects the one before it.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, RaftIndex, SegmentId, TopicId, TopicName, VnodeId, WallTime};

use super::ownership::RingView;
use super::range::RangeState;
use super::split_merge::Trigger;
use super::tables::Tables;
use super::{LocalReplica, Ownership, Vnode};
use crate::cluster::Topology;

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
        let pending_offsets = self.tables.pending_offsets.clone();
        self.is_partial = true;
        view.tombstones.keys().for_each(|topic| self.evict(*topic));
        self.merge(view);
        self.is_partial = false;
        for topic in view.topic_ids() {
            // An entry that was never committed may have deleted the topic, or split it differently.
            self.tombstones.remove(&topic);
            self.tables.pending_offsets.copy_topic(&pending_offsets, topic);
            for group in positions.groups(topic) {
                let committed = positions.get(topic, group).expect("the group is listed");
                if self.tables.are_valid_positions(topic, &committed.positions) {
                    self.tables.positions.set(topic, group.clone(), committed.clone());
                }
            }
        }
    }

    /// Catches up with the ring, as the vnode `id`. `partner` is the other vnode of a pending change that
    /// involves this one. `in_transit` has the topics that some node saw leave a vnode, and not yet arrive.
    pub fn follow_ring(
        &mut self,
        id: VnodeId,
        topology: &Topology,
        partner: Option<&Self>,
        in_transit: &[Self],
    ) {
        if topology.version < self.ring_view.ring_version {
            return;
        }
        let [old, new] = [&topology.ring, &topology.ring_after()]
            .map(|ring| ring.token_range(id).map_or(Ownership::Nothing, Ownership::Tokens));
        let covers = |ownership, name: &TopicName| {
            RingView { ring_version: 0, ownership }.covers(name.as_str().as_bytes())
        };
        let intent = topology.pending.as_ref().filter(|_| partner.is_some());
        let ring_version = intent.map_or(topology.version, |intent| intent.start_version);
        if intent.is_none() || self.ring_view.ring_version < ring_version {
            // Earlier changes have moved the other topics. A pending one resumes with no owner for its tokens.
            self.remove_topics(|_, name| !covers(old, name));
            self.migrating.clear();
            let is_source = topology.transfer().is_some_and(|[source, _]| source == id);
            self.ring_view = RingView { ring_version, ownership: if is_source { new } else { old } };
        }
        for (state, (topic, row)) in
            in_transit.iter().flat_map(|it| it.all_topics().map(move |row| (it, row)))
        {
            let is_replaced =
                !row.is_trashed() && self.topic_by_name(&row.name).is_some_and(|(other, _)| other != topic);
            let belongs = (covers(old, &row.name) || covers(new, &row.name)) && !self.has_deleted(topic);
            if belongs && !is_replaced && state.progress(topic) > self.progress(topic) {
                self.version = self.version.max(state.version);
                let tables = state.tables.copy_topic(topic);
                if tables.positions.groups(topic).next().is_none() {
                    self.update_from_view(&Self { tables, ..self.restricted_to([]) });
                } else {
                    self.tables.remove_topic(topic);
                    self.tables.extend(tables);
                }
            }
        }
        let Some(partner) = partner.filter(|it| it.ring_view.ring_version >= ring_version) else { return };
        // Two different copies of a topic would block the change. One that the partner has fenced stays in
        // both, because its extraction there may be in flight.
        let fenced = partner.migrating.keys().filter(|topic| self.topic(**topic).is_some());
        let copies: Vec<_> = fenced.filter_map(|topic| partner.export(*topic)).collect();
        self.remove_topics(|topic, name| partner.topic(topic).is_some() || partner.owns(name));
        self.version = copies.iter().map(super::Export::version).fold(self.version, Ord::max);
        copies.into_iter().for_each(|export| self.tables.extend(export.tables));
    }

    /// Orders two copies of a topic by age, and then by whether they have its positions.
    fn progress(&self, topic: TopicId) -> Option<impl Ord + use<>> {
        let ranges = self.leaf_ranges_of(topic).map(|(_, it)| (it.next_segment_seq, it.sealed_end));
        let has_positions = self.tables.positions.groups(topic).next().is_some();
        let row = self.topic(topic)?;
        Some((
            row.next_range_seq,
            Vec::from_iter(ranges),
            row.ext.was_pinned,
            row.life_stage(),
            has_positions,
        ))
    }

    fn remove_topics(&mut self, is_gone: impl Fn(TopicId, &TopicName) -> bool) {
        let gone = self.all_topics().filter(|(topic, row)| is_gone(*topic, &row.name));
        for topic in gone.map(|(topic, _)| topic).collect::<Vec<_>>() {
            self.migrating.remove(&topic);
            self.tables.remove_topic(topic);
        }
    }

    /// Makes the metadata refer to the replicas of its topics. Returns the segments that contradict it.
    /// Topics that the `partner` has too must stay identical to its copies.
    pub fn adopt_replicas(&mut self, inventory: &Inventory, partner: Option<&Self>) -> BTreeSet<SegmentId> {
        let mut contradictions = BTreeSet::new();
        let own = inventory
            .best
            .iter()
            .filter(|(id, _)| partner.is_none_or(|it| it.topic(id.range.topic).is_none()));
        for (id, _) in own.clone() {
            if self.topic(id.range.topic).is_some() && self.tables.adopt_found(*id, inventory).is_none() {
                contradictions.insert(*id);
            }
        }
        own.clone().for_each(|(id, found)| self.tables.use_up(*id, found));
        // A pin can split ranges, whose numbers no replica may claim.
        for (id, _) in own.filter(|(_, replica)| replica.has_kafka_batch) {
            self.tables.recover_pin(id.range.topic, inventory.now);
        }
        self.version = self.version.max(self.tables.version());
        contradictions
    }

    /// Whether a segment can have Kafka batches that follow a first pin which this state lacks.
    #[must_use]
    pub fn may_hide_pin(&self, id: SegmentId) -> bool {
        self.topic(id.range.topic).is_none_or(|topic| !topic.is_fixed() && !topic.ext.was_pinned)
            && self.segment(id).is_none_or(|segment| segment.end().is_none())
    }

    /// Makes reads by key search all ranges of a topic that may have Kafka batches. A pin could stop a native
    /// topic from scaling, and is left to the next Kafka write. Returns the name unless the topic was ever pinned.
    pub fn allow_for_lost_pin(&mut self, id: TopicId) -> Option<TopicName> {
        let topic = self.tables.topics.get_mut(id).filter(|topic| !topic.ext.was_pinned)?;
        // With one partition, every key is in its own range.
        if topic.partition_count() > 1 {
            topic.ext.was_pinned = true;
            self.version = self.version.max(super::extension::VERSION);
        }
        Some(topic.name.clone())
    }

    /// If a whole replica set is gone, so may be every trace of a range's last segment. Its offsets would then be
    /// used again, and readers that had passed them would skip the new records. An empty segment on the lost
    /// nodes makes failover reserve them. `sealed` are the segments with a sealed replica.
    pub fn reserve_unknown_tails(
        &mut self,
        topic: TopicId,
        inventory: &Inventory,
        sealed: &BTreeSet<SegmentId>,
    ) -> usize {
        let tails = self.leaf_ranges_of(topic).filter_map(|(range, row)| {
            let previous = self.segments_of(range).next_back().filter(|(_, it)| !it.is_evicted());
            let previous = previous.map_or(usize::MAX, |(_, it)| it.replicas.len());
            let nodes = inventory.gone.get(..inventory.replication_factor.min(previous))?;
            let active = self.active_segment(range).map(|(id, _)| id);
            let mut replicas = BTreeMap::new();
            if let Some(id) = active {
                replicas.insert(id, inventory.best.get(sealed.get(&id)?)?.clone());
            }
            let end = active.map_or(row.sealed_end, |id| replicas[&id].end);
            let id = SegmentId { range, seq: row.next_segment_seq };
            replicas.insert(
                id,
                LocalReplica {
                    base: end,
                    end,
                    bytes: 0,
                    is_sealed: false,
                    sample_key: None,
                    has_kafka_batch: false,
                },
            );
            (row.state == RangeState::Active).then_some((id, replicas, nodes))
        });
        let tails: Vec<_> = tails.collect();
        for (id, replicas, nodes) in &tails {
            self.tables.ranges.set_prepared(id.range, None);
            self.tables.register_found(*id, replicas, nodes, inventory.now);
        }
        tails.len()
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
        if self.is_removed(id.range) {
            return Some(());
        }
        self.recover_partition(id.range);
        if self.ranges.get(id.range).is_none() {
            // A sole range can only have been split. With more, a guess could reorder keys.
            self.split_range(self.ranges.only_leaf(id.range.topic)?, Trigger::Forced).ok()?;
        }
        if self.is_part_of_swap(id, found) {
            return self.redo_swap(id, &inventory.best, holders, inventory.now);
        }
        if let Some(mut segment) = self.segments.get(id).cloned() {
            if segment.is_evicted() {
                return Some(());
            }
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::keyspace::KeyHash;
    use types::{Offset, RangeId, RangeSeq, Ring};

    use super::*;
    use crate::cluster::{Intent, RingChange};
    use crate::vnode::CreateTopic;

    const TOPIC: TopicId = TopicId(1);

    fn with_splits(splits: u64) -> Vnode {
        let (mut vnode, key_hash) = (Vnode::default(), KeyHash::Xxh32.id());
        vnode
            .tables
            .create_topic(CreateTopic { name: "t".into(), id: TOPIC, keyspace_bits: 8, key_hash })
            .unwrap();
        for seq in (0..splits).map(RangeSeq) {
            vnode.tables.split_range(RangeId { topic: TOPIC, seq }, Trigger::Manual).unwrap();
        }
        vnode
    }

    #[test]
    fn interrupted_migration_is_left_with_the_newest_copy_only() {
        let ring = Ring::initial(2).unwrap();
        let vnode = ring.route(KeyHash::Xxh32.of(b"t")).unwrap();
        let pending = Some(Intent { start_version: 5, change: RingChange::Merge { vnode } });
        let topology =
            Topology { version: 5, ring, placements: BTreeMap::new(), pending, next_vnode: VnodeId(2) };
        let [source, target] = topology.transfer().unwrap();
        let ranges_after = |id, mut stale: Vnode, partner: Vnode, in_transit: &[Vnode]| {
            let ring_view = RingView { ring_version: 5, ownership: Ownership::Nothing };
            stale.follow_ring(id, &topology, Some(&Vnode { ring_view, ..partner }), in_transit);
            stale.leaf_ranges_of(TOPIC).count()
        };
        let (empty, in_transit) = (Vnode::default, [1, 2, 0].map(with_splits));
        assert_eq!(ranges_after(target, empty(), empty(), &in_transit), 3);
        assert_eq!(ranges_after(source, with_splits(0), empty(), &in_transit), 3);
        assert_eq!(ranges_after(source, with_splits(0), with_splits(2), &in_transit), 0);
        assert_eq!(ranges_after(source, with_splits(0), empty(), &[]), 1);
    }

    #[test]
    fn idle_range_gets_a_lost_tail_only_if_a_whole_replica_set_is_gone() {
        for (gone, expected) in [(2, None), (3, Some(Offset(0)))] {
            let (mut vnode, (best, holders, now)) = (with_splits(0), Default::default());
            let inventory = Inventory {
                best,
                holders,
                gone: (0..gone).map(NodeId).collect(),
                replication_factor: 3,
                now,
            };
            vnode.reserve_unknown_tails(TOPIC, &inventory, &BTreeSet::new());
            assert_eq!(vnode.active_segments().next().map(|(_, it)| it.start), expected);
        }
    }
}
