//! Reconciles salvaged metadata with a survivor's replicas, offline. No Raft command reaches this.
//!
//! The metadata can be older than the replicas, if the survivor lagged or entries are lost. Segments that
//! it lacks are registered from the replicas, and the offsets between them are recorded as lost. The last
//! segment of a range stays active: the broker seals it as after any restart or forced removal.

use bytes::Bytes;
use types::collections::SortedMap;
use types::{NodeId, Offset, RaftIndex, SegmentId, TopicId, WallTime};

use super::tables::Tables;
use super::{SealSegment, Segment, SegmentState, Vnode};
use crate::machine::Version;

/// A replica on the survivor that holds records.
#[derive(Clone, Debug)]
pub struct LocalReplica {
    pub base: Offset,
    pub end: Offset,
    /// Total size of the frames up to `end`.
    pub bytes: u64,
    pub is_sealed: bool,
    /// The key of any one record from a native producer, if one was read.
    pub sample_key: Option<Bytes>,
    /// Whether one of the batches that were read is from a Kafka producer.
    pub has_kafka_batch: bool,
    /// `None` unless one of those batches shows it.
    pub range_kind: Option<super::RangeKind>,
}

/// The node that is being recovered.
#[derive(Clone, Copy, Debug)]
pub struct Survivor {
    pub node: NodeId,
    /// Two other nodes of the old cluster, if it had them. They stand for the unknown replicas of an
    /// unregistered segment: two could have acknowledged records without the survivor, so a gap follows.
    pub former_peers: [Option<NodeId>; 2],
    pub now: WallTime,
}

type Replicas = SortedMap<SegmentId, LocalReplica>;

impl Vnode {
    /// An empty state that has applied the log up to `applied`.
    #[must_use]
    pub fn empty_at(version: Version, applied: RaftIndex) -> Self {
        Self { applied, ..Self::new(version) }
    }

    /// Adds `topic` from `source`, reconciled with its local `replicas`. Returns `false` and changes nothing
    /// if the name is taken or the replicas contradict the metadata: serving them could then reorder keys.
    pub fn recover_topic(
        &mut self,
        source: &Self,
        topic: TopicId,
        replicas: &Replicas,
        survivor: Survivor,
    ) -> bool {
        let mut tables = source.tables.copy_topic(topic);
        // The nodes of the old cluster are gone. The vnode's leader assigns the ranges again.
        tables.make_portable();
        for (id, replica) in replicas {
            tables.recover_kind(id.range, replica, survivor.now);
        }
        let is_new = self.stored(topic).is_none()
            && source.stored(topic).is_some_and(|row| !self.tables.topics.conflicts_with(row));
        if !is_new || replicas.keys().any(|id| tables.adopt(*id, replicas, survivor).is_none()) {
            return false;
        }
        for (id, _) in source.ranges_of(topic) {
            tables.ranges.set_prepared(id, None);
        }
        for (id, found) in replicas {
            tables.use_up(*id, found);
            tables.recover_mark(topic, found, survivor.now);
        }
        tables.rewind_positions(replicas);
        tables.accept_recovered_gaps(&source.tables, self.version);
        self.tables.extend(tables);
        true
    }
}

impl Tables {
    /// Makes the metadata refer to a local replica. Returns `None` if the two contradict each other.
    fn adopt(&mut self, id: SegmentId, replicas: &Replicas, survivor: Survivor) -> Option<()> {
        if self.is_removed(id.range) {
            return Some(());
        }
        let local = replicas.get(&id)?;
        self.recover_partition(id.range, survivor.now);
        let topic = self.topics.get(id.range.topic)?;
        let range = self.ranges.get(id.range)?;
        // After a lost split or merge, later ones give their range numbers to other spans.
        let position = local.sample_key.as_ref().map(|key| topic.keyspace.position(topic.key_hash, key));
        if !topic.is_fixed() && position.is_some_and(|position| !range.span.contains(position)) {
            return None;
        }
        if self.is_part_of_swap(id, local) {
            return self.redo_swap(id, replicas, &[survivor.node], survivor.now);
        }
        let Some(mut segment) = self.segments.get(id).cloned() else {
            let is_prepared = range.prepared.as_ref().is_some_and(|next| next.seq == id.seq);
            let is_deleted = id.seq < range.next_segment_seq && !is_prepared;
            let peers = survivor.former_peers.into_iter().flatten();
            let nodes: Vec<NodeId> = std::iter::once(survivor.node).chain(peers).collect();
            return if is_deleted {
                Some(())
            } else {
                self.register_found(id, replicas, &nodes, survivor.now)
            };
        };
        // The replica is a leftover, and may be a part of what the row covers.
        if segment.is_evicted() {
            return Some(());
        }
        if segment.end().is_some_and(|end| local.end >= end) {
            segment.replicas.clear();
        }
        if !segment.replicas.contains(&survivor.node) {
            segment.replicas.push(survivor.node);
        }
        (segment.start == local.base).then(|| self.segments.insert(id, segment))
    }

    /// Appends an unregistered segment to its range, with `nodes` as its replica set.
    pub(super) fn register_found(
        &mut self,
        id: SegmentId,
        replicas: &Replicas,
        nodes: &[NodeId],
        now: WallTime,
    ) -> Option<()> {
        let local = replicas.get(&id)?;
        let active = |start| Segment {
            start,
            replicas: nodes.to_vec(),
            opened_at: now,
            state: SegmentState::Active,
            remote: None,
        };
        let range = self.ranges.get_mut(id.range)?;
        let start = range.sealed_end;
        let unused = range.next_segment_seq;
        range.next_segment_seq = Some(id.seq.next()).filter(|next| next.revision() == 0)?;
        let distance = local.base.0.checked_sub(start.0)?;
        if distance > 0 && self.segments.active(id.range).is_none() {
            // An empty segment carries the gap.
            let seq = Some(unused).filter(|seq| seq.number() < id.seq.number())?;
            self.segments.insert(SegmentId { seq, ..id }, active(start));
        }
        if let Some((segment, _)) = self.segments.active(id.range) {
            let (length, byte_size) =
                replicas.get(&segment).map_or((0, 0), |last| (last.end.since(start), last.bytes));
            let lost = distance.checked_sub(length)?;
            let sealed_at = now;
            self.seal_segment(SealSegment {
                segment,
                length,
                byte_size,
                lost,
                sealed_at,
                activate_prepared: false,
            })
            .ok()?;
        }
        self.segments.insert(id, active(local.base));
        // In a trashed topic, such a segment means that an undelete was lost.
        self.restart_trash_period(id.range.topic, now);
        Some(())
    }

    /// Moves positions beyond a range's surviving end back to it. They could otherwise skip new records.
    fn rewind_positions(&mut self, replicas: &Replicas) {
        for (topic, group, committed) in self.positions.clone().iter() {
            let row = committed.rewound(self, topic, |id| {
                let range = self.ranges.get(id).filter(|range| range.is_leaf())?;
                let active = self.segments.active(id).and_then(|(segment, _)| replicas.get(&segment));
                Some(active.map_or(range.sealed_end, |local| local.end))
            });
            self.positions.set(topic, group.clone(), row);
        }
    }
}
