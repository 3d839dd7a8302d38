//! Copies of active segments that a hand removed: they are told from those that never were.

use storage::store::{State, Status};
use types::{Offset, SegmentId};

use super::healing::at;
use super::*;

impl Cluster {
    fn only_segment(&self, node: usize) -> (SegmentId, metadata::vnode::Segment) {
        self.segments(node, "t").remove(0)
    }

    /// A hand removes the copy of a segment, and its node is started again.
    fn remove_by_hand(&mut self, node: usize, segment: SegmentId) {
        self.nodes[node].log.remove(&segment.to_string());
        self.restart(node);
    }
}

/// Three nodes, and a segment with the record `a`: its primary, and the others. With `behind`, the last of these never had
/// any record, because its disk does nothing until it is told to.
fn with_record(behind: bool) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.ask(0, create("t")), Reply::Created);
    cluster.until("everybody knows", |cluster| (0..3).all(|node| cluster.knows(node, "t")));
    let node = &cluster.nodes[0].node;
    let (topic, _) = node.core.meta.topic_by_name(&TopicName::new(b"t").unwrap()).unwrap();
    let primary = at(node.candidate(types::RangeId { topic, seq: types::RangeSeq(0) }));
    let holders = [primary, (primary + 2) % 3, (primary + 1) % 3];
    cluster.nodes[holders[2]].log.hold = behind;
    assert_eq!(cluster.ask(primary, produce("t", &["a"])), Reply::Stored(1));
    assert_eq!(cluster.only_segment(primary).1.replicas[0], id(primary));
    (cluster, holders)
}

#[test]
fn a_removed_copy_beside_one_that_never_had_a_record_does_not_end_the_segment() {
    let (mut cluster, [primary, gone, behind]) = with_record(true);
    let (segment, listed) = cluster.only_segment(primary);
    assert_eq!(listed.replicas.len(), 3);
    cluster.cut_off(primary);
    cluster.remove_by_hand(gone, segment);
    cluster.cut(primary, gone);
    cluster.nodes[behind].log.hold = false;
    cluster.pass(Duration::from_secs(20));
    assert_eq!(cluster.extent(behind, segment).map(|extent| extent.end), Some(Offset(0)));
    let listed = cluster.only_segment(gone).1;
    assert!(
        listed.is_active(),
        "one of the two that answered may have acknowledged what it lacks: {listed:?}"
    );
    cluster.connect_again(primary);
    cluster
        .until("it ended where it should", |cluster| cluster.only_segment(gone).1.end() == Some(Offset(1)));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a"]);
    }
    cluster.until("all copies are whole", |cluster| cluster.is_healed(0, "t", 3));
}

/// Nobody was ever given anything: that a node is away does not matter.
#[test]
fn copies_that_never_were_hold_nobody_up() {
    let (mut cluster, [primary, other, third]) = with_record(false);
    // Its next segment is registered, and nobody makes a copy of it.
    let split = Request::Admin(Admin::SplitRange { topic: name("t"), range: 0 });
    assert!(matches!(cluster.ask(primary, split), Reply::Split { .. }));
    (0..3).for_each(|node| cluster.nodes[node].log.hold = true);
    let asked = cluster.nodes[primary].send(produce("t", &["b"]));
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.nodes[primary].reply(asked), None);
    let active = |cluster: &Cluster, node: usize| {
        cluster.segments(node, "t").into_iter().find(|(_, listed)| listed.is_active())
    };
    let (segment, listed) = active(&cluster, third).expect("it is registered");
    cluster.cut_off(at(listed.replicas[0]));
    let rest = if at(listed.replicas[0]) == other { third } else { other };
    (0..3).for_each(|node| cluster.restart(node));
    cluster.cut_off(at(listed.replicas[0]));
    (0..3).for_each(|node| cluster.nodes[node].log.hold = false);
    cluster.until("others ended it", |cluster| active(cluster, rest).is_none_or(|(id, _)| id != segment));
    assert_eq!(cluster.ask(rest, produce("t", &["c"])), Reply::Stored(1));
}

/// All of them, one after the other: what is left of the last is nothing, and the range goes on behind all that may have
/// been.
#[test]
fn a_segment_of_which_nothing_is_left_ends_with_a_loss_once_everybody_has_said_so() {
    let (mut cluster, holders) = with_record(false);
    let (segment, _) = cluster.only_segment(0);
    for node in holders {
        cluster.nodes[node].log.remove(&segment.to_string());
    }
    for node in holders {
        cluster.restart(node);
    }
    cluster.until("it ended", |cluster| {
        cluster.segments(0, "t").into_iter().any(|(id, listed)| id == segment && !listed.is_active())
    });
    let (_, listed) = cluster.segments(0, "t").into_iter().find(|(id, _)| *id == segment).unwrap();
    assert!(listed.end() == Some(Offset(0)) && listed.lost() > 0, "{listed:?}");
    assert_eq!(cluster.ask(0, produce("t", &["b"])), Reply::Stored(1));
    assert_eq!(cluster.read_all(1, "t"), ["b"]);
}

/// What reads of each is kept, as far as the furthest goes.
#[test]
fn of_copies_that_are_all_damaged_the_one_that_reads_furthest_is_the_segment() {
    let (mut cluster, holders) = with_record(false);
    for value in ["b", "c", "d"] {
        assert_eq!(cluster.ask(holders[0], produce("t", &[value])), Reply::Stored(1));
    }
    cluster.pass(Duration::from_secs(2));
    let (segment, _) = cluster.only_segment(0);
    // A record takes 90 bytes: they are damaged in the first, the third and the second.
    for (node, byte) in holders.into_iter().zip([80, 260, 170]) {
        let log = format!("{segment}/00000000000000000000.log");
        cluster.nodes[node].log.flip(&log, byte);
    }
    for node in holders {
        cluster.restart(node);
    }
    cluster.until("it ended", |cluster| {
        cluster.segments(0, "t").into_iter().any(|(id, listed)| id == segment && !listed.is_active())
    });
    let (_, listed) = cluster.segments(0, "t").into_iter().find(|(id, _)| *id == segment).unwrap();
    assert!(listed.end() == Some(Offset(2)) && listed.lost() > 0, "{listed:?}");
    assert_eq!(cluster.ask(0, produce("t", &["e"])), Reply::Stored(1));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a", "b", "e"]);
    }
    let stands = cluster.nodes[holders[1]].node.core.copy(segment);
    assert!(
        matches!(stands, Some(Status::Here(extent)) if matches!(extent.state, State::Latched(_) | State::Sealed))
    );
}

/// Seed 3215 of the world `loss`.
#[test]
fn a_copy_that_is_sealed_and_removed_before_its_end_is_recorded_does_not_have_its_offsets_used_again() {
    let mut bench = Bench::with(|config| config.segment_bytes = 1000);
    assert_eq!(bench.ask(create("t")), Reply::Created);
    assert_eq!(bench.ask(produce("t", &["a"])), Reply::Stored(1));
    bench.raft.hold = true;
    assert_eq!(bench.ask(produce("t", &[&"b".repeat(1000)])), Reply::Stored(1));
    bench.pass(Duration::from_secs(1));
    let (segment, status) = bench.node.core.store().copies().next().unwrap();
    assert!(matches!(status, Status::Here(extent) if extent.state == State::Sealed), "{status:?}");
    bench.log.remove(&segment.to_string());
    bench.raft.hold = false;
    bench.restart();
    bench.pass(Duration::from_secs(10));
    let goes_on = bench.node.core.meta.of(segment.range.topic).range(segment.range).unwrap().sealed_end;
    assert!(goes_on >= Offset(2), "{goes_on}");
}
