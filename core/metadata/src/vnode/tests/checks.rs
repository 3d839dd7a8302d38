//! Compares a vnode's queries with the reference model, and checks the invariants M-1 to M-17 that are
//! visible in one state or one transition.

use super::view::{Model, ModelRange, ModelTopic, SLOTS, observe};
use super::*;

pub(super) fn check(vnode: &Vnode, expected: &Model) {
    assert_eq!(&observe(vnode), expected, "queries must match the model");
    for topic in &expected.topics {
        let named = vnode.topic_by_name(&TopicName::new(&topic.name).unwrap());
        assert_eq!(named.map(|(id, _)| id), Some(topic.id));
        check_partition(vnode, topic);
        check_ancestry(vnode, topic);
        for seq in 0..topic.ranges.len() as u64 {
            check_segments(vnode, topic, seq);
        }
        check_positions(vnode, topic);
        check_overview(vnode, topic);
    }
    // M-2: no dangling references.
    let ranges = vnode.tables.ranges.iter().all(|(id, _)| expected.topic(id.topic).is_some());
    let segments = vnode.segment_ids().all(|id| vnode.range(id.range).is_some());
    let positions = vnode.tables.positions.iter().all(|(id, _, _)| expected.topic(id).is_some());
    assert!(ranges && segments && positions);
    let mut by_node = types::collections::SortedMap::new();
    for (_, segment) in vnode.segments() {
        for node in &segment.replicas {
            let (_, count, bytes) = by_node.entry(*node).or_insert((*node, 0, 0));
            (*count, *bytes) = (*count + 1, segment.sealed_bytes().saturating_add(*bytes));
        }
    }
    for node in
        vnode.replica_sets().flat_map(|(_, nodes)| nodes).collect::<types::collections::SortedSet<_>>()
    {
        let held = vnode.replica_sets().filter(|(_, nodes)| nodes.contains(node));
        assert_eq!(vnode.topics_on(*node, usize::MAX), held.map(|(id, _)| id.range.topic).collect());
    }
    assert!(vnode.node_totals().eq(by_node.into_values()));
    // M-4: derived indexes are rebuilt when a snapshot is decoded, so equality compares them with a rescan.
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
}

/// M-1, M-3, M-15.
fn check_partition(vnode: &Vnode, topic: &ModelTopic) {
    let is_leaf = |range: &&ModelRange| range.state != RangeState::Replaced;
    let mut leaves: Vec<(u64, u64)> = topic.ranges.iter().filter(is_leaf).map(|r| (r.start, r.end)).collect();
    leaves.sort_unstable();
    assert_eq!(leaves.first().map(|leaf| leaf.0), Some(0));
    assert!(leaves.windows(2).all(|pair| pair[0].1 == pair[1].0));
    assert_eq!(leaves.last().map(|leaf| leaf.1), Some(SLOTS as u64));
    let spans = |(_, range): (RangeId, &Range)| (range.span.start(), range.span.end());
    assert_eq!(vnode.leaf_ranges_of(topic.id).map(spans).collect::<Vec<_>>(), leaves);
    let active = if topic.sealed { vec![] } else { leaves };
    assert_eq!(vnode.active_ranges_of(topic.id).map(spans).collect::<Vec<_>>(), active);
    for slot in 0..=SLOTS as u64 {
        let owns =
            |&(_, r): &(u64, &ModelRange)| r.state == RangeState::Active && (r.start..r.end).contains(&slot);
        let owners: Vec<u64> = (0..).zip(&topic.ranges).filter(owns).map(|(seq, _)| seq).collect();
        assert_eq!(owners.len(), usize::from(!topic.sealed && slot < SLOTS as u64));
        let position = Position(u32::try_from(slot).unwrap());
        let found = vnode.active_range_at(topic.id, position).map(|(id, _)| id.seq.0);
        assert_eq!(found, owners.first().copied());
    }
    let next = vnode.stored(topic.id).unwrap().next_range_seq.0;
    assert_eq!(next, topic.ranges.len() as u64);
}

