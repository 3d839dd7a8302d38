//! The removal of retired ranges, compared with a vnode that never removes a row.

use proptest::prelude::*;

use super::*;

pub(super) const REMOVE: Command = Command::RemoveRanges { topic: TOPIC, below: RangeSeq(u64::MAX) };

pub(super) fn id(seq: u64) -> RangeId {
    RangeId { seq: RangeSeq(seq), ..ROOT }
}

pub(super) fn topic_at(version: Version, bits: u8) -> Vnode {
    let mut vnode = Vnode::new(version);
    run(&mut vnode, &create("orders", TOPIC, bits));
    vnode
}

#[track_caller]
pub(super) fn apply(vnode: &mut Vnode, command: Command) {
    vnode.execute(command).unwrap();
}

pub(super) fn write(vnode: &mut Vnode, range: RangeId, length: u64, at: u64) {
    let row = vnode.range(range).unwrap();
    let segment = SegmentId { range, seq: row.next_segment_seq };
    let start = row.sealed_end;
    let at = WallTime(at);
    let replicas = vec![NodeId(1)];
    apply(vnode, Command::RegisterSegment(RegisterSegment { segment, start, replicas, opened_at: at }));
    let seal =
        SealSegment { segment, length, byte_size: 1, lost: 0, sealed_at: at, activate_prepared: false };
    apply(vnode, Command::SealSegment(seal));
}

pub(super) fn expire(vnode: &mut Vnode, is_expired: impl Fn(&(SegmentId, &Segment)) -> bool) {
    let expired: Vec<_> = vnode.segments().filter(is_expired).map(|(id, _)| id).collect();
    expired.into_iter().for_each(|segment| apply(vnode, Command::DeleteSegment { segment }));
}

pub(super) fn leaves(vnode: &Vnode) -> Vec<RangeId> {
    vnode.leaf_ranges_of(TOPIC).map(|(id, _)| id).collect()
}

fn unread(vnode: &Vnode, at: SpanPosition) -> u64 {
    vnode.stored(TOPIC).unwrap().unread_removed(&[at]).map(|(from, end)| end.since(from.next)).sum()
}

fn overlaps(a: KeySpan, b: KeySpan) -> bool {
    a.covers(b) || b.covers(a)
}

fn check_against_full_history(vnode: &Vnode, full: &Vnode) {
    let topic = vnode.stored(TOPIC).unwrap();
    let all = full.full_span_of(TOPIC).unwrap();
    let mut spans = vec![all];
    for (_, half) in full.ranges_of(TOPIC).filter(|(_, range)| range.parents.len() == 1) {
        if let Some(number) = spans.iter().position(|span| Some(*span) == half.span.parent()) {
            let (low, high) = spans[number].split().unwrap();
            spans[number] = low;
            spans.push(high);
        }
    }
    assert_eq!(topic.partition_count(), spans.len());
    for Partition { number, span, base, root, .. } in topic.partitions_in(all) {
        let chain = full.ranges_of(TOPIC).filter(|(_, range)| range.span.covers(span));
        let (removed, kept): (Vec<_>, Vec<_>) = chain.partition(|(id, _)| vnode.is_range_removed(*id));
        assert_eq!((span, root), (spans[number as usize], kept[0].0.seq));
        assert_eq!(base, removed.iter().map(|(_, range)| range.sealed_end.0).sum::<u64>());
        assert!(removed.iter().all(|(id, _)| id.seq < root), "the oldest go first");
        let floor = vnode.range(kept[0].0).unwrap().removed_until;
        assert!(removed.iter().all(|(_, range)| range.removed_until <= floor));
    }
    assert!(vnode.segments().eq(full.segments()));
    for (id, range) in full.ranges_of(TOPIC) {
        let later = full.ranges_of(TOPIC).filter(|(other, it)| *other > id && overlaps(it.span, range.span));
        let later = later.filter(|(other, _)| vnode.is_range_removed(*other));
        let later: u64 = later.map(|(_, it)| it.sealed_end.0).sum();
        for next in [Offset::ZERO, range.sealed_end] {
            let at = SpanPosition { range: id.seq, span: range.span, next };
            assert!(vnode.is_valid_position(TOPIC, &at) && vnode.are_at_range_boundaries(TOPIC, &[at]));
            let own = if vnode.is_range_removed(id) { range.sealed_end.since(next) } else { 0 };
            assert_eq!(unread(vnode, at), own + later);
        }
        assert_eq!(vnode.sealed_end_of(id), Some(range.sealed_end));
    }
    let unknown = SpanPosition { range: topic.next_range_seq, span: all, next: Offset::ZERO };
    assert!(!vnode.is_range_removed(id(unknown.range.0)) && !vnode.is_valid_position(TOPIC, &unknown));
    assert_eq!(&Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(), vnode);
}

