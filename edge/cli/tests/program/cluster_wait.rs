//! `malachi cluster wait` and `malachi cluster health`.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Depth, Record, ReplicaHealth};
use serde_json::Value;

use crate::doctor::expect;
use crate::process::node::{Node, runtime, start_cluster, three_nodes};
use crate::process::{Broker, Fixture, wait_for};
use crate::shell::text;

const READY: &str = "ready: the next node can be stopped\n";

/// Runs one `cluster wait`, which must succeed. Returns its output.
#[track_caller]
fn wait(node: &Node) -> String {
    let output = node.fixture.run("cluster wait --timeout 3m").unwrap();
    assert!(output.ends_with(READY), "{output}");
    output
}

/// Runs one `cluster health`, which must fail. Returns the causes of its problems.
#[track_caller]
fn causes_of_failure(node: &Node) -> Vec<String> {
    let output = node.fixture.cli("cluster health --json").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["healthy"] == false && text(&output.stderr).contains("cluster_unhealthy"), "{output:?}");
    let problems = report["problems"].as_array().unwrap();
    problems.iter().map(|problem| problem["cause"].as_str().unwrap().to_owned()).collect()
}

fn tolerant(mut broker: Broker) -> Broker {
    broker.allow_log(" WARN ");
    broker
}

fn start(nodes: &[Node; 3]) -> [Option<Broker>; 3] {
    start_cluster(nodes).map(|broker| broker.map(tolerant))
}

/// Small segments, so that an absent node misses sealed ones, and slow repairs, so that it is ready before it has them.
fn nodes_with_slow_repairs(settings: &[(&str, &str)]) -> [Node; 3] {
    three_nodes().map(|node| {
        let mut fixture = node.fixture.with("MALACHI_SEGMENT_MAX_BYTES", "262144");
        fixture = fixture.with("MALACHI_REPAIR_BYTES_PER_SECOND", "1048576");
        for (name, value) in settings {
            fixture = fixture.with(name, value);
        }
        Node { fixture, ..node }
    })
}

fn produce(node: &Node, topic: &str, records: usize) {
    runtime().block_on(async {
        let client = node.admin().await;
        for _ in 0..records {
            let record =
                Record { key: None, value: vec![7; 64 * 1024].into(), timestamp: 0, headers: Vec::new() };
            while client.produce(topic, std::slice::from_ref(&record)).await.is_err() {}
        }
    });
}

/// Restarts each node after it has missed records. One `cluster wait` must be enough to stop the next.
///
/// The segment with a range's last records must have `last_copies` replicas. It may have been open during the wait.
fn roll(nodes: &[Node; 3], last_copies: usize) {
    let mut brokers = start(nodes);
    nodes[0].fixture.run("topic create orders --partitions 2").unwrap();
    produce(&nodes[0], "orders", 4);
    assert_eq!(wait(&nodes[0]), READY);
    for (index, node) in nodes.iter().enumerate() {
        let other = &nodes[(index + 1) % 3];
        brokers[index].take().unwrap().kill();
        assert!(causes_of_failure(other).contains(&"node_down".to_owned()));
        produce(other, "orders", 48);
        // The command starts before the node that it connects to.
        let mut command = node.fixture.cli("cluster wait --timeout 3m");
        let waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        brokers[index] = Some(tolerant(node.spawn()));
        let output = waiting.wait_with_output().unwrap();
        assert!(output.status.success() && text(&output.stderr).starts_with("waiting: "), "{output:?}");
        let segments =
            runtime().block_on(async { other.admin().await.segments("orders", Depth::Replicas).await });
        let segments = segments.unwrap();
        let sealed = Vec::from_iter(segments.iter().filter(|segment| segment.end > Some(segment.start)));
        assert!(sealed.len() >= 8 && node.is_ready());
        for segment in &sealed {
            let is_last = !sealed.iter().any(|it| it.range == segment.range && it.start > segment.start);
            let has_all = |health| matches!(health, ReplicaHealth::Complete | ReplicaHealth::InSync);
            let complete = segment.replicas.iter().filter(|replica| has_all(replica.health));
            assert!(complete.count() >= if is_last { last_copies } else { 3 }, "{segment:?}");
        }
    }
    expect(&nodes[0].fixture, "cluster health", 0, &["healthy: "]);
}

#[test]
fn wait_returns_only_once_a_restarted_node_has_its_replicas() {
    roll(&nodes_with_slow_repairs(&[]), 3);
}

#[test]
fn wait_asks_the_replicas_until_the_upgrade_is_finalized() {
    // At this version, an open segment needs only a majority.
    roll(&nodes_with_slow_repairs(&[("MALACHI_RA_MACHINE_VERSION", "5")]), 2);
}

