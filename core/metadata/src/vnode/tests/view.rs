//! The reference model's state, and functions that build the same representation from a real vnode.

use super::*;

/// The keyspace width of every topic in the model.
pub(super) const BITS: u8 = 4;
/// The number of key positions.
pub(super) const SLOTS: usize = 1 << BITS;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    /// Sorted by id.
    pub(super) topics: Vec<ModelTopic>,
    pub(super) fences: SortedMap<TopicId, MigrationId>,
    pub(super) ownership: Ownership,
    pub(super) ring_version: u64,
    pub(super) lease: FenceToken,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ModelTopic {
    pub(super) id: TopicId,
    pub(super) name: Vec<u8>,
    pub(super) sealed: bool,
    pub(super) deleting: bool,
    pub(super) policy: Option<Vec<u8>>,
    pub(super) last_migration: Option<MigrationId>,
    /// Indexed by range number.
    pub(super) ranges: Vec<ModelRange>,
    /// Sorted by name.
    pub(super) groups: Vec<ModelGroup>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ModelRange {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) state: RangeState,
    pub(super) parents: Vec<u64>,
    pub(super) next_segment: u64,
    pub(super) sealed_end: u64,
    pub(super) load_splits: u8,
    pub(super) prepared: Option<(u64, Vec<NodeId>)>,
    /// Sorted by segment number.
    pub(super) segments: Vec<(u64, Segment)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ModelGroup {
    pub(super) name: Vec<u8>,
    pub(super) at: u64,
    /// The committed range and next offset for each key position.
    pub(super) slots: [Option<(u64, u64)>; SLOTS],
}

/// The expected reply. An extracted topic is given in the model's representation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ModelReply {
    Reply(Reply),
    Extracted(Option<ModelTopic>),
}

impl ModelTopic {
    /// All ancestors of a range, excluding itself.
    pub(super) fn ancestors(&self, seq: u64) -> Vec<u64> {
        let mut found: Vec<u64> = Vec::new();
        let mut todo = self.ranges[usize::try_from(seq).unwrap()].parents.clone();
        while let Some(next) = todo.pop() {
            if !found.contains(&next) {
                found.push(next);
                todo.extend(&self.ranges[usize::try_from(next).unwrap()].parents);
            }
        }
        found
    }

    pub(super) fn range_mut(&mut self, seq: RangeSeq) -> Option<&mut ModelRange> {
        self.ranges.get_mut(usize::try_from(seq.0).ok()?)
    }

    pub(super) fn add(&mut self, (start, end): (u64, u64), parents: Vec<u64>, load_splits: u8) -> RangeId {
        let next_segment = 0;
        let sealed_end = 0;
        let segments = Vec::new();
        let state = RangeState::Active;
        self.ranges.push(ModelRange {
            start,
            end,
            state,
            parents,
            next_segment,
            sealed_end,
            load_splits,
            prepared: None,
            segments,
        });
        RangeId { topic: self.id, seq: RangeSeq(self.ranges.len() as u64 - 1) }
    }
}

impl ModelRange {
    pub(super) fn has_active_segment(&self) -> bool {
        self.segments.iter().any(|(_, segment)| segment.state == SegmentState::Active)
    }
}

/// Builds the model representation of a vnode through its public queries.
pub(super) fn observe(vnode: &Vnode) -> Model {
    let mut topics: Vec<ModelTopic> = vnode.topics().map(|(id, _)| observe_topic(vnode, id)).collect();
    topics.sort_by_key(|topic| topic.id);
    Model {
        topics,
        fences: vnode.migrating().collect(),
        ownership: vnode.ownership(),
        ring_version: vnode.ring_version(),
        lease: vnode.lease(),
    }
}

pub(super) fn observe_topic(vnode: &Vnode, id: TopicId) -> ModelTopic {
    let topic = vnode.stored(id).unwrap();
    ModelTopic {
        id,
        name: topic.name.as_str().as_bytes().to_vec(),
        sealed: !topic.life.accepts_appends(),
        deleting: topic.life.is_deleted(),
        policy: topic.policy.as_ref().map(|name| name.as_str().as_bytes().to_vec()),
        last_migration: topic.last_migration,
        ranges: vnode.ranges_of(id).map(|(id, _)| observe_range(vnode, id)).collect(),
        groups: vnode.groups_of(id).map(|group| observe_group(vnode, id, group)).collect(),
    }
}

/// Builds the model representation of an export by loading it into an empty vnode.
pub(super) fn observe_export(export: &Export) -> ModelTopic {
    let mut vnode = Vnode::default();
    vnode.tables.extend(export.tables.clone());
    observe_topic(&vnode, export.topic().0)
}

fn observe_range(vnode: &Vnode, id: RangeId) -> ModelRange {
    let range = vnode.range(id).unwrap();
    ModelRange {
        start: range.span.start(),
        end: range.span.end(),
        state: range.state,
        parents: range.parents.iter().map(|seq| seq.0).collect(),
        next_segment: range.next_segment_seq.0,
        sealed_end: range.sealed_end.0,
        load_splits: range.load_splits,
        prepared: range.prepared.as_ref().map(|next| (next.seq.0, next.replicas.clone())),
        segments: vnode.segments_of(id).map(|(id, segment)| (id.seq.0, segment.clone())).collect(),
    }
}

fn observe_group(vnode: &Vnode, topic: TopicId, group: &GroupName) -> ModelGroup {
    let mut slots = [None; SLOTS];
    for position in vnode.positions(topic, group) {
        for slot in position.span.start()..position.span.end() {
            let before = slots[usize::try_from(slot).unwrap()].replace((position.range.0, position.next.0));
            assert_eq!(before, None, "spans overlap");
        }
    }
    let at = vnode.committed_at(topic, group).unwrap().0;
    ModelGroup { name: group.as_bytes().to_vec(), at, slots }
}
