//! Kafka's committed offsets: what they return, where they put native readers, and what fences them.

use super::*;

pub(super) fn g() -> GroupName {
    GroupName::new(b"g").unwrap()
}

pub(super) fn sent(offset: i64) -> Option<CommittedOffset> {
    Some(CommittedOffset { offset, has_leader_epoch: true, metadata: "m".into() })
}

fn change_at(
    vnode: &mut Vnode,
    order: (u64, u64),
    partition: u32,
    to: Option<CommittedOffset>,
) -> Result<(), Refusal> {
    let order = CommitOrder { coordinator_epoch: order.0, sequence: order.1 };
    let replaces = Some(vnode.native_offsets(TOPIC, &g()));
    apply_changes(
        vnode,
        OffsetChanges {
            order,
            offsets: [(partition, to)].into(),
            replaces,
            partitions_seen: 0,
            transaction: None,
        },
    )
}

fn apply_changes(vnode: &mut Vnode, changes: OffsetChanges) -> Result<(), Refusal> {
    let kafka = Some(Box::new(changes));
    let reset_epoch = vnode.reset_epoch(TOPIC);
    let commits =
        vec![Commit { kafka, reset_epoch, ..Commit::new(TOPIC, "g".into(), Vec::new(), WallTime(3)) }];
    let Reply::PositionsCommitted(results) = run(vnode, &Command::CommitPositions { commits }) else {
        panic!()
    };
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(&*vnode));
    checks::check_sizes(vnode);
    results[0]
}

pub(super) fn change(vnode: &mut Vnode, partition: u32, to: Option<CommittedOffset>) {
    change_at(vnode, (1, vnode.applied().0), partition, to).unwrap();
}

fn offsets(vnode: &Vnode) -> [Option<CommittedOffset>; 2] {
    [0, 1].map(|partition| vnode.committed_offset(TOPIC, &g(), partition))
}

fn split_at_ten(vnode: &mut Vnode) {
    for command in [register(0, 0), seal(0, 10), Command::SplitRange { range: ROOT }] {
        assert!(!matches!(run(vnode, &command), Reply::Refused(_)));
    }
}

#[test]
fn any_offset_comes_back_as_sent_and_counts_against_the_budget() {
    let mut vnode = vnode();
    for offset in [0, 7, i64::MAX, -1, i64::MIN] {
        change(&mut vnode, 0, sent(offset));
        assert_eq!(offsets(&vnode), [sent(offset), None]);
    }
    assert_eq!(positions(&vnode, "g"), [span_position(0, 16, 0)]);
    let before = vnode.position_usage().bytes();
    change(
        &mut vnode,
        0,
        Some(CommittedOffset { offset: 1, has_leader_epoch: false, metadata: "m".repeat(4096).into() }),
    );
    assert_eq!(vnode.position_usage().bytes(), before + 4095);
    change(&mut vnode, 0, None);
    assert_eq!(vnode.tables.positions, super::vnode().tables.positions);
    assert_eq!(vnode.restricted_to([TOPIC]).tables, super::vnode().restricted_to([TOPIC]).tables);
}

#[test]
fn new_partition_inherits_the_offset_and_later_commits_leave_it_alone() {
    let mut vnode = vnode();
    change(&mut vnode, 0, sent(4));
    split_at_ten(&mut vnode);
    assert_eq!(offsets(&vnode), [sent(4), sent(4)]);
    change(&mut vnode, 0, sent(13));
    assert_eq!(offsets(&vnode), [sent(13), sent(4)]);
    let in_child = SpanPosition { range: RangeSeq(1), ..span_position(0, 8, 3) };
    assert_eq!(positions(&vnode, "g"), [in_child, span_position(8, 16, 4)]);
    change(&mut vnode, 1, None);
    assert_eq!((offsets(&vnode), positions(&vnode, "g")), ([sent(13), None], vec![in_child]));
}

#[test]
fn native_commit_replaces_the_offsets_that_it_covers_and_ends_expiry() {
    let mut vnode = vnode();
    change(&mut vnode, 0, sent(4));
    split_at_ten(&mut vnode);
    assert_eq!(vnode.expirable_since(TOPIC, &g()), Some(WallTime(3)));
    run(&mut vnode, &commit("g", vec![SpanPosition { range: RangeSeq(2), ..span_position(8, 16, 2) }]));
    assert_eq!(offsets(&vnode), [sent(4), Some(CommittedOffset::new(12))]);
    change(&mut vnode, 1, sent(13));
    assert_eq!(vnode.expirable_since(TOPIC, &g()), None);
}

#[test]
fn commit_of_a_former_coordinator_or_an_overtaken_one_changes_nothing() {
    let mut vnode = vnode();
    change_at(&mut vnode, (2, 5), 0, sent(9)).unwrap();
    for (order, result) in [((1, 9), Err(Refusal::StaleCommit)), ((2, 4), Ok(())), ((2, 5), Ok(()))] {
        assert_eq!(change_at(&mut vnode, order, 0, sent(1)), result);
    }
    assert_eq!(change_at(&mut vnode, (3, 0), 1, sent(1)), Err(Refusal::InvalidPosition));
    assert_eq!(offsets(&vnode), [sent(9), None]);
    assert_eq!(change_at(&mut vnode, (3, 0), 0, sent(1)), Ok(()));
}

