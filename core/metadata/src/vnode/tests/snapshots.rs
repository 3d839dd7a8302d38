//! Tests that the decoder rejects snapshots whose rows are individually valid but mutually inconsistent.

use super::*;
use crate::vnode::snapshot::Error;

fn range(seq: u64) -> RangeId {
    RangeId { seq: RangeSeq(seq), ..ROOT }
}

/// A topic with segments, a committed position and six ranges: the root, its halves, two quarters and their
/// merge.
fn sample() -> Vnode {
    let mut vnode = vnode();
    for command in [
        register(0, 0),
        seal(0, 5),
        register(1, 5),
        seal(1, 0),
        register(2, 5),
        seal(2, 4),
        Command::SplitRange { range: ROOT },
        Command::SplitRange { range: range(1) },
        Command::MergeRanges { a: range(3), b: range(4) },
        commit(
            "g",
            vec![span_position(0, 8, 3), SpanPosition { range: RangeSeq(2), ..span_position(8, 16, 1) }],
        ),
    ] {
        assert!(!matches!(run(&mut vnode, &command), Reply::Refused(_)));
    }
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(&vnode));
    vnode
}

#[track_caller]
fn assert_inconsistent(message: &'static str, change: impl FnOnce(&mut Vnode)) {
    let mut vnode = sample();
    change(&mut vnode);
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()), Err(Error::Inconsistent(message)));
}

#[track_caller]
fn assert_range_inconsistent(message: &'static str, seq: u64, change: impl FnOnce(&mut Range)) {
    assert_inconsistent(message, |vnode| change(vnode.tables.ranges.get_mut(range(seq)).unwrap()));
}

const BAD_RANGE: &str = "a range does not fit its topic";
const BAD_CHILDREN: &str = "a range's children do not cover it";

#[test]
fn invalid_spans_are_rejected() {
    let span = |start, end| KeySpan::new(start, end).unwrap();
    assert_range_inconsistent(BAD_RANGE, 0, |root| root.span = span(0, 8));
    assert_range_inconsistent(BAD_RANGE, 2, |half| half.span = span(12, 16));
    assert_range_inconsistent(BAD_RANGE, 2, |half| half.span = span(0, 16));
    assert_range_inconsistent(BAD_RANGE, 5, |merged| merged.span = span(8, 16));
    assert_range_inconsistent(BAD_RANGE, 5, |merged| merged.span = span(0, 4));
    // The same half twice.
    assert_range_inconsistent(BAD_CHILDREN, 2, |half| half.span = span(0, 8));
}

#[test]
fn invalid_ancestry_is_rejected() {
    assert_range_inconsistent(BAD_RANGE, 5, |merged| merged.parents = vec![RangeSeq(4), RangeSeq(3)]);
    assert_range_inconsistent(BAD_RANGE, 5, |merged| merged.parents = vec![RangeSeq(3), RangeSeq(3)]);
    assert_range_inconsistent(BAD_RANGE, 5, |merged| {
        merged.parents = vec![RangeSeq(3), RangeSeq(4), RangeSeq(0)]
    });
    assert_range_inconsistent(BAD_RANGE, 5, |merged| merged.parents = vec![]);
    assert_range_inconsistent(BAD_RANGE, 2, |half| half.parents = vec![RangeSeq(2)]);
    assert_range_inconsistent(BAD_RANGE, 2, |half| half.parents = vec![RangeSeq(9)]);
    assert_range_inconsistent(BAD_RANGE, 0, |root| root.parents = vec![RangeSeq(0)]);
    // Half of a range that was replaced by a merge.
    assert_range_inconsistent(BAD_CHILDREN, 5, |merged| {
        merged.parents = vec![RangeSeq(3)];
        merged.span = KeySpan::new(0, 2).unwrap();
    });
    // The lower half must be the older one.
    let mut swapped = vnode();
    run(&mut swapped, &Command::SplitRange { range: ROOT });
    let low = swapped.range(range(1)).unwrap().clone();
    let high = swapped.range(range(2)).unwrap().clone();
    *swapped.tables.ranges.get_mut(range(1)).unwrap() = high;
    *swapped.tables.ranges.get_mut(range(2)).unwrap() = low;
    assert_eq!(Vnode::decode_snapshot(swapped.encode_snapshot()), Err(Error::Inconsistent(BAD_CHILDREN)));
}

#[test]
fn ranges_in_an_impossible_state_are_refused() {
    assert_range_inconsistent(BAD_CHILDREN, 2, |leaf| leaf.state = RangeState::Replaced);
    assert_range_inconsistent(BAD_RANGE, 2, |leaf| leaf.state = RangeState::Sealed);
    assert_range_inconsistent(BAD_RANGE, 0, |root| root.state = RangeState::Active);
    assert_range_inconsistent(BAD_RANGE, 3, |quarter| quarter.state = RangeState::Active);
    assert_inconsistent(BAD_RANGE, |vnode| vnode.tables.topics.get_mut(TOPIC).unwrap().life = Life::Sealed);
    for next in [RangeSeq(5), RangeSeq(7), RangeSeq(u64::MAX)] {
        assert_inconsistent("ranges of a topic are missing", |vnode| {
            vnode.tables.topics.get_mut(TOPIC).unwrap().next_range_seq = next;
        });
    }
}

