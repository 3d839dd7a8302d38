//! Group creation, restart and replication.

use types::VnodeId;

use super::world::{GROUP, World, node};

#[test]
fn single_member_group_applies_proposals() {
    let mut world = World::new(1);
    assert!(world.has_event(node(1), "loaded"));
    world.create_group(&[node(1)]);
    assert!(
        world.has_event(node(1), "recovered vnode 7 blank true") || world.nodes[&node(1)].events.len() > 1
    );
    world.propose("a");
    world.propose("b");
    assert_eq!(world.applied(node(1)), "a b");
    assert!(!world.node(node(1)).host.needs_ticks(), "a single-member group needs no ticks");
    assert_eq!(world.node(node(1)).host.pending_log_requests(), 0);
}

#[test]
fn restart_recovers_state_with_and_without_a_snapshot() {
    for snapshot_entries in [3, 1_000_000] {
        let mut world = World::with_snapshots_after(1, snapshot_entries);
        world.create_group(&[node(1)]);
        for text in ["a", "b", "c", "d", "e"] {
            world.propose(text);
        }
        let has_snapshot = world.node(node(1)).host.gauges().snapshots > 0;
        assert_eq!(has_snapshot, snapshot_entries == 3);
        world.restart(node(1));
        assert_eq!(world.applied(node(1)), "a b c d e");
        world.propose("f");
        world.restart(node(1));
        assert_eq!(world.applied(node(1)), "a b c d e f");
    }
}

#[test]
fn group_that_never_started_is_blank_after_restart() {
    let mut world = World::new(1);
    world.node(node(1)).auto_start = false;
    world.with_host(node(1), |host| host.create_group(GROUP, &[node(1)]));
    world.run_until_idle();
    world.restart(node(1));
    assert!(
        world.nodes[&node(1)]
            .events
            .iter()
            .any(|event| event.starts_with("recovered") && event.ends_with("true"))
    );
    world.propose("a");
    assert_eq!(world.applied(node(1)), "a");
}

#[test]
fn restarted_member_catches_up() {
    let all = [node(1), node(2), node(3)];
    let mut world = World::new(3);
    world.create_group(&all);
    world.propose("a");
    world.partitioned.insert(node(3));
    world.propose("b");
    world.partitioned.clear();
    world.restart(node(3));
    world.ticks(40);
    world.propose("c");
    world.ticks(5);
    for id in all {
        assert_eq!(world.applied(id), "a b c");
    }
}

#[test]
fn duplicate_or_invalid_group_creation_is_ignored() {
    let mut world = World::new(2);
    world.create_group(&[node(1)]);
    world.propose("a");
    world.with_host(node(1), |host| host.create_group(GROUP, &[node(1), node(2)]));
    world.with_host(node(2), |host| host.create_group(GROUP, &[node(1)]));
    world.with_host(node(1), |host| host.create_group(VnodeId(u64::MAX), &[node(1)]));
    world.with_host(node(1), |host| host.create_group(VnodeId(u64::MAX - 1), &[node(1)]));
    world.run_until_idle();
    assert!(!world.node(node(2)).host.has_replica(GROUP));
    assert_eq!(world.node(node(1)).host.groups().count(), 1);
    assert_eq!(world.applied(node(1)), "a");
}

/// Peers can trigger group creation before the registry has been read. Covers a small registry and one with a
/// snapshot.
#[test]
fn group_creation_is_ignored_until_the_registry_is_loaded() {
    for group_count in [1, 300] {
        let mut world = World::new(1);
        world.node(node(1)).auto_start = false;
        for group in 100..100 + group_count {
            world.with_host(node(1), |host| host.create_group(VnodeId(group), &[node(1)]));
            world.run_until_idle();
        }
        world.restart_without_loading(node(1));
        let mut jobs = 0;
        while !world.has_event(node(1), "loaded") {
            world.with_host(node(1), |host| host.create_group(GROUP, &[node(1)]));
            // Also try a group that already exists.
            world.with_host(node(1), |host| host.create_group(VnodeId(100), &[node(1)]));
            assert!(world.run_job(node(1)), "the registry never finished loading");
            jobs += 1;
        }
        assert!(jobs > 1, "loading takes several disk jobs");
        assert!(!world.has_event(node(1), "failed") && !world.node(node(1)).host.has_replica(GROUP));
        world.run_until_idle();
        world.with_host(node(1), |host| host.create_group(GROUP, &[node(1)]));
        world.run_until_idle();
        for _ in 0..2 {
            let groups = (100..100 + group_count).chain([GROUP.0]);
            let present = groups.filter(|group| world.node(node(1)).host.has_replica(VnodeId(*group)));
            assert_eq!(present.count() as u64, group_count + 1);
            world.restart(node(1));
        }
    }
}

#[test]
fn lagging_member_receives_a_snapshot() {
    let all = [node(1), node(2), node(3)];
    let mut world = World::with_snapshots_after(3, 4);
    world.create_group(&all);
    let leader = world.await_leader();
    let laggard = all.into_iter().find(|id| *id != leader).unwrap();
    world.partitioned.insert(laggard);
    world.ticks(60);
    for number in 0..30 {
        world.propose(&number.to_string());
    }
    world.partitioned.clear();
    world.ticks(80);
    world.propose("last");
    world.ticks(5);
    assert!(world.nodes[&laggard].events.iter().any(|event| event.starts_with("restored")));
    assert_eq!(world.applied(laggard), world.applied(leader));
    world.restart(laggard);
    world.ticks(40);
    assert_eq!(world.applied(laggard), world.applied(leader));
}
