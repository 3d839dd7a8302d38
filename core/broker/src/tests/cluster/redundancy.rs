//! The replication factor, `min.insync.replicas`, and when a replica may go.

use peer::Message;
use types::Acks;
use types::settings::{MIN_INSYNC_REPLICAS, REPLICAS};
use wire::request::{ConfigScope, NodeChange};

use super::explain::{as_explanation, explain_node, explain_range, text};
use super::kafka_produce::{batch_of, numbered, offset, to};
use super::operator::{as_changed, change_node};
use super::repair::{node_index, with_sealed_segment};
use super::*;
use crate::api::kafka::produce::Error;
use crate::tests::policies::{alter, create_with};

/// One pass seals the segments of a draining node, and the next checks them.
const TWO_REPAIR_PASSES: Duration = Duration::from_secs(11);
const REFUSED: Result<u64, Error> = Err(Error::Transient(Reason::NotEnoughReplicas));
const AFTER_APPEND: Result<u64, Error> = Err(Error::Unknown(Reason::NotEnoughReplicas));

/// The nodes with a replica of the topic's newest segment, primary first.
fn holders(cluster: &Cluster, via: usize) -> Vec<usize> {
    cluster.segments(via, "t").pop().unwrap().1.replicas.into_iter().map(node_index).collect()
}

/// A topic with one setting, and one Kafka record.
fn with_setting(nodes: usize, setting: &'static str, value: &'static str) -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::with_nodes(nodes);
    cluster.use_topics(&["t"]);
    assert_eq!(cluster.call(0, create_with("t", 1, setting, value)), Reply::DONE);
    assert_eq!(offset(cluster.call(0, numbered(0, &["a"]))), Ok(0));
    let holders = holders(&cluster, 0);
    (cluster, holders)
}

fn take_down(cluster: &mut Cluster, node: usize) {
    cluster.isolate(node);
    cluster.advance(Duration::from_secs(3));
}

fn obstacle(cluster: &mut Cluster, node: usize) -> String {
    let status = as_changed(cluster.call(0, change_node(node, NodeChange::Drain, true)));
    text(&status.obstacle.unwrap_or_default()).to_owned()
}

#[test]
fn drain_waits_for_a_node_that_is_down_even_with_consent() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    take_down(&mut cluster, 2);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let (segment, _) = cluster.segments(0, "t").remove(0);
    for change in [NodeChange::Drain, NodeChange::Shrink] {
        as_changed(cluster.call(0, change_node(1, change, false)));
        cluster.advance(TWO_REPAIR_PASSES);
        assert!(cluster.is_fully_replicated(0, "t", 2), "{change:?}: {:?}", cluster.segments(0, "t"));
        assert_eq!(cluster.voters(FIRST_VNODE), 3);
        let explanation = as_explanation(cluster.call(0, explain_node(1)));
        let expected = format!("the drain waits for {} (unreachable)", cluster.nodes[2].config.identity.name);
        assert_eq!((text(&explanation.cause), text(&explanation.text)), ("drain_blocked", &*expected));
    }
    cluster.reconnect(2);
    cluster.wait_until("the replica has moved", |cluster| cluster.extent(1, segment).is_none());
    assert!(cluster.is_fully_replicated(0, "t", 2));
}

#[test]
fn drain_below_the_factor_waits_for_a_new_node_and_earlier_consent_does_not_count() {
    let mut cluster = with_sealed_segment(InMemory, 3, 3);
    let (segment, _) = cluster.segments(0, "t").remove(0);
    for change in [NodeChange::Shrink, NodeChange::Undrain, NodeChange::Drain] {
        as_changed(cluster.call(0, change_node(1, change, false)));
    }
    cluster.advance(TWO_REPAIR_PASSES);
    assert!(cluster.is_fully_replicated(0, "t", 3));
    assert_eq!([CLUSTER, FIRST_VNODE].map(|group| cluster.voters(group)), [3, 3]);
    let status = obstacle(&mut cluster, 1);
    assert!(status.contains("topic t needs 3 replicas") && status.contains("--shrink"), "{status}");
    assert_eq!(cluster.call(0, change_node(2, NodeChange::Drain, false)), failed(Reason::TooFewNodes));
    cluster.join();
    cluster.wait_until("the replica has moved", |cluster| cluster.extent(1, segment).is_none());
    assert!(cluster.is_fully_replicated(0, "t", 3));
    assert_eq!(obstacle(&mut cluster, 1), "");
}

