//! A producer without idempotence keeps its order when it switches to another broker with batches in flight.
//!
//! Each node has one connection, so the tests' producers differ only in the nodes that they use.

use peer::Message;
use peer::message::primary::BarrierState;

use super::kafka_produce::{batch_of, offset, to};
use super::members::coordinator;
use super::moves::{When, assign, assigned};
use super::races::{carries_entries, make_leader};
use super::*;
use crate::api::kafka::admin;
use crate::api::kafka::produce::Error;
use crate::api::stats::SwitchStats;
use crate::arrival::Arrival;
use crate::tests::topic_kinds::create_fixed;

/// Longer than a barrier takes if nothing is in flight, and much shorter than its timeout.
const A_WHILE: Duration = Duration::from_millis(300);
const CLIENT: ConnectionId = ConnectionId(1);
const SAME_USER: Permissions = Permissions { admin: true, produce: false, consume: false };
const OTHER_USER: Permissions = Permissions { produce: true, ..SAME_USER };

/// A batch without a result.
struct Sent {
    node: usize,
    id: RequestId,
}

fn send_arrived_at(cluster: &mut Cluster, node: usize, earliest: Instant) -> Sent {
    let mut batch = batch_of(None, &["x"]);
    batch.arrival = Some(Arrival { earliest: Some(earliest), ..Arrival::default() });
    Sent { node, id: cluster.nodes[node].send(to(0, batch)) }
}

fn send(cluster: &mut Cluster, node: usize) -> Sent {
    send_arrived_at(cluster, node, cluster.nodes[node].now)
}

fn send_to_partition(cluster: &mut Cluster, node: usize, partition: u32) -> Sent {
    let mut batch = batch_of(None, &["x"]);
    batch.arrival = Some(Arrival::default());
    Sent { node, id: cluster.nodes[node].send(to(partition, batch)) }
}

/// Returns the batches' offsets, which must come without a timeout.
#[track_caller]
fn offsets(cluster: &mut Cluster, batches: &[Sent]) -> Vec<u64> {
    cluster.advance(A_WHILE);
    let result = |sent: &Sent| cluster.nodes[sent.node].reply(sent.id).expect("the batch has its result");
    batches.iter().map(result).map(|reply| offset(reply).unwrap()).collect()
}

#[track_caller]
fn write(cluster: &mut Cluster, node: usize) {
    let sent = send(cluster, node);
    offsets(cluster, &[sent]);
}

#[track_caller]
fn assert_stored_in_order(cluster: &mut Cluster, batches: &[Sent]) {
    let offsets = offsets(cluster, batches);
    assert!(offsets.is_sorted(), "{offsets:?}");
}

fn move_to(cluster: &mut Cluster, leader: usize) {
    assign(cluster, &[leader, (leader + 1) % 3, (leader + 2) % 3], When::Now);
    cluster.advance(A_WHILE);
}

fn barrier_count(cluster: &Cluster) -> usize {
    cluster.rpc_log.iter().filter(|message| matches!(message, Message::SwitchBarrier(_))).count()
}

fn stats(cluster: &Cluster, node: usize) -> SwitchStats {
    cluster.nodes[node].node.gauges().switches
}

/// A producer has written to node 0, and the leader has then moved to node 1.
fn moved() -> Cluster {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    write(&mut cluster, 0);
    move_to(&mut cluster, 1);
    cluster
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, sent: &Sent) {
    let reply = cluster.nodes[sent.node].reply(sent.id).expect("the batch has its result");
    assert_eq!(offset(reply), Err(Error::Transient(Reason::Unavailable)));
}

/// Opens another connection to node 0, which sends one batch and then has input that stays unread.
fn clog(cluster: &mut Cluster, user: Permissions, partition: u32) {
    let id = RequestId { connection: ConnectionId(99), number: 0 };
    let mut batch = batch_of(None, &["other"]);
    batch.arrival = Some(Arrival::default());
    let session = cluster.nodes[0].session(&user_with(user));
    cluster.nodes[0].step(Event::Request { id, session, request: to(partition, batch) });
    assert!(offset(cluster.await_reply(0, id)).is_ok());
    cluster.nodes[0].unread.push(id.connection);
}

#[test]
fn batch_at_the_new_leader_waits_for_those_that_the_old_one_forwards() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    write(&mut cluster, 0);
    // The last two return to connections that the producer has used before.
    for (old, new) in [(0, 1), (1, 2), (2, 1), (1, 0)] {
        move_to(&mut cluster, new);
        cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
        let batches = [old, old, new, new].map(|node| send(&mut cluster, node));
        cluster.advance(A_WHILE);
        cluster.release();
        assert_stored_in_order(&mut cluster, &batches);
    }
}

