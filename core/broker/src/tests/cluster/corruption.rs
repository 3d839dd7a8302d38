//! Sealed segments whose reachable replicas are corrupt.

use super::repair::node_index;
use super::*;

/// A sealed segment with the records `a` and `b` on three nodes. Also returns its replica nodes.
fn with_sealed_segment() -> (Cluster, Vec<usize>) {
    let mut cluster = super::repair::with_sealed_segment(OnDisk, 3, 3);
    let (_, segment_meta) = cluster.segments(0, "t").remove(0);
    let replica_nodes = segment_meta.replicas.iter().map(|node| node_index(*node)).collect();
    // Restart to empty the caches, so that reads go to disk.
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until("every node is ready", |cluster| (0..3).all(|node| cluster.nodes[node].ready));
    (cluster, replica_nodes)
}

/// A byte in the second batch's header. Each batch has a 72-byte header and an 18-byte record.
const IN_B: usize = 100;

/// The repair must not wait for the periodic scrub, which could be days away.
#[test]
fn corruption_found_by_a_remote_reader_is_repaired() {
    let (mut cluster, _) = with_sealed_segment();
    let reader = cluster.join();
    cluster.wait_until("the reader is ready", |cluster| cluster.nodes[reader].ready);
    // The reader asks the first replica, and the restarts may have changed their order.
    let first = node_index(cluster.segments(0, "t")[0].1.replicas[0]);
    cluster.nodes[first].log.flip(".log", IN_B);
    assert_eq!(cluster.read_all(reader, "t"), ["a", "b"]);
    cluster.wait_until("the replica is repaired", |cluster| {
        cluster.scrub_results(crate::api::maintenance_config::ScrubResult::Repaired) == 1
    });
}

#[test]
fn readers_wait_for_an_unreachable_intact_replica() {
    let (mut cluster, replica_nodes) = with_sealed_segment();
    let isolated = replica_nodes[2];
    let rest = [replica_nodes[0], replica_nodes[1]];
    cluster.isolate(isolated);
    rest.iter().for_each(|node| cluster.nodes[*node].log.flip(".log", IN_B));
    let Reply::Fetched(fetched) = cluster.call(rest[0], Request::Fetch(fetch("t"))) else {
        panic!("record a is intact")
    };
    let page = Page::decode(fetched);
    assert_eq!(page.values, ["a"]);
    let next = Fetch { cursor: Some(page.cursor), ..fetch("t") };
    assert_eq!(cluster.call(rest[0], Request::Fetch(next)), Reply::Failed(Reason::Unavailable));
    cluster.reconnect(isolated);
    cluster.wait_until("all replicas are complete again", |cluster| cluster.is_fully_replicated(0, "t", 3));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a", "b"]);
    }
}

#[test]
fn batch_corrupt_in_every_replica_is_skipped() {
    let (mut cluster, replica_nodes) = with_sealed_segment();
    // Corrupt a different byte of the same batch in each replica.
    for (node, byte) in replica_nodes.iter().zip([IN_B, IN_B + 3, IN_B + 70]) {
        cluster.nodes[*node].log.flip(".log", byte);
    }
    assert_eq!(cluster.call(0, produce("t", &["c"])), produced(1));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a", "c"]);
    }
}

/// `malachi consume` takes an empty list for an acceptance, and may ask another node than it reads from.
#[test]
fn reader_learns_of_a_loss_only_once_every_node_can_list_it() {
    use crate::api::kafka::fetch::{Error, PartitionFetch};
    use crate::tests::kafka_fetch::{at, kafka_fetch, open_gaps, results};
    let (mut cluster, replica_nodes) = with_sealed_segment();
    cluster.advance(Duration::from_secs(10));
    replica_nodes.iter().for_each(|node| cluster.nodes[*node].log.flip(".log", IN_B));
    // A fetch that continues needs no read barrier.
    let request = kafka_fetch(&[PartitionFetch { continues: true, ..at(&cluster.nodes[0], 1) }], 100);
    cluster.hold(|_, _, message| matches!(message, peer::Message::Raft(_)));
    let lost = [Err(Error::Lost)];
    assert_ne!(results(cluster.call(0, request.clone())), lost);
    cluster.release();
    cluster.advance(Duration::from_secs(5));
    assert_eq!(results(cluster.call(0, request)), lost);
    assert_eq!(open_gaps(cluster.call(1, wire::Request::ListGaps { topic: name("t") })).len(), 1);
}