#[test]
fn group_commits_again_after_a_reset_or_a_deletion() {
    for (to, rows_left) in [(vec![span_position(0, 16, 0)], 1), (Vec::new(), 0)] {
        let mut vnode = vnode();
        change(&mut vnode, 0, sent(4));
        let reset = Command::ResetGroup(Commit::new(TOPIC, "g".into(), to, WallTime(3)));
        assert_eq!(run(&mut vnode, &reset), Reply::GroupReset);
        change(&mut vnode, 0, sent(5));
        assert_eq!(offsets(&vnode), [sent(5), None]);
        change(&mut vnode, 0, None);
        assert_eq!((offsets(&vnode), vnode.position_usage().groups), ([None, None], rows_left));
    }
}

#[test]
fn restore_keeps_offsets_within_the_records_and_forgets_the_epoch() {
    let mut vnode = vnode();
    split_at_ten(&mut vnode);
    change(&mut vnode, 0, None);
    change(&mut vnode, 0, sent(4));
    change(&mut vnode, 1, sent(15));
    let export = Export::decode(vnode.export(TOPIC).unwrap().encode()).unwrap();
    let segments = export.segments().map(|(id, segment)| (id, segment.clone())).collect();
    let restored = Export::decode(export.encode_restored(TOPIC, None, &segments)).unwrap();
    let mut vnode = Vnode::default();
    run(&mut vnode, &Command::RestoreTopic(Box::new(restored)));
    assert_eq!(offsets(&vnode), [sent(4), Some(CommittedOffset::new(10))]);
    assert_eq!(vnode.expirable_since(TOPIC, &g()), None);
    assert_eq!(change_at(&mut vnode, (1, 0), 0, sent(5)), Ok(()));
    assert_eq!(offsets(&vnode)[0], sent(5));
}

#[test]
fn commit_applies_in_the_partitions_that_nothing_has_written_since() {
    let mut vnode = vnode();
    split_at_ten(&mut vnode);
    run(&mut vnode, &commit("g", vec![span_position(0, 16, 2)]));
    let order = CommitOrder { coordinator_epoch: 1, sequence: 1 };
    let mut changes = OffsetChanges {
        order,
        offsets: [(0, sent(3)), (1, sent(3))].into(),
        replaces: None,
        partitions_seen: 0,
        transaction: None,
    };
    assert_eq!(apply_changes(&mut vnode, changes.clone()), Err(Refusal::NativeOffsets));
    changes.replaces = Some(vnode.native_offsets(TOPIC, &g()));
    let mut overtaken = vnode.clone();
    run(&mut vnode, &commit("g", vec![span_position(8, 16, 7)]));
    change(&mut overtaken, 1, Some(CommittedOffset::new(7)));
    for mut vnode in [vnode, overtaken] {
        assert_eq!(apply_changes(&mut vnode, changes.clone()), Ok(()));
        assert_eq!(offsets(&vnode), [sent(3), Some(CommittedOffset::new(7))]);
    }
}

#[test]
fn commit_that_was_accepted_before_a_skip_does_not_undo_it() {
    let mut vnode = vnode();
    change(&mut vnode, 0, sent(4));
    let skip = crate::vnode::SkipRecord::new(
        (TOPIC, g()),
        vnode.positions(TOPIC, &g()),
        span_position(0, 16, 5),
        WallTime(3),
    );
    run(&mut vnode, &Command::SkipRecord(skip));
    let order = CommitOrder { coordinator_epoch: 2, sequence: 0 };
    let replaces = Some(vnode.native_offsets(TOPIC, &g()));
    let kafka = Some(Box::new(OffsetChanges {
        order,
        offsets: [(0, sent(4))].into(),
        replaces,
        partitions_seen: 0,
        transaction: None,
    }));
    let commits = vec![Commit { kafka, ..Commit::new(TOPIC, "g".into(), Vec::new(), WallTime(3)) }];
    run(&mut vnode, &Command::CommitPositions { commits });
    assert_eq!(offsets(&vnode), [Some(CommittedOffset::new(5)), None]);
}

#[test]
fn replay_belongs_to_its_user_and_to_both_halves_of_a_later_split() {
    let mut vnode = vnode();
    let begin = |vnode: &mut Vnode, user: &str, start, end| {
        let partitions = vec![(0, Replay { start, end })];
        run(vnode, &Command::BeginReplay { topic: TOPIC, user: user.into(), partitions });
        assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(&*vnode));
    };
    let offsets = |vnode: &Vnode, user, partition| {
        let chain = vnode.chain(TOPIC, partition).unwrap();
        Vec::from_iter((0..10).filter(|at| vnode.is_replayed(chain, user, *at..at + 1)))
    };
    begin(&mut vnode, "ann", 1, 3);
    begin(&mut vnode, "ann", 2, 4);
    begin(&mut vnode, "bob", 1, 3);
    begin(&mut vnode, "bob", 5, 6);
    run(&mut vnode, &Command::SplitRange { range: ROOT });
    for partition in [0, 1] {
        assert_eq!(
            ["ann", "bob", "eve"].map(|user| offsets(&vnode, user, partition)),
            [&[1, 2, 3][..], &[5], &[]]
        );
    }
    (0..15).for_each(|user| begin(&mut vnode, &user.to_string(), 0, 1));
    assert_eq!(["ann", "bob"].map(|user| offsets(&vnode, user, 0).len()), [0, 1]);
}

