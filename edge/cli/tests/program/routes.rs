//! Real processes: a client's records go straight to the broker that takes them, and arrive when that one is gone.

use std::time::Duration;

use client::{Batch, Client, Depth, Options, Producer};
use tokio::runtime::Runtime;

use crate::process::node::{Node, create, runtime, sees, settled, started, three};
use crate::process::wait_for;

/// Requests with a stamp that a node has had from clients.
fn had(node: &Node) -> u64 {
    let of = |operation| node.series(&format!(r#"malachi_requests_total{{operation="{operation}"}}"#));
    ["produce_once", "produce_after"].into_iter().filter_map(of).sum()
}

/// The primary of the topic's only range, if it takes records.
fn primary(nodes: &[Node; 3], runtime: &Runtime, ask: &Node) -> Option<usize> {
    runtime.block_on(async {
        let segments = ask.admin().await.segments("t", Depth::Tables).await.ok()?;
        let first = segments.into_iter().find(|segment| segment.end.is_none())?.copies.first()?.node;
        for (at, node) in nodes.iter().enumerate() {
            if let Some(client) = node.admin_within(Duration::from_secs(1)).await
                && client.cluster().await.is_ok_and(|status| status.asked == first)
            {
                return Some(at);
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
fn records_go_straight_to_their_broker_and_past_it_when_it_is_gone() {
    let nodes = three();
    let mut brokers = started(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    settled(&[a, b, c]);
    create(a, "t", &runtime);
    [a, b, c].into_iter().for_each(|node| sees(node, "t", &runtime));
    let mut first = runtime.block_on(async { a.admin().await.producer("t", 1) });
    send(&mut first, &runtime, 0);
    runtime.block_on(first.flush()).unwrap();
    let mut found = None;
    wait_for("a primary", || {
        found = primary(&nodes, &runtime, a);
        found.is_some()
    });
    let (primary, front) = (found.unwrap(), (found.unwrap() + 1) % 3);

    let options = Options::new(nodes[front].place.address(), "admin", "admin123");
    let client = runtime.block_on(Client::connect_with(options)).unwrap();
    let mut producer = client.producer("t", 4);
    let (mut next, before) = (1, had(&nodes[primary]));
    wait_for("records to go straight to the primary", || {
        for _ in 0..20 {
            send(&mut producer, &runtime, next);
            next += 1;
        }
        had(&nodes[primary]) > before
    });
    runtime.block_on(producer.flush()).unwrap();
    let (at_front, at_primary) = (had(&nodes[front]), had(&nodes[primary]));
    for _ in 0..50 {
        send(&mut producer, &runtime, next);
        next += 1;
    }
    runtime.block_on(producer.flush()).unwrap();
    assert_eq!((had(&nodes[front]), had(&nodes[primary])), (at_front, at_primary + 50));

    // Whatever was on its way is stored once, by way of the broker the client was told of.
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
    assert!(had(&nodes[front]) > at_front);
    assert_eq!(producer.progress().stored_in_front, next as u64 - 1);
    are_in_order(&client, &runtime, next);
}

/// The topic holds the numbers below `next`, each once.
fn are_in_order(client: &Client, runtime: &Runtime, next: usize) {
    let consumer = client.consumer("t").max(1000).wait(Duration::from_secs(1));
    let mut consumer = runtime.block_on(consumer.open()).unwrap();
    let mut values: Vec<usize> = Vec::new();
    wait_for("everything to be read", || {
        let Ok(page) = runtime.block_on(consumer.poll()) else { return false };
        let records = page.decode_records().unwrap();
        values.extend(
            records
                .iter()
                .map(|record| std::str::from_utf8(&record.value).unwrap().parse::<usize>().unwrap()),
        );
        values.len() >= next
    });
    assert_eq!(values, (0..next).collect::<Vec<_>>());
}

#[test]
fn requests_in_flight_keep_their_order_while_ranges_split_and_merge() {
    let nodes = three();
    let _brokers = started(&nodes);
    let [a, b, c] = &nodes;
    let runtime = runtime();
    settled(&[a, b, c]);
    create(a, "t", &runtime);
    sees(b, "t", &runtime);
    let (client, operator) = runtime.block_on(async { (a.admin().await, b.admin().await) });
    let changes = runtime.spawn(async move {
        let mut whole = 0;
        for _ in 0..20 {
            let (left, right) = operator.split_range("t", whole).await.unwrap();
            whole = operator.merge_ranges("t", left, right).await.unwrap();
        }
    });
    let (mut producer, mut next) = (client.producer("t", 8), 0);
    while !changes.is_finished() {
        send(&mut producer, &runtime, next);
        next += 1;
    }
    runtime.block_on(changes).unwrap();
    runtime.block_on(producer.flush()).unwrap();
    are_in_order(&client, &runtime, next);
}
