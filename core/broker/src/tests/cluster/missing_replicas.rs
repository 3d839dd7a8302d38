//! Replicas of active segments that were deleted out of band must be distinguished from replicas that never
//! existed.

use storage::store::{State, Status};
use types::{Offset, SegmentId};

use super::repair::node_index;
use super::*;

impl Cluster {
    fn only_segment(&self, node: usize) -> (SegmentId, metadata::vnode::Segment) {
        self.segments(node, "t").remove(0)
    }

    /// Deletes a replica's directory out of band and restarts its node.
    fn remove_replica_and_restart(&mut self, node: usize, segment: SegmentId) {
        self.nodes[node].log.remove(&segment.to_string());
        self.restart(node);
    }
}

/// Three nodes with record `a`. Returns the primary and both followers. With `lagging`, the last follower's
/// disk is stalled, so it never stores the record.
fn with_record(lagging: bool) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    let node = &cluster.nodes[0].node;
    let (topic, _) = node.ctx.meta.topic_by_name(&TopicName::new(b"t").unwrap()).unwrap();
    let primary = node_index(preferred_primary(&node.ctx, types::RangeId { topic, seq: types::RangeSeq(0) }));
    let replica_nodes = [primary, (primary + 2) % 3, (primary + 1) % 3];
    cluster.nodes[replica_nodes[2]].log.stalled = lagging;
    assert_eq!(cluster.call(primary, produce("t", &["a"])), produced(1));
    assert_eq!(cluster.only_segment(primary).1.replicas[0], id(primary));
    (cluster, replica_nodes)
}

#[test]
fn removed_and_empty_replicas_are_no_quorum_for_a_seal() {
    let (mut cluster, [primary, wiped, lagging]) = with_record(true);
    let (segment, segment_meta) = cluster.only_segment(primary);
    assert_eq!(segment_meta.replicas.len(), 3);
    cluster.isolate(primary);
    cluster.remove_replica_and_restart(wiped, segment);
    cluster.disconnect(primary, wiped);
    cluster.nodes[lagging].log.stalled = false;
    cluster.advance(Duration::from_secs(20));
    assert_eq!(cluster.extent(lagging, segment).map(|extent| extent.end), Some(Offset(0)));
    let segment_meta = cluster.only_segment(wiped).1;
    assert!(
        segment_meta.is_active(),
        "the removed replica may have acknowledged the record: {segment_meta:?}"
    );
    cluster.reconnect(primary);
    cluster.wait_until("the segment is sealed at offset 1", |cluster| {
        cluster.only_segment(wiped).1.end() == Some(Offset(1))
    });
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a"]);
    }
    cluster.wait_until("all replicas are complete", |cluster| cluster.is_fully_replicated(0, "t", 3));
}

/// No replica can have acknowledged anything, so an unreachable primary does not matter.
#[test]
fn never_created_replicas_do_not_block_a_seal() {
    let (mut cluster, [primary, other, third]) = with_record(false);
    // Register the next segment while no node can create its replica.
    let split = Request::Wire(wire::Request::SplitRange { topic: name("t"), range: 0 });
    assert!(matches!(cluster.call(primary, split), Reply::Ok(Payload::Split { .. })));
    (0..3).for_each(|node| cluster.nodes[node].log.stalled = true);
    let request_id = cluster.nodes[primary].send(produce("t", &["b"]));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.nodes[primary].reply(request_id), None);
    let active = |cluster: &Cluster, node: usize| {
        cluster.segments(node, "t").into_iter().find(|(_, segment_meta)| segment_meta.is_active())
    };
    let (segment, segment_meta) = active(&cluster, third).expect("the segment is registered");
    cluster.isolate(node_index(segment_meta.replicas[0]));
    let survivor = if node_index(segment_meta.replicas[0]) == other { third } else { other };
    (0..3).for_each(|node| cluster.restart(node));
    cluster.isolate(node_index(segment_meta.replicas[0]));
    (0..3).for_each(|node| cluster.nodes[node].log.stalled = false);
    cluster.wait_until("the other nodes seal the segment", |cluster| {
        active(cluster, survivor).is_none_or(|(id, _)| id != segment)
    });
    assert_eq!(cluster.call(survivor, produce("t", &["c"])), produced(1));
}

