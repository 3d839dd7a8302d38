//! Tests for prepared segments, which are registered in advance.

use super::*;

fn expect_refusal(vnode: &mut Vnode, command: &Command) -> Refusal {
    let Reply::Refused(refusal) = run(vnode, command) else { panic!("{command:?} was accepted") };
    refusal
}

#[test]
fn prepared_segment_starts_at_its_predecessors_end() {
    let mut vnode = vnode();
    run(&mut vnode, &register(0, 0));
    assert_eq!(run(&mut vnode, &prepare(1, &[1, 3])), Reply::SegmentPrepared);
    assert!(vnode.references_segment(segment(1)) && vnode.segment(segment(1)).is_none());
    assert_eq!(vnode.active_segment(ROOT).map(|(id, _)| id), Some(segment(0)));
    assert_eq!(run(&mut vnode, &seal_and_activate(0, 7)), Reply::SegmentSealed);
    let (id, active) = vnode.active_segment(ROOT).unwrap();
    assert_eq!(
        (id, active.start, &active.replicas[..]),
        (segment(1), Offset(7), &[NodeId(1), NodeId(3)][..])
    );
    assert_eq!(active.opened_at, WallTime(9));
    assert_eq!(vnode.prepared_segment(ROOT), None);
    assert_eq!(vnode.segment_at(ROOT, Offset(7)).map(|(id, _)| id), Some(segment(1)));
    // A duplicate seal does not activate a segment that was prepared since.
    run(&mut vnode, &prepare(2, &[1]));
    assert_eq!(run(&mut vnode, &seal_and_activate(0, 7)), Reply::SegmentSealed);
    assert_eq!(vnode.active_segment(ROOT).map(|(id, _)| id), Some(segment(1)));
    assert!(vnode.references_segment(segment(2)));
}

#[test]
fn unused_prepared_segment_is_discarded() {
    // A failover seal, made on behalf of a failed primary, discards it.
    let mut vnode = vnode();
    run(&mut vnode, &register(0, 0));
    run(&mut vnode, &prepare(1, &[1, 3]));
    run(&mut vnode, &seal(0, 7));
    assert!(!vnode.references_segment(segment(1)) && vnode.active_segment(ROOT).is_none());
    assert_eq!(
        expect_refusal(&mut vnode, &register(1, 7)),
        Refusal::InvalidSegmentId,
        "no number is used twice"
    );
    assert_eq!(run(&mut vnode, &register(2, 7)), Reply::SegmentRegistered);

    // After a split, the seal discards it, so that it does not block the children.
    run(&mut vnode, &prepare(3, &[1]));
    run(&mut vnode, &Command::SplitRange { range: ROOT });
    assert!(vnode.references_segment(segment(3)));
    assert_eq!(expect_refusal(&mut vnode, &prepare(4, &[1])), Refusal::Sealed);
    run(&mut vnode, &seal_and_activate(2, 1));
    assert!(!vnode.references_segment(segment(3)) && vnode.active_segment(ROOT).is_none());
    assert!(vnode.open_ancestors_of(RangeId { seq: RangeSeq(1), ..ROOT }).is_empty());
}

#[test]
fn prepare_checks_its_preconditions() {
    let mut vnode = vnode();
    assert_eq!(expect_refusal(&mut vnode, &prepare(0, &[1])), Refusal::NoSuchSegment, "no active segment");
    run(&mut vnode, &register(0, 0));
    assert_eq!(expect_refusal(&mut vnode, &prepare(2, &[1])), Refusal::InvalidSegmentId);
    assert_eq!(expect_refusal(&mut vnode, &prepare(1, &[])), Refusal::InvalidReplicaSet);
    assert_eq!(expect_refusal(&mut vnode, &prepare(1, &[1, 1])), Refusal::InvalidReplicaSet);
    assert_eq!(
        expect_refusal(&mut vnode, &prepare(1, &[2, 1])),
        Refusal::InvalidReplicaSet,
        "different primary"
    );
    run(&mut vnode, &prepare(1, &[1, 2]));
    assert_eq!(expect_refusal(&mut vnode, &prepare(2, &[1, 2])), Refusal::SegmentExists);
    let Reply::TopicDeleted { segments } = delete_topic(&mut vnode, TOPIC) else {
        panic!("the topic must exist")
    };
    let ids: Vec<SegmentId> = segments.map(|removed| removed.segment).collect();
    assert_eq!(ids, [segment(0), segment(1)], "the prepared segment is deleted too");
}

#[test]
fn deleting_topic_keeps_its_name_and_gets_no_further_segment() {
    let mut vnode = vnode();
    let begin = Command::BeginDeletion { topic: TOPIC, purges: false };
    run(&mut vnode, &register(0, 0));
    run(&mut vnode, &prepare(1, &[1, 3]));
    run(&mut vnode, &begin);
    run(&mut vnode, &Command::SealTopic { topic: TOPIC });
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(), vnode);
    assert!(vnode.export(TOPIC).unwrap().into_vnode().closing_topics().eq([TOPIC]));
    assert_eq!(vnode.active_segments_of(TOPIC).count(), 1);
    run(&mut vnode, &seal_and_activate(0, 7));
    assert_eq!(vnode.active_segments_of(TOPIC).count(), 0);
    assert_eq!(expect_refusal(&mut vnode, &register(2, 7)), Refusal::Sealed);
    assert_eq!(expect_refusal(&mut vnode, &Command::SplitRange { range: ROOT }), Refusal::Sealed);
    assert_eq!(expect_refusal(&mut vnode, &create("orders", TopicId(99), 4)), Refusal::Deleting);
    delete_topic(&mut vnode, TOPIC);
    assert_eq!(vnode.closing_topics().count(), 0);
}
