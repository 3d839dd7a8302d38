//! Reset epochs: which commits they refuse, and that they stay bounded.

use super::*;
use crate::vnode::reset::DELETED_GROUPS_MAX;

fn to(group: &str, next: Option<u64>) -> Commit {
    let positions = next.map(|next| span_position(0, 16, next)).into_iter().collect();
    Commit::new(TOPIC, group.to_owned().into(), positions, WallTime(3))
}

fn accepts(vnode: &mut Vnode, group: &str, epoch: u64) -> bool {
    let commits = vec![Commit { reset_epoch: types::ResetEpoch(epoch), ..to(group, Some(9)) }];
    run(vnode, &Command::CommitPositions { commits }) == Reply::PositionsCommitted(vec![Ok(())])
}

#[test]
fn reset_refuses_earlier_reads_of_its_group_only_and_reaches_snapshots_and_partial_states() {
    for next in [Some(0), None] {
        let reset = Command::ResetGroup(to("g", next));
        let mut vnode = vnode();
        assert!(accepts(&mut vnode, "g", 0));
        let mut partial = vnode.restricted_to([TOPIC]);
        assert_eq!(
            [run(&mut vnode, &reset), run(&mut partial, &reset)],
            [Reply::GroupReset, Reply::GroupReset]
        );
        assert_eq!(partial, vnode.restricted_to([TOPIC]));
        let mut vnode = Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap();
        let results =
            [("g", 0), ("other", 0), ("g", 1), ("g", 0)].map(|(group, at)| accepts(&mut vnode, group, at));
        assert_eq!(results, [false, true, true, false]);
    }
}

/// Takes one epoch.
fn create_and_delete(vnode: &mut Vnode, group: &str) {
    let epoch = vnode.reset_epoch(TOPIC).0;
    assert!(accepts(vnode, group, epoch));
    assert_eq!(run(vnode, &Command::ResetGroup(to(group, None))), Reply::GroupReset);
}

fn forget_deletions(vnode: &mut Vnode) {
    for group in 0..DELETED_GROUPS_MAX {
        create_and_delete(vnode, &group.to_string());
    }
}

fn assert_survives_encoding(vnode: &Vnode) {
    assert_eq!(Vnode::decode_snapshot(vnode.encode_snapshot()).as_ref(), Ok(vnode));
    let export = Export::decode(vnode.export(TOPIC).unwrap().encode()).unwrap();
    assert_eq!(export.tables.positions, vnode.tables.positions);
    checks::check_sizes(vnode);
}

/// Sets or deletes the offset of partition 0.
fn kafka_change(group: &str, sequence: u64, offset: Option<i64>, step: Option<OffsetsStep>) -> Commit {
    let changes = OffsetChanges {
        order: CommitOrder { coordinator_epoch: 1, sequence },
        offsets: [(0, offset.map(CommittedOffset::new))].into(),
        replaces: None,
        partitions_seen: 0,
        transaction: step.map(|step| (TransactionKey { producer: types::ProducerId(7), number: 1 }, step)),
    };
    Commit { kafka: Some(Box::new(changes)), ..to(group, None) }
}

#[test]
fn forgotten_deletion_refuses_earlier_reads_whenever_its_name_is_reused() {
    let mut vnode = vnode();
    assert!(accepts(&mut vnode, "live", 0));
    let deleted = ["reused_before", "reused_after", "reused_by_kafka", "unused"];
    for group in deleted {
        create_and_delete(&mut vnode, group);
    }
    assert!(accepts(&mut vnode, "reused_before", 1));
    forget_deletions(&mut vnode);
    let reset_epoch = vnode.reset_epoch(TOPIC);
    assert!(accepts(&mut vnode, "reused_after", reset_epoch.0));
    let by_kafka = Commit { reset_epoch, ..kafka_change("reused_by_kafka", 1, Some(2), None) };
    assert_eq!(vnode.commit_or_hold(by_kafka), Ok(()));
    assert_survives_encoding(&vnode);

    for (epoch_before, group) in (0..).zip(deleted) {
        assert_eq!(vnode.last_reset(TOPIC, &GroupName::new(group.as_bytes()).unwrap()).0, 0);
        assert!(!accepts(&mut vnode, group, epoch_before), "{group}");
    }
    for (group, epoch) in [("live", 0), ("reused_before", 1), ("unused", 4)] {
        assert!(accepts(&mut vnode, group, epoch), "{group}");
    }
}

#[test]
fn forgotten_deletion_of_a_long_name_refuses_earlier_reads() {
    let mut vnode = vnode();
    let long_name = |number: u32| format!("{number}{}", "x".repeat(30_000));
    for number in 0..12 {
        create_and_delete(&mut vnode, &long_name(number));
    }
    assert_eq!(vnode.last_reset(TOPIC, &GroupName::new(long_name(0).as_bytes()).unwrap()).0, 0);
    assert!(!accepts(&mut vnode, &long_name(0), 0));
    assert!(accepts(&mut vnode, "short", 0));
}

