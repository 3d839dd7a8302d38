//! Partition offsets, and the two kinds of topic.

use proptest::prelude::*;

use super::range_removal::{REMOVE, apply, expire, id, leaves, topic_at, write};
use super::*;

const UNPIN: Command = Command::SetPin { topic: TOPIC, pin: None };
const UNMARK: Command = Command::MakeElastic { topic: TOPIC };

fn pin() -> Command {
    Command::SetPin { topic: TOPIC, pin: Some(by_ann()) }
}

fn mark() -> Command {
    Command::MakeFixed { topic: TOPIC, by: by_ann() }
}

fn create_fixed(ranges: u32) -> Command {
    Command::CreateTopic(CreateTopic { key_hash: 2, ranges, ..CreateTopic::new("orders".into(), TOPIC, 14) })
}

fn fixed(partitions: u32) -> Vnode {
    let mut vnode = Vnode::default();
    apply(&mut vnode, create_fixed(partitions));
    vnode
}

fn add(total: u32) -> Command {
    Command::AddPartitions { topic: TOPIC, total, by: by_ann(), assignments: Vec::new() }
}

fn restored(vnode: &Vnode) -> Vnode {
    let segments = vnode.segments().map(|(id, row)| (id, row.clone())).collect();
    let mut export =
        Export::decode(vnode.export(TOPIC).unwrap().encode_restored(TOPIC, None, &segments)).unwrap();
    // Only these differ from the original.
    for (seq, end) in std::mem::take(&mut export.tables.topics.get_mut(TOPIC).unwrap().restored_ends) {
        assert_eq!(vnode.sealed_end_of(RangeId { topic: TOPIC, seq }), Some(end));
    }
    export.into_vnode()
}

/// Every record in the order of its append. A partition's offsets count those whose range covers it.
type Log = Vec<SpanPosition>;

fn appended(log: &Log, range: RangeId) -> u64 {
    log.iter().filter(|record| record.range == range.seq).count() as u64
}

fn append(vnode: &mut Vnode, log: &mut Log, range: RangeId) {
    let Range { span, next_segment_seq: seq, sealed_end: start, .. } = *vnode.range(range).unwrap();
    let segment = SegmentId { range, seq };
    let replicas = vec![NodeId(1)];
    let opened_at = WallTime(1);
    run(vnode, &Command::RegisterSegment(RegisterSegment { segment, start, replicas, opened_at }));
    if vnode.active_segment(range).is_some() {
        log.push(SpanPosition { range: range.seq, span, next: Offset(appended(log, range)) });
    }
}

fn close(vnode: &mut Vnode, log: &Log, range: RangeId) {
    let Some((segment, row)) = vnode.active_segment(range) else { return };
    let Command::SealSegment(seal) = seal(0, appended(log, range) - row.start.0) else { unreachable!() };
    apply(vnode, Command::SealSegment(SealSegment { segment, ..seal }));
}

fn check_offsets(vnode: &Vnode, log: &Log) {
    let topic = vnode.stored(TOPIC).unwrap();
    assert!(vnode.chain(TOPIC, topic.partition_count() as u32).is_none());
    for Partition { number, span, .. } in topic.partitions() {
        let chain = vnode.chain(TOPIC, number).unwrap();
        let records: Vec<_> = log.iter().filter(|record| record.span.covers(span)).collect();
        for (offset, &&record) in (0..).zip(&records) {
            assert_eq!(chain.position_at(offset), SpanPosition { span, ..record });
            assert_eq!(chain.offset_of(&[record]), Some(offset));
            let is_kept = !vnode.is_range_removed(id(record.range.0));
            let found = chain.locate(offset).map(|link| (link.range_offset(offset), link.is_shared));
            assert_eq!(found, is_kept.then_some((record.next, record.span != span)));
        }
        let tail = chain.tail();
        let end = records.len() as u64;
        assert_eq!(tail.partition_offset(Offset(appended(log, tail.range))), end);
        assert_eq!(chain.links().last(), Some(tail));
        assert!(chain.links().all(|link| chain.link(link.range.seq) == Some(link)));
        assert_eq!(chain.link(chain.leaf().seq).is_some(), chain.leaf() == tail.range);
        for offset in [0, end, end + 9] {
            let position = chain.position_at(offset);
            assert!(vnode.is_valid_position(TOPIC, &position));
            assert_eq!(chain.offset_of(&[position]), Some(offset));
        }
    }
    assert_eq!(&Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap(), vnode);
}

