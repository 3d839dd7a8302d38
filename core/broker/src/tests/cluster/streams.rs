//! Streams in a cluster. A stream has no timeout, so a missed wake-up would stall it forever.

use super::members::{cluster_with_four_ranges, coordinator, produce_numbered};
use super::*;

fn open(cluster: &mut Cluster, node: usize, member: wire::Str) -> RequestId {
    let membership = Membership { topic: name("t"), group: name("g"), member };
    let stream = cluster.nodes[node].send(Request::OpenStream(subscription(membership, 100, 100)));
    cluster.advance(Duration::from_secs(1));
    stream
}

/// Executes `request` while node 2 is isolated, so that it learns the result from a snapshot.
fn apply_via_snapshot(cluster: &mut Cluster, request: Request) {
    cluster.isolate(2);
    // Pause the node, or it would end its streams.
    cluster.deliver_all();
    cluster.nodes[2].wake_at = None;
    cluster.advance(Duration::from_secs(10));
    assert!(!matches!(cluster.call(0, request), Reply::Failed(_)));
    // Refused commands also add log entries, which forces a snapshot.
    (0..50).for_each(|_| drop(cluster.call(0, create("other"))));
    cluster.reconnect(2);
    cluster.advance(Duration::from_secs(10));
}

#[test]
fn stream_starts_when_a_snapshot_creates_its_topic() {
    let mut cluster = Cluster::with_nodes(3);
    open(&mut cluster, 2, name("m"));
    apply_via_snapshot(&mut cluster, create("t"));
    cluster.wait_until("the member joins", |cluster| {
        cluster.nodes.iter().any(|broker| broker.node.gauges().groups == (1, 1))
    });
}

#[test]
fn stream_ends_when_a_snapshot_deletes_its_topic() {
    for keeps in [false, true] {
        let mut cluster = cluster_with_four_ranges(InMemory);
        if !keeps {
            cluster.disable_trash();
        }
        let stream = open(&mut cluster, 2, None);
        apply_via_snapshot(&mut cluster, Request::Wire(wire::Request::DeleteTopic { topic: name("t") }));
        assert_eq!(cluster.nodes[2].ended_streams, [(stream, Reason::NoSuchTopic)]);
    }
}

#[test]
fn ack_commits_across_a_coordinator_change() {
    ack_after_a_coordinator_change(false);
}

/// The new coordinator knows only the member's latest assignment, and ignores older cursors.
#[test]
fn ignored_ack_is_committed_again() {
    ack_after_a_coordinator_change(true);
}

fn ack_after_a_coordinator_change(rebalances_first: bool) {
    let mut cluster = cluster_with_four_ranges(InMemory);
    produce_numbered(&mut cluster, 0, 0..1);
    let before = coordinator(&cluster);
    let node = (before + 1) % 3;
    let stream = open(&mut cluster, node, name("m"));
    let cursor = Some(cluster.nodes[node].pushes.remove(0).1.cursor);
    cluster.nodes[node].step(Event::Pushed { stream });
    if rebalances_first {
        assert!(matches!(cluster.call(0, split(3)), Reply::Ok(_)));
        cluster.advance(Duration::from_secs(1));
    }
    cluster.restart(before);
    cluster.advance(Duration::from_secs(40));
    let ack = Request::AckStream { stream: stream.number, cursor, count: 1, held_ms: 0 };
    assert_eq!(cluster.call(node, ack), Reply::Acked);
    cluster.advance(Duration::from_secs(1));
    let reply = cluster.call(node, wire::Request::DescribeGroup { topic: name("t"), group: name("g") });
    assert!(matches!(&reply, Reply::Ok(Payload::Group(info)) if info.lag == 0), "{reply:?}");
}