#[test]
fn forgotten_deletion_voids_the_held_offsets_of_its_own_group_only() {
    let mut vnode = vnode();
    run(&mut vnode, &Command::SetPin { topic: TOPIC, pin: Some(by_ann()) });
    let hold = |group: &str| kafka_change(group, 1, Some(5), Some(OffsetsStep::Hold("ann".into())));
    for group in ["deleted", "new"] {
        assert_eq!(vnode.commit_or_hold(hold(group)), Ok(()));
    }
    create_and_delete(&mut vnode, "deleted");
    forget_deletions(&mut vnode);
    assert_eq!(vnode.commit_or_hold(hold("deleted")), Err(Refusal::GroupReset));
    for group in ["deleted", "new"] {
        assert_eq!(vnode.commit_or_hold(kafka_change(group, 2, None, Some(OffsetsStep::Commit))), Ok(()));
    }
    assert!(positions(&vnode, "deleted").is_empty());
    assert_eq!(positions(&vnode, "new"), [span_position(0, 16, 5)]);
}

#[test]
fn deletions_of_offsets_keep_few_long_names() {
    let mut vnode = vnode();
    let long_name = |number: u32| format!("{number}{}", "x".repeat(30_000));
    for number in 0..40 {
        let deletion = kafka_change(&long_name(number), 10 + u64::from(number), None, None);
        assert_eq!(vnode.commit_or_hold(deletion), Ok(()));
    }
    assert!(vnode.encode_snapshot().len() < 400_000);
    assert_eq!(
        vnode.commit_or_hold(kafka_change(&long_name(0), 9, Some(5), None)),
        Err(Refusal::StaleCommit)
    );
}

#[test]
fn forgotten_deletion_of_offsets_refuses_earlier_commits_of_its_coordinator_only() {
    let mut vnode = vnode();
    for group in 0..=DELETED_GROUPS_MAX {
        assert_eq!(vnode.commit_or_hold(kafka_change(&group.to_string(), 10, None, None)), Ok(()));
    }
    assert_survives_encoding(&vnode);
    assert_eq!(vnode.commit_or_hold(kafka_change("0", 9, Some(5), None)), Err(Refusal::StaleCommit));
    assert_eq!(vnode.commit_or_hold(kafka_change("0", 11, Some(5), None)), Ok(()));

    let coordinator = |group: &str| GroupName::new(group.as_bytes()).unwrap().coordinator_topic();
    let elsewhere = ["a", "b", "c"].into_iter().find(|group| coordinator(group) != coordinator("0")).unwrap();
    assert_eq!(vnode.commit_or_hold(kafka_change(elsewhere, 9, Some(5), None)), Ok(()));
}

#[test]
fn deleted_topics_and_groups_leave_nothing_outside_the_capped_lists() {
    let mut vnode = vnode();
    let [first, second] = [1_u128, 2].map(|round| {
        let name = round.to_string();
        let topic = TopicId(0x1000 + round);
        run(&mut vnode, &create("brief", topic, 4));
        delete_topic(&mut vnode, topic);
        run(&mut vnode, &Command::ResetGroup(to(&name, Some(0))));
        run(&mut vnode, &Command::ResetGroup(to(&name, None)));
        vnode.encode_snapshot().len() - vnode.capped_lists().iter().map(|it| it.bytes).sum::<usize>()
    });
    assert_eq!(first, second);
    let entries = Vec::from_iter(vnode.capped_lists().iter().map(|it| (it.name, it.entries)));
    assert_eq!(entries, [("deleted_topics", 2), ("deleted_groups", 2)]);
}

#[test]
fn skip_needs_the_expected_position_and_only_a_later_read_can_undo_it() {
    let mut vnode = vnode();
    let group = types::GroupName::new(b"g").unwrap();
    assert!(accepts(&mut vnode, "g", 0));
    let skip = |from| {
        let from = [span_position(0, 16, from)];
        let to = span_position(0, 8, 10);
        Command::SkipRecord(crate::vnode::SkipRecord::new((TOPIC, group.clone()), &from, to, WallTime(3)))
    };
    assert_eq!(run(&mut vnode, &skip(8)), Reply::Refused(Refusal::PositionMoved));
    let mut partial = vnode.restricted_to([TOPIC]);
    for state in [&mut vnode, &mut partial] {
        assert_eq!(run(state, &skip(9)), Reply::RecordSkipped);
    }
    assert_eq!(partial, vnode.restricted_to([TOPIC]));
    assert_eq!(run(&mut vnode, &skip(9)), Reply::Refused(Refusal::PositionMoved));

    let mut vnode = Vnode::decode_snapshot(vnode.encode_snapshot()).unwrap();
    let halves = |low, high| vec![span_position(0, 8, low), span_position(8, 16, high)];
    let whole = |next| vec![span_position(0, 16, next)];
    for (epoch, next, expected) in
        [(0, 7, halves(10, 7)), (0, 12, whole(12)), (0, 9, halves(12, 9)), (1, 2, whole(2))]
    {
        let commits = vec![Commit { reset_epoch: types::ResetEpoch(epoch), ..to("g", Some(next)) }];
        run(&mut vnode, &Command::CommitPositions { commits });
        assert_eq!(vnode.positions(TOPIC, &group), expected);
    }
}