#[test]
fn batch_waits_for_those_that_lie_unread_at_the_old_leader() {
    for delay in [A_WHILE, Duration::from_secs(3)] {
        let mut cluster = moved();
        let arrived_at = cluster.nodes[0].now;
        cluster.nodes[0].unread.push(CLIENT);
        let switched = send(&mut cluster, 1);
        cluster.advance(delay);
        let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
        cluster.nodes[0].unread.clear();
        assert_stored_in_order(&mut cluster, &[earlier, switched]);
        let stats = stats(&cluster, 1);
        assert_eq!((stats.confirmed, stats.unconfirmed, stats.refused_batches), (1, 0, 0));
        assert!(stats.waited >= delay);
    }
}

#[test]
fn batch_waits_for_those_that_wait_for_metadata_at_the_old_leader() {
    // In the second, they are the first batches of their connection and of the range.
    for mut cluster in [moved(), assigned(3, 1, &[1, 2, 0])] {
        if coordinator(&cluster) == 0 {
            make_leader(&mut cluster, FIRST_VNODE, 1);
        }
        cluster.hold(|from, _, message| from == 0 && matches!(message, Message::ReadIndex { .. }));
        let missing_partition = 7;
        send_to_partition(&mut cluster, 0, missing_partition);
        let batches = [0, 1].map(|node| send(&mut cluster, node));
        cluster.advance(A_WHILE);
        cluster.release();
        assert_stored_in_order(&mut cluster, &batches);
    }
}

#[test]
fn batch_waits_for_first_ones_whose_connection_has_only_checked_their_topic() {
    let by_name = Request::CheckProduce { topic: name("t"), is_kafka: true };
    let by_id = admin::Request::TopicNames { ids: Vec::new(), has_batches: true }.into();
    for check in [by_name, by_id] {
        let mut cluster = assigned(3, 1, &[1, 2, 0]);
        let arrived_at = cluster.nodes[0].now;
        cluster.call(0, check);
        cluster.nodes[0].unread.push(CLIENT);
        let switched = send(&mut cluster, 1);
        cluster.advance(A_WHILE);
        let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
        cluster.nodes[0].unread.clear();
        assert_stored_in_order(&mut cluster, &[earlier, switched]);
    }
}

#[test]
fn batch_waits_for_first_ones_of_which_their_node_knows_nothing_yet() {
    // In the second, the leader has found that no other node gets the range's batches.
    for has_other_producer in [false, true] {
        let mut cluster = assigned(3, 1, &[1, 2, 0]);
        if has_other_producer {
            let id = RequestId { connection: ConnectionId(99), number: 0 };
            let mut batch = batch_of(None, &["other"]);
            batch.arrival = Some(Arrival::default());
            let session = cluster.nodes[1].session(&user_with(SAME_USER));
            cluster.nodes[1].step(Event::Request { id, session, request: to(0, batch) });
            assert!(offset(cluster.await_reply(1, id)).is_ok());
        }
        let arrived_at = cluster.nodes[0].now;
        let switched = send(&mut cluster, 1);
        cluster.advance(Duration::from_millis(1));
        let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
        assert_stored_in_order(&mut cluster, &[earlier, switched]);
    }
}

#[test]
fn batch_waits_for_unread_ones_of_a_connection_that_has_written_only_to_other_ranges() {
    let mut cluster = assigned(3, 2, &[1, 2, 0]);
    let other = send_to_partition(&mut cluster, 0, 1);
    offsets(&mut cluster, &[other]);
    cluster.advance(Duration::from_secs(90));
    let arrived_at = cluster.nodes[0].now;
    cluster.nodes[0].unread.push(CLIENT);
    let switched = send(&mut cluster, 1);
    cluster.advance(A_WHILE);
    let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
    cluster.nodes[0].unread.clear();
    assert_stored_in_order(&mut cluster, &[earlier, switched]);
}

#[test]
fn batch_waits_for_first_ones_whose_connection_looks_up_a_topic_id() {
    let mut cluster = assigned(3, 1, &[1, 2, 0]);
    if coordinator(&cluster) == 0 {
        make_leader(&mut cluster, FIRST_VNODE, 1);
    }
    cluster.hold(|from, _, message| from == 0 && matches!(message, Message::ReadIndex { .. }));
    let arrived_at = cluster.nodes[0].now;
    let ids = vec![types::TopicId(5)];
    let lookup = cluster.nodes[0].send(admin::Request::TopicNames { ids, has_batches: true });
    let switched = send(&mut cluster, 1);
    cluster.advance(A_WHILE);
    assert_eq!(cluster.nodes[0].reply(lookup), None);
    let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
    cluster.release();
    assert_stored_in_order(&mut cluster, &[earlier, switched]);
}