#[test]
fn drain_after_a_lowered_default_keeps_the_number_of_replicas() {
    let mut cluster = with_sealed_segment(InMemory, 4, 3);
    let (segment, _) = cluster.segments(0, "t").remove(0);
    let leaving = holders(&cluster, 0).into_iter().find(|node| *node != 0).unwrap();
    assert_eq!(
        cluster.call(0, crate::tests::settings::set(ConfigScope::Cluster, REPLICAS, "1")),
        Reply::DONE
    );
    as_changed(cluster.call(0, change_node(leaving, NodeChange::Drain, false)));
    cluster.wait_until("the replica has moved", |cluster| cluster.extent(leaving, segment).is_none());
    assert!(cluster.is_fully_replicated(0, "t", 3), "{:?}", cluster.segments(0, "t"));
}

#[test]
fn drain_below_min_insync_replicas_is_refused() {
    let (mut cluster, _) = with_setting(3, MIN_INSYNC_REPLICAS, "2");
    as_changed(cluster.call(0, change_node(1, NodeChange::Shrink, false)));
    assert_eq!(cluster.call(0, change_node(2, NodeChange::Shrink, false)), failed(Reason::TooFewNodes));
    assert!(obstacle(&mut cluster, 2).contains("topic t has min.insync.replicas=2"));
    // So is a setting that comes after the drain.
    for request in [alter("t", MIN_INSYNC_REPLICAS, "3"), create_with("u", 1, MIN_INSYNC_REPLICAS, "9")] {
        assert_eq!(cluster.call(0, request), failed(Reason::TooFewNodes));
    }
    cluster.advance(TWO_REPAIR_PASSES);
    assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
}

#[test]
fn min_insync_replicas_is_capped_at_the_nodes_that_the_cluster_has_had() {
    let (mut cluster, _) = with_setting(4, MIN_INSYNC_REPLICAS, "5");
    let default = crate::tests::settings::set(ConfigScope::Cluster, REPLICAS, "5");
    assert_eq!(cluster.call(0, default), Reply::DONE);
    take_down(&mut cluster, 3);
    as_changed(cluster.call(0, change_node(3, NodeChange::ForceRemove, false)));
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.call(0, produce("t", &["b"])), failed(Reason::NotEnoughReplicas));
    cluster.join();
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
    assert_eq!(holders(&cluster, 0).len(), 4);
}

#[test]
fn factor_two_continues_on_another_node_and_a_factor_counts_nodes_that_are_down() {
    let (mut cluster, before) = with_setting(3, REPLICAS, "2");
    let [primary, survivor] = before[..] else { panic!("{before:?}") };
    take_down(&mut cluster, primary);
    assert_eq!(cluster.call(survivor, produce("t", &["b"])), produced(1));
    assert_eq!(holders(&cluster, survivor).len(), 2);
    assert_eq!(cluster.read_all(survivor, "t"), ["a", "b"]);
    assert_eq!(cluster.call(survivor, create_with("u", 1, REPLICAS, "3")), Reply::DONE);
    for request in [create_with("v", 1, REPLICAS, "4"), alter("t", REPLICAS, "4")] {
        assert_eq!(cluster.call(survivor, request), failed(Reason::InvalidReplicationFactor));
    }
}

