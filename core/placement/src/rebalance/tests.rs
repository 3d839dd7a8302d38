//! Runs membership plans against a model group whose members may lag or fail.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

fn set(ids: &[u128]) -> SortedSet<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

fn list(ids: &[u128]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

fn group(voters: &[u128], learners: &[u128], caught_up: &[u128]) -> Membership {
    Membership { voters: set(voters), learners: set(learners), caught_up: set(caught_up) }
}

#[test]
fn dead_and_draining_nodes_are_not_candidates() {
    let node = |id, is_alive, accepts_new| Node { id: NodeId(id), is_alive, accepts_new };
    let nodes = [node(4, true, true), node(1, true, false), node(2, false, true), node(3, true, true)];
    assert_eq!(candidates(&nodes), list(&[3, 4]));
}

#[test]
fn plan_skips_unknown_and_unchanged_vnodes() {
    let current = SortedMap::from([
        (VnodeId(0), list(&[1, 2])),
        (VnodeId(1), list(&[2, 1])),
        (VnodeId(3), list(&[1, 2, 3])),
        (VnodeId(9), list(&[1])),
    ]);
    let desired: Vec<_> = [3, 2, 1, 0].map(|vnode| (VnodeId(vnode), list(&[4, 1]))).into();
    let change = |vnode, add: &[u128], remove: &[u128]| Change {
        vnode: VnodeId(vnode),
        add: list(add),
        remove: list(remove),
    };
    assert_eq!(
        plan(&current, &desired, 2),
        [change(3, &[4], &[2, 3]), change(1, &[4], &[2]), change(0, &[4], &[2])]
    );
    let same: Vec<_> = current.into_iter().collect();
    assert_eq!(plan(&same.iter().cloned().collect(), &same, 2), []);
}

#[test]
fn group_does_not_shrink_while_a_node_is_down() {
    let current = SortedMap::from([(VnodeId(0), list(&[1, 2, 3])), (VnodeId(1), list(&[1]))]);
    let desired = [0, 1].map(|vnode| (VnodeId(vnode), list(&[1, 3])));
    assert_eq!(plan(&current, &desired, 3), [Change { vnode: VnodeId(1), add: list(&[3]), remove: vec![] }]);
}

#[test]
fn new_member_is_added_and_promoted_before_the_old_one_is_removed() {
    let desired = list(&[1, 4]);
    for (group, step) in [
        (group(&[1, 2], &[], &[1, 2]), Step::Add(NodeId(4))),
        (group(&[1, 2], &[4], &[1, 2]), Step::Wait(NodeId(4))),
        (group(&[1, 2], &[4], &[1, 2, 4]), Step::Promote(NodeId(4))),
        (group(&[1, 2, 4], &[], &[1, 2]), Step::Wait(NodeId(4))),
        (group(&[1, 2, 4], &[], &[1, 2, 4]), Step::Remove(NodeId(2))),
        // A lagging voter is removed as soon as the rest can form a quorum.
        (group(&[1, 2, 4], &[], &[1, 4]), Step::Remove(NodeId(2))),
        (group(&[1, 2, 4], &[], &[1]), Step::Wait(NodeId(4))),
        (group(&[1, 4], &[], &[]), Step::Done),
        (group(&[1, 4], &[3], &[1, 4]), Step::Remove(NodeId(3))),
    ] {
        assert_eq!(next_step(&group, &desired), step, "{group:?}");
    }
    assert_eq!(next_step(&group(&[1], &[], &[1]), &[]), Step::Blocked);
}

#[test]
fn only_a_stable_plan_runs() {
    let change = |vnode| [Change { vnode: VnodeId(vnode), add: list(&[1]), remove: vec![] }];
    let mut stable = Stabilization::default();
    let mut tick = |plan: Option<u64>| stable.tick(plan.map(change).as_ref().map(|plan| &plan[..]), 3);
    let ticks =
        [Some(1), Some(1), Some(2), Some(2), None, Some(2), Some(2), Some(2), Some(2), Some(2), Some(2)];
    let triggered: Vec<bool> = ticks.into_iter().map(&mut tick).collect();
    assert_eq!(triggered, [false, false, false, false, false, false, false, true, false, false, true]);
    assert!(!stable.tick(Some(&[]), 0));
    assert!(stable.tick(Some(&change(1)), 0), "a threshold of 0 counts as 1");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// Members catch up, fail and recover between steps. An interrupted change resumes, because each step
    /// depends only on the group.
    #[test]
    fn membership_change_converges_and_keeps_quorum(
        voters in prop::collection::btree_set(0..8_u128, 1..5),
        learners in prop::collection::btree_set(0..8_u128, 0..3),
        desired in prop::collection::btree_set(0..8_u128, 1..5),
        failing in prop::collection::vec(prop::option::of(0..8_u128), 0..30),
    ) {
        let voters: SortedSet<NodeId> = voters.into_iter().map(NodeId).collect();
        let learners: SortedSet<NodeId> =
            learners.into_iter().map(NodeId).filter(|node| !voters.contains(node)).collect();
        let desired: Vec<NodeId> = desired.into_iter().map(NodeId).collect();
        let mut group = Membership { caught_up: voters.clone(), voters, learners };
        let floor = group.voters.len().min(desired.len());
        let mut failing = failing.into_iter();
        let mut steps = 0;
        loop {
            let no_more_failures = failing.len() == 0;
            // All members catch up except the one that is failing.
            let failed = failing.next().flatten().map(NodeId);
            group.caught_up = group.voters.union(&group.learners).copied().collect();
            let is_healthy = |node: &NodeId| Some(*node) != failed;
            group.caught_up.retain(is_healthy);
            let before = group.voters.intersection(&group.caught_up).count();
            match next_step(&group, &desired) {
                Step::Add(node) => prop_assert!(group.learners.insert(node) && !group.voters.contains(&node)),
                Step::Promote(node) => {
                    prop_assert!(group.caught_up.contains(&node));
                    prop_assert!(group.learners.remove(&node) && group.voters.insert(node));
                }
                Step::Remove(node) => {
                    prop_assert!(!desired.contains(&node));
                    prop_assert!(group.voters.remove(&node) || group.learners.remove(&node));
                    let after = group.voters.intersection(&group.caught_up).count();
                    prop_assert!(after == before || after >= desired.len(), "{:?}", group);
                }
                Step::Wait(node) => prop_assert_eq!(Some(node), failed, "only a failed member is waited for"),
                Step::Blocked => prop_assert!(false, "the desired set is never empty"),
                Step::Done if no_more_failures => break,
                Step::Done => {}
            }
            prop_assert!(group.voters.len() >= floor.min(1));
            steps += 1;
            prop_assert!(steps < 100, "the change converges");
        }
        prop_assert_eq!(group.voters.into_iter().collect::<Vec<_>>(), desired);
        prop_assert!(group.learners.is_empty());
    }
}
