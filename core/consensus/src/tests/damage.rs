//! Corrupt files, full volumes and failing disks.

use raft::{Change, ReplicaId};
use types::{NodeId, VnodeId};

use super::world::{GROUP, World, node};

/// A three-member group with snapshots. Also returns one of the followers.
fn three_with_snapshots() -> (World, NodeId) {
    let mut world = World::with_snapshots_after(4, 4);
    world.create_group(&[node(1), node(2), node(3)]);
    for text in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        world.propose(text);
    }
    world.ticks(5);
    let leader = world.await_leader();
    let follower = [node(1), node(2), node(3)].into_iter().find(|id| *id != leader).unwrap();
    (world, follower)
}

fn damage_snapshot(world: &mut World, id: NodeId) {
    let disk = &mut world.node(id).disk;
    let name = disk.read_all().into_keys().rfind(|name| name.contains("snap")).unwrap();
    let bytes = disk.content_mut(&name);
    let last = bytes.len() - 1;
    bytes[last] ^= 3;
}

#[test]
fn corrupt_replica_is_lost_and_can_be_replaced_on_the_same_node() {
    let (mut world, victim) = three_with_snapshots();
    let replica = world.replica(victim).unwrap();
    damage_snapshot(&mut world, victim);
    world.restart(victim);
    assert_eq!(world.event_count(victim, &format!("lost {GROUP} {}", replica.0)), 1);
    world.ticks(40);
    assert!(world.node(victim).host.group(GROUP).is_none(), "a lost replica does not run");
    assert!(world.node(victim).host.has_lost_replica(GROUP));
    // The leader keeps sending to the replica, which replies that it is lost.
    let leader = world.await_leader();
    assert!(world.event_count(leader, &format!("member lost {GROUP} {}", victim.0)) > 0);
    world.change_members(Change::Remove(victim));
    world.add_voter(victim);
    world.propose("i");
    world.ticks(5);
    assert_eq!(world.replica(victim), Some(ReplicaId(4)));
    assert!(!world.node(victim).host.has_lost_replica(GROUP));
    assert_eq!(world.applied(victim), "a b c d e f g h i");
    world.restart(victim);
    world.ticks(40);
    assert_eq!(world.applied(victim), "a b c d e f g h i");
}

#[test]
fn replica_restored_from_old_files_is_lost_and_can_be_replaced() {
    let (mut world, victim) = three_with_snapshots();
    let older = world.nodes[&victim].disk.clone();
    world.propose("i");
    world.ticks(5);
    world.restart_from(victim, older);
    world.ticks(40);
    let replica = world.replica(victim).unwrap();
    assert_eq!(world.event_count(victim, &format!("lost {GROUP} {}", replica.0)), 1);
    let leader = world.await_leader();
    assert!(world.event_count(leader, &format!("member lost {GROUP} {}", victim.0)) > 0);
    world.change_members(Change::Remove(victim));
    world.add_voter(victim);
    world.propose("j");
    world.ticks(5);
    assert_eq!(
        (world.replica(victim), world.applied(victim)),
        (Some(ReplicaId(4)), "a b c d e f g h i j".to_owned())
    );
}

#[test]
fn removed_lost_replica_is_deleted_after_a_membership_probe() {
    let (mut world, victim) = three_with_snapshots();
    damage_snapshot(&mut world, victim);
    world.restart(victim);
    world.change_members(Change::Remove(victim));
    let leader = world.await_leader();
    world.restart(leader);
    world.await_leader();
    world.with_host(victim, |host| host.probe_membership(&[node(1), node(2), node(3)]));
    world.run_until_idle();
    assert!(!world.node(victim).host.has_replica(GROUP));
}

/// One of a node's two groups finds its snapshot corrupt while running.
#[test]
fn corruption_in_one_group_does_not_affect_others() {
    let (mut world, _) = three_with_snapshots();
    let leader = world.await_leader();
    let other = VnodeId(9);
    world.with_host(leader, |host| host.create_group(other, &[leader]));
    world.run_until_idle();
    damage_snapshot(&mut world, leader);
    // Adding a learner makes the leader read its snapshot.
    world.with_host(leader, |host| {
        host.reconfigure(GROUP, raft::ProposalId(1000), Change::AddLearner(node(4)))
    });
    world.run_until_idle();
    world.ticks(30);
    assert!(world.nodes[&leader].events.iter().any(|event| event.starts_with("lost")));
    assert!(!world.has_event(leader, "failed"));
    assert!(world.node(leader).host.group(other).unwrap().is_ready());
    let next = world.await_leader();
    assert_ne!(next, leader);
    world.propose("after");
}

#[test]
fn snapshot_install_is_retried_after_disk_full() {
    let (mut world, laggard) = three_with_snapshots();
    world.partitioned.insert(laggard);
    world.ticks(60);
    for number in 0..20 {
        world.propose(&number.to_string());
    }
    world.node(laggard).disk.fail_creates_matching = Some("snap");
    world.partitioned.clear();
    world.ticks(60);
    assert!(!world.has_event(laggard, "failed"), "a failed snapshot file does not fail the log");
    world.node(laggard).disk.fail_creates_matching = None;
    world.ticks(80);
    world.propose("last");
    world.ticks(5);
    let leader = world.await_leader();
    assert_eq!(world.applied(laggard), world.applied(leader));
}

#[test]
fn log_failure_stops_all_replicas_and_is_reported_once() {
    let mut world = World::new(1);
    world.create_group(&[node(1)]);
    for group in 10..20 {
        world.with_host(node(1), |host| host.create_group(VnodeId(group), &[node(1)]));
    }
    world.run_until_idle();
    world.node(node(1)).disk.fail_writes = Some(storage::disk::ErrorKind::Io);
    let proposal = world.propose_at(node(1), "a");
    world.run_until_idle();
    assert_eq!(world.event_count(node(1), "failed"), 1);
    assert!(world.has_event(node(1), &format!("unknown {proposal}")));
    let host = &world.nodes[&node(1)].host;
    assert!(host.groups().all(|(_, group)| group.role() == raft::Role::Stopped));
    let late = world.propose_at(node(1), "b");
    assert!(world.has_event(node(1), &format!("refused {late}")));
}