proptest! {
    #[test]
    fn a_record_keeps_its_offset_through_splits_merges_pins_and_removals(
        is_fixed in prop::bool::weighted(0.1),
        steps in prop::collection::vec((0..20_u8, 0..64_usize), 0..60),
    ) {
        let vnode = &mut if is_fixed { fixed(3) } else { topic_at(Version::FIRST, 3) };
        let log = &mut Log::new();
        let open = |vnode: &Vnode| Vec::from_iter(vnode.active_segments().map(|(id, _)| id.range));
        for (kind, pick) in steps {
            let leaves = leaves(vnode);
            let open = open(vnode);
            let [a, b] = [pick, pick + 1].map(|at| leaves[at % leaves.len()]);
            // It may be retired: its primary goes on until it learns of that.
            let writing = open.get(pick % open.len().max(1)).copied().unwrap_or(a);
            match kind {
                0 if is_fixed => _ = run(vnode, &add(pick as u32 % 8)),
                0 => _ = run(vnode, &Command::SplitByLoad { range: a }),
                1 => _ = run(vnode, &Command::ForceSplit { range: a }),
                2..6 => _ = run(vnode, &Command::MergeRanges { a, b }),
                6..9 => append(vnode, log, a),
                9 => append(vnode, log, writing),
                10..14 => close(vnode, log, writing),
                14 => _ = run(vnode, &pin()),
                15..17 => _ = run(vnode, &UNPIN),
                17 => expire(vnode, |(_, segment)| !segment.is_active()),
                _ => apply(vnode, REMOVE),
            }
            if pick % 4 == 0 {
                check_offsets(vnode, log);
            }
        }
        open(vnode).into_iter().for_each(|range| close(vnode, log, range));
        check_offsets(vnode, log);
        prop_assert_eq!(restored(vnode).export(TOPIC), vnode.export(TOPIC));
    }
}

#[test]
fn pin_changes_no_range_and_yields_only_to_force() {
    let vnode = &mut vnode();
    apply(vnode, Command::SplitRange { range: ROOT });
    apply(vnode, pin());
    let [a, b] = [1, 2].map(id);
    for command in [
        Command::SplitRange { range: a },
        Command::SplitByLoad { range: a },
        Command::MergeRanges { a, b },
        Command::MergeByLoad { a, b },
    ] {
        assert_refused(vnode, &command, Refusal::Pinned);
    }
    apply(vnode, Command::ForceSplit { range: a });
    apply(vnode, UNPIN);
    apply(vnode, Command::MergeRanges { a: id(3), b: id(4) });
    apply(vnode, pin());
    assert_eq!(leaves(vnode), [id(5), b]);
}

#[test]
fn of_a_mark_and_a_split_the_later_one_is_refused() {
    let vnode = &mut vnode();
    let elastic = vnode.stored(TOPIC).cloned();
    assert_eq!(run(vnode, &mark()), Reply::TopicFixed { topic: TOPIC, user: "ann".to_owned() });
    assert_eq!(run(vnode, &mark()), Reply::TopicAltered);
    assert_refused(vnode, &Command::SplitByLoad { range: ROOT }, Refusal::Fixed);
    assert_refused(vnode, &Command::ForceSplit { range: ROOT }, Refusal::Fixed);
    apply(vnode, UNMARK);
    assert_eq!(vnode.stored(TOPIC).cloned(), elastic);
    assert_refused(vnode, &add(1), Refusal::InvalidPartitions);
    for command in [Command::SplitRange { range: ROOT }, Command::MergeRanges { a: id(1), b: id(2) }, REMOVE]
    {
        apply(vnode, command);
        assert_refused(vnode, &mark(), Refusal::NotFixed);
        assert_refused(vnode, &add(3), Refusal::NotFixed);
    }
}

