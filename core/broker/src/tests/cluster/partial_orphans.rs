//! Orphan collection on a node that holds only some topics of a vnode.

use types::{Offset, SegmentId, SegmentSeq};

use super::*;
use crate::OrphanPolicy;
use crate::replica::EPOCH_FIRST;

/// Returns a non-member that is in no replica set of `t`, and its new replica of segment `seq` of `t`.
fn unlisted_replica(seq: u64) -> (Cluster, usize, SegmentId) {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let segment = SegmentId { range: cluster.nodes[0].root_range(), seq: SegmentSeq(seq) };
    let at = cluster.join();
    cluster.wait_until("the node serves without the topic", |cluster| {
        cluster.nodes[at].ready && !cluster.has_topic(at, "t")
    });
    let node = &mut cluster.nodes[at];
    let base = Offset::ZERO;
    let epoch = EPOCH_FIRST;
    let create =
        storage::store::Request::Create { segment, base, epoch, expect_full: false, rebuilding: false };
    // This tag ignores the reply.
    node.node.ctx.submit_to_store(MaintenanceIo::Quarantine(segment), create);
    node.step(Event::Timer);
    let sweep = &mut node.config.orphan_sweep;
    (sweep.interval, sweep.min_age, sweep.passes_min) = (Duration::from_secs(1), Duration::ZERO, 1);
    assert!(has_replica(&cluster, at, segment));
    (cluster, at, segment)
}

fn has_replica(cluster: &Cluster, node: usize, segment: SegmentId) -> bool {
    cluster.nodes[node].node.ctx.replicas.local(segment).is_some()
}

#[test]
fn replica_is_kept_while_its_topic_cannot_be_loaded() {
    let (mut cluster, node, segment) = unlisted_replica(0);
    cluster
        .hold(|_, _, message| matches!(message, peer::Message::Follow(follow) if !follow.missing.is_empty()));
    cluster.restart(node);
    cluster.advance(Duration::from_secs(10));
    assert!(cluster.nodes[node].ready && !cluster.has_topic(node, "t"));
    assert!(has_replica(&cluster, node, segment));
    cluster.release();
    cluster.wait_until("the topic is loaded", |cluster| cluster.has_topic(node, "t"));
    cluster.advance(Duration::from_secs(3));
    assert!(has_replica(&cluster, node, segment));
}

#[test]
fn replica_of_a_topic_that_was_deleted_unseen_is_removed() {
    let (mut cluster, node, segment) = unlisted_replica(0);
    cluster.nodes[node].config.orphans = OrphanPolicy::Known;
    assert_eq!(cluster.call(0, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
    assert!(has_replica(&cluster, node, segment));
    cluster.restart(node);
    cluster.wait_until("the replica is removed", |cluster| !has_replica(cluster, node, segment));
}

#[test]
fn replica_that_is_newer_than_its_unloaded_topic_stops_the_node() {
    let (mut cluster, node, segment) = unlisted_replica(5);
    cluster.restart(node);
    cluster.wait_until("the node stops", |cluster| {
        matches!(cluster.nodes[node].stop, Some(StopReason::StaleMetadata { replicas: 1, .. }))
    });
    assert!(has_replica(&cluster, node, segment));
}