#[test]
fn transaction_commits_its_own_offsets_in_the_order_in_which_they_were_accepted() {
    use crate::vnode::{OffsetsStep::*, TransactionKey};
    let mut vnode = vnode();
    split_at_ten(&mut vnode);
    run(&mut vnode, &Command::SetPin { topic: TOPIC, pin: Some(by_ann()) });
    let step = |vnode: &mut Vnode, number, step, offsets: &[(u32, i64)]| {
        let order = CommitOrder { coordinator_epoch: 1, sequence: vnode.applied().0 };
        let transaction = Some((TransactionKey { producer: types::ProducerId(7), number }, step));
        let offsets = offsets.iter().map(|(partition, offset)| (*partition, sent(*offset))).collect();
        apply_changes(
            vnode,
            OffsetChanges { order, offsets, replaces: None, partitions_seen: 0, transaction },
        )
    };
    run(&mut vnode, &commit("g", vec![span_position(0, 16, 1)]));
    assert_eq!(step(&mut vnode, 2, Hold("ann".into()), &[(2, 1)]), Err(Refusal::InvalidPosition));
    for (number, offsets) in [(2, &[(0, 2), (1, 2)][..]), (2, &[(0, 3)]), (2, &[(0, 4)]), (1, &[(0, 9)])] {
        step(&mut vnode, number, Hold("ann".into()), offsets).unwrap();
    }
    assert_eq!(vnode.export(TOPIC).unwrap().into_vnode().pending_offsets().count(), 3);
    assert_eq!(vnode.restricted_to([TOPIC]).pending_offsets().count(), 0);
    change_at(&mut vnode, (2, 1), 1, sent(5)).unwrap();
    step(&mut vnode, 2, Commit, &[]).unwrap();
    assert_eq!(vnode.unstable_partitions(TOPIC, &g()), [0].into());
    step(&mut vnode, 1, Abort, &[]).unwrap();
    assert_eq!((offsets(&vnode), vnode.pending_offsets().count()), ([sent(4), sent(5)], 0));
    assert_eq!(change_at(&mut vnode, (1, 99), 0, sent(6)), Err(Refusal::StaleCommit));
    step(&mut vnode, 3, Hold("ann".into()), &[(0, 7)]).unwrap();
    delete_topic(&mut vnode, TOPIC);
    assert_eq!(vnode.pending_offsets().count(), 0);
}

#[test]
fn user_who_fills_the_pending_offsets_leaves_room_for_others() {
    use crate::vnode::{
        OffsetsStep::{Abort, Hold},
        TransactionKey,
    };
    let mut vnode = vnode();
    run(&mut vnode, &Command::SetPin { topic: TOPIC, pin: Some(by_ann()) });
    let large = CommittedOffset { metadata: "m".repeat(3 << 20).into(), ..CommittedOffset::new(1) };
    let mut send = |number: u64, step| {
        let transaction = Some((TransactionKey { producer: types::ProducerId(7), number }, step));
        let order = CommitOrder::default();
        let offsets = [(0, Some(large.clone()))].into();
        let changes = OffsetChanges { order, offsets, replaces: None, partitions_seen: 0, transaction };
        let commit = Commit::new(TOPIC, number.to_string().into(), Vec::new(), WallTime(3));
        vnode.commit_or_hold(Commit { kafka: Some(Box::new(changes)), ..commit }).is_ok()
    };
    assert_eq!((0..20).filter(|number| send(*number, Hold("eve".into()))).count(), 5);
    assert!(send(20, Hold("ann".into())));
    assert!(send(0, Abort) && send(20, Abort) && send(21, Hold("eve".into())));
}

#[test]
fn offsets_that_a_split_has_overtaken_are_not_held() {
    let mut vnode = vnode();
    split_at_ten(&mut vnode);
    run(&mut vnode, &Command::SetPin { topic: TOPIC, pin: Some(by_ann()) });
    let key = TransactionKey { producer: types::ProducerId(7), number: 1 };
    for (partitions_seen, expected) in [(1, Err(Refusal::StaleCommit)), (2, Ok(()))] {
        let changes = OffsetChanges {
            order: CommitOrder { coordinator_epoch: 1, sequence: 1 },
            offsets: [(0, sent(4))].into(),
            replaces: None,
            partitions_seen,
            transaction: Some((key, OffsetsStep::Hold("ann".into()))),
        };
        assert_eq!(apply_changes(&mut vnode, changes), expected);
    }
}
