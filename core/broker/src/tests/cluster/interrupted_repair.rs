//! Repair warns of a replica that fails, but not of a node that restarts or a segment that is deleted.

use metadata::vnode::{Command, SetSegmentReplicas};
use peer::Message;
use peer::message::replica::{self, ReplicaRequest};
use types::SegmentId;

use super::races::make_leader;
use super::repair::{node_index, with_sealed_segment};
use super::*;
use crate::api::repair_log::{Failure, RepairLogEvent};
use crate::runtime::tags::Proposal;

/// A follower has missed a whole segment, which is now sealed. The fence that begins its repair is held.
/// Returns the vnode leader and the follower too.
fn with_held_repair() -> (Cluster, SegmentId, usize, usize) {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.advance(Duration::from_secs(15));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let request = |message: &Message| match message {
        Message::Replica(ReplicaRequest { request, .. }) => Some(request.clone()),
        _ => None,
    };
    // The first follower that is asked to create a replica, other than the leader.
    let slow = std::cell::OnceCell::new();
    cluster.hold(move |_, to, message| {
        request(message).is_some_and(|request| request != replica::Request::Inspect)
            && to != leader
            && *slow.get_or_init(|| to) == to
    });
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    assert!(matches!(cluster.call(leader, split(0)), Reply::Ok(_)));
    let is_fence = |(_, action): &(usize, Action)| {
        matches!(action, Action::SendRequest { message, .. }
            if matches!(request(message), Some(replica::Request::Fence { .. })))
    };
    cluster.wait_until("the repair begins", |cluster| cluster.held.iter().any(is_fence));
    cluster.held.retain(is_fence);
    let [(_, Action::SendRequest { to, .. })] = cluster.held[..] else { panic!("one fence is held") };
    let (segment, entry) = cluster.segments(leader, "t").remove(0);
    assert!(!entry.is_active());
    (cluster, segment, leader, node_index(to))
}

/// The leader's log events about repairs that did not succeed.
fn setbacks(cluster: &Cluster, leader: usize) -> Vec<RepairLogEvent> {
    let setback = |event: &LogEvent| match event {
        LogEvent::Repair(
            event @ (RepairLogEvent::RepairFailed { .. } | RepairLogEvent::RepairInterrupted { .. }),
        ) => Some(event.clone()),
        _ => None,
    };
    cluster.nodes[leader].log_events.iter().filter_map(setback).collect()
}

#[test]
fn restart_of_the_target_is_no_failure() {
    let (mut cluster, segment, leader, slow) = with_held_repair();
    (cluster.hold, cluster.held) = (None, Vec::new());
    cluster.restart(slow);
    cluster.wait_until("the repair is retried", |cluster| cluster.is_fully_replicated(leader, "t", 3));
    let interrupted = RepairLogEvent::RepairInterrupted { segment, node: id(slow), suppressed: 0 };
    assert_eq!(setbacks(&cluster, leader), [interrupted]);
}