/// M-14, and the parent and child relations.
fn check_ancestry(vnode: &Vnode, topic: &ModelTopic) {
    let counts = vnode.ancestor_counts(topic.id);
    for (seq, range) in (0..).zip(&topic.ranges) {
        let id = RangeId { topic: topic.id, seq: RangeSeq(seq) };
        let ancestors = topic.ancestors(seq);
        assert!(ancestors.iter().all(|ancestor| *ancestor < seq));
        assert_eq!(vnode.tables.ranges.ancestors(id, |_| true).count(), ancestors.len());
        assert_eq!((vnode.range(id).unwrap().state, counts[&id.seq]), (range.state, ancestors.len()));
        let is_child = |(_, child): &(u64, &ModelRange)| child.parents.contains(&seq);
        let mut children: Vec<(u64, u64)> =
            (0..).zip(&topic.ranges).filter(is_child).map(|(seq, child)| (child.start, seq)).collect();
        children.sort_unstable();
        let actual: Vec<u64> = vnode.children_of(id).iter().map(|seq| seq.0).collect();
        assert_eq!(actual, children.iter().map(|(_, seq)| *seq).collect::<Vec<_>>());
        assert_eq!(actual.is_empty(), range.state != RangeState::Replaced);
        let starts: Vec<u64> =
            range.parents.iter().map(|p| topic.ranges[usize::try_from(*p).unwrap()].start).collect();
        assert!(starts.is_sorted(), "parents must be sorted by span");
    }
}

/// M-7, M-8, and lookup by offset.
fn check_segments(vnode: &Vnode, topic: &ModelTopic, seq: u64) {
    let range = &topic.ranges[usize::try_from(seq).unwrap()];
    let id = RangeId { topic: topic.id, seq: RangeSeq(seq) };
    let active: Vec<u64> =
        range.segments.iter().filter(|(_, s)| s.is_active()).map(|(seq, _)| *seq).collect();
    assert!(active.len() <= 1);
    assert_eq!(vnode.active_segment(id).map(|(id, _)| id.seq.0), active.first().copied());
    let open: Vec<u64> = topic
        .ancestors(seq)
        .into_iter()
        .filter(|seq| topic.ranges[usize::try_from(*seq).unwrap()].has_active_segment())
        .collect();
    assert!(
        open.is_empty() || range.segments.is_empty(),
        "a range with segments has an ancestor with an active segment"
    );
    let mut actual: Vec<u64> = vnode.open_ancestors_of(id).iter().map(|id| id.seq.0).collect();
    actual.sort_unstable();
    let mut open = open;
    open.sort_unstable();
    assert_eq!(actual, open);
    for pair in range.segments.windows(2) {
        assert_eq!(pair[0].1.next_start(), Some(pair[1].1.start));
    }
    if let Some((last, segment)) = range.segments.last() {
        assert!(*last < range.next_segment);
        assert_eq!(segment.next_start().unwrap_or(segment.start).0, range.sealed_end);
    }
    let has_records = |offset: u64, s: &Segment| s.end().is_none_or(|end| end.0 > offset.max(s.start.0));
    for offset in 0..range.sealed_end.min(40) + 2 {
        let expected = range.segments.iter().find(|(_, s)| has_records(offset, s)).map(|(seq, _)| *seq);
        let found = vnode.segment_at(id, Offset(offset)).map(|(id, _)| id.seq.0);
        assert_eq!(found, expected, "offset {offset}");
    }
}

/// Checks canonical form. The offsets were already compared with the model, slot by slot.
fn check_positions(vnode: &Vnode, topic: &ModelTopic) {
    for group in &topic.groups {
        let positions = vnode.positions(topic.id, &GroupName::new(&group.name).unwrap());
        assert!(!positions.is_empty() && positions.is_sorted_by_key(|position| position.span.start()));
        for (at, a) in positions.iter().enumerate() {
            let can_coalesce =
                |b: &&SpanPosition| a.range == b.range && a.next == b.next && a.span.is_buddy_of(b.span);
            assert_eq!(positions[at..].iter().find(can_coalesce), None, "{positions:?} is not coalesced");
        }
    }
}