proptest! {
    #[test]
    fn partitions_and_positions_match_the_full_history(
        steps in prop::collection::vec((0..10_u8, 0..64_usize), 0..70),
    ) {
        let mut both = [topic_at(Version::FIRST, 3), topic_at(Version::FIRST, 3)];
        for (time, (kind, pick)) in (1..).zip(steps) {
            let leaves = leaves(&both[0]);
            let [a, b] = [pick, pick + 1].map(|at| leaves[at % leaves.len()]);
            for (vnode, removes) in both.iter_mut().zip([true, false]) {
                match kind {
                    0..2 => _ = run(vnode, &Command::SplitRange { range: a }),
                    2..5 => _ = run(vnode, &Command::MergeRanges { a, b }),
                    5..8 => write(vnode, a, pick as u64, time),
                    8 => expire(vnode, |(id, _)| pick >> (id.range.seq.0 % 6) & 1 == 1),
                    _ if removes => _ = run(vnode, &REMOVE),
                    _ => {}
                }
            }
        }
        let [mut vnode, full] = both;
        check_against_full_history(&vnode, &full);
        // A snapshot of the full history arrives at the same rows in one step.
        let mut decoded = Vnode::decode_snapshot(full.encode_snapshot()).unwrap();
        apply(&mut decoded, REMOVE);
        apply(&mut vnode, REMOVE);
        prop_assert_eq!(decoded.export(TOPIC), vnode.export(TOPIC));
        check_against_full_history(&vnode, &full);
        for (range, _) in full.ranges_of(TOPIC) {
            let is_due = full.children_of(range).first().is_some_and(|child| {
                let mut before = full.tables.ranges.ancestors(id(child.0), |_| true);
                before.all(|(id, _)| full.segments_of(id).next().is_none())
            });
            prop_assert_eq!(vnode.is_range_removed(range), is_due);
        }
    }
}

#[test]
fn ten_years_of_daily_splits_and_merges_use_bounded_metadata() {
    let mut vnode = topic_at(Version::FIRST, 16);
    let mut sizes = Vec::new();
    let mut caught_up = span_position(0, 1024, 1);
    for day in 0..3650 {
        for _ in 0..6 {
            leaves(&vnode).into_iter().for_each(|range| apply(&mut vnode, Command::SplitByLoad { range }));
        }
        // The lowest keys get a record on the first day only.
        let written = [day.min(1) * (1 + day % 63), 63].map(|at| leaves(&vnode)[at as usize]);
        written.into_iter().for_each(|range| write(&mut vnode, range, 1, day));
        if day == 0 {
            caught_up.range = written[0].seq;
        }
        for _ in 0..6 {
            for pair in leaves(&vnode).chunks(2) {
                apply(&mut vnode, Command::MergeByLoad { a: pair[0], b: pair[1] });
            }
        }
        expire(&mut vnode, |(_, segment)| segment.opened_at.0 + 7 <= day);
        apply(&mut vnode, REMOVE);
        assert!(vnode.stored(TOPIC).unwrap().range_count() <= 8 * 189);
        sizes.extend((day % 365 == 364).then(|| vnode.encode_snapshot().len()));
    }
    assert!(sizes[9] < 152_000 && sizes[9] < sizes[1] + 1000, "{sizes:?}");
    let topic = vnode.stored(TOPIC).unwrap();
    assert_eq!((topic.next_range_seq.0, topic.partition_count()), (1 + 3650 * 189, 64));
    assert_eq!([caught_up, span_position(0, 1024, 0)].map(|at| unread(&vnode, at)), [0, 1]);
    // A forgotten offset becomes an earlier one, so that the consumer still learns of what it has missed.
    let last = topic.partitions().last().unwrap();
    let chain = vnode.chain(TOPIC, last.number).unwrap();
    let round_trip = |offset| chain.offset_of(&[chain.position_at(offset)]).unwrap();
    assert_eq!([9, last.base - 1].map(round_trip), [0, last.base - 1]);
}

