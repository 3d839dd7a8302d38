//! Tests of a vnode at its design size: many topics, and one topic with many ranges.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use malachi_metadata::vnode::{
    Command, Commit, CreateTopic, RegisterSegment, Reply, SealSegment, SpanPosition, TrashStep, Vnode,
};
use types::{
    GroupName, NodeId, Offset, Position, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime,
};

const TOPICS: u64 = 10_000;
const RANGES: usize = 10_000;
const WIDE: TopicId = TopicId(0);

fn run(vnode: &mut Vnode, command: &Command) -> Reply {
    vnode.apply(vnode.applied().next(), &command.encode())
}

fn create(vnode: &mut Vnode, id: TopicId, name: &str, keyspace_bits: u8) {
    let name = Bytes::copy_from_slice(name.as_bytes());
    let reply = run(vnode, &Command::CreateTopic(CreateTopic::new(name, id, keyspace_bits)));
    assert!(matches!(reply, Reply::TopicCreated { .. }), "{reply:?}");
}

/// Registers one sealed and one active segment.
fn write(vnode: &mut Vnode, range: RangeId) {
    for (seq, start) in [(0, 0), (1, 100)] {
        let segment = SegmentId { range, seq: SegmentSeq(seq) };
        let start = Offset(start);
        let replicas = vec![NodeId(1), NodeId(2), NodeId(3)];
        let opened_at = WallTime(1);
        let register = RegisterSegment { segment, start, replicas, opened_at };
        assert_eq!(run(vnode, &Command::RegisterSegment(register)), Reply::SegmentRegistered);
        if seq == 0 {
            let seal = SealSegment {
                segment,
                length: 100,
                byte_size: 4096,
                lost: 0,
                sealed_at: WallTime(2),
                activate_prepared: false,
            };
            assert_eq!(run(vnode, &Command::SealSegment(seal)), Reply::SegmentSealed);
        }
    }
}

/// 10,000 single-range topics, plus one topic split into 10,000 active ranges.
fn large() -> Vnode {
    let mut vnode = Vnode::default();
    create(&mut vnode, WIDE, "wide", 32);
    for seq in 0..RANGES as u64 - 1 {
        let range = RangeId { topic: WIDE, seq: RangeSeq(seq) };
        assert!(matches!(run(&mut vnode, &Command::SplitRange { range }), Reply::RangeSplit { .. }));
    }
    for number in 1..=TOPICS {
        let id = TopicId(u128::from(number));
        create(&mut vnode, id, &format!("topic-{number}"), 16);
        write(&mut vnode, RangeId { topic: id, seq: RangeSeq(0) });
    }
    let leaves: Vec<RangeId> = vnode.leaf_ranges_of(WIDE).map(|(id, _)| id).collect();
    for range in leaves {
        write(&mut vnode, range);
    }
    vnode
}

#[test]
fn large_vnode_round_trips_and_can_be_described() {
    let vnode = large();
    assert_eq!(vnode.leaf_ranges_of(WIDE).count(), RANGES);
    assert_eq!(vnode.segment_ids().count(), (RANGES + usize::try_from(TOPICS).unwrap()) * 2);
    let bytes = vnode.encode_snapshot();
    let decoded = Vnode::decode_snapshot(bytes.clone()).unwrap();
    assert_eq!(decoded, vnode);
    // A range's encoded size does not depend on its ancestry, so the snapshot is only a few megabytes.
    let rows = vnode.ranges_of(WIDE).count() + usize::try_from(TOPICS).unwrap();
    assert!(bytes.len() / rows < 300, "{} bytes for {rows} ranges", bytes.len());
    let overview = vnode.overview();
    assert_eq!(overview.len() as u64, TOPICS + 1);
    let counts = vnode.ancestor_counts(WIDE);
    assert_eq!((counts.len(), counts.values().max()), (RANGES * 2 - 1, Some(&14)));
}

#[test]
fn group_commits_each_of_many_ranges_separately() {
    let mut vnode = large();
    let group = GroupName::new(b"readers").unwrap();
    let positions: Vec<SpanPosition> = vnode
        .leaf_ranges_of(WIDE)
        .map(|(id, range)| SpanPosition { range: id.seq, span: range.span, next: Offset(0) })
        .collect();
    let commit = |vnode: &mut Vnode, positions: Vec<SpanPosition>| {
        let group = Bytes::copy_from_slice(group.as_bytes());
        let commits = vec![Commit::new(WIDE, group, positions, WallTime(1))];
        assert_eq!(
            run(vnode, &Command::CommitPositions { commits }),
            Reply::PositionsCommitted(vec![Ok(())])
        );
    };
    commit(&mut vnode, positions.clone());
    for (number, position) in (0_u64..).zip(&positions) {
        let key_position = Position(u32::try_from(position.span.start()).unwrap());
        let (owner, _) = vnode.active_range_at(WIDE, key_position).unwrap();
        assert_eq!(owner.seq, position.range);
        commit(&mut vnode, vec![SpanPosition { next: Offset(number), ..*position }]);
    }
    let offsets: Vec<u64> = vnode.positions(WIDE, &group).iter().map(|position| position.next.0).collect();
    assert_eq!(offsets, (0..RANGES as u64).collect::<Vec<_>>());
}

#[test]
fn long_range_is_searched_in_both_directions_and_its_clone_is_unaffected_by_changes() {
    let mut vnode = Vnode::default();
    let range = RangeId { topic: WIDE, seq: RangeSeq(0) };
    let id = |seq| SegmentId { range, seq: SegmentSeq(seq) };
    create(&mut vnode, WIDE, "long", 16);
    for seq in 0..600 {
        let segment = id(seq);
        let start = Offset(2 * seq);
        let at = WallTime(1);
        run(
            &mut vnode,
            &Command::RegisterSegment(RegisterSegment {
                segment,
                start,
                replicas: vec![NodeId(1)],
                opened_at: at,
            }),
        );
        run(
            &mut vnode,
            &Command::SealSegment(SealSegment {
                segment,
                length: 2,
                byte_size: 7,
                lost: 0,
                sealed_at: at,
                activate_prepared: false,
            }),
        );
    }
    let clone = vnode.clone();
    let encoded = vnode.encode_snapshot();
    (0..250).for_each(|seq| drop(run(&mut vnode, &Command::DeleteSegment { segment: id(seq) })));
    for seq in 0..=600 {
        let first = seq.max(250);
        for offset in [2 * seq, 2 * seq + 1] {
            assert_eq!(vnode.segment_at(range, Offset(offset)).map(|(id, _)| id.seq.0), (first..600).next());
        }
        assert!(vnode.segments_of_from(id(seq)).rev().map(|(id, _)| id.seq.0).eq((first..600).rev()));
        assert!(vnode.segments_after(Some(id(seq))).map(|(id, _)| id.seq.0).eq(first.max(seq + 1)..600));
    }
    assert_eq!(vnode.range_totals(range), (350, 350 * 7));
    run(&mut vnode, &Command::BeginDeletion { topic: WIDE, purges: true });
    let purge = Command::Trash { topic: WIDE, step: TrashStep::Purge { undone: 0 } };
    let Reply::TopicDeleted { segments } = run(&mut vnode, &purge) else { panic!("the topic exists") };
    assert!(segments.map(|removed| removed.segment).eq((250..600).map(id)));
    assert_eq!(clone.encode_snapshot(), encoded);
}