#[test]
fn batch_waits_for_seconds_while_the_old_leader_owes_a_result() {
    let mut cluster = moved();
    cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
    let batches = [0, 1].map(|node| send(&mut cluster, node));
    cluster.advance(Duration::from_secs(3));
    cluster.release();
    assert_stored_in_order(&mut cluster, &batches);
}

#[test]
fn batch_that_cannot_wait_any_longer_is_refused_with_those_behind_it() {
    let mut cluster = moved();
    let arrived_at = cluster.nodes[0].now;
    cluster.nodes[0].unread.push(CLIENT);
    let switched = send(&mut cluster, 1);
    cluster.advance(Duration::from_secs(7));
    assert_refused(&mut cluster, &switched);
    let pipelined = send(&mut cluster, 1);
    assert_refused(&mut cluster, &pipelined);
    let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
    cluster.nodes[0].unread.clear();
    cluster.advance(A_WHILE);
    let retry = send(&mut cluster, 1);
    assert_stored_in_order(&mut cluster, &[earlier, retry]);
    assert_eq!(stats(&cluster, 1).refused_batches, 2);
}

#[test]
fn connection_that_is_never_read_holds_up_its_range_only_once() {
    let mut cluster = assigned(3, 2, &[0, 1, 2]);
    clog(&mut cluster, SAME_USER, 0);
    move_to(&mut cluster, 1);
    let switched = send(&mut cluster, 1);
    cluster.advance(Duration::from_secs(32));
    assert_refused(&mut cluster, &switched);
    write(&mut cluster, 1);
    write(&mut cluster, 2);
    assert_eq!([1, 2].map(|node| stats(&cluster, node).unconfirmed), [1, 1]);
}

#[test]
fn batch_is_refused_while_a_connection_of_another_range_is_unread() {
    let mut cluster = assigned(3, 2, &[0, 1, 2]);
    write(&mut cluster, 0);
    clog(&mut cluster, SAME_USER, 1);
    move_to(&mut cluster, 1);
    let switched = send(&mut cluster, 1);
    cluster.advance(Duration::from_secs(7));
    assert_refused(&mut cluster, &switched);
    cluster.nodes[0].unread.clear();
    cluster.advance(A_WHILE);
    write(&mut cluster, 1);
    assert_eq!(stats(&cluster, 1).unconfirmed, 0);
}

#[test]
fn batches_beyond_the_limit_of_barriers_wait_too() {
    let mut cluster = moved();
    let arrived_at = cluster.nodes[0].now;
    cluster.nodes[0].unread.push(CLIENT);
    let session = cluster.nodes[1].session(&user_with(SAME_USER));
    for connection in 100..4196 {
        let id = RequestId { connection: ConnectionId(connection), number: u64::MAX - connection };
        let mut batch = batch_of(None, &["other"]);
        batch.arrival = Some(Arrival::default());
        cluster.nodes[1].step(Event::Request { id, session: session.clone(), request: to(0, batch) });
    }
    let switched = send(&mut cluster, 1);
    cluster.advance(A_WHILE);
    let earlier = send_arrived_at(&mut cluster, 0, arrived_at);
    cluster.nodes[0].unread.clear();
    assert_stored_in_order(&mut cluster, &[earlier, switched]);
    assert_eq!(stats(&cluster, 1).unconfirmed, 0);
}

#[test]
fn slow_connection_of_another_user_holds_up_no_batch() {
    let mut cluster = moved();
    clog(&mut cluster, OTHER_USER, 0);
    write(&mut cluster, 1);
    assert_eq!(stats(&cluster, 1).unconfirmed, 0);
}

#[test]
fn producer_that_stays_at_the_old_leader_does_not_hold_up_one_that_has_left() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    write(&mut cluster, 0);
    move_to(&mut cluster, 1);
    let switched = send(&mut cluster, 1);
    for _ in 0..10 {
        send(&mut cluster, 0);
        cluster.advance(Duration::from_millis(20));
    }
    assert!(cluster.nodes[1].reply(switched.id).is_some());
}

#[test]
fn barriers_that_cross_put_the_leader_last() {
    for leader in 0..3 {
        let mut cluster = assigned(3, 1, &[0, 1, 2]);
        move_to(&mut cluster, leader);
        let batches = [(leader + 1) % 3, leader].map(|node| send(&mut cluster, node));
        assert_stored_in_order(&mut cluster, &batches);
    }
}

