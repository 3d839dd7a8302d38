//! Tests for range splits and merges: ancestry, refusals, limits, and when a child may open a segment.

use super::*;

fn range(seq: u64) -> RangeId {
    RangeId { seq: RangeSeq(seq), ..ROOT }
}

fn split(vnode: &mut Vnode, seq: u64) -> (u64, u64) {
    let reply = run(vnode, &Command::SplitRange { range: range(seq) });
    let Reply::RangeSplit { left, right } = reply else { panic!("{reply:?}") };
    (left.seq.0, right.seq.0)
}

fn merge(vnode: &mut Vnode, a: u64, b: u64) -> u64 {
    let reply = run(vnode, &Command::MergeRanges { a: range(a), b: range(b) });
    let Reply::RangesMerged { child } = reply else { panic!("{reply:?}") };
    child.seq.0
}

fn open(seq: u64) -> Command {
    let segment = SegmentId { range: range(seq), seq: SegmentSeq(0) };
    let replicas = vec![NodeId(1)];
    let opened_at = WallTime(1);
    Command::RegisterSegment(RegisterSegment { segment, start: Offset::ZERO, replicas, opened_at })
}

fn close(seq: u64, length: u64) -> Command {
    let segment = SegmentId { range: range(seq), seq: SegmentSeq(0) };
    Command::SealSegment(SealSegment {
        segment,
        length,
        byte_size: length,
        lost: 0,
        sealed_at: WallTime(2),
        activate_prepared: false,
    })
}

fn active(vnode: &Vnode) -> Vec<u64> {
    vnode.active_ranges_of(TOPIC).map(|(id, _)| id.seq.0).collect()
}

fn children(vnode: &Vnode, seq: u64) -> Vec<u64> {
    vnode.children_of(range(seq)).iter().map(|seq| seq.0).collect()
}

fn parents(vnode: &Vnode, seq: u64) -> Vec<u64> {
    vnode.range(range(seq)).unwrap().parents.iter().map(|seq| seq.0).collect()
}

#[test]
fn split_replaces_a_range_with_its_halves() {
    let mut vnode = vnode();
    assert_eq!(split(&mut vnode, 0), (1, 2));
    assert_eq!(vnode.range(range(1)).unwrap().span, KeySpan::new(0, 8).unwrap());
    assert_eq!(vnode.range(range(2)).unwrap().span, KeySpan::new(8, 16).unwrap());
    assert_eq!(vnode.range(ROOT).unwrap().state, RangeState::Replaced);
    assert_eq!((active(&vnode), children(&vnode, 0), parents(&vnode, 2)), (vec![1, 2], vec![1, 2], vec![0]));
    assert_eq!(split(&mut vnode, 1), (3, 4));
    assert_eq!(active(&vnode), [3, 4, 2], "in the order of their spans");
    assert_eq!(vnode.active_range_at(TOPIC, Position(7)).map(|(id, _)| id.seq.0), Some(4));
    assert_eq!([0, 2, 4].map(|seq| vnode.ancestor_counts(TOPIC)[&range(seq).seq]), [0, 1, 2]);
}

#[test]
fn merge_replaces_buddies_in_either_argument_order() {
    for swap in [false, true] {
        let mut vnode = vnode();
        split(&mut vnode, 0);
        let child = if swap { merge(&mut vnode, 2, 1) } else { merge(&mut vnode, 1, 2) };
        assert_eq!((child, active(&vnode)), (3, vec![3]));
        assert_eq!(parents(&vnode, 3), [1, 2], "in the order of their spans");
        assert_eq!((children(&vnode, 1), children(&vnode, 2)), (vec![3], vec![3]));
        assert_eq!(vnode.range(range(3)).unwrap().span, KeySpan::new(0, 16).unwrap());
        assert_eq!(vnode.ancestor_counts(TOPIC)[&range(3).seq], 3, "the root counts once");
    }
}