fn check_overview(vnode: &Vnode, topic: &ModelTopic) {
    let overview = vnode.overview();
    assert!(overview.is_sorted_by(|a, b| a.name.as_str() < b.name.as_str()));
    let summary = overview.iter().find(|summary| summary.id == topic.id).unwrap();
    let segments: Vec<&Segment> =
        topic.ranges.iter().flat_map(|r| &r.segments).map(|(_, segment)| segment).collect();
    let active = topic.ranges.iter().filter(|range| range.state == RangeState::Active).count();
    let bytes = |segment: &&Segment| match segment.state {
        SegmentState::Active => 0,
        SegmentState::Sealed(sealed) => sealed.byte_size,
    };
    assert_eq!((summary.range_count, summary.active_range_count), (topic.ranges.len(), active));
    assert_eq!(summary.segment_count, segments.len());
    assert_eq!(summary.active_segment_count, segments.iter().filter(|segment| segment.is_active()).count());
    assert_eq!(summary.total_bytes, segments.iter().map(bytes).sum::<u64>());
    let groups: Vec<&[u8]> = summary.groups.iter().map(GroupName::as_bytes).collect();
    assert_eq!(groups, topic.groups.iter().map(|group| &group.name[..]).collect::<Vec<_>>());
    assert_eq!((summary.keyspace_size, !summary.life.accepts_appends()), (SLOTS as u64, topic.sealed));
}

/// Checks one transition against M-5, M-9, M-10, M-11, M-13, M-14 and M-17. `migrates` marks a command that
/// inserts or extracts a topic, and `expires_group` one that may delete a group's positions.
pub(super) fn check_step(before: &Model, after: &Model, migrates: bool, expires_group: bool) {
    for old in &before.topics {
        let Some(new) = after.topic(old.id) else {
            assert!(migrates || (before.owns(&old.name) && !before.fences.contains_key(&old.id)));
            continue;
        };
        if before.fences.contains_key(&old.id) || !before.owns(&old.name) {
            assert_eq!(old, new, "a fenced or unowned topic must not change");
        }
        assert!(new.sealed || !old.sealed, "a sealed topic stays sealed");
        assert_eq!((&old.name, old.last_migration), (&new.name, new.last_migration));
        assert!(new.ranges.len() >= old.ranges.len());
        for (old, new) in old.ranges.iter().zip(&new.ranges) {
            check_range_step(old, new);
        }
        let kept = |group: &super::view::ModelGroup| new.groups.iter().any(|g| g.name == group.name);
        assert!(expires_group || old.groups.iter().all(kept), "a position was dropped");
    }
    for new in after.topics.iter().filter(|new| before.topic(new.id).is_none()) {
        assert!(migrates || after.owns(&new.name), "a topic was created outside the token range");
    }
}

fn check_range_step(old: &ModelRange, new: &ModelRange) {
    assert_eq!((old.start, old.end, &old.parents), (new.start, new.end, &new.parents));
    assert!(old.state == RangeState::Active || old.state == new.state, "an inactive range changed state");
    assert!(new.next_segment >= old.next_segment && new.sealed_end >= old.sealed_end);
    for (seq, segment) in &new.segments {
        match old.segments.iter().find(|(old, _)| old == seq) {
            None => {
                let was_prepared = old.prepared.as_ref().is_some_and(|(prepared, _)| prepared == seq);
                assert!(was_prepared || *seq >= old.next_segment, "a segment's number was used twice");
            }
            Some((_, old)) => {
                assert_eq!((old.start, old.opened_at), (segment.start, segment.opened_at));
                assert!(old.state == SegmentState::Active || old.state == segment.state);
            }
        }
    }
}

/// `bytes_of` must account for every byte of an export, apart from its framing and its migration id.
pub(super) fn check_sizes(vnode: &Vnode) {
    for topic in vnode.topic_ids() {
        let encoded = Export { tables: vnode.tables.copy_topic(topic) }.encode();
        let sections =
            crate::sections::Sections::split(types::codec::Reader::new(encoded), |_| true).unwrap();
        let tables = (0..512).filter_map(|number| sections.get(number));
        let bytes: usize = tables.map(|table| table.len() - size_of::<u32>()).sum();
        assert_eq!(vnode.tables.bytes_of(topic), bytes);
    }
}
