//! Rebuilds a vnode that has lost its quorum from what the surviving nodes have. No Raft command reaches this.
//!
//! The newest complete state can lag behind the partial views of other nodes, and both can lag behind the
//! segment replicas. Each source corrects the one before it.

use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RaftIndex, SegmentId, TopicId, TopicName, VnodeId, WallTime};

use super::ownership::RingView;
use super::range::RangeState;
use super::split_merge::Trigger;
use super::table::Table;
use super::tables::Tables;
use super::{LocalReplica, Ownership, Vnode};
use crate::cluster::Topology;
use crate::ring_change::migration_id;

/// The segment replicas on all surviving nodes.
#[derive(Debug)]
pub struct Inventory {
    /// For each segment, a sealed replica if there is one, or else the longest.
    pub best: SortedMap<SegmentId, LocalReplica>,
    /// The nodes that have each of those segments, starting with the one that has the best replica.
    pub holders: SortedMap<SegmentId, Vec<NodeId>>,
    /// The nodes that will not return. They stand for the unknown replicas of an unregistered segment.
    pub gone: Vec<NodeId>,
    /// The cluster's default.
    pub replication_factor: usize,
    pub now: WallTime,
}

impl Inventory {
    fn factor_of(&self, tables: &Tables, range: types::RangeId) -> usize {
        if let Some(assignment) = tables.ranges.assignment(range) {
            return assignment.current_factor().into();
        }
        let topic = tables.topics.get(range.topic);
        let own = topic.and_then(|topic| topic.settings.number(types::settings::REPLICAS));
        own.map_or(self.replication_factor, |factor| factor as usize)
    }
}

impl Vnode {
    /// Takes over the topics and deletions of a newer partial `view`, and keeps the committed positions.
    pub fn update_from_view(&mut self, view: &Self) {
        let surviving = self.tables.clone();
        let Tables { positions, pending_offsets, .. } = &surviving;
        self.is_partial = true;
        view.tombstones.keys().for_each(|topic| self.evict(*topic));
        self.merge(view);
        self.is_partial = false;
        for topic in view.topic_ids() {
            // An entry that was never committed may have deleted the topic, or split it differently.
            self.tombstones.remove(&topic);
            self.tables.pending_offsets.copy_topic(pending_offsets, topic);
            for group in positions.groups(topic) {
                let mut committed = positions.get(topic, group).expect("the group is listed").clone();
                committed.narrow(self.tables.topics.get(topic).expect("merged above"));
                if self.tables.are_valid_positions(topic, &committed.positions) {
                    self.tables.positions.set(topic, group.clone(), committed);
                }
            }
        }
        self.version = self.version.max(self.tables.version());
        self.mark_recovered_growth(&surviving);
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
        let is_source = topology.transfer().is_some_and(|[source, _]| source == id);
        if intent.is_none() || self.ring_view.ring_version < ring_version {
            // Earlier changes have moved the other topics. A pending one resumes with no owner for its tokens.
            self.remove_topics(|_, name| !covers(old, name));
            self.migrating.clear();
            self.ring_view = RingView { ring_version, ownership: if is_source { new } else { old } };
        }
        let moved = self.moved_names(ring_version, in_transit.iter().chain(partner));
        if is_source {
            // All topics are fenced before any moves, so a lost entry has deleted an unfenced namesake. A
            // partial view can have advanced the ring version past that entry.
            let namesakes =
                moved.iter().filter_map(|(name, id)| self.tables.topics.id_of(name).filter(|it| it != id));
            let deleted = SortedSet::from_iter(namesakes.filter(|it| self.migration_of(*it).is_none()));
            self.remove_topics(|topic, _| deleted.contains(&topic));
        }
        for (state, (topic, row)) in
            in_transit.iter().flat_map(|it| it.all_topics().map(move |row| (it, row)))
        {
            // The source would yield its own topic to a namesake that the target adopts.
            let source = partner.filter(|_| !is_source && !self.owns(&row.name));
            let holder = self.tables.topics.id_of(&row.name);
            let holder = holder.or_else(|| source?.tables.topics.id_of(&row.name));
            let holder = holder.or(moved.get(&row.name).copied());
            let is_replaced = !row.is_trashed() && holder.is_some_and(|other| other != topic);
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
        if is_source && topology.transfer().is_some_and(|[_, it]| partner.owns_moving_tokens(it, topology)) {
            // Two owners would each yield their topics to the other.
            self.ring_view.ownership = new;
        }
        // Two different copies of a topic would block the change. One that the partner has fenced stays in
        // both, because its extraction there may be in flight.
        let fenced = partner.migrating.keys().filter(|topic| self.stored(**topic).is_some());
        let copies: Vec<_> = fenced.filter_map(|topic| partner.export(*topic)).collect();
        self.remove_topics(|topic, name| partner.stored(topic).is_some() || partner.owns(name));
        for copy in copies.into_iter().map(super::Export::into_vnode) {
            // A name that this vnode owns again was reused after the partner's fence.
            if !copy.all_topics().any(|(_, it)| self.owns(&it.name) && self.tables.topics.conflicts_with(it))
            {
                self.yield_names(&copy);
                self.version = self.version.max(copy.version);
                self.tables.extend(copy.tables);
            }
        }
    }

    /// Failed vnodes follow the ring in this order, and the first of a pair yields its topics to the second.
    /// The target's copies are the newer ones, unless a rollback has returned the tokens to the source.
    #[must_use]
    pub fn recovery_order(&self, id: VnodeId, topology: &Topology) -> impl Ord + use<> {
        (self.owns_moving_tokens(id, topology), topology.transfer().is_none_or(|[source, _]| source != id))
    }

    /// Whether the pending change, or its rollback, has assigned the tokens to this vnode.
    fn owns_moving_tokens(&self, id: VnodeId, topology: &Topology) -> bool {
        let is_source = topology.transfer().is_some_and(|[source, _]| source == id);
        let tokens =
            if is_source { topology.ring.token_range(id) } else { topology.ring_after().token_range(id) };
        topology.pending.as_ref().is_some_and(|it| self.ring_view.ring_version >= it.start_version)
            && tokens.is_ok_and(|it| self.ring_view.ownership == Ownership::Tokens(it))
    }

    /// Drops the live topics whose names `partner` has for others, which would block the ring change. Call it
    /// once both have followed the ring: until then, the partner can have topics that it will not keep.
    pub fn yield_names(&mut self, partner: &Self) {
        for (id, row) in partner.tables.topics.by_name() {
            if let Some(namesake) = self.tables.topics.id_of(&row.name).filter(|it| *it != id) {
                self.remove_topics(|topic, _| topic == namesake);
            }
        }
    }

    /// The live topics in `others` that the change begun at `ring_version` has moved, unless this state is newer.
    fn moved_names<'a>(
        &self,
        ring_version: u64,
        others: impl Iterator<Item = &'a Self>,
    ) -> SortedMap<TopicName, TopicId> {
        let moved = others.flat_map(|it| it.tables.topics.by_name()).filter(|(id, row)| {
            row.last_migration == Some(migration_id(ring_version, false))
                && !self.owns(&row.name)
                && !self.has_deleted(*id)
                && self.stored(*id).is_none_or(|own| own.life_progress() <= row.life_progress())
        });
        moved.map(|(id, row)| (row.name.clone(), id)).collect()
    }

