//! Tests a real three-node cluster in which one node has slow fsyncs.

use std::process::{Command, Stdio};

use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes};
use crate::process::raw::{self, RawClient};
use crate::process::wait_for;

const SERIES: [&str; 3] = ["malachi_node_slow", "malachi_raft_groups_led", "malachi_open_segments"];

fn produce(node: &Node, topic: &str) {
    let mut client = RawClient::logged_in(&node.fixture, "admin");
    wait_for("a record to be stored", || {
        client.request(1, &raw::produce(topic, &["value"]));
        client.reply().ok
    });
}

#[test]
#[ignore = "needs strace"]
fn slow_node_hands_over_keeps_serving_and_returns() {
    let nodes = three_nodes();
    let runtime = runtime();
    let mut brokers = start_cluster(&nodes).map(Option::unwrap);
    brokers.iter_mut().for_each(|broker| broker.allow_log(" WARN "));
    let index = (0..3).max_by_key(|index| nodes[*index].metric(SERIES[1])).unwrap();
    let slow = &nodes[index];
    let mut topics = Vec::new();
    wait_for("the leader to be a primary too", || {
        let topic = format!("t{}", topics.len());
        create_topic(slow, &topic, &runtime);
        produce(slow, &topic);
        topics.push(topic);
        slow.metric(SERIES[2]) > Some(0)
    });

    // The broker makes its own system calls, which a preloaded library would not see. If the test fails,
    // strace ends with the broker.
    let mut strace = Command::new("strace");
    strace.args("-f -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=1s -p".split(' '));
    let mut strace = strace.arg(brokers[index].id().to_string()).stderr(Stdio::null()).spawn().unwrap();
    wait_for("the slow node to hand over", || slow.metrics(SERIES) == [Some(1), Some(0), Some(0)]);
    topics.iter().for_each(|topic| produce(slow, topic));
    brokers[index].wait_for_output("disk is slow");
    let mut explain = slow.fixture.command(&["explain", "node", slow.name, "--json"]);
    explain.args(["--port", &slow.fixture.port.to_string()]);
    let report = explain.env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123").output().unwrap();
    assert!(String::from_utf8_lossy(&report.stdout).contains("keeps its replicas"), "{report:?}");
    assert!(slow.is_ready());

    assert!(Command::new("kill").arg(strace.id().to_string()).status().unwrap().success());
    strace.wait().unwrap();
    wait_for("the node to accept work again", || slow.metric(SERIES[0]) == Some(0));
}