#[test]
fn invalid_splits_and_merges_are_refused() {
    let mut vnode = vnode();
    let other_root = RangeId { topic: OTHER, seq: RangeSeq(0) };
    let split_of = |range| Command::SplitRange { range };
    let merge_of = |a, b| Command::MergeRanges { a, b };
    assert_refused(&mut vnode, &split_of(range(9)), Refusal::NoSuchRange);
    assert_refused(&mut vnode, &split_of(other_root), Refusal::NoSuchRange);
    assert_refused(&mut vnode, &merge_of(ROOT, other_root), Refusal::NoSuchRange);
    assert_refused(&mut vnode, &merge_of(ROOT, ROOT), Refusal::NotBuddies);
    run(&mut vnode, &create("other", OTHER, 4));
    assert_refused(&mut vnode, &merge_of(ROOT, other_root), Refusal::DifferentTopic);
    split(&mut vnode, 0);
    assert_refused(&mut vnode, &split_of(ROOT), Refusal::Sealed);
    assert_refused(&mut vnode, &merge_of(range(1), ROOT), Refusal::Sealed);
    assert_refused(&mut vnode, &merge_of(ROOT, range(9)), Refusal::Sealed);
    // Adjacent ranges of equal size that are not buddies, then adjacent ranges of different sizes.
    split(&mut vnode, 1);
    split(&mut vnode, 2);
    assert_refused(&mut vnode, &merge_of(range(4), range(5)), Refusal::NotBuddies);
    split(&mut vnode, 3);
    assert_refused(&mut vnode, &merge_of(range(8), range(4)), Refusal::NotBuddies);
    split(&mut vnode, 7);
    assert_refused(&mut vnode, &split_of(range(9)), Refusal::CannotSplit);
    run(&mut vnode, &Command::SealTopic { topic: TOPIC });
    assert_refused(&mut vnode, &split_of(range(4)), Refusal::Sealed);
}

#[test]
fn child_opens_only_after_all_ancestor_segments_are_sealed() {
    let mut vnode = vnode();
    run(&mut vnode, &open(0));
    split(&mut vnode, 0);
    // Ranges 1 and 3 never had a segment, so range 3 is blocked by its grandparent.
    split(&mut vnode, 1);
    assert_refused(&mut vnode, &open(3), Refusal::RangeHasActiveSegment);
    assert_eq!(vnode.open_ancestors_of(range(3)), [ROOT]);
    assert_refused(&mut vnode, &open(2), Refusal::RangeHasActiveSegment);
    run(&mut vnode, &close(0, 5));
    assert_eq!(run(&mut vnode, &open(3)), Reply::SegmentRegistered);
    // The sibling is not blocked. The merged range waits for both parents.
    assert_eq!(run(&mut vnode, &open(4)), Reply::SegmentRegistered);
    merge(&mut vnode, 3, 4);
    assert_refused(&mut vnode, &open(5), Refusal::RangeHasActiveSegment);
    assert_eq!(vnode.open_ancestors_of(range(5)).len(), 2);
    run(&mut vnode, &close(3, 1));
    assert_refused(&mut vnode, &open(5), Refusal::RangeHasActiveSegment);
    run(&mut vnode, &close(4, 0));
    assert_eq!(run(&mut vnode, &open(5)), Reply::SegmentRegistered);
    assert_refused(&mut vnode, &open(1), Refusal::Sealed);
}

#[test]
fn split_and_merge_preserve_positions() {
    let mut vnode = vnode();
    run(&mut vnode, &commit("g", vec![span_position(0, 16, 7)]));
    split(&mut vnode, 0);
    assert_eq!(positions(&vnode, "g"), [span_position(0, 16, 7)]);
    // One half has advanced into its child range, while the other is still in the root.
    let in_child = SpanPosition { range: RangeSeq(2), ..span_position(8, 16, 2) };
    run(&mut vnode, &commit("g", vec![in_child]));
    assert_eq!(positions(&vnode, "g"), [span_position(0, 8, 7), in_child]);
    merge(&mut vnode, 1, 2);
    assert_eq!(positions(&vnode, "g"), [span_position(0, 8, 7), in_child]);
    let in_merged = SpanPosition { range: RangeSeq(3), ..span_position(0, 16, 1) };
    run(&mut vnode, &commit("g", vec![in_merged]));
    assert_eq!(positions(&vnode, "g"), [in_merged]);
    // A position's span must be within the range it names.
    let invalid = Command::CommitPositions {
        commits: vec![Commit::new(
            TOPIC,
            Bytes::from_static(b"g"),
            vec![SpanPosition { range: RangeSeq(1), ..span_position(8, 16, 1) }],
            WallTime(1),
        )],
    };
    assert_eq!(run(&mut vnode, &invalid), Reply::PositionsCommitted(vec![Err(Refusal::InvalidPosition)]));
}

