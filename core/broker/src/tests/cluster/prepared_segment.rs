//! Segments that are prepared before they are needed.

use types::{Offset, SegmentId};

use super::repair::node_index;
use super::*;

const ROLL_AT: u64 = 2_000;

impl Cluster {
    fn prepared(&self, node: usize) -> Option<SegmentId> {
        let meta = &self.nodes[node].node.ctx.meta;
        let (topic, _) = meta.topic_by_name(&TopicName::new(b"t").unwrap())?;
        let root = types::RangeId { topic, seq: types::RangeSeq(0) };
        meta.state_for(topic).prepared_segment(root).map(|(segment, _)| segment)
    }

    fn active_of(&self, node: usize) -> Option<(SegmentId, Offset)> {
        let active = self.segments(node, "t").into_iter().find(|(_, segment_meta)| segment_meta.is_active());
        active.map(|(segment, segment_meta)| (segment, segment_meta.start))
    }

    fn has_replica(&self, node: usize, segment: SegmentId) -> bool {
        self.nodes[node].node.ctx.replicas.local(segment).is_some()
    }

    fn orphan_count(&self) -> usize {
        self.nodes.iter().map(|node| node.node.count_orphan_replicas()).sum()
    }

    /// Entries applied to the vnode.
    fn applied(&self, node: usize) -> u64 {
        self.nodes[node].node.ctx.meta.vnode_state(FIRST_VNODE).applied().0
    }
}

/// Three nodes and a nearly full segment whose successor is prepared. Also returns the primary and the stored
/// values.
fn nearly_full(backend: Backend) -> (Cluster, usize, Vec<String>) {
    let mut cluster = Cluster::with_nodes_on(backend, 3);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.segment_bytes = ROLL_AT);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.prepare_segments = true);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let mut values = Vec::new();
    while cluster.prepared(0).is_none() {
        let value = format!("v{}", values.len());
        assert!(values.len() < 50, "nothing was prepared");
        assert_eq!(cluster.call(0, produce("t", &[&value])), produced(1));
        cluster.advance(Duration::from_millis(100));
        values.push(value);
    }
    let (_, segment_meta) = cluster.segments(0, "t").remove(0);
    (cluster, node_index(segment_meta.replicas[0]), values)
}

/// Sends a produce that fills the segment, without waiting for the reply.
fn fill(cluster: &mut Cluster, primary: usize, values: &mut Vec<String>) {
    let value = "x".repeat(usize::try_from(ROLL_AT).unwrap());
    let _ = cluster.nodes[primary].send(produce("t", &[&value]));
    values.push(value);
}

#[test]
fn roll_into_the_prepared_segment_takes_one_raft_entry() {
    let (mut cluster, primary, mut values) = nearly_full(OnDisk);
    let next = cluster.prepared(0).unwrap();
    assert!((0..3).all(|node| !cluster.has_replica(node, next)), "its base offset is not known yet");
    let before = cluster.applied(primary);
    fill(&mut cluster, primary, &mut values);
    assert_eq!(cluster.call(primary, produce("t", &["after"])), produced(1));
    values.push("after".to_owned());
    assert_eq!(cluster.applied(primary) - before, 1, "the seal, and nothing else");
    let end = Offset(values.len() as u64 - 1);
    assert_eq!(cluster.active_of(primary), Some((next, end)));
    cluster.wait_until("all replicas exist", |cluster| (0..3).all(|node| cluster.has_replica(node, next)));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), values);
    }
    cluster.wait_until("the previous segment is fully replicated", |cluster| {
        cluster.is_fully_replicated(0, "t", 3)
    });
    assert_eq!(cluster.orphan_count(), 0);
}

/// A failover seal does not activate the prepared segment.
#[test]
fn lost_primarys_prepared_segment_is_discarded() {
    let (mut cluster, primary, values) = nearly_full(InMemory);
    let next = cluster.prepared(0).unwrap();
    let other = (primary + 1) % 3;
    cluster.isolate(primary);
    let sealed = |cluster: &Cluster| cluster.active_of(other).is_none() && cluster.prepared(other).is_none();
    cluster.wait_until("the other nodes seal the segment", sealed);
    assert_eq!(cluster.call(other, produce("t", &["after"])), produced(1));
    assert!(
        cluster.active_of(other).is_some_and(|(active, _)| active.seq > next.seq),
        "segment numbers are never reused"
    );
    cluster.reconnect(primary);
    let values: Vec<String> = values.into_iter().chain(["after".to_owned()]).collect();
    cluster.wait_until("the old primary catches up", |cluster| {
        cluster.active_of(primary) == cluster.active_of(other)
    });
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), values);
        assert!(!cluster.has_replica(node, next));
    }
}

/// The primary fails after its followers create the next segment's replicas, but before the seal.
#[test]
fn replicas_of_a_discarded_prepared_segment_are_removed() {
    let (mut cluster, primary, mut values) = nearly_full(OnDisk);
    let next = cluster.prepared(0).unwrap();
    let other = (primary + 1) % 3;
    cluster.nodes[primary].log.stalled = true;
    fill(&mut cluster, primary, &mut values);
    let created = |cluster: &Cluster| (0..3).filter(|node| cluster.has_replica(*node, next)).count() >= 2;
    cluster.deliver_all();
    assert!(created(&cluster), "the followers created their replicas");
    assert!(cluster.prepared(other).is_some(), "the segment is still only prepared");
    cluster.isolate(primary);
    cluster.wait_until("the other nodes seal the segment", |cluster| cluster.prepared(other).is_none());
    cluster.nodes[primary].log.stalled = false;
    assert_eq!(cluster.call(other, produce("t", &["after"])), produced(1));
    cluster.reconnect(primary);
    let removed = |cluster: &Cluster| (0..3).all(|node| !cluster.has_replica(node, next));
    cluster.wait_until("its replicas are removed", removed);
    values.push("after".to_owned());
    assert_eq!(cluster.read_all(other, "t"), values, "records synced on a quorum survive");
}

#[test]
fn split_discards_the_prepared_segment() {
    let (mut cluster, primary, mut values) = nearly_full(InMemory);
    let next = cluster.prepared(0).unwrap();
    let split = Request::Wire(wire::Request::SplitRange { topic: name("t"), range: 0 });
    assert!(matches!(cluster.call(primary, split), Reply::Ok(Payload::Split { .. })));
    assert_eq!(cluster.call(primary, produce("t", &["after"])), produced(1));
    values.push("after".to_owned());
    assert_eq!(cluster.prepared(primary), None);
    assert!((0..3).all(|node| !cluster.has_replica(node, next)));
    assert_eq!(cluster.read_all(primary, "t"), values);
}

/// A roll must not wait for a follower that failed after the segment was prepared.
#[test]
fn prepared_segment_with_an_unreachable_follower_is_discarded() {
    let (mut cluster, primary, mut values) = nearly_full(OnDisk);
    let next = cluster.prepared(0).unwrap();
    cluster.isolate((primary + 1) % 3);
    cluster.deliver_all();
    fill(&mut cluster, primary, &mut values);
    assert_eq!(cluster.call(primary, produce("t", &["after"])), produced(1));
    values.push("after".to_owned());
    assert!(cluster.active_of(primary).is_some_and(|(active, _)| active != next));
    assert_eq!(cluster.prepared(primary), None);
    assert_eq!(cluster.read_all(primary, "t"), values);
}
