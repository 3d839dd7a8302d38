//! Adding, removing and replacing replicas, with crashes between any two durable steps.

use raft::{Change, ReplicaId};
use types::{NodeId, VnodeId};

use super::world::{GROUP, World, node};

fn three_of_four() -> World {
    let mut world = World::new(4);
    world.create_group(&[node(1), node(2), node(3)]);
    world.propose("a");
    world
}

fn follower(world: &mut World) -> NodeId {
    let leader = world.await_leader();
    [node(1), node(2), node(3)].into_iter().find(|id| *id != leader).unwrap()
}

#[test]
fn node_joins_on_first_message_and_is_promoted() {
    let mut world = three_of_four();
    world.add_voter(node(4));
    assert_eq!(world.replica(node(4)), Some(ReplicaId(4)));
    world.propose("b");
    world.ticks(5);
    assert_eq!(world.applied(node(4)), "a b");
    let leader = world.await_leader();
    assert_eq!(world.node(leader).host.group(GROUP).unwrap().members().voters().count(), 4);
}

#[test]
fn removed_replica_deletes_its_state() {
    let mut world = three_of_four();
    let removed = follower(&mut world);
    world.change_members(Change::Remove(removed));
    world.ticks(30);
    assert!(!world.node(removed).host.has_replica(GROUP));
    assert!(world.nodes[&removed].events.iter().any(|event| event.starts_with("left")));
    assert_eq!(world.node(removed).host.stored(GROUP), None);
    // The removal survives a restart and an attempt to create the group again.
    world.restart(removed);
    world.with_host(removed, |host| host.create_group(GROUP, &[removed]));
    world.run_until_idle();
    assert!(!world.node(removed).host.has_replica(GROUP));
}

#[test]
fn node_readded_while_partitioned_gets_a_new_replica_id() {
    let mut world = three_of_four();
    let moved = follower(&mut world);
    let before = world.replica(moved).unwrap();
    world.partitioned.insert(moved);
    world.ticks(40);
    world.change_members(Change::Remove(moved));
    world.propose("b");
    world.change_members(Change::AddLearner(moved));
    world.partitioned.clear();
    world.ticks(60);
    assert_eq!(world.replica(moved), Some(ReplicaId(4)));
    assert!(world.replica(moved) > Some(before));
    world.change_members(Change::Promote(moved));
    world.propose("c");
    world.ticks(5);
    assert_eq!(world.applied(moved), "a b c");
    world.restart(moved);
    world.ticks(40);
    assert_eq!((world.replica(moved), world.applied(moved)), (Some(ReplicaId(4)), "a b c".to_owned()));
}

#[test]
fn replica_removed_while_partitioned_learns_it_by_probing() {
    let mut world = three_of_four();
    world.change_members(Change::AddLearner(node(4)));
    world.ticks(5);
    // A learner never campaigns, so it sends nothing that would prompt a `Forget`.
    world.partitioned.insert(node(4));
    world.change_members(Change::Remove(node(4)));
    world.ticks(300);
    world.partitioned.clear();
    world.ticks(60);
    assert!(world.node(node(4)).host.has_replica(GROUP));
    world.with_host(node(4), |host| host.probe_membership(&[node(1), node(2), node(3), node(4)]));
    world.run_until_idle();
    assert!(!world.node(node(4)).host.has_replica(GROUP));
}

/// Crashes after each possible number of disk jobs during the replacement.
#[test]
fn replica_replacement_survives_a_crash_at_any_step() {
    let mut interrupted = 0;
    for crash_after in 0..12 {
        let mut world = three_of_four();
        let moved = follower(&mut world);
        world.partitioned.insert(moved);
        world.ticks(40);
        world.change_members(Change::Remove(moved));
        world.change_members(Change::AddLearner(moved));
        world.partitioned.clear();
        // A heartbeat for the new replica id starts the replacement.
        let leader = world.await_leader();
        let message = raft::Message {
            from: member(&mut world, leader),
            to: ReplicaId(4),
            term: world.node(leader).host.group(GROUP).unwrap().term(),
            body: raft::Body::Heartbeat { commit: types::RaftIndex(0), round: None },
        };
        world.deliver(leader, moved, GROUP, &crate::RaftEnvelope::Message(message));
        for _ in 0..crash_after {
            world.run_job(moved);
        }
        interrupted += usize::from(world.node(moved).host.pending_log_requests() > 0);
        world.restart(moved);
        world.ticks(60);
        assert_eq!(world.replica(moved), Some(ReplicaId(4)), "crash after {crash_after} jobs");
        world.propose("b");
        world.ticks(5);
        assert_eq!(world.applied(moved), "a b", "crash after {crash_after} jobs");
    }
    assert!(interrupted >= 3, "a replacement takes several writes, but only {interrupted} were interrupted");
}

/// A caught-up learner gets no further appends, so no later reply can report its progress.
#[test]
fn learner_caught_up_by_snapshot_is_promoted_in_an_idle_group() {
    let mut world = World::with_snapshots_after(4, 4);
    world.create_group(&[node(1), node(2), node(3)]);
    world.partitioned.insert(node(4));
    world.change_members(Change::AddLearner(node(4)));
    world.ticks(30);
    // The snapshot covers everything, the entry that adds the learner included.
    let leader = world.await_leader();
    for number in 0..40 {
        world.propose(&number.to_string());
        let view = world.node(leader).host.stored(GROUP).unwrap();
        if number > 30 && view.snapshot.index == view.last.index {
            break;
        }
    }
    // The leader learns that the snapshot is installed before the last chunk is acknowledged.
    world.drops_chunk_replies = true;
    world.partitioned.clear();
    world.ticks(5);
    world.drops_chunk_replies = false;
    world.ticks(30);
    assert!(world.nodes[&node(4)].events.iter().any(|event| event.starts_with("restored")));
    world.change_members(Change::Promote(node(4)));
    let leader = world.await_leader();
    assert_eq!(world.node(leader).host.group(GROUP).unwrap().members().voters().count(), 4);
}

fn member(world: &mut World, id: NodeId) -> raft::Member {
    raft::Member { replica: world.replica(id).unwrap(), node: id }
}

#[test]
fn replica_removal_survives_a_crash_at_any_step() {
    for crash_after in 0..6 {
        let mut world = three_of_four();
        let removed = follower(&mut world);
        let replica = world.replica(removed).unwrap();
        world.change_members(Change::Remove(removed));
        world.deliver(node(1), removed, GROUP, &crate::RaftEnvelope::Forget(replica));
        for _ in 0..crash_after {
            world.run_job(removed);
        }
        world.restart(removed);
        world.ticks(60);
        assert!(!world.node(removed).host.has_replica(GROUP), "crash after {crash_after} jobs");
        assert_eq!(world.node(removed).host.stored(GROUP), None, "crash after {crash_after} jobs");
    }
}

#[test]
fn registry_is_snapshotted_periodically() {
    let mut world = World::new(1);
    for group in 0..600 {
        world.with_host(node(1), |host| host.create_group(VnodeId(group), &[node(1)]));
        world.run_until_idle();
    }
    let snapshots = world.node(node(1)).disk.read_all().into_keys().filter(|name| name.contains("snap"));
    assert_eq!(snapshots.count(), 1, "only the registry has a snapshot");
    world.restart(node(1));
    assert_eq!(world.node(node(1)).host.groups().count(), 600);
    world.ticks(1);
    assert!(world.node(node(1)).host.groups().all(|(_, group)| group.is_ready()));
}