#[test]
fn min_insync_replicas_is_capped_at_the_factor_and_spares_acks_1() {
    let (mut cluster, nodes) = with_setting(3, MIN_INSYNC_REPLICAS, "9");
    let via = nodes[1];
    take_down(&mut cluster, nodes[2]);
    assert_eq!(offset(cluster.call(via, numbered(1, &["b"]))), REFUSED);
    assert_eq!(cluster.call(via, produce("t", &["b"])), failed(Reason::NotEnoughReplicas));
    assert_eq!(text(&as_explanation(cluster.call(via, explain_range(0))).cause), "not_enough_replicas");
    let mut relaxed = batch_of(None, &["c"]);
    relaxed.acks = Acks::Majority;
    assert_eq!(offset(cluster.call(via, to(0, relaxed))), Ok(1));
    cluster.reconnect(nodes[2]);
    assert_eq!(offset(cluster.call(via, numbered(1, &["b"]))), Ok(2));
}

#[test]
fn min_insync_replicas_of_the_cluster_applies_unless_the_topic_has_its_own() {
    let (mut cluster, nodes) = with_setting(3, REPLICAS, "3");
    let default = crate::tests::settings::set(ConfigScope::Cluster, MIN_INSYNC_REPLICAS, "3");
    assert_eq!(cluster.call(0, default), Reply::DONE);
    take_down(&mut cluster, nodes[2]);
    assert_eq!(cluster.call(nodes[0], produce("t", &["b"])), failed(Reason::NotEnoughReplicas));
    assert_eq!(cluster.call(nodes[0], alter("t", MIN_INSYNC_REPLICAS, "2")), Reply::DONE);
    assert_eq!(cluster.call(nodes[0], produce("t", &["b"])), produced(1));
}

#[test]
fn write_that_needs_every_replica_moves_to_a_spare_node() {
    let (mut cluster, nodes) = with_setting(4, MIN_INSYNC_REPLICAS, "3");
    compaction::configure(&mut cluster, |config| config.follower_lag_max = Duration::from_secs(600));
    take_down(&mut cluster, nodes[2]);
    assert_eq!(offset(cluster.call(nodes[0], numbered(1, &["b"]))), Ok(1));
    assert_eq!(holders(&cluster, nodes[0]).len(), 3);
}

#[test]
fn neither_a_write_nor_its_retry_is_acknowledged_by_a_mere_majority() {
    for is_sealed in [false, true] {
        let (mut cluster, nodes) = with_setting(3, MIN_INSYNC_REPLICAS, "3");
        let [primary, via, slow] = nodes[..] else { panic!("{nodes:?}") };
        cluster.hold(move |_, to, message| to == slow && matches!(message, Message::Replica(_)));
        let write = cluster.nodes[via].send(numbered(1, &["b"]));
        cluster.advance(Duration::from_millis(200));
        assert_eq!(cluster.nodes[via].reply(write), None);
        assert_eq!(cluster.read_all(primary, "t"), ["a"]);
        if is_sealed {
            let (segment, _) = cluster.segments(primary, "t").remove(0);
            let event = crate::runtime::InternalEvent::FailoverNeeded(segment, crate::SealCause::Failure);
            cluster.nodes[primary].node.ctx.emit(event);
            cluster.wait_until("the seal", |cluster| !cluster.segments(primary, "t")[0].1.is_active());
        }
        take_down(&mut cluster, slow);
        cluster.held.clear();
        cluster.hold = None;
        assert_eq!(offset(cluster.await_reply(via, write)), AFTER_APPEND, "sealed: {is_sealed}");
        for _ in 0..2 {
            assert_eq!(offset(cluster.call(via, numbered(1, &["b"]))), AFTER_APPEND, "sealed: {is_sealed}");
        }
        cluster.reconnect(slow);
        let stored = (0..100).find_map(|_| {
            cluster.advance(Duration::from_millis(200));
            offset(cluster.call(via, numbered(1, &["b"]))).ok()
        });
        assert_eq!(stored, Some(1), "sealed: {is_sealed}");
        assert_eq!(cluster.read_all(via, "t"), ["a", "b"]);
    }
}
