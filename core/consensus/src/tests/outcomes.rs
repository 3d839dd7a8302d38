//! Every proposal and read gets exactly one outcome, whatever happens to the replica.

use raft::Change;

use super::world::{GROUP, World, node};
use crate::RaftEnvelope;

#[test]
fn removed_leader_fails_its_pending_requests() {
    let mut world = World::new(3);
    world.create_group(&[node(1), node(2), node(3)]);
    let old = world.await_leader();
    let replica = world.replica(old).unwrap();
    world.partitioned.insert(old);
    let proposal = world.propose_at(old, "never");
    let read = world.read_at(old);
    // The replica still believes that it is the leader when the `Forget` arrives.
    world.deliver(node(1), old, GROUP, &RaftEnvelope::Forget(replica));
    world.run_until_idle();
    assert_eq!(world.event_count(old, &format!("unknown {proposal}")), 1);
    assert_eq!(world.event_count(old, &format!("read refused {read}")), 1);
    let late = world.propose_at(old, "later");
    assert!(world.has_event(old, &format!("refused {late}")));
}

#[test]
fn replaced_replica_fails_its_pending_proposals() {
    let mut world = World::new(4);
    world.create_group(&[node(1), node(2), node(3)]);
    let old = world.await_leader();
    world.partitioned.insert(old);
    let proposal = world.propose_at(old, "never");
    world.ticks(1);
    world.change_members(Change::Remove(old));
    world.change_members(Change::AddLearner(old));
    world.partitioned.clear();
    world.ticks(40);
    assert_eq!(world.event_count(old, &format!("unknown {proposal}")), 1);
    assert_eq!(world.replica(old).unwrap().0, 4);
}

#[test]
fn unrequested_snapshot_is_not_saved() {
    let mut world = World::with_snapshots_after(1, 2);
    world.create_group(&[node(1)]);
    world.propose("a");
    let members = world.node(node(1)).host.group(GROUP).unwrap().members().clone();
    let mark = raft::SnapshotMark { index: types::RaftIndex(900), term: types::Term(1) };
    let request = raft::SnapshotRequest { mark, members };
    world.with_host(node(1), |host| host.save_snapshot(GROUP, &request, b"stale state"));
    world.with_host(node(1), |host| host.skip_snapshot(GROUP, &request));
    world.run_until_idle();
    world.propose("b");
    world.restart(node(1));
    assert_eq!(world.applied(node(1)), "a b");
}
