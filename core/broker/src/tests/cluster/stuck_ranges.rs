//! A range that cannot recover soon fails its requests at once, and one that can makes them wait.

use peer::Message;

use super::kafka_produce::{batch_of, numbered, offset, to};
use super::moves::assigned;
use super::write_order::with_primary;
use super::*;
use crate::api::kafka::fetch::{PartitionFetch, Target};
use crate::api::kafka::produce::Error;
use crate::tests::kafka_fetch::{at, kafka_fetch, list, results};
use crate::tests::topic_kinds::create_fixed;

const PARTITIONS: u32 = 20;
const REFUSED: Result<u64, Error> = Err(Error::Transient(Reason::Unavailable));

/// The reply that arrives without any time passing.
#[track_caller]
fn at_once(cluster: &mut Cluster, node: usize, request: impl Into<Request>) -> Reply {
    let id = cluster.nodes[node].send(request);
    cluster.deliver_all();
    cluster.nodes[node].reply(id).expect("the request waits")
}

fn write(partition: u32, sequence: i32) -> Request {
    to(partition, batch_of(Some(sequence), &["a"]))
}

#[test]
fn ranges_without_a_majority_hold_up_no_request() {
    let mut cluster = Cluster::with_nodes(5);
    assert_eq!(cluster.call(0, create_fixed(PARTITIONS)), Reply::DONE);
    for partition in 0..PARTITIONS {
        assert_eq!(offset(cluster.call(0, write(partition, 0))), Ok(0));
    }
    // The vnode keeps its quorum without the last two.
    let mut nodes = [0, 1, 2, 3, 4];
    nodes.sort_by_key(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE));
    let (alive, dead) = nodes.split_at(3);
    let first = at(&cluster.nodes[alive[0]], 0);
    let vnode = cluster.nodes[alive[0]].node.ctx.meta.state_for(first.topic);
    let segments = vnode.active_segments_of(first.topic);
    let stuck: SortedMap<u32, NodeId> = segments
        .filter(|(_, row)| dead.iter().all(|node| row.replicas.contains(&id(*node))))
        .map(|(segment, row)| (segment.range.seq.0 as u32, row.replicas[0]))
        .collect();
    assert!(!stuck.is_empty());
    for node in dead {
        cluster.isolate(*node);
    }
    let early: Vec<_> =
        stuck.keys().map(|partition| cluster.nodes[alive[0]].send(write(*partition, 1))).collect();
    cluster.advance(Duration::from_millis(1200));
    for id in early {
        assert!(matches!(cluster.nodes[alive[0]].reply(id).map(offset), Some(Err(_))));
    }
    for partition in (0..PARTITIONS).filter(|partition| !stuck.contains_key(partition)) {
        assert_eq!(offset(cluster.call(alive[0], write(partition, 1))), Ok(1));
    }
    for &node in alive {
        for partition in stuck.keys() {
            assert_eq!(offset(at_once(&mut cluster, node, write(*partition, 1))), REFUSED, "{stuck:?}");
            let native = crate::tests::fixed_writes::routed(
                produce("t", &["b"]),
                types::Routing::Partition(*partition),
            );
            assert_eq!(at_once(&mut cluster, node, native), failed(Reason::Unavailable));
        }
        let all: Vec<_> = (0..PARTITIONS).map(|partition| PartitionFetch { partition, ..first }).collect();
        for (partition, result) in (0..).zip(results(at_once(&mut cluster, node, kafka_fetch(&all, 500)))) {
            assert!(result == Ok((2, 2, 2)) || stuck.contains_key(&partition), "{partition}: {result:?}");
        }
        let mut ends = list(Target::End);
        if let crate::api::kafka::fetch::Request::ListOffsets { partitions, .. } = &mut ends {
            *partitions = (0..PARTITIONS).map(|partition| (partition, Target::End)).collect();
        }
        assert!(!matches!(at_once(&mut cluster, node, ends), Reply::Failed(_)));
        assert!(matches!(at_once(&mut cluster, node, Request::Fetch(fetch("t"))), Reply::Fetched(_)));
    }
    for node in dead {
        cluster.reconnect(*node);
    }
    cluster.deliver_all();
    for partition in stuck.keys() {
        assert_eq!(offset(cluster.call(alive[0], write(*partition, 1))), Ok(1), "{partition} of {stuck:?}");
    }
}

#[test]
fn only_the_first_write_waits_for_a_failover_that_does_not_end() {
    let (mut cluster, primary) = with_primary();
    let node = (primary + 1) % 3;
    assert_eq!(offset(cluster.call(node, numbered(0, &["a"]))), Ok(1));
    cluster.hold(|_, _, message| matches!(message, Message::Replica(_)));
    cluster.isolate(primary);
    cluster.deliver_all();
    let first = cluster.nodes[node].send(numbered(1, &["b"]));
    cluster.advance(Duration::from_secs(9));
    assert_eq!(cluster.nodes[node].reply(first), None);
    assert_eq!(offset(cluster.await_reply(node, first)), REFUSED);
    assert_eq!(offset(at_once(&mut cluster, node, numbered(1, &["b"]))), REFUSED);
    cluster.release();
    cluster.advance(Duration::from_secs(6));
    assert_eq!(offset(cluster.call(node, numbered(1, &["b"]))), Ok(2));
}

/// The replica's node connects first, and serves only after its recovery.
#[test]
fn stuck_range_recovers_as_soon_as_a_restarted_replica_serves() {
    for seconds in [60, 62] {
        let mut cluster = assigned(5, 1, &[0, 3, 4]);
        assert_eq!(offset(cluster.call(0, write(0, 0))), Ok(0));
        cluster.isolate(3);
        cluster.isolate(4);
        assert!(offset(cluster.call(0, write(0, 1))).is_err());
        cluster.advance(Duration::from_secs(seconds));
        cluster.stalled_disk = Some(3);
        cluster.restart_without_recovery(3);
        cluster.disconnect(3, 4);
        cluster.advance(Duration::from_millis(300));
        cluster.stalled_disk = None;
        cluster.wait_until("the node serves", |it| it.nodes[0].node.ctx.rt.liveness.is_audited(id(3)));
        cluster.advance(Duration::from_millis(300));
        assert_eq!(offset(at_once(&mut cluster, 0, write(0, 1))), Ok(1));
    }
}
