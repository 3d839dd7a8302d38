//! Reset epochs: which commits they refuse, and that they stay bounded.

use super::*;
use crate::vnode::reset::DELETED_GROUPS_MAX;

fn upgraded() -> Vnode {
    let mut vnode = vnode();
    run(&mut vnode, &Command::Upgrade { to: Version::V3 });
    vnode
}

fn to(group: &str, next: Option<u64>) -> Commit {
    let positions = next.map(|next| span_position(0, 16, next)).into_iter().collect();
    Commit::new(TOPIC, group.to_owned().into(), positions, WallTime(3))
}

fn accepts(vnode: &mut Vnode, group: &str, epoch: u64) -> bool {
    let commits = vec![Commit { reset_epoch: types::ResetEpoch(epoch), ..to(group, Some(9)) }];
    run(vnode, &Command::CommitWithEpochs { commits }) == Reply::PositionsCommitted(vec![Ok(())])
}

#[test]
fn reset_refuses_earlier_reads_of_its_group_only_and_reaches_snapshots_and_partial_states() {
    for next in [Some(0), None] {
        let reset = Command::ResetGroup(to("g", next));
        assert_eq!(run(&mut vnode(), &reset), Reply::Refused(Refusal::UnknownCommand));
        let mut vnode = upgraded();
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
    let mut vnode = upgraded();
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