#[test]
fn batch_waits_for_those_behind_a_barrier_of_a_leader_that_has_missed_the_move() {
    // The new leader has answered the old one's barrier, or the two cross.
    for late_peer in [2, 1] {
        let mut cluster = assigned(3, 1, &[0, 1, 2]);
        if coordinator(&cluster) == 0 {
            make_leader(&mut cluster, FIRST_VNODE, 1);
        }
        cluster.hold(move |from, to, message| match message {
            Message::SwitchBarrier(_) => (from, to) == (0, late_peer),
            _ => to == 0 && carries_entries(message),
        });
        let earlier = send(&mut cluster, 0);
        move_to(&mut cluster, 1);
        let switched = send(&mut cluster, 1);
        cluster.advance(A_WHILE);
        cluster.release();
        assert_stored_in_order(&mut cluster, &[earlier, switched]);
    }
}

/// Each connection has no memory left behind a held batch, so it reads on only once that has its result.
#[test]
fn producer_that_swaps_the_nodes_of_two_ranges_without_memory_is_refused_once() {
    let mut cluster = assigned(3, 2, &[0, 1, 2]);
    for (node, partition) in [(0, 0), (1, 1)] {
        let sent = send_to_partition(&mut cluster, node, partition);
        assert!(offset(cluster.await_reply(node, sent.id)).is_ok());
    }
    for node in [0, 1] {
        cluster.nodes[node].unread.push(CLIENT);
    }
    let at_leader = send_to_partition(&mut cluster, 0, 1);
    let at_follower = send_to_partition(&mut cluster, 1, 0);
    cluster.advance(Duration::from_secs(7));
    for sent in [at_leader, at_follower] {
        assert_refused(&mut cluster, &sent);
        cluster.nodes[sent.node].unread.clear();
    }
    cluster.advance(A_WHILE);
    let retries = [send_to_partition(&mut cluster, 0, 1), send_to_partition(&mut cluster, 1, 0)];
    offsets(&mut cluster, &retries);
    assert_eq!([0, 1].map(|node| stats(&cluster, node).unconfirmed), [0, 0]);
}

#[test]
fn producer_that_starts_by_filling_two_connections_does_not_wait_for_itself() {
    let mut cluster = assigned(3, 2, &[0, 1, 2]);
    for node in [0, 1] {
        cluster.call(node, Request::CheckProduce { topic: name("t"), is_kafka: true });
        cluster.nodes[node].unread.push(CLIENT);
    }
    let at_leader = send_to_partition(&mut cluster, 0, 0);
    let at_follower = send_to_partition(&mut cluster, 1, 1);
    cluster.advance(Duration::from_secs(1));
    offsets(&mut cluster, &[at_follower]);
    cluster.nodes[1].unread.clear();
    offsets(&mut cluster, &[at_leader]);
    assert_eq!([0, 1].map(|node| stats(&cluster, node).unconfirmed), [0, 1]);
}

#[test]
fn producer_that_returns_before_its_switch_is_over_keeps_its_order() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    write(&mut cluster, 0);
    move_to(&mut cluster, 1);
    let away = send(&mut cluster, 1);
    assign(&mut cluster, &[0, 1, 2], When::Now);
    cluster.advance(Duration::from_millis(20));
    let back = send(&mut cluster, 0);
    assert_stored_in_order(&mut cluster, &[away, back]);
}

#[test]
fn steady_producers_need_no_barriers() {
    for nodes in [&[0][..], &[0, 1, 2]] {
        let mut cluster = assigned(3, 1, &[0, 1, 2]);
        let mut write_in_turn = |rounds: usize| {
            for node in nodes.repeat(rounds) {
                write(&mut cluster, node);
            }
            barrier_count(&cluster)
        };
        let at_first = write_in_turn(3);
        assert!(at_first > 0);
        assert_eq!(write_in_turn(3), at_first, "{nodes:?}");
    }
}

#[test]
fn old_leader_that_dies_holds_up_no_batch() {
    let mut cluster = assigned(3, 1, &[0, 1, 2]);
    let new = cluster.leader(FIRST_VNODE).unwrap();
    let old = (new + 1) % 3;
    move_to(&mut cluster, new);
    write(&mut cluster, old);
    cluster.hold(|_, _, message| matches!(message, Message::SwitchBarrierReply(BarrierState::Clear)));
    let switched = send(&mut cluster, new);
    cluster.advance(A_WHILE);
    assert_eq!(cluster.nodes[new].reply(switched.id), None);
    cluster.isolate(old);
    offsets(&mut cluster, &[switched]);
    assert_eq!(stats(&cluster, new).unconfirmed, 1);
}

#[test]
fn cluster_that_may_have_nodes_of_release_0_5_sends_no_barrier() {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 3, pin_to_release_0_5);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_fixed(1)), Reply::DONE);
    write(&mut cluster, 0);
    assert_eq!(barrier_count(&cluster), 0);
}