#[test]
fn first_growth_restricts_every_kind_of_position_to_partition_0() {
    const GROUPS: [&str; 6] = ["native", "kafka", "skipped", "pending", "late", "reset"];
    let name = |group: &str| types::GroupName::new(group.as_bytes()).unwrap();
    let store = |commit| Command::CommitPositions { commits: vec![commit] };
    let offset = |group: &'static str, step: Option<OffsetsStep>| {
        let changes = OffsetChanges {
            order: CommitOrder { coordinator_epoch: 1, sequence: 1 },
            offsets: [(0, Some(CommittedOffset::new(4)))].into(),
            replaces: None,
            partitions_seen: 1,
            transaction: step
                .map(|step| (TransactionKey { producer: types::ProducerId(1), number: 1 }, step)),
        };
        store(Commit {
            kafka: Some(changes.into()),
            ..Commit::new(TOPIC, group.into(), Vec::new(), WallTime(1))
        })
    };
    for bits in [1, 14, 32] {
        let vnode = &mut Vnode::default();
        apply(vnode, create("orders", TOPIC, bits));
        write(vnode, ROOT, 5, 1);
        let old = span_position(0, 1 << bits, 4);
        let native = |group: &'static str| Commit::new(TOPIC, group.into(), vec![old], WallTime(1));
        let hold = offset("pending", Some(OffsetsStep::Hold("ann".into())));
        assert_eq!(run(vnode, &hold), Reply::PositionsCommitted(vec![Err(Refusal::NotPinned)]));
        apply(vnode, pin());
        apply(vnode, hold);
        assert_refused(vnode, &UNPIN, Refusal::Transactional);
        assert_refused(vnode, &Command::ForceSplit { range: ROOT }, Refusal::Transactional);
        apply(vnode, mark());
        apply(vnode, store(native("native")));
        apply(vnode, offset("kafka", None));
        apply(vnode, Command::SkipRecord(SkipRecord::new((TOPIC, name("skipped")), &[], old, WallTime(1))));
        assert_refused(vnode, &UNMARK, Refusal::Transactional);
        let mut stale = vnode.clone();

        apply(vnode, add(3));
        apply(vnode, offset("pending", Some(OffsetsStep::Commit)));
        apply(vnode, store(native("late")));
        apply(vnode, Command::ResetGroup(native("reset")));
        assert_refused(vnode, &UNMARK, Refusal::Fixed);
        let mut backup = vnode.export(TOPIC).unwrap();
        backup.use_positions_in(&stale);
        stale.update_from_view(&vnode.restricted_to([TOPIC]));
        for (state, groups) in
            [(&*vnode, &GROUPS[..]), (&stale, &GROUPS[..3]), (&backup.into_vnode(), &GROUPS[..3])]
        {
            for group in groups {
                assert_eq!(state.positions(TOPIC, &name(group)), [span_position(0, 1, 4)], "{group}");
                let offsets = [0, 1].map(|partition| state.committed_offset(TOPIC, &name(group), partition));
                assert_eq!(offsets, [Some(CommittedOffset::new(4)), None], "{group}");
            }
            assert_eq!(&Vnode::decode_snapshot(state.encode_snapshot()).unwrap(), state);
        }
    }
}

#[test]
fn reset_of_another_partition_does_not_let_a_held_offset_undo_a_skip() {
    let group = types::GroupName::new(b"g").unwrap();
    let commit = |positions: Vec<SpanPosition>| Commit::new(TOPIC, "g".into(), positions, WallTime(1));
    for (held, expected) in [(3, 4), (5, 5)] {
        let transaction = |step: OffsetsStep| {
            let changes = OffsetChanges {
                order: CommitOrder { coordinator_epoch: 1, sequence: 1 },
                offsets: [(0, Some(CommittedOffset::new(held)))].into(),
                replaces: None,
                partitions_seen: 2,
                transaction: Some((TransactionKey { producer: types::ProducerId(1), number: 1 }, step)),
            };
            Command::CommitPositions {
                commits: vec![Commit { kafka: Some(changes.into()), ..commit(Vec::new()) }],
            }
        };
        let vnode = &mut fixed(2);
        write(vnode, ROOT, 5, 1);
        apply(vnode, transaction(OffsetsStep::Hold("ann".into())));
        let skip = SkipRecord::new((TOPIC, group.clone()), &[], span_position(0, 1, 4), WallTime(1));
        apply(vnode, Command::SkipRecord(skip));
        let other = vnode.chain(TOPIC, 1).unwrap().position_at(0);
        apply(vnode, Command::ResetGroup(commit(vec![other])));
        apply(vnode, transaction(OffsetsStep::Commit));
        assert_eq!(vnode.positions(TOPIC, &group)[0], span_position(0, 1, expected));
    }
}

