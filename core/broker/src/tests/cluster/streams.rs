//! Streams wait for as long as they are open, so whatever they miss they miss for good.

use super::members::{begun, coordinator, put};
use super::*;
use crate::event::Subscribe;

fn open(cluster: &mut Cluster, node: usize, member: wire::Str) -> RequestId {
    let who = Membership { topic: name("t"), group: name("g"), member };
    let stream = cluster.nodes[node].send(Request::OpenStream(Subscribe { who, window: 100, max: 100 }));
    cluster.pass(Duration::from_secs(1));
    stream
}

/// Has a request done of which node 2 learns by a snapshot.
fn unseen(cluster: &mut Cluster, request: Request) {
    cluster.cut_off(2);
    cluster.pass(Duration::from_secs(10));
    assert!(!matches!(cluster.ask(0, request), Reply::Failed(_)));
    // Refusals are entries, too.
    (0..50).for_each(|_| drop(cluster.ask(0, create("other"))));
    cluster.connect_again(2);
    cluster.pass(Duration::from_secs(10));
}

#[test]
fn a_stream_begins_when_its_topic_comes_in_a_snapshot() {
    let mut cluster = Cluster::of(3);
    open(&mut cluster, 2, name("m"));
    unseen(&mut cluster, create("t"));
    cluster
        .until("it has joined", |cluster| cluster.nodes.iter().any(|it| it.node.gauges().groups == (1, 1)));
}

#[test]
fn a_stream_ends_when_its_topic_goes_in_a_snapshot() {
    let mut cluster = begun();
    let stream = open(&mut cluster, 2, None);
    unseen(&mut cluster, Request::Admin(Admin::DeleteTopic { topic: name("t") }));
    assert_eq!(cluster.nodes[2].ended, [(stream, Reason::NoSuchTopic)]);
}

#[test]
fn what_was_pushed_under_one_coordinator_and_acknowledged_under_the_next_is_committed() {
    let mut cluster = begun();
    put(&mut cluster, 0, 0..1);
    let before = coordinator(&cluster);
    let node = (before + 1) % 3;
    let stream = open(&mut cluster, node, name("m"));
    let cursor = Some(cluster.nodes[node].pushes.remove(0).1.cursor);
    cluster.nodes[node].step(Event::Pushed { stream });
    cluster.restart(before);
    cluster.pass(Duration::from_secs(40));
    let ack = Request::AckStream { stream: stream.number, cursor, count: 1 };
    assert_eq!(cluster.ask(node, ack), Reply::Acked);
    cluster.pass(Duration::from_secs(1));
    let told = cluster.ask(node, Request::Admin(Admin::DescribeGroup { topic: name("t"), group: name("g") }));
    assert!(matches!(&told, Reply::Group(info) if info.lag == 0), "{told:?}");
}