/// Applies `mask` to the vnode's snapshot on two of its three members. Node 3 is no member.
fn with_damaged_snapshots(mask: u8) -> Cluster {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    cluster.join();
    for topic in 0..12 {
        assert_eq!(cluster.call(0, create(format!("t{topic}").leak())), Reply::DONE);
    }
    cluster.advance(Duration::from_secs(3));
    for node in 0..2 {
        let disk = &mut cluster.nodes[node].raft;
        let mut names = (0..100).rev().map(|index| format!("{:020}-{index:020}.snap", FIRST_VNODE.0));
        let name = names.find(|name| disk.has_file(name)).unwrap();
        disk.content_mut(&name)[100] ^= mask;
        cluster.restart(node);
    }
    cluster.wait_until("every node has started", |cluster| cluster.nodes.iter().all(|node| node.ready));
    cluster
}

#[test]
fn flipped_bit_in_the_snapshots_of_a_majority_is_corrected() {
    let mut cluster = with_damaged_snapshots(1);
    assert_eq!(cluster.call(0, produce("t0", &["a"])), produced(1));
    assert!(cluster.nodes.iter().all(|node| !node.node.has_no_usable_vnode()));
}

#[test]
fn every_node_reports_that_corrupt_snapshots_left_no_usable_vnode() {
    let mut cluster = with_damaged_snapshots(3);
    cluster.wait_until("every node knows", |cluster| {
        cluster.nodes.iter().all(|node| node.node.has_no_usable_vnode())
    });
    assert!(cluster.nodes.iter().all(|node| node.node.kafka_problem(Duration::MAX).is_some()));
    for node in 0..4 {
        let reply =
            cluster.call(node, wire::Request::Explain(wire::request::Subject::Node { node: id(node) }));
        assert!(matches!(&reply, Reply::Ok(Payload::Explanation(it)) if it.cause == "no_vnode"), "{reply:?}");
    }
}

#[test]
fn peers_replace_all_raft_replicas_of_the_founder() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    for topic in 0..12 {
        assert_eq!(cluster.call(0, create(format!("t{topic}").leak())), Reply::DONE);
    }
    assert_eq!(cluster.call(0, produce("t0", &["a"])), produced(1));
    cluster.advance(Duration::from_secs(3));
    let founder = &mut cluster.nodes[0];
    let snapshots = Vec::from_iter(founder.raft.read_all().into_keys().filter(|it| it.ends_with(".snap")));
    // A replaced snapshot stays until a later flush, so a group may have two files.
    let groups =
        types::collections::SortedSet::from_iter(snapshots.iter().filter_map(|it| it.split('-').next()));
    assert_eq!(groups.len(), 2);
    snapshots.iter().for_each(|file| founder.raft.content_mut(file).truncate(8));
    founder.config.accepts_peers = true;
    cluster.restart_without_recovery(0);
    cluster.isolate(0);
    cluster.advance(Duration::from_secs(5));
    assert_eq!((&cluster.nodes[0].stop, cluster.nodes[0].ready), (&None, false));
    cluster.reconnect(0);
    cluster.wait_until("the founder has new Raft replicas", |cluster| {
        let founder = &cluster.nodes[0];
        founder.ready && [CLUSTER, FIRST_VNODE].iter().all(|it| founder.node.ctx.raft.group(*it).is_some())
    });
    assert_eq!(cluster.read_all(0, "t0"), ["a"]);
}
