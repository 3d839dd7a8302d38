//! Tests direct routing to the primary, and failover, in a real cluster.

use std::time::Duration;

use client::{Batch, Client, Depth, Options, Producer};
use tokio::runtime::Runtime;

use crate::process::consume::read_all;
use crate::process::node::{
    Node, create_topic, runtime, start_cluster, three_nodes, wait_converged, wait_for_topic,
};
use crate::process::wait_for;

/// The number of idempotent produce requests that a node has received from clients.
fn produce_requests(node: &Node) -> u64 {
    node.metric(r#"malachi_requests_total{operation="produce_routed"}"#).unwrap_or(0)
}

/// The primary of the topic's only range, if it has an active segment.
fn primary(nodes: &[Node; 3], runtime: &Runtime, via: &Node) -> Option<usize> {
    runtime.block_on(async {
        let segments = via.admin().await.segments("t", Depth::Metadata).await.ok()?;
        let first = segments.into_iter().find(|segment| segment.end.is_none())?.replicas.first()?.node;
        for (index, node) in nodes.iter().enumerate() {
            if let Some(client) = node.try_admin(Duration::from_secs(1)).await
                && client.cluster().await.is_ok_and(|status| status.responder == first)
            {
                return Some(index);
            }
        }
        None
    })
}

fn send(producer: &mut Producer, runtime: &Runtime, number: usize) {
    let mut batch = Batch::default();
    batch.push_parts(Some(b"key"), number.to_string().as_bytes(), 1);
    runtime.block_on(producer.send(batch)).unwrap();
}

#[test]
fn producer_routes_to_the_primary_and_falls_back_when_it_dies() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    wait_converged(&[a, b, c]);
    create_topic(a, "t", &runtime);
    [a, b, c].into_iter().for_each(|node| wait_for_topic(node, "t", &runtime));
    let mut first = runtime.block_on(async { a.admin().await.producer("t", 1) });
    send(&mut first, &runtime, 0);
    runtime.block_on(first.flush()).unwrap();
    let mut found = None;
    wait_for("a primary", || {
        found = primary(&nodes, &runtime, a);
        found.is_some()
    });
    let primary = found.unwrap();
    let bootstrap = (found.unwrap() + 1) % 3;

    let options = Options::new(nodes[bootstrap].fixture.address(), "admin", "admin123");
    let client = runtime.block_on(Client::connect_with(options)).unwrap();
    let mut producer = client.producer("t", 4);
    let mut next = 1;
    let before = produce_requests(&nodes[primary]);
    wait_for("records to go straight to the primary", || {
        for _ in 0..20 {
            send(&mut producer, &runtime, next);
            next += 1;
        }
        produce_requests(&nodes[primary]) > before
    });
    runtime.block_on(producer.flush()).unwrap();
    let at_bootstrap = produce_requests(&nodes[bootstrap]);
    let at_primary = produce_requests(&nodes[primary]);
    for _ in 0..50 {
        send(&mut producer, &runtime, next);
        next += 1;
    }
    runtime.block_on(producer.flush()).unwrap();
    assert_eq!(
        (produce_requests(&nodes[bootstrap]), produce_requests(&nodes[primary])),
        (at_bootstrap, at_primary + 50)
    );

    // Requests in flight at the kill are retried through the bootstrap broker and stored once.
    for _ in 0..4 {
        send(&mut producer, &runtime, next);
        next += 1;
    }
    brokers[primary].take().unwrap().kill();
    for _ in 0..100 {
        send(&mut producer, &runtime, next);
        next += 1;
    }
    runtime.block_on(producer.flush()).unwrap();
    assert!(produce_requests(&nodes[bootstrap]) > at_bootstrap);
    assert_eq!(producer.progress().stored_prefix, next as u64 - 1);
    assert_in_order(&client, &runtime, next);
}

/// Checks that the topic holds exactly the numbers `0..next`, in order.
fn assert_in_order(client: &Client, runtime: &Runtime, next: usize) {
    let records = runtime.block_on(read_all(client, "t"));
    let values: Vec<usize> =
        records.iter().map(|record| str::from_utf8(&record.value).unwrap().parse().unwrap()).collect();
    assert_eq!(values, (0..next).collect::<Vec<_>>());
}

#[test]
fn requests_in_flight_keep_their_order_while_ranges_split_and_merge() {
    let nodes = three_nodes();
    let _brokers = start_cluster(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    wait_converged(&[a, b, c]);
    create_topic(a, "t", &runtime);
    wait_for_topic(b, "t", &runtime);
    let (client, operator) = runtime.block_on(async { (a.admin().await, b.admin().await) });
    // A leadership transfer would fail the split or merge that is in flight.
    wait_for("the vnode's preferred leader to take over", || {
        let ring = runtime.block_on(operator.ring()).unwrap();
        ring.vnodes.iter().all(|vnode| vnode.leader == vnode.members.first().copied())
    });
    let changes = runtime.spawn(async move {
        let mut range = 0;
        for _ in 0..20 {
            let (left, right) = operator.split_range("t", range).await.unwrap();
            range = operator.merge_ranges("t", left, right).await.unwrap();
        }
    });
    let mut producer = client.producer("t", 8);
    let mut next = 0;
    while !changes.is_finished() {
        send(&mut producer, &runtime, next);
        next += 1;
    }
    runtime.block_on(changes).unwrap();
    runtime.block_on(producer.flush()).unwrap();
    assert_in_order(&client, &runtime, next);
}