#[test]
fn reset_of_one_partition_keeps_the_count_of_records_lost_in_another() {
    let group = types::GroupName::new(b"g").unwrap();
    let vnode = &mut fixed(2);
    let reset = |vnode: &mut Vnode, partitions: &[u32]| {
        let starts =
            partitions.iter().map(|partition| vnode.chain(TOPIC, *partition).unwrap().position_at(0));
        let to = Commit::new(TOPIC, "g".into(), starts.collect(), WallTime(1));
        apply(vnode, Command::ResetGroup(to));
        vnode.lost_records(TOPIC, &group, WallTime(1))
    };
    write(vnode, ROOT, 5, 1);
    reset(vnode, &[0, 1]);
    expire(vnode, |_| true);
    assert_eq!(reset(vnode, &[1]), 5);
    assert_eq!(reset(vnode, &[0, 1]), 0);
}

#[test]
fn fixed_topic_only_grows() {
    let vnode = &mut fixed(3);
    for command in [Command::ForceSplit { range: ROOT }, Command::MergeRanges { a: ROOT, b: id(1) }, UNMARK] {
        assert_refused(vnode, &command, Refusal::Fixed);
    }
    [0, 3, 16_385]
        .into_iter()
        .for_each(|total| assert_refused(vnode, &add(total), Refusal::InvalidPartitions));
    let fourth = SpanPosition { range: RangeSeq(3), ..span_position(3, 4, 0) };
    assert!(!vnode.is_valid_position(TOPIC, &fourth));
    apply(vnode, add(5));
    assert_eq!(vnode.chain(TOPIC, 3).unwrap().position_at(0), fourth);
    let topic = vnode.stored(TOPIC).unwrap();
    assert_eq!((topic.partition_count(), topic.keyspace.routed_size(topic.key_hash)), (5, 5));
    apply(vnode, Command::SealTopic { topic: TOPIC });
    assert_refused(vnode, &add(6), Refusal::Sealed);
}

#[test]
fn recovery_adds_lost_partitions() {
    let mut vnode = fixed(1);
    let node = NodeId(1);
    let now = WallTime(9);
    let segment = SegmentId { range: id(2), seq: SegmentSeq(0) };
    let replica = LocalReplica {
        base: Offset(0),
        end: Offset(5),
        bytes: 1,
        is_sealed: false,
        sample_key: None,
        has_kafka_batch: false,
        range_kind: None,
    };
    let best = [(segment, replica)].into();
    let holders = [(segment, vec![node])].into();
    let mut recovered = Vnode::default();
    assert!(recovered.recover_topic(&vnode, TOPIC, &best, Survivor { node, former_peers: [None; 2], now }));
    let inventory = Inventory { best, holders, gone: Vec::new(), replication_factor: 1, now };
    assert!(vnode.adopt_replicas(&inventory, None).is_empty());
    assert!(vnode.segment(segment).is_some() && leaves(&vnode).len() == 3);
    assert_eq!(recovered.export(TOPIC), vnode.export(TOPIC));
}

#[test]
fn kafka_batch_before_a_lost_split_does_not_cut_the_halves_from_their_parent() {
    let mut inventory = Inventory {
        best: Default::default(),
        holders: Default::default(),
        gone: Vec::new(),
        replication_factor: 1,
        now: WallTime(9),
    };
    for range in [ROOT, id(2)] {
        let segment = SegmentId { range, seq: SegmentSeq(0) };
        let replica = LocalReplica {
            base: Offset(0),
            end: Offset(5),
            bytes: 1,
            is_sealed: false,
            sample_key: None,
            has_kafka_batch: range == ROOT,
            range_kind: Some(if range == ROOT { RangeKind::Partition } else { RangeKind::Elastic }),
        };
        inventory.best.insert(segment, replica);
        inventory.holders.insert(segment, vec![NodeId(1)]);
    }
    let mut vnode = vnode();
    let mut marked = vnode.clone();
    assert!(vnode.adopt_replicas(&inventory, None).is_empty());
    assert_eq!(vnode.range(id(2)).unwrap().parents, [ROOT.seq]);

    // The mark has survived, and its removal has not.
    apply(&mut marked, mark());
    let old = marked.stored(TOPIC).unwrap().clone();
    assert!(marked.adopt_replicas(&inventory, None).is_empty());
    assert!(marked.describe_inferred_kind(TOPIC, &old).unwrap().contains("to have split"));
    assert_eq!(marked.range(id(2)).unwrap().parents, [ROOT.seq]);
}