#[test]
fn repair_of_a_deleted_segment_ends_without_a_failure_or_a_new_replica() {
    let (mut cluster, segment, leader, slow) = with_held_repair();
    cluster.disable_trash();
    assert_eq!(cluster.call(leader, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    cluster.release();
    cluster.advance(Duration::from_secs(1));
    assert_eq!((setbacks(&cluster, leader), cluster.extent(slow, segment)), (Vec::new(), None));
}

/// Makes `successor` the leader, keeps it from copying, and waits until the job of `leader` has ended.
fn depose(cluster: &mut Cluster, leader: usize, successor: usize) {
    pause_reads(cluster, successor, Duration::from_secs(10));
    make_leader(cluster, FIRST_VNODE, successor);
    if !cluster.held.is_empty() {
        cluster.release();
    }
    cluster.wait_until("the job ends", |cluster| {
        cluster.nodes[leader].node.maintenance.repair().repairing() == 0
    });
}

fn pause_reads(cluster: &mut Cluster, node: usize, pause: Duration) {
    let node = &mut cluster.nodes[node];
    node.node.maintenance.repair_mut().pause_reads(node.now, pause);
}

#[test]
fn former_leader_begins_no_copy() {
    let (mut cluster, segment, leader, slow) = with_held_repair();
    depose(&mut cluster, leader, slow);
    assert!(cluster.extent(slow, segment).is_none_or(|extent| extent.end == types::Offset(0)));
    cluster.wait_until("the replica is repaired", |cluster| cluster.is_fully_replicated(slow, "t", 3));
    assert!(setbacks(&cluster, leader).is_empty());
}

#[test]
fn former_leader_abandons_its_copy_without_a_failure() {
    let (mut cluster, segment, leader, slow) = with_held_repair();
    pause_reads(&mut cluster, slow, Duration::from_secs(1));
    cluster.release();
    cluster.wait_until("the copy begins", |cluster| cluster.extent(slow, segment).is_some());
    depose(&mut cluster, leader, slow);
    assert_eq!(cluster.extent(slow, segment).unwrap().end, types::Offset(0));
    assert!(setbacks(&cluster, leader).is_empty());
}

#[test]
fn failure_is_not_blamed_on_the_absence_that_began_the_repair() {
    let (mut cluster, _, leader, _) = with_held_repair();
    for error in [replica::Error::NoSuchSegment, replica::Error::OutOfSync { end: types::Offset(0) }] {
        let Some((_, Action::SendRequest { to, rpc, .. })) = cluster.held.pop() else { unreachable!() };
        let message = Message::ReplicaReply(replica::Reply::Failed(error));
        cluster.in_flight.push_back((leader, to, PeerEvent::Response { rpc, message }));
        cluster.deliver_all();
    }
    let events = setbacks(&cluster, leader);
    assert!(matches!(events[..], [RepairLogEvent::RepairFailed { error: None, .. }]), "{events:?}");
}

#[test]
fn error_from_the_target_is_a_failure_and_is_named() {
    let (mut cluster, segment, leader, slow) = with_held_repair();
    let Some((_, Action::SendRequest { to, rpc, .. })) = cluster.held.pop() else { unreachable!() };
    let refusal = replica::Reply::Failed(replica::Error::Storage { detail: "bad sector".into() });
    cluster.in_flight.push_back((
        leader,
        to,
        PeerEvent::Response { rpc, message: Message::ReplicaReply(refusal) },
    ));
    cluster.deliver_all();
    let events = setbacks(&cluster, leader);
    let [RepairLogEvent::RepairFailed { segment: failed, node, failure, error, .. }] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!((*failed, *node, *failure), (segment, id(slow), Failure::Target));
    assert!(error.as_ref().is_some_and(|error| error.contains("bad sector")), "{error:?}");
}

/// The simulator's check of INV-31 relies on this to tell damage that a repair could not have seen.
#[test]
fn replica_set_change_stays_in_the_log_while_the_vnode_has_no_quorum() {
    let mut cluster = with_sealed_segment(InMemory, 3, 3);
    cluster.advance(Duration::from_secs(15));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let unapplied = |cluster: &Cluster| cluster.nodes[leader].node.unapplied_replica_sets(FIRST_VNODE);
    let (segment, entry) = cluster.segments(leader, "t").remove(0);
    let replicas = entry.replicas[..2].to_vec();
    let change = SetSegmentReplicas { segment, expected: entry.replicas, replicas };
    let command = Command::SetSegmentReplicas(change.clone());

    cluster.isolate(leader);
    cluster.with_context(leader, |ctx| ctx.propose_as_leader(&command, Proposal::Ignore));
    cluster.advance(Duration::from_secs(20));
    assert_eq!(unapplied(&cluster), [change]);

    cluster.reconnect(leader);
    cluster.wait_until("the entry is applied or overwritten", |cluster| unapplied(cluster).is_empty());
}