/// Range 0 had five records and is removed. A group has read three of them.
fn without_range_zero() -> Vnode {
    let mut vnode = topic_at(Version::FIRST, 4);
    write(&mut vnode, ROOT, 5, 1);
    apply(&mut vnode, commit("g", vec![span_position(0, 16, 3)]));
    apply(&mut vnode, Command::SplitRange { range: ROOT });
    expire(&mut vnode, |_| true);
    assert_eq!([1, 3].map(|below| vnode.has_removable_ranges(TOPIC, RangeSeq(below))), [false, true]);
    apply(&mut vnode, REMOVE);
    vnode
}

#[test]
fn restored_topic_remembers_its_removed_ranges() {
    let export = without_range_zero().export(TOPIC).unwrap();
    let restored = Export::decode(export.encode_restored(TOPIC, None, &SortedMap::new())).unwrap();
    assert_eq!(restored, export);
    let mut target = Vnode::default();
    run(&mut target, &Command::RestoreTopic(Box::new(restored)));
    assert_eq!(unread(&target, positions(&target, "g")[0]), 2);
    assert_refused(&mut target, &Command::SplitRange { range: ROOT }, Refusal::Sealed);
}

#[test]
fn recovery_ignores_a_leftover_replica_of_a_removed_range() {
    let mut vnode = without_range_zero();
    let node = NodeId(1);
    let now = WallTime(9);
    let replica = LocalReplica {
        base: Offset(0),
        end: Offset(5),
        bytes: 1,
        is_sealed: false,
        sample_key: None,
        has_kafka_batch: false,
        range_kind: None,
    };
    let best = [(segment(0), replica)].into();
    let holders = [(segment(0), vec![node])].into();
    let mut recovered = Vnode::default();
    assert!(recovered.recover_topic(&vnode, TOPIC, &best, Survivor { node, former_peers: [None; 2], now }));
    let inventory = Inventory { best, holders, gone: Vec::new(), replication_factor: 1, now };
    assert!(vnode.adopt_replicas(&inventory, None).is_empty());
    assert_eq!(recovered.export(TOPIC), vnode.export(TOPIC));
}

#[test]
fn mutated_snapshot_is_refused_or_usable() {
    let mut vnode = without_range_zero();
    apply(&mut vnode, Command::SplitRange { range: id(2) });
    let good = vnode.encode_snapshot();
    for (at, flip) in (0..good.len()).flat_map(|at| [1, 2, 4, 8, 0x80].map(|flip| (at, flip))) {
        let mut bytes = good.to_vec();
        bytes[at] ^= flip;
        let Ok(mut state) = Vnode::decode_snapshot(bytes.clone().into()) else { continue };
        assert_eq!(state.encode_snapshot(), bytes);
        leaves(&state).into_iter().for_each(|range| _ = run(&mut state, &Command::SplitRange { range }));
        run(&mut state, &REMOVE);
        assert_eq!(Vnode::decode_snapshot(state.encode_snapshot()), Ok(state));
    }
}