#[test]
fn recovery_tells_a_lost_growth_from_a_lost_split() {
    let node = NodeId(1);
    for (range, has_kafka_batch, range_kind, is_fixed) in [
        (0, false, None, false),
        (0, true, None, true),
        (1, false, None, false),
        (1, false, Some(RangeKind::Elastic), false),
        (1, false, Some(RangeKind::Partition), true),
    ] {
        let segment = SegmentId { range: id(range), seq: SegmentSeq(0) };
        let replica = LocalReplica {
            base: Offset(0),
            end: Offset(5),
            bytes: 1,
            is_sealed: false,
            sample_key: None,
            has_kafka_batch,
            range_kind,
        };
        let inventory = Inventory {
            best: [(segment, replica)].into(),
            holders: [(segment, vec![node])].into(),
            gone: Vec::new(),
            replication_factor: 1,
            now: WallTime(9),
        };
        let mut forced = vnode();
        assert!(forced.adopt_replicas(&inventory, None).is_empty());
        let topic = forced.stored(TOPIC).unwrap();
        assert_eq!((topic.is_fixed(), topic.partition_count() as u64), (is_fixed, range + 1));
        if is_fixed {
            let mut offline = Vnode::default();
            let survivor = Survivor { node, former_peers: [None; 2], now: inventory.now };
            assert!(offline.recover_topic(&vnode(), TOPIC, &inventory.best, survivor));
            assert_eq!(offline.export(TOPIC), forced.export(TOPIC));
            assert!(offline.describe_inferred_kind(TOPIC, vnode().stored(TOPIC).unwrap()).is_some());
            assert_eq!(offline.describe_inferred_kind(TOPIC, topic), None);
        }
    }
}

#[test]
fn mutated_snapshot_of_a_fixed_topic_is_refused_or_usable() {
    let good = fixed(3).encode_snapshot();
    for (at, flip) in (0..good.len()).flat_map(|at| [1, 2, 0x80].map(|flip| (at, flip))) {
        let mut bytes = good.to_vec();
        bytes[at] ^= flip;
        let Ok(mut state) = Vnode::decode_snapshot(bytes.into()) else { continue };
        run(&mut state, &add(5));
        assert_eq!(state.chain(TOPIC, 2).unwrap().tail().range, id(2));
        assert_eq!(Vnode::decode_snapshot(state.encode_snapshot()), Ok(state));
    }
}

#[test]
fn reassignment_cannot_end_before_its_segments_have_moved_nor_undo_a_newer_one() {
    let assign = |expected: Option<&Assignment>, new: &Assignment| {
        let change = AssignmentChange { expected: expected.cloned(), new: new.clone() };
        Command::Assign { topic: TOPIC, changes: [(ROOT.seq, change)].into_iter().collect() }
    };
    let [on_one, on_two] = [1, 2].map(|node| Assignment::new(vec![NodeId(node)]).unwrap());
    let moving = on_one.reassigned(on_two.replicas.clone(), 1);
    let vnode = &mut fixed(1);
    apply(vnode, assign(None, &moving));
    assert_refused(vnode, &assign(None, &on_one), Refusal::StaleReplicaSet);
    // A primary that has not heard of the reassignment opens a segment on the old node.
    write(vnode, ROOT, 5, 1);
    assert_refused(vnode, &assign(Some(&moving), &on_two), Refusal::StaleReplicaSet);
    let moved = SetSegmentReplicas {
        segment: segment(0),
        expected: on_one.replicas,
        replicas: on_two.replicas.clone(),
    };
    apply(vnode, Command::SetSegmentReplicas(moved));
    apply(vnode, assign(Some(&moving), &on_two));
    assert_eq!(vnode.reassignment_count(), 0);
}
