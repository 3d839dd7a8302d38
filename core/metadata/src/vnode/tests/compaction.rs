//! The swap of sealed segments, and its recovery from the replicas.

use super::*;

fn step(step: CompactionStep) -> Command {
    Command::Compact { range: ROOT, step }
}

fn seq(number: u64, revision: u32) -> SegmentSeq {
    SegmentSeq(number).with_revision(revision)
}

fn replacement(vnode: &Vnode, seq: SegmentSeq, expected: &[SegmentSeq]) -> Replacement {
    let limits = vnode.stored(TOPIC).unwrap().limits_digest();
    Replacement { seq, expected: expected.to_vec(), byte_size: 7, replicas: vec![NodeId(1)], limits }
}

/// Every state of a history with four sealed segments of 10 offsets, and an active one.
fn history() -> Vec<Vnode> {
    let mut vnode = vnode();
    let segments = (0..4).flat_map(|at| [register(at, at * 10), seal(at, 10)]);
    let rest = [register(4, 40), step(CompactionStep::Stage(seq(1, 1)))];
    let commands = segments.into_iter().chain(rest);
    let apply = |command| {
        assert!(!matches!(run(&mut vnode, &command), Reply::Refused(_)));
        vnode.clone()
    };
    commands.map(apply).collect()
}

fn rows(vnode: &Vnode) -> Vec<(SegmentSeq, u64)> {
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
    vnode.segments().map(|(id, row)| (id.seq, row.start.0)).collect()
}

#[test]
fn swap_needs_the_staged_id_the_exact_run_and_unchanged_settings() {
    let mut vnode = history().pop().unwrap();
    let of = |numbers: &[u64]| {
        replacement(&vnode, seq(1, 1), &Vec::from_iter(numbers.iter().map(|it| seq(*it, 0))))
    };
    let good = of(&[1, 2]);
    let before = rows(&vnode);
    for (bad, refusal) in [
        (of(&[]), Refusal::NoSuchSegment),
        (of(&[1, 3]), Refusal::NoSuchSegment),
        (of(&[0, 1]), Refusal::NoSuchSegment),
        (of(&[1, 2, 3, 4]), Refusal::SegmentActive),
        (Replacement { seq: seq(1, 2), ..good.clone() }, Refusal::InvalidSegmentId),
        (Replacement { limits: 0, ..good.clone() }, Refusal::LimitsChanged),
        (Replacement { replicas: Vec::new(), ..good.clone() }, Refusal::InvalidReplicaSet),
    ] {
        assert_eq!(run(&mut vnode, &step(CompactionStep::Replace(bad))), Reply::Refused(refusal));
        assert_eq!(rows(&vnode), before);
    }
    let swap = step(CompactionStep::Replace(good));
    let discard = step(CompactionStep::Discard(seq(1, 1)));
    let mut discarded = vnode.clone();
    let stale = Reply::Refused(Refusal::InvalidSegmentId);
    run(&mut discarded, &discard);
    assert_eq!(run(&mut discarded, &swap), stale);

    assert_eq!(run(&mut vnode, &swap), Reply::Compacted { removed: vec![segment(1), segment(2)] });
    for late in [swap, discard, step(CompactionStep::Stage(seq(1, 1)))] {
        assert_eq!(run(&mut vnode, &late), stale);
    }
    assert_eq!(rows(&vnode), [(seq(0, 0), 0), (seq(1, 1), 10), (seq(3, 0), 30), (seq(4, 0), 40)]);
    assert_eq!(vnode.segment_at(ROOT, Offset(29)).unwrap().0.seq, seq(1, 1));
}

#[test]
fn forced_recovery_redoes_the_swaps_that_its_metadata_lacks() {
    let expected = [(seq(0, 0), 0), (seq(1, 2), 10), (seq(4, 0), 40)];
    // With a replaced segment, a replaced replacement and an unfinished one.
    let found = [
        (seq(0, 0), 0, 10, true),
        (seq(0, 3), 0, 5, false),
        (seq(1, 1), 10, 30, true),
        (seq(1, 2), 10, 40, true),
        (seq(2, 0), 20, 30, true),
        (seq(4, 0), 40, 45, false),
    ];
    let best = SortedMap::from(found.map(|(seq, base, end, is_sealed)| {
        let base = Offset(base);
        let end = Offset(end);
        let replica = LocalReplica {
            base,
            end,
            bytes: 1,
            is_sealed,
            sample_key: None,
            has_kafka_batch: false,
            range_kind: None,
        };
        (SegmentId { range: ROOT, seq }, replica)
    }));
    let holders = best.keys().map(|id| (*id, vec![NodeId(1)])).collect();
    let inventory =
        Inventory { best, holders, gone: vec![NodeId(2)], replication_factor: 2, now: WallTime(9) };
    for mut vnode in history() {
        assert_eq!(vnode.adopt_replicas(&inventory, None), [].into());
        assert_eq!(rows(&vnode), expected);
        assert!(vnode.segments().all(|(_, row)| row.lost() == 0));
        assert!(inventory.best.keys().all(|id| vnode.was_allocated(*id) && !vnode.is_staged(*id)));
    }
}