#[test]
fn accepted_loss_on_all_replicas_holds_up_no_restart() {
    let nodes = three_nodes();
    let brokers = start(&nodes);
    let fixture = &nodes[0].fixture;
    fixture.run("topic create t --partitions 1").unwrap();
    for value in ["before", "middle", "after"] {
        crate::process::write(&fixture.dir.path().join("input"), &format!("{value}-record\n"));
        fixture.run("produce t --file input --compression none").unwrap();
    }
    wait(&nodes[0]);
    brokers.into_iter().flatten().for_each(|broker| assert!(broker.stop().success()));
    nodes.iter().for_each(|node| node.fixture.corrupt_record(b"middle-record"));
    let mut brokers = nodes.each_ref().map(|node| tolerant(node.spawn()));
    brokers.iter_mut().for_each(|broker| broker.allow_log("malachi_server::log_events"));
    wait_for("the loss to be accepted", || {
        // A node may find the damage only by reading.
        drop(fixture.run("consume t"));
        fixture.run("topic accept-loss t --yes").is_ok_and(|report| report.contains("1 gap(s)"))
    });
    wait(&nodes[0]);
    assert!(fixture.run("consume t").unwrap().contains("after-record"));
}

#[test]
fn wait_wants_no_replica_that_a_hard_rule_forbids_before_the_upgrade_is_finalized() {
    let nodes = nodes_with_slow_repairs(&[("MALACHI_RA_MACHINE_VERSION", "5")]).map(|node| {
        let fixture = node.fixture.with("MALACHI_NODE_ATTRIBUTES", &format!("rack={}", node.name));
        Node { fixture, ..node }
    });
    let _brokers = start(&nodes);
    let first = &nodes[0];
    wait(first);
    first.fixture.run("policy define pair --require rack!=c").unwrap();
    first.fixture.run("topic create orders").unwrap();
    first.fixture.run("policy bind orders pair --yes").unwrap();
    produce(first, "orders", 12);
    wait(first);
}

#[test]
fn wait_ends_under_load_and_warns_of_one_replica_but_not_while_a_node_is_paused() {
    let nodes = three_nodes();
    let brokers = start(&nodes);
    let first = &nodes[0];
    first.fixture.run("topic create busy --partitions 6").unwrap();
    first.fixture.run("topic create lonely --replicas 1").unwrap();
    produce(first, "lonely", 1);
    let is_done = AtomicBool::new(false);
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                produce(first, "busy", 20);
            }
        });
        let output = first.fixture.run("cluster wait --timeout 3m");
        is_done.store(true, Ordering::Relaxed);
        output.unwrap()
    });
    assert!(output.starts_with("warning: segments with one replica") && output.ends_with(READY), "{output}");

    let paused = brokers[2].as_ref().unwrap();
    paused.signal("-STOP");
    let error = first.fixture.run("cluster wait --timeout 5s").unwrap_err();
    assert!(error.contains("gave up after") && error.contains("cluster_unhealthy"), "{error}");
    expect(&first.fixture, "cluster health", 1, &["c is dead", "segment(s) are under-replicated"]);
    paused.signal("-CONT");
    wait(first);
}

#[test]
fn drained_node_may_be_down() {
    let nodes = three_nodes();
    let mut brokers = start(&nodes);
    let first = &nodes[0];
    first.fixture.run("topic create orders").unwrap();
    produce(first, "orders", 1);
    // Without a successor, this drain never ends.
    wait_for("the drain", || first.fixture.run("cluster drain c").is_ok());
    wait(first);
    first.fixture.run("cluster drain c --shrink --wait").unwrap();
    brokers[2].take().unwrap().kill();
    let output = wait(first);
    assert!(output.contains("it is drained") && output.contains("fewer than 3 Raft voters"), "{output}");
    first.fixture.run("cluster remove c --yes").unwrap();
    assert!(!wait(first).contains("it is drained"));
}

#[test]
fn wait_ends_on_one_node_and_does_not_retry_a_wrong_password() {
    let fixture = Fixture::new();
    let error = fixture.run("cluster wait --timeout 2s").unwrap_err();
    assert!(error.contains("gave up after"), "{error}");
    let _broker = tolerant(fixture.start());
    let report: Value = serde_json::from_str(&fixture.run("cluster wait --json").unwrap()).unwrap();
    assert!(
        report["healthy"] == true && report["warnings"][0].as_str().unwrap().contains("outage"),
        "{report}"
    );
    let output = fixture.cli("cluster wait").env("MALACHI_PASS", "wrong").output().unwrap();
    assert!(text(&output.stderr).contains("invalid_credentials"), "{output:?}");
}
