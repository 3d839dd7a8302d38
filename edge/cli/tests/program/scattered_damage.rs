//! Tests real brokers whose replicas of an active segment are all corrupt.

use std::collections::BTreeSet;
use std::fs;

use crate::policies::malachi;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_ready};
use crate::process::raw::{self, RawClient};
use crate::process::{Fixture, TARGET_FAILED, wait_for};

fn values(batch: usize) -> Vec<String> {
    (0..20).map(|record| format!("batch{batch}record{record}")).collect()
}

/// Whether one of the node's segment logs contains `text`.
fn stores(node: &Node, text: &str) -> bool {
    let dirs = fs::read_dir(node.fixture.log_dir()).unwrap().flatten().map(|dir| dir.path());
    let replicas = dirs.filter(|dir| dir.join("copy.meta").exists());
    let files = replicas.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    files
        .filter_map(|file| fs::read(file.path()).ok())
        .any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

#[test]
fn only_replica_loses_exactly_its_damaged_batches() {
    let fixture = Fixture::new();
    let broker = fixture.start();
    let mut client = RawClient::logged_in(&fixture, "admin");
    client.request(1, &raw::create("t"));
    assert!(client.reply().ok);
    for values in (0..80).map(values) {
        client.request(1, &raw::produce("t", &values.iter().map(String::as_str).collect::<Vec<_>>()));
        assert!(client.reply().ok);
    }
    drop(client);
    assert!(broker.stop().success());
    // Only the checkpoint at shutdown tells damage in the last batch from a torn write.
    for batch in [3, 79] {
        fixture.corrupt_record(values(batch)[0].as_bytes());
    }
    let mut broker = fixture.start();
    broker.allow_log("malachi_server::log_events");
    wait_for("both losses to be logged", || broker.output().matches("records lost: no intact").count() == 2);
    assert!(fixture.run("topic accept-loss t --yes").unwrap().contains("2 gap(s)"));
    let output = malachi(&fixture, "admin", &["consume", "t"]).unwrap();
    let read = output.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| word.starts_with("batch"));
    assert!(read.eq((0..79).filter(|batch| *batch != 3).flat_map(values)), "{output}");
    let explanation = malachi(&fixture, "admin", &["explain", "range", "t", "0"]).unwrap();
    assert!(explanation.contains("offsets 60 to 80"), "{explanation}");
}

#[test]
fn replicas_damaged_in_different_batches_lose_nothing_and_are_rebuilt() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log("malachi_server::log_events"));
    create_topic(&nodes[0], "t", &runtime());
    let mut client = RawClient::logged_in(&nodes[0].fixture, "admin");
    let damaged = [6, 16, 26];
    for batch in 0..100 {
        let values = values(batch);
        let request = raw::produce("t", &values.iter().map(String::as_str).collect::<Vec<_>>());
        wait_for("a batch to be acknowledged", || {
            client.request(1, &request);
            client.reply().ok
        });
        if damaged.contains(&batch) || batch == 99 {
            wait_for("every node to store it", || nodes.iter().all(|node| stores(node, &values[19])));
        }
    }
    brokers.into_iter().flatten().for_each(|broker| broker.kill());
    for (node, batch) in nodes.iter().zip(damaged) {
        node.fixture.corrupt_record(values(batch)[0].as_bytes());
    }
    let mut brokers = nodes.each_ref().map(Node::spawn);
    brokers.iter_mut().for_each(|broker| broker.allow_log("malachi_server::log_events"));
    brokers.iter_mut().for_each(|broker| broker.allow_log(TARGET_FAILED));
    wait_ready(&nodes.each_ref());

    let run = |node: &Node, command: &[&str]| malachi(&node.fixture, "admin", command);
    // If the segment was sealed early, a node finds its damage only by reading.
    for (node, batch) in nodes.iter().zip(damaged) {
        wait_for("every record to be read and the replica to be repaired", || {
            let output = run(node, &["consume", "t", "--no-direct-routing"]).unwrap_or_default();
            let read: BTreeSet<_> = output.split(|c: char| !c.is_ascii_alphanumeric()).collect();
            (0..100).flat_map(values).all(|value| read.contains(value.as_str()))
                && stores(node, &values(batch)[0])
        });
    }
    wait_for("every replica to be healthy", || run(&nodes[0], &["segment", "verify", "t"]).is_ok());
    wait_for("an explanation without loss", || {
        run(&nodes[0], &["explain", "range", "t", "0"])
            .is_ok_and(|text| ["lost", "damaged", "corrupt"].iter().all(|word| !text.contains(word)))
    });
    for output in brokers.iter().map(|broker| broker.output()) {
        assert!(!output.contains("records lost"), "{output}");
    }
}