#[test]
fn non_contiguous_segments_are_rejected() {
    let end = "a range does not end where its last segment does";
    let mismatch = "a segment does not fit its range";
    assert_range_inconsistent(end, 0, |root| root.sealed_end = Offset(10));
    assert_range_inconsistent(end, 0, |root| root.sealed_end = Offset(8));
    assert_range_inconsistent(mismatch, 0, |root| root.next_segment_seq = SegmentSeq(2));
    let put = |vnode: &mut Vnode, range, seq, start, state| {
        let id = SegmentId { range, seq: SegmentSeq(seq) };
        let start = Offset(start);
        let replicas = vec![NodeId(1)];
        let opened_at = WallTime(1);
        vnode.tables.segments.insert(id, Segment { start, replicas, opened_at, state, remote: None });
    };
    let sealed = |length| {
        SegmentState::Sealed(Sealed { length, byte_size: 1, lost: 0, at: WallTime(1), summary: None })
    };
    assert_inconsistent(mismatch, |vnode| put(vnode, ROOT, 1, 5, sealed(1)));
    assert_inconsistent(mismatch, |vnode| put(vnode, ROOT, 0, 0, sealed(4)));
    assert_inconsistent(mismatch, |vnode| put(vnode, ROOT, 0, 0, sealed(6)));
    assert_inconsistent(mismatch, |vnode| put(vnode, ROOT, 2, 6, sealed(3)));
    // An active segment must be last and start at the range's `sealed_end`.
    assert_inconsistent("an active segment does not start where its range ends", |vnode| {
        put(vnode, ROOT, 2, 4, SegmentState::Active);
    });
    assert_inconsistent("an active segment does not start where its range ends", |vnode| {
        put(vnode, ROOT, 1, 5, SegmentState::Active);
    });
    assert_inconsistent("an active segment does not start where its range ends", |vnode| {
        put(vnode, ROOT, 2, 5, SegmentState::Active);
    });
    assert_inconsistent("invalid segment extent or replica set", |vnode| {
        put(vnode, ROOT, 2, 5, sealed(u64::MAX))
    });
    assert_inconsistent("a segment has no range", |vnode| put(vnode, range(9), 0, 0, sealed(1)));
    // A wrong `sealed_end` is also detected when another range's segments follow.
    assert_inconsistent(end, |vnode| {
        vnode.tables.ranges.get_mut(ROOT).unwrap().sealed_end = Offset(8);
        let leaf = vnode.tables.ranges.get_mut(range(5)).unwrap();
        (leaf.next_segment_seq, leaf.sealed_end) = (SegmentSeq(1), Offset(1));
        put(vnode, range(5), 0, 0, sealed(1));
    });
}

#[test]
fn non_canonical_or_out_of_range_positions_are_rejected() {
    let set = |message, positions: Vec<SpanPosition>| {
        assert_inconsistent(message, |vnode| {
            let committed = crate::vnode::position::GroupPositions {
                positions,
                committed_at: WallTime(1),
                ..Default::default()
            };
            vnode.tables.positions.set(TOPIC, GroupName::new(b"g").unwrap(), committed);
        });
    };
    let mismatch = "a position does not fit its topic";
    set("group has no positions or too many", vec![]);
    set(mismatch, vec![span_position(0, 8, 3), span_position(8, 16, 3)]);
    set(mismatch, vec![span_position(8, 16, 3), span_position(0, 8, 4)]);
    set(mismatch, vec![span_position(0, 16, 3), span_position(8, 16, 4)]);
    set(mismatch, vec![SpanPosition { range: RangeSeq(1), ..span_position(0, 16, 3) }]);
    set(mismatch, vec![SpanPosition { range: RangeSeq(9), ..span_position(0, 16, 3) }]);
}

#[test]
fn fence_on_an_unknown_topic_is_rejected() {
    assert_inconsistent("fence on an unknown topic", |vnode| {
        vnode.migrating.insert(OTHER, MigrationId(1));
    });
}

#[test]
fn inconsistent_export_is_rejected() {
    let mut export = sample().export(TOPIC).unwrap();
    export.tables.ranges.get_mut(range(2)).unwrap().state = RangeState::Replaced;
    assert!(Export::decode(export.encode()).is_err());
    let command = Command::InsertTopic { export: Box::new(export), lease: FenceToken(1) };
    assert_refused(&mut Vnode::default(), &command, Refusal::InvalidCommand);
}

/// Adds a section without rows after the others.
fn with_section(encoded: &Bytes, number: u16) -> Bytes {
    let mut out = bytes::BytesMut::from(&encoded[..encoded.len() - size_of::<u16>()]);
    crate::sections::put_section(&mut out, number, |out| out.extend_from_slice(&[0; 4]));
    crate::sections::end_sections(out)
}

#[test]
fn unknown_repeated_or_empty_section_is_rejected() {
    let snapshot = sample().encode_snapshot();
    let export = sample().export(TOPIC).unwrap().encode();
    for (number, error) in [
        (999, Error::UnknownSection(999)),
        (19, Error::Inconsistent("the sections are out of order")),
        (20, Error::Inconsistent("a section has no rows")),
    ] {
        assert_eq!(Vnode::decode_snapshot(with_section(&snapshot, number)), Err(error));
        assert_eq!(Export::decode(with_section(&export, number)), Err(error));
    }
}

#[test]
fn missing_section_does_not_escape_its_checks() {
    assert_inconsistent("ranges of a topic are missing", |vnode| vnode.tables.ranges = Default::default());
}
