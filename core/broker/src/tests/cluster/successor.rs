//! Segments that are prepared before they are needed.

use types::{Offset, SegmentId};

use super::healing::at;
use super::*;

const ROLL_AT: u64 = 2_000;

impl Cluster {
    fn prepared(&self, node: usize) -> Option<SegmentId> {
        let meta = &self.nodes[node].node.core.meta;
        let (topic, _) = meta.topic_by_name(&TopicName::new(b"t").unwrap())?;
        let root = types::RangeId { topic, seq: types::RangeSeq(0) };
        meta.of(topic).prepared_segment(root).map(|(segment, _)| segment)
    }

    fn active_of(&self, node: usize) -> Option<(SegmentId, Offset)> {
        let active = self.segments(node, "t").into_iter().find(|(_, listed)| listed.is_active());
        active.map(|(segment, listed)| (segment, listed.start))
    }

    fn has_copy(&self, node: usize, segment: SegmentId) -> bool {
        self.nodes[node].node.core.copy(segment).is_some()
    }

    fn unlisted(&self) -> usize {
        self.nodes.iter().map(|node| node.node.unlisted_copies()).sum()
    }

    /// Entries applied to the vnode.
    fn applied(&self, node: usize) -> u64 {
        self.nodes[node].node.core.meta.tables_of(VNODE).applied().0
    }
}

/// Three nodes and a topic whose segment is nearly full: what follows is registered. With its primary, and what is in it.
fn nearly_full() -> (Cluster, usize, Vec<String>) {
    let mut cluster = Cluster::of(3);
    cluster.nodes.iter_mut().for_each(|node| node.node.core.config.segment_bytes = ROLL_AT);
    cluster.nodes.iter_mut().for_each(|node| node.node.core.config.prepares_segments = true);
    assert_eq!(cluster.ask(0, create("t")), Reply::Created);
    let mut values = Vec::new();
    while cluster.prepared(0).is_none() {
        let value = format!("v{}", values.len());
        assert!(values.len() < 50, "nothing was prepared");
        assert_eq!(cluster.ask(0, produce("t", &[&value])), Reply::Stored(1));
        cluster.pass(Duration::from_millis(100));
        values.push(value);
    }
    let (_, listed) = cluster.segments(0, "t").remove(0);
    (cluster, at(listed.replicas[0]), values)
}

/// Fills the segment, without waiting for what comes of it.
fn fill(cluster: &mut Cluster, primary: usize, values: &mut Vec<String>) {
    let value = "x".repeat(usize::try_from(ROLL_AT).unwrap());
    let _ = cluster.nodes[primary].send(produce("t", &[&value]));
    values.push(value);
}

#[test]
fn a_roll_is_one_entry_and_goes_on_in_the_segment_that_was_prepared() {
    let (mut cluster, primary, mut values) = nearly_full();
    let next = cluster.prepared(0).unwrap();
    assert!((0..3).all(|node| !cluster.has_copy(node, next)), "where it begins is not known yet");
    let before = cluster.applied(primary);
    fill(&mut cluster, primary, &mut values);
    assert_eq!(cluster.ask(primary, produce("t", &["after"])), Reply::Stored(1));
    values.push("after".to_owned());
    assert_eq!(cluster.applied(primary) - before, 1, "the seal, and nothing else");
    let end = Offset(values.len() as u64 - 1);
    assert_eq!(cluster.active_of(primary), Some((next, end)));
    cluster.until("all copies are there", |cluster| (0..3).all(|node| cluster.has_copy(node, next)));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), values);
    }
    cluster.until("the one before is whole", |cluster| cluster.is_healed(0, "t", 3));
    assert_eq!(cluster.unlisted(), 0);
}

/// Nobody who ends a segment for another goes over.
#[test]
fn what_a_lost_primary_prepared_is_forgotten() {
    let (mut cluster, primary, values) = nearly_full();
    let next = cluster.prepared(0).unwrap();
    let other = (primary + 1) % 3;
    cluster.cut_off(primary);
    let ended = |cluster: &Cluster| cluster.active_of(other).is_none() && cluster.prepared(other).is_none();
    cluster.until("others have ended it", ended);
    assert_eq!(cluster.ask(other, produce("t", &["after"])), Reply::Stored(1));
    assert!(
        cluster.active_of(other).is_some_and(|(active, _)| active.seq > next.seq),
        "no number comes twice"
    );
    cluster.connect_again(primary);
    let values: Vec<String> = values.into_iter().chain(["after".to_owned()]).collect();
    cluster.until("it knows", |cluster| cluster.active_of(primary) == cluster.active_of(other));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), values);
        assert!(!cluster.has_copy(node, next));
    }
}

/// The primary is gone between its followers' copies of the next segment and the seal.
#[test]
fn copies_of_a_segment_that_never_came_to_be_are_removed() {
    let (mut cluster, primary, mut values) = nearly_full();
    let next = cluster.prepared(0).unwrap();
    let other = (primary + 1) % 3;
    cluster.nodes[primary].log.hold = true;
    fill(&mut cluster, primary, &mut values);
    let made = |cluster: &Cluster| (0..3).filter(|node| cluster.has_copy(*node, next)).count() >= 2;
    cluster.pump();
    assert!(made(&cluster), "the followers have made theirs");
    assert!(cluster.prepared(other).is_some(), "and it is still only prepared");
    cluster.cut_off(primary);
    cluster.until("others have ended it", |cluster| cluster.prepared(other).is_none());
    cluster.nodes[primary].log.hold = false;
    assert_eq!(cluster.ask(other, produce("t", &["after"])), Reply::Stored(1));
    cluster.connect_again(primary);
    let removed = |cluster: &Cluster| (0..3).all(|node| !cluster.has_copy(node, next));
    cluster.until("no copy of it is left", removed);
    values.push("after".to_owned());
    assert_eq!(cluster.read_all(other, "t"), values, "what two had synced stays");
}

#[test]
fn a_range_that_was_split_meanwhile_has_no_next_segment() {
    let (mut cluster, primary, mut values) = nearly_full();
    let next = cluster.prepared(0).unwrap();
    let split = Request::Admin(Admin::SplitRange { topic: name("t"), range: 0 });
    assert!(matches!(cluster.ask(primary, split), Reply::Split { .. }));
    assert_eq!(cluster.ask(primary, produce("t", &["after"])), Reply::Stored(1));
    values.push("after".to_owned());
    assert_eq!(cluster.prepared(primary), None);
    assert!((0..3).all(|node| !cluster.has_copy(node, next)));
    assert_eq!(cluster.read_all(primary, "t"), values);
}

/// A follower of what was prepared that fails meanwhile is not waited for.
#[test]
fn what_was_prepared_on_a_node_that_left_is_not_used() {
    let (mut cluster, primary, mut values) = nearly_full();
    let next = cluster.prepared(0).unwrap();
    cluster.cut_off((primary + 1) % 3);
    cluster.pump();
    fill(&mut cluster, primary, &mut values);
    assert_eq!(cluster.ask(primary, produce("t", &["after"])), Reply::Stored(1));
    values.push("after".to_owned());
    assert!(cluster.active_of(primary).is_some_and(|(active, _)| active != next));
    assert_eq!(cluster.prepared(primary), None);
    assert_eq!(cluster.read_all(primary, "t"), values);
}