#[test]
fn total_ranges_per_topic_are_bounded() {
    let mut vnode = vnode();
    split(&mut vnode, 0);
    split(&mut vnode, 1);
    let mut last = 2;
    let mut count = 5;
    while count + 3 <= limits::RANGES_PER_TOPIC_MAX {
        let (left, right) = split(&mut vnode, last);
        last = merge(&mut vnode, left, right);
        count += 3;
    }
    // Exactly two range numbers remain.
    assert_eq!(limits::RANGES_PER_TOPIC_MAX - count, 2);
    let (left, right) = split(&mut vnode, last);
    assert_refusal_reply(&mut vnode, &Command::SplitRange { range: range(left) }, Refusal::TooManyRanges);
    let merge = Command::MergeRanges { a: range(left), b: range(right) };
    assert_refusal_reply(&mut vnode, &merge, Refusal::TooManyRanges);
    // All ranges except itself, its sibling, range 1 and that range's two children.
    assert_eq!(vnode.ancestor_counts(TOPIC)[&range(right).seq], limits::RANGES_PER_TOPIC_MAX - 5);
}

#[test]
fn a_topic_has_a_bounded_number_of_active_ranges() {
    let mut vnode = Vnode::default();
    run(&mut vnode, &create("wide", TOPIC, 16));
    let limit = limits::ACTIVE_RANGES_PER_TOPIC_MAX as u64;
    for seq in 0..limit - 1 {
        split(&mut vnode, seq);
    }
    let last = vnode.active_ranges_of(TOPIC).last().unwrap().0;
    assert_refusal_reply(&mut vnode, &Command::SplitRange { range: last }, Refusal::TooManyRanges);
    // A merge frees capacity.
    let pair: Vec<u64> = active(&vnode)[..2].to_vec();
    let child = merge(&mut vnode, pair[0], pair[1]);
    split(&mut vnode, child);
    assert_eq!(vnode.active_ranges_of(TOPIC).count() as u64, limit);
    let overview = vnode.overview();
    assert_eq!(overview[0].active_range_count as u64, limit);
}

/// Like [`assert_refused`], but without cloning the state, which may be large.
#[track_caller]
fn assert_refusal_reply(vnode: &mut Vnode, command: &Command, refusal: Refusal) {
    assert_eq!(run(vnode, command), Reply::Refused(refusal));
}

/// Automatic merges undo only automatic splits, level by level. Manual splits are kept.
#[test]
fn a_merge_by_load_undoes_splits_by_load_only() {
    let mut vnode = vnode();
    split(&mut vnode, 0);
    assert_refusal_reply(&mut vnode, &Command::MergeByLoad { a: range(1), b: range(2) }, Refusal::NotBuddies);
    run(&mut vnode, &Command::SplitByLoad { range: range(1) });
    run(&mut vnode, &Command::SplitByLoad { range: range(3) });
    assert_eq!([1, 3, 5].map(|seq| vnode.range(range(seq)).unwrap().load_splits), [0, 1, 2]);
    run(&mut vnode, &Command::MergeByLoad { a: range(6), b: range(5) });
    run(&mut vnode, &Command::MergeByLoad { a: range(7), b: range(4) });
    assert_eq!(active(&vnode), [8, 2]);
    assert_eq!(vnode.range(range(8)).unwrap().load_splits, 0);
    assert_refusal_reply(&mut vnode, &Command::MergeByLoad { a: range(8), b: range(2) }, Refusal::NotBuddies);
    assert_eq!(merge(&mut vnode, 8, 2), 9, "a manual merge is allowed");
}
