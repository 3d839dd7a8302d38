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

#[test]
fn only_the_oldest_deleted_groups_are_forgotten() {
    let mut vnode = vnode();
    run(&mut vnode, &Command::ResetGroup(to("kept", Some(0))));
    for group in 0..=DELETED_GROUPS_MAX {
        for next in [Some(0), None] {
            assert_eq!(
                run(&mut vnode, &Command::ResetGroup(to(&group.to_string(), next))),
                Reply::GroupReset
            );
        }
    }
    assert_eq!(["kept", "0", "1"].map(|group| accepts(&mut vnode, group, 0)), [false, true, false]);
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