/// Once every node reports its replica missing, the range resumes after all offsets that may have been used.
#[test]
fn segment_with_all_replicas_removed_is_sealed_with_data_loss() {
    let (mut cluster, replica_nodes) = with_record(false);
    let (segment, _) = cluster.only_segment(0);
    for node in replica_nodes {
        cluster.nodes[node].log.remove(&segment.to_string());
    }
    for node in replica_nodes {
        cluster.restart(node);
    }
    cluster.wait_until("the segment is sealed", |cluster| {
        cluster
            .segments(0, "t")
            .into_iter()
            .any(|(id, segment_meta)| id == segment && !segment_meta.is_active())
    });
    let (_, segment_meta) = cluster.segments(0, "t").into_iter().find(|(id, _)| *id == segment).unwrap();
    assert!(segment_meta.end() == Some(Offset(0)) && segment_meta.lost() > 0, "{segment_meta:?}");
    assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
    assert_eq!(cluster.read_all(1, "t"), ["b"]);
}

#[test]
fn all_replicas_corrupt_seals_at_the_true_end() {
    let (mut cluster, replica_nodes) = with_record(false);
    for value in ["b", "c", "d"] {
        assert_eq!(cluster.call(replica_nodes[0], produce("t", &[value])), produced(1));
    }
    cluster.advance(Duration::from_secs(2));
    let (segment, _) = cluster.only_segment(0);
    // Each record takes 90 bytes, so this corrupts the first, third and second record respectively.
    for (node, byte) in replica_nodes.into_iter().zip([80, 260, 170]) {
        let log = format!("{segment}/00000000000000000000.log");
        cluster.nodes[node].log.flip(&log, byte);
    }
    for node in replica_nodes {
        cluster.restart(node);
    }
    cluster.wait_until("the segment is sealed", |cluster| {
        cluster
            .segments(0, "t")
            .into_iter()
            .any(|(id, segment_meta)| id == segment && !segment_meta.is_active())
    });
    let (_, segment_meta) = cluster.segments(0, "t").into_iter().find(|(id, _)| *id == segment).unwrap();
    assert!(segment_meta.end() == Some(Offset(4)) && segment_meta.lost() == 0, "{segment_meta:?}");
    assert_eq!(cluster.call(0, produce("t", &["e"])), produced(1));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a", "b", "c", "d", "e"]);
    }
    cluster.wait_until("every replica is repaired", |cluster| {
        cluster.nodes.iter().all(|node| {
            matches!(node.node.ctx.replicas.local(segment),
                Some(Status::Present(extent)) if extent.state == State::Sealed && extent.end == Offset(4))
        })
    });
}

/// Regression: seed 3215 of the `loss` world.
#[test]
fn offsets_are_not_reused_if_a_replica_is_removed_before_its_seal_commits() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(broker.call(produce("t", &["a", "b"])), produced(2));
    // After a restart, the replica is sealed before the metadata.
    broker.restart_and_run_jobs(0);
    while !broker.ready {
        assert_eq!(broker.run_jobs(1), 0);
    }
    broker.raft.stalled = true;
    broker.run_to_idle();
    broker.advance(Duration::from_secs(1));
    let (segment, status) = broker.node.ctx.replicas.store().replicas().next().unwrap();
    assert!(matches!(status, Status::Present(extent) if extent.state == State::Sealed), "{status:?}");
    assert!(broker.node.ctx.meta.segment(segment).unwrap().is_active());
    broker.log.remove(&segment.to_string());
    broker.raft.stalled = false;
    broker.restart();
    broker.advance(Duration::from_secs(10));
    let next_offset =
        broker.node.ctx.meta.state_for(segment.range.topic).range(segment.range).unwrap().sealed_end;
    assert!(next_offset >= Offset(2), "{next_offset}");
}