    /// Orders two copies of a topic by age, and then by whether they have its positions.
    fn progress(&self, topic: TopicId) -> Option<impl Ord + use<>> {
        let ranges = self.leaf_ranges_of(topic).map(|(_, it)| (it.next_segment_seq, it.sealed_end));
        let has_positions = self.tables.positions.groups(topic).next().is_some();
        let row = self.stored(topic)?;
        Some((row.next_range_seq, Vec::from_iter(ranges), row.is_fixed(), row.life_progress(), has_positions))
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
    pub fn adopt_replicas(&mut self, inventory: &Inventory, partner: Option<&Self>) -> SortedSet<SegmentId> {
        let mut contradictions = SortedSet::new();
        let surviving = self.tables.clone();
        let own = inventory
            .best
            .iter()
            .filter(|(id, _)| partner.is_none_or(|it| it.stored(id.range.topic).is_none()));
        // The kind comes first, because it tells a lost growth from a lost split.
        for (id, replica) in own.clone() {
            self.tables.recover_kind(id.range, replica, inventory.now);
        }
        for (id, _) in own.clone() {
            if self.stored(id.range.topic).is_some() && self.tables.adopt_found(*id, inventory).is_none() {
                contradictions.insert(*id);
            }
        }
        for (id, found) in own {
            self.tables.use_up(*id, found);
            self.tables.recover_mark(id.range.topic, found, inventory.now);
        }
        self.mark_recovered_growth(&surviving);
        self.tables.accept_recovered_gaps(&surviving, self.version);
        contradictions
    }

    /// Whether a segment can have Kafka batches that follow a mark which this state lacks.
    #[must_use]
    pub fn may_hide_mark(&self, id: SegmentId) -> bool {
        self.tables.topics.get(id.range.topic).is_some_and(|topic| !topic.is_fixed() && topic.can_be_fixed())
            && self.segment(id).is_none_or(|segment| segment.end().is_none())
    }

    /// If a whole replica set is gone, so may be every trace of a range's last segment. Its offsets would then be
    /// used again, and readers that had passed them would skip the new records. An empty segment on the lost
    /// nodes makes failover reserve them. `sealed` are the segments with a sealed replica.
    pub fn reserve_unknown_tails(
        &mut self,
        topic: TopicId,
        inventory: &Inventory,
        sealed: &SortedSet<SegmentId>,
    ) -> usize {
        let tails = self.leaf_ranges_of(topic).filter_map(|(range, row)| {
            let previous = self.segments_of(range).next_back().filter(|(_, it)| !it.is_evicted());
            let previous = previous.map_or(usize::MAX, |(_, it)| it.replicas.len());
            let nodes = inventory.gone.get(..inventory.factor_of(&self.tables, range).min(previous))?;
            let active = self.active_segment(range).map(|(id, _)| id);
            let mut replicas = SortedMap::new();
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
                    range_kind: None,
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
        let found = inventory.best.get(&id)?;
        let holders = inventory.holders.get(&id)?;
        let is_empty = found.end == found.base;
        if self.is_removed(id.range) {
            return Some(());
        }
        self.recover_partition(id.range, inventory.now);
        if self.ranges.get(id.range).is_none() {
            // An elastic topic's sole range was split. With more, a guess could reorder keys.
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
        let factor = inventory.factor_of(self, id.range);
        let unknown = factor.max(previous).saturating_sub(holders.len());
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
    use crate::vnode::{CreateTopic, MigrationId, TrashStep};

    const TOPIC: TopicId = TopicId(1);

    fn with_splits(splits: u64) -> Vnode {
        let mut vnode = Vnode::default();
        vnode.tables.create_topic(CreateTopic::new("t".into(), TOPIC, 8)).unwrap();
        for seq in (0..splits).map(RangeSeq) {
            vnode.tables.split_range(RangeId { topic: TOPIC, seq }, Trigger::Manual).unwrap();
        }
        vnode
    }

    fn merging() -> Topology {
        let ring = Ring::initial(2).unwrap();
        let vnode = ring.route(KeyHash::Xxh32.of(b"t")).unwrap();
        let pending = Some(Intent { start_version: 5, change: RingChange::Merge { vnode } });
        Topology { version: 5, ring, placements: SortedMap::new(), pending, next_vnode: VnodeId(2) }
    }

    #[test]
    fn stale_source_yields_a_name_to_the_topic_that_has_moved() {
        let topology = merging();
        let mut stale = with_splits(0);
        for id in [1, 2] {
            stale.begin_deletion(TopicId(id), false).unwrap();
            stale.trash_step(TopicId(id), TrashStep::Enter { undone: 0, at: WallTime(1) }).unwrap();
            let id = TopicId(id + 1);
            let create = CreateTopic::new("t".into(), id, 8);
            stale.tables.create_topic(create).unwrap();
        }
        // Lost entries have deleted topic 3 and undeleted topic 1. A rollback fences that in the target.
        for (fence, expected) in [(None, vec![2]), (Some((TOPIC, MigrationId(11))), vec![1, 2])] {
            let ring_view = RingView { ring_version: 5, ownership: Ownership::Nothing };
            let target = Vnode { ring_view, migrating: SortedMap::from_iter(fence), ..with_splits(0) };
            let mut source = stale.clone();
            source.follow_ring(topology.transfer().unwrap()[0], &topology, Some(&target), &[]);
            source.yield_names(&target);
            assert_eq!(Vec::from_iter(source.topic_ids().map(|id| id.0)), expected);
        }
    }

    /// A topic named like `TOPIC`, as moved by the change begun at `ring_version`.
    fn moved_at(id: TopicId, ring_version: u64) -> Vnode {
        let mut vnode = Vnode::default();
        vnode.tables.create_topic(CreateTopic::new("t".into(), id, 8)).unwrap();
        vnode.migrating.insert(id, migration_id(ring_version, false));
        vnode.export(id).unwrap().into_vnode()
    }

    /// Rebuilds the `failed` ones of a source and a target as the broker does. Returns their live topics.
    fn recover(pair: [&Vnode; 2], failed: &[usize], in_transit: &[Vnode]) -> Vec<TopicId> {
        let topology = merging();
        let mut pair = pair.map(Vnode::clone);
        for &side in failed {
            let partner = pair[1 - side].clone();
            pair[side].follow_ring(topology.transfer().unwrap()[side], &topology, Some(&partner), in_transit);
        }
        for &side in failed {
            let partner = pair[1 - side].clone();
            pair[side].yield_names(&partner);
        }
        pair.iter().flat_map(|it| it.tables.topics.by_name()).map(|(id, _)| id).collect()
    }

    #[test]
    fn name_goes_to_the_topic_that_the_pending_change_has_moved() {
        let id = TopicId(2);
        let empty = &Vnode::default();
        let both = &[0, 1];
        let ring_view = RingView { ring_version: 5, ownership: Ownership::Nothing };
        for source in &[with_splits(0), Vnode { ring_view, ..with_splits(0) }] {
            assert_eq!(recover([source, empty], both, &[with_splits(1), moved_at(id, 5)]), [id]);
            assert_eq!(recover([source, &Vnode { ring_view, ..moved_at(id, 5) }], both, &[]), [id]);
            assert_eq!(recover([source, empty], both, &[moved_at(id, 3)]), [TOPIC]);
            assert_eq!(recover([source, &moved_at(id, 3)], both, &[]), [TOPIC]);
        }
    }

    #[test]
    fn name_is_never_left_to_two_topics() {
        let states = |id, other| {
            let mut reused = moved_at(other, 3);
            reused.ring_view = RingView::default();
            reused.begin_deletion(other, false).unwrap();
            reused.trash_step(other, TrashStep::Enter { undone: 0, at: WallTime(1) }).unwrap();
            reused.tables.extend(moved_at(id, 3).tables);
            let mut states = Vec::new();
            for state in [Vnode::default(), moved_at(id, 3), moved_at(id, 5), reused] {
                let fences = SortedMap::from_iter(state.topic_ids().map(|it| (it, migration_id(5, false))));
                for (ring_version, ownership) in
                    [(0, Ownership::All), (5, Ownership::Nothing), (5, Ownership::All)]
                {
                    let state = Vnode { ring_view: RingView { ring_version, ownership }, ..state.clone() };
                    states.extend([Vnode { migrating: fences.clone(), ..state.clone() }, state]);
                }
            }
            states
        };
        let sources = states(TOPIC, TopicId(2));
        let targets = states(TopicId(2), TOPIC);
        let copies = (1..=3).flat_map(|id| [3, 5].map(|at| vec![moved_at(TopicId(id), at)]));
        for in_transit in copies.chain([vec![]]) {
            for pair in sources.iter().flat_map(|source| targets.iter().map(move |target| [source, target])) {
                for failed in [&[0][..], &[1], &[0, 1], &[1, 0]] {
                    let live = SortedSet::from_iter(recover(pair, failed, &in_transit));
                    assert!(live.len() <= 1, "{failed:?} of {pair:?} with {in_transit:?}");
                }
            }
        }
    }

    #[test]
    fn topic_survives_when_both_vnodes_fail_at_the_end_of_a_rollback() {
        let topology = merging();
        let [source, target] = topology.transfer().unwrap();
        let state = |id, ring: &Ring, splits| {
            let ownership = Ownership::Tokens(ring.token_range(id).unwrap());
            (id, Vnode { ring_view: RingView { ring_version: 5, ownership }, ..with_splits(splits) })
        };
        for (ring, ranges) in [(&topology.ring, 2), (&topology.ring_after(), 1)] {
            let mut pair = [state(source, &topology.ring, 1), state(target, ring, 0)];
            pair.sort_by_key(|(id, it)| it.recovery_order(*id, &topology));
            let [(a, mut first), (b, mut second)] = pair;
            first.follow_ring(a, &topology, Some(&second), &[]);
            second.follow_ring(b, &topology, Some(&first), &[]);
            assert_eq!([first, second].map(|it| it.leaf_ranges_of(TOPIC).count()), [0, ranges]);
        }
    }

    #[test]
    fn interrupted_migration_is_left_with_the_newest_copy_only() {
        let topology = merging();
        let [source, target] = topology.transfer().unwrap();
        let ranges_after = |id, mut stale: Vnode, partner: Vnode, in_transit: &[Vnode]| {
            let ring_view = RingView { ring_version: 5, ownership: Ownership::Nothing };
            stale.follow_ring(id, &topology, Some(&Vnode { ring_view, ..partner }), in_transit);
            stale.leaf_ranges_of(TOPIC).count()
        };
        let empty = Vnode::default;
        let in_transit = [1, 2, 0].map(with_splits);
        assert_eq!(ranges_after(target, empty(), empty(), &in_transit), 3);
        assert_eq!(ranges_after(source, with_splits(0), empty(), &in_transit), 3);
        assert_eq!(ranges_after(source, with_splits(0), with_splits(2), &in_transit), 0);
        assert_eq!(ranges_after(source, with_splits(0), empty(), &[]), 1);
    }

    #[test]
    fn idle_range_gets_a_lost_tail_only_if_a_whole_replica_set_is_gone() {
        for (gone, expected) in [(2, None), (3, Some(Offset(0)))] {
            let mut vnode = with_splits(0);
            let (best, holders, now) = Default::default();
            let inventory = Inventory {
                best,
                holders,
                gone: (0..gone).map(NodeId).collect(),
                replication_factor: 3,
                now,
            };
            vnode.reserve_unknown_tails(TOPIC, &inventory, &SortedSet::new());
            assert_eq!(vnode.active_segments().next().map(|(_, it)| it.start), expected);
        }
    }
}
